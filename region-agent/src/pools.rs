//! Runs the replicas that the planner has put on this node.
//!
//! A stock engine gets a [`replica`] task, which claims [GPUs](crate::gpus), and drains it or puts it to [`sleep`].
//! Replicas of the built-in engine are interchangeable, so they only add to the number that
//! [`crate::replicas`] runs.
//!
//! An edge can [wake](Planned::wake) a replica on standby. That needs no control plane, because the planner has set its
//! price aside. The planner learns of it from the next report, and makes the replica active.

mod replica;
mod sleep;

use crate::config::Config;
use crate::desired::Desired;
use crate::desired::assignment::Work;
use crate::node::Node;
use crate::processes::Processes;
use parking_lot::Mutex;
use replica::{Order, Replica};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::{Notify, watch};
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;
use tracing::{error, info};
use types::NodeName;
use types::fleet::{Phase, Waking};
use types::intent::ReplicaState;

/// The state of each planned replica: written by its task, read by reports.
#[derive(Default)]
pub(crate) struct Planned {
    statuses: Mutex<BTreeMap<NodeName, Status>>,
    woken: Notify,
}

#[derive(Debug, Clone)]
pub(crate) struct Status {
    pub(crate) state: ReplicaState,
    pub(crate) is_woken: bool,
    /// The phase of a stock engine, apart from whether it serves: its [`Server`](crate::servers::server::Server) knows
    /// that.
    pub(crate) phase: Phase,
    pub(crate) detail: String,
    waits_for_gpus: bool,
    /// The last that its deployment has said, which may be gone when it drains.
    drain: Option<Duration>,
    /// When it was last told to run, and whether it was asleep then.
    began: (Instant, bool),
}

/// What the tasks of all replicas share.
#[derive(Clone)]
pub(crate) struct Host {
    pub(crate) node: Arc<Node>,
    pub(crate) config: Arc<Config>,
    pub(crate) processes: Arc<Processes>,
}

impl Planned {
    /// Starts a replica on standby, and says how far any replica is. `None` if there is none of this name.
    pub(crate) fn wake(&self, name: &str) -> Option<Waking> {
        let mut statuses = self.statuses.lock();
        let status = statuses.get_mut(name).filter(|status| !status.state.is_leaving())?;
        if !status.runs() {
            info!(replica = name, "an edge wakes a replica");
            (status.is_woken, status.began) = (true, (Instant::now(), status.phase != Phase::Stopped));
            self.woken.notify_one();
        }
        let (since, is_quick) = status.began;
        Some(Waking {
            elapsed_ms: since.elapsed().as_millis() as u64,
            waits_for_gpus: status.waits_for_gpus,
            is_quick,
        })
    }

    pub(crate) fn statuses(&self) -> BTreeMap<NodeName, Status> {
        self.statuses.lock().clone()
    }

    fn set(&self, name: &NodeName, phase: Phase, detail: impl Into<String>) {
        if let Some(status) = self.statuses.lock().get_mut(name) {
            (status.phase, status.detail, status.waits_for_gpus) = (phase, detail.into(), false);
        }
    }

    fn lacks_gpus(&self, name: &NodeName) {
        self.statuses.lock().entry(name.clone()).and_modify(|status| status.waits_for_gpus = true);
    }

    fn follow(&self, desired: &Desired) -> BTreeMap<NodeName, Status> {
        let (mut statuses, now) = (self.statuses.lock(), Instant::now());
        statuses.retain(|name, _| desired.planned.contains_key(name));
        for (name, assignment) in &desired.planned {
            let (state, detail) = (ReplicaState::Standby, String::new());
            let new = Status {
                state,
                is_woken: false,
                phase: Phase::Stopped,
                detail,
                waits_for_gpus: false,
                drain: None,
                began: (now, false),
            };
            let status = statuses.entry(name.clone()).or_insert(new);
            if !status.runs() {
                status.began = (now, status.phase != Phase::Stopped);
            }
            if let Work::Stock(stock) = &assignment.work {
                status.drain = desired.drains.get(&stock.model).copied().or(status.drain);
            }
            status.state = assignment.state;
            status.is_woken &= status.state == ReplicaState::Standby;
        }
        statuses.clone()
    }
}

impl Status {
    pub(crate) fn runs(&self) -> bool {
        self.is_woken || matches!(self.state, ReplicaState::Active | ReplicaState::Warming)
    }
}

/// Follows the intent until `drain`; returns when all engines have ended. `built_in` gets the intent with the planner's
/// replicas of the built-in engine.
pub(crate) async fn run(
    host: Host,
    mut intent: watch::Receiver<Option<Arc<Desired>>>,
    built_in: watch::Sender<Option<Arc<Desired>>>,
    drain: CancellationToken,
) {
    let mut orders: BTreeMap<NodeName, watch::Sender<Order>> = BTreeMap::new();
    let (mut tasks, mut first_test) = (JoinSet::new(), None);
    while !drain.is_cancelled() {
        let desired = intent.borrow_and_update().clone();
        if let Some(desired) = desired {
            let statuses = host.node.planned.follow(&desired);
            host.node.gpus.pin(&desired.servers);
            built_in.send_replace(Some(Arc::new(with_built_in(&desired, &statuses))));
            // A task that has panicked has dropped its receiver, and is started again.
            orders.retain(|name, orders| statuses.contains_key(name) && !orders.is_closed());
            // All take the GPUs of the engines that they adopt, before any claims new ones.
            for replica in give_orders(&host, &desired, &statuses, &mut orders) {
                tasks.spawn(replica.run());
            }
            // The server of an operator may use any GPU, and must find all of its memory free.
            if desired.servers.is_empty() {
                first_test.get_or_insert_with(|| {
                    AbortOnDropHandle::new(tokio::spawn(host.node.gpus.clone().test_free()))
                });
            }
        }
        tokio::select! {
            () = drain.cancelled() => {}
            Ok(()) = intent.changed() => {}
            () = host.node.planned.woken.notified() => {}
            Some(Err(error)) = tasks.join_next() => error!(%error, "the task of a replica panicked; starting it again"),
        }
    }
    drop(orders);
    while tasks.join_next().await.is_some() {}
}

/// Returns the replicas that have no task yet.
fn give_orders(
    host: &Host,
    desired: &Desired,
    statuses: &BTreeMap<NodeName, Status>,
    orders: &mut BTreeMap<NodeName, watch::Sender<Order>>,
) -> Vec<Replica> {
    let mut new = Vec::new();
    for ((name, assignment), status) in desired.planned.iter().zip(statuses.values()) {
        let Work::Stock(stock) = &assignment.work else { continue };
        let drain = status.drain.unwrap_or(host.config.drain);
        let order = match status.state {
            _ if status.runs() => Order::Run,
            ReplicaState::Standby => Order::Rest { drain },
            _ => Order::Stop { drain },
        };
        let sender = orders.entry(name.clone()).or_insert_with(|| {
            let (sender, receiver) = watch::channel(order);
            new.push(Replica::new(host.clone(), name.clone(), stock.clone(), receiver));
            sender
        });
        sender.send_if_modified(|given| std::mem::replace(given, order) != order);
    }
    new
}

fn with_built_in(desired: &Desired, statuses: &BTreeMap<NodeName, Status>) -> Desired {
    let mut all = desired.clone();
    for (assignment, _) in desired.planned.values().zip(statuses.values()).filter(|(_, status)| status.runs())
    {
        if let Work::BuiltIn(spec) = &assignment.work {
            all.add(spec);
        }
    }
    all
}
