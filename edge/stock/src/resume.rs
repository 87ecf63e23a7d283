//! Makes the request with which another server continues a response.
//!
//! The cheap way is a completion whose prompt ends with the ids of the response so far. It is right only if the engine
//! keeps no other state of a response than its tokens. Grammars, parsers and random number generators are such state;
//! then the response is replayed from its start.

use crate::editor::Start;
use crate::json::{Object, to_json};
use crate::replay::Replay;
use crate::request::{EngineCall, Request};
use crate::transcript::Transcript;
use openai::Endpoint;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use types::Engine;

/// Where a response is continued.
struct Cut {
    /// The number of its ids that become part of the prompt.
    kept: usize,
    /// Their text that the client does not have yet.
    unsent: String,
}

/// When another server can be expected to continue a chat. A replay fails unless it draws the same tokens again.
#[derive(Debug, Clone, Copy, Default)]
pub enum Continuable {
    #[default]
    Always,
    /// Until it has reasoning or tool calls.
    WhilePlain,
    Never,
}

impl Continuable {
    pub fn new(chat: &[u8]) -> Self {
        let Ok(body) = serde_json::from_slice(chat) else { return Self::Never };
        let request = Request::new(Engine::Vllm, Endpoint::Chat, body, false);
        if request.body.get("temperature") == Some(0.0) || request.body.is_set("seed") {
            Self::Always
        } else if request.has_state() {
            Self::Never
        } else {
            Self::WhilePlain
        }
    }

    pub fn after(self, transcript: &Transcript) -> bool {
        matches!(self, Self::Always) || matches!(self, Self::WhilePlain) && transcript.is_plain_ids()
    }
}

/// Whether the stream of this request can be closed at any token and continued, as long as it is plain text.
pub fn can_pause(engine: Engine, endpoint: Endpoint, body: &[u8]) -> bool {
    serde_json::from_slice(body).is_ok_and(|body| Request::new(engine, endpoint, body, false).can_pause())
}

impl<'a> Request<'a> {
    /// The call that starts the response over. Its editor checks and skips what the client has.
    pub(crate) fn replay(self, transcript: &Transcript) -> EngineCall<'a> {
        let editor = self.editor().resuming(transcript, Start::Replay(Replay::from_transcript(transcript)));
        EngineCall { editor: Box::new(editor), ..self.begin() }
    }

    /// Whether the response certainly cannot be continued by ids.
    fn needs_replay(&self, transcript: &Transcript) -> bool {
        self.has_state() || !transcript.is_plain_ids()
    }

    /// Where ids may not suffice, the replay has to give the same tokens.
    fn can_pause(&self) -> bool {
        let body = &self.body;
        let is_by_ids =
            self.engine == Engine::Vllm && !body.is_set("stop") && !body.is_set("frequency_penalty");
        !self.has_state() && (is_by_ids || body.get("temperature") == Some(0.0))
    }

    fn has_state(&self) -> bool {
        let body = &self.body;
        let has_tools = body.is_set("tools") && body.get("tool_choice") != Some("none");
        let has_format = body.get::<Value>("response_format").is_some_and(|format| format["type"] != "text");
        // A second server would draw the same random numbers again, from the first one.
        let is_seeded = body.json("seed").is_some() && body.get("temperature") != Some(0.0);
        // In completions, zero asks for the probability of the chosen token alone.
        let has_logprobs = body.json("logprobs").is_some_and(|json| json != "false");
        // vLLM would charge it twice for a token that occurs on both sides of the cut.
        let has_penalty = self.engine == Engine::Vllm && body.is_set("presence_penalty");
        let hides_text = body.get("include_reasoning") == Some(false);
        let has_state = has_tools || has_format || is_seeded || has_logprobs || has_penalty;
        has_state || STATEFUL.iter().any(|name| body.is_set(name)) || hides_text
    }

    /// The call that continues the response by its ids, or `None` if it has to be replayed. `context` is the model's
    /// context length. `post` sends a body to a path of the new server, and returns the response if its status is 200.
    pub(crate) async fn by_ids<Reply: Future<Output = Option<Vec<u8>>>>(
        &self,
        transcript: &Transcript,
        context: Option<u64>,
        post: impl Fn(&'static str, String) -> Reply,
    ) -> Option<EngineCall<'a>> {
        if self.needs_replay(transcript) {
            return None;
        }
        let Cut { kept, unsent } = self.cut(transcript, &post).await?;
        // A client that sees ids would get the dropped ones twice.
        if !self.added.ids && kept < transcript.ids.len() {
            return None;
        }
        let ids = &transcript.ids[..kept];
        let mut body = self.body.clone();
        FOR_THE_PROMPT.iter().chain(LIMITS).for_each(|name| body.remove(name));
        let mut limit = self.limit();
        if self.engine == Engine::Vllm {
            let prompt = transcript.prompt.ids().filter(|prompt| !prompt.is_empty())?;
            body.set("prompt", [&prompt, ids].concat());
            let room = context.map(|context| context.saturating_sub(prompt.len() as u64));
            limit = Some(limit.into_iter().chain(room).min()?);
            self.carry_frequency_penalty(ids, &mut body)?;
        } else {
            // llama.cpp reports no ids of the prompt, but takes text and ids in one list.
            let prompt = match self.endpoint {
                Endpoint::Chat => text_of(&post("/apply-template", self.body.to_json()).await?)?,
                Endpoint::Completions => self.body.get("prompt")?,
            };
            let ids = ids.iter().map(|id| json!(id));
            body.set("prompt", [json!(prompt)].into_iter().chain(ids).collect::<Value>());
        }
        if let Some(limit) = limit {
            body.set("max_tokens", limit.checked_sub(kept as u64).filter(|left| *left > 0)?);
        }
        if let Some(least) = body.get::<usize>("min_tokens") {
            body.set("min_tokens", least.saturating_sub(kept));
        }
        let start = Start::ByIds { kept, unsent, is_chat: self.endpoint == Endpoint::Chat };
        let editor = Box::new(self.editor().resuming(transcript, start));
        Some(EngineCall { endpoint: Endpoint::Completions, body, editor })
    }

    /// Finds the last id at which it is safe to cut.
    ///
    /// Text runs behind ids while a character is incomplete, and vLLM always holds back as much as could be the start of
    /// a stop string. A cut inside a character makes vLLM repeat its whole prompt, and one inside a stop string misses
    /// it. llama.cpp leaves out some ids. So unless the place is certain, the server is asked for the text of the ids.
    async fn cut<Reply: Future<Output = Option<Vec<u8>>>>(
        &self,
        transcript: &Transcript,
        post: &impl Fn(&'static str, String) -> Reply,
    ) -> Option<Cut> {
        let mark = transcript.mark?;
        let stops: Vec<String> =
            self.body.get("stop").or_else(|| Some(vec![self.body.get("stop")?])).unwrap_or_default();
        if self.engine == Engine::Vllm && mark.ends_character && stops.is_empty() {
            return (mark.ids <= transcript.ids.len()).then(|| Cut { kept: mark.ids, unsent: String::new() });
        }
        for kept in (1..=mark.ids).rev().take(CUTS_MAX) {
            let asked =
                json!({"model": self.body.get::<String>("model"), "tokens": transcript.ids.get(..kept)?});
            let text = text_of(&post("/detokenize", to_json(asked)).await?)?;
            // Some tokenizers drop the space at the start of a text.
            let delivered = &transcript.content;
            let unsent =
                text.strip_prefix(delivered).or_else(|| text.strip_prefix(delivered.strip_prefix(' ')?))?;
            let may_stop = stops.iter().any(|stop| ends_inside(&text, stop));
            if !may_stop && !text.ends_with(char::REPLACEMENT_CHARACTER) {
                return Some(Cut { kept, unsent: unsent.to_owned() });
            }
        }
        None
    }

    /// The most tokens that the whole response may have.
    fn limit(&self) -> Option<u64> {
        let names = LIMITS.iter().filter(|name| match self.engine {
            Engine::Vllm if self.endpoint == Endpoint::Completions => **name == "max_tokens",
            Engine::Vllm => **name != "n_predict",
            Engine::LlamaCpp | Engine::Sglang => true,
        });
        let has_default = (self.engine, self.endpoint) == (Engine::Vllm, Endpoint::Completions);
        names.filter_map(|name| self.body.get(name)).next().or(has_default.then_some(COMPLETION_TOKENS))
    }

    /// vLLM penalises only tokens that it has generated itself, so the earlier ones get the same penalty as a bias.
    /// Returns `None` if vLLM would not accept that bias.
    fn carry_frequency_penalty(&self, ids: &[u32], body: &mut Object<'_>) -> Option<()> {
        let Some(penalty) = self.body.get::<f64>("frequency_penalty").filter(|penalty| *penalty != 0.0)
        else {
            return Some(());
        };
        // That penalty is a factor, and is applied between the bias and this one.
        if self.body.get::<f64>("repetition_penalty").is_some_and(|factor| factor != 1.0) {
            return None;
        }
        let mut bias: BTreeMap<u32, f64> = self.body.get("logit_bias").unwrap_or_default();
        ids.iter().for_each(|id| *bias.entry(*id).or_default() -= penalty);
        let fits = bias.len() <= BIASES_MAX && bias.values().all(|bias| bias.abs() <= BIAS_MAX);
        fits.then(|| body.set("logit_bias", bias))
    }
}

/// The text in a response of `/detokenize` or `/apply-template`.
fn text_of(reply: &[u8]) -> Option<String> {
    let reply: Object<'_> = serde_json::from_slice(reply).ok()?;
    reply.get("prompt").or_else(|| reply.get("content"))
}

/// Whether `text` ends with a start of `stop`.
fn ends_inside(text: &str, stop: &str) -> bool {
    stop.char_indices().skip(1).take(text.len()).any(|(at, _)| text.ends_with(&stop[..at]))
}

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
/// Fields that have done their work when the prompt has become ids, or that completions do not have in this form.
const FOR_THE_PROMPT: &[&str] = &[
    "add_generation_prompt",
    "add_special_tokens",
    "chat_template",
    "chat_template_kwargs",
    "continue_final_message",
    "documents",
    "logprobs",
    "messages",
    "parallel_tool_calls",
    "reasoning_effort",
    "response_format",
    "tool_choice",
    "tools",
    "top_logprobs",
    "truncate_prompt_tokens",
];
/// Names for the length of a response. The first one that an engine knows counts.
const LIMITS: &[&str] = &["n_predict", "max_completion_tokens", "max_tokens"];
/// The length of a completion of vLLM without `max_tokens`.
const COMPLETION_TOKENS: u64 = 16;
/// A character has at most four tokens. Each try costs a round trip.
const CUTS_MAX: usize = 6;
/// vLLM clamps a bias to this.
const BIAS_MAX: f64 = 100.0;
/// The most biased tokens that vLLM's GPU sampler takes.
const BIASES_MAX: usize = 1024;
