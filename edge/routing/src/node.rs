//! The state of one node, as this edge sees it.

mod versions;

use crate::batch::{BatchId, Classes};
use crate::breaker::{Breaker, Refused};
use crate::capacity::Slots;
use crate::engine_queue::{EngineQueue, Place};
use crate::liveness::{Liveness, Observation};
use crate::predict::Load;
use crate::prompt_rate::PromptRate;
use crate::proof::{Proof, Test};
use crate::request::{Family, HardwareId};
use crate::reserved::{Lacks, Occupancy, ReservedRequests};
use crate::results::RecentResults;
use crate::retention::Retention;
use crate::signals::{LOAD_AGE_MAX, LoadReport, Signals};
use crate::table::{LearnedSlots, ReplicaPromise};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use types::intent::NodeKind;
use types::{LoadFrame, ModelVersion, Monotonic, NodeKey};

/// One node, as this edge sees it.
#[derive(Debug)]
pub struct NodeHealth {
    pub breaker: Breaker,
    /// Only for servers.
    pub proof: Proof,
    /// The number of this edge's requests that it has completed.
    pub completed: u64,
    /// This edge's own requests that run there. Always exact, unlike load reports.
    pub in_flight: u32,
    /// Those of them whose responses have not begun.
    pub(crate) unanswered: u32,
    /// The realtime sessions among them.
    pub(crate) sessions: u32,
    /// Requests that wait for something other than its engine: a prefill server, or the files of an adapter.
    pub(crate) away: u32,
    /// Prompt tokens of those requests whose responses have not begun.
    pub in_flight_prefill_tokens: u64,
    /// The part of them that it probably has cached. They are no load, but a node may take the time for them before it
    /// counts as hung.
    pub(crate) in_flight_cached_tokens: u64,
    pub(crate) key: NodeKey,
    pub(crate) hash: u64,
    /// Its address in the routing table; `None` once it has left the table.
    pub(crate) kind: Option<NodeKind>,
    /// An operator drains the node or its region.
    pub(crate) drained: bool,
    /// It is one of many in a remote region, and watched only while it is needed.
    pub(crate) is_sampled: bool,
    pub(crate) sight: Sight,
    /// This edge is one of the two that report it whether they use it or not.
    pub(crate) is_on_duty: bool,
    /// What this edge found at its last visit on duty.
    pub(crate) was_well: bool,
    /// When this edge last stopped watching it.
    pub unwatched_at: Monotonic,
    /// The routing table has replicas for it to run itself.
    pub(crate) should_serve: bool,
    /// The slot of the agent that hosts it.
    pub(crate) host: Option<u32>,
    /// The index of its region, and its index in the region.
    pub(crate) region: usize,
    pub(crate) position: usize,
    /// The versions that the routing table assigns to a server without an agent; `None` if the node reports them
    /// itself.
    pub(crate) serves_only: Option<Vec<ModelVersion>>,
    /// The hash of engine and weights for each version whose responses a server without an agent can continue.
    pub(crate) weights: Vec<(ModelVersion, u64)>,
    pub(crate) liveness: Liveness,
    pub(crate) retention: Retention,
    /// Only measured for models with prefill servers.
    pub(crate) prompt_rate: PromptRate,
    pub(crate) classes: Classes,
    pub(crate) reserved: ReservedRequests,
    engine_load: EngineLoad,
    pub(crate) versions: BTreeMap<ModelVersion, Signals>,
    /// The smoothed round trip time.
    pub(crate) rtt_us: Option<u64>,
    /// When it joined, or was restarted. It gets less traffic for a while after that.
    pub(crate) slow_since: Option<Monotonic>,
    /// It was added to the table while the edge was running, and has not served yet.
    pub(crate) is_new: bool,
    /// It is a replica of the planner, and has not served yet.
    pub(crate) is_pending: bool,
    /// It gets no client's request until it has completed one of the edge.
    pub(crate) awaits_test: bool,
    /// Its `slots` are those of its engine, and not a limit for each edge.
    pub(crate) is_planned: bool,
    pub(crate) learned: Option<LearnedSlots>,
    pub(crate) hardware: Option<HardwareId>,
    pub(crate) promises: Option<Arc<BTreeMap<ModelVersion, ReplicaPromise>>>,
    /// Only for replicas of the planner.
    pub(crate) queue: EngineQueue,
    /// Likewise, from its first request on.
    pub(crate) results: Option<Box<RecentResults>>,
    /// Only for agents: the results of the built-in engine's scaled versions.
    pub(crate) built_in_results: BTreeMap<ModelVersion, RecentResults>,
    pub(crate) probes_missed: u32,
    /// Successful probes in a row since it was down; `None` if it is not recovering.
    probes_good: Option<u32>,
    was_up: bool,
    /// Versions for which the server has asked to be left alone.
    paused: Vec<Pause>,
    /// When it last listed all versions that it serves. Only then does a missing version mean "not served here".
    load_complete_at: Option<Monotonic>,
}

/// What an edge can know of a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Sight {
    Watched,
    Unwatched,
    /// It has yet to respond, and is taken to be as well as its neighbours.
    Presumed,
    /// It has yet to respond, and its neighbours are not well.
    Doubted,
}

/// A time in which a server wants no requests for a version.
#[derive(Debug, Clone, Copy)]
pub struct Pause {
    pub version: ModelVersion,
    pub until: Monotonic,
    /// It answered 429, and not that it is overloaded.
    pub is_rate_limit: bool,
}

/// What the metrics of a server without an agent add to this edge's own count of requests.
#[derive(Debug, Clone, Copy, Default)]
struct EngineLoad {
    /// Requests of other edges and other clients.
    others: u32,
    /// Known only while requests wait: then the engine runs as many as it can.
    slots: Option<u32>,
    kv_free_tokens: Option<u64>,
}

/// Whether a node looks healthy. Unhealthy nodes are avoided, not excluded.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum NodeState {
    Good,
    /// It answers probes again, but only since recently.
    Recovering,
    /// Its circuit breaker is not closed, or it hangs.
    Broken,
    /// It does not answer probes.
    Silent,
}

impl NodeHealth {
    pub(crate) fn new(key: NodeKey) -> Self {
        let hash = crate::hash::bytes(&[key.region.as_str().as_bytes(), key.node.as_str().as_bytes()]);
        Self {
            breaker: Breaker::default(),
            proof: Proof::new(false),
            in_flight: 0,
            completed: 0,
            unanswered: 0,
            sessions: 0,
            away: 0,
            in_flight_prefill_tokens: 0,
            in_flight_cached_tokens: 0,
            key,
            hash,
            kind: None,
            drained: false,
            is_sampled: false,
            sight: Sight::Watched,
            is_on_duty: true,
            was_well: false,
            unwatched_at: Monotonic::default(),
            should_serve: true,
            host: None,
            region: 0,
            position: 0,
            serves_only: None,
            weights: Vec::new(),
            liveness: Liveness::default(),
            retention: Retention::default(),
            prompt_rate: PromptRate::default(),
            classes: Classes::default(),
            reserved: ReservedRequests::default(),
            engine_load: EngineLoad::default(),
            versions: BTreeMap::new(),
            rtt_us: None,
            slow_since: None,
            is_new: false,
            is_pending: false,
            awaits_test: false,
            is_planned: false,
            learned: None,
            hardware: None,
            promises: None,
            queue: EngineQueue::default(),
            results: None,
            built_in_results: BTreeMap::new(),
            probes_missed: 0,
            probes_good: None,
            was_up: false,
            paused: Vec::new(),
            load_complete_at: None,
        }
    }

    pub fn key(&self) -> &NodeKey {
        &self.key
    }

    /// True after three missed probes. One lost packet must not move a continent's traffic.
    pub fn is_down(&self) -> bool {
        self.probes_missed >= PROBES_MISSED_MAX
    }

    pub fn state(&self) -> NodeState {
        if self.is_down() {
            NodeState::Silent
        } else if !self.breaker.is_closed() || self.hangs() {
            NodeState::Broken
        } else if self.probes_good.is_some() || self.sight == Sight::Doubted {
            NodeState::Recovering
        } else {
            NodeState::Good
        }
    }

    pub fn is_server(&self) -> bool {
        self.serves_only.is_some()
    }

    /// Whether this edge reads its metrics page even while it has no request there. Two edges do if they share what they read.
    pub fn is_read_on_duty(&self, is_shared: bool) -> bool {
        !self.is_sampled && (self.is_on_duty || !is_shared)
    }

    /// Whether this edge has begun to watch it so lately that it has not responded yet.
    pub fn is_unseen(&self) -> bool {
        matches!(self.sight, Sight::Presumed | Sight::Doubted)
    }

    /// Whether it was well at this edge's last visit, and nothing newer is known.
    pub fn is_vouched_for(&self) -> bool {
        self.was_well && self.sight != Sight::Watched && !self.is_down()
    }

    /// Whether it can take the clients of a successor until that is tested, as far as this edge knows.
    pub(crate) fn may_stand_in(&self) -> bool {
        !self.is_sampled && self.may_work()
    }

    pub(crate) fn is_unverified(&self) -> bool {
        self.is_sampled && (self.is_unseen() || !self.proof.has_worked() && self.state() == NodeState::Good)
    }

    pub(crate) fn is_well(&self) -> bool {
        let serves = || self.versions.values().any(|it| it.own.is_some_and(|own| own.frame.replicas > 0));
        self.state() == NodeState::Good && (self.serves_only.is_none() || serves() && self.proof.is_proven())
    }

    /// A region grows past the size that is watched whole, or shrinks below it.
    pub(crate) fn set_sampled(&mut self, is_sampled: bool) {
        if !is_sampled {
            self.sight = Sight::Watched;
        } else if !self.is_sampled && !self.was_up && self.in_flight == 0 {
            self.unwatch();
        }
        self.is_sampled = is_sampled;
    }

    /// Forgets what only probes can keep true. Its breaker and its proof stay.
    pub(crate) fn unwatch(&mut self) {
        (self.sight, self.weights) = (Sight::Unwatched, Vec::new());
        self.forget_probes();
    }

    /// True if a server without an agent has work, but makes no tokens.
    pub fn hangs(&self) -> bool {
        self.liveness.next_trial().is_some()
    }

    /// True if it answers probes, does not hang and is not proven to fail, whatever its breaker says.
    pub fn may_work(&self) -> bool {
        !self.is_down() && !self.hangs() && !self.proof.is_failing()
    }

    /// Its requests, of all edges.
    pub fn running(&self, version: ModelVersion, now: Monotonic) -> u64 {
        self.load(version, now).outstanding
    }

    /// Whether it works, and reports requests of other edges or clients.
    pub fn serves_others(&self, version: ModelVersion, now: Monotonic) -> bool {
        self.may_work() && self.running(version, now) > self.in_flight.into()
    }

    /// Whether a long prompt would make responses pause there. Those of other edges may have begun.
    pub(crate) fn has_streams(&self) -> bool {
        self.in_flight > self.unanswered || self.engine_load.others > 0
    }

    /// Whether the request at this place is known to wait in the engine's queue.
    pub fn has_queued(&self, place: Place) -> bool {
        self.queue.has(place)
    }

    /// Whether a request that waits at the `full` node would begin here at once. Replicas of a version are alike.
    pub fn has_slot_for(&self, full: &Self) -> bool {
        let EngineLoad { others, slots, .. } = self.engine_load;
        self.state() == NodeState::Good
            && slots.is_none()
            && full.engine_load.slots.is_some_and(|slots| self.in_flight.saturating_add(others) < slots)
    }

    /// Whether clients are kept away from it until it has passed its first test.
    pub(crate) fn is_held_for_test(&self) -> bool {
        self.awaits_test && !self.proof.has_worked()
    }

    pub(crate) fn await_test(&mut self, now: Monotonic) {
        self.awaits_test = true;
        self.breaker.hold_open(now + FAILING_AVOIDED_FOR);
    }

    /// Its breaker follows the proof, so that no client has to find out.
    pub(crate) fn tested(&mut self, test: Test, now: Monotonic) {
        let failed_before = self.proof.is_failing();
        self.proof.tested(test, now);
        if self.awaits_test && self.proof.has_worked() {
            self.awaits_test = false;
            self.breaker.close();
        }
        if self.proof.is_failing() || self.awaits_test {
            self.breaker.hold_open(now + FAILING_AVOIDED_FOR);
        } else if failed_before {
            self.breaker.replaced(now);
        }
    }

    /// True if more than silence shows that it makes no progress.
    pub fn is_stuck(&self) -> bool {
        self.is_down() || self.liveness.is_hang_shown()
    }

    /// Whether it hangs, and does not respond to probes either. A prompt that hangs an engine leaves its web server alive.
    pub fn is_frozen(&self) -> bool {
        self.hangs() && self.liveness.is_mute()
    }

    /// If it hangs: how long a request waits there before a second attempt starts.
    pub fn trial_time(&self) -> Option<Duration> {
        self.hangs().then(|| self.liveness.trial_time())
    }

    /// Whether a node that is [`NodeState::Broken`] may get a trial now.
    pub(crate) fn would_admit(&self, now: Monotonic) -> Result<(), Refused> {
        match self.liveness.next_trial() {
            Some(until) if now < until => Err(Refused { until }),
            _ => self.breaker.would_admit(now),
        }
    }

    /// The nodes whose responses it can continue.
    pub(crate) fn family(&self, version: ModelVersion) -> Option<Family> {
        if self.serves_only.is_none() {
            return Some(Family::Agents);
        }
        self.weights.iter().find(|(known, _)| *known == version).map(|(_, weights)| Family::Servers(*weights))
    }

    pub(crate) fn promise(&self, version: ModelVersion) -> Option<&ReplicaPromise> {
        self.promises.as_ref()?.get(&version)
    }

    /// Its slots are those within the targets, so requests go elsewhere before they would miss those.
    pub(crate) fn load(&self, version: ModelVersion, now: Monotonic) -> Load {
        let mut load = self.measured_load(version, now);
        if let Some(slots) = self.promise(version).and_then(|promise| promise.fit.slots) {
            load.slots = load.slots.min(u64::from(slots) * load.replicas.max(1));
        }
        load
    }

    #[inline]
    fn measured_load(&self, version: ModelVersion, now: Monotonic) -> Load {
        let received = self.versions.get(&version).map(|signals| signals.load(now)).unwrap_or_default();
        if self.serves_only.is_none() {
            return received;
        }
        // All versions of a server share its slots.
        let EngineLoad { others, slots, kv_free_tokens } = self.engine_load;
        let is_on_test = |it: &LearnedSlots| it.is_pilot && !self.queue.was_seen_lately(now);
        let head_start = self.learned.filter(is_on_test).map_or(0, |learned| learned.slots.div_ceil(2));
        let slots = slots.or(self.learned.map(|learned| learned.slots));
        Load {
            outstanding: (u64::from(self.in_flight) + u64::from(others)).saturating_sub(head_start.into()),
            queued_tokens: self.in_flight_prefill_tokens.saturating_sub(self.in_flight_cached_tokens),
            // Requests of others do not count against the limit for this edge.
            slots: slots.map_or(received.slots + if self.is_planned { 0 } else { others.into() }, u64::from),
            kv_free_tokens,
            ..received
        }
    }

    pub(crate) fn observe(&mut self, seen: &Observation, now: Monotonic) {
        // A session gives a server no work while its client is silent, so only a mute server has left it waiting.
        let idle = if seen.is_probe_late { 0 } else { self.sessions + self.away };
        let working = self.in_flight.saturating_sub(idle);
        self.liveness.observe(seen, working, self.in_flight_prefill_tokens, now);
        // vLLM counts a session that waits for audio as queued, although it has a slot.
        let paused = seen.waiting.unwrap_or(0).min(self.sessions);
        let seen = &Observation {
            running: seen.running.map(|running| running.saturating_add(paused)),
            waiting: seen.waiting.map(|waiting| waiting - paused),
            ..*seen
        };
        self.classes.observe(seen, now);
        self.note_reading();
        self.queue.observe(seen, self.in_flight, now);
        self.engine_load = EngineLoad {
            others: seen.others(self.in_flight),
            slots: seen.running.filter(|_| seen.waiting > Some(0)).map(|running| running.max(1)),
            kv_free_tokens: seen.kv_free_tokens,
        };
    }

    /// True if it has as many requests of this edge as its `slots` allow, and none can be preempted, or if it has asked for
    /// a pause.
    pub(crate) fn is_full(&self, version: ModelVersion, now: Monotonic) -> bool {
        self.limit().is_some_and(|limit| self.in_flight.saturating_sub(self.classes.preemptible()) >= limit)
            || self.pause_of(version, now).is_some()
    }

    pub(crate) fn has_room_for_batch(&self, now: Monotonic) -> bool {
        self.batch_limit(now).is_none_or(|limit| self.classes.has_room(limit, now))
    }

    pub(crate) fn lacks(&self, version: ModelVersion, now: Monotonic) -> Lacks {
        match self.occupancy(version, now) {
            None => Lacks::only_batch(self.has_room_for_batch(now)),
            Some(occupancy) => self.reserved.lacks(occupancy, self.has_room_for_batch(now), now),
        }
    }

    /// `None` unless its model has reservations.
    fn occupancy(&self, version: ModelVersion, now: Monotonic) -> Option<Occupancy> {
        let reserved_slots = self.promise(version)?.reserved_slots?;
        let load = self.load(version, now);
        let [slots, running] = [load.slots, load.outstanding].map(|it| u32::try_from(it).unwrap_or(u32::MAX));
        // An engine that has let requests wait has fewer slots than its settings say.
        let slots = match self.classes.capacity.slots(false, now) {
            Slots::Confirmed(seen) => slots.min(seen),
            Slots::Probing { .. } | Slots::Unknown => slots,
        };
        // An agent preempts batch requests itself.
        let preemptible = if self.is_server() { self.classes.preemptible() } else { self.classes.batch() };
        (slots > 0).then_some(Occupancy { slots, reserved_slots, running, own: self.in_flight, preemptible })
    }

    fn note_reading(&mut self) {
        self.reserved.unreserved_at_reading = self.in_flight.saturating_sub(self.reserved.own);
    }

    pub(crate) fn preempt(&mut self, now: Monotonic) -> Vec<BatchId> {
        if !self.classes.has_batch() {
            return Vec::new();
        }
        self.batch_limit(now).map(|limit| self.classes.preempt(limit, now)).unwrap_or_default()
    }

    /// The requests of this edge up to which batch requests may fill a server. They slow the others down, so together
    /// with those of other edges they must stay within the targets.
    fn batch_limit(&self, now: Monotonic) -> Option<u32> {
        let limit = self.limit()?;
        let Some(promises) = &self.promises else { return Some(limit) };
        if let Some(occupancy) = promises.keys().find_map(|version| self.occupancy(*version, now)) {
            return Some(limit.min(self.reserved.batch_limit(occupancy, now)));
        }
        let within = promises.values().filter_map(|promise| promise.fit.slots).min();
        Some(within.map_or(limit, |slots| limit.min(slots.saturating_sub(self.classes.capacity.others()))))
    }

    /// Agents have their own queue and no limit.
    fn limit(&self) -> Option<u32> {
        match &self.kind {
            Some(NodeKind::OpenAi(server)) => Some(server.slots),
            Some(NodeKind::Agent(_)) | None => None,
        }
    }

    pub(crate) fn rate_limited_for(&self, version: ModelVersion, now: Monotonic) -> Option<Duration> {
        self.pause_of(version, now).filter(|pause| pause.is_rate_limit).map(|pause| pause.until.since(now))
    }

    fn pause_of(&self, version: ModelVersion, now: Monotonic) -> Option<&Pause> {
        self.paused.iter().find(|pause| pause.version == version && now < pause.until)
    }

    pub(crate) fn pause(&mut self, pause: Pause, now: Monotonic) {
        self.paused.retain(|other| other.version != pause.version && now < other.until);
        self.paused.push(Pause { until: pause.until.min(now + PAUSE_MAX), ..pause });
    }

    /// The smoothed round trip time; zero if it was not measured.
    pub fn rtt(&self) -> Duration {
        Duration::from_micros(self.rtt_us.unwrap_or(0))
    }

    /// When the next signal becomes too old, or the next pause ends.
    pub(crate) fn expires(&self, now: Monotonic) -> Option<Monotonic> {
        let received = self.versions.values().flat_map(|signals| [signals.own, signals.reported]).flatten();
        let complete = self.load_complete_at.map(|at| at + LOAD_AGE_MAX);
        let paused = self.paused.iter().map(|pause| pause.until);
        let all = received.map(|received| received.fresh_until()).chain(complete).chain(paused);
        all.filter(|until| *until >= now).min()
    }

    /// Records that the node answered.
    pub(crate) fn answered(&mut self, now: Monotonic) {
        if self.is_down() && self.was_up {
            self.probes_good = Some(0);
            // Servers do not say that they were restarted, so what is held against them may concern another process.
            if self.serves_only.is_some() {
                self.liveness = Liveness::default();
                self.breaker.replaced(now);
            }
        }
        (self.probes_missed, self.sight) = (0, Sight::Watched);
        self.was_up = true;
        // A test may take a minute, and a client's simple request would prove the replica meanwhile.
        if self.is_held_for_test() {
            self.await_test(now);
        } else {
            self.awaits_test = false;
        }
        if let Some(good) = &mut self.probes_good {
            *good += 1;
            if *good >= PROBES_GOOD_MIN {
                self.probes_good = None;
                self.slow_since = Some(now);
            }
        }
    }

    pub(crate) fn missed_probe(&mut self) {
        self.probes_missed = self.probes_missed.saturating_add(1);
        // Only successful probes in a row count.
        if let Some(good) = &mut self.probes_good {
            *good = 0;
        }
    }

    pub(crate) fn receive(&mut self, version: ModelVersion, frame: LoadFrame, now: Monotonic) {
        let (rtt, serves) = (self.rtt(), frame.replicas > 0);
        if self.versions.len() >= VERSIONS_MAX && !self.versions.contains_key(&version) {
            return;
        }
        self.is_pending &= !serves;
        // The load of a server comes from its metrics.
        if !self.is_server() {
            self.note_reading();
        }
        let restarted = self.versions.entry(version).or_default().receive(frame, rtt, now);
        if restarted {
            self.breaker.replaced(now);
        }
        if restarted || self.is_new && serves {
            self.slow_since = Some(now);
            self.is_new = false;
        }
    }

    /// Records the node's own statement that it has no ready replica of a version.
    pub(crate) fn version_missing(&mut self, version: ModelVersion, now: Monotonic) {
        let known = self.versions.get(&version).and_then(|signals| signals.own);
        let frame = known.map_or_else(LoadFrame::default, |known| LoadFrame { replicas: 0, ..known.frame });
        self.versions.entry(version).or_default().own =
            Some(LoadReport { frame, at: now, age: Duration::ZERO });
    }

    pub(crate) fn receive_report(
        &mut self,
        version: ModelVersion,
        frame: LoadFrame,
        age: Duration,
        now: Monotonic,
    ) {
        let rtt = self.rtt();
        if self.versions.len() < VERSIONS_MAX || self.versions.contains_key(&version) {
            self.versions.entry(version).or_default().reported(frame, age, rtt, now);
        }
    }

    /// Drops old reports. This bounds the versions that a faulty peer can name.
    pub(crate) fn forget_stale_reports(&mut self, now: Monotonic) {
        for signals in self.versions.values_mut() {
            signals.reported = signals.reported.filter(|report| report.is_fresh(now));
        }
        self.versions.retain(|_, signals| !signals.is_idle());
    }

    pub(crate) fn record_rtt(&mut self, rtt: Duration) {
        let sample = u64::try_from(rtt.as_micros()).unwrap_or(u64::MAX).min(RTT_US_MAX);
        self.rtt_us = Some(match self.rtt_us {
            None => sample,
            // Queues only ever add to a round trip, so short measurements count for more than long ones.
            Some(known) if sample < known => known - (known - sample) / 2,
            Some(known) => known + (sample - known) / 8,
        });
    }

    /// The address has changed. Another process may answer there, so probes, load and failures of the old one no
    /// longer count.
    pub(crate) fn address_changed(&mut self) {
        self.forget_probes();
        self.paused.clear();
        self.retention = Retention::default();
        self.prompt_rate = PromptRate::default();
        self.proof = Proof::new(self.is_planned);
        (self.rtt_us, self.was_well, self.weights, self.classes.capacity) = Default::default();
        // Time zero lies in the past, so it may be tried at once.
        self.breaker.replaced(Monotonic::default());
    }

    fn forget_probes(&mut self) {
        (self.probes_missed, self.probes_good, self.was_up, self.load_complete_at) = Default::default();
        (self.liveness, self.engine_load) = Default::default();
        self.versions.values_mut().for_each(Signals::forget);
        self.versions.retain(|_, signals| !signals.is_idle());
    }
}

const PROBES_MISSED_MAX: u32 = 3;
/// About ten seconds. A node that comes and goes is not relied on.
const PROBES_GOOD_MIN: u32 = 10;
/// Some providers name the end of a day. One request in ten minutes shows whether they mean it.
const PAUSE_MAX: Duration = Duration::from_secs(600);
/// Longer than the pause between two of the edge's own requests.
const FAILING_AVOIDED_FOR: Duration = Duration::from_secs(10);
/// A response to a probe has space for about two hundred versions.
const VERSIONS_MAX: usize = 256;
/// Nothing on Earth is further away.
const RTT_US_MAX: u64 = 2_000_000;
