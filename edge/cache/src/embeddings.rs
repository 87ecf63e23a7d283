//! Embeddings, of which each input has an entry of its own.

use crate::{Key, Scope};
use openai::Outline;
use openai::outline::FIELDS_MAX;
use serde_json::value::RawValue;
use serde_json::{Map, Value, json};
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

/// The inputs of a request.
#[derive(Debug)]
pub struct Inputs {
    /// Where the body has the value of `input`, and each of its items.
    list: Range<usize>,
    items: Vec<Range<usize>>,
    pub keys: Vec<Key>,
    /// The key of all of them together.
    pub key: Key,
}

#[derive(Debug, PartialEq, Eq)]
pub struct Vector {
    /// `embedding` and whatever else the server says about this input, as fields with a comma before each.
    json: Box<str>,
    /// The count of its numbers, or of the characters of their Base64. Vectors that differ in this must not be joined.
    pub length: usize,
    /// Its share of the tokens of its request, by its length. Servers count only the sum.
    pub tokens: u64,
    /// The other fields of its response, each with a comma after it.
    head: Arc<str>,
}

impl Inputs {
    /// `body` is valid JSON. Returns `None` unless it has one `input` with something in it.
    pub fn read(mut scope: Scope, body: &[u8]) -> Option<Self> {
        let fields = Some(Outline::from_body(body).fields).filter(|fields| fields.len() <= FIELDS_MAX)?;
        // Some servers ignore the case of names.
        let (inputs, others): (Vec<_>, _) =
            fields.iter().partition(|it| it.name(body).eq_ignore_ascii_case(b"input"));
        let [input] = inputs[..] else { return None };
        for field in others {
            scope.add(&field.name(body));
            scope.add(&body[field.value.clone()]);
        }
        scope.add(&input.name(body));
        let list = input.value.clone();
        let items = match body[list.clone()] {
            [b'"', ..] => vec![list.clone()],
            // The token ids of one text.
            [b'[', ref inside @ ..] if inside.trim_ascii_start().first()?.is_ascii_digit() => {
                vec![list.clone()]
            }
            _ => {
                let items: Vec<&RawValue> = serde_json::from_slice(&body[list.clone()]).ok()?;
                let place = |item: &&RawValue| {
                    let start = item.get().as_ptr().addr() - body.as_ptr().addr();
                    // The parts of one message are objects, and have one vector together.
                    item.get().starts_with(['"', '[']).then(|| start..start + item.get().len())
                };
                (1..=INPUTS_MAX)
                    .contains(&items.len())
                    .then(|| items.iter().map(place).collect::<Option<_>>())??
            }
        };
        let others = scope.key();
        let keys = Vec::from_iter(
            items.iter().map(|item| Key::from(blake3::keyed_hash(&others, &body[item.clone()]))),
        );
        Some(Self { list, items, key: blake3::hash(keys.as_flattened()).into(), keys })
    }

    /// The request for the inputs at these places.
    pub fn request_for(&self, body: &[u8], places: &[usize]) -> Vec<u8> {
        let items = Vec::from_iter(places.iter().map(|at| &body[self.items[*at].clone()]));
        [&body[..self.list.start], b"[", &items.join(&b','), b"]", &body[self.list.end..]].concat()
    }

    /// Takes the response to that request apart. `None` unless it has exactly one vector for each input.
    pub fn split(&self, places: &[usize], response: &[u8], tokens: u64) -> Option<Vec<Vector>> {
        let fields = Outline::from_body(response).fields;
        let value = |name: &[u8]| {
            Some(&response[fields.iter().find(|it| *it.name(response) == *name)?.value.clone()])
        };
        let items: Vec<BTreeMap<String, &RawValue>> = serde_json::from_slice(value(b"data")?).ok()?;
        let mut items: Vec<_> = items.into_iter().map(numbered).collect::<Option<_>>()?;
        items.sort_by_key(|item| item.index);
        // Some servers leave the numbers out or make them all 0, and their clients go by the order.
        let is_in_order = items.iter().enumerate().all(|(at, item)| item.index == at)
            || items.iter().all(|item| item.index == 0);
        (items.len() == places.len() && is_in_order).then_some(())?;
        let model: Value =
            value(b"model").and_then(|json| serde_json::from_slice(json).ok()).unwrap_or_default();
        let head: Arc<str> = format!(r#""object":"list","model":{model},"#).into();
        let mut left = (tokens, places.iter().map(|at| self.items[*at].len() as u64).sum::<u64>());
        let vector = |(Numbered { json, length, .. }, at): (Numbered, &usize)| {
            let bytes = self.items[*at].len() as u64;
            let tokens = left.0.saturating_mul(bytes) / left.1;
            left = (left.0 - tokens, left.1 - bytes);
            Vector { json, length, tokens, head: head.clone() }
        };
        Some(items.into_iter().zip(places).map(vector).collect())
    }
}

impl Vector {
    pub fn bytes(&self) -> usize {
        self.json.len()
    }
}

/// The response with these vectors, of which there is at least one.
pub fn response(vectors: &[&Vector]) -> String {
    let tokens = vectors.iter().map(|vector| vector.tokens).fold(0, u64::saturating_add);
    let usage =
        Map::from_iter(["prompt_tokens", "total_tokens"].map(|name| (name.to_owned(), json!(tokens))));
    let mut json =
        String::with_capacity(vectors.iter().map(|vector| vector.bytes() + 64).sum::<usize>() + 256);
    json.extend(["{", vectors.first().map_or("", |vector| &vector.head), r#""data":["#]);
    for (at, vector) in vectors.iter().enumerate() {
        let comma = if at > 0 { "," } else { "" };
        json.extend([comma, r#"{"object":"embedding","index":"#, &at.to_string(), &vector.json, "}"]);
    }
    json + &format!(r#"],"usage":{}}}"#, Value::Object(usage))
}

/// An item of a response.
struct Numbered {
    index: usize,
    /// Its other fields.
    json: Box<str>,
    length: usize,
}

/// `None` unless it has a list of numbers or a text in Base64.
fn numbered(mut item: BTreeMap<String, &RawValue>) -> Option<Numbered> {
    let embedding = item.get("embedding")?.get();
    let length = match embedding.as_bytes() {
        // A list of lists has a vector for each token, and each input has another number of those.
        [b'[', inside @ .., b']'] if !inside.is_empty() => {
            let first = inside.split(|byte| *byte == b']').next()?;
            first.iter().filter(|byte| **byte == b',').count() + 1
        }
        // Some servers escape each slash.
        [b'"', inside @ .., b'"'] if !inside.is_empty() => {
            inside.iter().filter(|byte| **byte != b'\\').count()
        }
        _ => return None,
    };
    let index = item.remove("index").map_or(Some(0), |index| index.get().parse().ok())?;
    item.remove("object");
    let json = item.iter().map(|(name, value)| format!(",{}:{value}", json!(name))).collect();
    Some(Numbered { index, json, length })
}

/// OpenAI accepts 2,048.
const INPUTS_MAX: usize = 16_384;
