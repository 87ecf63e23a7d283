//! What a request makes an engine remember of a response besides its tokens, and so which ways can continue it.

use super::Way;
use super::text::CONTINUE;
use crate::abilities::Abilities;
use crate::json::has_field;
use crate::request::Request;
use crate::transcript::Transcript;
use openai::Endpoint;
use serde_json::Value;
use types::Engine;

impl Request<'_> {
    /// The ways that may continue the response, the best first.
    pub(crate) fn ways(&self, transcript: &Transcript, abilities: Abilities) -> Vec<Way> {
        let Abilities { continues_chats, derenders, continues_text, continues_thoughts } = abilities;
        let is_possible = |way: &Way| match way {
            Way::Replay => true,
            Way::Completion => transcript.is_plain_ids() && !self.is_parsed() && !self.has_fixed_state(),
            Way::Chat => continues_chats && self.is_open_chat() && !transcript.has_calls(),
            Way::Derender => derenders && self.can_derender() && transcript.has_ids(),
            Way::Text => {
                let knows_parts = continues_thoughts || transcript.other.is_empty();
                continues_text && knows_parts && self.can_continue_text() && !transcript.has_calls()
            }
        };
        // Where servers agree, only a replay gives such a client the response that it would have got.
        let order = match (self.is_repeatable(), self.loses_state(transcript)) {
            (true, true) => [Way::Replay, Way::Completion, Way::Chat, Way::Derender, Way::Text],
            (true, false) => [Way::Completion, Way::Replay, Way::Chat, Way::Derender, Way::Text],
            (false, _) => [Way::Completion, Way::Chat, Way::Derender, Way::Text, Way::Replay],
        };
        order.into_iter().filter(is_possible).collect()
    }

    /// Whether the response could be continued before a tool call, but not inside of one.
    pub(crate) fn needs_whole_calls(&self, abilities: Abilities) -> bool {
        // A client that sees ids would get those of the call's marker twice.
        let can_go_back = abilities.continues_chats && self.added.ids && self.is_open_chat();
        (can_go_back || abilities.continues_text && self.can_continue_text())
            && self.has_tools()
            && !self.is_repeatable()
            && !(abilities.derenders && self.can_derender())
    }

    /// Where ids may not suffice, the replay has to give the same tokens.
    pub(super) fn can_pause(&self) -> bool {
        let body = &self.body;
        let is_by_ids =
            self.engine == Engine::Vllm && !body.is_set("stop") && !body.is_set("frequency_penalty");
        !self.has_state() && (is_by_ids || self.is_greedy())
    }

    /// Whether servers that compute the same numbers give the same response.
    pub(super) fn is_repeatable(&self) -> bool {
        self.is_greedy() || self.body.json("seed").is_some()
    }

    pub(super) fn has_state(&self) -> bool {
        // A second server would draw the same random numbers again, from the first one.
        let is_seeded = self.body.json("seed").is_some() && !self.is_greedy();
        // As a bias, vLLM would charge it twice for a token that occurs on both sides of the cut.
        let has_penalty = self.engine == Engine::Vllm && self.body.is_set("presence_penalty");
        self.is_parsed() || self.has_fixed_state() || is_seeded || has_penalty
    }

    /// Whether a completion would go on differently from the server that has begun.
    fn loses_state(&self, transcript: &Transcript) -> bool {
        self.has_state() || self.frequency_bias(&transcript.ids).is_err()
    }

    /// Whether it has state that no continuation may lose.
    fn has_fixed_state(&self) -> bool {
        let body = &self.body;
        // In completions, zero asks for the probability of the chosen token alone.
        let has_logprobs = body.json("logprobs").is_some_and(|json| json != "false");
        let hides_text = body.get("include_reasoning") == Some(false);
        has_logprobs || hides_text || STATEFUL.iter().any(|name| body.is_set(name))
    }

    /// Whether it is a chat that vLLM's experimental ways may continue.
    pub(super) fn is_open_chat(&self) -> bool {
        (self.engine, self.endpoint) == (Engine::Vllm, Endpoint::Chat) && !self.has_fixed_state()
    }

    /// A completion has no grammar, and derender does not take stop strings out.
    fn can_derender(&self) -> bool {
        // vLLM allows only one call by means of a grammar.
        let is_single_call = self.has_tools() && self.body.get("parallel_tool_calls") == Some(false);
        self.is_open_chat() && !self.has_grammar() && !is_single_call && !self.body.is_set("stop")
    }

    /// llama.cpp feeds the text so far to a grammar. SGLang would begin the grammar again.
    fn can_continue_text(&self) -> bool {
        let keeps_grammar = match self.engine {
            Engine::Vllm => return false,
            Engine::LlamaCpp => true,
            Engine::Sglang => !self.has_grammar() && !SGLANG_GRAMMARS.iter().any(|it| self.body.is_set(it)),
        };
        self.endpoint == Endpoint::Chat
            && keeps_grammar
            && !self.has_fixed_state()
            && !self.body.is_set(CONTINUE)
    }

    fn has_grammar(&self) -> bool {
        let is_strict =
            self.body.json("tools").is_some_and(|tools| has_field(tools.as_bytes(), "strict", "true"));
        let is_chosen =
            self.body.json("tool_choice").is_some_and(|json| !matches!(json, r#""auto""# | r#""none""#));
        self.has_format() || is_strict || is_chosen
    }

    fn is_parsed(&self) -> bool {
        self.has_tools() || self.has_format()
    }

    fn has_tools(&self) -> bool {
        self.body.is_set("tools") && self.body.get("tool_choice") != Some("none")
    }

    pub(super) fn has_format(&self) -> bool {
        self.body.get::<Value>("response_format").is_some_and(|format| format["type"] != "text")
    }

    /// The content so far, if all of it has to be JSON when the server stops.
    pub(super) fn json_so_far(&self, transcript: &Transcript) -> Option<String> {
        let format: Value = self.body.get("response_format")?;
        let is_json = matches!(format["type"].as_str(), Some("json_schema" | "json_object"));
        let has_begun = transcript.content.trim_start().starts_with(['{', '[', '"']);
        (is_json && has_begun && !self.body.is_set("stop")).then(|| transcript.content.clone())
    }

    fn is_greedy(&self) -> bool {
        self.body.get("temperature") == Some(0.0)
    }
}

const SGLANG_GRAMMARS: &[&str] = &["ebnf", "regex"];
/// Fields with which an engine treats the response so far differently from the prompt.
const STATEFUL: &[&str] = &[
    "bad_words",
    "echo",
    "functions",
    "grammar",
    "guided_choice",
    "guided_grammar",
    "guided_json",
    "guided_regex",
    "json_schema",
    "kv_transfer_params",
    "logits_processors",
    "mirostat",
    "prompt_logprobs",
    "repetition_detection",
    "structural_tag",
    "structured_outputs",
    "thinking_token_budget",
    "vllm_xargs",
];
