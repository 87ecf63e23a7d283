//! Holds a request to the default and the largest `max_tokens` of its model.

use crate::json::Object;
use openai::Endpoint;

/// The settings of a model.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct OutputBounds {
    pub default: Option<u64>,
    pub largest: Option<u64>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("it is not UTF-8, or has too many fields")]
pub struct Unbounded;

impl OutputBounds {
    /// These bounds, with the other's in place of those that are absent.
    #[must_use]
    pub fn or(self, other: Self) -> Self {
        Self { default: self.default.or(other.default), largest: self.largest.or(other.largest) }
    }

    /// The body with limits that keep to these bounds; `None` if it needs no change.
    pub fn apply(self, body: &[u8], endpoint: Endpoint) -> Result<Option<Vec<u8>>, Unbounded> {
        let mut body: Object<'_> = serde_json::from_slice(body).map_err(|_| Unbounded)?;
        let mut is_changed = false;
        if let Some(largest) = self.largest {
            for name in LIMITS {
                // To llama.cpp, a negative number means no limit.
                if body.is_set(name) && body.get::<u64>(name).is_none_or(|limit| limit > largest) {
                    body.set(name, largest);
                    is_changed = true;
                }
            }
        }
        // Only llama.cpp reads `n_predict`, so it does not count as a limit here.
        let has_limit =
            body.is_set("max_tokens") || endpoint == Endpoint::Chat && body.is_set("max_completion_tokens");
        // That scores a prompt. Any other 0 is replaced, because some servers take it for no limit.
        let only_echoes = endpoint == Endpoint::Completions
            && body.is_set("echo")
            && body.get::<u64>("max_tokens") == Some(0);
        if !has_limit
            && !only_echoes
            && let Some(default) = self.default_for(&body, endpoint)
        {
            body.set("max_tokens", default);
            is_changed = true;
        }
        Ok(is_changed.then(|| body.to_json().into_bytes()))
    }

    fn default_for(self, body: &Object<'_>, endpoint: Endpoint) -> Option<u64> {
        let largest = self.largest.map(|largest| match endpoint {
            Endpoint::Chat => largest,
            Endpoint::Completions => largest.min(COMPLETION_TOKENS),
        });
        // Engines reject a `min_tokens` above the limit.
        let least = body.get::<u64>("min_tokens").unwrap_or(0);
        Some(self.default.or(largest)?.max(least).min(self.largest.unwrap_or(u64::MAX)))
    }
}

/// All fields that some server reads as the limit, and the one that must not exceed it.
const LIMITS: [&str; 4] = ["max_completion_tokens", "max_tokens", "n_predict", "min_tokens"];
/// The length of a completion without a limit, in OpenAI's API.
const COMPLETION_TOKENS: u64 = 16;

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    fn applied(
        default: Option<u64>,
        largest: Option<u64>,
        endpoint: Endpoint,
        body: &Value,
    ) -> Option<Value> {
        let edited = OutputBounds { default, largest }.apply(body.to_string().as_bytes(), endpoint).unwrap();
        edited.map(|body| serde_json::from_slice(&body).unwrap())
    }

    #[test]
    fn no_spelling_of_a_limit_exceeds_the_largest() {
        for (body, expected) in [
            (json!({}), Some(json!({"max_tokens": 50}))),
            (json!({"max_tokens": null}), Some(json!({"max_tokens": 50}))),
            (json!({"max_tokens": 100}), None),
            (json!({"max_tokens": 101}), Some(json!({"max_tokens": 100}))),
            (json!({"max_completion_tokens": 7}), None),
            (
                json!({"max_completion_tokens": 7, "max_tokens": 900}),
                Some(json!({"max_completion_tokens": 7, "max_tokens": 100})),
            ),
            (json!({"n_predict": -1}), Some(json!({"n_predict": 100, "max_tokens": 50}))),
            (json!({"min_tokens": 70}), Some(json!({"min_tokens": 70, "max_tokens": 70}))),
            (json!({"min_tokens": 900}), Some(json!({"min_tokens": 100, "max_tokens": 100}))),
        ] {
            assert_eq!(applied(Some(50), Some(100), Endpoint::Chat, &body), expected, "{body}");
        }
    }

    #[test]
    fn the_largest_limit_lengthens_no_completion() {
        let limit = |endpoint| applied(None, Some(100), endpoint, &json!({})).unwrap()["max_tokens"].clone();
        assert_eq!([limit(Endpoint::Chat), limit(Endpoint::Completions)], [100, 16]);
    }

    #[test]
    fn scoring_a_prompt_generates_nothing() {
        let scored = json!({"max_tokens": 0, "echo": true});
        assert_eq!(applied(Some(50), Some(100), Endpoint::Completions, &scored), None);
    }

    #[test]
    fn an_adapter_keeps_to_the_largest_limit_of_its_base() {
        let base = OutputBounds { default: Some(5), largest: Some(10) };
        let OutputBounds { default, largest } = OutputBounds { default: Some(60), largest: None }.or(base);
        assert_eq!(applied(default, largest, Endpoint::Chat, &json!({})), Some(json!({"max_tokens": 10})));
    }

    #[test]
    fn a_body_that_cannot_be_edited_does_not_pass() {
        let bounds = OutputBounds { default: None, largest: Some(1) };
        assert_eq!(bounds.apply(b"{\"user\": \"\xff\"}", Endpoint::Chat), Err(Unbounded));
    }
}
