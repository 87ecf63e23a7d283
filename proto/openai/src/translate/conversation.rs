//! Collects the messages of a chat in a form that chat templates accept.
//!
//! Other APIs allow more than most templates know: several system messages, a role `developer`, images in the result
//! of a tool, and a turn of the model in several items.

use super::names::Origin;
use serde::Serialize;
use serde_json::value::RawValue;
use std::borrow::Cow;

#[derive(Default)]
pub(crate) struct Conversation<'a> {
    messages: Vec<Message<'a>>,
    origins: Vec<Origin>,
    /// Images and files from tools. They follow as a message of the user, after the last result.
    attachments: Vec<Part<'a>>,
}

#[derive(Default, Serialize)]
pub(crate) struct Message<'a> {
    role: Cow<'a, str>,
    #[serde(serialize_with = "content")]
    content: Vec<Part<'a>>,
    /// vLLM reads the first name, llama.cpp, SGLang and DeepSeek the second.
    #[serde(skip_serializing_if = "Option::is_none")]
    reasoning: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    reasoning_content: Option<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    tool_calls: Vec<Call<'a>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    tool_call_id: Option<Cow<'a, str>>,
}

#[derive(Serialize)]
#[serde(tag = "type", rename_all = "snake_case")]
pub(crate) enum Part<'a> {
    Text { text: Cow<'a, str> },
    Refusal { refusal: Cow<'a, str> },
    ImageUrl { image_url: Image<'a> },
    InputAudio { input_audio: &'a RawValue },
    File { file: File<'a> },
}

#[derive(Serialize)]
pub(crate) struct Image<'a> {
    pub(crate) url: Cow<'a, str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) detail: Option<Cow<'a, str>>,
}

#[derive(Serialize)]
pub(crate) struct File<'a> {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) filename: Option<Cow<'a, str>>,
    pub(crate) file_data: Cow<'a, str>,
}

#[derive(Serialize)]
#[serde(tag = "type", rename_all = "snake_case")]
enum Call<'a> {
    Function { id: Cow<'a, str>, function: Invocation<'a> },
}

#[derive(Serialize)]
struct Invocation<'a> {
    name: Cow<'a, str>,
    arguments: Cow<'a, str>,
}

impl<'a> Conversation<'a> {
    pub(crate) fn say(&mut self, origin: Origin, role: Cow<'a, str>, content: Vec<Part<'a>>) {
        match &*role {
            "system" | "developer" => self.instruct(origin, content),
            "assistant" => self.turn(origin, true).content.extend(content),
            _ => self.push(origin, Message { role, content, ..Message::default() }),
        }
    }

    /// Adds earlier thoughts of the model. Templates decide whether it sees them again.
    pub(crate) fn think(&mut self, origin: Origin, thoughts: &str) {
        let turn = self.turn(origin, true);
        for field in [&mut turn.reasoning, &mut turn.reasoning_content] {
            field.get_or_insert_default().push_str(thoughts);
        }
    }

    pub(crate) fn call(
        &mut self,
        origin: Origin,
        id: Cow<'a, str>,
        name: Cow<'a, str>,
        arguments: Cow<'a, str>,
    ) {
        self.turn(origin, false)
            .tool_calls
            .push(Call::Function { id, function: Invocation { name, arguments } });
    }

    pub(crate) fn answer_call(&mut self, origin: Origin, id: Cow<'a, str>, content: Vec<Part<'a>>) {
        let (content, attachments): (Vec<_>, Vec<_>) =
            content.into_iter().partition(|part| part.as_text().is_some());
        self.attachments.extend(attachments);
        self.messages.push(Message {
            role: "tool".into(),
            content,
            tool_call_id: Some(id),
            ..Message::default()
        });
        self.origins.push(origin);
    }

    /// The messages, and where each comes from.
    pub(crate) fn finish(mut self) -> (Vec<Message<'a>>, Vec<Origin>) {
        self.attach();
        // Only a message with calls may be without content.
        for message in
            self.messages.iter_mut().filter(|one| one.content.is_empty() && one.tool_calls.is_empty())
        {
            message.content.push(Part::text(""));
        }
        (self.messages, self.origins)
    }

    /// Many templates take one system message, and only at the beginning. A later one keeps its place as a message of
    /// the user: moving it to the front would change the beginning of the prompt, and with it all that engines cached.
    fn instruct(&mut self, origin: Origin, content: Vec<Part<'a>>) {
        let texts: Option<Vec<&str>> = content.iter().map(Part::as_text).collect();
        match (texts.map(|texts| texts.join("\n\n")), &mut self.messages[..]) {
            (Some(text), []) => {
                self.push(
                    origin,
                    Message { role: "system".into(), content: vec![Part::text(text)], ..Message::default() },
                );
            }
            (Some(more), [Message { role, content, .. }]) if role == "system" => {
                if let [Part::Text { text }] = &mut content[..] {
                    text.to_mut().extend(["\n\n", &more]);
                }
            }
            _ => self.push(origin, Message { role: "user".into(), content, ..Message::default() }),
        }
    }

    /// The current message of the model. Results must follow calls directly, so all that comes after a call joins it.
    fn turn(&mut self, origin: Origin, is_new_after_text: bool) -> &mut Message<'a> {
        let goes_on = |last: &Message<'_>| {
            last.role == "assistant"
                && (!is_new_after_text || last.content.is_empty() || !last.tool_calls.is_empty())
        };
        if !self.messages.last().is_some_and(goes_on) {
            self.push(origin, Message { role: "assistant".into(), ..Message::default() });
        }
        self.messages.last_mut().expect("one was pushed if there was none")
    }

    fn push(&mut self, origin: Origin, message: Message<'a>) {
        self.attach();
        self.messages.push(message);
        self.origins.push(origin);
    }

    fn attach(&mut self) {
        if let Some(origin) = self.origins.last().copied().filter(|_| !self.attachments.is_empty()) {
            let content = std::mem::take(&mut self.attachments);
            self.push(origin, Message { role: "user".into(), content, ..Message::default() });
        }
    }
}

impl<'a> Part<'a> {
    pub(crate) fn text(text: impl Into<Cow<'a, str>>) -> Self {
        Self::Text { text: text.into() }
    }

    pub(crate) fn as_text(&self) -> Option<&str> {
        match self {
            Self::Text { text } => Some(text),
            _ => None,
        }
    }
}

/// One text is written as a string, because many templates support nothing else.
fn content<S: serde::Serializer>(parts: &[Part<'_>], to: S) -> Result<S::Ok, S::Error> {
    match parts {
        [] => to.serialize_none(),
        [Part::Text { text }] => to.serialize_str(text),
        parts => parts.serialize(to),
    }
}
