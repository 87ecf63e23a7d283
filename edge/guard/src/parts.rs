//! Finds the texts of one item of a request, and what of it a guard cannot read.
//!
//! Every string counts unless it is known to be a name or a setting, so a field that only some engine reads is checked
//! too.

use crate::dialect::Side;
use crate::fold::{self, Folded, Reading};
use crate::source::{Format, Item, is_name, malformed};
use openai::BadRequest;
use openai::scan::{self, Strings, Token};
use openai::translate::text::parts_of;
use std::ops::Range;
use types::intent::{TextRole, UnreadableKind};

#[derive(Default)]
pub(crate) struct Parts {
    /// All parts as a server decodes them, with a line break after each.
    pub(crate) text: String,
    pub(crate) list: Vec<Part>,
    /// How many of them are texts. The others are numbers and keys, which are only masked.
    pub(crate) text_count: usize,
    /// `None` if it is unknown or ambiguous. Then all rules apply.
    pub(crate) role: Option<TextRole>,
    pub(crate) unreadable: Vec<(Side, UnreadableKind)>,
    /// The signatures of thoughts: where the object of each begins, and its string.
    pub(crate) signatures: Vec<(usize, Range<usize>)>,
}

pub(crate) struct Part {
    /// In [`Parts::text`].
    pub(crate) range: Range<usize>,
    /// In the item, without quotes.
    pub(crate) raw: Range<usize>,
    pub(crate) decoding: Folded,
    pub(crate) reading: Reading,
    /// It is the content of a message, or a part of that.
    pub(crate) is_content: bool,
    pub(crate) is_number: bool,
    /// What a model reads between the part before and this one.
    pub(crate) separator: &'static str,
    /// Where the object around it begins.
    pub(crate) object: usize,
}

/// Reads the tokens of an item in JSON.
struct Walk<'a> {
    item: Item<'a>,
    json: &'a str,
    parts: Parts,
    /// For the item, and for each list or object that is open.
    levels: Vec<Level>,
    roles: usize,
    /// The numbers and keys that may be values, and whether each is a number.
    others: Vec<(Range<usize>, bool)>,
}

#[derive(Clone)]
struct Level {
    start: usize,
    /// The name of the next value, in lower case. Entries of a list have that of the list.
    key: String,
    /// Set if that value is not text.
    media: Option<UnreadableKind>,
}

impl Parts {
    pub(crate) fn read(item: Item<'_>) -> Result<Self, BadRequest> {
        let text = simdutf8::basic::from_utf8(item.raw);
        let role = match item.field {
            _ if item.format == Format::Response => Some(TextRole::Assistant),
            "" | "messages" => None,
            field if FREE_FORM.contains(&field) => Some(TextRole::System),
            _ => Some(TextRole::User),
        };
        let mut parts = Self { role, ..Self::default() };
        let media = media_kind(item.field.trim_end_matches("[]"));
        match (item.format, text) {
            (Format::Json, _) if matches!(item.field, "model" | "cache_salt" | "logit_bias") => {}
            (Format::Json, text) => {
                let levels = vec![Level { start: 0, key: key_within("", item.field), media }];
                let mut walk = Walk {
                    item,
                    json: text.map_err(|_| malformed())?,
                    parts,
                    levels,
                    roles: 0,
                    others: Vec::new(),
                };
                scan::walk(item.raw, Strings::Checked, |_, token| walk.take(token))
                    .map_err(|_| malformed())?;
                return Ok(walk.finish());
            }
            (Format::Form | Format::Response, Ok(text)) if media.is_none() => {
                if !is_setting(item.field, text) {
                    parts.add(text, 0..text.len(), "", 0);
                }
            }
            (Format::Form | Format::Response, _) => {
                parts.cannot_read(Side::Input, media.unwrap_or(UnreadableKind::Files));
            }
        }
        Ok(Self { text_count: parts.list.len(), ..parts })
    }

    fn add(&mut self, text: &str, raw: Range<usize>, key: &str, object: usize) -> Option<&mut Part> {
        if text.is_empty() { None } else { self.add_even_if_empty(text, raw, key, object) }
    }

    fn add_even_if_empty(
        &mut self,
        text: &str,
        raw: Range<usize>,
        key: &str,
        object: usize,
    ) -> Option<&mut Part> {
        let range = self.text.len()..self.text.len() + text.len();
        self.text.reserve(text.len() + 1);
        self.text.extend([text, "\n"]);
        let is_content = matches!(key, "text" | "content");
        self.list.push(Part {
            range,
            raw,
            reading: Reading::for_key(key),
            is_content,
            is_number: false,
            separator: "\n",
            object,
            decoding: Folded::default(),
        });
        self.list.last_mut()
    }

    fn cannot_read(&mut self, side: Side, kind: UnreadableKind) {
        if !self.unreadable.contains(&(side, kind)) {
            self.unreadable.push((side, kind));
        }
    }
}

impl Walk<'_> {
    fn finish(mut self) -> Parts {
        self.parts.text_count = self.parts.list.len();
        for (raw, is_number) in self.others {
            if let Some(part) =
                self.parts.add(&fold::whole(&self.json[raw.clone()], Reading::Escaped), raw, "", 0)
            {
                part.is_number = is_number;
            }
        }
        self.parts
    }

    fn take(&mut self, token: Token) {
        let Some(level) = self.levels.last() else { return };
        match (token, level.media) {
            // The caller rejects the request.
            _ if self.parts.list.len() + self.parts.signatures.len() + self.others.len() > PARTS_MAX => {}
            (Token::Open(start), media) => {
                self.levels.push(Level { start, ..level.clone() });
                if let Some(kind) = media {
                    self.media(kind, "");
                }
            }
            (Token::Close(_), _) => drop(self.levels.pop()),
            (Token::Name(quoted), _) => self.name(quoted.start + 1..quoted.end - 1),
            (Token::Word(range), _) if &self.json[range.clone()] == "null" => {}
            (Token::Text(range) | Token::Word(range), Some(kind)) => self.media(kind, &self.json[range]),
            (Token::Text(quoted), None) => self.string(quoted),
            (Token::Word(range), None) => self.word(range),
        }
    }

    fn name(&mut self, raw: Range<usize>) {
        let [.., outer, level] = &mut self.levels[..] else { return };
        if outer.media.is_some() {
            return;
        }
        let name = fold::whole(&self.json[raw.clone()], Reading::Escaped);
        level.key = key_within(&outer.key, &name);
        level.media = None;
        if is_free_form(self.item.field, &outer.key) || !is_name(&name) {
            self.parts.add(&name, raw, "", level.start);
            return;
        }
        if name.len() >= VALUE_BYTES_MIN && name.bytes().any(|byte| byte.is_ascii_digit()) {
            self.others.push((raw, false));
        }
        if is_for_models(&self.item) {
            level.media = media_kind(&level.key);
        }
    }

    fn string(&mut self, quoted: Range<usize>) {
        let Some(Level { start, key, .. }) = self.levels.last() else { return };
        let field = self.item.field;
        let raw = quoted.start + 1..quoted.end - 1;
        if field == "messages" && matches!(key.as_str(), "text" | "content") {
            return self.content(raw, *start);
        }
        let mut text = String::with_capacity(raw.len());
        let decoding = fold::append(&self.json[raw.clone()], Reading::Escaped, &mut text);
        if key == "role" && field == "messages" && self.levels.len() == 2 {
            self.roles += 1;
            self.parts.role = if self.roles == 1 { role_named(&text) } else { None };
        }
        let is_free_form = is_free_form(field, key) || !is_for_models(&self.item);
        let media = || if text == "document" { Some(UnreadableKind::Files) } else { media_kind(&text) };
        // Servers in Python take "1" for 1, and "yes" for true.
        if self.levels.len() == 1 && (field.ends_with("logprobs") || field.starts_with("return_")) {
            self.asks_for_tokens(true);
        } else if key == "type"
            && !is_free_form
            && let Some(kind) = media()
        {
            self.parts.cannot_read(Side::Input, kind);
        } else if !is_setting(key, &text) || is_free_form && key != "type" {
            if let Some(part) = self.parts.add(&text, raw, key, *start) {
                part.decoding = decoding;
            }
        } else if key == "signature" {
            self.parts.signatures.push((*start, quoted));
        }
    }

    /// Takes the text of a message, in which a translation may have joined several parts.
    fn content(&mut self, raw: Range<usize>, object: usize) {
        if raw.is_empty() {
            return;
        }
        for within in parts_of(&self.json[raw.clone()]) {
            if self.parts.list.len() > PARTS_MAX {
                return;
            }
            let own = raw.start + within.start..raw.start + within.end;
            let mut text = String::with_capacity(own.len());
            let decoding = fold::append(&self.json[own.clone()], Reading::Escaped, &mut text);
            // An empty part still has its line breaks.
            if let Some(part) = self.parts.add_even_if_empty(&text, own, "content", object) {
                part.decoding = decoding;
                if within.start > 0 {
                    part.separator = "\n\n";
                }
            }
        }
    }

    fn word(&mut self, raw: Range<usize>) {
        let Some(Level { key, .. }) = self.levels.last() else { return };
        let field = self.item.field;
        match &self.json[raw.clone()] {
            "false" => {}
            "true" => self.asks_for_tokens(false),
            _ if key == field && matches!(field, "prompt" | "input" | "query" | "documents") => {
                self.parts.cannot_read(Side::Input, UnreadableKind::TokenIds);
            }
            number if key == "arguments" || number.len() >= VALUE_BYTES_MIN && WITH_DATA.contains(&field) => {
                self.others.push((raw, true));
            }
            // For vLLM, -1 means all.
            number if number.parse() != Ok(0.0) => self.asks_for_tokens(true),
            _ => {}
        }
    }

    /// Takes a setting that is switched on, or that `is_count` above zero.
    fn asks_for_tokens(&mut self, is_count: bool) {
        match self.item.field {
            // The tokens that were not chosen can spell a text of their own.
            "top_logprobs" | "logprobs" | "prompt_logprobs" if is_count => {
                self.parts.cannot_read(Side::Output, UnreadableKind::Logprobs);
            }
            "return_documents" | "return_text" => {}
            // Engines return token ids on request, also those of text that they still hold back.
            field if field.starts_with("return_") => {
                self.parts.cannot_read(Side::Output, UnreadableKind::TokenIds);
            }
            _ => {}
        }
    }

    fn media(&mut self, kind: UnreadableKind, token: &str) {
        self.parts.cannot_read(Side::Input, kind);
        if self.item.field == "audio" {
            self.parts.cannot_read(Side::Output, kind);
        }
        // Some servers take a PDF or a text file in the place of an image.
        let start =
            fold::whole(&token[..token.floor_char_boundary(128)], Reading::Escaped).to_ascii_lowercase();
        if let Some(url) = start.trim_start_matches(['"', ' ']).strip_prefix("data:") {
            let named = url.split('/').next().and_then(media_kind);
            self.parts.cannot_read(Side::Input, named.unwrap_or(UnreadableKind::Files));
        }
    }
}

/// Counts the parts of a request.
pub(crate) fn count(total: &mut usize, more: usize) -> Result<(), BadRequest> {
    *total += more;
    if *total > PARTS_MAX {
        return Err(BadRequest::NotJson { reason: "it has more than 200,000 strings".to_owned() });
    }
    Ok(())
}

/// False for the fields that no prompt is made of. Nothing is blocked for them, but servers get them, so they are masked.
pub(crate) fn is_for_models(item: &Item<'_>) -> bool {
    item.format != Format::Json
        || !matches!(item.field, "user" | "metadata" | "stop" | "prompt_cache_key" | "safety_identifier")
}

/// The client chooses the names of its keys there, and templates print them.
fn is_free_form(field: &str, key: &str) -> bool {
    FREE_FORM.contains(&field) || key == "arguments"
}

fn key_within(outer: &str, name: &str) -> String {
    match outer {
        "arguments" => outer.to_owned(),
        // Only there is it encrypted.
        _ if name.eq_ignore_ascii_case("data") && outer != "reasoning_details" => String::new(),
        _ if !is_name(name) => String::new(),
        _ => name.to_ascii_lowercase(),
    }
}

fn role_named(name: &str) -> Option<TextRole> {
    match name {
        "developer" => Some(TextRole::System),
        "function" => Some(TextRole::Tool),
        _ => name.parse().ok(),
    }
}

/// What a key or the type of a part stands for, if that is not text.
fn media_kind(name: &str) -> Option<UnreadableKind> {
    if name.ends_with("_embeds")
        || matches!(name, "input_ids" | "prompt_token_ids" | "token_ids" | "multi_modal_data")
    {
        return Some(UnreadableKind::TokenIds);
    }
    let last = name.rsplit_once('_').map(|(_, last)| last);
    let is_about = matches!(last, Some("id" | "name" | "config" | "s" | "format"))
        || matches!(name, "file_path" | "file_type" | "file_size");
    if is_about || name.starts_with("return_") {
        return None;
    }
    name.split('_').find_map(|word| match word.trim_end_matches('s') {
        "image" | "mask" => Some(UnreadableKind::Images),
        "audio" => Some(UnreadableKind::Audio),
        "video" => Some(UnreadableKind::Video),
        "file" => Some(UnreadableKind::Files),
        _ => None,
    })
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
pub(crate) const FREE_FORM: [&str; 6] =
    ["tools", "functions", "response_format", "chat_template_kwargs", "guided_json", "structured_outputs"];
const PARTS_MAX: usize = 200_000;
/// Their numbers are data. In a schema or a setting, a placeholder would be invalid.
const WITH_DATA: [&str; 4] = ["messages", "documents", "metadata", "chat_template_kwargs"];
/// A shorter number or key is taken for a setting or a name.
const VALUE_BYTES_MIN: usize = 9;
