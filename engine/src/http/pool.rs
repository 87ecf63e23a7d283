//! Answers requests for embeddings, classes and ranks, in the forms of OpenAI and vLLM.
//!
//! A request gives the step loop one chunk of its inputs at a time, and then queues again. So a query waits for one
//! step of each large request, and not for all of their inputs.

mod request;

use super::refusal::Refusal;
use super::served::{Pooler, Served};
use crate::encode::fitting;
use crate::metrics::{Metrics, Outcome};
use crate::model::bert::Token;
use crate::model::head::{Activation, Head};
use crate::queue::{Output, Permit};
use axum::extract::Request;
use axum::response::{IntoResponse, Response};
use openai::FinishReason;
use request::{Asked, Form};
use serde::Serialize;
use serde_json::{Value, json};
use std::sync::Arc;
use std::time::Instant;
use types::header;

/// Counts a request as cancelled if it is dropped before its end.
struct Unfinished<'a>(&'a Metrics);

/// A response. Its numbers are no `Value`s, which would print them with the digits of an f64.
#[derive(Serialize)]
struct Whole<'a> {
    #[serde(flatten)]
    about: Value,
    #[serde(flatten)]
    list: List<'a>,
    usage: Value,
}

#[derive(Serialize)]
#[serde(rename_all = "lowercase")]
enum List<'a> {
    Data(Vec<Entry<'a>>),
    Results(Vec<Entry<'a>>),
}

#[derive(Serialize)]
#[serde(untagged)]
enum Entry<'a> {
    Floats {
        object: &'static str,
        index: usize,
        embedding: Vec<f32>,
    },
    Base64 {
        object: &'static str,
        index: usize,
        embedding: String,
    },
    Class {
        index: usize,
        label: &'a str,
        probs: Vec<f32>,
        num_classes: usize,
    },
    Rank {
        index: usize,
        #[serde(skip_serializing_if = "Option::is_none")]
        document: Option<Value>,
        relevance_score: f32,
    },
}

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
    let mut usage = json!({"prompt_tokens": tokens, "total_tokens": tokens});
    if cached > 0 {
        usage["prompt_tokens_details"] = json!({"cached_tokens": cached});
    }
    let model = Arc::clone(served);
    let write = move || {
        let id = head.request_id;
        let about = match asked.form {
            Form::Embeddings { .. } => json!({"object": "list", "model": asked.model}),
            Form::Classes => {
                json!({"id": format!("classify-{id}"), "object": "list", "created": head.created, "model": asked.model})
            }
            Form::Ranks { .. } => json!({"id": format!("rerank-{id}"), "model": asked.model}),
        };
        super::json(&Whole { about, list: list(&pooler(&model).head, asked, outputs), usage })
    };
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

fn list(head: &Head, asked: Asked, outputs: Vec<Output>) -> List<'_> {
    let (names, activation, is_normalized) = match head {
        Head::Embedding { is_normalized, .. } => (&[][..], Activation::Identity, *is_normalized),
        Head::Labels { names, activation } => (&names[..], *activation, false),
        Head::Verdict { activation, .. } => (&[][..], *activation, false),
    };
    let activation = if asked.use_activation == Some(false) { Activation::Identity } else { activation };
    let rows = outputs.into_iter().map(|output| output.numbers).enumerate();
    match asked.form {
        Form::Embeddings { dimensions, is_base64 } => {
            let entry = |(index, mut embedding): (usize, Vec<f32>)| {
                embedding.truncate(dimensions);
                if asked.use_activation.unwrap_or(is_normalized) {
                    normalize(&mut embedding);
                }
                if !is_base64 {
                    return Entry::Floats { object: "embedding", index, embedding };
                }
                let bytes: Vec<u8> = embedding.iter().flat_map(|number| number.to_le_bytes()).collect();
                Entry::Base64 { object: "embedding", index, embedding: data_encoding::BASE64.encode(&bytes) }
            };
            List::Data(rows.map(entry).collect())
        }
        Form::Classes => {
            let entry = |(index, mut probs): (usize, Vec<f32>)| {
                let best = (0..probs.len()).min_by(|a, b| probs[*b].total_cmp(&probs[*a])).unwrap_or(0);
                activation.apply(&mut probs);
                Entry::Class { index, label: &names[best], num_classes: probs.len(), probs }
            };
            List::Data(rows.map(entry).collect())
        }
        Form::Ranks { top_n, documents } => {
            let mut rows: Vec<_> = rows.collect();
            // By logits, since the scores of good documents all round to 1. Equal ones keep their order.
            rows.sort_by(|(_, a), (_, b)| b[0].total_cmp(&a[0]));
            let entry = |(index, mut score): (usize, Vec<f32>)| {
                activation.apply(&mut score);
                let document = documents.get(index).map(|text| json!({"text": text}));
                Entry::Rank { index, document, relevance_score: score[0] }
            };
            List::Results(rows.into_iter().take(top_n).map(entry).collect())
        }
    }
}

fn normalize(vector: &mut [f32]) {
    let length = vector.iter().map(|x| f64::from(*x) * f64::from(*x)).sum::<f64>().sqrt().max(1e-12);
    vector.iter_mut().for_each(|x| *x = (f64::from(*x) / length) as f32);
}

fn pooler(served: &Served) -> &Pooler {
    served.pooler.as_ref().expect("only a model with a head has these routes")
}

impl Drop for Unfinished<'_> {
    fn drop(&mut self) {
        self.0.ended(Outcome::Cancelled);
    }
}
