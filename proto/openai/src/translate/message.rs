//! A message of a chat, in its plainest form.

use super::carrier::Fields;
use super::text::{BETWEEN_PARTS, Text};
use crate::error::BadRequest;
use crate::outline::file_bytes;
use crate::scan::RawJson;
use serde::Serialize;
use serde_json::value::RawValue;
use std::borrow::Cow;

#[derive(Default, Serialize)]
pub(crate) struct Message<'a> {
    pub(crate) role: Cow<'a, str>,
    /// Texts in a row are one part.
    #[serde(serialize_with = "content")]
    pub(super) content: Vec<Part<'a>>,
    /// vLLM reads the first name, llama.cpp, SGLang and DeepSeek the second.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) reasoning: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) reasoning_content: Option<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(super) tool_calls: Vec<Call<'a>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) tool_call_id: Option<String>,
    #[serde(flatten)]
    pub(super) attached: Fields,
}

#[derive(Serialize)]
#[serde(tag = "type", rename_all = "snake_case")]
pub(crate) enum Part<'a> {
    Text { text: Text<'a> },
    ImageUrl { image_url: Image<'a> },
    InputAudio { input_audio: Cow<'a, RawValue> },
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
#[serde(tag = "type", rename = "function")]
pub(super) struct Call<'a> {
    pub(super) id: String,
    pub(super) function: Invocation<'a>,
    #[serde(flatten)]
    pub(super) attached: Fields,
}

#[derive(Serialize)]
pub(super) struct Invocation<'a> {
    pub(super) name: String,
    pub(super) arguments: Cow<'a, str>,
    #[serde(flatten)]
    pub(super) attached: Fields,
}

impl<'a> Message<'a> {
    pub(super) fn new(role: impl Into<Cow<'a, str>>, content: Vec<Part<'a>>) -> Self {
        let mut message = Self { role: role.into(), ..Self::default() };
        message.extend(content, BETWEEN_PARTS);
        message
    }

    pub(super) fn has_media(&self) -> bool {
        self.content.iter().any(|part| part.as_text().is_none())
    }

    /// Tools put Base64 into texts, and providers into what they attach.
    pub(super) fn may_have_files(&self) -> bool {
        let has_attached = |call: &Call<'_>| !call.attached.is_empty() || !call.function.attached.is_empty();
        self.content.iter().any(|part| part.as_text().is_none_or(|text| file_bytes(text.as_bytes()) > 0))
            || !self.attached.is_empty()
            || self.tool_calls.iter().any(has_attached)
    }

    /// Adds content. Only what follows the earlier text changes, so engines can reuse what they have cached.
    pub(super) fn extend(&mut self, parts: Vec<Part<'a>>, between_texts: &str) {
        for part in parts.into_iter().filter(|part| !part.as_text().is_some_and(Text::is_empty)) {
            match (self.content.last_mut(), part) {
                (Some(Part::Text { text }), Part::Text { text: more }) => text.append(between_texts, more),
                (_, part) => self.content.push(part),
            }
        }
    }
}

impl<'a> Part<'a> {
    pub(crate) fn text(text: impl Into<Cow<'a, str>>) -> Self {
        Self::Text { text: Text::Plain(text.into()) }
    }

    /// `param` is the path of the string in the body.
    pub(crate) fn read_text(json: RawJson<'a>, param: impl FnOnce() -> String) -> Result<Self, BadRequest> {
        Ok(Self::Text { text: Text::read(json, param)? })
    }

    pub(crate) fn as_text(&self) -> Option<&Text<'a>> {
        match self {
            Self::Text { text } => Some(text),
            _ => None,
        }
    }
}

/// Text is written as a string, because many templates support nothing else.
fn content<S: serde::Serializer>(parts: &[Part<'_>], to: S) -> Result<S::Ok, S::Error> {
    match parts {
        [] => to.serialize_none(),
        [Part::Text { text }] => text.serialize(to),
        parts => parts.serialize(to),
    }
}
