//! Asks one server for a response in its dialect, and again in another while it rejects what the edge has chosen.
//!
//! `stock` writes the bodies and decides what to try. Routing, retries and blame are the caller's business.

use crate::base::alarm::timeout;
use crate::base::decision_log::{Decision, Event};
use crate::base::memory::{NoRoomForCopy, counted_copy};
use crate::base::network::upstream::{Upstream, UpstreamError, retry_after};
use crate::base::parse;
use crate::base::servers::{Run, Server};
use crate::process::probe::server::ServerProbe;
use crate::steps::attempts::pair::{Pair, PrefillFailed};
use crate::steps::response::stream::{Stream, StreamError};
use bytes::Bytes;
use futures_util::future::{BoxFuture, FutureExt};
use openai::Endpoint;
use openai::reply::{Cause, ServerError};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::{Duration, Instant};
use stock::adapt::Uneditable;
use stock::dialect::{Adjusted, Dialect, Lessons, Negotiation, Probe, Prober, Reply, Trial};
use stock::hosted::LOADS_ADAPTER;
use stock::{Call, Listing, Obstacle, Terms, Transcript, short_ids};
use types::{ModelName, TenantName};

pub(crate) struct Question<'a> {
    pub(crate) to: ServerProbe<'a>,
    pub(crate) tenant: &'a TenantName,
    pub(crate) model: &'a ModelName,
    pub(crate) terms: Arc<Terms>,
    pub(crate) body: Bytes,
    pub(crate) headers: &'a [(&'static str, &'a str)],
    /// For the first event of a stream, or for all of a whole response.
    pub(crate) deadline: Instant,
    /// The longest pause inside of a whole response.
    pub(crate) stall: Duration,
    /// What an earlier attempt of the request has met.
    pub(crate) earlier: Option<&'a ServerError>,
    /// What the client already has.
    pub(crate) replayed: Option<Arc<Transcript>>,
    pub(crate) decision: Option<&'a Decision>,
    /// Cleared while the server has rejected the request.
    pub(crate) is_at_engine: Option<&'a AtomicBool>,
    pub(crate) pair: Option<&'a Pair<'a>>,
}

/// A stream with its first event, or a whole response.
pub(crate) struct Asked {
    pub(crate) stream: Box<Stream>,
    pub(crate) adjusted: Adjusted,
    pub(crate) obstacle: Option<Obstacle>,
    /// What was known of the server when it was asked.
    pub(crate) run: Option<Arc<Run>>,
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum Unanswered {
    #[error(transparent)]
    Uneditable(#[from] Uneditable),
    #[error(transparent)]
    NoRoom(#[from] NoRoomForCopy),
    /// No head has arrived.
    #[error(transparent)]
    Upstream(#[from] UpstreamError),
    #[error(transparent)]
    Broken(StreamError),
    #[error(transparent)]
    Prefill(#[from] PrefillFailed),
    /// `has_head` says that it came in a response with status 200, so the server may have done some work.
    #[error("{error}")]
    Error { error: Box<ServerError>, has_head: bool, retry_after: Option<Duration> },
}

impl Unanswered {
    pub(crate) fn is_loading_adapter(&self) -> bool {
        matches!(self, Self::Upstream(UpstreamError::Unavailable { detail, .. }) if detail == LOADS_ADAPTER)
    }
}

impl<'a> Question<'a> {
    /// A request of the edge's own, which names the model as the server does. Nobody is billed for it.
    pub(crate) fn own(
        to: ServerProbe<'a>,
        model: &'a ModelName,
        body: String,
        within: Duration,
    ) -> Result<Self, Uneditable> {
        Ok(Self {
            tenant: &parse::NO_TENANT,
            to,
            model,
            terms: Arc::new(Terms::own(&body)?),
            body: body.into(),
            headers: &[],
            deadline: Instant::now() + within,
            stall: within,
            earlier: None,
            replayed: None,
            decision: None,
            is_at_engine: None,
            pair: None,
        })
    }

    pub(crate) async fn ask(&self) -> Result<Asked, Unanswered> {
        let run = self.to.server.run();
        let mut negotiation = self.negotiation(run.as_deref()).await;
        loop {
            let (terms, dialect, replayed) =
                (self.terms.clone(), negotiation.dialect(), self.replayed.clone());
            let call = parse::read(self.tenant, &self.body, move |body| {
                terms.call(body, &dialect, replayed.as_deref())
            });
            match self.send(call.await?).await {
                Ok(asked) => {
                    run.iter().for_each(|run| {
                        run.lessons.accepted(self.model, &self.terms.policy.tenant, &negotiation);
                    });
                    return Ok(Asked { run, ..asked });
                }
                Err(Unanswered::Error { error, has_head, retry_after }) => {
                    // Boxed, because it is rare.
                    let again = Box::pin(self.after_rejection(negotiation, error, run.as_deref())).await;
                    negotiation =
                        again.map_err(|error| Unanswered::Error { error, has_head, retry_after })?;
                }
                Err(other) => return Err(other),
            }
        }
    }

    /// Begins with what is known of the server, and what its probes have shown.
    pub(crate) async fn negotiation(&self, run: Option<&Run>) -> Negotiation {
        let mut negotiation = Negotiation::new(self.known(run));
        let lessons = run.map(|run| (run, run.lessons.for_tenant(self.model, &self.terms.policy.tenant)));
        if let Some((run, lessons)) = lessons.filter(|(_, lessons)| !lessons.is_empty()) {
            // Boxed, because most servers need no lesson.
            Box::pin(self.teach(&mut negotiation, run, lessons)).await;
        }
        negotiation
    }

    fn known(&self, run: Option<&Run>) -> Dialect {
        let config = &self.to.server.config;
        let name = config.served_name(self.model);
        self.to.server.pinned.apply(match run {
            Some(run) => Dialect::from_listing(&run.listing, run.engine(), name)
                .with_abilities(run.abilities.get().copied()),
            None => Dialect::from_listing(&Listing::empty(config.dialect), None, name),
        })
    }

    async fn teach(&self, negotiation: &mut Negotiation, run: &Run, lessons: Vec<Trial>) {
        let terms = self.terms.clone();
        let lessons =
            parse::read(self.tenant, &self.body, move |body| Trial::for_request(lessons, &terms, body)).await;
        negotiation.teach(lessons, &self.prober(&run.lessons, PROBE_MAX)).await;
    }

    /// Sends one call.
    pub(crate) async fn send(&self, mut call: Call) -> Result<Asked, Unanswered> {
        let edited = call.body.take().map(|edited| edited.slices_with(&self.body, |copy| self.counted(copy)));
        let mut edited = edited.transpose()?;
        if self.pair.is_some() || self.to.server.is_dependent() {
            let body = match edited.take() {
                Some(slices) => self.counted(
                    Box::pin(parse::work(self.tenant, self.body.len(), move || slices.concat())).await,
                )?,
                None => self.body.clone(),
            };
            match self.pair {
                Some(pair) => return Box::pin(pair.send(self, call, body)).await,
                // Only requests of the edge's own get here.
                None => edited = Some(vec![Server::without_partner(&body)]),
            }
        }
        self.exchange(call, edited).await
    }

    /// Sends a request that prepares a continuation. Returns the response if its status is 200.
    pub(crate) async fn prepare(&self, path: &str, body: String) -> Option<Vec<u8>> {
        // A chat is answered only when its prompt has been computed.
        let within = if path == Endpoint::Chat.path() { self.left() } else { PREPARATION_MAX };
        let (ServerProbe { edge, node, .. }, body) = (self.to, [body.into()]);
        let mut sent = edge.upstreams.send(node, "POST", path, self.headers, &body, within).await.ok()?;
        let (status, response) = (sent.status(), sent.read_all(PREPARED_BYTES_MAX, within).await.ok()??);
        sent.release();
        (status == 200).then_some(response)
    }

    pub(super) fn counted(&self, copy: Vec<u8>) -> Result<Bytes, NoRoomForCopy> {
        // A stream must not be lost for this. The resume buffer bounds the requests that can be resumed.
        if self.replayed.is_some() {
            return Ok(copy.into());
        }
        counted_copy(&self.to.edge.tenants, self.tenant, copy)
    }

    /// `edited` replaces the body.
    pub(super) async fn exchange(&self, call: Call, edited: Option<Vec<Bytes>>) -> Result<Asked, Unanswered> {
        let ServerProbe { edge, node, .. } = self.to;
        let Call { endpoint, response, adjusted, obstacle, derender, shortens_ids, .. } = call;
        let with_more = shortens_ids.then(|| [self.headers, &[short_ids::HEADER]].concat());
        let headers = with_more.as_deref().unwrap_or(self.headers);
        let body = edited.as_deref().unwrap_or(std::slice::from_ref(&self.body));
        self.is_at_engine.inspect(|it| it.store(true, Relaxed));
        let sent = edge.upstreams.send(node, "POST", endpoint.path(), headers, body, self.left()).await?;
        drop(edited);
        if sent.status() != 200 {
            let (error, retry_after) = Box::pin(error_of(sent, self.to.server)).await;
            return Err(Unanswered::Error { error, has_head: false, retry_after });
        }
        let mut stream =
            Stream::from_server(sent, response, self.terms.stream, self.to.server.clone(), self.tenant);
        if let Some(derender) = derender {
            stream.derender(derender, edge.upstreams.clone(), node, self.headers);
        }
        let mut wait = self.left();
        loop {
            let advanced = timeout(wait, stream.advance()).await;
            match advanced.unwrap_or(Err(UpstreamError::Stalled(wait).into())) {
                Ok(()) if self.terms.stream || stream.is_done() => {
                    return Ok(Asked { stream, adjusted, obstacle, run: None });
                }
                Ok(()) => wait = self.stall.min(self.left()),
                Err(StreamError::Server(error)) => {
                    return Err(Unanswered::Error { error, has_head: true, retry_after: None });
                }
                Err(broken) => return Err(Unanswered::Broken(broken)),
            }
        }
    }

    async fn after_rejection(
        &self,
        negotiation: Negotiation,
        error: Box<ServerError>,
        run: Option<&Run>,
    ) -> Result<Negotiation, Box<ServerError>> {
        self.is_at_engine.inspect(|it| it.store(false, Relaxed));
        let (status, terms) = (error.status, self.terms.clone());
        let is_repeated = self.earlier.is_some_and(|earlier| earlier.is_like(&error));
        let read =
            move |body: &[u8]| (negotiation.options(&error, is_repeated, &terms, body), negotiation, error);
        let (options, mut negotiation, error) = parse::read(self.tenant, &self.body, read).await;
        // A request that depends on probes waits for those of others, and longer for its own.
        let (_turn, within) = if options.needs_probes() {
            (timeout(NEEDED_PROBE_MAX, self.to.server.probe_turn.acquire()).await.ok(), NEEDED_PROBE_MAX)
        } else {
            (None, PROBE_MAX)
        };
        let lessons = run.map(|run| run.lessons.clone()).unwrap_or_default();
        let change = negotiation.rejected(error, options, &self.prober(&lessons, within)).await?;
        self.to.edge.metrics.asked_again.inc();
        if let Some(decision) = self.decision {
            decision.add(Event::AskedAgain { status, change });
        }
        Ok(negotiation)
    }

    fn prober<'s>(
        &'s self,
        lessons: &'s Lessons,
        within: Duration,
    ) -> Prober<'s, impl Fn(Probe) -> BoxFuture<'s, Reply>> {
        let (server, run) = (self.to.server, self.to.server.run());
        let name = server.config.served_name(self.model);
        let served_name = run.map_or(name.to_owned(), |run| run.listing.request_name(name).to_owned());
        let last_at = Instant::now() + 2 * within;
        let send = move |probe| {
            if Instant::now() < last_at {
                self.probe(probe, within).boxed()
            } else {
                std::future::ready(Reply::Failed).boxed()
            }
        };
        Prober { lessons, model: self.model, served_name, now: self.to.edge.clock.now(), send }
    }

    async fn probe(&self, Probe { body, dialect }: Probe, within: Duration) -> Reply {
        let Ok(own) = Self::own(self.to, self.model, body, within) else { return Reply::Failed };
        let Ok(call) = own.terms.call(&own.body, &dialect, None) else { return Reply::Failed };
        match own.send(call).await {
            Ok(_)
            | Err(
                Unanswered::Upstream(UpstreamError::Stalled(_))
                | Unanswered::Broken(StreamError::Upstream(UpstreamError::Stalled(_))),
            ) => Reply::Accepted,
            Err(Unanswered::Error { error, .. }) if error.is_rejection() => Reply::Rejected(error),
            Err(_) => Reply::Failed,
        }
    }

    pub(super) fn left(&self) -> Duration {
        self.deadline.saturating_duration_since(Instant::now())
    }
}

/// Reads a response whose status is not 200, and its `retry-after`.
pub(crate) async fn error_of(mut sent: Upstream, server: &Server) -> (Box<ServerError>, Option<Duration>) {
    let status = sent.status();
    let retry_after = retry_after(sent.header("retry-after"), sent.header("retry-after-ms"));
    let is_for_client = matches!(ServerError::new(status, Vec::new()).cause, Cause::Request | Cause::Unclear);
    let within = if is_for_client { REJECTION_WAIT_MAX } else { ERROR_WAIT_MAX };
    let mut body = Vec::new();
    // Validators quote the whole request, so the start of a long body has to do.
    let read =
        async { while body.len() <= ERROR_BYTES_MAX && sent.read_more(&mut body).await.unwrap_or(false) {} };
    let _ = timeout(within, read).await;
    server.redact(&mut body);
    (Box::new(ServerError::new(status, body)), retry_after)
}

/// The client is waiting. A rejection needs no slot, so it comes sooner.
const PROBE_MAX: Duration = Duration::from_secs(3);
const NEEDED_PROBE_MAX: Duration = Duration::from_secs(10);
const PREPARATION_MAX: Duration = Duration::from_secs(5);
/// The ids of a prompt of two million tokens.
const PREPARED_BYTES_MAX: usize = 16 << 20;
const ERROR_BYTES_MAX: usize = 256 << 10;
const REJECTION_WAIT_MAX: Duration = Duration::from_secs(5);
/// The body of such an error only serves operators, and the client is waiting for the next attempt.
const ERROR_WAIT_MAX: Duration = Duration::from_millis(100);
