//! Finds in one pass all that the edge needs of the large parts of a request: where its turns end, for routing to a
//! cache; how much of it is files, for limits; and where its fields are, for edits.

use crate::engine_fields;
use crate::error::BadRequest;
use crate::scan::{self, Flaw, Strings, Token};
use std::borrow::Cow;
use std::ops::Range;

/// Positions in the body of a request.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Outline {
    /// The list of messages up to the end of the last one, or the prompt of a completion.
    pub prompt: Range<usize>,
    pub is_chat: bool,
    /// Where the messages before an assistant's end, for the first turn and the latest ones. The requests of those turns
    /// ended there.
    pub turn_ends: Vec<usize>,
    /// Where the last messages end, or zero. Some clients add to a conversation without the assistant's responses.
    pub latest_ends: [usize; 4],
    /// The text of `prompt_cache_key`, or else of `session_id`, `metadata.session_id` or `metadata.user_id`.
    pub session: Option<Range<usize>>,
    /// The value of `user`, or else of `safety_identifier` or `metadata.user_id`, with its quotes.
    user: Option<Range<usize>>,
    /// The top-level fields of the request. The list stops at one more than [`FIELDS_MAX`].
    pub fields: Vec<Field>,
    /// The size of long strings of Base64, which are audio and images.
    pub file_bytes: usize,
    /// A field that is [meant for routers](engine_fields), and is not null.
    pub engine_field: Option<String>,
    /// Some message has a part that is not text.
    pub(crate) has_media: bool,
    pub(crate) flaw: Option<Flaw>,
    /// A field such as `Model`.
    other_model: Option<String>,
}

/// Both are JSON, so the name has its quotes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Field {
    pub name: Range<usize>,
    pub value: Range<usize>,
}

/// Each edit looks at all fields. A chat request of vLLM has about eighty if all are used.
pub const FIELDS_MAX: usize = 512;

/// An outline while its body is read. The fields of the request have depth 1, those of a message 3, and those of a part
/// of its content 5.
#[derive(Default)]
struct Reader<'a> {
    body: &'a [u8],
    outline: Outline,
    within: Within,
    /// The name of the top-level field that is being read.
    name: Range<usize>,
    value_begin: usize,
    /// The latest names at the depths 2, 3 and 5, with their quotes.
    names: [&'a [u8]; 3],
    session_rank: u8,
    user_rank: u8,
    message_end: Option<usize>,
    /// Set inside of a part: whether its type has said that it is text.
    part_is_text: Option<bool>,
}

/// The field of the request that a token belongs to.
#[derive(Default, Clone, Copy, PartialEq, Eq)]
enum Within {
    Messages,
    Prompt,
    Metadata,
    /// The highest rank counts.
    Session(u8),
    User(u8),
    Reserved,
    /// An object with more fields for the engine.
    Extras,
    #[default]
    Other,
}

impl Outline {
    /// Accepts any bytes. The result means something only for a valid request.
    pub fn from_body(body: &[u8]) -> Self {
        Self::scan(body, Strings::Unchecked)
    }

    pub fn scan(body: &[u8], strings: Strings) -> Self {
        let mut reader = Reader { body, ..Reader::default() };
        reader.outline.fields.reserve(FIELDS_USUAL);
        let flaw = scan::walk(body, strings, |depth, token| reader.read(depth, token)).err();
        Self { flaw, ..reader.outline }
    }

    /// The end user that the body names.
    pub fn user<'a>(&self, body: &'a [u8]) -> Option<Cow<'a, [u8]>> {
        self.user.clone().map(|quoted| scan::string(&body[quoted]))
    }

    /// Records a message that was written into the empty list of a chat, and ends here.
    pub(crate) fn add_message(&mut self, end: usize, is_assistants: bool) {
        if is_assistants {
            self.end_turn(Some(self.latest_ends[3]).filter(|end| *end > 0));
        }
        self.end_message(end);
        self.prompt.end = end;
    }

    /// Moves all that follows those messages by their length.
    pub(crate) fn make_room(&mut self, bytes: usize) {
        let ranges = self.fields.iter_mut().flat_map(|Field { name, value }| [name, value]);
        let places = ranges.flat_map(|Range { start, end }| [start, end]);
        places.filter(|at| **at > self.prompt.start).for_each(|at| *at += bytes);
    }

    fn end_turn(&mut self, at: Option<usize>) {
        if self.turn_ends.len() == TURNS_MAX {
            self.turn_ends.remove(1);
        }
        self.turn_ends.extend(at);
    }

    fn end_message(&mut self, at: usize) {
        let [_, a, b, c] = self.latest_ends;
        self.latest_ends = [a, b, c, at];
    }

    /// Rejects a body that also has a field such as `Model`. Some servers accept any case, and use the last one.
    pub(crate) fn check_spelling(&self) -> Result<(), BadRequest> {
        self.other_model.as_ref().map_or(Ok(()), |name| {
            let reason = format!("the body also has a field {name}, which some servers would use instead");
            Err(BadRequest::WrongType { param: "model".to_owned(), reason })
        })
    }
}

impl Field {
    pub fn name<'a>(&self, body: &'a [u8]) -> Cow<'a, [u8]> {
        scan::string(&body[self.name.clone()])
    }
}

impl Reader<'_> {
    #[inline]
    fn read(&mut self, depth: usize, token: Token) {
        if let Token::Text(text) = &token
            && text.len() >= FILE_BYTES_MIN
        {
            self.outline.file_bytes += file_bytes(&self.body[text.start + 1..text.end - 1]);
        }
        match (depth, token) {
            (1, Token::Name(name)) => self.begin_field(name),
            (1, Token::Text(value) | Token::Word(value)) => self.end_field(value),
            (2, Token::Open(at)) => self.value_begin = at,
            (2, Token::Close(at)) => self.end_field(self.value_begin..at + 1),
            (_, token) if self.within == Within::Messages => self.read_message(depth, token),
            (_, Token::Name(name)) if self.within == Within::Extras => self.check_name(name),
            (2, Token::Name(name)) => self.names[0] = &self.body[name],
            (2, Token::Text(text)) if self.within == Within::Metadata => match self.names[0] {
                b"\"session_id\"" => self.name_session(2, text),
                b"\"user_id\"" => {
                    self.name_user(1, text.clone());
                    self.name_session(1, text);
                }
                _ => {}
            },
            _ => {}
        }
    }

    fn begin_field(&mut self, name: Range<usize>) {
        self.within = match &*scan::string(&self.body[name.clone()]) {
            b"messages" => Within::Messages,
            b"prompt" => Within::Prompt,
            b"metadata" => Within::Metadata,
            b"prompt_cache_key" => Within::Session(4),
            b"session_id" => Within::Session(3),
            b"user" => Within::User(3),
            b"safety_identifier" => Within::User(2),
            other if other.eq_ignore_ascii_case(b"model") && other != b"model" => {
                self.outline.other_model = Some(String::from_utf8_lossy(other).into_owned());
                Within::Other
            }
            other if engine_fields::is_reserved(other) => Within::Reserved,
            other if engine_fields::holds_fields(other) => Within::Extras,
            _ => Within::Other,
        };
        self.name = name;
    }

    fn end_field(&mut self, value: Range<usize>) {
        let Outline { prompt, is_chat, latest_ends, fields, .. } = &mut self.outline;
        // The elements of a list have no name.
        if !self.name.is_empty() && fields.len() <= FIELDS_MAX {
            fields.push(Field { name: self.name.clone(), value: value.clone() });
        }
        match (self.within, self.body[value.start]) {
            (Within::Messages, b'[' | b'{') => {
                (*prompt, *is_chat) = (value.start..latest_ends[3].max(value.start), true);
            }
            (Within::Prompt, b'[' | b'{') if !*is_chat => *prompt = value.start..value.end - 1,
            (Within::Prompt, b'"') if !*is_chat => *prompt = value,
            (Within::Session(rank), b'"') => self.name_session(rank, value),
            (Within::User(rank), b'"') => self.name_user(rank, value),
            (Within::Reserved, first) if first != b'n' => self.check_name(self.name.clone()),
            _ => {}
        }
    }

    fn check_name(&mut self, quoted: Range<usize>) {
        let name = scan::string(&self.body[quoted]);
        if engine_fields::is_reserved(&name) {
            self.outline.engine_field = Some(String::from_utf8_lossy(&name).into_owned());
        }
    }

    fn name_session(&mut self, rank: u8, text: Range<usize>) {
        if rank > self.session_rank && text.len() > 2 {
            (self.session_rank, self.outline.session) = (rank, Some(text.start + 1..text.end - 1));
        }
    }

    fn name_user(&mut self, rank: u8, text: Range<usize>) {
        if rank > self.user_rank && text.len() > 2 {
            self.user_rank = rank;
            self.outline.user = Some(text);
        }
    }

    fn read_message(&mut self, depth: usize, token: Token) {
        let (body, outline) = (self.body, &mut self.outline);
        match (depth, token) {
            (3, Token::Name(name)) => self.names[1] = &body[name],
            (3, Token::Text(text))
                if body[text.clone()] == *b"\"assistant\"" && is_named(self.names[1], b"role") =>
            {
                outline.end_turn(self.message_end.take());
            }
            (3, Token::Close(at)) => {
                outline.end_message(at + 1);
                (self.message_end, self.names[1]) = (Some(at + 1), b"");
            }
            (5, Token::Open(at)) if body[at] == b'{' && is_named(self.names[1], b"content") => {
                self.part_is_text = Some(false);
            }
            (5, Token::Name(name)) => self.names[2] = &body[name],
            (5, Token::Text(kind)) if self.part_is_text.is_some() && is_named(self.names[2], b"type") => {
                self.part_is_text =
                    Some(matches!(&*scan::string(&body[kind]), b"text" | b"refusal" | b"thinking"));
            }
            (5, Token::Close(_)) => outline.has_media |= self.part_is_text.take() == Some(false),
            _ => {}
        }
    }
}

fn is_named(quoted: &[u8], name: &[u8]) -> bool {
    !quoted.is_empty() && *scan::string(quoted) == *name
}

/// The length of a string, without its quotes, if it is a file; otherwise zero.
pub(crate) fn file_bytes(text: &[u8]) -> usize {
    let is_file = text.len() + r#""""#.len() >= FILE_BYTES_MIN && is_base64(&text[text.len() - WORD_MAX..]);
    if is_file { text.len() } else { 0 }
}

/// Some clients escape characters of Base64, as `\/` and `\u002B`. Text of other alphabets has many more escapes.
fn is_base64(end: &[u8]) -> bool {
    let is_of_it = |byte: &u8| byte.is_ascii_alphanumeric() || b"+/=-_\\".contains(byte);
    end.iter().all(is_of_it) && memchr::memchr_iter(b'\\', end).count() < end.len() / 10
}

/// An edge that shares the turns of a conversation with others still finds the last one that it has seen.
const TURNS_MAX: usize = 12;
const FIELDS_USUAL: usize = 8;
/// A shorter string may be text.
const FILE_BYTES_MIN: usize = 4 << 10;
/// Text of this length contains a space or a letter of another alphabet.
const WORD_MAX: usize = 256;

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn a_turn_ends_where_its_request_ended() {
        let first = r#"{"messages": [{"role":"user","content":[{"text":"assistant"}, "}]"]}"#;
        let second = r#", {"content":"\"assistant\"","role" : "assistant"}, {"role":"tool","content":""}"#;
        let body =
            |turns: usize| format!(r#"{first}{}], "tools":[{{"a":"assistant"}}]}}"#, second.repeat(turns));
        let end = |turns| Outline::from_body(body(turns).as_bytes()).prompt.end;
        assert_eq!(end(0), first.len());
        assert_eq!(Outline::from_body(body(2).as_bytes()).turn_ends, [end(0), end(1)]);
        let long = Outline::from_body(body(100).as_bytes()).turn_ends;
        assert_eq!((long.len(), long[0], long[TURNS_MAX - 1]), (TURNS_MAX, end(0), end(99)));
    }

    #[test]
    fn the_prompt_of_a_completion_is_text_or_a_list() {
        for (body, prompt) in
            [(r#"{"prompt":"a b","n":1}"#, r#""a b""#), (r#"{"prompt":[[1],[2]]}"#, "[[1],[2]")]
        {
            assert_eq!(&body[Outline::from_body(body.as_bytes()).prompt], prompt);
        }
    }

    #[test]
    fn only_fields_of_the_request_itself_name_a_session() {
        for (body, session) in [
            (r#"{"metadata":{"user_id":"u"},"prompt_cache_key":"k","session_id":"s"}"#, Some("k")),
            (r#"{"prompt_cache_key":"","metadata":{"a":"b","user_id":"u"}}"#, Some("u")),
            (r#"{"prompt_cache_key":null,"model":"m","session_id":["s"]}"#, None),
            (r#"{"input":[{"prompt_cache_key":"k"}],"tool":{"user_id":"u"},"metadata":"m"}"#, None),
        ] {
            assert_eq!(
                Outline::from_body(body.as_bytes()).session.map(|text| &body[text]),
                session,
                "{body}"
            );
        }
    }

    #[test]
    fn fields_are_found_whatever_their_values() {
        let body = r#" { "a" : [{"b":1}] , "\u0063":-1.5e3,"d":"}","e":{ },"f":null } "#;
        let fields = Outline::from_body(body.as_bytes()).fields;
        let found = fields
            .iter()
            .map(|it| format!("{}={}", it.name(body.as_bytes()).escape_ascii(), &body[it.value.clone()]));
        assert_eq!(Vec::from_iter(found), [r#"a=[{"b":1}]"#, "c=-1.5e3", r#"d="}""#, "e={ }", "f=null"]);
        assert_eq!(Outline::from_body(br#"["a",{"b":1}]"#).fields, []);
        let many = format!("{{{}\"z\":0}}", r#""a":0,"#.repeat(9_000));
        assert_eq!(Outline::from_body(many.as_bytes()).fields.len(), FIELDS_MAX + 1);
    }

    #[test]
    fn only_parts_of_content_are_media() {
        for (message, has_media) in [
            (r#"{"content":[{"text":"image_url","type":"text"},{"type":"thinking"},"a"]}"#, false),
            (r#"{"content":"a","tool_calls":[{"type":"function"}]}"#, false),
            (r#"{"content":[{"type":"text"},{"type":"image_url","image_url":{"type":"text"}}]}"#, true),
            (r#"{"\u0063ontent":[{"image_url":"a"}]}"#, true),
        ] {
            let body = format!(r#"{{"tools":[{{"content":[{{}}]}}],"messages":[{message}]}}"#);
            assert_eq!(Outline::from_body(body.as_bytes()).has_media, has_media, "{message}");
        }
    }

    proptest! {
        #[test]
        fn positions_lie_in_any_body(body in r#"([\[\]{}:,"\\]|"messages":|"prompt":|"assistant"|"session_id":){0,30}"#) {
            let Outline { prompt, session, turn_ends, .. } = Outline::from_body(body.as_bytes());
            prop_assert!([prompt].into_iter().chain(session).all(|range| body.get(range).is_some()));
            prop_assert!(turn_ends.iter().all(|end| *end <= body.len()));
        }
    }
}
