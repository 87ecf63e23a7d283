//! What an embedder and a reranker are asked, and how their responses are read.

use crate::vector::{Fingerprint, UnitVector};
use serde::Deserialize;
use serde_json::json;

/// A model, with what it expects before each kind of text.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Embedder {
    pub model: String,
    pub query_prefix: String,
    pub document_prefix: String,
}

#[derive(Debug, Clone, PartialEq)]
pub struct Embedded {
    pub fingerprint: Fingerprint,
    /// One for each text, all of the same size.
    pub vectors: Vec<UnitVector>,
}

#[derive(Deserialize)]
struct Indexed<T> {
    index: Option<usize>,
    #[serde(alias = "embedding", alias = "relevance_score")]
    score: T,
}

impl Embedder {
    pub const PATH: &str = "/v1/embeddings";

    pub fn request_for_queries<'a>(&self, texts: impl Iterator<Item = &'a str>) -> Vec<u8> {
        self.request(&self.query_prefix, texts)
    }

    pub fn request_for_documents<'a>(&self, texts: impl Iterator<Item = &'a str>) -> Vec<u8> {
        self.request(&self.document_prefix, texts)
    }

    /// Each request has the sentence of the fingerprint, since the next one may go to another version.
    fn request<'a>(&self, prefix: &str, texts: impl Iterator<Item = &'a str>) -> Vec<u8> {
        let sentence = format!("{}{}", self.document_prefix, Fingerprint::SENTENCE);
        let input = Vec::from_iter(texts.map(|text| format!("{prefix}{text}")).chain([sentence]));
        json!({"model": self.model, "input": input, "encoding_format": "float"}).to_string().into()
    }
}

impl Embedded {
    /// `None` unless the response has a valid vector for each of the `texts`.
    pub fn parse(response: &[u8], texts: usize) -> Option<Self> {
        #[derive(Deserialize)]
        struct Response {
            data: Vec<Indexed<Vec<f32>>>,
        }
        let rows = in_order(serde_json::from_slice::<Response>(response).ok()?.data, texts + 1)?;
        let mut vectors = rows.into_iter().map(UnitVector::new).collect::<Option<Vec<_>>>()?;
        let sentence = vectors.pop()?;
        let is_even = vectors.iter().all(|vector| vector.dimensions() == sentence.dimensions());
        is_even.then(|| Self { fingerprint: sentence.to_fingerprint(), vectors })
    }
}

pub const RERANK_PATH: &str = "/v1/rerank";

/// A reranker reads question and chunk together, so a chunk that an embedder took can be too long for it. Cutting that
/// changes only its score.
pub fn rerank_request(model: &str, query: &str, documents: &[&str], bytes_max: usize) -> Vec<u8> {
    let cut = |text: &str| text[..text.floor_char_boundary(bytes_max)].to_owned();
    let documents = Vec::from_iter(documents.iter().map(|text| cut(text)));
    json!({"model": model, "query": cut(query), "documents": documents}).to_string().into()
}

/// One for each of the `documents`.
pub fn rerank_scores(response: &[u8], documents: usize) -> Option<Vec<f32>> {
    #[derive(Deserialize)]
    struct Response {
        #[serde(alias = "data")]
        results: Vec<Indexed<f32>>,
    }
    in_order(serde_json::from_slice::<Response>(response).ok()?.results, documents)
}

/// Some servers return logits, and some round a probability to just above 1.
pub fn from_0_to_1(scores: Vec<f32>) -> Vec<f32> {
    let are_logits = !scores.iter().all(|score| (-0.001..=1.001).contains(score));
    let scaled = |score: f32| if are_logits { 1.0 / (1.0 + (-score).exp()) } else { score.clamp(0.0, 1.0) };
    scores.into_iter().map(scaled).collect()
}

/// `None` unless each index is there once. Google leaves out an index of zero.
fn in_order<T>(mut rows: Vec<Indexed<T>>, count: usize) -> Option<Vec<T>> {
    if rows.iter().any(|row| row.index.is_some()) {
        rows.sort_by_key(|row| row.index);
        rows.iter().enumerate().all(|(at, row)| row.index.unwrap_or(0) == at).then_some(())?;
    }
    (rows.len() == count).then(|| rows.into_iter().map(|row| row.score).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn vectors_are_taken_by_their_index_and_only_if_all_are_valid() {
        let parse = |rows: &str| Embedded::parse(format!(r#"{{"data":[{rows}]}}"#).as_bytes(), 1);
        let swapped = parse(r#"{"index":1,"embedding":[0,1]},{"embedding":[1,0]}"#).unwrap();
        assert_eq!(swapped.vectors, [UnitVector::new(vec![1.0, 0.0]).unwrap()]);
        for first in ["[null,1]", "[NaN,1]", "[1e99,1]", "[0,0]", "[1]", "\"AAAA\""] {
            assert_eq!(parse(&format!(r#"{{"embedding":{first}}},{{"embedding":[0,1]}}"#)), None, "{first}");
        }
        assert_eq!(parse(r#"{"index":0,"embedding":[1]},{"index":0,"embedding":[1]}"#), None);
        assert_eq!(parse(r#"{"index":0,"embedding":[1]}"#), None);
    }

    #[test]
    fn logits_become_scores() {
        let response = br#"{"results":[{"index":1,"relevance_score":99},{"index":0,"relevance_score":0}]}"#;
        assert_eq!(from_0_to_1(rerank_scores(response, 2).unwrap()), [0.5, 1.0]);
        assert_eq!(from_0_to_1(vec![0.0, 1.000_001]), [0.0, 1.0]);
    }
}
