//! The field `service_tier`: what a request asks for, and where the response of each API names what has served it.

use crate::error::BadRequest;
use crate::outline::{Field, Outline};
use std::ops::Range;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ServiceTier {
    /// The class and the price of batches.
    Flex,
    /// The tenant's own class, outside of its reservation.
    Default,
    /// Its reserved capacity. A request that asks for it gets `Default` if none is left.
    Reserved,
}

pub const FIELD: &str = "service_tier";

impl ServiceTier {
    /// Takes the JSON of the field, in the words of OpenAI or Anthropic.
    pub fn parse(json: &str) -> Result<Self, BadRequest> {
        let expected = "auto, default, flex, priority, scale or standard_only";
        match serde_json::from_str::<Option<String>>(json).as_ref().map(Option::as_deref) {
            Ok(None | Some("auto" | "priority" | "scale")) => Ok(Self::Reserved),
            Ok(Some("default" | "standard_only")) => Ok(Self::Default),
            Ok(Some("flex")) => Ok(Self::Flex),
            Ok(Some(_)) | Err(_) => Err(BadRequest::OutOfRange { param: FIELD, expected }),
        }
    }

    /// A response or the data of an event, with this tier. `None` if it has no place for one, like an error.
    pub fn named_in(self, json: &[u8]) -> Option<Vec<u8>> {
        let whole = Object::read(json, 0..json.len())?;
        let (of_openai, of_anthropic) = match self {
            Self::Flex => ("flex", "batch"),
            Self::Default => ("default", "standard"),
            Self::Reserved => ("scale", "priority"),
        };
        if whole.value("choices").or(whole.value("output")).is_some() {
            return Some(whole.with_tier(of_openai));
        }
        if let Some(response) = whole.object("response") {
            return Some(response.with_tier(of_openai));
        }
        let message = if whole.value("stop_reason").is_some() { whole } else { whole.object("message")? };
        Some(message.object("usage")?.with_tier(of_anthropic))
    }

    /// The same for whole events of a stream.
    pub fn named_in_events(self, events: &[u8]) -> Vec<u8> {
        let mut named = Vec::with_capacity(events.len() + FIELD_BYTES);
        for line in events.split_inclusive(|byte| *byte == b'\n') {
            match line.strip_prefix(DATA).and_then(|json| self.named_in(json)) {
                Some(json) => named.extend([DATA, &json].concat()),
                None => named.extend(line),
            }
        }
        named
    }
}

/// An object somewhere in a JSON text.
struct Object<'a> {
    json: &'a [u8],
    place: Range<usize>,
    fields: Vec<Field>,
}

impl<'a> Object<'a> {
    fn read(json: &'a [u8], place: Range<usize>) -> Option<Self> {
        let outline = Outline::from_body(&json[place.clone()]);
        let is_object = outline.flaw.is_none() && json[place.clone()].trim_ascii().starts_with(b"{");
        is_object.then_some(Self { json, place, fields: outline.fields })
    }

    fn value(&self, name: &str) -> Option<Range<usize>> {
        let own = &self.json[self.place.clone()];
        let value = &self.fields.iter().rfind(|field| *field.name(own) == *name.as_bytes())?.value;
        Some(self.place.start + value.start..self.place.start + value.end)
    }

    fn object(&self, name: &str) -> Option<Self> {
        Self::read(self.json, self.value(name)?)
    }

    /// The whole text, in which this object has the field.
    fn with_tier(&self, word: &str) -> Vec<u8> {
        let end = self.place.start + self.json[self.place.clone()].trim_ascii_end().len() - 1;
        let comma = if self.fields.is_empty() { "" } else { "," };
        let (replaced, text) = match self.value(FIELD) {
            Some(value) => (value, format!("\"{word}\"")),
            None => (end..end, format!("{comma}\"{FIELD}\":\"{word}\"")),
        };
        [&self.json[..replaced.start], text.as_bytes(), &self.json[replaced.end..]].concat()
    }
}

const DATA: &[u8] = b"data:";
const FIELD_BYTES: usize = 32;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_api_has_the_tier_in_its_own_place_and_words() {
        let named =
            |events: &str| String::from_utf8(ServiceTier::Flex.named_in_events(events.as_bytes())).unwrap();
        for (before, after) in [
            (r#"{"choices":[]}"#, r#"{"choices":[],"service_tier":"flex"}"#),
            (r#"{"service_tier":null, "choices":[] }"#, r#"{"service_tier":"flex", "choices":[] }"#),
            (r#"{"response":{"id":"r"},"n":1}"#, r#"{"response":{"id":"r","service_tier":"flex"},"n":1}"#),
            (r#"{"message":{"usage":{}}}"#, r#"{"message":{"usage":{"service_tier":"batch"}}}"#),
            (
                r#"{"stop_reason":null,"usage":{"n":1}}"#,
                r#"{"stop_reason":null,"usage":{"n":1,"service_tier":"batch"}}"#,
            ),
        ] {
            assert_eq!(named(&format!("id: 1\ndata: {before}\n\n")), format!("id: 1\ndata: {after}\n\n"));
        }
        for kept in
            ["[DONE]", r#"{"error":{"message":"choices"}}"#, r#"{"message":"a"}"#, r#"{"choices":["#, ""]
        {
            assert_eq!(named(&format!("data: {kept}\n\n")), format!("data: {kept}\n\n"));
        }
    }
}
