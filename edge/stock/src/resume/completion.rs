//! Continues a response as a completion whose prompt ends with the ids so far. No parser reads a completion, so it is
//! either plain text, or goes through [`Derender`].

use super::{CUTS_MAX, LIMITS, ends_inside, text_of};
use crate::derender::Derender;
use crate::editor::Start;
use crate::json::Object;
use crate::replay::Replay;
use crate::request::{EngineCall, Request};
use crate::seam::{Cut, Form, Seam};
use crate::transcript::{Channel, Transcript};
use openai::Endpoint;
use serde_json::{Value, json};
use types::Engine;

impl<'a> Request<'a> {
    /// `context` is the model's context length.
    pub(super) async fn as_completion<Reply: Future<Output = Option<Vec<u8>>>>(
        &self,
        transcript: &Transcript,
        context: Option<u64>,
        post: &impl Fn(&'static str, String) -> Reply,
    ) -> Option<EngineCall<'a>> {
        let cut = self.cut_in_plain_text(transcript, post).await?;
        let ids = self.kept_ids(transcript, &cut)?;
        let body = if self.engine == Engine::Vllm {
            self.completion_for_vllm(&transcript.prompt.ids()?, ids, context)?
        } else {
            // llama.cpp reports no ids of the prompt, but takes text and ids in one list.
            let prompt = match self.endpoint {
                Endpoint::Chat => text_of(&post("/apply-template", self.body.to_json()).await?)?,
                Endpoint::Completions => self.body.get("prompt")?,
            };
            let prompt = [json!(prompt)].into_iter().chain(ids.iter().map(|id| json!(id)));
            self.completion(prompt.collect::<Value>(), ids, self.limit())?
        };
        let form = if self.endpoint == Endpoint::Chat { Form::CompletionForChat } else { Form::Completion };
        let start = Start::ByIds(Seam::new(cut, form));
        let editor = Box::new(self.editor().resuming(transcript, start).after_ids(ids.len()));
        Some(EngineCall { endpoint: Endpoint::Completions, body, editor, derender: None })
    }

    /// Only the ids of this completion are read, so it can begin after any of them.
    pub(super) async fn derendered<Reply: Future<Output = Option<Vec<u8>>>>(
        &self,
        transcript: &Transcript,
        context: Option<u64>,
        post: &impl Fn(&'static str, String) -> Reply,
    ) -> Option<EngineCall<'a>> {
        let prompt = transcript.prompt.ids()?;
        let body = self.completion_for_vllm(&prompt, &transcript.ids, context)?;
        let derender = Derender::begin(&self.body, &prompt, transcript, post).await?;
        let mut replay = Replay::from_transcript(transcript);
        if transcript.has_calls() {
            replay.expect_only_calls();
        }
        let editor =
            self.editor().resuming(transcript, Start::Replay(replay)).after_ids(transcript.ids.len());
        Some(EngineCall {
            endpoint: Endpoint::Completions,
            body,
            editor: Box::new(editor),
            derender: Some(Box::new(derender)),
        })
    }

    fn completion_for_vllm(&self, prompt: &[u32], ids: &[u32], context: Option<u64>) -> Option<Object<'a>> {
        if prompt.is_empty() {
            return None;
        }
        let room = context.map(|context| context.saturating_sub(prompt.len() as u64));
        let limit = self.limit().into_iter().chain(room).min()?;
        self.completion([prompt, ids].concat(), ids, Some(limit))
    }

    /// `prompt` ends with `ids`, and `limit` includes them.
    fn completion(
        &self,
        prompt: impl serde::Serialize,
        ids: &[u32],
        limit: Option<u64>,
    ) -> Option<Object<'a>> {
        let mut body = self.body.clone();
        FOR_THE_PROMPT.iter().chain(LIMITS).for_each(|name| body.remove(name));
        body.set("prompt", prompt);
        if let Some(limit) = limit {
            body.set("max_tokens", limit.checked_sub(ids.len() as u64).filter(|left| *left > 0)?);
        }
        self.carry_over(ids, &mut body);
        Some(body)
    }

    /// Finds the last id at which it is safe to cut.
    ///
    /// Text runs behind ids while a character is incomplete, and vLLM always holds back as much as could be the start of
    /// a stop string. A cut inside a character makes vLLM repeat its whole prompt, and one inside a stop string misses
    /// it. llama.cpp leaves out some ids. So unless the place is certain, the server is asked for the text of the ids.
    async fn cut_in_plain_text<Reply: Future<Output = Option<Vec<u8>>>>(
        &self,
        transcript: &Transcript,
        post: &impl Fn(&'static str, String) -> Reply,
    ) -> Option<Cut> {
        let mark = transcript.mark?;
        let stops = self.stops();
        let cut =
            |kept, unsent: &str| Cut { kept, channel: Some(Channel::Content), unsent: unsent.to_owned() };
        if self.engine == Engine::Vllm && mark.ends_character && stops.is_empty() {
            return Some(cut(mark.ids, ""));
        }
        for kept in (1..=mark.ids).rev().take(CUTS_MAX) {
            let text = self.detokenize(transcript.ids.get(..kept)?, post).await?;
            // Some tokenizers drop the space at the start of a text.
            let delivered = &transcript.content;
            let unsent =
                text.strip_prefix(delivered).or_else(|| text.strip_prefix(delivered.strip_prefix(' ')?))?;
            let may_stop = stops.iter().any(|stop| ends_inside(&text, stop));
            if !may_stop && !text.ends_with(char::REPLACEMENT_CHARACTER) {
                return Some(cut(kept, unsent));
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
}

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
/// The length of a completion of vLLM without `max_tokens`.
const COMPLETION_TOKENS: u64 = 16;
