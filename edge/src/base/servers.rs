//! What this edge knows of each server without an agent: its engine, its models, and what is wrong with it.
//!
//! Probes and requests write it. What routing needs of it goes on to [`routing::Health`].

mod uses;

pub(crate) use uses::Use;

use crate::base::network::upstream::key_of;
use arc_swap::ArcSwap;
use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use routing::workload::Workload;
use routing::{Node, NodeHealth, RoutingTable};
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU32, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};
use stock::dialect::{Lesson, Lessons, Pinned};
use stock::transfers::Transfers;
use stock::{Abilities, Gauges, Listing, SelfTest};
use tokio::sync::{Notify, Semaphore};
use types::briefing::Reading;
use types::intent::{Adapter, NodeKind, OpenAiServer, Prefill};
use types::{
    BaseUrl, Condition, Engine, ModelName, ModelVersion, Monotonic, NodeKey, ServerKey, ServerStatus,
};

#[derive(Default)]
pub(crate) struct Servers {
    by_key: ArcSwap<BTreeMap<NodeKey, Arc<Server>>>,
    pub(crate) uses: uses::Uses,
}

pub(crate) struct Server {
    pub(crate) config: OpenAiServer,
    pub(crate) pinned: Pinned,
    has_output: AtomicBool,
    /// A bit for each [`Use`].
    uses: AtomicU8,
    /// The number of [`Pausing`] streams.
    pausing: AtomicU32,
    /// Failed requests wait here for their probes, so that many do not cause many.
    pub(crate) probe_turn: Semaphore,
    /// Tells that requests wait for its first test.
    pub(crate) test_wanted: Notify,
    facts: Mutex<Facts>,
}

/// A stream that has begun and may be silent for long, from a server without metrics. While there is one, silence does not
/// show that the server hangs.
pub(crate) struct Pausing(Arc<Server>);

#[derive(Default)]
pub(crate) struct Facts {
    /// `None` until a probe was answered.
    pub(crate) run: Option<Arc<Run>>,
    /// The run that its proof is about. For a moment after a restart, that is the one before.
    pub(crate) proof_of: Option<Arc<Run>>,
    pub(crate) gauges: Gauges,
    /// The last ones that said anything. The server may have gone unwatched since.
    pub(crate) last_read: Gauges,
    /// When this edge has read `gauges` itself, if other edges can use them.
    pub(crate) read_at: Option<Instant>,
    /// The latest reading of another edge, and when it arrived.
    pub(crate) relayed: Option<(Reading, Instant)>,
    /// The number that its agent had for its list of models when this edge last read that.
    pub(crate) listing_number: Option<u64>,
    /// `None` until the server was asked.
    pub(crate) is_ollama: Option<bool>,
    /// Where its weights are from, if its list of models does not say.
    pub(crate) source: Option<String>,
    /// What it has completed for clients.
    pub(crate) workload: Workload,
    /// What the last readable metrics said.
    pub(crate) takes_adapters: Option<bool>,
    pub(crate) transfers: Transfers,
    /// What the last probe found.
    pub(crate) probe_fault: Option<Fault>,
    pub(crate) is_probe_late: bool,
    /// What the last request found, and when. Some faults do not affect the list of models.
    pub(crate) request_fault: Option<(Fault, Instant)>,
    pub(crate) last_trial: Option<Trial>,
    /// When its engine first said that it is dead.
    pub(crate) dead_since: Option<Instant>,
    /// Why the edge's last request of its own has failed.
    pub(crate) failed_test: Option<String>,
    pub(crate) rejections: Option<Rejections>,
    /// When it last responded to a request of the edge's own that such rejections have caused.
    pub(crate) cleared_at: Option<Instant>,
}

/// The requests that a server has rejected since it last began a response. Each may be its client's fault, so they are only
/// a reason to test it.
#[derive(Debug, Clone)]
pub(crate) struct Rejections {
    pub(crate) model: ModelName,
    pub(crate) used: Use,
    pub(crate) count: u32,
    /// Another server has accepted one of them.
    pub(crate) is_disputed: bool,
    pub(crate) since: Instant,
}

/// A request that shows whether the server works: one that it has answered, or a plain one that it has failed.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Trial {
    pub(crate) version: ModelVersion,
    pub(crate) sent: Instant,
    pub(crate) is_served: bool,
}

/// What stays the same until the server is restarted or changes its models.
#[derive(Debug)]
pub(crate) struct Run {
    pub(crate) listing: Listing,
    pub(crate) self_test: OnceLock<SelfTest>,
    /// Only for vLLM.
    pub(crate) abilities: OnceLock<Abilities>,
    pub(crate) lessons: Arc<Lessons>,
}

#[derive(Debug, Clone)]
pub(crate) struct Fault {
    pub(crate) condition: Condition,
    pub(crate) detail: String,
}

impl Servers {
    /// Keeps what is known of the servers that have not changed.
    pub(crate) fn follow(&self, table: &RoutingTable) {
        let servers =
            table.nodes.iter().filter_map(|(key, node)| Some((key.clone(), self.get(key, &node.kind)?)));
        self.by_key.store(Arc::new(servers.collect()));
        self.uses.follow(table);
    }

    pub(crate) fn all(&self) -> Arc<BTreeMap<NodeKey, Arc<Server>>> {
        self.by_key.load_full()
    }

    pub(crate) fn has_several(&self, model: &ModelName) -> bool {
        let serves = |config: &OpenAiServer| config.models.contains(model) && !config.is_prefill();
        self.by_key.load().values().filter(|server| serves(&server.config)).nth(1).is_some()
    }

    /// Records that the servers of the edge's first routing table may have done more than the edge will see.
    pub(crate) fn note_missed_past(&self, now: Monotonic) {
        for server in self.by_key.load().values() {
            server.facts().workload.missed_until = Some(now);
        }
    }

    /// What the replicas that this one is to replace have completed.
    pub(crate) fn inherited_workload(&self, table: &RoutingTable, key: &NodeKey) -> Workload {
        let all = self.by_key.load();
        let mut workload = Workload::default();
        let mut is_reachable = false;
        let hardware = |key: &NodeKey| table.nodes.get(key).map(|node| node.hardware);
        for predecessor in table.predecessors.get(key).into_iter().flatten() {
            let Some(server) = all.get(predecessor) else { continue };
            // A kind that stands in for a lost one is better than nothing, even if it can do less.
            if hardware(predecessor) != hardware(key) && server.facts().probe_fault.is_some() {
                continue;
            }
            workload.add(&server.facts().workload);
            workload.needs_transfer |= server.is_dependent();
            is_reachable |= server.facts().probe_fault.is_none();
        }
        // What the edge has missed is tested by comparison. If it is cut off from them, it must not hold a change up.
        workload.missed_until = workload.missed_until.filter(|_| is_reachable);
        workload
    }

    /// How many other servers could continue a stream of this one exactly.
    pub(crate) fn count_alike(&self, key: &NodeKey, model: &ModelName) -> usize {
        let weights = |server: &Arc<Server>| {
            let run = server
                .run()
                .filter(|_| server.config.models.contains(model) && !server.config.is_prefill())?;
            Some((run.listing.weights(server.config.served_name(model))?, run))
        };
        let all = self.all();
        let Some((own, run)) = all.get(key).and_then(weights) else { return 0 };
        let others = all.iter().filter(|(other, _)| *other != key).filter_map(|(_, server)| weights(server));
        others.filter(|(weights, other)| *weights == own && !other.differs_from(&run)).count()
    }

    /// `None` for an agent. For a node of an older routing table, nothing is known.
    pub(crate) fn get(&self, key: &NodeKey, kind: &NodeKind) -> Option<Arc<Server>> {
        let NodeKind::OpenAi(config) = kind else { return None };
        let known = self.by_key.load().get(key).filter(|server| server.config == *config).cloned();
        Some(known.unwrap_or_else(|| {
            Arc::new(Server {
                config: config.clone(),
                pinned: Pinned::new(&config.quirks),
                has_output: AtomicBool::new(false),
                uses: AtomicU8::new(0),
                pausing: AtomicU32::new(0),
                probe_turn: Semaphore::new(1),
                test_wanted: Notify::new(),
                facts: Mutex::default(),
            })
        }))
    }
}

impl Server {
    /// Takes its key out of the body of an error. Returns whether it was there.
    pub(crate) fn redact(&self, body: &mut [u8]) -> bool {
        let key = key_of(&self.config);
        key.as_ref().and_then(ServerKey::reveal).is_some_and(|key| stock::redact(body, key))
    }

    pub(crate) fn facts(&self) -> MutexGuard<'_, Facts> {
        self.facts.lock()
    }

    pub(crate) fn run(&self) -> Option<Arc<Run>> {
        self.facts().run.clone()
    }

    /// What a request must call the model, or this adapter of it.
    pub(crate) fn request_name(&self, model: &ModelName, adapter: Option<ModelVersion>) -> String {
        let (run, name) = (self.run(), self.config.served_name(model));
        let name = run.as_ref().map_or(name, |run| run.listing.request_name(name));
        match (adapter.map(Adapter::served_name), run.as_ref().and_then(|run| run.listing.engine)) {
            (None, _) => name.to_owned(),
            (Some(adapter), Some(Engine::Vllm)) => adapter,
            // SGLang would respond to a name without a colon with the base model. An unknown engine may be SGLang.
            (Some(adapter), _) => format!("{name}:{adapter}"),
        }
    }

    /// Whether it is SGLang in one of its two modes, which generates nothing without a server in the other.
    pub(crate) fn is_dependent(&self) -> bool {
        self.config.role.is_some() && self.run().is_some_and(|run| run.listing.engine == Some(Engine::Sglang))
    }

    /// The fields by which a decode server meets this prefill server for one request.
    pub(crate) fn new_room(&self, node: &Node) -> String {
        let host = node.via.as_ref().map(|via| via.private_ip.to_string());
        let host = host.as_deref().or(self.config.base_url().map(BaseUrl::host)).unwrap_or_default();
        let port = self.config.bootstrap_port.unwrap_or(Prefill::BOOTSTRAP_PORT);
        stock::prefill::room(host, port, fastrand::u64(..))
    }

    /// A request of the edge's own for a server that depends on another.
    pub(crate) fn without_partner(body: &[u8]) -> Bytes {
        let no_room = stock::prefill::no_room(fastrand::u64(..));
        stock::prefill::with_fields(&Bytes::copy_from_slice(body), &no_room).concat().into()
    }

    /// Records that a response has advanced.
    pub(crate) fn note_output(&self) {
        // All streams of the server do this for each token, and only a write makes their threads contend.
        if !self.has_output.load(Relaxed) {
            self.has_output.store(true, Relaxed);
        }
    }

    /// Like [`Self::take_output`], but the next call sees it too.
    pub(crate) fn has_output(&self) -> bool {
        self.has_output.load(Relaxed)
    }

    /// Whether a response has advanced since the last call, or may have done so without `gauges` to show it.
    pub(crate) fn take_output(&self, gauges: &Gauges) -> bool {
        self.has_output.swap(false, Relaxed) || gauges.running.is_none() && self.pausing.load(Relaxed) > 0
    }

    /// `None` if its metrics show whether it works.
    pub(crate) fn pausing(self: &Arc<Self>) -> Option<Pausing> {
        self.facts().gauges.running.is_none().then(|| {
            self.pausing.fetch_add(1, Relaxed);
            Pausing(self.clone())
        })
    }

    /// What the edge has learned to write differently for it.
    pub(crate) fn dialects(&self, now: Monotonic) -> Vec<Lesson> {
        let mut lessons = self.run().map(|run| run.lessons.list(now)).unwrap_or_default();
        // One change may have been tested with several values.
        lessons.sort_by_cached_key(|it| (it.model.clone(), it.change.name(), usize::MAX - it.tenants));
        lessons.dedup_by_key(|it| (it.model.clone(), it.change.name()));
        lessons
    }

    /// Records an error in the response to a request, and returns what it says about the server.
    pub(crate) fn note_error(&self, status: u16, body: &[u8]) -> Option<Condition> {
        let condition = stock::condition::from_error(status, body)?;
        let fault = Fault { condition, detail: format!("it responded to a request with status {status}") };
        self.facts().request_fault = Some((fault, Instant::now()));
        Some(condition)
    }

    pub(crate) fn status(&self, key: &NodeKey, health: &NodeHealth, now: Monotonic) -> ServerStatus {
        let losses = self.dialects(now).into_iter().filter(|it| it.change.loses());
        let losses = losses.map(|it| format!("{}: {} ({})", it.model, it.change.effect(), it.change.name()));
        let (losses, facts) = (losses.take(ServerStatus::LOSSES_MAX).collect(), self.facts());
        let (state, detail) = match self.fault(&facts, health, now) {
            Some(Fault { condition, detail }) => (condition, detail),
            None if facts.run.is_some() => (Condition::Serving, String::new()),
            None => (Condition::Unknown, String::new()),
        };
        let percent = |part: f64| (part * 100.0).round() as u32;
        ServerStatus {
            state,
            detail,
            losses,
            engine: facts.run.as_ref().and_then(|run| Some(run.listing.engine?.to_string())),
            running: facts.gauges.running,
            queued: facts.gauges.waiting,
            kv_used_percent: facts.gauges.kv_used.map(percent),
            prefix_hit_percent: facts.gauges.prefix_hits.map(percent),
            ..ServerStatus::unknown(key.clone())
        }
    }

    /// The fault that explains most.
    fn fault(&self, facts: &Facts, health: &NodeHealth, now: Monotonic) -> Option<Fault> {
        let recent = facts.request_fault.clone().filter(|(_, at)| at.elapsed() < FAULT_AGE_MAX);
        // One request can cause an internal error. The circuit breaker tells whether many do.
        let request_cause =
            recent.map(|(fault, _)| fault).filter(|fault| fault.condition != Condition::Failing);
        let fault = |condition, detail: &str| Some(Fault { condition, detail: detail.to_owned() });
        match (facts.probe_fault.clone().or_else(|| self.missing_model(facts)), request_cause) {
            // Engines exit after they have run out of memory.
            (_, Some(fault)) if fault.condition == Condition::OutOfMemory => Some(fault),
            (Some(fault), _) | (None, Some(fault)) => Some(fault),
            _ if health.is_down() => fault(Condition::Down, "it does not respond to probes in time"),
            _ if health.hangs() && facts.gauges.is_asleep => {
                fault(Condition::Hung, "it has requests but is in sleep mode; call its /wake_up")
            }
            _ if health.hangs() => fault(Condition::Hung, "it has requests but generates no tokens"),
            _ if health.proof.is_failing() => fault(
                Condition::Failing,
                facts.failed_test.as_deref().unwrap_or("it fails the requests of several tenants"),
            ),
            _ if health.breaker.would_admit(now).is_err() => {
                fault(Condition::Failing, "its circuit breaker is open")
            }
            _ => None,
        }
    }

    fn missing_model(&self, facts: &Facts) -> Option<Fault> {
        let listing = &facts.run.as_ref()?.listing;
        let is_certain = facts.takes_adapters != Some(true) || facts.has_missed_model();
        let missing = self.served_names().find(|name| is_certain && listing.lacks(name))?;
        let detail = format!("it serves {}, not {missing:?}", listing.names());
        Some(Fault { condition: Condition::WrongModel, detail })
    }

    /// Whether requests may try a name that vLLM does not list: it lists some LoRA adapters only after their first
    /// request, which a probe must not make.
    pub(crate) fn may_find_adapters(&self, run: &Run) -> bool {
        let (facts, listing) = (self.facts(), &run.listing);
        let is_plausible =
            facts.takes_adapters.is_none() || self.served_names().any(|name| !listing.lacks(name));
        listing.engine == Some(Engine::Vllm)
            && (facts.takes_adapters == Some(true) || is_plausible && !facts.has_missed_model())
    }

    /// The models that the node should serve, by the server's names.
    pub(crate) fn served_names(&self) -> impl Iterator<Item = &str> {
        self.config.models.iter().map(|model| self.config.served_name(model))
    }
}

impl Drop for Pausing {
    fn drop(&mut self) {
        self.0.pausing.fetch_sub(1, Relaxed);
    }
}

impl Facts {
    pub(crate) fn is_proof_current(&self) -> bool {
        self.run.as_ref().map(Arc::as_ptr) == self.proof_of.as_ref().map(Arc::as_ptr)
    }

    pub(crate) fn note_trial(&mut self, version: ModelVersion, sent: Instant, is_served: bool) {
        if self.last_trial.is_none_or(|last| last.sent <= sent) {
            self.last_trial = Some(Trial { version, sent, is_served });
        }
    }

    /// Records a list of models, and returns the run that it belongs to.
    pub(crate) fn listed(&mut self, mut listing: Listing) -> Arc<Run> {
        // After a fault, another process may answer.
        if self.probe_fault.take().is_some() {
            (self.run, self.request_fault, self.dead_since, self.is_ollama) = Default::default();
            self.last_read = Gauges::default();
        }
        listing.is_ollama |= self.is_ollama == Some(true);
        let run = match self.run.take() {
            Some(run) if run.listing == listing => run,
            Some(run) => {
                // A router's list changes with each model that it loads.
                let is_same = run.listing.is_router() && listing.is_router();
                self.request_fault.take_if(|_| !is_same);
                let self_test = if is_same { run.self_test.clone() } else { OnceLock::new() };
                // Behind a proxy, a restart with other flags fails no probe.
                let abilities = if is_same { run.abilities.clone() } else { OnceLock::new() };
                Arc::new(Run { listing, self_test, abilities, lessons: run.lessons.clone() })
            }
            None => Run::new(listing),
        };
        self.run.insert(run).clone()
    }

    /// Whether the server has recently answered that it does not have a model.
    fn has_missed_model(&self) -> bool {
        let recent = self.request_fault.as_ref().filter(|(_, at)| at.elapsed() < FAULT_AGE_MAX);
        recent.is_some_and(|(fault, _)| fault.condition == Condition::WrongModel)
    }
}

impl Run {
    pub(crate) fn new(listing: Listing) -> Arc<Self> {
        Arc::new(Self {
            listing,
            self_test: OnceLock::new(),
            abilities: OnceLock::new(),
            lessons: Arc::default(),
        })
    }

    /// A server that another edge has seen, of which nothing else is known.
    pub(crate) fn with_fingerprint(fingerprint: Option<String>) -> Arc<Self> {
        let self_test = SelfTest { fingerprint, refuses_extensions: false }.into();
        Arc::new(Self {
            listing: Listing::empty(Default::default()),
            self_test,
            abilities: OnceLock::new(),
            lessons: Arc::default(),
        })
    }

    pub(crate) fn fingerprint(&self) -> Option<&str> {
        self.self_test.get()?.fingerprint.as_deref()
    }

    /// The engine, if requests may use its extensions.
    pub(crate) fn engine(&self) -> Option<Engine> {
        self.listing.engine.filter(|_| !self.self_test.get().is_some_and(|test| test.refuses_extensions))
    }

    /// Whether the two engines are known to have different versions or settings.
    pub(crate) fn differs_from(&self, other: &Self) -> bool {
        self.fingerprint().zip(other.fingerprint()).is_some_and(|(own, other)| own != other)
    }
}

/// Longer than a circuit breaker keeps requests away, so a fault that lasts is seen again in time.
const FAULT_AGE_MAX: Duration = Duration::from_secs(400);
