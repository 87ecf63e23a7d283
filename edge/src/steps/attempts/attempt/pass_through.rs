//! Attempts of pass-through requests, such as embeddings, images and speech. The edge does not parse their responses.
//!
//! Another node may be tried until the first byte is sent to the client. After that, no other node can continue the
//! response. An image or an hour of speech is expensive work that the node may have done and billed, so another attempt
//! uses the retry budget unless the node reported that it did nothing.

use super::server::uneditable;
use super::{Attempt, Failed, NodeFailed, REFUSAL_BYTES_MAX, REFUSAL_DEADLINE, Rejection, load_of};
use crate::base::memory::{CountedBytes, SMALL_BYTES, counted_copy};
use crate::base::network::upstream::{Upstream, UpstreamError, retry_after};
use crate::base::parse;
use crate::base::refusal::Refusal;
use crate::base::refusal::stop::Stop;
use crate::base::servers::Server;
use crate::steps::attempts::Attempts;
use crate::steps::attempts::ask::error_of;
use crate::steps::attempts::lease::Lease;
use bytes::Bytes;
use openai::ErrorObject;
use openai::pass_through::{VOICES, has_empty_list};
use openai::reply::{Cause, Incomplete, Reader, ServerError};
use openai::sse::Event;
use routing::Outcome;
use routing::round::Stage;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};
use stock::media::Work;
use types::intent::NodeKind;
use types::{Failure, header};

/// A request to a pass-through endpoint.
pub(crate) struct PassThroughRequest {
    pub(crate) path: &'static str,
    pub(crate) content_type: String,
    /// The name that the client used.
    pub(crate) model: String,
    pub(crate) work: Option<Work>,
    /// For a realtime session that only transcribes.
    pub(crate) is_transcription: bool,
}

/// A pass-through response whose first part has arrived.
pub(crate) struct PassThroughResponse<'a> {
    pub(crate) lease: Lease<'a>,
    pub(crate) upstream: Upstream,
    pub(crate) first: First,
}

/// What has arrived of a response. JSON is read whole, because its usage comes last and the client must be told what it
/// is billed.
pub(crate) struct First {
    pub(crate) part: Bytes,
    pub(crate) has_ended: bool,
    /// Set for a large part.
    pub(crate) counted: Option<CountedBytes>,
}

impl<'a> Attempts<'a> {
    /// Makes attempts until a response begins.
    pub(crate) async fn begin_pass_through(
        &mut self,
        request: &PassThroughRequest,
    ) -> Result<PassThroughResponse<'a>, Stop> {
        self.path = request.path;
        loop {
            let attempt = match self.next_attempt().await {
                Ok(attempt) => attempt,
                Err(refusal) => return Err(self.give_up(refusal.into()).await),
            };
            match attempt.open_pass_through(request, self.is_elsewhere()).await {
                Ok(response) => {
                    self.answered();
                    return Ok(response);
                }
                Err(Failed::Request { status: 404 | 405, body, .. }) if is_unknown_path(&body) => {
                    return Err(
                        Refusal::NotServed { path: request.path, model: request.model.clone() }.into()
                    );
                }
                Err(Failed::Request { status, body, suspect }) => {
                    if let Some((attempt, suspect)) = self.second_opinion(suspect)
                        && let Ok(response) = attempt.open_pass_through(request, self.is_elsewhere()).await
                    {
                        suspect.disprove(self.edge, self.admitted, self.path);
                        self.answered();
                        return Ok(response);
                    }
                    return Err(Stop::Engine { status, body: body.into() });
                }
                Err(Failed::NoRoom(full)) => return Err(full.into()),
                Err(Failed::Node(failed)) => {
                    if let Err(stop) = self.failed(*failed) {
                        return Err(self.give_up(stop).await);
                    }
                }
            }
        }
    }
}

impl<'a> Attempt<'a> {
    async fn open_pass_through(
        self: Box<Self>,
        request: &PassThroughRequest,
        is_elsewhere: impl Fn() -> bool,
    ) -> Result<PassThroughResponse<'a>, Failed> {
        let edge = self.lease.edge;
        let opened = tokio::select! {
            biased;
            opened = self.send_pass_through(request) => opened,
            () = edge.until_lost(&self.lease.node, is_elsewhere) => Err(Failed::node(NodeFailed::silent(None))),
            hung = self.until_hung(), if self.admitted.is_tentative() => Err(hung),
        };
        let (lease, (upstream, first)) = self.opened(opened, None)?;
        Ok(PassThroughResponse { lease, upstream, first })
    }

    async fn send_pass_through(&self, request: &PassThroughRequest) -> Result<(Upstream, First), Failed> {
        let edge = self.lease.edge;
        let left = self.deadline.saturating_duration_since(Instant::now());
        let internal = self.headers(left);
        let mut headers = vec![("content-type", request.content_type.as_str())];
        headers.extend(internal.iter().map(|(name, value)| (*name, value.as_str())));
        if request.path == openai::realtime::PATH {
            return Box::pin(self.upgrade(&headers[1..], request.is_transcription, left)).await;
        }
        let entry = &self.lease.entry;
        let body = match &self.lease.server {
            Some(server) => {
                let engine = server.run().and_then(|run| run.engine());
                let (adapter, content_type) = (self.adapter(server), request.content_type.clone());
                let adapted = parse::read(&self.admitted.tenant, &self.body, move |body| {
                    adapter.apply(engine, &content_type, body)
                });
                match adapted.await.map_err(uneditable)? {
                    Some(copy) => {
                        counted_copy(&edge.tenants, &self.admitted.tenant, copy).map_err(Failed::NoRoom)?
                    }
                    None => self.body.clone(),
                }
            }
            None => self.body.clone(),
        };
        let is_list = request.path == VOICES && self.lease.server.is_some();
        let (method, body) = if is_list { ("GET", Bytes::new()) } else { ("POST", body) };
        self.admitted.is_at_engine.store(true, Relaxed);
        let sent = edge.upstreams.send(entry, method, request.path, &headers, &[body], left).await;
        let sent = sent.map_err(Failed::after_sending)?;
        if let NodeKind::Agent(_) = entry.kind {
            edge.update_load(&self.lease.node, self.admitted.version, load_of(&sent));
        }
        let mut sent = self.check_pass_through(sent).await?;
        let left = self.deadline.saturating_duration_since(Instant::now());
        let first = tokio::time::timeout(left, sent.read_part()).await;
        let first = first.unwrap_or(Err(UpstreamError::Stalled(left))).map_err(Failed::after_sending)?;
        let mut has_ended = first.is_none();
        let mut part = Vec::from(first.unwrap_or_default());
        let is_held = sent.status() < 400 && has_type(&sent, JSON);
        let mut counted = None;
        while is_held && !has_ended && part.len() <= HELD_BYTES_MAX {
            // If its tenant holds much, the rest stays at the server until the client reads.
            let new = || CountedBytes::none(edge.tenants.entry(&self.admitted.tenant));
            if part.len() > SMALL_BYTES && !counted.get_or_insert_with(new).grow_if_spare(part.capacity()) {
                break;
            }
            let more = next_part(&mut sent).await.map_err(Failed::after_sending)?;
            has_ended = more.is_none();
            part.extend_from_slice(&more.unwrap_or_default());
            parse::yield_unless_quick(part.len()).await;
        }
        if let Some(server) = self.lease.server.as_ref().filter(|_| has_ended && sent.status() == 200)
            && let Some(error) = lack_of_result(request, &mut part, server)
        {
            return Err(self.failure_by_error(server, error.into(), Stage::Head, None));
        }
        Ok((sent, First { part: part.into(), has_ended, counted }))
    }

    /// Opens a WebSocket for a realtime session.
    async fn upgrade(
        &self,
        headers: &[(&'static str, &str)],
        is_transcription: bool,
        left: Duration,
    ) -> Result<(Upstream, First), Failed> {
        let lacks_path = || {
            let failed =
                NodeFailed::new("it has no realtime API".to_owned(), Stage::NoHead, Outcome::Unknown);
            Failed::node(NodeFailed { rejection: Some(Rejection::NoPath), ..failed })
        };
        let name = self.lease.served_name().ok_or_else(lacks_path)?;
        let url = reqwest::Url::parse_with_params("ws://server", [("model", name)]).expect("it is a URL");
        let intent = if is_transcription { "&intent=transcription" } else { "" };
        let path = format!("{}?{}{intent}", openai::realtime::PATH, url.query().unwrap_or_default());
        let sent = self
            .lease
            .edge
            .upstreams
            .upgrade(&self.lease.entry, &path, headers, left.min(UPGRADE_MAX))
            .await?;
        if sent.is_upgraded() {
            return Ok((sent, First { part: Bytes::new(), has_ended: false, counted: None }));
        }
        // For a path that they lack, servers send all kinds of statuses. That of vLLM is 403, which is not about its key.
        if matches!(sent.status(), 401 | 429 | 502..) {
            self.check_pass_through(sent).await?;
        }
        Err(lacks_path())
    }

    /// Tells a response from a refusal and from a failure of the node.
    async fn check_pass_through(&self, mut sent: Upstream) -> Result<Upstream, Failed> {
        let status = sent.status();
        // Clients cannot follow a redirect inside the network. It does not count as a failure: otherwise requests for a
        // missing path could open the server's circuit breaker for all clients.
        let is_redirect = (300..400).contains(&status);
        let is_passed_on = || ServerError::new(status, Vec::new()).cause == Cause::NotHere;
        if let Some(server) = self.lease.server.as_ref().filter(|_| status >= 400 && !is_passed_on()) {
            let (error, retry_after) = error_of(sent, server).await;
            let did_nothing =
                matches!(error.cause, Cause::NoRoom | Cause::Account | Cause::Request | Cause::Unsupported);
            let stage = if did_nothing { Stage::NoHead } else { Stage::Head };
            return Err(self.failure_by_error(server, error, stage, retry_after));
        }
        let reported = sent.header(header::FAILURE);
        let failure: Option<Failure> = reported.and_then(|failure| failure.parse().ok());
        let has_no_room = status == 429 || failure.is_some_and(|failure| !failure.is_fault());
        if reported.is_some() || has_no_room || is_redirect || status >= 500 {
            let stage = if has_no_room || status == 503 { Stage::NoHead } else { Stage::Head };
            let outcome = if has_no_room || is_redirect { Outcome::Unknown } else { Outcome::Failed };
            return Err(Failed::node(NodeFailed {
                replica: sent.header(header::REPLICA).and_then(|replica| replica.parse().ok()),
                retry_after: retry_after(sent.header("retry-after"), sent.header("retry-after-ms")),
                rejection: Rejection::from_status(status, None).filter(|_| reported.is_none()),
                ..NodeFailed::new(format!("{} returned {status}", self.lease.node.region), stage, outcome)
            }));
        }
        let may_be_sent_again = self.admitted.has_alternatives() || self.admitted.is_partly_cached;
        if matches!(status, 404 | 405) || status >= 400 && may_be_sent_again {
            let body = sent.read_all(REFUSAL_BYTES_MAX, REFUSAL_DEADLINE).await?;
            let mut body = body.ok_or_else(|| Failed::too_long(None))?;
            if let Some(server) = &self.lease.server {
                server.redact(&mut body);
            }
            return Err(Failed::Request { status, body, suspect: None });
        }
        Ok(sent)
    }
}

/// The error that a complete response with status 200 is, or stands for.
fn lack_of_result(request: &PassThroughRequest, body: &mut [u8], server: &Server) -> Option<ServerError> {
    let json = Some(&*body).filter(|json| json.len() <= ERROR_BYTES_MAX)?;
    if let Err(Incomplete::Error(_)) = Reader::check(&Event { stray: Some(json), ..Event::default() }) {
        server.redact(body);
        return Some(ServerError::in_band(body));
    }
    // Silence has no transcript, and a model need have no voices.
    let may_be_empty = matches!(request.work, Some(Work::Audio { .. } | Work::Nothing));
    let is_empty = matches!(json.trim_ascii(), b"{}" | b"null")
        || !may_be_empty && (json.is_empty() || has_empty_list(json));
    is_empty.then(ServerError::no_result)
}

pub(crate) async fn next_part(upstream: &mut Upstream) -> Result<Option<Bytes>, UpstreamError> {
    let next = tokio::time::timeout(STALL_MAX, upstream.read_part()).await;
    next.unwrap_or(Err(UpstreamError::Stalled(STALL_MAX)))
}

pub(crate) fn has_type(upstream: &Upstream, kind: &str) -> bool {
    let essence = upstream.header("content-type").and_then(|content_type| content_type.split(';').next());
    essence.is_some_and(|essence| essence.trim().eq_ignore_ascii_case(kind))
}

/// Whether a refusal means that the server lacks the endpoint, not the model. Rhumb's own engine has codes for this;
/// from other servers, any error that does not speak of a model means it.
fn is_unknown_path(body: &[u8]) -> bool {
    let error = ErrorObject::from_engine(body);
    let code = error.code.as_deref().unwrap_or_default();
    let is_about_model = code == "model_not_found" || error.message.to_lowercase().contains("model");
    matches!(code, "unknown_url" | "method_not_allowed") || !is_about_model
}

/// The time that a large image may take, including the queue.
pub(crate) const RESPONSE_TIMEOUT: Duration = Duration::from_secs(300);
/// A server has nothing to compute before it accepts a WebSocket.
const UPGRADE_MAX: Duration = Duration::from_secs(10);
/// The longest pause between two parts of a response. Audio and images arrive in one piece or steadily.
const STALL_MAX: Duration = Duration::from_secs(60);
/// Enough for some hundred embeddings. The rest of a longer response is passed on as it arrives.
const HELD_BYTES_MAX: usize = 8 << 20;
/// A longer response is no error, and is not parsed.
const ERROR_BYTES_MAX: usize = 16 << 10;
pub(crate) const JSON: &str = "application/json";
