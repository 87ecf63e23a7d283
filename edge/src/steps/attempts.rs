//! Makes the attempts of a request until a node delivers a first event.
//!
//! Only the edge retries. Nothing of a node's response reaches the client before the first event, so a node that
//! answers with 200 and then dies costs the client only time. [`Round`] has the rules: how many attempts, how long, and
//! what pays for them. [`race`] runs a second attempt beside a slow one, and [`resume`] continues a response that broke
//! off. Batch requests [`hold`] back and [`preempt`] for others, and those for a [`cold`] model wait for a replica.
//! [`blame`] decides whether an error is the fault of a server or of the request, and [`crashes`] stops one that is fatal.
//! One attempt can use a [`pair`] of a prefill server and a decode server.

pub(crate) mod ask;
pub(crate) mod attempt;
pub(crate) mod blame;
pub(crate) mod lease;
pub(crate) mod pair;
pub(crate) mod session;
pub(crate) mod stall_timeout;

mod cold;
pub(crate) mod crashes;
mod hold;
pub(crate) mod observed;
mod preempt;
mod race;
pub(crate) mod rejection;
pub(crate) mod resume;
mod untried_adapter;

use crate::Edge;
use crate::base::decision_log::{Decision, Event, predicted};
use crate::base::demand::Counted;
use crate::base::refusal::stop::Stop;
use crate::base::refusal::{self, Refusal};
use crate::steps::admitted::Admitted;
use crate::steps::attempts::attempt::{
    Answering, Attempt, Failed, NodeFailed, Prompt, Setback, purpose_as_str,
};
use crate::steps::attempts::blame::{Suspect, Suspects};
use crate::steps::attempts::lease::Lease;
use crate::steps::attempts::observed::Observed;
use crate::steps::attempts::rejection::Rejection;
use bytes::Bytes;
use daemon::sabotage;
use openai::ErrorObject;
use openai::reply::{Cause, ServerError};
use resume::Resumed;
use routing::prefill::route_in_pairs;
use routing::results::RequestResult;
use routing::round::{ATTEMPTS_MAX, GaveUp, RESTARTS_MAX, Round, Stage};
use routing::{Family, NoRoute, Node, Outcome, Purpose, ReservedAccess, RouteRequest, is_elsewhere, route};
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};
use types::intent::NodeKind;
use types::{NodeKey, RegionName, header};
use untried_adapter::AdapterTurn;

/// All attempts of one request.
pub(crate) struct Attempts<'a> {
    pub(crate) edge: &'a Edge,
    pub(crate) admitted: &'a Admitted,
    pub(crate) decision: &'a Decision,
    /// Kept as long as another attempt may need it.
    body: Bytes,
    pub(crate) path: &'static str,
    round: Round,
    /// Attempts in all rounds.
    count: u32,
    /// The last failure of this round.
    last: Option<NodeFailed>,
    /// Nodes that would answer the same again, so they get no further attempt to begin the response.
    rejected: Vec<Rejected>,
    suspects: Suspects,
    adapter_turn: Option<AdapterTurn<'a>>,
    missed: Option<Box<cold::Missed>>,
    /// The body has lost its token limit, for which the context had no room.
    is_unlimited: bool,
    restarts: u32,
    preemptions: u32,
    /// The longest time that a resume was expected to wait in the queue.
    expected_gap: Duration,
}

struct Rejected {
    node: NodeKey,
    rejection: Rejection,
    retry_after: Option<Duration>,
}

impl<'a> Attempts<'a> {
    pub(crate) fn new(edge: &'a Edge, admitted: &'a Admitted, decision: &'a Decision, body: Bytes) -> Self {
        let now = edge.clock.now();
        edge.budgets().request_sent(admitted.prompt_tokens, now);
        Self {
            edge,
            admitted,
            decision,
            body,
            path: admitted.endpoint.path(),
            round: Round::first(admitted.prompt_tokens, admitted.waits, now),
            count: 0,
            last: None,
            rejected: Vec::new(),
            suspects: Suspects::default(),
            adapter_turn: None,
            missed: None,
            is_unlimited: false,
            restarts: 0,
            preemptions: 0,
            expected_gap: Duration::ZERO,
        }
    }

    /// Sets the time for the first event, for responses that take longer than others to begin.
    pub(crate) fn allow(&mut self, first_event_max: Duration) {
        self.round = self.round.clone().within(first_event_max, self.edge.clock.now());
    }

    pub(crate) fn count(&self) -> u32 {
        self.count
    }

    /// Whether an engine is working on the prompt. One that hangs has failed its client.
    pub(crate) fn is_worked_on(&self) -> bool {
        let hangs = |key| self.edge.health().node(key).is_some_and(routing::NodeHealth::is_stuck);
        self.admitted.is_at_engine.load(Relaxed) && !self.node().is_some_and(hangs)
    }

    /// The node of the latest attempt. If that was a hedge, the response may come from the one before.
    pub(crate) fn node(&self) -> Option<&NodeKey> {
        self.round.tried().last()
    }

    /// Makes attempts until a response begins. The response is boxed, because each future that it passes through would
    /// otherwise reserve space for it.
    pub(crate) async fn begin(&mut self) -> Result<Box<Answering<'a>>, Stop> {
        if let Some(stored) = self.admitted.origin.checkpoint() {
            return Box::pin(self.continue_from(stored)).await;
        }
        let stop = loop {
            let attempt = match self.next_attempt().await {
                Ok(attempt) => attempt,
                Err(refusal) => break refusal.into(),
            };
            let is_agent = attempt.lease.server.is_none();
            let Some(opened) = self.open_until_preempted(attempt).await else { continue };
            match opened {
                Ok(mut answering) => {
                    self.answered();
                    if self.is_unlimited {
                        UNLIMITED.clone_into(&mut answering.adjusted);
                    }
                    return Ok(answering);
                }
                Err(Failed::Request { body, .. }) if is_agent && self.drop_limit(&body) => {}
                Err(Failed::Request { status, body, suspect }) => {
                    if let Some((attempt, suspect)) = self.second_opinion(suspect)
                        && let Ok(answering) = Box::pin(self.open(attempt, None)).await
                    {
                        suspect.disprove(self.edge, self.admitted, self.path);
                        self.answered();
                        return Ok(answering);
                    }
                    return Err(Stop::Engine { status, body: body.into() });
                }
                Err(Failed::NoRoom(full)) => return Err(full.into()),
                Err(Failed::Node(failed)) => match self.failed(*failed) {
                    Ok(()) => {}
                    Err(stop) => break stop,
                },
            }
        };
        // Boxed, because the future is large and rarely needed.
        Err(Box::pin(self.give_up(stop)).await)
    }

    /// Leaves the token limit out of a translation, if the built-in engine says that its context has no room for it.
    /// Agents ask for more than small models have, and for them the limit is only a bound. So is a model's default.
    fn drop_limit(&mut self, rejection: &[u8]) -> bool {
        let is_default = !self.admitted.has_own_limit && self.admitted.endpoint == openai::Endpoint::Chat;
        let is_bound = self.admitted.is_translated || is_default;
        let is_too_long = is_bound && ErrorObject::from_engine(rejection).is_context_exceeded();
        let Some(body) = is_too_long.then(|| stock::dialect::without_limit(&self.body)).flatten() else {
            return false;
        };
        (self.body, self.is_unlimited) = (body.into(), true);
        self.decision.add(Event::Adjusted { fields: UNLIMITED.to_owned() });
        true
    }

    /// An attempt at another node, after a server has called the request invalid. Its cost is a second rejection.
    fn second_opinion(&mut self, suspect: Option<Box<Suspect>>) -> Option<(Box<Attempt<'a>>, Box<Suspect>)> {
        let (suspect, tried) = (suspect?, self.round.tried().to_vec());
        suspect.note_rejection(self.admitted, self.path, false);
        let is_elsewhere = self.is_elsewhere_than(tried.clone(), Purpose::Retry, self.round.family());
        // The built-in engine ignores much of what servers check.
        let may_ask = self.edge.servers.has_several(&self.admitted.model)
            && !self.admitted.is_tentative()
            && self.round.is_in_time(self.edge.clock.now())
            && is_elsewhere();
        Some((may_ask.then(|| self.choose(&tried, Purpose::Retry, None))?.ok()?, suspect))
    }

    /// Records that a node has begun or continued the response.
    pub(crate) fn answered(&mut self) {
        if let Some(adapter) = &self.admitted.adapter {
            self.adapter_answered(adapter);
        }
        self.suspects.answered_elsewhere(self.edge, self.admitted, self.path);
        self.admitted.counted.iter().for_each(Counted::served);
    }

    /// Ends a lease without blame if it is not settled whose fault the error is.
    pub(crate) fn suspect(&mut self, lease: &mut Lease<'_>, error: &ServerError) {
        if let Some(suspect) = Suspect::from_error(lease, error).filter(|_| error.cause != Cause::Request) {
            self.suspects.add(suspect);
            lease.give_back(Outcome::Unknown);
        }
    }

    /// Settles the blame after the last attempt. Returns the error of a request that is at fault itself.
    pub(crate) async fn fault_of_request(&mut self) -> Option<Box<ServerError>> {
        let error = self.suspects.unanswered(self.edge, self.admitted, self.path).await?;
        // A fresh replica may do better, but not with an adapter that is broken.
        if error.status >= 500 && error.cause != Cause::Unsupported && self.admitted.adapter.is_none() {
            for node in self.round.tried() {
                self.edge.health().note_result(node, RequestResult::Error, self.edge.clock.now());
            }
        }
        self.decision
            .add(Event::Refused { why: "the request fails at servers that serve others".to_owned() });
        Some(error)
    }

    /// What the client gets after the last attempt.
    async fn give_up(&mut self, stop: Stop) -> Stop {
        self.admitted.is_at_engine.store(false, Relaxed);
        let crashes = match &stop {
            Stop::Refused(fatal @ (Refusal::CrashesEngines | Refusal::AfterCrashes(_))) => Err(fatal.clone()),
            _ => self.check_crashes().await,
        };
        if let Err(fatal) = crashes {
            let why = if fatal == Refusal::CrashesEngines {
                "the request crashes engines".to_owned()
            } else {
                fatal.to_string()
            };
            self.decision.add(Event::Refused { why });
            return fatal.into();
        }
        if self.last.as_ref().is_some_and(|last| last.is_rejected || last.is_about_adapter())
            && !matches!(stop, Stop::Refused(Refusal::Starting { .. }))
        {
            self.admitted.counted.iter().for_each(Counted::invalid);
        }
        if self.admitted.is_tentative() {
            // The judge of a rollout counts crashes itself.
            if self.admitted.plan.as_ref().is_some_and(|plan| plan.trial.is_none()) {
                self.confirm_losses_later();
            }
            return stop;
        }
        // Another model may well take it.
        let has_fallbacks = self.admitted.plan.as_ref().is_some_and(|plan| !plan.fallbacks.is_empty());
        if !has_fallbacks {
            self.remember_crash().await;
        }
        match self.fault_of_request().await.filter(|_| !has_fallbacks) {
            Some(error) => Stop::Engine {
                status: refusal::rejected_with(&error),
                body: refusal::request_error_body(&error).into(),
            },
            None => stop,
        }
    }

    /// Records a failure that the client has not noticed. Returns an error if there may be no further attempt.
    pub(crate) fn failed(&mut self, failed: NodeFailed) -> Result<(), Stop> {
        // The next node would have to begin the same fetch.
        if let Some(Setback::Adapter) = failed.setback {
            return Err(Refusal::Starting { retry_after: ADAPTER_RETRY_AFTER }.into());
        }
        let stage = if self.note_miss(&failed) { Stage::NotReached } else { failed.stage };
        let (edge, replica) = (self.edge, failed.replica.as_ref());
        let outcome = self.round.failed(stage, replica, &mut edge.budgets(), edge.clock.now());
        self.remember(failed);
        let Err(gave_up) = outcome else {
            let is_last = self.has_stand_in() || sabotage::is_off("retries");
            return if is_last { Err(self.exhausted().into()) } else { Ok(()) };
        };
        if gave_up == GaveUp::Budget {
            edge.metrics.budget_refused.with_label_values(&["retry"]).inc();
            self.decision.add(Event::Refused { why: "the retry budget is spent".to_owned() });
        }
        Err(self.exhausted().into())
    }

    fn remember(&mut self, mut failed: NodeFailed) {
        if let Some(suspect) = failed.suspect.take() {
            self.suspects.add(*suspect);
        }
        if let (Some(rejection), Some(node)) = (failed.rejection, failed.node.clone()) {
            self.rejected.push(Rejected { node, rejection, retry_after: failed.retry_after });
        }
        self.last = Some(failed);
    }

    /// Restarts a whole response that could not be completed or resumed. The client pays once, for the response that it
    /// gets. Returns an error if there may be no further attempt.
    pub(crate) fn restart(&mut self, may_restart: bool) -> Result<(), Stop> {
        if !may_restart
            || self.admitted.is_tentative()
            || self.restarts >= RESTARTS_MAX
            || !self.pay_for_retry()
        {
            return Err(self.exhausted().into());
        }
        self.restarts += 1;
        self.round.restart(self.admitted.prompt_tokens, self.edge.clock.now());
        Ok(())
    }

    /// Whether another version takes over if this attempt fails. None can continue a response.
    fn has_stand_in(&self) -> bool {
        self.admitted.is_tentative() && self.round.purpose() != Purpose::Resume
    }

    fn pay_for_retry(&self) -> bool {
        let (edge, now) = (self.edge, self.edge.clock.now());
        let is_paid = edge.budgets().take_retry(self.admitted.prompt_tokens, now);
        if !is_paid {
            edge.metrics.budget_refused.with_label_values(&["retry"]).inc();
        }
        is_paid
    }

    fn exhausted(&self) -> Refusal {
        let all = |kinds: &[Rejection]| {
            self.rejected.len() == self.count as usize
                && self.rejected.iter().all(|rejected| kinds.contains(&rejected.rejection))
        };
        let model = self.admitted.name().to_string();
        // What every node says is the response. Clients choose their fallbacks by its status.
        if all(&[Rejection::NoModel, Rejection::NoPath]) && !self.has_unasked_server() {
            if all(&[Rejection::NoModel]) {
                Refusal::UnknownModel { model }
            } else {
                Refusal::NotServed { path: self.path, model }
            }
        } else if all(&[Rejection::Adapter]) {
            Refusal::UnusableAdapter
        } else if all(&[Rejection::RateLimit]) {
            Refusal::ServersLimited {
                retry_after: self.rejected.iter().filter_map(|one| one.retry_after).min(),
            }
        } else {
            let retry_after = self.last.as_ref().and_then(|failed| failed.retry_after);
            let said = self.last.as_ref().and_then(|failed| failed.said.clone());
            Refusal::AttemptsFailed { attempts: self.count, retry_after, said }
        }
    }

    /// Whether there were attempts to spare for a server of the model, which was full or down. It may answer next time.
    fn has_unasked_server(&self) -> bool {
        let Ok(table) = self.edge.routing_table() else { return false };
        let residency = self.edge.tenants.residency(&self.admitted.tenant);
        let regions = self.admitted.regions(&table, &residency);
        let is_unasked = |(key, node): (&NodeKey, &Node)| {
            matches!(&node.kind, NodeKind::OpenAi(server) if server.models.contains(&self.admitted.model) && !server.is_prefill())
                && regions.as_ref().is_none_or(|regions| regions.contains(&key.region))
                && !table.is_drained(key)
                && !self.round.tried().contains(key)
        };
        self.count < ATTEMPTS_MAX && table.nodes.iter().any(is_unasked)
    }

    /// Prepares the next attempt of this round.
    pub(crate) async fn next_attempt(&mut self) -> Result<Box<Attempt<'a>>, Refusal> {
        self.admitted.is_at_engine.store(false, Relaxed);
        self.check_crashes().await?;
        if let Some(adapter) = &self.admitted.adapter {
            Box::pin(self.wait_for_adapter_turn(adapter)).await?;
        }
        self.check_version()?;
        // Listed twice, so that a node which only failed is preferred.
        let rejected = self.rejected.iter().map(|rejected| &rejected.node);
        let mut tried: Vec<_> = rejected.chain(self.round.tried()).cloned().collect();
        if let Some(plan) = &self.admitted.plan {
            tried.extend(plan.excluded.iter().chain(&plan.excluded).chain(&plan.avoided).cloned());
        }
        self.choose_in_turn(&tried, self.round.purpose(), None).await.map_err(|refused| {
            self.decision.add(Event::Refused { why: refused.to_string() });
            // The failure of an attempt says more than the state of the routing table after it.
            if self.last.is_some() && !matches!(refused, Refusal::Starting { .. }) {
                self.exhausted()
            } else {
                refused
            }
        })
    }

    /// Chooses a node for one attempt. That is boxed, like the response.
    fn choose(
        &mut self,
        tried: &[NodeKey],
        purpose: Purpose,
        resumed: Option<&Resumed>,
    ) -> Result<Box<Attempt<'a>>, Refusal> {
        self.choose_instead_of(None, tried, purpose, resumed)
    }

    /// The same, but if the request waits at a `full` node, only one with a free slot will do.
    fn choose_instead_of(
        &mut self,
        full: Option<&NodeKey>,
        tried: &[NodeKey],
        purpose: Purpose,
        resumed: Option<&Resumed>,
    ) -> Result<Box<Attempt<'a>>, Refusal> {
        let (edge, admitted, now) = (self.edge, self.admitted, self.edge.clock.now());
        let residency = edge.tenants.residency(&admitted.tenant);
        let may_borrow = self.may_borrow();
        let (hardware, mut lease, choice, from_tokens) = {
            // The table only changes under this lock, so both belong together.
            let mut health = edge.health();
            let table = edge.routing_table()?;
            let regions = admitted.regions(&table, &residency).filter(|_| !sabotage::is_off("residency"));
            let request = route_request(
                admitted,
                regions.as_deref(),
                self.round.tokens(),
                tried,
                purpose,
                self.round.family(),
            );
            let request = RouteRequest { reserved: admitted.reserved_access(may_borrow), ..request };
            let (from_tokens, random) = (table.prefill.get(&admitted.model).copied(), fastrand::u64(..));
            let is_dependent =
                |key: &NodeKey| edge.servers.all().get(key).is_some_and(|it| it.is_dependent());
            let choice = match from_tokens {
                None => route(&table, &mut health, &edge.region, request, now, random),
                Some(_) => {
                    route_in_pairs(&table, &mut health, &edge.region, request, is_dependent, (now, random))
                }
            };
            if health.has_watch_changed() {
                edge.watch_changed.notify_one();
            }
            let mut choice = choice?;
            if !table.nodes.contains_key(&choice.node) {
                let tried: Vec<_> = tried.iter().cloned().chain([choice.node]).collect();
                let request = RouteRequest { tried: &tried, ..request };
                choice = route(&table, &mut health, &edge.region, request, now, fastrand::u64(..))?;
            }
            if purpose != Purpose::Resume && self.rejected.iter().any(|rejected| rejected.node == choice.node)
            {
                return Err(NoRoute::Tried.into());
            }
            if admitted.plan.as_ref().is_some_and(|plan| plan.excluded.contains(&choice.node)) {
                return Err(NoRoute::Tried.into());
            }
            if self.is_futile(&choice, &health, tried) {
                return Err(NoRoute::NotReady.into());
            }
            let nodes = full.map(|full| health.node(&choice.node).zip(health.node(full)));
            if nodes.is_some_and(|nodes| !nodes.is_some_and(|(chosen, full)| chosen.has_slot_for(full))) {
                return Err(NoRoute::Full.into());
            }
            let entry = table.nodes.get(&choice.node).ok_or(NoRoute::NoNodes)?.clone();
            (entry.hardware, Lease::take(edge, admitted, &mut health, &choice, entry), choice, from_tokens)
        };
        if self.count == 0 {
            // Only this one was drawn at random.
            lease.observed = Observed::new(admitted, &choice, lease.server.is_some(), hardware);
        }
        if choice.cost.reserved == ReservedAccess::Missed {
            admitted.note_missed_reservation();
        }
        self.round.sent(choice.node.clone());
        self.count += 1;
        edge.metrics.breakdown.count_attempt(&choice.node.region, choice.reason);
        let place_in_log = self.decision.step_count() as usize;
        self.decision.add(Event::Sent {
            attempt: self.count,
            node: choice.node,
            purpose: purpose_as_str(purpose).into(),
            reason: choice.reason.as_str().into(),
            predicted: predicted(choice.predicted),
        });
        let replicas = self.round.failed_replicas().iter();
        let (path, body, from, interrupted) = match resumed {
            Some(Resumed::OnAgent { body, position }) => {
                (header::RESUME_PATH, body.clone(), Some(*position), None)
            }
            Some(Resumed::OnServer(earlier)) => {
                (admitted.endpoint.path(), self.body.clone(), None, Some(earlier.clone()))
            }
            None => (admitted.endpoint.path(), self.body.clone(), None, None),
        };
        Ok(Box::new(Attempt {
            admitted,
            decision: self.decision,
            lease,
            predicted: Duration::from_micros(choice.predicted.total_us()),
            number: self.count,
            place_in_log,
            tried: replicas.map(ToString::to_string).collect::<Vec<_>>().join(","),
            deadline: Instant::now() + self.round.deadline().since(now),
            path,
            body,
            is_original: !self.is_unlimited,
            preemptions_left: self.preemptions_left(),
            from,
            interrupted,
            earlier: self.suspects.last_error().cloned().map(Box::new),
            prompt: from_tokens.map(|least| Prompt {
                tokens: choice.cost.prefill_tokens,
                uncached_tokens: choice.cost.uncached_tokens(),
                is_long: choice.cost.uncached_tokens() >= least,
                queue: Duration::from_micros(choice.predicted.slot_us),
                alone_us: choice.predicted.queue_us + choice.predicted.prefill_us,
            }),
        }))
    }

    /// Returns a check that tells whether another healthy node could take the next attempt of this round.
    pub(crate) fn is_elsewhere(&self) -> impl Fn() -> bool + use<'a> {
        let has_stand_in = self.has_stand_in();
        let is_elsewhere =
            self.is_elsewhere_than(self.round.tried().to_vec(), self.round.purpose(), self.round.family());
        move || has_stand_in || is_elsewhere()
    }

    /// The same for an attempt that avoids the `tried` nodes, the last of which is the one in question.
    pub(crate) fn is_elsewhere_than(
        &self,
        tried: Vec<NodeKey>,
        purpose: Purpose,
        family: Family,
    ) -> impl Fn() -> bool + use<'a> {
        let (edge, admitted, tokens) = (self.edge, self.admitted, self.round.tokens());
        move || {
            let residency = edge.tenants.residency(&admitted.tenant);
            let mut health = edge.health();
            let Ok(table) = edge.routing_table() else { return false };
            let regions = admitted.regions(&table, &residency);
            let request = route_request(admitted, regions.as_deref(), tokens, &tried, purpose, family);
            is_elsewhere(&table, &mut health, &edge.region, request, edge.clock.now(), fastrand::u64(..))
        }
    }
}

/// Everything but the regions is as it was when the request was admitted.
fn route_request<'a>(
    admitted: &'a Admitted,
    regions: Option<&'a [RegionName]>,
    prompt_tokens: u64,
    tried: &'a [NodeKey],
    purpose: Purpose,
    family: Family,
) -> RouteRequest<'a> {
    RouteRequest {
        version: admitted.version,
        regions,
        priority: admitted.priority,
        prompt_tokens,
        prefix: &admitted.prefix,
        tried,
        purpose,
        family,
        hardware: admitted.plan.as_ref().and_then(|plan| plan.hardware),
        reserved: admitted.reserved_access(false),
    }
}

const ADAPTER_RETRY_AFTER: Duration = Duration::from_secs(5);
const UNLIMITED: &str = "max_tokens=omitted";
