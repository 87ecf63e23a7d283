//! Attempts of pass-through requests, such as embeddings, images and speech. The edge does not parse their answers.
//!
//! Another node may be tried until the first byte is sent to the client. After that, no other node can continue the
//! answer. An image or an hour of speech is expensive work that the node may have done and billed, so another attempt
//! uses the retry budget unless the node reported that it did nothing.

use super::{Attempt, Failed, NodeFailed, REFUSAL_BYTES_MAX, REFUSAL_DEADLINE, Rejection, load_of};
use crate::attempts::Attempts;
use crate::attempts::lease::Lease;
use crate::network::upstream::{Upstream, UpstreamError};
use crate::request::refusal::Refusal;
use crate::request::stop::Stop;
use crate::response::plain_stream::{Head, retry_after};
use bytes::Bytes;
use openai::ErrorObject;
use routing::Outcome;
use routing::round::Stage;
use std::time::{Duration, Instant};
use types::intent::NodeKind;
use types::{Failure, header};

/// A request to a pass-through endpoint.
pub(crate) struct PassThroughRequest {
    pub(crate) path: &'static str,
    pub(crate) content_type: String,
    /// The name that the client used.
    pub(crate) model: String,
}

/// A pass-through answer whose first part has arrived.
pub(crate) struct PassThroughAnswer<'a> {
    pub(crate) lease: Lease<'a>,
    pub(crate) upstream: Upstream,
    /// `None` if the answer is empty.
    pub(crate) first: Option<Bytes>,
}

impl<'a> Attempts<'a> {
    /// Makes attempts until an answer begins.
    pub(crate) async fn begin_pass_through(
        &mut self,
        request: &PassThroughRequest,
    ) -> Result<PassThroughAnswer<'a>, Stop> {
        loop {
            let attempt = self.next_attempt().await?;
            match attempt.open_pass_through(request, self.is_elsewhere()).await {
                Ok(answer) => return Ok(answer),
                Err(Failed::Request { status: 404 | 405, body }) if is_unknown_path(&body) => {
                    return Err(
                        Refusal::NotServed { path: request.path, model: request.model.clone() }.into()
                    );
                }
                Err(Failed::Request { status, body }) => {
                    return Err(Stop::Engine { status, body: body.into() });
                }
                Err(Failed::Node(failed)) => self.failed(failed)?,
            }
        }
    }
}

impl<'a> Attempt<'a> {
    async fn open_pass_through(
        self,
        request: &PassThroughRequest,
        is_elsewhere: impl Fn() -> bool,
    ) -> Result<PassThroughAnswer<'a>, Failed> {
        let edge = self.lease.edge;
        let opened = tokio::select! {
            biased;
            opened = self.send_pass_through(request) => opened,
            () = edge.until_lost(&self.lease.node, is_elsewhere) => Err(Failed::Node(NodeFailed::silent(None))),
        };
        let (lease, (upstream, first)) = self.opened(opened)?;
        Ok(PassThroughAnswer { lease, upstream, first })
    }

    async fn send_pass_through(
        &self,
        request: &PassThroughRequest,
    ) -> Result<(Upstream, Option<Bytes>), Failed> {
        let edge = self.lease.edge;
        let left = self.deadline.saturating_duration_since(Instant::now());
        let internal = self.headers(left);
        let mut headers = vec![("content-type", request.content_type.as_str())];
        headers.extend(internal.iter().map(|(name, value)| (*name, value.as_str())));
        let entry = &self.lease.entry;
        let body = match &self.lease.server {
            Some(server) => {
                let engine = server.run().and_then(|run| run.engine());
                self.adapted_body(server, engine, &request.content_type).await?
            }
            None => self.body.clone(),
        };
        let sent = edge.upstreams.send(entry, "POST", request.path, &headers, body, left).await;
        let sent = sent.map_err(Failed::after_sending)?;
        if let NodeKind::Agent(_) = entry.kind {
            edge.update_load(&self.lease.node, self.admitted.version, load_of(&sent));
        }
        let mut sent = self.check_pass_through(sent).await?;
        let left = self.deadline.saturating_duration_since(Instant::now());
        let first = tokio::time::timeout(left, sent.read_part()).await;
        let first = first.unwrap_or(Err(UpstreamError::Stalled(left))).map_err(Failed::after_sending)?;
        Ok((sent, first))
    }

    /// Tells an answer from a refusal and from a failure of the node.
    async fn check_pass_through(&self, mut sent: Upstream) -> Result<Upstream, Failed> {
        let status = sent.status();
        let reported = sent.header(header::FAILURE);
        let failure: Option<Failure> = reported.and_then(|failure| failure.parse().ok());
        let is_server = matches!(self.lease.entry.kind, NodeKind::OpenAi(_));
        let has_no_room = status == 429
            || (is_server && status == 503)
            || failure.is_some_and(|failure| !failure.is_fault());
        let is_fault = is_server && status >= 400 && Head::of(status) == Head::Fault;
        // Clients cannot follow a redirect inside the network. It does not count as a failure: otherwise requests for a
        // missing path could open the server's circuit breaker for all clients.
        let is_redirect = (300..400).contains(&status);
        let did_nothing = has_no_room || matches!(status, 401..=403 | 407 | 503);
        if reported.is_some() || has_no_room || is_fault || is_redirect || status >= 500 {
            return Err(Failed::Node(NodeFailed {
                reason: format!("{} answered {status}", self.lease.node.region),
                stage: if did_nothing { Stage::NoHead } else { Stage::Head },
                replica: sent.header(header::REPLICA).and_then(|replica| replica.parse().ok()),
                outcome: if has_no_room || is_redirect { Outcome::Unknown } else { Outcome::Failed },
                retry_after: retry_after(sent.header("retry-after"), sent.header("retry-after-ms")),
                rejection: Rejection::of(status, None).filter(|_| reported.is_none()),
                node: None,
            }));
        }
        if matches!(status, 404 | 405) {
            let body = sent.read_all(REFUSAL_BYTES_MAX, REFUSAL_DEADLINE).await?;
            let body = body.ok_or_else(|| Failed::too_long(None))?;
            return Err(Failed::Request { status, body });
        }
        Ok(sent)
    }
}

/// Whether a refusal means that the server lacks the endpoint, not the model. Rhumb's own engine has codes for this;
/// from other servers, any error that does not speak of a model means it.
fn is_unknown_path(body: &[u8]) -> bool {
    let error = ErrorObject::of_engine(body);
    let code = error.code.as_deref().unwrap_or_default();
    let is_about_model = code == "model_not_found" || error.message.to_lowercase().contains("model");
    matches!(code, "unknown_url" | "method_not_allowed") || !is_about_model
}

/// The time that a large image may take, including the queue.
pub(crate) const ANSWER_MAX: Duration = Duration::from_secs(300);
