//! The lease of one request on a node. It counts as load there, so that the next routing decision takes it into
//! account.

use crate::Edge;
use crate::base::losses::{Loss, Sign, suspect_id};
use crate::base::network::upstream::Upstream;
use crate::base::servers::Server;
use crate::steps::admitted::Admitted;
use crate::steps::attempts::observed::Observed;
use openai::Endpoint;
use rollout::tally::{End, TIMED_TOKENS_MIN};
use routing::results::{RequestResult, Times};
use routing::workload::{Feature, Workload};
use routing::{Choice, InFlight, Node, Outcome, Place, Yields};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};
use tokio_util::sync::CancellationToken;
use types::attainment::TimedRequest;
use types::{LoadFrame, ModelVersion, NodeKey, Priority};

/// Dropping it returns the lease, so that no way in which a request ends can leak one.
pub(crate) struct Lease<'a> {
    pub(crate) edge: &'a Edge,
    pub(super) admitted: &'a Admitted,
    pub(crate) node: NodeKey,
    /// The node when it was chosen. The routing table may have lost it since.
    pub(super) entry: Node,
    /// `None` for an agent.
    pub(crate) server: Option<Arc<Server>>,
    /// It is a server that this edge has only just begun to watch.
    pub(super) is_unseen: bool,
    /// Its cached tokens are those of a prefill server.
    pub(super) is_paired: bool,
    version: ModelVersion,
    sent: Instant,
    /// `None` after the lease was returned.
    held: Option<InFlight>,
    /// Cancelled when the request is preempted. Only batch requests at known engines have one: a provider may charge for
    /// work that is given up.
    preemption: Option<CancellationToken>,
    /// Whether routing knows if the stream can be preempted.
    is_assessed: bool,
    has_failed: bool,
    /// Only at a replica of the planner, once its response has begun.
    times: Times,
    /// The time that its stream has waited for events after the first.
    pub(crate) gaps: Duration,
    /// Set if the attempt is evidence in a rollout.
    pub(crate) observed: Option<Box<Observed>>,
}

impl<'a> Lease<'a> {
    /// Takes a lease on the chosen node, under the same lock as the choice, so that the next choice counts it.
    pub(super) fn take(
        edge: &'a Edge,
        admitted: &'a Admitted,
        health: &mut routing::Health,
        choice: &Choice,
        entry: Node,
    ) -> Self {
        let (node, version) = (choice.node.clone(), choice.cost.version);
        let now = edge.clock.now();
        let held = health.begin(&node, choice.cost, now);
        let server = edge.servers.get(&node, &entry.kind);
        if server.is_some() && choice.cost.class != Priority::Batch {
            edge.held.preempt(health.preempt(&node, now));
        }
        // An agent has a queue of its own, so there only a first event shows that a line has a slot.
        if server.is_some() {
            admitted.origin.note_slot();
        }
        let is_unseen = server.is_some() && health.is_unseen(&node);
        let (sent, held) = (Instant::now(), Some(held));
        Self {
            edge,
            admitted,
            node,
            entry,
            server,
            is_unseen,
            is_paired: false,
            version,
            sent,
            held,
            preemption: None,
            is_assessed: false,
            has_failed: false,
            times: Times::default(),
            gaps: Duration::ZERO,
            observed: None,
        }
    }

    /// The name by which its server knows the model. `None` for the built-in engine.
    pub(crate) fn served_name(&self) -> Option<String> {
        let server = self.server.as_ref()?;
        let name = server.config.served_name(&self.admitted.model);
        Some(server.run().as_ref().map_or(name, |run| run.listing.request_name(name)).to_owned())
    }

    /// Lets routing preempt a batch request at a known engine. Returns what tells of that.
    pub(super) fn start_yielding(&mut self, yields: Yields) -> Option<CancellationToken> {
        let id = self.held.as_ref()?.batch_id().filter(|_| yields != Yields::Never)?;
        self.server.as_ref()?.run()?.engine()?;
        self.preemption = Some(self.edge.held.watch(id));
        self.set_yielding(yields);
        self.preemption.clone()
    }

    /// Whether this is a batch stream at a server that has just begun, or is preempted.
    pub(crate) fn may_have_to_yield(&self) -> bool {
        let is_new = !self.is_assessed && self.server.is_some();
        self.is_preempted() || is_new && self.held.as_ref().is_some_and(|held| held.batch_id().is_some())
    }

    /// Records whether the stream `can_yield`. Returns whether it has to do so now.
    pub(super) fn keep_yielding(&mut self, can_yield: bool) -> bool {
        self.is_assessed = true;
        if !can_yield || self.start_yielding(Yields::ToTheEnd).is_none() {
            self.stop_yielding();
            self.set_yielding(Yields::Never);
        }
        self.is_preempted()
    }

    fn is_preempted(&self) -> bool {
        self.preemption.as_ref().is_some_and(CancellationToken::is_cancelled)
    }

    fn set_yielding(&self, yields: Yields) {
        if let Some(held) = &self.held {
            self.edge.health().set_yielding(&self.node, held, yields, self.edge.clock.now());
        }
    }

    fn stop_yielding(&mut self) {
        if let Some((_, id)) = self.preemption.take().zip(self.held.as_ref().and_then(InFlight::batch_id)) {
            self.edge.held.forget(id);
        }
    }

    /// Records that the node has delivered a first event.
    pub(super) fn begun(&mut self) {
        self.admitted.origin.note_slot();
        let running = if self.observed.is_some() { self.running() } else { 0 };
        if let Some(Observed { attempt, rtt, .. }) = self.observed.as_deref_mut() {
            attempt.running = running;
            (attempt.first_token, attempt.has_begun) = (self.sent.elapsed().saturating_sub(*rtt), true);
        }
        if self.is_timed()
            && let Some(node) = self.edge.health().node(&self.node)
        {
            self.times.running = node.running(self.version, self.edge.clock.now()) as f64;
            self.times.first_token = Some(self.sent.elapsed().saturating_sub(node.rtt()));
        }
        if let Some(server) = &self.server {
            let mut facts = server.facts();
            (facts.request_fault, facts.dead_since, facts.rejections) = (None, None, None);
            facts.note_trial(self.version, self.sent, true);
        }
        if let Some(held) = &mut self.held {
            let (edge, after) = (self.edge, self.sent.elapsed());
            edge.health().response_begun(&self.node, held, after, edge.clock.now());
        }
    }

    /// Records that the node has answered with an error.
    pub(super) fn refused(&mut self, is_rate_limit: bool) {
        if let Some(held) = &mut self.held {
            held.refused(is_rate_limit);
        }
    }

    pub(crate) fn session_begun(&mut self) {
        self.held.iter_mut().for_each(|held| self.edge.health().session_begun(&self.node, held));
    }

    /// Records how many tokens the node has generated for a complete response.
    pub(crate) fn generated(&mut self, tokens: u64) {
        if self.is_timed() && tokens >= TIMED_TOKENS_MIN && self.admitted.choices <= 1 {
            // An agent streams to the edge in any case.
            let time = if self.admitted.stream || self.server.is_none() {
                Some(self.gaps)
            } else {
                self.times.first_token.map(|first| first + self.gaps)
            };
            self.times.each_token = time.map(|time| time.div_f64(tokens as f64 - 1.0));
        }
    }

    /// Records that the node has completed a response, which shows that it works.
    pub(crate) fn completed(&mut self, path: &str) {
        let Self { edge, admitted, .. } = *self;
        let Some(held) = &mut self.held else { return };
        held.complete();
        admitted.free_reserved();
        if self.is_timed() {
            self.report_times();
        }
        let Some(server) = &self.server else { return };
        if let Some(adapter) = &admitted.adapter {
            server.facts().workload.note_adapter(adapter);
        }
        // A golden prompt is a chat, whatever the model is for.
        if admitted.origin.is_edge() {
            return;
        }
        server.note_use(path);
        for (feature, is_used) in
            [(Feature::Stream, admitted.stream), (Feature::Tools, admitted.shape.may_pause)]
        {
            if is_used && self.entry.is_planned {
                server.facts().workload.note_feature(feature, edge.clock.now());
            }
        }
        if let Some(adapter) = &admitted.adapter {
            edge.adapter_states.lock().note_served(&adapter.name);
        }
        let log = &mut edge.quarantine.lock().log;
        if !log.is_empty() {
            log.note_served(&admitted.source());
            for loss in admitted.losses.all().iter().filter(|loss| loss.source.version == self.version) {
                if let Some(crash) = loss.crash {
                    log.note_survived(suspect_id(&admitted.id), &loss.witness(crash), edge.clock.at(loss.at));
                }
            }
        }
    }

    /// Whether the planner reads its times. Only the requests for scaled models have a `hold`.
    fn is_timed(&self) -> bool {
        self.entry.is_planned || self.admitted.hold.is_some() && self.server.is_none()
    }

    fn report_times(&self) {
        let running = self.times.running.midpoint(self.running() as f64);
        let first_token = if self.admitted.stream { self.times.first_token } else { None };
        let times = Times { running, first_token, ..self.times };
        let now = self.edge.clock.now();
        if self.server.is_some() {
            self.edge.health().note_result(&self.node, RequestResult::Completed(times), now);
        } else {
            self.edge.health().note_built_in_times(&self.node, self.version, times, now);
        }
        // Without a stream, a server shows neither time. Batch requests wait for others on purpose.
        if self.entry.promises.is_some()
            && (self.admitted.stream || self.server.is_none())
            && self.admitted.priority != Priority::Batch
            && let Some(first_token) = self.times.first_token
            && let Some(held) = &self.held
        {
            let prompt_tokens = u32::try_from(held.uncached_tokens()).unwrap_or(u32::MAX);
            let tenant = &self.admitted.tenant;
            let request =
                TimedRequest { tenant, prompt_tokens, running, first_token, each_token: times.each_token };
            self.edge.health().note_attainment(&self.node, self.version, request, now);
        }
    }

    /// Records how much of the prompt the node had cached.
    pub(crate) fn counted(&mut self, prompt_tokens: u64, cached_tokens: u64) {
        if let Some(held) = self.held.as_mut().filter(|_| !self.is_paired) {
            held.counted(prompt_tokens, cached_tokens);
            // The count of several prompts is their sum.
            let is_one_prompt = self.admitted.endpoint == Endpoint::Chat && self.admitted.choices <= 1;
            if let Some(server) = &self.server
                && self.entry.is_planned
                && is_one_prompt
                && prompt_tokens >= Workload::PROMPT_TOKENS_MIN
            {
                server.facts().workload.note_prompt(prompt_tokens);
            }
        }
    }

    /// Records that the attempt has failed as it would if its engine had crashed.
    pub(crate) fn lost(&self, sign: Sign, had_begun: bool) {
        let Some(server) = self.server.clone().filter(|_| self.entry.via.is_some() || sign == Sign::Said)
        else {
            return;
        };
        // An engine that was broken or dead before says the same to every request.
        let was_dead =
            sign == Sign::Said && *server.facts().dead_since.get_or_insert_with(Instant::now) < self.sent;
        if !was_dead && !self.edge.health().node(&self.node).is_some_and(|node| node.proof.is_failing()) {
            let (key, node, sent, at) = (self.node.clone(), self.entry.clone(), self.sent, Instant::now());
            let loss = Loss {
                source: self.admitted.source(),
                is_line_of_batch: self.admitted.origin.is_batch(),
                key,
                node,
                server,
                sent,
                at,
                had_begun,
                sign,
                crash: None,
            };
            self.admitted.losses.all().push(loss);
        }
    }

    /// Has the edge test the server, because it has failed or rejected a request.
    pub(crate) fn note_error(&self, is_its_fault: bool) {
        if self.server.is_some() {
            let blamed = is_its_fault.then_some(&self.admitted.tenant);
            self.edge.health().note_error(&self.node, blamed, self.edge.clock.now());
        }
    }

    /// Its place in the order of the requests at a replica of the planner.
    pub(super) fn place(&self) -> Option<Place> {
        self.held.as_ref()?.place()
    }

    /// Returns the lease after a complete response. Records the load that the node reported last, and keeps the
    /// connection for other requests.
    pub(crate) fn served(mut self, upstream: Upstream, load: Option<LoadFrame>) {
        self.give_back(Outcome::Served);
        self.edge.update_load(&self.node, self.version, load);
        upstream.release();
    }

    /// Only the first call has an effect: a stream can both fall silent and break.
    pub(crate) fn count_failure(&mut self) {
        if !std::mem::replace(&mut self.has_failed, true) {
            self.edge.metrics.breakdown.count_failed_attempt(&self.node.region);
            if !self.admitted.origin.is_edge() {
                self.edge.telemetry.lock().count_failed_attempt(&self.node);
            }
        }
    }

    /// Says what the attempt shows about its version. Only the first call has an effect.
    pub(crate) fn judge(&mut self, end: End) {
        if let Some(observed) = &mut self.observed {
            observed.attempt.end.get_or_insert(end);
        }
    }

    /// The requests of all edges at its node.
    fn running(&self) -> u64 {
        self.edge.health().node(&self.node).map_or(0, |it| it.running(self.version, self.edge.clock.now()))
    }

    /// Whether its server hangs. Without metrics that is only a suspicion, so the wait must be unusually long too.
    pub(super) fn is_hung(&self) -> bool {
        let seen = self.edge.health().node(&self.node).map(|it| (it.trial_time().is_some(), it.is_stuck()));
        let hang_timeout =
            || self.observed.as_ref().and_then(|it| it.hang_timeout(self.edge)).unwrap_or(HANG_TIMEOUT);
        seen.is_some_and(|(hangs, is_shown)| hangs && (is_shown || self.sent.elapsed() > hang_timeout()))
    }

    pub(crate) fn end(mut self, outcome: Outcome) {
        self.give_back(outcome);
    }

    /// Returns the lease. Only the first call has an effect.
    pub(crate) fn give_back(&mut self, outcome: Outcome) {
        let is_waiting =
            self.observed.as_ref().is_some_and(|it| !it.attempt.has_begun && it.attempt.end.is_none());
        let is_lost = outcome == Outcome::Failed || is_waiting && self.is_hung();
        if let Some(mut observed) =
            self.observed.take().filter(|_| !self.admitted.is_stopped_by_guard.load(Relaxed))
        {
            let Observed { attempt, rtt, .. } = &mut *observed;
            attempt.running = attempt.running.max(self.running());
            attempt.end = attempt.end.or(is_lost.then_some(End::Lost));
            if !attempt.has_begun {
                attempt.first_token = self.sent.elapsed().saturating_sub(*rtt);
            }
            observed.report(self.edge, &self.node);
        }
        self.free_slot(outcome);
    }

    /// The same, but the attempt is still to be judged.
    pub(crate) fn free_slot(&mut self, outcome: Outcome) {
        self.stop_yielding();
        if let Some(held) = self.held.take() {
            if outcome == Outcome::Failed {
                self.note_error(true);
            }
            self.edge.end_at(&self.node, held, outcome);
            if self.server.is_some() || self.entry.promises.is_some() {
                self.edge.held.slot_freed.notify_waiters();
            }
        }
    }
}

impl Drop for Lease<'_> {
    fn drop(&mut self) {
        self.give_back(Outcome::Unknown);
    }
}

/// If no other version shows what is usual.
const HANG_TIMEOUT: Duration = Duration::from_secs(60);
