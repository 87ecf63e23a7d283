//! The engine's server: the OpenAI endpoints, the internal stream, health, load and metrics.

mod chat;
mod logprobs;
mod pool;
mod refusal;
mod request;
mod response;
mod served;

use axum::Router;
use axum::body::Body;
use axum::extract::rejection::PathRejection;
use axum::extract::{Path, Request, State};
use axum::http::{HeaderName, StatusCode, header};
use axum::response::{AppendHeaders, IntoResponse, Response};
use axum::routing::{get, post};
use axum::serve::ListenerExt;
use futures_util::StreamExt;
use openai::Endpoint;
use openai::models::{Model, ModelList};
use refusal::Refusal;
use request::Target;
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio_util::sync::CancellationToken;
use types::{LoadState, header as internal};

pub use served::{Pooler, Served};

/// Serves until `stop`, and then until the last response is complete.
pub async fn serve(
    listener: tokio::net::TcpListener,
    served: Arc<Served>,
    stop: CancellationToken,
) -> io::Result<()> {
    // Each token is a small write, which must not wait for the acknowledgement of the previous one.
    let listener = listener.tap_io(|connection| {
        let _ = connection.set_nodelay(true);
    });
    axum::serve(listener, router(served)).with_graceful_shutdown(stop.cancelled_owned()).await
}

fn router(served: Arc<Served>) -> Router {
    let pooled = served.pooler.iter().flat_map(|pooler| pooler.head.paths());
    pooled
        .fold(Router::new(), |router, path| router.route(path, post(pool)))
        .route(Endpoint::Chat.path(), post(chat))
        .route(Endpoint::Completions.path(), post(completions))
        .route(internal::RESUME_PATH, post(resume))
        .route("/v1/models", get(models))
        .route("/v1/models/{*name}", get(model))
        .route("/rhumb/v1/load", get(load))
        .route("/livez", get(livez))
        .route("/readyz", get(readyz))
        .route("/metrics", get(metrics))
        .fallback(no_such_path)
        .method_not_allowed_fallback(|| async { Refusal::NoSuchMethod })
        .with_state(served)
}

async fn chat(served: State<Arc<Served>>, request: Request) -> Response {
    generate(served, Target::Begin(Endpoint::Chat), request).await
}

async fn completions(served: State<Arc<Served>>, request: Request) -> Response {
    generate(served, Target::Begin(Endpoint::Completions), request).await
}

async fn resume(served: State<Arc<Served>>, request: Request) -> Response {
    generate(served, Target::Resume, request).await
}

async fn generate(State(served): State<Arc<Served>>, target: Target, request: Request) -> Response {
    answer(&served, target, request).await.unwrap_or_else(|refusal| refuse(&served, &refusal))
}

async fn pool(State(served): State<Arc<Served>>, request: Request) -> Response {
    pool::answer(&served, request).await.unwrap_or_else(|refusal| refuse(&served, &refusal))
}

fn refuse(served: &Served, refusal: &Refusal) -> Response {
    if let Some(outcome) = refusal.outcome() {
        served.metrics.ended(outcome);
    }
    refusal.to_response(served.replica.as_ref())
}

/// The way of one request through the engine.
async fn answer(served: &Arc<Served>, target: Target, request: Request) -> Result<Response, Refusal> {
    let (parts, body) = request.into_parts();
    let head = request::head(&parts.headers, target == Target::Resume)?;
    let permit = served.queue.enter()?;
    let body = receive(body).await?;
    if let Some(pooler) = served.pooler.as_ref().filter(|_| !served.chats) {
        return Err(Refusal::NoText { path: pooler.head.paths()[0] });
    }
    let (model, checked) = (Arc::clone(served), head.clone());
    // Rendering and tokenising a long prompt takes long and must not block other requests.
    let parsed = tokio::task::spawn_blocking(move || request::body(&model, target, &checked, &body));
    let request::Parsed { style, sequence } = parsed.await.map_err(|_| Refusal::Lost)??;
    let writer = response::Writer::new(served, &head, &style, &sequence);
    let events = served.queue.submit(permit, sequence).await?;
    if head.annotated || style.stream {
        Ok(response::stream(Arc::clone(served), events, writer))
    } else {
        response::whole(events, writer).await
    }
}

async fn receive(body: Body) -> Result<axum::body::Bytes, Refusal> {
    let read = axum::body::to_bytes(body, BODY_BYTES_MAX);
    match tokio::time::timeout(BODY_TIME_MAX, read).await {
        Err(_) => Err(Refusal::SlowBody),
        Ok(Ok(body)) => Ok(body),
        Ok(Err(error)) => Err(Refusal::unread_body(&error)),
    }
}

/// Reads the whole body first. Agents send requests for all endpoints of the API, and a response before the end of the
/// body would look like a crash to them.
async fn no_such_path(request: Request) -> Refusal {
    let mut body = request.into_body().into_data_stream();
    let drain = async { while let Some(Ok(_)) = body.next().await {} };
    // If this takes too long, only the connection is lost.
    let _ = tokio::time::timeout(BODY_TIME_MAX, drain).await;
    Refusal::NoSuchPath
}

async fn models(State(served): State<Arc<Served>>) -> Response {
    json(&ModelList::new(vec![served.listed()]))
}

/// A name that is not UTF-8 is not a model's either.
async fn model(State(served): State<Arc<Served>>, name: Result<Path<String>, PathRejection>) -> Response {
    match name {
        Ok(Path(name)) if name == served.name.as_str() => json(&served.listed()),
        Ok(_) | Err(_) => Refusal::NoSuchModel.into_response(),
    }
}

async fn load(State(served): State<Arc<Served>>) -> String {
    served.queue.load_frame().to_string()
}

/// With the load, so that an agent needs one request for both.
async fn livez(State(served): State<Arc<Served>>) -> impl IntoResponse {
    let (status, text) = liveness(served.queue.load().stalled_for());
    (status, [(types::header::LOAD, served.queue.load_frame().to_string())], text)
}

/// An engine whose step hangs can still answer probes, so this checks that the step makes progress.
fn liveness(stalled_for: Option<Duration>) -> (StatusCode, &'static str) {
    match stalled_for {
        Some(age) if age > STALL_MAX => (StatusCode::SERVICE_UNAVAILABLE, "the current step hangs\n"),
        _ => (StatusCode::OK, "ok\n"),
    }
}

/// Returns the replica's id, so that an agent does not take another process on the port for its engine.
async fn readyz(State(served): State<Arc<Served>>) -> impl IntoResponse {
    let replica = served
        .replica
        .as_ref()
        .map(|replica| (HeaderName::from_static(internal::REPLICA), replica.to_string()));
    let (status, text) = match served.queue.state() {
        LoadState::Serving => (StatusCode::OK, "ok\n"),
        LoadState::Draining => (StatusCode::SERVICE_UNAVAILABLE, "draining\n"),
        LoadState::Starting => (StatusCode::SERVICE_UNAVAILABLE, "the step loop has ended\n"),
    };
    (status, AppendHeaders(replica), text)
}

async fn metrics(State(served): State<Arc<Served>>) -> impl IntoResponse {
    ([(header::CONTENT_TYPE, "text/plain; version=0.0.4")], served.metrics.page(&served.queue))
}

impl Served {
    /// Without a date, because a model version has none.
    fn listed(&self) -> Model {
        Model::new(self.name.as_str(), 0)
    }
}

fn json(value: &impl serde::Serialize) -> Response {
    let text = serde_json::to_string(value).expect("strings and numbers always serialise");
    ([(header::CONTENT_TYPE, "application/json")], text).into_response()
}

/// The limit of edges, and the line that resumes a stream.
const BODY_BYTES_MAX: usize = (32 << 20) + types::resume::LINE_BYTES_MAX;
/// Edges and agents stream the bodies of slow clients. The edge's own limit of 140 s ends first, so that the client
/// gets the edge's error.
const BODY_TIME_MAX: Duration = Duration::from_secs(150);
/// A step aims at one second for all layers, so no layer that computes takes this long.
const STALL_MAX: Duration = Duration::from_secs(10);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_engine_whose_step_hangs_is_not_alive() {
        assert_eq!(liveness(None).0, StatusCode::OK);
        assert_eq!(liveness(Some(STALL_MAX)).0, StatusCode::OK);
        assert_eq!(liveness(Some(STALL_MAX + Duration::from_millis(1))).0, StatusCode::SERVICE_UNAVAILABLE);
    }
}
