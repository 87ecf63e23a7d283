//! Values for the fields that a request leaves out. They come from the model's files, and then from its version.

use std::ops::RangeInclusive;

#[derive(Debug, Clone, PartialEq)]
pub struct Defaults {
    pub temperature: f64,
    pub top_p: f64,
    pub top_k: u32,
    pub min_p: f64,
    pub repetition_penalty: f64,
    /// The most tokens of a response.
    pub max_new_tokens: Option<usize>,
    /// The most tokens of a prompt and its response. It only counts without `max_new_tokens`.
    pub max_length: Option<usize>,
    /// Which of the model's prompts precedes a text.
    pub prompt_name: Option<String>,
}

/// Why a value cannot be a default.
#[derive(Debug, thiserror::Error)]
pub enum BadDefault {
    #[error("{name:?} cannot have a default; these can: {}, prompt_name", Defaults::SAMPLING.join(", "))]
    Name { name: String },
    #[error("{name} is {value:?}, but must be {expected}")]
    Value { name: String, value: String, expected: &'static str },
}

/// Those of OpenAI and vLLM.
impl Default for Defaults {
    fn default() -> Self {
        Self {
            temperature: 1.0,
            top_p: 1.0,
            top_k: 0,
            min_p: 0.0,
            repetition_penalty: 1.0,
            max_new_tokens: None,
            max_length: None,
            prompt_name: None,
        }
    }
}

impl Defaults {
    /// These have the same names in requests and in `generation_config.json`.
    pub const SAMPLING: [&str; 5] = ["temperature", "top_p", "top_k", "min_p", "repetition_penalty"];

    /// The ranges are those of requests.
    pub fn set(&mut self, name: &str, value: &str) -> Result<(), BadDefault> {
        let wrong = |expected| BadDefault::Value { name: name.to_owned(), value: shown(value), expected };
        let number = |range: RangeInclusive<f64>, expected| {
            value.parse().ok().filter(|number| range.contains(number)).ok_or_else(|| wrong(expected))
        };
        match name {
            "temperature" => self.temperature = number(0.0..=2.0, "from 0 to 2")?,
            "top_p" => self.top_p = number(f64::MIN_POSITIVE..=1.0, "above 0 and at most 1")?,
            // vLLM uses -1 for all tokens.
            "top_k" => {
                self.top_k = number(-1.0..=u32::MAX.into(), "a number of tokens, or 0 for all")? as u32;
            }
            "min_p" => self.min_p = number(0.0..=1.0, "from 0 to 1")?,
            "repetition_penalty" => self.repetition_penalty = number(0.1..=10.0, "from 0.1 to 10")?,
            "prompt_name" => self.prompt_name = Some(value.to_owned()),
            _ => return Err(BadDefault::Name { name: shown(name) }),
        }
        Ok(())
    }

    /// The limit for a response to a prompt of this length. A longer prompt than `max_length` has none.
    pub fn max_tokens(&self, prompt_tokens: usize) -> Option<usize> {
        let left = self.max_length.and_then(|length| length.checked_sub(prompt_tokens));
        self.max_new_tokens.or(left).filter(|tokens| *tokens > 0)
    }
}

fn shown(text: &str) -> String {
    text.chars().take(SHOWN_MAX).collect()
}

const SHOWN_MAX: usize = 64;
