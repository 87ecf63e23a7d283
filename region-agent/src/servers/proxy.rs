//! Passes a request of an edge to a hosted server, and the response back, both as they are. Only the ids of a long
//! prompt are left out, if the edge asks for that.

mod shortened;
mod upgrade;

use crate::forward::refusal::visible;
use crate::hosted::Server;
use crate::hosted::adapters::{self, NotLoaded};
use crate::node::Node;
use crate::upload::Upload;
use bytes::Bytes;
use http::header::{CONTENT_LENGTH, HOST};
use http::{HeaderMap, HeaderValue, Method, Request, Response, StatusCode};
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;
use openai::pass_through::VOICES;
use shortened::Shortened;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use stock::hosted::{CANNOT_LOAD_ADAPTER, LOADS_ADAPTER};
use stock::short_ids;
use tokio::net::TcpStream;
use tokio_util::task::AbortOnDropHandle;
use types::{Condition, Engine, header};

pub(crate) type Body = UnsyncBoxBody<Bytes, hyper::Error>;

pub(crate) async fn pass_on(node: &Arc<Node>, request: Request<Incoming>) -> Response<Body> {
    let target = request.uri().path().strip_prefix(header::SERVERS_PATH).unwrap_or_default().to_owned();
    let (name, path) = target.split_at(target.find('/').unwrap_or(target.len()));
    let mut response = match node.servers.get(name) {
        _ if path == header::EXITS_PATH => {
            text(StatusCode::OK, &proto::json::text(&node.servers.exits.list(name)))
        }
        _ if !is_allowed(request.method(), path) => {
            text(StatusCode::NOT_FOUND, "agents do not pass this path on")
        }
        None => unavailable(Condition::Loading, stock::hosted::NOT_STARTED),
        Some(server) => exchange(node, &server, path, request).await,
    };
    // By this an edge tells the server's 404 from that of an agent which is too old to host servers.
    response.headers_mut().insert(header::PROTOCOL, HeaderValue::from_static(header::PROTOCOL_VERSION));
    response
}

/// What edges need. Engines have further paths, which load adapters, pause the engine or write files.
fn is_allowed(method: &Method, path: &str) -> bool {
    match (method, path) {
        (&Method::GET, "/v1/models" | "/metrics" | "/props" | "/api/version" | VOICES) => true,
        (&Method::GET, path) if Engine::ALL.iter().any(|it| it.demands().weights_paths.contains(&path)) => {
            true
        }
        (&Method::POST, "/v1/chat/completions" | "/v1/completions" | "/detokenize" | "/apply-template") => {
            true
        }
        (&Method::POST, stock::derender::PATH) => true,
        (&Method::POST, path) => openai::pass_through::path(path).is_some_and(|path| path != VOICES),
        _ => method == header::UPGRADE_METHOD && path == openai::realtime::PATH,
    }
}

async fn exchange(
    node: &Arc<Node>,
    server: &Arc<Server>,
    path: &str,
    request: Request<Incoming>,
) -> Response<Body> {
    // Before the state is read, so that a drain either refuses this request or waits for it.
    let tokens =
        (request.method() != Method::GET).then(|| (node.in_flight.token(), server.in_flight.token()));
    let state = server.state().clone();
    let (Condition::Serving, Some(address)) = (state.condition, state.address) else {
        return unavailable(state.condition, &state.detail);
    };
    let (head, body) = request.into_parts();
    let mut forwarded = Request::new(());
    // llama.cpp's router reads there which model is meant, and that it must not be loaded.
    let query = head.uri.query().map(|query| format!("?{query}")).unwrap_or_default();
    *forwarded.uri_mut() = format!("{path}{query}").parse().expect("both are parts of a URI");
    *forwarded.headers_mut() = only(&head.headers, &TO_SERVER);
    forwarded.headers_mut().insert(HOST, visible(&address));
    let unconnected =
        |error| unavailable(Condition::Stopped, &format!("its agent cannot connect to it: {error}"));
    if head.method == header::UPGRADE_METHOD {
        let tokens = (tokens, server.sessions.token());
        return Box::pin(upgrade::open(address, forwarded, body, tokens)).await.unwrap_or_else(unconnected);
    }
    let adapter = head.headers.get(header::ADAPTER).and_then(|it| it.to_str().ok()?.parse().ok());
    let in_use = match adapter {
        None => None,
        Some(version) => {
            let id = head.headers.get("x-request-id").cloned();
            match Box::pin(adapters::ready(&node.files, &node.metrics.adapter_loads, server, version, id))
                .await
            {
                Ok(in_use) => Some(in_use),
                Err(NotLoaded::Yet) => return unavailable(Condition::Loading, LOADS_ADAPTER),
                Err(NotLoaded::Failed(why)) => {
                    return unavailable(Condition::WrongModel, &format!("{CANNOT_LOAD_ADAPTER}: {why}"));
                }
            }
        }
    };
    let Ok((body, _)) = Upload::new(body) else {
        return text(StatusCode::PAYLOAD_TOO_LARGE, "the body is too long");
    };
    *forwarded.method_mut() = head.method;
    let forwarded = forwarded.map(|()| body);
    let (mut sender, connection) = match connect(address).await {
        Ok(connected) => connected,
        Err(error) => return unconnected(error),
    };
    if let Some(id) = head.headers.get("x-request-id") {
        *server.last_request.lock() = Some(id.clone());
    }
    let connection = AbortOnDropHandle::new(tokio::spawn(connection));
    // No condition: the engine may have worked on the request, or died of it.
    let Ok(response) = sender.send_request(forwarded).await else {
        return text(StatusCode::BAD_GATEWAY, "the engine closed the connection before it responded");
    };
    // Something else has unloaded it.
    if let Some(version) = adapter.filter(|_| response.status() == StatusCode::NOT_FOUND) {
        server.adapters.forget(version);
        return unavailable(Condition::Loading, LOADS_ADAPTER);
    }
    let (name, value) = short_ids::HEADER;
    let shortens_ids = head.headers.get(name).is_some_and(|asked| asked == value);
    let (mut head, body) = response.into_parts();
    head.headers = only(&head.headers, &TO_EDGE);
    // When the edge leaves, the body is dropped and the connection closes, which makes the engine stop.
    let held = (connection, tokens, in_use);
    if shortens_ids {
        head.headers.remove(CONTENT_LENGTH);
        return Response::from_parts(head, holding(Shortened::new(body), held));
    }
    Response::from_parts(head, holding(body, held))
}

/// A body that keeps `held` until it is dropped.
fn holding(
    body: impl hyper::body::Body<Data = Bytes, Error = hyper::Error> + Send + 'static,
    held: impl Send + 'static,
) -> Body {
    let body = body.map_frame(move |frame| {
        let _ = &held;
        frame
    });
    body.boxed_unsync()
}

/// A connection for each request: on loopback that takes microseconds, and none can have been closed while idle.
async fn connect<B>(
    address: SocketAddr,
) -> std::io::Result<(http1::SendRequest<B>, http1::Connection<TokioIo<TcpStream>, B>)>
where
    B: hyper::body::Body<Data: Send, Error: Into<Box<dyn std::error::Error + Send + Sync>>> + 'static,
{
    let stream = tokio::time::timeout(CONNECT_MAX, TcpStream::connect(address)).await??;
    stream.set_nodelay(true)?;
    http1::handshake(TokioIo::new(stream)).await.map_err(std::io::Error::other)
}

fn only(headers: &HeaderMap, names: &[&str]) -> HeaderMap {
    let kept = headers.iter().filter(|(name, _)| names.contains(&name.as_str()));
    kept.map(|(name, value)| (name.clone(), value.clone())).collect()
}

fn unavailable(condition: Condition, detail: &str) -> Response<Body> {
    let mut response = text(StatusCode::SERVICE_UNAVAILABLE, detail);
    response.headers_mut().insert(header::CONDITION, HeaderValue::from_static(condition.as_str()));
    response
}

fn text(status: StatusCode, text: &str) -> Response<Body> {
    let mut response =
        Response::new(Full::from(text.to_owned()).map_err(|never| match never {}).boxed_unsync());
    *response.status_mut() = status;
    response
}

const TO_SERVER: [&str; 4] = ["content-type", "authorization", "x-request-id", "traceparent"];
const TO_EDGE: [&str; 5] =
    ["content-type", "content-length", "content-disposition", "retry-after", "retry-after-ms"];
/// Loopback connects at once unless the engine hangs and its backlog is full.
const CONNECT_MAX: Duration = Duration::from_secs(1);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_that_change_an_engine_are_not_passed_on() {
        assert!(is_allowed(&Method::POST, "/v1/embeddings") && is_allowed(&Method::GET, "/metrics"));
        for path in
            ["", "/sleep", "/v1/load_lora_adapter", "/slots/0", "/v1/models", "/v1/completions/../../sleep"]
        {
            assert!(!is_allowed(&Method::POST, path), "{path}");
        }
    }
}
