//! Finds the texts of a request.
//!
//! Every string counts unless it is known to be a name or a setting, so a field that only some engine reads is checked
//! too. So is each of two fields with one name.

use crate::fold::{self, Fold, Reading};
use openai::BadRequest;
use openai::multipart::{self, Form};
use serde::de::{DeserializeSeed, Deserializer, Error, IgnoredAny, MapAccess, SeqAccess, Visitor};
use std::fmt;
use std::ops::Range;

/// The texts of a request: one for each message, tool, document or other field.
#[derive(Debug, Default)]
pub struct Prompt {
    /// All texts, with a line break between the parts of each.
    all: String,
    texts: Vec<Range<usize>>,
    /// Where those line breaks are that come before a part of a message's content.
    seams: Vec<usize>,
    /// The parts that have another [reading](Reading::Apart), in that one.
    apart: Vec<String>,
    parts: usize,
    /// A field with input that is not text.
    pub unreadable_input: Option<String>,
    /// A field that asks for output that cannot be checked.
    pub unreadable_output: Option<String>,
}

/// Visits one JSON value.
struct Walk<'a> {
    prompt: &'a mut Prompt,
    /// The field of the request that it is in, and its own name, both in lower case.
    field: &'a str,
    key: &'a str,
    depth: usize,
}

impl Prompt {
    /// Reads a body, which is JSON or a form.
    pub fn read(content_type: &str, body: &[u8]) -> Result<Self, BadRequest> {
        if multipart::is_form(content_type) {
            let mut prompt = Self::default();
            for (name, value) in Form::parse(content_type, body)?.0 {
                match str::from_utf8(value).ok().filter(|_| !is_media(name.trim_end_matches("[]"))) {
                    None => prompt.cannot_read(name),
                    Some(text) if is_setting(name, text) => {}
                    Some(text) => prompt.add(text, ""),
                }
                prompt.end_text();
            }
            return Ok(prompt);
        }
        let walk = |json: &[u8]| -> serde_json::Result<Self> {
            let mut prompt = Self::default();
            let walk = Walk { prompt: &mut prompt, field: "", key: "", depth: 0 };
            walk.deserialize(&mut serde_json::Deserializer::from_slice(json))?;
            // In a body that is no object, no field has ended the text.
            prompt.end_text();
            Ok(prompt)
        };
        let walked = walk(body).or_else(|_| walk(&fold::with_whole_characters(body)));
        walked.map_err(|error| BadRequest::NotJson { reason: error.to_string() })
    }

    pub fn from_texts(texts: &[&str]) -> Self {
        let mut prompt = Self::default();
        for text in texts {
            prompt.add(text, "");
            prompt.end_text();
        }
        prompt
    }

    pub fn texts(&self) -> impl Iterator<Item = &str> + Clone {
        self.texts.iter().map(|range| &self.all[range.clone()])
    }

    pub fn bytes(&self) -> usize {
        self.all.len()
    }

    /// Whether `test` holds for a text. Templates join parts with or without a line break, so it sees both.
    pub fn any(&self, test: impl Fn(&str) -> bool) -> bool {
        self.apart.iter().any(|part| test(part))
            || self.texts.iter().any(|range| {
                let seams = [range.start, range.end].map(|at| self.seams.partition_point(|seam| *seam < at));
                let seams = &self.seams[seams[0]..seams[1]];
                let starts = [range.start].into_iter().chain(seams.iter().map(|seam| seam + 1));
                let parts =
                    starts.zip(seams.iter().chain([&range.end])).map(|(start, end)| &self.all[start..*end]);
                test(&self.all[range.clone()]) || !seams.is_empty() && test(&parts.collect::<String>())
            })
    }

    fn start(&self) -> usize {
        self.texts.last().map_or(0, |last| last.end)
    }

    fn add(&mut self, part: &str, key: &str) {
        if self.all.len() > self.start() && !part.is_empty() {
            self.seams.extend(matches!(key, "text" | "content").then_some(self.all.len()));
            self.all.push('\n');
        }
        let (start, mut apart) = (self.all.len(), String::new());
        Fold::whole(part, Reading::for_key(key), &mut self.all);
        if !fold::is_plain(part) {
            Fold::whole(part, Reading::Apart, &mut apart);
            self.apart.extend((apart != self.all[start..]).then_some(apart));
        }
        self.parts += 1;
    }

    fn end_text(&mut self) {
        if self.all.len() > self.start() {
            self.texts.push(self.start()..self.all.len());
        }
    }

    fn cannot_read(&mut self, field: &str) {
        self.unreadable_input.get_or_insert_with(|| field.chars().take(NAME_CHARS_MAX).collect());
    }
}

impl Walk<'_> {
    /// The client chooses the names of its keys, and templates print them.
    fn is_free_form(&self) -> bool {
        FREE_FORM.contains(&self.field) || self.key == "arguments"
    }

    /// Engines return token ids on request, also those of text that they still hold back.
    fn flag(self, is_set: bool) {
        if is_set
            && self.field.starts_with("return_")
            && !matches!(self.field, "return_documents" | "return_text")
        {
            self.prompt.unreadable_output = Some(self.field.chars().take(NAME_CHARS_MAX).collect());
        }
    }

    fn number(self, is_positive: bool) {
        match self.field {
            "prompt" | "input" | "query" | "documents" if self.key == self.field => {
                self.prompt.cannot_read(self.field);
            }
            // The tokens that were not chosen can spell a text of their own.
            "top_logprobs" | "logprobs" | "prompt_logprobs" if is_positive => {
                self.prompt.unreadable_output = Some(self.field.to_owned());
            }
            _ => self.flag(is_positive),
        }
    }
}

impl<'de> DeserializeSeed<'de> for Walk<'_> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, json: D) -> Result<(), D::Error> {
        if self.prompt.parts > PARTS_MAX {
            return Err(D::Error::custom("it has more than 200,000 strings"));
        }
        json.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for Walk<'_> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("JSON")
    }

    fn visit_str<E>(self, text: &str) -> Result<(), E> {
        // Servers in Python take "1" for 1, and "yes" for true.
        if self.depth == 1 && (self.field.ends_with("logprobs") || self.field.starts_with("return_")) {
            self.number(true);
        } else if self.key == "type" && !self.is_free_form() && (is_media(text) || text == "document") {
            self.prompt.cannot_read(self.field);
        } else if !is_setting(self.key, text) || self.is_free_form() && self.key != "type" {
            self.prompt.add(text, self.key);
        }
        Ok(())
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<(), A::Error> {
        let Self { prompt, field, key, depth } = self;
        while list.next_element_seed(Walk { prompt, field, key, depth: depth + 1 })?.is_some() {
            if depth == 1 {
                prompt.end_text();
            }
        }
        Ok(())
    }

    fn visit_map<A: MapAccess<'de>>(self, mut object: A) -> Result<(), A::Error> {
        let is_free_form = self.is_free_form();
        let Self { prompt, field, key: outer, depth } = self;
        while let Some(name) = object.next_key::<String>()? {
            // Servers in Go ignore the case of names.
            let lower = name.to_ascii_lowercase();
            let field = if depth == 0 { &lower } else { field };
            let key = match (outer, lower.as_str()) {
                ("arguments", _) => outer,
                // Only there is it encrypted.
                (_, "data") if outer != "reasoning_details" => "",
                (_, key) => key,
            };
            let is_name =
                name.len() <= 40 && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_');
            if is_free_form || !is_name {
                prompt.add(&name, "");
            } else if depth == 0 && NOT_FOR_MODELS.contains(&key) {
                object.next_value::<IgnoredAny>()?;
                continue;
            } else if is_media(key) {
                if object.next_value::<Option<IgnoredAny>>()?.is_some() {
                    prompt.cannot_read(field);
                    prompt.unreadable_output =
                        prompt.unreadable_output.take().or((field == "audio").then(|| lower.clone()));
                }
                continue;
            }
            object.next_value_seed(Walk { prompt, field, key, depth: depth + 1 })?;
            if depth == 0 {
                prompt.end_text();
            }
        }
        Ok(())
    }

    fn visit_u64<E>(self, number: u64) -> Result<(), E> {
        self.number(number > 0);
        Ok(())
    }

    fn visit_i64<E>(self, _: i64) -> Result<(), E> {
        // For vLLM, -1 means all.
        self.number(true);
        Ok(())
    }

    fn visit_f64<E>(self, number: f64) -> Result<(), E> {
        self.number(number != 0.0);
        Ok(())
    }

    fn visit_bool<E>(self, is_set: bool) -> Result<(), E> {
        self.flag(is_set);
        Ok(())
    }

    fn visit_unit<E>(self) -> Result<(), E> {
        Ok(())
    }
}

/// Whether a key or the type of a part stands for input that is not text.
fn is_media(name: &str) -> bool {
    let is_about = name
        .rsplit_once('_')
        .is_some_and(|(_, last)| ["id", "name", "config", "s", "format"].contains(&last));
    name.split('_')
        .any(|word| ["image", "audio", "video", "file", "mask"].contains(&word.trim_end_matches('s')))
        && !is_about
        && !name.starts_with("return_")
        || name.ends_with("_embeds")
        || matches!(name, "input_ids" | "prompt_token_ids" | "token_ids" | "multi_modal_data")
}

/// Whether a value is a name, a choice or a signature. A sentence in such a field is checked.
pub(crate) fn is_setting(key: &str, value: &str) -> bool {
    let is_word = || value.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"_-.:/+=".contains(&byte));
    let is_opaque = matches!(key, "data" | "signature" | "thought_signature" | "encrypted_content");
    let is_short = matches!(key, "id" | "tool_call_id" | "model") && value.len() <= 256
        || (SETTINGS.contains(&key) || key.ends_with("_reason")) && value.len() <= 32;
    (is_opaque || is_short) && is_word()
}

const SETTINGS: [&str; 16] = [
    "role",
    "type",
    "format",
    "response_format",
    "encoding_format",
    "tool_choice",
    "reasoning_effort",
    "verbosity",
    "service_tier",
    "modalities",
    "size",
    "quality",
    "voice",
    "language",
    "temperature",
    "ttl",
];
const FREE_FORM: [&str; 6] =
    ["tools", "functions", "response_format", "chat_template_kwargs", "guided_json", "structured_outputs"];
/// Fields of the request that no prompt is made of.
const NOT_FOR_MODELS: [&str; 8] = [
    "model",
    "user",
    "metadata",
    "stop",
    "cache_salt",
    "prompt_cache_key",
    "safety_identifier",
    "logit_bias",
];
const PARTS_MAX: usize = 200_000;
const NAME_CHARS_MAX: usize = 64;

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn read(json: &str) -> Prompt {
        Prompt::read("application/json", json.as_bytes()).unwrap()
    }

    #[test]
    fn a_body_that_is_no_object_has_its_text_found() {
        for body in [r#""word""#, r#"["m", "word"]"#, r#"[{"a": "b"}, "word"]"#] {
            assert!(read(body).any(|text| text.contains("word")), "{body}");
        }
    }

    #[test]
    fn all_roles_tools_and_unknown_fields_have_their_text_found() {
        let prompt = read(
            r#"{"model": "m", "user": "u", "stream": true, "tool_choice": "auto", "messages": [
            {"role": "system", "content": "\u0041\u200bB"},
            {"role": "user", "content": "first", "Content": [{"type": "text", "text": "AC"}, {"text": "ME"}]},
            {"role": "assistant", "content": null, "tool_calls": [
                {"id": "call_1", "type": "function", "function": {"name": "f", "arguments": "{\"\\u0041\": 1}"}}]},
            {"role": "say it", "tool_call_id": "call_1", "content": "result"}],
            "tools": [{"type": "function", "function": {"image": {"my key": 1}}}], "odd": {"deep": ["text"]}}"#,
        );
        let texts = [
            "AB",
            "first\nAC\nME",
            "f\n{\"A\": 1}",
            "say it\nresult",
            "type\nfunction\nimage\nmy key",
            "text",
        ];
        assert_eq!(Vec::from_iter(prompt.texts()), texts);
        assert!(prompt.any(|text| text == "firstACME") && !prompt.any(|text| text.contains("Bfirst")));
        assert!(prompt.any(|text| text == "A B") && !prompt.any(|text| text.contains("imagemy")));
        assert_eq!((prompt.unreadable_input, prompt.unreadable_output), (None, None));
        let data = read(
            r#"{"documents": [{"data": "one"}], "messages": [{"reasoning_details": [{"data": "two"}]}]}"#,
        );
        assert_eq!(Vec::from_iter(data.texts()), ["one"]);
        let odd = read(r#"{"documents": [{"a key": "x"}], "tools": [{"data": "a.word"}]}"#);
        assert_eq!(Vec::from_iter(odd.texts()), ["a key\nx", "data\na.word"]);
    }

    #[test]
    fn what_is_not_text_is_named() {
        for (json, input, output) in [
            (r#""messages": [{"content": [{"type": "image_url"}]}]"#, Some("messages"), None),
            (r#""messages": [{"content": [{"Input_Audio": {}}]}]"#, Some("messages"), None),
            (r#""messages": [{"images": ["AAAA"]}]"#, Some("messages"), None),
            (r#""messages": [{"audio": null}], "logprobs": true, "top_logprobs": 0"#, None, None),
            (r#""prompt": [[1, 2]], "logprobs": 2"#, Some("prompt"), Some("logprobs")),
            (r#""input_ids": [1]"#, Some("input_ids"), None),
            (r#""kv_transfer_params": {"prompt_token_ids": [1]}"#, Some("kv_transfer_params"), None),
            (r#""prompt_embeds": "AAAA""#, Some("prompt_embeds"), None),
            (r#""audio": {"voice": "a"}"#, Some("audio"), Some("audio")),
            (
                r#""query": "q", "documents": ["\ud83d", {"text": "b", "id": 1, "file_name": "c"}]"#,
                None,
                None,
            ),
            (r#""return_token_ids": true, "return_documents": true"#, None, Some("return_token_ids")),
            (r#""top_logprobs": "2""#, None, Some("top_logprobs")),
        ] {
            let prompt = read(&format!("{{{json}}}"));
            assert_eq!(
                (prompt.unreadable_input.as_deref(), prompt.unreadable_output.as_deref()),
                (input, output),
                "{json}"
            );
        }
        let part = |name, value| {
            format!("--b\r\nContent-Disposition: form-data; name=\"{name}\"\r\n\r\n{value}\r\n")
        };
        let form =
            [part("model", "m"), part("image[]", "GIF"), part("prompt", "a cat"), "--b--\r\n".to_owned()];
        let prompt = Prompt::read("multipart/form-data; boundary=b", form.concat().as_bytes()).unwrap();
        assert_eq!(
            (Vec::from_iter(prompt.texts()), prompt.unreadable_input.as_deref()),
            (vec!["a cat"], Some("image[]"))
        );
        let many = format!(r#"{{"input": [{}"a"]}}"#, r#""a","#.repeat(PARTS_MAX + 1));
        assert!(Prompt::read("", many.as_bytes()).is_err());
    }

    proptest! {
        #[test]
        fn a_body_may_be_anything(json in r#"(\{"(input|tools|arguments)":|\[|\]|\}|,|"a\\u200b"|"\\u200b"|""|1){0,16}"#) {
            if let Ok(prompt) = Prompt::read("", json.as_bytes()) {
                prompt.any(|text| text.contains('x'));
            }
        }
    }
}
