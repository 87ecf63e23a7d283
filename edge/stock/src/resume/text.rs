//! Continues a chat of llama.cpp or SGLang, which take no ids for that. The response so far becomes the last message of
//! the chat, and the server goes on inside of it. It splits that text into tokens again, perhaps differently.
//!
//! Neither continues inside of a tool call.

use super::{HARMONY, LIMITS, ends_inside, text_of};
use crate::echo::Echo;
use crate::editor::Start;
use crate::json::{Object, to_json};
use crate::request::{EngineCall, Request};
use crate::thought_markers::THINK;
use crate::transcript::{Channel, Transcript};
use openai::Endpoint;
use serde_json::value::RawValue;
use serde_json::{Value, json};
use types::Engine;

/// What the client has.
#[derive(Clone, Copy)]
pub(crate) struct Said<'a> {
    pub(crate) thoughts: &'a str,
    pub(crate) content: &'a str,
}

/// What a server makes of a chat.
struct Prompt {
    tokens: usize,
    /// From SGLang, only the end.
    text: String,
}

impl<'a> Request<'a> {
    pub(super) async fn as_text<Reply: Future<Output = Option<Vec<u8>>>>(
        &self,
        transcript: &Transcript,
        post: &impl Fn(&'static str, String) -> Reply,
    ) -> Option<EngineCall<'a>> {
        let said = Said::from_transcript(transcript)?;
        if self.stops().iter().any(|stop| ends_inside(said.last(), stop)) {
            return None;
        }
        let (mut body, kept) = continued(self.engine, &self.body, said, post).await?;
        for name in LIMITS {
            if let Some(limit) = self.body.get::<usize>(name) {
                body.set(name, limit.checked_sub(kept).filter(|left| *left > 0)?);
            }
        }
        if let Some(least) = body.get::<usize>("min_tokens") {
            body.set("min_tokens", least.saturating_sub(kept));
        }
        let start = Start::ByText(said.echo(self.engine));
        let editor = self.editor().resuming(transcript, start).after_text(kept);
        let editor = Box::new(editor.completing_json(self.json_so_far(transcript)));
        Some(EngineCall { endpoint: Endpoint::Chat, body, editor, derender: None })
    }
}

/// The chat that goes on after `said`, and how many more tokens its prompt has. `None` unless the server shows that this
/// prompt ends with that text: older releases close the message, and begin another.
pub(crate) async fn continued<'a, Reply: Future<Output = Option<Vec<u8>>>>(
    engine: Engine,
    chat: &Object<'a>,
    said: Said<'_>,
    post: &impl Fn(&'static str, String) -> Reply,
) -> Option<(Object<'a>, usize)> {
    let before = Prompt::render(engine, chat, post).await?;
    let mut continued = said.appended_to(engine, chat, before.opens_thoughts())?;
    let after = Prompt::render(engine, &continued, post).await?;
    let is_right = if engine == Engine::Sglang {
        // Its text may begin inside of a character.
        let known = after.text.trim_start_matches(char::REPLACEMENT_CHARACTER).trim();
        let end = said.last().trim_end();
        known.ends_with(end) || end.ends_with(known)
    } else {
        continued.set("echo", true);
        said.is_rendered_well(&before, &after, chat.is_set("tools"))
    };
    let kept = after.tokens.checked_sub(before.tokens)?;
    is_right.then_some((continued, kept))
}

impl<'t> Said<'t> {
    /// `None` if it has no text yet, or other kinds of it.
    fn from_transcript(transcript: &'t Transcript) -> Option<Self> {
        let thoughts = match Vec::from_iter(&transcript.other)[..] {
            [] => "",
            [(Channel::Field(name), thoughts)] if name == THOUGHTS => thoughts,
            _ => return None,
        };
        let said = Self { thoughts, content: &transcript.content };
        (!said.last().is_empty()).then_some(said)
    }

    fn last(self) -> &'t str {
        if self.content.is_empty() { self.thoughts } else { self.content }
    }

    fn echo(self, engine: Engine) -> Echo {
        let (channel, trimmed) = match self.content {
            "" => (Channel::Field(THOUGHTS.to_owned()), &self.thoughts[self.trimmed_thoughts().len()..]),
            _ => (Channel::Content, ""),
        };
        Echo::new(channel, if engine == Engine::Sglang { trimmed } else { self.last() })
    }

    /// llama.cpp writes the markers itself, and has to guess which ones the model had chosen.
    fn is_rendered_well(self, before: &Prompt, after: &Prompt, has_tools: bool) -> bool {
        // It takes text of gpt-oss for the final one, after which no call can follow.
        let prevents_calls = has_tools && !self.content.is_empty() && before.text.contains(HARMONY);
        // It puts empty thoughts before the content, also if no parser has taken the real ones out of that.
        let may_have_thoughts =
            self.thoughts.is_empty() && (before.opens_thoughts() || self.content.contains(THINK.opening));
        let is_as_written = || after.text.strip_prefix(&before.text) == Some(self.content);
        after.text.trim_end().ends_with(self.last().trim_end())
            && !prevents_calls
            && (!may_have_thoughts || is_as_written())
    }

    /// `is_opened` says that the chat's prompt ends with the marker that begins thoughts.
    fn appended_to<'a>(self, engine: Engine, chat: &Object<'a>, is_opened: bool) -> Option<Object<'a>> {
        let mut messages: Vec<&RawValue> = chat.get("messages")?;
        // The client has begun the response itself.
        if Object::parse(messages.last()?.get())?.get("role") == Some("assistant") {
            return None;
        }
        let mut continued = chat.clone();
        let mut message = if engine == Engine::Sglang {
            continued.set(CONTINUE, true);
            json!({"content": self.with_markers(is_opened)})
        } else {
            continued.set(CONTINUE, if self.content.is_empty() { THOUGHTS } else { "content" });
            continued.set("add_generation_prompt", false);
            json!({THOUGHTS: self.trimmed_thoughts(), "content": self.content})
        };
        message["role"] = Value::from("assistant");
        let message = serde_json::value::to_raw_value(&message).ok()?;
        messages.push(&message);
        continued.set("messages", messages);
        Some(continued)
    }

    /// The text as the model has written it. SGLang's parsers take nothing but the markers out.
    fn with_markers(self, is_opened: bool) -> String {
        let opening = if is_opened { "" } else { THINK.opening };
        match self {
            Self { thoughts: "", content } => content.to_owned(),
            Self { content: "", .. } => [opening, self.trimmed_thoughts()].concat(),
            Self { thoughts, content } => [opening, thoughts, THINK.closing, content].concat(),
        }
    }

    /// White space at their end may belong to the marker after them, so the model writes it again.
    fn trimmed_thoughts(self) -> &'t str {
        Some(self.thoughts.trim_end()).filter(|trimmed| !trimmed.is_empty()).unwrap_or(self.thoughts)
    }
}

impl Prompt {
    fn opens_thoughts(&self) -> bool {
        self.text.trim_end().ends_with(THINK.opening)
    }

    async fn render<Reply: Future<Output = Option<Vec<u8>>>>(
        engine: Engine,
        chat: &Object<'_>,
        post: &impl Fn(&'static str, String) -> Reply,
    ) -> Option<Self> {
        let model = chat.get::<String>("model");
        let tokenize = async |body| {
            serde_json::from_slice::<Object<'_>>(&post("/tokenize", body).await?)
                .ok()?
                .get::<Vec<u32>>("tokens")
        };
        if engine == Engine::Sglang {
            let mut chat = chat.clone();
            ["stream", "stream_options"].into_iter().for_each(|name| chat.remove(name));
            let ids = tokenize(chat.to_json()).await?;
            let last = &ids[ids.len().saturating_sub(END_IDS)..];
            let asked = json!({"model": model, "tokens": last, "skip_special_tokens": false});
            let text = text_of(&post("/detokenize", to_json(asked)).await?)?;
            return Some(Self { tokens: ids.len(), text });
        }
        let text = text_of(&post("/apply-template", chat.to_json()).await?)?;
        let ids = tokenize(to_json(json!({"model": model, "content": text}))).await?;
        Some(Self { tokens: ids.len(), text })
    }
}

pub(crate) const THOUGHTS: &str = "reasoning_content";
pub(super) const CONTINUE: &str = "continue_final_message";
/// Enough for a marker that is spelled letter by letter, and the white space after it.
const END_IDS: usize = 16;
