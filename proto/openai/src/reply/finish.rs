//! The finish reasons that engines and providers use. No word has two meanings, so one table serves for all.

use super::Cause;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Finish {
    /// The model has ended its turn, with a text or with tool calls.
    #[default]
    Stop,
    /// A limit has ended it.
    Length,
    ContentFilter,
    /// The server did not complete the response.
    GaveUp(Cause),
}

impl Finish {
    /// `None` for an unknown reason. Clients of chats get it as it is; no translation may call it a regular end.
    pub fn from_reason(reason: &str) -> Option<Self> {
        // Gemini adds details after a colon, and gateways pass on the names of enums.
        let word = reason.rsplit([':', ' ']).next().unwrap_or(reason);
        let word = word.strip_prefix("FINISH_REASON_").unwrap_or(word);
        let is_it = |known: &&str| known.eq_ignore_ascii_case(word);
        REASONS.iter().find(|(_, words)| words.iter().any(is_it)).map(|(finish, _)| *finish)
    }
}

const REASONS: [(Finish, &[&str]); 5] = [
    (
        Finish::Stop,
        &[
            "stop",
            "tool_calls",
            "function_call",
            // TGI, Together, watsonx
            "eos",
            "eos_token",
            "stop_sequence",
            // Anthropic and Bedrock, also through gateways
            "end_turn",
            "tool_use",
            // Cohere
            "complete",
            "tool_call",
            // Smaller servers
            "completed",
            "done",
            "end",
            "end_of_text",
            "finished",
            "normal",
            "stop_word",
        ],
    ),
    (
        Finish::Length,
        &[
            "length",
            "max_tokens",
            "max_length",
            "max_new_tokens",
            "max_output_tokens",
            // The context is full: Mistral, Anthropic, Cohere, watsonx
            "model_length",
            "model_context_window_exceeded",
            "error_limit",
            "token_limit",
            // vLLM ends a loop, which the request or the operator has asked for.
            "repetition",
        ],
    ),
    (
        Finish::ContentFilter,
        &[
            "content_filter",
            // Anthropic, Bedrock, Cohere, GLM
            "refusal",
            "content_filtered",
            "guardrail_intervened",
            "error_toxic",
            "sensitive",
            // Gemini
            "safety",
            "recitation",
            "blocklist",
            "prohibited_content",
            "spii",
            "image_safety",
        ],
    ),
    (
        Finish::GaveUp(Cause::Server),
        &[
            // vLLM and SGLang, when they are stopped or paused
            "abort",
            "aborted",
            // TensorRT-LLM, Dynamo, watsonx, Cohere
            "cancelled",
            "canceled",
            "user_cancel",
            "timeout",
            "time_limit",
            // DeepSeek, GLM
            "insufficient_system_resource",
            "network_error",
            // Ollama
            "unload",
            // Smaller servers
            "interrupted",
            "overloaded",
            "engine_overloaded",
            "preempted",
            "shutdown",
        ],
    ),
    (
        Finish::GaveUp(Cause::Unclear),
        &[
            // vLLM, Mistral, OpenRouter, Cohere
            "error",
            "server_error",
            "internal_error",
            "failed",
            // The model has written nonsense: Gemini, Bedrock
            "malformed_function_call",
            "unexpected_tool_call",
            "malformed_tool_use",
            "malformed_model_output",
        ],
    ),
];
