//! Grants credit of limits. Each voter has an allocator for the edges that ask it, and the leader also has the central
//! one for all voters. The package `quota` explains the rules.
//!
//! - [`service`]: the gRPC service that edges and voters ask for credit.
//! - [`connections`]: an allocator and the clients that are connected to it.
//! - [`central`]: the central allocator's life, and what it draws from the ledger.
//! - [`drawn`]: what edges are told of the ledger, for when they are alone.
//! - [`holders`]: the edges that may be alone with a share.
//! - [`payments`]: what they have spent, once they are back.
//! - [`parent`]: asks the leader for the credit that this voter lacks.
//! - [`specs`]: the limits as operators configured them.
//!
//! No credit is stored. An allocator opens empty, and the leader's ends with its leadership. Only small limits outlast
//! it, in the memory of the voters.

mod central;
mod connections;
mod drawn;
mod holders;
mod parent;
mod payments;
mod service;
mod specs;

pub(crate) use specs::configured_limits;

use crate::board::Boards;
use crate::metrics::Metrics;
use ::quota::drawn::DrawnList;
use ::quota::holders::Holders;
use ::quota::reserve::{Silence, Unpaid};
use ::quota::{Allocator, ClientId, Issuer, Shares};
use central::Central;
use client::Dialer;
use connections::Connections;
use metering::Ledger;
use parking_lot::{Mutex, MutexGuard};
use proto::v1::quota_server::QuotaServer;
use raft::Raft;
use state::State;
use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::Notify;
use tokio::time::MissedTickBehavior;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tracing::info;
use types::RegionName;

/// Cheap to clone.
#[derive(Clone)]
pub(crate) struct Quota(Arc<Shared>);

struct Shared {
    /// The limits as operators configured them.
    intent: Raft<State>,
    /// The group whose leader has the central allocator.
    metering: Raft<Ledger>,
    region: RegionName,
    data: PathBuf,
    opened: Instant,
    allocators: Mutex<Allocators>,
    drawn: Mutex<DrawnList>,
    /// Notified when an edge waits for credit that this voter lacks, or has news about a small limit.
    needs_credit: Notify,
    /// Notified when the central allocator needs credit from the ledger.
    needs_draw: Notify,
    /// Notified when the central allocator is no longer idle.
    needs_tick: Notify,
    /// Notified when this voter's allocator was opened again.
    reopened: Notify,
    metrics: Arc<Metrics>,
    tasks: TaskTracker,
    stop: CancellationToken,
}

struct Allocators {
    /// This voter's allocator, for edges.
    own: Connections,
    /// Edges are served from the first grant of a leader until there has been none for longer than an election takes.
    /// Then they can admit more by issuing their own shares.
    serves_edges: bool,
    /// The central allocator, for voters, while this voter leads.
    central: Option<Central>,
    shares: Shares,
    holders: Holders,
    /// Of the edges of all voters.
    silence_of_all: Silence,
    unpaid: Unpaid,
}

impl Quota {
    pub(crate) fn new(
        intent: Raft<State>,
        metering: Raft<Ledger>,
        region: RegionName,
        data: PathBuf,
        metrics: Arc<Metrics>,
        tasks: &TaskTracker,
        stop: &CancellationToken,
    ) -> Self {
        let voters = share_of(&metering);
        let own = open(voters, &intent);
        Self(Arc::new(Shared {
            intent,
            metering,
            region,
            opened: Instant::now(),
            allocators: Mutex::new(Allocators {
                own,
                serves_edges: false,
                central: None,
                shares: Shares::for_voter(voters),
                holders: holders::load(&data.join(holders::OWN_FILE)),
                silence_of_all: Silence::default(),
                unpaid: Unpaid::default(),
            }),
            data,
            drawn: Mutex::default(),
            needs_credit: Notify::new(),
            needs_draw: Notify::new(),
            needs_tick: Notify::new(),
            reopened: Notify::new(),
            metrics,
            tasks: tasks.clone(),
            stop: stop.clone(),
        }))
    }

    pub(crate) fn service(&self) -> QuotaServer<Self> {
        QuotaServer::new(self.clone()).max_decoding_message_size(MESSAGE_BYTES_MAX)
    }

    /// Runs the allocators, and asks the leader for credit, until cancelled.
    pub(crate) async fn run(self, dialer: Dialer, boards: Arc<Boards>) {
        let stop = self.0.stop.clone();
        let running = async {
            tokio::join!(
                self.tick(),
                self.lead(),
                self.draw(),
                self.follow(&dialer),
                self.follow_voters(),
                self.list_drawn(),
                self.keep_holders(&boards)
            );
        };
        stop.run_until_cancelled(running).await;
    }

    async fn tick(&self) {
        let (mut pause, mut forgotten) = (Duration::ZERO, Instant::now());
        loop {
            let _ = tokio::time::timeout(pause, self.0.needs_tick.notified()).await;
            let mut allocators = self.allocators();
            let Allocators { own, serves_edges, central, shares, .. } = &mut *allocators;
            let withheld = shares.withheld_millionths(self.0.opened.elapsed());
            let now = own.now();
            own.allocator.withhold(withheld, now);
            if *serves_edges && !own.allocator.serves_clients(now) {
                info!("no leader for quotas; edges continue with their own shares");
                *serves_edges = false;
                let clients: Vec<ClientId> = own.clients.keys().copied().collect();
                clients.into_iter().for_each(|client| own.disconnect(client));
            }
            if let Some(central) = central.as_mut() {
                self.tick_central(central);
            }
            let is_idle =
                own.allocator.is_idle() && central.iter().all(|it| it.connections.allocator.is_idle());
            pause = if is_idle { TICK_WHILE_IDLE } else { TICK };
            if forgotten.elapsed() >= FORGET_EACH {
                forgotten = Instant::now();
                own.forget();
                central.iter_mut().for_each(|central| central.connections.forget());
            }
            let number = |count: usize| i64::try_from(count).unwrap_or(i64::MAX);
            self.0.metrics.quota_limits.set(number(own.allocator.limit_count()));
            self.0.metrics.quota_customers.set(number(own.clients.len()));
        }
    }

    /// After a change of voters, each issues another share. This voter then begins again as after a restart: its edges
    /// connect once more, and what it had granted stays spent.
    async fn follow_voters(&self) {
        let mut second = tokio::time::interval(VOTERS_CHECKED_EACH);
        second.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut known = share_of(&self.0.metering);
        loop {
            second.tick().await;
            let voters = share_of(&self.0.metering);
            if std::mem::replace(&mut known, voters) == voters {
                continue;
            }
            info!(voters, "number of voters changed; dividing limits again");
            let own = open(voters, &self.0.intent);
            {
                let mut allocators = self.allocators();
                allocators.own = own;
                allocators.shares = Shares::for_voter(voters);
            }
            self.0.reopened.notify_one();
        }
    }

    fn allocators(&self) -> MutexGuard<'_, Allocators> {
        // After a panic, half a change is credit that is never spent.
        self.0.allocators.lock()
    }
}

/// The number of voters that divide what the leader does not issue. A learner gets no share of it.
fn share_of(metering: &Raft<Ledger>) -> u32 {
    let members = metering.members();
    // During a change there are two sets of voters, usually of the same size.
    let voters = members.sets.iter().map(BTreeSet::len).max().filter(|_| members.is_voter(metering.id()));
    voters.and_then(|voters| u32::try_from(voters).ok()).unwrap_or(u32::MAX)
}

/// This voter's allocator, while there is no leader to ask yet.
fn open(voters: u32, intent: &Raft<State>) -> Connections {
    let allocator = Allocator::new(Issuer::Voter { of: voters }).with_new_after(specs::new_after(intent));
    let mut own = Connections::new(allocator);
    let grants = own.allocator.lost_parent(Duration::ZERO);
    debug_assert!(grants.is_empty(), "a new allocator has no clients");
    own
}

const VOTERS_CHECKED_EACH: Duration = Duration::from_secs(1);
const TICK: Duration = Duration::from_millis(50);
/// Half of the time between a voter's withholding of a share and its edge's issuing it.
const TICK_WHILE_IDLE: Duration = Duration::from_millis(250);
const FORGET_EACH: Duration = Duration::from_secs(60);
const MESSAGE_BYTES_MAX: usize = 16 << 20;
