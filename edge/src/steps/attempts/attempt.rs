//! One attempt: sends a request to one node and waits for the first event of the response.

pub(crate) mod pass_through;
mod server;
mod setbacks;

use crate::base::alarm::{self, Alarm};
use crate::base::decision_log::{Decision, Event};
use crate::base::losses::Sign;
use crate::base::memory::NoRoomForCopy;
use crate::base::network::upstream::{Upstream, UpstreamError, retry_after};
use crate::base::outcome::{AttemptEnd, NotResumable};
use crate::edge::PAUSE_MAX;
use crate::steps::admitted::Admitted;
use crate::steps::attempts::blame::Suspect;
use crate::steps::attempts::lease::Lease;
use crate::steps::attempts::pair::PrefillFailed;
use crate::steps::attempts::rejection::Rejection;
use crate::steps::attempts::resume::Interrupted;
use crate::steps::response::progress::{Exactness, Origin, Progress};
use crate::steps::response::stream::{Stream, StreamError};
use bytes::Bytes;
use openai::reply::ServerError;
use rollout::tally::End;
use routing::round::{ATTEMPT_TIME_MIN, Stage};
use routing::{Outcome, Pause, Purpose};
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};
use types::intent::{NodeKind, Resume};
use types::{Failure, LoadFrame, NodeKey, PrefixHash, ReplicaId, StreamPosition, header};

/// An attempt that is ready to be sent.
pub(crate) struct Attempt<'a> {
    pub(crate) admitted: &'a Admitted,
    pub(crate) decision: &'a Decision,
    pub(crate) lease: Lease<'a>,
    /// The expected time to the first event.
    pub(crate) predicted: Duration,
    /// Counts from 1.
    pub(crate) number: u32,
    /// Its span has its id from this.
    pub(crate) place_in_log: usize,
    /// Replicas that failed this request, separated by commas.
    pub(crate) tried: String,
    /// When the first event must have arrived.
    pub(crate) deadline: Instant,
    pub(crate) path: &'static str,
    pub(crate) body: Bytes,
    /// The body is the one that was admitted.
    pub(crate) is_original: bool,
    /// How often nodes may preempt the response for requests of a higher class.
    pub(crate) preemptions_left: u32,
    /// The position at which this attempt continues the response of an agent.
    pub(crate) from: Option<StreamPosition>,
    /// The response of a server without an agent that this attempt continues.
    pub(crate) interrupted: Option<Arc<Interrupted>>,
    /// The unsettled error of an earlier attempt.
    pub(crate) earlier: Option<Box<ServerError>>,
    /// Set if the model has prefill servers.
    pub(crate) prompt: Option<Prompt>,
}

/// A prompt that a prefill server may compute.
#[derive(Clone, Copy)]
pub(crate) struct Prompt {
    pub(crate) tokens: u64,
    /// The part that the attempt's node would have to compute.
    pub(crate) uncached_tokens: u64,
    /// Enough of it is uncached at the attempt's node.
    pub(crate) is_long: bool,
    /// How long it is expected to wait there.
    pub(crate) queue: Duration,
    /// How long that node is expected to need for it, and for the prompts before it.
    pub(crate) alone_us: u64,
}

/// A failure after which the same server is asked again.
pub(crate) enum Setback {
    Prefill(PrefillFailed),
    /// Its agent is still loading the adapter.
    Adapter,
}

/// A response that has begun, or continues on another node.
pub(crate) struct Answering<'a> {
    pub(crate) lease: Lease<'a>,
    /// Has received at least one event.
    pub(crate) stream: Box<Stream>,
    /// The position of the stream's first event.
    pub(crate) start: StreamPosition,
    pub(crate) prompt_tokens: u64,
    pub(crate) exactness: Exactness,
    /// How long one step of the engine took when the response began.
    pub(crate) step: Option<Duration>,
    pub(crate) replica: Option<ReplicaId>,
    /// For a response that a server without an agent has begun: which servers can continue it.
    pub(crate) origin: Option<Result<Origin, NotResumable>>,
    /// The client's hints and limits that were lowered or left out.
    pub(crate) adjusted: String,
    /// The stored part of a background response, which this continues.
    pub(crate) restored: Option<Box<Progress>>,
}

/// A node's failure to begin a response.
pub(crate) struct NodeFailed {
    pub(crate) reason: String,
    /// How far the attempt got.
    pub(crate) stage: Stage,
    /// No engine was there to take it.
    pub(crate) is_gone: bool,
    /// The engine itself has reported an error, so it is alive.
    is_reported: bool,
    /// The server has answered with an error that is not about its load.
    pub(crate) is_rejected: bool,
    /// What suggests that the engine has crashed.
    sign: Option<Sign>,
    /// Its time was over.
    is_late: bool,
    pub(crate) replica: Option<ReplicaId>,
    outcome: Outcome,
    pub(crate) retry_after: Option<Duration>,
    /// Set if the node would answer the same request in the same way again.
    pub(crate) rejection: Option<Rejection>,
    /// `None` until the attempt has ended.
    pub(crate) node: Option<NodeKey>,
    /// The server's own words, for the client. They may quote the prompt, and are never logged.
    pub(crate) said: Option<String>,
    /// Set if it is not settled whose fault it is.
    pub(crate) suspect: Option<Box<Suspect>>,
    pub(crate) setback: Option<Setback>,
}

/// Why an attempt ended without a response.
pub(crate) enum Failed {
    Node(Box<NodeFailed>),
    /// The engine refused the request itself. Other engines would refuse it too.
    Request {
        status: u16,
        body: Vec<u8>,
        /// Set if a broken server might say the same.
        suspect: Option<Box<Suspect>>,
    },
    /// Nothing was sent.
    NoRoom(NoRoomForCopy),
}

/// Facts from the head of a response.
struct Head {
    queue_us: Option<u64>,
    start: StreamPosition,
    prompt_tokens: u64,
    exactness: Exactness,
    step: Option<Duration>,
    replica: Option<ReplicaId>,
    origin: Option<Result<Origin, NotResumable>>,
    adjusted: String,
    /// A prefill server has computed the prompt.
    is_paired: bool,
}

impl<'a> Attempt<'a> {
    /// Whether the node sends nothing before the whole response is complete.
    pub(crate) fn is_silent_to_the_end(&self) -> bool {
        !self.admitted.stream && matches!(self.lease.entry.kind, NodeKind::OpenAi(_))
    }

    /// Makes the attempt. `is_elsewhere` tells whether another node could take the request if this one stops answering.
    /// Dropping the future cancels the request at the node.
    pub(crate) async fn open(
        self: Box<Self>,
        is_elsewhere: impl Fn() -> bool,
    ) -> Result<Box<Answering<'a>>, Failed> {
        let edge = self.lease.edge;
        let outcome = {
            // `select!` would move it twice.
            let sent = pin!(self.send());
            tokio::select! {
                biased;
                opened = sent => opened,
                () = edge.until_lost(&self.lease.node, is_elsewhere) => Err(Failed::node(NodeFailed::silent(None))),
                stalled = self.until_stalled() => Err(stalled),
            }
        };
        let may_pause = self.may_pause();
        let queue_us = outcome.as_ref().ok().and_then(|(_, head)| head.queue_us);
        let (mut lease, (mut stream, head)) = self.opened(outcome, queue_us)?;
        lease.is_paired = head.is_paired;
        if may_pause {
            stream.expect_pauses();
        }
        let Head { start, prompt_tokens, exactness, step, replica, origin, adjusted, .. } = head;
        Ok(Box::new(Answering {
            lease,
            stream,
            start,
            prompt_tokens,
            exactness,
            step,
            replica,
            origin,
            adjusted,
            restored: None,
        }))
    }

    /// Whether the server may be silent for longer than the model's timeouts although it works.
    fn may_pause(&self) -> bool {
        let is_first = self.admitted.stream && self.interrupted.is_none();
        self.admitted.shape.may_pause && is_first && self.lease.server.is_some()
    }

    /// A whole response has no timeout that would let the deployed version take over.
    async fn until_hung(&self) -> Failed {
        while !self.lease.is_hung() {
            tokio::time::sleep(HUNG_CHECK).await;
        }
        Failed::node(NodeFailed::new("the server hangs".to_owned(), Stage::Head, Outcome::Unknown))
    }

    /// Waits until such a server is late and known to be stuck.
    async fn until_stalled(&self) -> Failed {
        if self.is_silent_to_the_end() && self.admitted.is_tentative() {
            return Box::pin(self.until_hung()).await;
        }
        if !self.may_pause() {
            return std::future::pending().await;
        }
        let began = Instant::now();
        Alarm::default().at(self.deadline.into()).await;
        Box::pin(self.lease.edge.until_stuck(&self.lease.node)).await;
        UpstreamError::Stalled(began.elapsed()).into()
    }

    /// Records the result of the attempt, and returns the lease if it failed.
    fn opened<T>(
        mut self: Box<Self>,
        outcome: Result<T, Failed>,
        queue_us: Option<u64>,
    ) -> Result<(Lease<'a>, T), Failed> {
        let end = match &outcome {
            Ok(_) => AttemptEnd::Answered,
            Err(Failed::Request { .. } | Failed::NoRoom(_)) => AttemptEnd::Refused,
            Err(Failed::Node(failed)) if failed.is_spill_over() => AttemptEnd::NoRoom,
            Err(Failed::Node(failed)) if failed.is_about_adapter() => AttemptEnd::Failed,
            Err(Failed::Node(_)) => {
                self.lease.count_failure();
                AttemptEnd::Failed
            }
        };
        self.lease.edge.metrics.attempts[end as usize].inc();
        match outcome {
            Ok(opened) => {
                self.decision.add(Event::Began { attempt: self.number, queue_us });
                self.lease.begun();
                Ok((self.lease, opened))
            }
            Err(Failed::Request { status, body, suspect }) => {
                self.decision.add(Event::Failed {
                    attempt: self.number,
                    why: format!("the engine rejected the request with status {status}"),
                });
                self.lease.refused(false);
                self.lease.judge(End::Rejected);
                self.lease.end(if suspect.is_some() { Outcome::Unknown } else { Outcome::Served });
                Err(Failed::Request { status, body, suspect })
            }
            Err(Failed::NoRoom(full)) => {
                self.decision.add(Event::Failed { attempt: self.number, why: full.to_string() });
                Err(Failed::NoRoom(full))
            }
            Err(Failed::Node(failed)) => {
                tracing::debug!(node = %self.lease.node, reason = %failed.reason, "attempt failed");
                self.decision.add(Event::Failed { attempt: self.number, why: failed.reason.clone() });
                let is_rate_limit = failed.rejection == Some(Rejection::RateLimit);
                if failed.is_reported {
                    self.lease.refused(is_rate_limit);
                }
                if let (NodeKind::OpenAi(_), Some(wait)) = (&self.lease.entry.kind, failed.retry_after) {
                    let (edge, now) = (self.lease.edge, self.lease.edge.clock.now());
                    let pause = Pause { version: self.admitted.version, until: now + wait, is_rate_limit };
                    edge.health().pause_requested(&self.lease.node, pause, now);
                }
                let node = Some(self.lease.node.clone());
                failed.sign.into_iter().for_each(|sign| self.lease.lost(sign, false));
                if failed.is_rejected {
                    self.lease.note_error(false);
                }
                failed.end().into_iter().for_each(|end| self.lease.judge(end));
                self.lease.end(failed.outcome);
                Err(Failed::node(NodeFailed { node, ..*failed }))
            }
        }
    }

    async fn send(&self) -> Result<(Box<Stream>, Head), Failed> {
        if let Some(server) = &self.lease.server {
            let deadline = match (self.is_silent_to_the_end(), self.may_pause()) {
                (true, _) => Instant::now() + WHOLE_RESPONSE_TIMEOUT,
                (false, true) => self.deadline + PAUSE_MAX,
                (false, false) => self.deadline,
            };
            return self.ask_server(server, deadline).await;
        }
        let (sent, head) = self.check_head(self.post().await?).await?;
        // Until now it may have waited in the agent's queue.
        self.admitted.is_at_engine.store(true, Relaxed);
        let mut stream = Stream::from_agent(sent, head.start);
        let left = self.deadline.saturating_duration_since(Instant::now());
        let advanced = alarm::timeout(left, stream.advance()).await;
        match advanced.unwrap_or(Err(UpstreamError::Stalled(left).into())) {
            Ok(()) => Ok((stream, head)),
            Err(error) => Err(Failed::node(NodeFailed::broken(&error, head.replica))),
        }
    }

    /// Sends the request to an agent, and waits for the head of the response.
    async fn post(&self) -> Result<Upstream, UpstreamError> {
        let left = self.deadline.saturating_duration_since(Instant::now());
        // The agent gets a little less time, so that its error arrives before this attempt times out.
        let headers = self.headers(left.saturating_sub(ATTEMPT_TIME_MIN / 2));
        let headers: Vec<_> = headers.iter().map(|(name, value)| (*name, value.as_str())).collect();
        let Lease { edge, entry, .. } = &self.lease;
        edge.upstreams.send(entry, "POST", self.path, &headers, std::slice::from_ref(&self.body), left).await
    }

    /// The headers of the internal protocol, and for servers without an agent those that name the request.
    fn headers(&self, left: Duration) -> Vec<(&'static str, String)> {
        let admitted = self.admitted;
        if let NodeKind::OpenAi(_) = self.lease.entry.kind {
            // By which its log and traces can be matched with those of the edge and the client.
            let mut headers = vec![("x-request-id", admitted.id.clone())];
            let own = self.decision.context.map(|context| context.traceparent(self.place_in_log));
            if let Some(trace) = own.or_else(|| admitted.traceparent.clone()) {
                headers.push(("traceparent", trace));
            }
            if let Some(adapter) = &admitted.adapter {
                headers.push((header::ADAPTER, adapter.version.to_string()));
            }
            return headers;
        }
        let mut headers = vec![
            (header::PROTOCOL, header::PROTOCOL_VERSION.to_owned()),
            (header::REQUEST_ID, admitted.id.clone()),
            (header::CREATED_UNIX_MS, admitted.created.0.to_string()),
            (header::TENANT, admitted.tenant.to_string()),
            (header::PRIORITY, admitted.priority.to_string()),
            (header::MODEL_VERSION, admitted.version.to_string()),
            (header::SEED, admitted.seed.to_string()),
            (header::ATTEMPT, self.number.to_string()),
            (header::DEADLINE_MS, left.as_millis().to_string()),
        ];
        if !admitted.is_passed_through {
            headers.push((header::STREAM, header::STREAM_ANNOTATED.to_owned()));
        }
        if let Some(max_tokens) = admitted.max_tokens {
            headers.push((header::MAX_TOKENS, max_tokens.to_string()));
        }
        if admitted.prompt_cache == types::intent::PromptCache::Shared {
            headers.push((header::PROMPT_CACHE, header::PROMPT_CACHE_SHARED.to_owned()));
        }
        if !self.tried.is_empty() {
            headers.push((header::TRIED, self.tried.clone()));
        }
        if self.preemptions_left > 0 {
            headers.push((header::YIELDS, self.preemptions_left.to_string()));
        }
        headers
    }

    /// Checks the head of an agent's response: a stream, a refusal by the engine, or a failure of the node.
    async fn check_head(&self, mut sent: Upstream) -> Result<(Upstream, Head), Failed> {
        let (edge, region) = (self.lease.edge, &self.lease.node.region);
        let (status, load) = (sent.status(), load_of(&sent));
        edge.update_load(&self.lease.node, self.admitted.version, load);
        let replica: Option<ReplicaId> =
            sent.header(header::REPLICA).and_then(|replica| replica.parse().ok());
        let failed = |reason: String, outcome, replica| {
            Failed::node(NodeFailed { replica, ..NodeFailed::new(reason, Stage::NoHead, outcome) })
        };
        if let Some(reported) = sent.header(header::FAILURE) {
            // A newer agent may report a failure that this edge does not know. It counts as a fault of the node.
            let failure: Option<Failure> = reported.parse().ok();
            // If replicas were excluded, this may only mean that there is no other.
            if failure == Some(Failure::NoReplica) && self.tried.is_empty() {
                let now = edge.clock.now();
                edge.health().version_missing(&self.lease.node, self.admitted.version, now);
            }
            let blameless = failure.is_some_and(|failure| !failure.is_fault());
            let reason = format!("{region} reported {}", reported.chars().take(32).collect::<String>());
            let seconds = sent.header("retry-after").and_then(|seconds| seconds.parse().ok());
            return Err(Failed::node(NodeFailed {
                replica,
                is_gone: matches!(failure, Some(Failure::NoReplica | Failure::Draining)),
                retry_after: seconds.map(Duration::from_secs),
                ..NodeFailed::new(
                    reason,
                    Stage::NoHead,
                    if blameless { Outcome::Unknown } else { Outcome::Failed },
                )
            }));
        }
        if status == 429 {
            // Agents report a full node in their own header. So this comes from the engine or a proxy in front of it,
            // and concerns the node, not the client.
            let wait = (sent.header("retry-after"), sent.header("retry-after-ms"));
            return Err(Failed::node(NodeFailed {
                replica,
                retry_after: retry_after(wait.0, wait.1),
                rejection: Some(Rejection::RateLimit),
                ..NodeFailed::new(
                    format!("{region} is at capacity (status {status})"),
                    Stage::NoHead,
                    Outcome::Unknown,
                )
            }));
        }
        if (400..500).contains(&status) && self.from.is_some() {
            // The request was valid when it began. This node may be too old to resume; others may not be.
            return Err(failed(
                format!("{region} rejected the request to resume the response (status {status})"),
                Outcome::Unknown,
                replica,
            ));
        }
        if (400..500).contains(&status) {
            let body = sent.read_all(REFUSAL_BYTES_MAX, REFUSAL_DEADLINE).await?;
            return Err(Failed::Request {
                status,
                body: body.ok_or_else(|| Failed::too_long(replica))?,
                suspect: None,
            });
        }
        let hash = sent.header(header::PREFIX_HASH).and_then(|hash| hash.parse().ok());
        let prompt_tokens = sent.header(header::PROMPT_TOKENS).and_then(|tokens| tokens.parse().ok());
        let prompt_tokens = prompt_tokens.filter(|tokens| *tokens <= PROMPT_TOKENS_MAX);
        let (200, Some(hash), Some(prompt_tokens)) = (status, hash, prompt_tokens) else {
            let reason = format!("{region} returned {status} without the headers of the internal protocol");
            return Err(failed(reason, Outcome::Failed, replica));
        };
        let (start, exactness) = self.start(hash);
        if exactness == Exactness::Approximate && self.admitted.resume == Resume::Exact {
            edge.metrics.resumes.with_label_values(&["refused"]).inc();
            return Err(failed(
                format!("{region} tokenizes or computes differently, and the tenant requires exact resumes"),
                Outcome::Unknown,
                replica,
            ));
        }
        let step = load.map(|load| Duration::from_micros(load.step_us.into()));
        let queue_us = sent.header(header::QUEUE_US).and_then(|micros| micros.parse().ok());
        Ok((
            sent,
            Head {
                queue_us,
                start,
                prompt_tokens,
                exactness,
                step,
                replica,
                origin: None,
                adjusted: String::new(),
                is_paired: false,
            },
        ))
    }

    /// The position at which the node starts the stream, and whether it has the same tokens before it as the edge.
    fn start(&self, hash: PrefixHash) -> (StreamPosition, Exactness) {
        match self.from {
            None => (StreamPosition::start(hash), Exactness::Exact),
            Some(from) if from.hash() == hash => (from, Exactness::Exact),
            Some(from) => (StreamPosition::at(from.position(), hash), Exactness::Approximate),
        }
    }
}

impl NodeFailed {
    fn new(reason: String, stage: Stage, outcome: Outcome) -> Self {
        Self {
            reason,
            stage,
            is_gone: stage == Stage::NotReached,
            is_reported: false,
            is_rejected: false,
            sign: None,
            is_late: false,
            replica: None,
            outcome,
            retry_after: None,
            rejection: None,
            node: None,
            said: None,
            suspect: None,
            setback: None,
        }
    }

    /// A server that has accepted a realtime session, and then said that it is full.
    pub(crate) fn without_session(node: NodeKey) -> Self {
        let failed =
            Self::new("it has no room for another session".to_owned(), Stage::NoHead, Outcome::Unknown);
        Self { node: Some(node), rejection: Some(Rejection::RateLimit), ..failed }
    }

    /// A stream that broke after its head.
    pub(crate) fn broken(error: &StreamError, replica: Option<ReplicaId>) -> Self {
        let is_reported = error.end() == Some(End::Failed);
        Self {
            replica,
            is_reported,
            sign: error.sign(),
            ..Self::new(error.to_string(), Stage::Head, error.outcome())
        }
    }

    /// A node that stopped answering probes. If a replica began to answer, the node has worked on the request.
    pub(crate) fn silent(begun: Option<ReplicaId>) -> Self {
        let reason = "the node stopped responding to probes".to_owned();
        let stage = if begun.is_some() { Stage::Head } else { Stage::NotReached };
        // Failed probes keep requests away while the node is down. A circuit breaker would do so for longer.
        Self { replica: begun, ..Self::new(reason, stage, Outcome::Unknown) }
    }

    /// What it shows about the version. A short timeout counts by the time that it took.
    fn end(&self) -> Option<End> {
        match self.rejection {
            Some(Rejection::NoPath | Rejection::NoModel | Rejection::Unsupported | Rejection::Adapter) => {
                Some(End::Rejected)
            }
            _ if self.is_spill_over() => (!self.is_late).then_some(End::NoRoom),
            _ => Some(if self.is_reported { End::Failed } else { End::Lost }),
        }
    }

    /// Whether the node is healthy and only had no capacity for the request.
    fn is_spill_over(&self) -> bool {
        self.outcome == Outcome::Unknown && self.stage == Stage::NoHead && self.suspect.is_none()
    }
}

impl Failed {
    fn node(failed: NodeFailed) -> Self {
        Self::Node(Box::new(failed))
    }

    fn too_long(replica: Option<ReplicaId>) -> Self {
        let (reason, stage) = ("the engine's error response is too long".to_owned(), Stage::NoHead);
        Self::node(NodeFailed { replica, ..NodeFailed::new(reason, stage, Outcome::Failed) })
    }

    /// A node that received the request may have done all of the work, even if it sent no head.
    fn after_sending(error: UpstreamError) -> Self {
        match Self::from(error) {
            Self::Node(failed) if failed.stage == Stage::NoHead => {
                Self::node(NodeFailed { stage: Stage::Head, ..*failed })
            }
            failed => failed,
        }
    }
}

impl From<UpstreamError> for Failed {
    fn from(error: UpstreamError) -> Self {
        let stage = if error.reached_the_node() { Stage::NoHead } else { Stage::NotReached };
        let outcome = match error {
            // The model's time limit may be short, or the round was almost over. The node may be healthy.
            UpstreamError::Stalled(after) if after < BLAMED_AFTER => Outcome::Unknown,
            // Probes keep requests away until it serves again. A circuit breaker would do so for longer.
            UpstreamError::Unavailable { .. } => Outcome::Unknown,
            _ => Outcome::Failed,
        };
        let is_late = matches!(error, UpstreamError::Stalled(_));
        let sign = Sign::from_upstream(&error);
        Self::node(NodeFailed {
            is_late,
            sign,
            ..NodeFailed::new(types::error::chain(&error), stage, outcome)
        })
    }
}

/// The load that an agent reports. Call it for agents only, because the report applies to all requests at the node.
fn load_of(upstream: &Upstream) -> Option<LoadFrame> {
    upstream.header(header::LOAD)?.parse().ok()
}

/// The name of the purpose in the decision log.
pub(crate) fn purpose_as_str(purpose: Purpose) -> &'static str {
    match purpose {
        Purpose::First => "first",
        Purpose::Retry => "retry",
        Purpose::Hedge => "hedge",
        Purpose::Resume => "resume",
    }
}

/// A little less than the timeout of OpenAI's SDKs. Otherwise the client would always leave first, and the node's
/// failure would not be recorded.
const WHOLE_RESPONSE_TIMEOUT: Duration = Duration::from_secs(590);
/// As often as servers are observed.
const HUNG_CHECK: Duration = Duration::from_secs(1);
/// Longer than any context. Larger counts are wrong and would distort all sums.
const PROMPT_TOKENS_MAX: u64 = 1_000_000_000;
/// An engine's refusal is one error object.
const REFUSAL_BYTES_MAX: usize = 64 << 10;
const REFUSAL_DEADLINE: Duration = Duration::from_secs(5);
/// After this time without a response, the node itself is at fault.
const BLAMED_AFTER: Duration = Duration::from_secs(10);
