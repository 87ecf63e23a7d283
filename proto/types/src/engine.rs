//! The engines of other makers whose extensions of the OpenAI API Rhumb knows.

pub mod demands;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Other servers may refuse fields that they do not know, so they get none.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum Engine {
    Vllm,
    #[serde(rename = "llama.cpp")]
    LlamaCpp,
    Sglang,
}

crate::text_enum! { Engine {
    Vllm: "vllm",
    LlamaCpp: "llama.cpp",
    Sglang: "sglang",
} or UnknownEngine }

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("an engine is vllm, llama.cpp or sglang")]
pub struct UnknownEngine;
