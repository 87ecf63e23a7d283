//! Compares the embeddings of two versions. An index that holds both kinds is spoilt, and no request fails to show it.

use serde::Deserialize;
use serde_json::json;
use types::ModelName;

pub const PATH: &str = "/v1/embeddings";

/// The body that both versions get.
pub fn request(model: &ModelName) -> String {
    json!({"model": model, "input": TEXTS}).to_string()
}

/// Versions may also differ in where they cut a text off, and in their prompts for queries and passages. Not every
/// model takes a text of some 3,000 tokens, or an `input_type`.
pub fn optional_requests(model: &ModelName) -> [String; 3] {
    let entries = (1..=250).map(|day| format!("On day {day} the wind was {} knots. ", day * 7 % 40));
    let long = json!({"model": model, "input": String::from_iter(entries)});
    let typed = |input_type| json!({"model": model, "input": TEXTS[0], "input_type": input_type});
    [long, typed("query"), typed("passage")].map(|body| body.to_string())
}

/// Whether two responses to one of these have the same vectors, but for the noise of rounding.
pub fn agree(old: &[u8], new: &[u8]) -> bool {
    let is_near = |(old, new): (&Item, &Item)| {
        let (old, new) = (&old.embedding, &new.embedding);
        let distance: f64 = old.iter().zip(new).map(|(old, new)| (old - new).powi(2)).sum();
        old.len() == new.len()
            && distance <= DISTANCE_MAX.powi(2) * old.iter().map(|old| old * old).sum::<f64>()
    };
    match [old, new].map(serde_json::from_slice::<Response>) {
        [Ok(old), Ok(new)] => old.data.len() == new.data.len() && old.data.iter().zip(&new.data).all(is_near),
        _ => false,
    }
}

#[derive(Deserialize)]
struct Response {
    data: Vec<Item>,
}

#[derive(Deserialize)]
struct Item {
    embedding: Vec<f64>,
}

const TEXTS: [&str; 3] =
    ["The tide turns at noon.", "Wo ist der nächste Bahnhof?", "fn area(side: u32) -> u32 { side * side }"];
/// Relative to a vector's length. That is a cosine of 0.995; other kernels and batch sizes stay well within it.
const DISTANCE_MAX: f64 = 0.1;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn vectors_agree_only_in_length_direction_and_norm() {
        let response = |vector: &[f64]| json!({"data": [{"embedding": vector}]}).to_string();
        let agrees = |new: &[f64]| agree(response(&[0.6, 0.8]).as_bytes(), response(new).as_bytes());
        assert!(agrees(&[0.6, 0.8]) && agrees(&[0.61, 0.79]));
        assert!(!agrees(&[0.8, 0.6]) && !agrees(&[1.2, 1.6]) && !agrees(&[0.6, 0.8, 0.0]) && !agrees(&[]));
        assert!(!agree(response(&[0.6]).as_bytes(), b"Not Found"));
    }
}
