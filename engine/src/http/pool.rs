//! Answers requests for embeddings, classes and ranks.
//!
//! A request gives the step loop one chunk of its inputs at a time, and then queues again. So a query waits for one
//! step of each large request, and not for all of their inputs.

mod inputs;
mod request;
mod response;

use super::refusal::Refusal;
use super::served::{Pooler, Served};
use crate::encode::fitting;
use crate::metrics::{Metrics, Outcome};
use crate::model::encoder::Token;
use crate::queue::{Output, Permit};
use axum::extract::Request;
use axum::response::{IntoResponse, Response};
use openai::FinishReason;
use request::Asked;
use response::Facts;
use std::sync::Arc;
use std::time::Instant;
use types::header;

/// Counts a request as cancelled if it is dropped before its end.
struct Unfinished<'a>(&'a Metrics);

pub async fn answer(served: &Arc<Served>, request: Request) -> Result<Response, Refusal> {
    let (parts, body) = request.into_parts();
    let head = super::request::head(&parts.headers, false)?;
    let permit = served.queue.enter()?;
    let body = super::receive(body).await?;
    let (model, tenant) = (Arc::clone(served), head.tenant.clone());
    let read = move || request::read(&model, pooler(&model), parts.uri.path(), tenant.as_deref(), &body);
    // Tokenising and printing thousands of inputs takes long, and must not block other requests.
    let (asked, texts) = tokio::task::spawn_blocking(read).await.map_err(|_| Refusal::Lost)??;
    let (arrived, tokens) = (Instant::now(), texts.iter().map(Vec::len).sum());
    let unfinished = Unfinished(&served.metrics);
    let outputs = compute(served, &permit, &asked, texts).await;
    std::mem::forget(unfinished);
    let outputs = outputs?;
    let cached = outputs.iter().map(|output| output.cached_tokens).sum();
    served.metrics.first_token(arrived.elapsed().as_secs_f64(), tokens, cached);
    served.metrics.ended(Outcome::Finished(FinishReason::Stop));
    let facts = Facts { id: head.request_id, created: head.created, tokens, cached_tokens: cached };
    let rows = outputs.into_iter().map(|output| output.numbers).collect();
    let model = Arc::clone(served);
    let write = move || response::write(&pooler(&model).head, &asked, &facts, rows);
    let response = tokio::task::spawn_blocking(write).await.map_err(|_| Refusal::GivenUp)?;
    drop(permit);
    let internal =
        [(header::PROMPT_TOKENS, tokens.to_string()), (header::LOAD, served.queue.load_frame().to_string())];
    Ok((internal, response).into_response())
}

async fn compute(
    served: &Served,
    permit: &Permit,
    asked: &Asked,
    mut texts: Vec<Vec<Token>>,
) -> Result<Vec<Output>, Refusal> {
    let mut outputs = Vec::with_capacity(texts.len());
    while !texts.is_empty() {
        let count = fitting(texts.iter().map(Vec::len), pooler(served).prefill_chunk);
        outputs.extend(served.queue.pool(permit, texts.drain(..count).collect(), asked.salt).await?);
    }
    if !outputs.iter().flat_map(|output| &output.numbers).all(|number| number.is_finite()) {
        tracing::error!("the model has computed NaN or infinity; its request fails");
        return Err(Refusal::Lost);
    }
    Ok(outputs)
}

fn pooler(served: &Served) -> &Pooler {
    served.pooler.as_ref().expect("only a model with a head has these routes")
}

impl Drop for Unfinished<'_> {
    fn drop(&mut self) {
        self.0.ended(Outcome::Cancelled);
    }
}
