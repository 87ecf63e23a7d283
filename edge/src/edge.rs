//! The state that all requests of an edge share: tables, quotas, the health of nodes, connections and metrics.

use crate::base::alarm;
use crate::base::clock::Clock;
use crate::base::config::Config;
use crate::base::decision_log::DecisionLog;
use crate::base::demand::Flows;
use crate::base::held::WaitingRequests;
use crate::base::limits_met::LimitsMet;
use crate::base::losses::Loss;
use crate::base::metrics::Metrics;
use crate::base::network::upstream::Upstreams;
use crate::base::quota::Quotas;
use crate::base::quota::charge::ExpectedUse;
use crate::base::quota::estimate::Estimates;
use crate::base::quota::over_limit::OverLimit;
use crate::base::quota::reserve::{Reservation, reserve};
use crate::base::quota::store::Store;
use crate::base::random;
use crate::base::refusal::Refusal;
use crate::base::reservations::Reservations;
use crate::base::servers::Servers;
use crate::base::tenant_table::{Caller, TenantTable};
use crate::base::traces::Traces;
use crate::base::usage_log::Recorder;
use crate::base::waking::Wakes;
use crate::features::batches::stores::Stores;
use crate::features::cache::memory::ResponseCache;
use crate::features::guards::memory::GuardMemory;
use crate::features::guards::queues::GuardQueues;
use crate::features::issuers::Issuers;
use crate::features::own_usage::ledger::Ledger;
use crate::features::tools::table::ToolTable;
use crate::features::transcripts::queue::TranscriptQueue;
use crate::steps::request::wrong_keys::WrongKeys;
use crate::steps::response::resume_buffer::{RESUME_BYTES_MAX, ResumeBuffer};
use arc_swap::ArcSwapOption;
use client::responses::remote::Remote;
use client::{Dialer, Operator, VoterList};
use daemon::workers::Workers;
use identity::Live;
use identity::files::Paths;
use parking_lot::{Mutex, MutexGuard};
use rollout::tally::Tally;
use routing::adapter_states::AdapterStates;
use routing::fatal::Quarantine;
use routing::waiting::DOWN_GRACE;
use routing::{Budgets, Health, NodeHealth, RoutingTable};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::{Duration, Instant};
use tokio::sync::{Notify, Semaphore};
use tokio_util::sync::CancellationToken;
use types::intent::Limit;
use types::{LoadFrame, ModelName, ModelVersion, NodeKey, RegionName, ServerStatus};

/// What all requests of one edge share.
pub(crate) struct Edge {
    pub(crate) region: RegionName,
    pub(crate) dialer: Dialer,
    pub(crate) clock: Clock,
    pub(crate) tenants: TenantTable,
    pub(crate) issuers: Arc<Issuers>,
    pub(crate) tools: ToolTable,
    pub(crate) wrong_keys: Mutex<WrongKeys>,
    pub(crate) quotas: Arc<Quotas>,
    pub(crate) estimates: Estimates,
    /// `None` until the first one has been loaded.
    pub(crate) routing_table: ArcSwapOption<RoutingTable>,
    /// Notified when routing wants other nodes probed.
    pub(crate) watch_changed: Notify,
    /// Notified when a node goes down or comes back.
    pub(crate) node_changed: Notify,
    /// Why the last update of each interest was rejected. The entry goes when a later update is accepted.
    pub(crate) refusals: Mutex<BTreeMap<&'static str, String>>,
    pub(crate) health: Mutex<Health>,
    pub(crate) servers: Servers,
    pub(crate) budgets: Mutex<Budgets>,
    pub(crate) quarantine: Mutex<Quarantine>,
    /// Those of requests that could not wait to learn whether their engine has crashed, each with its id.
    pub(crate) unconfirmed_losses: Mutex<Vec<(String, Loss)>>,
    pub(crate) adapter_states: Mutex<AdapterStates>,
    pub(crate) held: WaitingRequests,
    pub(crate) flows: Flows,
    pub(crate) reservations: Reservations,
    /// What clients have got since the last report to a voter.
    pub(crate) telemetry: Mutex<telemetry::tally::Tally>,
    pub(crate) wakes: Wakes,
    /// The evidence for rollouts that is yet to be reported.
    pub(crate) tally: Mutex<Tally>,
    /// A permit is a KiB of the bodies of shadow copies.
    pub(crate) shadow_room: Arc<Semaphore>,
    /// The same for texts that guards score in the background.
    pub(crate) scoring_room: Arc<Semaphore>,
    pub(crate) guard_memory: GuardMemory,
    pub(crate) guard_queues: GuardQueues,
    pub(crate) cache: ResponseCache,
    pub(crate) stores: Stores,
    pub(crate) transcripts: TranscriptQueue,
    pub(crate) resume_buffer: Arc<ResumeBuffer>,
    pub(crate) kept_responses: Mutex<client::responses::store::Store>,
    pub(crate) kept_at_voters: Remote,
    pub(crate) ledger: Ledger,
    pub(crate) limits_met: LimitsMet,
    pub(crate) decisions: DecisionLog,
    pub(crate) upstreams: Arc<Upstreams>,
    pub(crate) workers: Workers,
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) slow_first_token: Duration,
    /// `None` without a collector.
    pub(crate) traces: Option<Traces>,
    pub(crate) usage_recorder: Arc<Recorder>,
    /// Cancelled when this edge is about to stop. It still serves, but `/readyz` reports that it is draining.
    pub(crate) leaving: CancellationToken,
    /// Cancelled when it accepts no more connections.
    pub(crate) drain: CancellationToken,
    /// The drain is over, so a request that ends now was not left by its client.
    pub(crate) is_cutting_off: AtomicBool,
    /// It knows that its certificate was revoked, and so will never learn of a revoked key.
    pub(crate) is_revoked: AtomicBool,
    /// The models whose golden prompts this edge asks, and that have clients at others.
    pub(crate) in_demand: Mutex<BTreeSet<ModelName>>,
    /// Why agents do not respond to probes.
    pub(crate) unreachable: Mutex<BTreeMap<NodeKey, String>>,
    /// How long the client of a stream may wait before it is sent a comment.
    pub(crate) keep_alive: Duration,
    pub(crate) cors_origins: Vec<String>,
}

impl Edge {
    pub(crate) fn new(
        config: &Config,
        dialer: &Dialer,
        store: Store,
        workers: Workers,
        metrics: Arc<Metrics>,
        usage_recorder: Arc<Recorder>,
        voters: &VoterList,
    ) -> Self {
        let identity = dialer.identity();
        Self {
            dialer: dialer.clone(),
            region: config.region.clone(),
            clock: Clock::start(),
            tenants: TenantTable::default(),
            issuers: Arc::new(Issuers::new(config.data.join(ISSUERS), metrics.clone())),
            tools: ToolTable::default(),
            wrong_keys: Mutex::default(),
            quotas: Arc::new(Quotas::open(&config.data, store)),
            estimates: Estimates::default(),
            routing_table: ArcSwapOption::empty(),
            watch_changed: Notify::new(),
            node_changed: Notify::new(),
            refusals: Mutex::default(),
            health: Mutex::new(Health::new(identity.current().name().host(), random::seed())),
            servers: Servers::default(),
            budgets: Mutex::default(),
            quarantine: Mutex::default(),
            unconfirmed_losses: Mutex::default(),
            adapter_states: Mutex::default(),
            held: WaitingRequests::default(),
            flows: Flows::new(random::seed()),
            reservations: Reservations::default(),
            telemetry: Mutex::new(telemetry::tally::Tally::new(random::seed(), types::Monotonic::default())),
            wakes: Wakes::default(),
            tally: Mutex::default(),
            shadow_room: Arc::new(Semaphore::new(SHADOW_KIB_MAX)),
            scoring_room: Arc::new(Semaphore::new(SCORING_KIB_MAX)),
            guard_memory: GuardMemory::default(),
            guard_queues: GuardQueues::default(),
            cache: ResponseCache::new(config.cache_bytes, &metrics),
            stores: Stores::new(config, &identity.current().name().cluster, metrics.clone()),
            transcripts: TranscriptQueue::new(&metrics),
            resume_buffer: ResumeBuffer::new(RESUME_BYTES_MAX),
            kept_responses: Mutex::default(),
            kept_at_voters: Remote::new(dialer.clone(), voters.clone()),
            ledger: Ledger::new(Operator::new(dialer.clone(), voters.clone())),
            limits_met: LimitsMet::default(),
            decisions: DecisionLog::default(),
            upstreams: Arc::new(Upstreams::new(
                &Paths::in_dir(&config.identity).authority,
                identity.clone(),
                config.dial_map.clone(),
                &workers,
            )),
            workers,
            metrics,
            slow_first_token: config.slow_first_token,
            traces: None,
            usage_recorder,
            leaving: CancellationToken::new(),
            drain: CancellationToken::new(),
            is_cutting_off: false.into(),
            is_revoked: identity.current().is_revoked().into(),
            in_demand: Mutex::default(),
            unreachable: Mutex::default(),
            keep_alive: config.keep_alive,
            cors_origins: config.cors_origins.clone(),
        }
    }

    /// What tells a model from an earlier one of the same name, and a version from the same on other servers. Whatever is
    /// remembered of their responses needs it in its key.
    pub(crate) fn model_identity(&self, model: &ModelName, version: ModelVersion) -> u128 {
        let Ok(table) = self.routing_table() else { return 0 };
        let created = table.models.get(model).map_or(0, |model| model.created.0);
        let servers = table.server_hashes.get(&version).copied().unwrap_or_default();
        u128::from(created) << 64 | u128::from(servers)
    }

    pub(crate) fn routing_table(&self) -> Result<Arc<RoutingTable>, Refusal> {
        self.routing_table.load_full().ok_or(Refusal::NotReady { missing: "routing table" })
    }

    pub(crate) fn reserve<'a>(
        &'a self,
        caller: &'a Caller,
        expected: ExpectedUse<'a>,
    ) -> impl Future<Output = Result<Reservation, Box<OverLimit>>> {
        reserve(&self.quotas, &self.clock, &self.metrics, caller, expected, caller.origin.limits())
    }

    /// The same for one kind of limit.
    pub(crate) async fn reserve_only(
        &self,
        limit: Limit,
        caller: &Caller,
        expected: ExpectedUse<'_>,
    ) -> Result<Reservation, Box<OverLimit>> {
        reserve(&self.quotas, &self.clock, &self.metrics, caller, expected, Some(&[limit])).await
    }

    /// Returns after `stop`, once they are saved.
    pub(crate) async fn keep_allowances(self: Arc<Self>, stop: CancellationToken) {
        self.quotas.keep_allowances(&self.tenants, self.clock, stop).await;
    }

    /// Uses a new routing table. Requests in progress stay where they are.
    pub(crate) fn follow(&self, table: RoutingTable) {
        // Kept until the end, because freeing a large table takes longer than a request should wait for the lock.
        let before = self.routing_table.load_full();
        let table = Arc::new(match &before {
            Some(before) => table.succeeding(before),
            None => table,
        });
        self.metrics.follow(&table);
        self.servers.follow(&table);
        if before.is_none() {
            self.servers.note_missed_past(self.clock.now());
        }
        self.upstreams.follow(&table);
        {
            let mut health = self.health();
            health.follow(&table);
            self.routing_table.store(Some(table.clone()));
        }
        self.watch_changed.notify_one();
    }

    /// Never returns.
    pub(crate) async fn follow_trust(self: Arc<Self>, identity: Arc<Live>) {
        let (mut changes, mut trusted) = (identity.changes(), identity.current().trusted().clone());
        // The sender is part of `identity`.
        while changes.changed().await.is_ok() {
            let current = identity.current();
            self.is_revoked.store(current.is_revoked(), Relaxed);
            if !Arc::ptr_eq(&std::mem::replace(&mut trusted, current.trusted().clone()), &trusted) {
                self.upstreams.tunnels().redial(false);
            }
        }
    }

    pub(crate) fn health(&self) -> MutexGuard<'_, Health> {
        // All requests need this lock, so a panic of one of them must not stop the others.
        self.health.lock()
    }

    pub(crate) fn budgets(&self) -> MutexGuard<'_, Budgets> {
        self.budgets.lock()
    }

    pub(crate) fn server_statuses(&self, short_since: Option<Instant>) -> Vec<ServerStatus> {
        let (servers, now) = (self.servers.all(), self.clock.now());
        // What this edge has learned about a server is known to no other.
        let has_lessons = |key: &NodeKey| {
            servers
                .get(key)
                .and_then(|server| server.run())
                .is_some_and(|run| !run.lessons.list(now).is_empty())
        };
        let (mut keys, watched) = {
            let health = self.health();
            let mut keys = health.to_report(now);
            let since = short_since.map(|at| self.clock.at(at)).unwrap_or_default();
            let remembered = health.remembered().filter(|node| node.unwatched_at >= since);
            keys.extend(remembered.map(|node| node.key().clone()));
            (keys, Vec::from_iter(health.watched().map(|node| node.key().clone())))
        };
        let taught =
            Vec::from_iter(watched.into_iter().filter(|key| has_lessons(key) && !keys.contains(key)));
        keys.extend(taught);
        keys.iter().filter_map(|key| self.server_status(key)).collect()
    }

    pub(crate) fn server_status(&self, key: &NodeKey) -> Option<ServerStatus> {
        let server = self.servers.all().get(key)?.clone();
        Some(server.status(key, self.health().node(key)?, self.clock.now()))
    }

    pub(crate) fn update_load(&self, node: &NodeKey, version: ModelVersion, frame: Option<LoadFrame>) {
        if let Some(frame) = frame {
            self.health().load_received(node, version, frame, self.clock.now());
        }
    }

    /// Ends a request at a node, and counts what it has shown about the node's cache.
    pub(crate) fn end_at(&self, node: &NodeKey, held: routing::InFlight, outcome: routing::Outcome) {
        let now = self.clock.now();
        let hit = self.health().end(node, held, outcome, now);
        if let Some(routing::CacheHit { expected, found }) = hit {
            self.metrics.expected_cached_tokens.inc_by(expected);
            self.metrics.found_cached_tokens.inc_by(found);
        }
    }

    /// Waits until probes find the node down while another one could take over, so that a request that hangs there does
    /// not have to wait for its own deadline. Without another node, all it can do is wait for this one.
    pub(crate) async fn until_lost(&self, node: &NodeKey, is_elsewhere: impl Fn() -> bool) {
        alarm::sleep(DOWN_GRACE).await;
        self.until_down(node, is_elsewhere).await;
    }

    /// Like [`Self::until_lost`], without the time for a response to arrive.
    pub(crate) async fn until_down(&self, node: &NodeKey, is_elsewhere: impl Fn() -> bool) {
        loop {
            let changed = self.node_changed.notified();
            tokio::pin!(changed);
            changed.as_mut().enable();
            let is_down = self.health().node(node).is_some_and(NodeHealth::is_down);
            if !is_down {
                changed.await;
            } else if is_elsewhere() {
                return;
            } else {
                // Another node can become usable without a change of its state, as when its breaker closes.
                Box::pin(tokio::time::sleep(ELSEWHERE_CHECK)).await;
            }
        }
    }

    /// Waits while a silent server may still be thinking or writing a tool call.
    pub(crate) async fn until_stuck(&self, node: &NodeKey) {
        let watch = async {
            while !self.health().node(node).is_none_or(NodeHealth::is_stuck) {
                tokio::time::sleep(STUCK_CHECK).await;
            }
        };
        let _ = tokio::time::timeout(PAUSE_MAX, watch).await;
    }
}

/// The directory in `data` with the public keys of issuers.
const ISSUERS: &str = "issuers";
/// A slow shadow version must not fill the edge's memory.
const SHADOW_KIB_MAX: usize = 128 << 10;
const SCORING_KIB_MAX: usize = 64 << 10;
/// Long enough to write a large file. Clients give up after ten minutes.
pub(crate) const PAUSE_MAX: Duration = Duration::from_secs(530);
/// As often as servers are observed.
const STUCK_CHECK: Duration = Duration::from_secs(1);
const ELSEWHERE_CHECK: Duration = Duration::from_millis(100);
