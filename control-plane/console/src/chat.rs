//! Tries a model. The console is a client like any other: the request needs an API key, and is limited, billed and kept
//! to its tenant's regions. Key, prompt and response only pass through.

use crate::login::Visitor;
use crate::pages::READ_TIMEOUT;
use crate::{Console, Endpoint};
use axum::body::Body;
use axum::extract::{Form, State};
use axum::response::{IntoResponse, Response};
use futures_util::StreamExt;
use http::StatusCode;
use http::header::CONTENT_TYPE;
use minijinja::context;
use operator::hosts::Hosts;
use operator::resources::all;
use outbound::{Proxies, Trust};
use serde::Deserialize;
use serde_json::json;
use std::error::Error;
use std::sync::Arc;
use std::time::Duration;
use types::error::chain;
use types::intent::Model;

#[derive(Deserialize)]
pub(crate) struct Question {
    model: String,
    prompt: String,
    #[serde(default)]
    key: String,
}

pub(crate) async fn show(State(console): State<Arc<Console>>, visitor: Visitor) -> Response {
    let (layout, endpoint) =
        tokio::join!(console.cluster_cache.layout(FIRST_READ_TIMEOUT), endpoint(&console));
    let models = layout.value().into_iter().flat_map(all::<Model>).map(|(model, _)| model.name.to_string());
    let content = context! {
        models => Vec::from_iter(models),
        has_key => endpoint.as_ref().is_some_and(|it| it.key.is_some()),
        url => endpoint.map(|it| it.url),
        tokens => TOKENS_MAX,
    };
    console.page("try.html", &visitor, &[], content)
}

/// Passes on the edge's stream, or its error.
pub(crate) async fn send(
    State(console): State<Arc<Console>>,
    _: Visitor,
    Form(question): Form<Question>,
) -> Response {
    let failure = |status: StatusCode, message: String| {
        (status, json!({ "error": { "message": message } }).to_string()).into_response()
    };
    let Ok(permit) = console.chats.clone().try_acquire_owned() else {
        return failure(
            StatusCode::TOO_MANY_REQUESTS,
            format!("{CONCURRENT_MAX} requests are running already"),
        );
    };
    let Some(endpoint) = endpoint(&console).await else {
        return failure(StatusCode::SERVICE_UNAVAILABLE, "no edge is known".to_owned());
    };
    if !question.key.trim().bytes().all(|byte| byte.is_ascii_graphic()) {
        return failure(StatusCode::BAD_REQUEST, "an API key is one word that begins with rk_".to_owned());
    }
    match ask(&endpoint, &question).await {
        Ok(response) => {
            let id =
                response.headers().get("x-request-id").and_then(|id| id.to_str().ok()).unwrap_or_default();
            let (status, id) = (response.status(), [("x-request-id", id.to_owned())]);
            let body = response.bytes_stream().inspect(move |_| {
                let _held_to_the_end = &permit;
            });
            (status, id, [(CONTENT_TYPE, "text/plain; charset=utf-8")], Body::from_stream(body))
                .into_response()
        }
        Err(error) => {
            failure(StatusCode::BAD_GATEWAY, format!("cannot reach {}: {}", endpoint.url, chain(&*error)))
        }
    }
}

async fn endpoint(console: &Console) -> Option<Endpoint> {
    match console.site.endpoint(&Hosts::default()) {
        Some(fixed) => Some(fixed),
        None => console.site.endpoint(&console.cluster_cache.status(FIRST_READ_TIMEOUT).await.value()?.hosts),
    }
}

async fn ask(
    endpoint: &Endpoint,
    question: &Question,
) -> Result<reqwest::Response, Box<dyn Error + Send + Sync>> {
    let mut proxies = Proxies::from_env();
    proxies.bypass(&endpoint.url);
    let mut client = outbound::client(&proxies)?.connect_timeout(CONNECT_MAX).timeout(RESPONSE_MAX);
    if let Some(authority) = &endpoint.authority {
        client = client.tls_backend_preconfigured(Trust::SystemAndPem(authority).load()?);
    }
    let key = Some(question.key.trim()).filter(|key| !key.is_empty()).or(endpoint.key.as_deref());
    let chat = json!({
        "model": question.model.trim(),
        "messages": [{ "role": "user", "content": question.prompt }],
        "max_tokens": TOKENS_MAX,
        "stream": true,
        "stream_options": { "include_usage": true },
    });
    let request = client.build()?.post(format!("{}/chat/completions", endpoint.url.trim_end_matches('/')));
    let request = request.bearer_auth(key.unwrap_or_default()).header(CONTENT_TYPE, "application/json");
    Ok(request.body(chat.to_string()).send().await?)
}

/// A voter has better things to do than to carry streams.
pub(crate) const CONCURRENT_MAX: usize = 4;
const TOKENS_MAX: u32 = 256;
/// This page does not update itself, so it waits longer than others.
const FIRST_READ_TIMEOUT: Duration = READ_TIMEOUT.saturating_mul(4);
const CONNECT_MAX: Duration = Duration::from_secs(5);
const RESPONSE_MAX: Duration = Duration::from_secs(120);
