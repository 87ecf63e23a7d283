//! The server flag or Rhumb setting that mends each finding.

use super::Check::{self, Images, Reasoning, Resume, SecondTurn, Streams, Tools, Usage, WholeResponses};
use crate::Listing;
use Software::{LlamaCpp, Ollama, Other, Sglang, Vllm};
use Symptom::{Alone, Dropped, Inexact, Lacking, Unparsed, Varying};
use types::Engine;

/// What a server runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Software {
    Vllm,
    Sglang,
    LlamaCpp,
    Ollama,
    Other,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Symptom {
    /// The server rejects it, or does not send it.
    Lacking,
    /// The server accepts it, without an effect.
    Dropped,
    /// The model writes it, and the server does not recognise it.
    Unparsed,
    /// The same request gives other tokens.
    Varying,
    Inexact,
    Alone,
}

impl Software {
    pub fn from_listing(listing: &Listing) -> Self {
        match listing.engine {
            Some(Engine::Vllm) => Vllm,
            Some(Engine::Sglang) => Sglang,
            Some(Engine::LlamaCpp) => LlamaCpp,
            None if listing.is_ollama => Ollama,
            None => Other,
        }
    }

    pub fn name(self) -> Option<&'static str> {
        Some(match self {
            Vllm => Engine::Vllm.as_str(),
            Sglang => Engine::Sglang.as_str(),
            LlamaCpp => Engine::LlamaCpp.as_str(),
            Ollama => "ollama",
            Other => return None,
        })
    }
}

pub(super) fn fix(software: Software, check: Check, symptom: Symptom) -> Option<&'static str> {
    let mut rows = REMEDIES.iter();
    let row =
        rows.find(|row| row.0.contains(&check) && row.1.contains(&symptom) && row.2.contains(&software));
    row.map(|row| row.3)
}

type Remedy = (&'static [Check], &'static [Symptom], &'static [Software], &'static str);

const ANY: &[Software] = &[Vllm, Sglang, LlamaCpp, Ollama, Other];
const CHATS: &[Check] = &[Streams, WholeResponses, SecondTurn];

/// The first row that fits counts.
#[rustfmt::skip]
const REMEDIES: &[Remedy] = &[
    (CHATS, &[Lacking], &[Vllm, Sglang], "serve a chat model, or start it with `--chat-template FILE`"),
    (CHATS, &[Lacking], &[LlamaCpp], "serve a chat model, or start it with `--jinja --chat-template-file FILE`"),
    (CHATS, &[Lacking], &[Ollama], "serve a chat model, or correct `TEMPLATE` in its Modelfile"),
    (CHATS, &[Lacking], ANY, "check that the node's `models` name a chat model of this server"),

    (&[Usage], &[Lacking], &[Vllm], "start it with `--enable-force-include-usage`"),
    (&[Usage], &[Lacking], ANY, "update the server, and let any proxy before it pass on `stream_options` and `usage`"),

    (&[Tools], &[Lacking], &[Vllm], "start it with `--enable-auto-tool-choice --tool-call-parser NAME`"),
    (&[Tools], &[Lacking], &[Sglang], "start it with `--tool-call-parser NAME`"),
    (&[Tools], &[Unparsed], &[Vllm, Sglang], "start it with the `--tool-call-parser` that fits the model"),
    (&[Tools], &[Dropped], &[Vllm, Sglang], "start it with a `--chat-template FILE` that renders tools"),
    (&[Tools], &[Lacking, Dropped, Unparsed], &[LlamaCpp], "start it with `--jinja`, and a `--chat-template-file FILE` that renders tools"),
    (&[Tools], &[Lacking, Dropped, Unparsed], &[Ollama], "use a model for which `ollama show` lists `tools`, or add `.Tools` and `.ToolCalls` to its `TEMPLATE`"),
    (&[Tools], &[Lacking, Dropped, Unparsed], ANY, "choose a model for which the server supports tools"),

    (&[Images], &[Lacking], &[Vllm], "serve a vision model, with `--limit-mm-per-prompt` above 0 for images"),
    (&[Images], &[Lacking], &[Sglang], "serve a vision model, with `--enable-multimodal`"),
    (&[Images], &[Lacking], &[LlamaCpp], "serve a vision model, with `--mmproj FILE`"),
    (&[Images], &[Lacking], &[Ollama], "use a model for which `ollama show` lists `vision`"),
    (&[Images], &[Lacking], ANY, "choose a vision model"),

    (&[Reasoning], &[Unparsed], &[Vllm, Sglang], "start it with the `--reasoning-parser` that fits the model"),
    (&[Reasoning], &[Dropped], &[Vllm, Sglang], "if the model can reason, start it with `--reasoning-parser NAME`"),
    (&[Reasoning], &[Unparsed], &[LlamaCpp], "start it with `--jinja --reasoning-format deepseek`"),
    (&[Reasoning], &[Dropped], &[LlamaCpp], "if the model can reason, start it with `--reasoning on`"),
    (&[Reasoning], &[Lacking, Unparsed], &[Ollama], "use a model for which `ollama show` lists `thinking`"),
    (&[Reasoning], &[Lacking, Unparsed], ANY, "choose a model for which the server supports reasoning"),

    (&[Resume], &[Lacking], &[Vllm, Sglang, LlamaCpp], "update the server, and let any proxy before it pass on unknown fields"),
    (&[Resume], &[Lacking], ANY, "serve the model with vLLM, llama.cpp or SGLang"),
    (&[Resume], &[Varying], &[Vllm], "set `VLLM_BATCH_INVARIANT=1` in its environment"),
    (&[Resume], &[Varying], &[Sglang], "start it with `--enable-deterministic-inference`"),
    (&[Resume], &[Varying], &[LlamaCpp], "start it with `--cache-type-k f32 --cache-type-v f32 --flash-attn off`"),
    (&[Resume], &[Inexact], ANY, "allow it with `rhumb tenant set NAME --resume approximate`"),
    (&[Resume], &[Alone], ANY, "add a second server that has the same engine and weights"),
];
