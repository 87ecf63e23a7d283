//! Finds the parts of a request by which it is routed to a cache, in one pass and without parsing it.

use crate::depth::{self, Token};
use crate::error::BadRequest;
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
    /// Where the last messages end, or zero. Some clients add to a conversation without the assistant's answers.
    pub latest_ends: [usize; 4],
    /// The text of `prompt_cache_key`, or else of `session_id`, `metadata.session_id` or `metadata.user_id`.
    pub session: Option<Range<usize>>,
    /// A field such as `Model`.
    other_model: Option<String>,
}

impl Outline {
    /// Accepts any bytes. The result means something only for a valid request.
    pub fn of(body: &[u8]) -> Self {
        let mut outline = Self::default();
        let (mut field, mut inner_name, mut session_rank) = (Cow::Borrowed(""), &b""[..], 0);
        let mut message_end = None;
        depth::walk(body, |depth, token| match (depth, token) {
            (1, Token::Name(name)) => {
                field = depth::string(&body[name]);
                if field.eq_ignore_ascii_case("model") && field != "model" {
                    outline.other_model = Some(field.to_string());
                }
            }
            (2, Token::Name(name)) => inner_name = &body[name],
            (2, Token::Open(at)) if field == "messages" || field == "prompt" && !outline.is_chat => {
                (outline.prompt, outline.is_chat) = (at..at, field == "messages");
            }
            (3, Token::Close(at)) if field == "messages" => {
                (message_end, outline.prompt.end) = (Some(at + 1), at + 1);
                let [_, a, b, c] = outline.latest_ends;
                outline.latest_ends = [a, b, c, at + 1];
            }
            (3, Token::Text(text)) if body[text.clone()] == *b"\"assistant\"" && field == "messages" => {
                if outline.turn_ends.len() == TURNS_MAX {
                    outline.turn_ends.remove(1);
                }
                outline.turn_ends.extend(message_end.take());
            }
            (1, Token::Text(text)) if field == "prompt" && !outline.is_chat => outline.prompt = text,
            (2, Token::Close(at)) if field == "prompt" && !outline.is_chat => outline.prompt.end = at,
            (1 | 2, Token::Text(text)) => {
                let rank = match (depth, &*field, inner_name) {
                    (1, "prompt_cache_key", _) => 4,
                    (1, "session_id", _) => 3,
                    (2, "metadata", b"\"session_id\"") => 2,
                    (2, "metadata", b"\"user_id\"") => 1,
                    _ => 0,
                };
                if rank > session_rank && text.len() > 2 {
                    (session_rank, outline.session) = (rank, Some(text.start + 1..text.end - 1));
                }
            }
            _ => {}
        });
        outline
    }

    /// Rejects a body that also has a field such as `Model`. Some servers accept any case, and use the last one.
    pub(crate) fn check_spelling(&self) -> Result<(), BadRequest> {
        self.other_model.as_ref().map_or(Ok(()), |name| {
            let reason = format!("the body also has a field {name}, which some servers would use instead");
            Err(BadRequest::WrongType { param: "model".to_owned(), reason })
        })
    }
}

/// An edge that shares the turns of a conversation with others still finds the last one that it has seen.
const TURNS_MAX: usize = 12;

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
        let end = |turns| Outline::of(body(turns).as_bytes()).prompt.end;
        assert_eq!(end(0), first.len());
        assert_eq!(Outline::of(body(2).as_bytes()).turn_ends, [end(0), end(1)]);
        let long = Outline::of(body(100).as_bytes()).turn_ends;
        assert_eq!((long.len(), long[0], long[TURNS_MAX - 1]), (TURNS_MAX, end(0), end(99)));
    }

    #[test]
    fn the_prompt_of_a_completion_is_text_or_a_list() {
        for (body, prompt) in
            [(r#"{"prompt":"a b","n":1}"#, r#""a b""#), (r#"{"prompt":[[1],[2]]}"#, "[[1],[2]")]
        {
            assert_eq!(&body[Outline::of(body.as_bytes()).prompt], prompt);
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
            assert_eq!(Outline::of(body.as_bytes()).session.map(|text| &body[text]), session, "{body}");
        }
    }

    proptest! {
        #[test]
        fn positions_lie_in_any_body(body in r#"([\[\]{}:,"\\]|"messages":|"prompt":|"assistant"|"session_id":){0,30}"#) {
            let Outline { prompt, session, turn_ends, .. } = Outline::of(body.as_bytes());
            prop_assert!([prompt].into_iter().chain(session).all(|range| body.get(range).is_some()));
            prop_assert!(turn_ends.iter().all(|end| *end <= body.len()));
        }
    }
}
