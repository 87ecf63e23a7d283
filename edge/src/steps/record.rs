//! Collects the facts of one request, and acts on them when it ends: it settles the reserved quota, closes the usage
//! record, updates the metrics and the [`tally`], completes the entry in the decision log, offers its trace and writes the access log.

mod tally;

use crate::Edge;
use crate::base::decision_log::{Decision, Ending, Event, SentBy};
use crate::base::entrance::Entrance;
use crate::base::metrics::Finished;
use crate::base::metrics::gen_ai::Operation;
use crate::base::origin::hosted::HostedResponse;
use crate::base::origin::line::Line;
use crate::base::outcome::{Cause, Ended, Fault};
use crate::base::quota::charge::Used;
use crate::base::quota::estimate::Size;
use crate::base::quota::reserve::Reservation;
use crate::base::random;
use crate::base::refusal::Refusal;
use crate::base::refusal::stop::Stop;
use crate::base::tenant_table::Caller;
use crate::base::usage_log::OpenRecord;
use crate::features::transcripts::capture::{self, Capture};
use crate::steps::admitted::Admitted;
use crate::steps::response::progress::{Delivered, Exactness};
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use types::{
    LimitId, ModelName, ModelVersion, Money, Monotonic, NodeKey, Price, Priority, RegionName, RequestId,
    TenantName, UnixMs, VersionName,
};
use usage::{Closed, Opened, Outcome, Served};

/// The record of one request. Dropping it does all of this, so that no early return can skip a part.
pub(crate) struct Record<'a> {
    edge: &'a Edge,
    pub(crate) id: RequestId,
    request_id: String,
    client: Option<SocketAddr>,
    began: Monotonic,
    /// The wall-clock time from which the request's durations count.
    pub(crate) started: UnixMs,
    tenant: Option<TenantName>,
    tallied: tally::Tallied,
    /// Set for the request of a job, which writes its bill.
    line: Option<Arc<Line>>,
    /// Set if it is a round of a response with hosted tools.
    pub(crate) hosted: Option<Arc<HostedResponse>>,
    /// Set if it gets a transcript.
    pub(crate) capture: Option<Capture>,
    /// Set once the client's key is known, or the request is refused.
    decision: Option<Arc<Decision>>,
    pub(crate) operation: Option<Operation>,
    model: Option<ModelName>,
    version: Option<ModelVersion>,
    is_batch: bool,
    /// Whether tokens reach the edge one by one, so that the first one can be timed.
    is_paced: bool,
    /// How often the client's library has retried this request, by its own header.
    client_retries: u32,
    attempts: u32,
    node: Option<NodeKey>,
    first_token: Option<Monotonic>,
    prompt_tokens: u64,
    delivered: Delivered,
    /// Tokens that count against limits, and cost nothing.
    unbilled_tokens: u64,
    status: Option<u16>,
    ended: Ended,
    reserved: Option<Reserved>,
    /// From its admission until its usage record is opened.
    unopened: Option<Box<Opened>>,
    usage: Option<OpenRecord>,
    served_by: Option<RegionName>,
    cause: Option<Cause>,
    all_failed: bool,
    entrance: Entrance,
    is_finished: bool,
}

/// The quota that was reserved for the request, and what is needed to settle it.
struct Reserved {
    reservation: Reservation,
    price: Option<Price>,
    size: Size,
    /// The request is for one response, and the client set no limit on its length.
    is_unbounded: bool,
    /// What other reservations have covered.
    paid: Used,
}

impl<'a> Record<'a> {
    /// Begins a record that says "client gone" until something else is known.
    pub(crate) fn begin(edge: &'a Edge, entrance: Entrance, client: Option<SocketAddr>) -> Self {
        let id = RequestId::from_random(random::bytes());
        Self {
            edge,
            id,
            request_id: id.to_string(),
            client,
            began: edge.clock.now(),
            started: edge.clock.wall(),
            tenant: None,
            tallied: tally::Tallied::default(),
            line: None,
            hosted: None,
            capture: None,
            decision: None,
            operation: None,
            model: None,
            version: None,
            is_batch: false,
            is_paced: false,
            client_retries: 0,
            attempts: 0,
            node: None,
            first_token: None,
            prompt_tokens: 0,
            delivered: Delivered::default(),
            unbilled_tokens: 0,
            status: None,
            ended: Ended::ClientGone,
            reserved: None,
            unopened: None,
            usage: None,
            served_by: None,
            cause: None,
            all_failed: false,
            entrance,
            is_finished: false,
        }
    }

    pub(crate) fn is_own(&self) -> bool {
        self.entrance.is_own()
    }

    pub(crate) fn is_for_vector_store(&self) -> bool {
        self.entrance.is_for_vector_store()
    }

    /// A cached round would repeat its calls, and a cached response would skip them. A cached fingerprint would hide that
    /// an embedder has changed.
    pub(crate) fn may_use_cache(&self) -> bool {
        self.hosted.is_none() && !self.is_for_vector_store()
    }

    pub(crate) fn responding_node(&self) -> Option<NodeKey> {
        self.decision.as_ref()?.responding_node()
    }

    pub(crate) fn ended(&self) -> Ended {
        self.ended
    }

    pub(crate) fn request_id(&self) -> &str {
        &self.request_id
    }

    /// Notes the tenant, and begins an entry in the decision log.
    pub(crate) fn authenticated(&mut self, caller: &Caller, traceparent: Option<&str>) -> Arc<Decision> {
        let tenant = caller.tenant.clone();
        if self.is_own() {
            return Arc::new(Decision::unlisted(tenant));
        }
        self.tallied.authenticated(caller);
        let line = caller.origin.line();
        let sent_by = SentBy {
            principal: Some(caller.principal()),
            issuer: self.tallied.issuer.clone(),
            client: self.client,
            // The id of a response with hosted tools explains all of its rounds.
            job: line
                .filter(|line| self.hosted.is_none() || line.order.response.is_none())
                .map(|line| line.item.id.digits),
        };
        let context =
            self.edge.traces.as_ref().map(|it| it.context(self.id, traceparent, &tenant, self.started));
        let decision = self.edge.decisions.begin(self.id, tenant.clone(), sent_by, self.started, context);
        if let Some(line) = line {
            self.line.insert(line.clone()).id.get_or_init(|| self.id);
            decision.add(line.event());
        }
        if let Some(hosted) = &self.hosted {
            hosted.note_request(self.id);
        }
        self.tenant = Some(tenant);
        self.decision.insert(decision).clone()
    }

    pub(crate) fn retried_by_client(&mut self, client_retries: u32) {
        self.client_retries = client_retries;
    }

    pub(crate) fn version_chosen(&mut self, admitted: &Admitted, name: Option<&VersionName>) {
        (self.model, self.version) = (Some(admitted.name().clone()), Some(admitted.version));
        (self.is_batch, self.is_paced) = (admitted.priority == Priority::Batch, admitted.stream);
        if let Some(hosted) = &self.hosted {
            hosted.note_version((admitted.name().clone(), admitted.version));
        }
        if let Some(plan) = &admitted.plan {
            self.tallied.planned(admitted.name(), plan);
        }
        if let Some(decision) = &self.decision {
            decision.version_chosen(admitted.name().clone(), admitted.version, name.cloned());
        }
    }

    /// Notes the quota that was reserved for the request.
    pub(crate) fn reserved(
        &mut self,
        reservation: Reservation,
        price: Option<Price>,
        size: Size,
        is_unbounded: bool,
    ) {
        self.reserved = Some(Reserved { reservation, price, size, is_unbounded, paid: Used::default() });
    }

    /// Notes how much of a long request has been taken from its limits already, besides what is reserved.
    pub(crate) fn paid(&mut self, paid: Used) {
        self.reserved.iter_mut().for_each(|reserved| reserved.paid = paid);
    }

    /// Gives all of the reserved quota back.
    pub(crate) fn release(&mut self) {
        if let Some(Reserved { reservation, .. }) = self.reserved.take() {
            reservation.settle(Used { requests: 0, tokens: 0, cost: Money::default() });
        }
    }

    /// Opens the usage record, unless its model and version may still change.
    pub(crate) async fn admitted(&mut self, opened: Opened, is_final: bool) -> Result<(), Refusal> {
        // Near a limit, its class may have been lowered.
        self.is_batch = opened.class == Priority::Batch;
        match is_final {
            true if let Some(line) = &self.line => {
                self.usage = Some(OpenRecord::Deferred(opened.into(), line.clone()));
            }
            true => self.usage = Some(self.edge.usage_recorder.begin(opened).await?),
            false => self.unopened = Some(Box::new(opened)),
        }
        Ok(())
    }

    /// Whether its model and version may still change.
    pub(crate) fn may_turn(&self) -> bool {
        self.unopened.is_some()
    }

    /// Notes that another version or model is tried, and will be billed.
    pub(crate) fn turned_to(&mut self, admitted: &Admitted, name: Option<&VersionName>, event: Event) {
        self.version_chosen(admitted, name);
        self.decision.iter().for_each(|decision| decision.add(event.clone()));
        self.reserved.iter_mut().for_each(|reserved| reserved.price = admitted.price);
        if let Some(opened) = &mut self.unopened {
            (opened.model, opened.version, opened.price, opened.saved_tokens) =
                (admitted.name().clone(), admitted.billed_version(), admitted.price, None);
        }
    }

    /// Opens the usage record, unless that has been done.
    pub(crate) async fn open_usage(&mut self) -> Result<(), Refusal> {
        if let Some(opened) = self.unopened.take() {
            self.admitted(*opened, true).await?;
            self.usage.iter().for_each(|usage| usage.served(self.served()));
        }
        Ok(())
    }

    /// Notes the region that answers, or that resumes a response.
    pub(crate) fn served_by(&mut self, region: &RegionName) {
        self.served_by = Some(region.clone());
        if let Some(usage) = &self.usage {
            usage.served(self.served());
        }
    }

    pub(crate) fn so_far(&self) -> Delivered {
        self.delivered
    }

    /// How many resumes have been noted.
    pub(crate) fn joins(&self) -> u32 {
        self.delivered.joins.count
    }

    pub(crate) fn attempted(&mut self, attempts: u32, node: Option<&NodeKey>) {
        self.attempts = attempts;
        self.node = node.cloned();
    }

    pub(crate) fn first_token(&mut self, prompt_tokens: u64, is_paced: bool) {
        self.is_paced = is_paced;
        self.first_token = Some(self.edge.clock.now());
        self.prompt_tokens = prompt_tokens;
    }

    /// Notes that the client has left before the first token, while an engine was working on its prompt.
    pub(crate) fn left_at_engine(&mut self, prompt_tokens: u64, node: Option<&NodeKey>) {
        if !self.edge.is_cutting_off.load(Relaxed) {
            (self.prompt_tokens, self.delivered.is_prompt_estimated) = (prompt_tokens, true);
            self.served_by = node.map(|node| node.region.clone());
        }
    }

    /// Notes that the client has received status 200, before there was a response.
    pub(crate) fn kept_alive(&mut self) {
        self.status = Some(200);
    }

    /// Notes what was written to the client so far, and how the request ends if nothing follows.
    pub(crate) fn delivered(&mut self, delivered: Delivered, ended: Ended) {
        self.delivered = delivered;
        // Some servers report the tokens of the prompt only at the end.
        self.prompt_tokens = delivered.prompt_tokens;
        self.ended = ended;
        self.status = Some(200);
        if let Some(usage) = &self.usage {
            usage.progress(delivered.completion_tokens, || self.closed(Outcome::CutOff));
        }
    }

    /// Notes that a guard has kept these tokens of the response from the client.
    pub(crate) fn blocked(&mut self, tokens: u64) {
        (self.cause, self.unbilled_tokens) = (Some(Cause::Blocked), tokens);
    }

    /// Notes work that its tenant had no room for. It is free, and counts against limits.
    pub(crate) fn undelivered(&mut self, work: Delivered) {
        self.unbilled_tokens = work.prompt_tokens.saturating_add(work.completion_tokens);
    }

    pub(crate) fn unbilled(&mut self, tokens: u64) {
        self.unbilled_tokens = tokens;
    }

    /// Notes that the client has got nothing of a round that was lost, which is therefore free.
    pub(crate) fn discard_round(&mut self) {
        self.prompt_tokens = 0;
        self.delivered = Delivered::default();
    }

    /// Notes that the stream is about to end with an error.
    pub(crate) fn broken(&mut self, cause: Cause) {
        self.cause = Some(cause);
        self.ended = Ended::Broken;
        self.status = Some(200);
    }

    /// Notes why the request has stopped. The status of that counts unless the client had received another one before.
    pub(crate) fn stopped(&mut self, stop: &Stop) {
        let refusal = match stop {
            // A later round has stopped, which has its own record.
            _ if self.is_finished => return,
            Stop::Refused(refusal) => refusal,
            Stop::Engine { status, .. } => return self.refused_by_engine(*status),
            Stop::ClientGone => return,
        };
        if let Refusal::ExpiredKey(tenant, _) | Refusal::RevokedKey(tenant, _) = refusal {
            self.tenant = Some(tenant.clone());
        }
        self.tallied.refused(refusal);
        if self.decision.is_none() && !self.is_own() {
            let sent_by = SentBy {
                principal: self.tallied.principal(),
                issuer: self.tallied.issuer.clone(),
                client: self.client,
                job: None,
            };
            let decision =
                self.edge.decisions.unauthenticated(self.id, self.tenant.clone(), sent_by, self.started);
            decision.add(Event::Refused { why: refusal.to_string() });
            self.decision = Some(decision);
        }
        if let Refusal::UnknownModel { model } | Refusal::ModelNotAllowed { model } = refusal {
            self.decision.iter().for_each(|decision| decision.model_refused(model));
        }
        let (status, _) = refusal.to_client();
        self.status.get_or_insert(status);
        let cause = match refusal {
            // The client has named a model that its servers should have.
            Refusal::UnknownModel { .. } if self.attempts > 0 => Cause::UpstreamFailed,
            Refusal::NotServed { .. } if self.is_at_faulty_server() => Cause::UpstreamFailed,
            _ => refusal.cause(),
        };
        (self.ended, self.cause) = (Ended::Refused, Some(cause));
        if cause == Cause::Blocked {
            // Otherwise a tenant could keep a guard busy for nothing.
            let prompt = self.reserved.as_ref().map_or(0, |reserved| reserved.size.tokens());
            self.unbilled_tokens = self.unbilled_tokens.max(prompt);
            self.ended = Ended::Blocked;
        }
        self.all_failed = matches!(refusal, Refusal::AttemptsFailed { .. } | Refusal::ServersLimited { .. });
        if let Refusal::OverLimit(over) = refusal {
            self.edge.metrics.over_limit.with_label_values(&[over.limit.as_str()]).inc();
            if let Some((tenant, subject)) = self.tenant.clone().zip(over.subject.clone()) {
                let limit = LimitId { tenant, subject, limit: over.limit };
                self.edge.limits_met.note(limit, self.edge.clock.now());
            }
        }
    }

    /// The same for an engine's error that is passed on. A server with a known fault cannot blame its clients.
    pub(crate) fn refused_by_engine(&mut self, status: u16) {
        self.status.get_or_insert(status);
        let is_believed = (400..500).contains(&status) && !self.is_at_faulty_server();
        let cause = if is_believed { Cause::RejectedByServer } else { Cause::UpstreamFailed };
        (self.ended, self.cause) = (Ended::Refused, Some(cause));
    }

    fn is_at_faulty_server(&self) -> bool {
        self.node
            .as_ref()
            .and_then(|node| self.edge.server_status(node))
            .is_some_and(|it| it.state.is_fault())
    }

    /// Notes a complete response without tokens, such as the list of models.
    pub(crate) fn complete(&mut self) {
        self.delivered(Delivered::default(), Ended::Complete);
    }
}

impl Record<'_> {
    /// Settles the reserved quota by what was used, and improves the estimates for later requests. Returns the cost.
    fn settle(&mut self) -> Option<Money> {
        let reserved = self.reserved.take()?;
        let Reserved { reservation, price, size, is_unbounded, paid } = reserved;
        let (prompt_tokens, cached_tokens) = self.prompt_paid();
        let output_tokens = self.delivered.completion_tokens;
        let tokens = prompt_tokens.saturating_add(output_tokens).saturating_add(self.unbilled_tokens);
        let cost = price.map(|price| price.cost(prompt_tokens, cached_tokens, output_tokens));
        let is_served = self.ended != Ended::Refused;
        // A request that failed on our side does not count against the client's limits.
        let is_our_fault = self.all_failed || self.status.is_none_or(|status| status >= 500);
        let requests = u64::from(is_served || !is_our_fault);
        let unpaid = Money(cost.unwrap_or_default().0.saturating_sub(paid.cost.0));
        reservation.settle(Used { requests, tokens: tokens.saturating_sub(paid.tokens), cost: unpaid });
        if let (Ended::Complete, Some(version), Some(tenant)) = (self.ended, self.version, &self.tenant) {
            let output = is_unbounded.then_some(output_tokens);
            let prompt = if self.delivered.is_prompt_estimated { 0 } else { self.prompt_tokens };
            self.edge.estimates.learn((version, tenant), size, prompt, output);
        }
        cost
    }
}

impl Record<'_> {
    /// Closes the usage record.
    fn close(&mut self) {
        // If the log is full, nothing has been delivered that it would miss.
        let begin = || match &self.line {
            Some(line) => Some(OpenRecord::Deferred(self.unopened.take()?, line.clone())),
            None => self.edge.usage_recorder.begin_now(*self.unopened.take()?).ok(),
        };
        let Some(usage) = self.usage.take().or_else(begin) else { return };
        let outcome = match self.ended {
            _ if std::thread::panicking() => Outcome::Failed,
            Ended::Complete => Outcome::Complete,
            Ended::ClientGone => Outcome::ClientGone,
            Ended::Broken => Outcome::CutOff,
            Ended::Blocked => Outcome::Blocked,
            Ended::Refused if self.all_failed || self.cause == Some(Cause::GuardUnavailable) => {
                Outcome::Failed
            }
            Ended::Refused => Outcome::RefusedByEngine,
        };
        self.edge.usage_recorder.close(usage, self.closed(outcome));
    }

    fn closed(&self, outcome: Outcome) -> Closed {
        Closed {
            outcome,
            ended_ms: self.edge.clock.now().since(self.began).as_millis() as u64,
            completion_tokens: self.delivered.completion_tokens,
            witness: self.delivered.witness,
            served: self.served(),
        }
    }

    /// The billed tokens of the prompt, and how many of them came from a cache. A refused request costs nothing, even
    /// after failed attempts.
    fn prompt_paid(&self) -> (u64, u64) {
        match self.ended {
            Ended::Refused => (0, 0),
            _ => (self.prompt_tokens, self.delivered.cached_tokens),
        }
    }

    /// `None` if it was served.
    fn cause(&self) -> Option<Cause> {
        match (self.ended, self.cause) {
            _ if std::thread::panicking() => Some(Cause::Panic),
            (Ended::Complete, _) => None,
            (Ended::ClientGone, _) if self.edge.is_cutting_off.load(Relaxed) => Some(Cause::EdgeStopped),
            (Ended::ClientGone, _) => Some(Cause::ClientGone),
            (_, Some(cause)) if self.is_batch && cause.fault() == Fault::Capacity => {
                Some(Cause::NoSpareCapacity)
            }
            (_, cause) => cause.or(Some(Cause::StreamInterrupted)),
        }
    }

    fn finished(&mut self, cost: Money) -> Finished {
        let (duration, objective) = (self.edge.clock.now().since(self.began), self.edge.slow_first_token);
        let first_token = self.first_token.filter(|_| self.is_paced).map(|at| at.since(self.began));
        // Otherwise engines that never respond would meet the objective.
        let has_given_up = self.is_paced && self.ended == Ended::ClientGone && duration > objective;
        let waited = first_token.or(has_given_up.then_some(duration)).filter(|_| !self.is_batch);
        let (prompt_tokens, cached_tokens) = self.prompt_paid();
        Finished {
            tenant: self.tenant.take(),
            model: self.model.take(),
            operation: self.operation,
            cause: self.cause(),
            duration,
            first_token,
            is_slow: waited.map(|waited| waited > objective),
            prompt_tokens,
            cached_tokens,
            completion_tokens: self.delivered.completion_tokens,
            cost,
        }
    }

    fn served(&self) -> Served {
        let (prompt_tokens, cached_tokens) = self.prompt_paid();
        Served {
            region: self.served_by.clone(),
            first_token_ms: self.first_token.map(|at| at.since(self.began).as_millis() as u64),
            prompt_tokens,
            cached_tokens,
            resumed: self.delivered.joins.count,
        }
    }
}

impl Drop for Record<'_> {
    fn drop(&mut self) {
        self.finish();
    }
}

impl Record<'_> {
    /// Acts on the facts, once. A round does that before its response goes on, so that it holds nothing of any limit.
    pub(crate) fn finish(&mut self) {
        if self.is_own() || std::mem::replace(&mut self.is_finished, true) {
            return;
        }
        let cost = self.settle().unwrap_or_default();
        self.close();
        if let Some(capture) = self.capture.take()
            && let Some(model) = self.model.clone()
        {
            let usage = openai::Usage::new(self.prompt_tokens, self.delivered.completion_tokens);
            capture.end(
                self.edge,
                capture::Ending { id: self.id, started: self.started, model, ended: self.ended, usage },
            );
        }
        let (finished, metrics) = (self.finished(cost), &self.edge.metrics);
        metrics.breakdown.count(&finished);
        self.add_to_tally(&finished);
        let Delivered { completion_tokens, joins, .. } = self.delivered;
        metrics.requests[self.ended as usize].inc();
        metrics.prompt_tokens.inc_by(self.prompt_tokens);
        metrics.completion_tokens.inc_by(completion_tokens);
        if self.delivered.is_prompt_estimated || self.delivered.is_output_estimated {
            metrics.usage_estimated.inc();
        }
        if self.client_retries > 0 {
            metrics.client_retries.inc();
        }
        if self.ended == Ended::Broken {
            metrics.streams_broken.inc();
        }
        let first_token = self.first_token.map(|at| at.since(self.began));
        if let Some(wait) = first_token {
            metrics.first_token_seconds.observe(wait.as_secs_f64());
        }
        let duration = finished.duration;
        tracing::debug!(
            target: ACCESS_LOG,
            request = self.request_id,
            entrance = self.entrance.as_str(),
            client = self.client.as_ref().map(tracing::field::display),
            tenant = finished.tenant.as_ref().map(tracing::field::display),
            node = self.node.as_ref().map(tracing::field::display),
            version = self.version.as_ref().map(tracing::field::display),
            status = self.status,
            ended = self.ended.as_str(),
            client_retries = self.client_retries,
            attempts = self.attempts,
            resumes = joins.count,
            resume = joins.exactness.map(Exactness::as_str),
            longest_gap_ms = joins.longest_gap.as_millis() as u64,
            expected_gap_ms = joins.expected_gap.as_millis() as u64,
            prompt_tokens = self.prompt_tokens,
            completion_tokens,
            first_token_ms = first_token.map(|wait| wait.as_millis() as u64),
            duration_ms = duration.as_millis() as u64,
            "request"
        );
        let Some(decision) = self.decision.take() else { return };
        let is_slow = finished.is_slow == Some(true);
        let ending = Ending {
            ended: self.ended.as_str().into(),
            status: self.status,
            attempts: self.attempts,
            prompt_tokens: self.prompt_tokens,
            completion_tokens,
            first_token_ms: first_token.map(|wait| wait.as_millis() as u64),
            duration_ms: duration.as_millis() as u64,
            fault: finished.cause.map(|cause| cause.fault().as_str().into()),
            code: finished.cause.map(|cause| cause.as_str().into()),
            is_slow,
        };
        if let Some(hosted) = self.hosted.take() {
            hosted.note_ending(&ending);
        }
        let attempts = decision.ended(ending);
        let is_troubled = is_slow || attempts > 1 || finished.fault().is_operators();
        if is_troubled || finished.cause.is_some_and(|cause| cause != Cause::ClientGone) {
            self.edge.decisions.keep_troubled(decision.clone(), finished.cause);
        }
        if let Some(traces) = &self.edge.traces {
            traces.offer(decision, is_troubled, finished);
        }
    }
}

/// The log target for one line per request: `RHUMB_LOG=info,rhumb::access=debug`.
const ACCESS_LOG: &str = "rhumb::access";
