//! Writes embeddings, classes and ranks in the form that their request has chosen.
//!
//! Numbers are never `Value`s, which would print them with the digits of an f64.

use super::request::{Asked, Form};
use crate::http::json;
use crate::model::head::{Activation, Head};
use axum::response::Response;
use serde::Serialize;
use serde_json::{Value, json};
use types::RequestId;

/// What a response says besides its results.
pub struct Facts {
    pub id: RequestId,
    pub created: u64,
    pub tokens: usize,
    pub cached_tokens: usize,
}

#[derive(Serialize)]
struct Whole<T> {
    #[serde(flatten)]
    about: Value,
    #[serde(flatten)]
    results: Results<T>,
    usage: Value,
}

#[derive(Serialize)]
#[serde(rename_all = "lowercase")]
enum Results<T> {
    Data(T),
    #[serde(rename = "results")]
    Ranks(T),
    Embeddings(T),
}

#[derive(Serialize)]
struct Embedding {
    object: &'static str,
    index: usize,
    embedding: Vector,
}

#[derive(Serialize)]
#[serde(untagged)]
enum Vector {
    Floats(Vec<f32>),
    Base64(String),
}

#[derive(Serialize)]
struct CohereEmbeddings {
    #[serde(skip_serializing_if = "Option::is_none")]
    base64: Option<Vec<String>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    float: Option<Vec<Vec<f32>>>,
}

#[derive(Serialize)]
struct Class<'a> {
    index: usize,
    label: &'a str,
    probs: Vec<f32>,
    num_classes: usize,
}

#[derive(Serialize)]
struct TeiClass<'a> {
    score: f32,
    label: &'a str,
}

#[derive(Serialize)]
struct Rank {
    index: usize,
    #[serde(skip_serializing_if = "Option::is_none")]
    document: Option<Value>,
    relevance_score: f32,
}

#[derive(Serialize)]
struct TeiRank<'a> {
    index: usize,
    #[serde(skip_serializing_if = "Option::is_none")]
    text: Option<&'a String>,
    score: f32,
}

/// `rows` has what the model has computed for each input.
pub fn write(head: &Head, asked: &Asked, facts: &Facts, rows: Vec<Vec<f32>>) -> Response {
    let (names, activation, is_normalized) = match head {
        Head::Embedding { is_normalized, .. } => (&[][..], Activation::Identity, *is_normalized),
        Head::Labels { names, activation } => (&names[..], *activation, false),
        Head::Verdict { activation, .. } => (&[][..], *activation, false),
    };
    let is_tei = matches!(asked.form, Form::TeiClasses { .. } | Form::TeiRanks { .. });
    let activation = match activation {
        _ if asked.use_activation == Some(false) => Activation::Identity,
        // TEI returns logits only on request.
        Activation::Identity if is_tei && names.len() <= 1 => Activation::Sigmoid,
        own => own,
    };
    let is_normalized = asked.use_activation.unwrap_or(is_normalized);
    let Facts { id, created, tokens, .. } = facts;
    let model = &asked.model;
    match asked.form {
        Form::Embeddings { dimensions, is_base64 } => {
            let entry = |(index, vector): (usize, Vec<f32>)| {
                let embedding =
                    if is_base64 { Vector::Base64(base64(&vector)) } else { Vector::Floats(vector) };
                Embedding { object: "embedding", index, embedding }
            };
            let data: Vec<_> =
                vectors(rows, dimensions, is_normalized).into_iter().enumerate().map(entry).collect();
            facts.around(json!({"object": "list", "model": model}), Results::Data(data))
        }
        Form::CohereEmbeddings { dimensions, has_floats, has_base64 } => {
            let vectors = vectors(rows, dimensions, is_normalized);
            let base64 = has_base64.then(|| vectors.iter().map(|vector| base64(vector)).collect());
            let about = json!({
                "id": format!("embed-{id}"), "model": model, "response_type": "embeddings_by_type",
                "meta": {"billed_units": {"input_tokens": tokens}},
            });
            facts.around(
                about,
                Results::Embeddings(CohereEmbeddings { base64, float: has_floats.then_some(vectors) }),
            )
        }
        Form::TeiEmbeddings { dimensions } => json(&vectors(rows, dimensions, is_normalized)),
        Form::Classes => {
            let entry = |(index, mut probs): (usize, Vec<f32>)| {
                let label = &names[best_first(&probs)[0]];
                activation.apply(&mut probs);
                Class { index, label, num_classes: probs.len(), probs }
            };
            let about =
                json!({"id": format!("classify-{id}"), "object": "list", "created": created, "model": model});
            facts.around(about, Results::Data(Vec::from_iter(rows.into_iter().enumerate().map(entry))))
        }
        Form::TeiClasses { is_batch } => {
            let classes = |mut scores: Vec<f32>| {
                let order = best_first(&scores);
                activation.apply(&mut scores);
                Vec::from_iter(order.into_iter().map(|at| TeiClass { score: scores[at], label: &names[at] }))
            };
            let all: Vec<_> = rows.into_iter().map(classes).collect();
            if is_batch { json(&all) } else { json(&all[0]) }
        }
        Form::Ranks { top_n, ref documents } => {
            let entry = |(index, relevance_score): (usize, f32)| {
                let document = documents.get(index).map(|text| json!({"text": text}));
                Rank { index, document, relevance_score }
            };
            let ranks: Vec<_> = ranked(&rows.concat(), activation).take(top_n).map(entry).collect();
            facts.around(json!({"id": format!("rerank-{id}"), "model": model}), Results::Ranks(ranks))
        }
        Form::TeiRanks { ref documents } => {
            let entry = |(index, score)| TeiRank { index, text: documents.get(index), score };
            json(&Vec::from_iter(ranked(&rows.concat(), activation).map(entry)))
        }
    }
}

impl Facts {
    fn around(&self, about: Value, results: Results<impl Serialize>) -> Response {
        let mut usage = json!({"prompt_tokens": self.tokens, "total_tokens": self.tokens});
        if self.cached_tokens > 0 {
            usage["prompt_tokens_details"] = json!({"cached_tokens": self.cached_tokens});
        }
        json(&Whole { about, results, usage })
    }
}

fn vectors(mut rows: Vec<Vec<f32>>, dimensions: usize, is_normalized: bool) -> Vec<Vec<f32>> {
    for vector in &mut rows {
        vector.truncate(dimensions);
        if is_normalized {
            let length = vector.iter().map(|x| f64::from(*x) * f64::from(*x)).sum::<f64>().sqrt().max(1e-12);
            for x in vector {
                *x = (f64::from(*x) / length) as f32;
            }
        }
    }
    rows
}

fn base64(vector: &[f32]) -> String {
    data_encoding::BASE64.encode(&Vec::from_iter(vector.iter().flat_map(|number| number.to_le_bytes())))
}

/// The index and the score of each document.
fn ranked(logits: &[f32], activation: Activation) -> impl Iterator<Item = (usize, f32)> {
    best_first(logits).into_iter().map(move |index| {
        let mut score = [logits[index]];
        activation.apply(&mut score);
        (index, score[0])
    })
}

/// By logits, since high scores all round to 1. Equal ones keep their order.
fn best_first(logits: &[f32]) -> Vec<usize> {
    let mut order: Vec<usize> = (0..logits.len()).collect();
    order.sort_by(|a, b| logits[*b].total_cmp(&logits[*a]));
    order
}
