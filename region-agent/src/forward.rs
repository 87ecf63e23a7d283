//! The way of one request: wait for a slot, send it to the engine, relay the response.

pub mod headers;
mod in_flight;
mod load_comment;
pub mod refusal;
pub mod relay;

use crate::dispatch::SlotRequest;
use crate::forward::headers::RequestHeaders;
use crate::forward::in_flight::InFlight;
use crate::forward::refusal::{Refusal, visible};
use crate::forward::relay::{Exchange, Relay};
use crate::metrics::{Kind, Outcome};
use crate::node::Node;
use crate::slots::Slot;
use crate::slots::engine::Engine;
use crate::upload::{Upload, UploadState};
use http::header::{CACHE_CONTROL, CONTENT_TYPE, HOST, RETRY_AFTER};
use http::{HeaderMap, HeaderValue, Request, Response, StatusCode, response};
use hyper::body::{Body, Incoming};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, timeout_at};
use tracing::debug;
use types::{Failure, header};

pub async fn forward(
    node: &Arc<Node>,
    request: Request<Incoming>,
    internal: RequestHeaders,
    kind: Kind,
) -> Result<Response<Relay>, Refusal> {
    let mut in_flight = InFlight::begin(node, kind);
    match exchange(node, request, internal, kind).await {
        Ok((head, body, exchange)) => {
            let is_event_stream = is_event_stream(&head.headers);
            let mut headers = to_edge(&head.headers, &exchange.engine);
            headers.insert(header::QUEUE_US, (exchange.queued.as_micros() as u64).into());
            let mut response = Response::new(Relay::new(body, exchange, in_flight, is_event_stream));
            *response.status_mut() = head.status;
            *response.headers_mut() = headers;
            Ok(response)
        }
        Err(refusal) => {
            in_flight.set_outcome(refusal.outcome());
            Err(refusal)
        }
    }
}

async fn exchange(
    node: &Node,
    request: Request<Incoming>,
    internal: RequestHeaders,
    kind: Kind,
) -> Result<(response::Parts, Incoming, Exchange), Refusal> {
    let deadline = Instant::now() + internal.time_left;
    let (head, body) = request.into_parts();
    let prompt_tokens = body.size_hint().lower() / BYTES_PER_TOKEN;
    let (body, upload) = Upload::new(body).map_err(|_| Refusal::TooLarge)?;

    let slot_request = SlotRequest {
        version: internal.version,
        tenant: internal.tenant,
        class: internal.priority,
        is_resume: kind == Kind::Resume,
        tried: internal.tried,
        prompt_tokens,
        time_left: internal.time_left,
        preemptible: internal.preemptible,
    };
    let (slot, queued) = take_slot(node, slot_request, deadline).await?;

    let (engine, ticket, preempted) = (slot.engine.clone(), slot.ticket, slot.preempted.clone());
    let mut forwarded = Request::new(body);
    *forwarded.method_mut() = head.method;
    *forwarded.uri_mut() = head.uri.path().parse().expect("the path of a URI is a URI");
    *forwarded.headers_mut() = to_engine(&head.headers, &engine, deadline - Instant::now());

    let sent_at = Instant::now();
    let replica = || engine.replica.clone();
    let (response, connection) = match timeout_at(deadline, Engine::send(slot, forwarded, &upload)).await {
        Err(_) => return Err(Refusal::DeadlinePassed { replica: Some(replica()) }),
        Ok(Ok(answered)) => answered,
        Ok(Err(error)) => {
            let error = &error as &dyn std::error::Error;
            debug!(replica = %engine.replica, request = %internal.request_id, error, "engine sent no response");
            return Err(match upload.state() {
                UploadState::TooLarge => Refusal::TooLarge,
                UploadState::Broken => Refusal::Cancelled,
                UploadState::Sending | UploadState::Complete => Refusal::ReplicaLost { replica: replica() },
            });
        }
    };
    node.metrics.head.observe(sent_at.elapsed().as_secs_f64());

    let (head, body) = response.into_parts();
    if let Some(load) = head.headers.get(header::LOAD).and_then(|load| load.to_str().ok()?.parse().ok()) {
        node.slots.load_reported(&engine, load);
    }
    // Some engines do not count tokens. A refused prompt costs its tenant nothing.
    let refused = (head.status != StatusCode::OK).then_some(0);
    if let Some(tokens) = prompt_tokens_of(&head.headers).or(refused) {
        node.slots.prompt_counted(engine.version, ticket, tokens);
    }
    let status = head.status.as_u16();
    let outcome = outcome_of(head.status, &head.headers)
        .ok_or_else(|| Refusal::ReplicaFailed { replica: replica(), status })?;
    Ok((head, body, Exchange { engine, ticket, queued, preempted, connection, upload, outcome }))
}

async fn take_slot(
    node: &Node,
    request: SlotRequest,
    deadline: Instant,
) -> Result<(Slot, Duration), Refusal> {
    let queued_at = Instant::now();
    let slot = timeout_at(deadline, node.slots.take(request)).await;
    let slot = slot.map_err(|_| Refusal::DeadlinePassed { replica: None })??;
    let queued = queued_at.elapsed();
    node.metrics.queue_wait.observe(queued.as_secs_f64());
    Ok((slot, queued))
}

/// The headers for an engine: the internal ones, and those that describe the body.
fn to_engine(from_edge: &HeaderMap, engine: &Engine, time_left: Duration) -> HeaderMap {
    let internal = from_edge.iter().filter(|(name, _)| name.as_str().starts_with(header::PREFIX));
    let mut headers: HeaderMap = internal.map(|(name, value)| (name.clone(), value.clone())).collect();
    headers.remove(header::TRIED);
    headers.remove(header::YIELDS);
    // Less than the edge said, by the time in the queue.
    headers.insert(
        header::DEADLINE_MS,
        HeaderValue::from(u64::try_from(time_left.as_millis()).unwrap_or(u64::MAX)),
    );
    if let Some(kind) = from_edge.get(CONTENT_TYPE) {
        headers.insert(CONTENT_TYPE, kind.clone());
    }
    headers.insert(HOST, visible(&engine.address));
    headers
}

/// The headers for an edge. They lack the engine's load, because the node adds its own.
fn to_edge(from_engine: &HeaderMap, engine: &Engine) -> HeaderMap {
    let mut headers = HeaderMap::new();
    for name in [CONTENT_TYPE.as_str(), CACHE_CONTROL.as_str(), RETRY_AFTER.as_str()]
        .into_iter()
        .chain(PASSED_TO_EDGE)
    {
        if let Some(value) = from_engine.get(name) {
            headers.insert(http::HeaderName::from_static(name), value.clone());
        }
    }
    headers.insert(header::REPLICA, visible(&engine.replica));
    headers
}

fn prompt_tokens_of(headers: &HeaderMap) -> Option<u64> {
    headers.get(header::PROMPT_TOKENS)?.to_str().ok()?.parse().ok()
}

fn is_event_stream(headers: &HeaderMap) -> bool {
    let is_stream = |kind: &str| kind.trim().eq_ignore_ascii_case("text/event-stream");
    let kind = headers.get(CONTENT_TYPE).and_then(|kind| kind.to_str().ok());
    kind.and_then(|kind| kind.split(';').next()).is_some_and(is_stream)
}

/// How a response counts. `None` if the edge should get [`Refusal::ReplicaFailed`] instead.
fn outcome_of(status: StatusCode, headers: &HeaderMap) -> Option<Outcome> {
    if let Some(failure) = headers.get(header::FAILURE) {
        let failure = failure.to_str().ok()?.parse::<Failure>().ok()?;
        return (failure.status() == status.as_u16()).then_some(Outcome::Failed(failure));
    }
    match status {
        StatusCode::OK => Some(Outcome::Served),
        status if status.is_client_error() => Some(Outcome::ClientError),
        _ => None,
    }
}

const PASSED_TO_EDGE: [&str; 3] = [header::FAILURE, header::PROMPT_TOKENS, header::PREFIX_HASH];

/// For English text in JSON. Only an estimate for the dispatch, until the engine has counted.
const BYTES_PER_TOKEN: u64 = 4;

#[cfg(test)]
mod tests {
    use super::*;
    use types::ModelVersion;

    fn failure(code: &str) -> HeaderMap {
        [(header::FAILURE.parse().unwrap(), code.parse().unwrap())].into_iter().collect()
    }

    #[test]
    fn responses_are_counted_by_status_and_failure() {
        let none = HeaderMap::new();
        for (status, headers, outcome) in [
            (200, &none, Some(Outcome::Served)),
            (400, &none, Some(Outcome::ClientError)),
            (429, &none, Some(Outcome::ClientError)),
            (500, &none, None),
            (503, &none, None),
            (204, &none, None),
            (302, &none, None),
            (503, &failure("queue-full"), Some(Outcome::Failed(Failure::QueueFull))),
            (503, &failure("draining"), Some(Outcome::Failed(Failure::Draining))),
            (400, &failure("protocol"), Some(Outcome::Failed(Failure::Protocol))),
            (200, &failure("queue-full"), None),
            (503, &failure("a-newer-code"), None),
        ] {
            assert_eq!(
                outcome_of(StatusCode::from_u16(status).unwrap(), headers),
                outcome,
                "{status} {headers:?}"
            );
        }
    }

    #[test]
    fn only_listed_headers_are_passed_on() {
        let id = "us-east/n1/0-0".parse().unwrap();
        let version = ModelVersion::from_digest([0; 32]);
        let engine = Engine::new(id, version, "127.0.0.1:7500".parse().unwrap(), 1);
        let mut from_edge = failure("x");
        for (name, value) in [
            (header::SEED, "7"),
            (header::TRIED, "us-east/n1/1-0"),
            (header::YIELDS, "3"),
            (header::DEADLINE_MS, "9000"),
            ("authorization", "Bearer secret"),
            ("content-type", "application/json"),
            ("te", "trailers"),
        ] {
            from_edge.insert(name, value.parse().unwrap());
        }
        let sent = to_engine(&from_edge, &engine, Duration::from_millis(1234));
        let mut names: Vec<_> = sent.keys().map(http::HeaderName::as_str).collect();
        names.sort_unstable();
        assert_eq!(names, ["content-type", "host", "rhumb-deadline-ms", "rhumb-failure", "rhumb-seed"]);
        assert_eq!(sent[header::DEADLINE_MS], "1234");

        let mut from_engine = HeaderMap::new();
        for (name, value) in [
            ("content-type", "text/event-stream"),
            ("connection", "close"),
            ("server", "x"),
            ("set-cookie", "a=b"),
            (header::REPLICA, "us-east/n1/9-9"),
            (header::PROMPT_TOKENS, "12"),
        ] {
            from_engine.insert(name, value.parse().unwrap());
        }
        let headers = to_edge(&from_engine, &engine);
        assert_eq!(headers.len(), 3);
        assert_eq!(headers[header::REPLICA], "us-east/n1/0-0", "the agent's own id for it");
    }
}
