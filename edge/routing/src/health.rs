//! What this edge knows about all nodes: probes, load, failures, requests in flight, and reports from others.
//!
//! Signals that come from the node itself take precedence. Reports by way of the control plane fill the gaps, and
//! neither is required: a signal that is too old counts as unknown, and unknown never stops traffic.
//!
//! A decision must not walk over thousands of nodes. So each signal updates one node, and with it the node's entry in
//! the [`Pool`] of each model version in use.

mod reserved;
mod results;
mod watch;

use crate::affinity::{Affinity, Recall};
use crate::batch::{BatchId, Yields};
use crate::breaker::{Outcome, Permit};
use crate::engine_queue::Place;
use crate::index::Index;
use crate::liveness::{ErrorResponse, Observation};
use crate::node::{NodeHealth, Pause, Sight};
use crate::pool::Pool;
use crate::prompt_rate::PromptRate;
use crate::proof::{Proof, Test};
use crate::request::{Cost, RouteRequest};
use crate::results::RequestResult;
use crate::signals::{LoadReport, Readiness};
use crate::table::RoutingTable;
use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;
use types::{LoadFrame, ModelVersion, Monotonic, NodeKey, Priority, RegionName, TenantName};
use watch::WatchedNodes;

/// The state of all nodes of the routing table.
#[derive(Debug, Default)]
pub struct Health {
    /// The index of each node in [`Self::nodes`]. Inside, nodes are addressed by index, not by name.
    slots: BTreeMap<NodeKey, u32>,
    pub(crate) nodes: Vec<Option<NodeHealth>>,
    free: Vec<u32>,
    pub(crate) index: Index,
    /// A request changes its node when it is sent, when its response begins and when it ends. The latest such change
    /// reaches the index only before the next decision or another change.
    unindexed: Option<(u32, Changed, Monotonic)>,
    pub(crate) watch: WatchedNodes,
    pub(crate) affinity: Affinity,
    last_batch_id: BatchId,
    /// Makes this edge's random choices differ from those of other edges.
    pub(crate) salt: u64,
}

/// A request in flight at a node. Hand it back when it ends.
#[derive(Debug)]
#[must_use = "a request that is not handed back is counted as in flight for ever"]
pub struct InFlight {
    cost: Cost,
    /// `None` if the request was sent although the breaker is open. Its outcome does not affect the breaker.
    permit: Option<Permit>,
    /// `None` for the higher classes.
    batch_id: Option<BatchId>,
    /// Only at replicas of the planner.
    place: Option<Place>,
    at: Monotonic,
    begun: bool,
    is_complete: bool,
    is_session: bool,
    error: Option<ErrorResponse>,
    /// The tokens of the prompt, and how many of them were cached, if its response has said so.
    counted: Option<(u64, u64)>,
}

/// The cached tokens of one prompt.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CacheHit {
    pub expected: u64,
    pub found: u64,
}

impl Health {
    /// For this `edge`. `salt` differs between edges, so that they choose different nodes of a remote region. The default
    /// watches every node.
    pub fn new(edge: NodeKey, salt: u64) -> Self {
        Self { salt, watch: WatchedNodes::new(edge), ..Self::default() }
    }

    /// Applies a new routing table. New nodes start as healthy; removed nodes are forgotten once nothing runs there.
    pub fn follow(&mut self, table: &RoutingTable) {
        self.index_last_change();
        let is_first = self.slots.is_empty();
        let removed: Vec<NodeKey> =
            self.slots.keys().filter(|key| !table.nodes.contains_key(*key)).cloned().collect();
        for key in removed {
            if let Some(node) = self.node_mut(&key) {
                node.kind = None;
            }
            self.forget_if_done(&key);
        }
        let mut lists = self.index.list_regions(table);
        for (key, entry) in &table.nodes {
            let (slot, host) = (self.slot_of(key), entry.host(key).map(|host| self.slot_of(&host)));
            // An edge that starts during a change has proven no replica yet, so `await_test` would come too late.
            let mut predecessors = table.predecessors.get(key).into_iter().flatten();
            let has_predecessor = predecessors.any(|it| self.node(it).is_none_or(NodeHealth::may_stand_in));
            let Some(node) = self.nodes[slot as usize].as_mut() else { continue };
            node.host = host;
            if node.kind.as_ref() != Some(&entry.kind) {
                node.is_new = node.kind.is_none() && !is_first;
                node.kind = Some(entry.kind.clone());
                (node.is_planned, node.is_pending) = (entry.is_planned, entry.is_planned);
                node.address_changed();
                node.awaits_test |= has_predecessor;
            }
            (node.drained, node.learned) = (table.is_drained(key), entry.learned);
            node.hardware = entry.hardware;
            node.promises.clone_from(&entry.promises);
            node.serves_only = table.served_by(key);
            (node.region, node.position) = lists.add(&key.region, slot);
        }
        let offers = self.sort_out(table);
        self.index.listed(lists, offers, table, &self.nodes, &Vec::from_iter(self.watch.slots()));
        self.post_sentinels(table);
    }

    pub fn node(&self, key: &NodeKey) -> Option<&NodeHealth> {
        self.nodes[*self.slots.get(key)? as usize].as_ref()
    }

    /// The number of nodes that are known to serve some model.
    pub fn nodes_serving(&self, now: Monotonic) -> usize {
        self.watched().filter(|node| node.serves_any(now)).count()
    }

    /// Whether a replica of the version is ready in one of these regions, be it full.
    pub fn is_served(
        &mut self,
        version: ModelVersion,
        regions: Option<&[RegionName]>,
        now: Monotonic,
    ) -> bool {
        self.catch_up(version, now);
        self.prepare(version, regions, |_| true, |_| false, now);
        self.pools_in(version, regions).any(Pool::is_ready)
    }

    /// The kinds of hardware on which a version is ready in these regions. Empty if its deployment has no kinds.
    pub fn served_hardware(
        &mut self,
        version: ModelVersion,
        regions: Option<&[RegionName]>,
        now: Monotonic,
    ) -> Vec<crate::HardwareId> {
        self.catch_up(version, now);
        let members = self.pools_in(version, regions).flat_map(|pool| &pool.members);
        let mut kinds = Vec::from_iter(members.filter(|it| it.is_ready).filter_map(|it| it.hardware));
        kinds.sort_unstable();
        kinds.dedup();
        kinds
    }

    /// Whether the version has replicas in these regions, but none that is well or may get a trial.
    pub fn is_failing(
        &mut self,
        version: ModelVersion,
        regions: Option<&[RegionName]>,
        now: Monotonic,
    ) -> bool {
        self.catch_up(version, now);
        let pools = || self.pools_in(version, regions);
        let nodes = || pools().flat_map(|pool| &pool.members).filter_map(|member| self.slot(member.slot));
        let may_try = |node: &NodeHealth| !node.is_down() && node.would_admit(now).is_ok();
        !pools().any(Pool::is_well) && nodes().next().is_some() && !nodes().any(may_try)
    }

    /// The pools of a version in these regions; `None` stands for all. They are as new as the last `catch_up`.
    pub(crate) fn pools_in(
        &self,
        version: ModelVersion,
        regions: Option<&[RegionName]>,
    ) -> impl Iterator<Item = &Pool> {
        let all = self.index.regions.iter().zip(self.index.pools(version));
        all.filter(move |(region, _)| regions.is_none_or(|regions| regions.contains(&region.name)))
            .map(|(_, pool)| pool)
    }

    /// Prompt tokens per second of all nodes together, from recent load reports. Work that the nodes already have is
    /// not subtracted. Replicas without a measured rate, and those outside of a sample, count like the others of their version.
    pub fn prefill_tokens_per_s(&self, now: Monotonic) -> u64 {
        // For each version: the sum of the rates, the replicas that it stands for, and all replicas.
        let mut sums: BTreeMap<ModelVersion, [u64; 3]> = BTreeMap::new();
        let alive = self.watched().filter(|node| !node.is_down() && node.serves_only.is_none());
        for (version, signals) in alive.flat_map(|node| &node.versions) {
            let Some(LoadReport { frame, .. }) = signals.own.filter(|own| own.is_fresh(now)) else {
                continue;
            };
            let [rate, measured, replicas] = sums.entry(*version).or_default();
            *rate += u64::from(frame.prefill_tokens_per_s);
            *measured += u64::from(if frame.prefill_tokens_per_s > 0 { frame.replicas } else { 0 });
            *replicas += u64::from(frame.replicas);
        }
        for (version, [.., replicas]) in &mut sums {
            let usable = self.index.pools(*version).iter().filter(|pool| pool.is_well());
            *replicas += usable.map(|pool| pool.sample.reserve() as u64).sum::<u64>();
        }
        let whole = |[rate, measured, replicas]: [u64; 3]| rate.saturating_mul(replicas) / measured.max(1);
        sums.into_values().map(whole).fold(0, u64::saturating_add)
    }

    /// Records that a request is being sent to a node.
    pub fn begin(&mut self, key: &NodeKey, cost: Cost, now: Monotonic) -> InFlight {
        let slot = self.slot_of(key);
        let (mut permit, mut place) = (None, None);
        let batch_id = (cost.class == Priority::Batch).then(|| self.last_batch_id.advance());
        if let Some(node) = self.nodes[slot as usize].as_mut() {
            node.in_flight += 1;
            node.unanswered += 1;
            node.classes.begin(batch_id);
            node.reserved.own += u32::from(cost.reserved.is_within_reservation());
            node.in_flight_prefill_tokens = node.in_flight_prefill_tokens.saturating_add(cost.prefill_tokens);
            node.in_flight_cached_tokens = node.in_flight_cached_tokens.saturating_add(cost.cached_tokens);
            node.versions.entry(cost.version).or_default().begin(cost.uncached_tokens(), now);
            node.liveness.request_sent(now);
            permit = node.breaker.admit(now).ok();
            place = node.is_planned.then(|| node.queue.sent());
        }
        if let Some(node) = self.slot(slot) {
            self.refresh_later(slot, load_changed(node, cost.version), now);
        }
        InFlight {
            cost,
            permit,
            batch_id,
            place,
            at: now,
            begun: false,
            is_complete: false,
            is_session: false,
            error: None,
            counted: None,
        }
    }

    /// Records whether a batch request at a server can be preempted. At first it cannot.
    pub fn set_yielding(&mut self, key: &NodeKey, held: &InFlight, yields: Yields, now: Monotonic) {
        let Some(id) = held.batch_id else { return };
        self.change(key, now, |node| {
            node.classes.set_yielding(id, yields);
            Changed::Node
        });
    }

    /// Returns the batch requests to preempt for a request of a higher class that has just been sent to a server.
    pub fn preempt(&mut self, key: &NodeKey, now: Monotonic) -> Vec<BatchId> {
        self.node_mut(key).map(|node| node.preempt(now)).unwrap_or_default()
    }

    /// Records that the response to a request has begun.
    pub fn response_begun(&mut self, key: &NodeKey, held: &mut InFlight, after: Duration, now: Monotonic) {
        let version = held.cost.version;
        self.change_load(key, version, now, |node| {
            if let Some(permit) = &held.permit {
                node.breaker.begun(permit);
            }
            node.liveness.response_begun(after);
            held.place.into_iter().for_each(|place| node.queue.left(place));
            held.prefilled(node);
        });
    }

    /// Records that a server has computed this many tokens of a prompt itself. `time` lasts from the request until then.
    pub fn prompt_computed(&mut self, key: &NodeKey, tokens: u64, time: Range<Monotonic>) {
        if let Some(node) = self.node_mut(key) {
            node.prompt_rate.add(tokens, time.start + node.rtt()..time.end);
        }
    }

    /// Records that a request has become a realtime session, which may be silent for as long as its client is.
    pub fn session_begun(&mut self, key: &NodeKey, held: &mut InFlight) {
        if let Some(node) = self.node_mut(key) {
            node.sessions += 1;
            held.is_session = true;
        }
    }

    /// Records that a request at the node begins or ceases to wait for something else than its engine. Until then, the
    /// engine's silence does not show that it hangs.
    pub fn set_away(&mut self, key: &NodeKey, is_away: bool) {
        if let Some(node) = self.node_mut(key) {
            node.away = if is_away { node.away + 1 } else { node.away.saturating_sub(1) };
        }
    }

    /// Records the true outcome of a request that had ended with [`Outcome::Unknown`].
    pub fn settled(&mut self, key: &NodeKey, outcome: Outcome, now: Monotonic) {
        self.change(key, now, |node| {
            if let Ok(permit) = node.breaker.admit(now) {
                node.breaker.record(permit, outcome, now);
            }
            Changed::Node
        });
    }

    /// Records that a request has failed at a server, which is a reason to test that. `blamed` is its tenant, if the
    /// failure was the server's fault.
    pub fn note_error(&mut self, key: &NodeKey, blamed: Option<&TenantName>, now: Monotonic) {
        if blamed.is_some() {
            self.note_result(key, RequestResult::Failed, now);
        }
        self.change(key, now, |node| {
            match blamed {
                Some(tenant) => node.proof.failed(crate::hash::bytes(&[tenant.as_str().as_bytes()]), now),
                None => node.proof.note_error(now),
            }
            Changed::Node
        });
    }

    /// Keeps clients away from a replica that has just come up until it is tested, if its region has one that works. They
    /// would get its rejections as their own fault. A sampled one counts as unverified instead.
    pub fn await_test(&mut self, key: &NodeKey, version: ModelVersion, now: Monotonic) {
        if !self.node(key).is_some_and(|node| node.is_pending && !node.is_sampled && !node.proof.has_worked())
        {
            return;
        }
        self.catch_up(version, now);
        if self.pools_in(version, Some(std::slice::from_ref(&key.region))).any(|pool| pool.sums.proven > 0) {
            self.change(key, now, |node| {
                node.await_test(now);
                Changed::Node
            });
        }
    }

    /// Records the result of the edge's own request to a server.
    pub fn tested(&mut self, key: &NodeKey, test: Test, now: Monotonic) {
        self.change(key, now, |node| {
            node.tested(test, now);
            Changed::Node
        });
    }

    /// Records that the process of a server has ended. What it has shown says nothing about the next one.
    pub fn server_ended(&mut self, key: &NodeKey, now: Monotonic) {
        self.change(key, now, |node| {
            node.results = None;
            node.prompt_rate = PromptRate::default();
            if std::mem::replace(&mut node.proof, Proof::new(node.is_planned)).is_failing() {
                node.breaker.replaced(now);
            }
            Changed::Node
        });
    }

    /// Records the end of a request that [`Self::begin`] counted. Returns what it has shown about the node's cache.
    pub fn end(
        &mut self,
        key: &NodeKey,
        mut held: InFlight,
        outcome: Outcome,
        now: Monotonic,
    ) -> Option<CacheHit> {
        let (version, mut hit) = (held.cost.version, None);
        self.change_load(key, version, now, |node| {
            if let Some((recalled, (prompt, found))) = held.cost.recalled.zip(held.counted)
                && node.retention.learn(recalled, prompt, found)
            {
                let expected = if held.cost.cached_tokens > 0 { recalled.tokens(prompt) } else { 0 };
                hit = Some(CacheHit { expected, found });
            }
            node.in_flight = node.in_flight.saturating_sub(1);
            node.sessions = node.sessions.saturating_sub(held.is_session.into());
            node.completed += u64::from(held.is_complete);
            node.liveness.request_ended(held.at, held.error, now);
            node.classes.end(held.batch_id, now);
            node.reserved.own =
                node.reserved.own.saturating_sub(held.cost.reserved.is_within_reservation().into());
            held.place.into_iter().for_each(|place| node.queue.left(place));
            // A held replica still gets a request that has nowhere else to go. That is no substitute for its test.
            if held.is_complete && !node.is_held_for_test() {
                node.proof.completed(now);
            }
            held.prefilled(node);
            if let Some(signals) = node.versions.get_mut(&version) {
                signals.end(held.at);
            }
            if let Some(permit) = held.permit.take() {
                node.breaker.record(permit, outcome, now);
            }
        });
        // The node may have left the table while its last stream was still running.
        self.forget_if_done(key);
        hit
    }

    /// Records the response to a probe, which has the load of every version on the node and came after `rtt`.
    pub fn probe_answered(
        &mut self,
        key: &NodeKey,
        frames: &[(ModelVersion, LoadFrame)],
        rtt: Duration,
        now: Monotonic,
    ) {
        self.change(key, now, |node| {
            node.answered(now);
            node.record_rtt(rtt);
            node.set_complete(frames, now);
            for (version, frame) in frames {
                node.receive(*version, *frame, now);
            }
            Changed::Node
        });
    }

    /// Records the hash of engine and weights for each version whose responses a server without an agent can continue.
    pub fn server_listed(&mut self, key: &NodeKey, weights: Vec<(ModelVersion, u64)>, now: Monotonic) {
        self.change(key, now, |node| {
            node.weights = weights;
            Changed::Node
        });
    }

    /// Records the load and the progress of a server without an agent. Call it about once a second. Returns the batch
    /// requests to preempt, because the engine turns out to have fewer slots.
    pub fn server_observed(&mut self, key: &NodeKey, seen: &Observation, now: Monotonic) -> Vec<BatchId> {
        let mut preempted = Vec::new();
        self.change(key, now, |node| {
            node.observe(seen, now);
            preempted = node.preempt(now);
            Changed::Node
        });
        preempted
    }

    /// Records that a probe was refused or timed out.
    pub fn probe_missed(&mut self, key: &NodeKey, now: Monotonic) {
        self.change(key, now, |node| {
            node.missed_probe();
            Changed::Node
        });
    }

    /// Records a load report that came with a response.
    pub fn load_received(&mut self, key: &NodeKey, version: ModelVersion, frame: LoadFrame, now: Monotonic) {
        self.change(key, now, |node| {
            let state = node.state();
            node.answered(now);
            node.receive(version, frame, now);
            if node.state() == state { Changed::Version(version) } else { Changed::Node }
        });
    }

    /// Records the node's own statement that no replica of the version is ready there. The next probe may revoke it.
    pub fn version_missing(&mut self, key: &NodeKey, version: ModelVersion, now: Monotonic) {
        self.change(key, now, |node| {
            node.version_missing(version, now);
            Changed::Version(version)
        });
    }

    /// Records that a server without an agent wants no requests for a version for some time.
    pub fn pause_requested(&mut self, key: &NodeKey, pause: Pause, now: Monotonic) {
        self.change(key, now, |node| {
            node.pause(pause, now);
            Changed::Version(pause.version)
        });
    }

    /// Records load reports that came by way of others and are `age` old.
    pub fn reported(
        &mut self,
        key: &NodeKey,
        frames: &[(ModelVersion, LoadFrame)],
        age: Duration,
        now: Monotonic,
    ) {
        self.change(key, now, |node| {
            for (version, frame) in frames {
                node.receive_report(*version, *frame, age, now);
            }
            node.forget_stale_reports(now);
            Changed::Node
        });
    }

    /// Removes signals that have become too old, and creates the pools of a version if there are none.
    pub(crate) fn catch_up(&mut self, version: ModelVersion, now: Monotonic) {
        self.index_last_change();
        while let Some(slot) = self.index.next_expired(now) {
            self.refresh(slot, Changed::Node, now);
        }
        if !self.index.knows(version) {
            self.index.add_version(version, &self.nodes, &Vec::from_iter(self.watch.slots()), now);
        }
    }

    /// Which node probably has the start of a prompt cached.
    pub(crate) fn recall(&self, request: &RouteRequest<'_>, now: Monotonic) -> Recall {
        let mut recall = self.affinity.recall(request, now);
        if let Some((slot, recalled)) = recall.last
            && self.slot(slot).is_some_and(|node| node.retention.has_forgotten(recalled.age_seconds))
        {
            recall.forget(slot);
        }
        recall
    }

    pub(crate) fn slot(&self, slot: u32) -> Option<&NodeHealth> {
        self.nodes.get(slot as usize)?.as_ref()
    }

    pub(crate) fn find(&self, key: &NodeKey) -> Option<u32> {
        self.slots.get(key).copied()
    }

    /// Whether a node can serve a version now, as far as is known.
    pub(crate) fn readiness(&self, slot: u32, version: ModelVersion, now: Monotonic) -> Readiness {
        self.slot(slot).map_or(Readiness::NotReady, |node| node.readiness(version, now))
    }

    fn node_mut(&mut self, key: &NodeKey) -> Option<&mut NodeHealth> {
        self.nodes[*self.slots.get(key)? as usize].as_mut()
    }

    fn change(&mut self, key: &NodeKey, now: Monotonic, change: impl FnOnce(&mut NodeHealth) -> Changed) {
        let Some(slot) = self.find(key) else { return };
        // What nobody checks again would stay for good.
        let Some(node) = self.nodes[slot as usize].as_mut().filter(|it| it.sight != Sight::Unwatched) else {
            return;
        };
        let changed = change(node);
        self.index_last_change();
        self.refresh(slot, changed, now);
    }

    fn change_load(
        &mut self,
        key: &NodeKey,
        version: ModelVersion,
        now: Monotonic,
        change: impl FnOnce(&mut NodeHealth),
    ) {
        let Some(slot) = self.find(key) else { return };
        let Some(node) = self.nodes[slot as usize].as_mut() else { return };
        let state = node.state();
        change(node);
        let (changed, is_same) = (load_changed(node, version), node.state() == state);
        self.refresh_later(slot, if is_same { changed } else { Changed::Node }, now);
        // The index notes when a region is lost.
        if !is_same {
            self.index_last_change();
        }
    }

    fn refresh_later(&mut self, slot: u32, changed: Changed, now: Monotonic) {
        if self.unindexed.is_some_and(|(last, part, _)| (last, part) != (slot, changed)) {
            self.index_last_change();
        }
        self.unindexed = Some((slot, changed, now));
    }

    pub(crate) fn index_last_change(&mut self) {
        if let Some((slot, changed, at)) = self.unindexed.take() {
            self.refresh(slot, changed, at);
        }
    }

    fn refresh(&mut self, slot: u32, changed: Changed, now: Monotonic) {
        let Some(node) = self.nodes[slot as usize].as_ref() else { return };
        match changed {
            Changed::Version(version) => self.index.refresh_version(slot, node, version, now),
            Changed::Node => self.index.refresh(slot, node, now),
        }
    }

    fn slot_of(&mut self, key: &NodeKey) -> u32 {
        if let Some(slot) = self.slots.get(key) {
            return *slot;
        }
        let node = Some(NodeHealth::new(key.clone()));
        let slot = match self.free.pop() {
            Some(slot) => {
                self.nodes[slot as usize] = node;
                slot
            }
            None => {
                self.nodes.push(node);
                (self.nodes.len() - 1) as u32
            }
        };
        self.slots.insert(key.clone(), slot);
        slot
    }

    fn forget_if_done(&mut self, key: &NodeKey) {
        let Some(slot) = self.find(key) else { return };
        let is_done = |node: &NodeHealth| node.kind.is_none() && node.in_flight == 0;
        if self.nodes[slot as usize].as_ref().is_some_and(is_done) {
            self.index_last_change();
            self.nodes[slot as usize] = None;
            self.slots.remove(key);
            self.free.push(slot);
        }
    }
}

impl InFlight {
    /// The tokens of its prompt that the node had to compute: as it has said, or else as estimated.
    pub fn uncached_tokens(&self) -> u64 {
        self.counted.map_or(self.cost.uncached_tokens(), |(prompt, cached)| prompt.saturating_sub(cached))
    }

    pub fn batch_id(&self) -> Option<BatchId> {
        self.batch_id
    }

    pub fn place(&self) -> Option<Place> {
        self.place
    }

    /// Notes that the node has completed the response. A rejection does not show that it works.
    pub fn complete(&mut self) {
        self.is_complete = true;
    }

    /// Notes that the node has answered with an error.
    pub fn refused(&mut self, is_rate_limit: bool) {
        self.error = Some(if is_rate_limit { ErrorResponse::RateLimit } else { ErrorResponse::Other });
    }

    /// Notes the node's own count of the prompt.
    pub fn counted(&mut self, prompt_tokens: u64, cached_tokens: u64) {
        self.counted = Some((prompt_tokens, cached_tokens));
    }

    fn prefilled(&mut self, node: &mut NodeHealth) {
        if !std::mem::replace(&mut self.begun, true) {
            let Cost { prefill_tokens, cached_tokens, .. } = self.cost;
            node.unanswered = node.unanswered.saturating_sub(1);
            node.in_flight_prefill_tokens = node.in_flight_prefill_tokens.saturating_sub(prefill_tokens);
            node.in_flight_cached_tokens = node.in_flight_cached_tokens.saturating_sub(cached_tokens);
            if let Some(signals) = node.versions.get_mut(&self.cost.version) {
                signals.prefilled(self.at, self.cost.uncached_tokens());
            }
        }
    }
}

/// The part of the index that a change affects.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Changed {
    Version(ModelVersion),
    Node,
}

/// A server without an agent has one limit for all its versions, so a change affects all of them.
fn load_changed(node: &NodeHealth, version: ModelVersion) -> Changed {
    if node.serves_only.is_none() { Changed::Version(version) } else { Changed::Node }
}

#[cfg(test)]
mod tests;
