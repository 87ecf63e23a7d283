//! The request with which an edge continues a broken stream at another node: one line of JSON, followed by the client's
//! unchanged body.

use crate::event::PrefixHash;
use serde::{Deserialize, Serialize};
use std::borrow::Cow;

/// `{"path":…,"position":…,"token_ids":[…],"hash":"…","seed":…}`
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ResumeLine {
    /// The endpoint of the original request.
    pub path: String,
    /// All tokens sent so far, in order. Their number is the position.
    pub token_ids: Vec<u32>,
    /// hₙ as computed by the edge. The answering node sends its own in the headers of its response.
    pub hash: PrefixHash,
    /// As in the `rhumb-seed` header. A seed in the client's body takes precedence over both.
    pub seed: u64,
    /// Prompt tokens that the first engine found in its cache. The usage reports these, whatever the next one finds.
    pub cached_tokens: u64,
}

/// Why a body is not a request to resume. The message never quotes the body.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum BadResume {
    #[error("the first line has no end within {LINE_BYTES_MAX} bytes")]
    NoLine,
    #[error("the first line is not a valid resume request")]
    Malformed,
    #[error("the position is {position}, but there are {tokens} token ids")]
    Position { position: u64, tokens: usize },
    #[error("more than {TOKENS_MAX} tokens")]
    TooMany,
}

impl ResumeLine {
    /// The number of tokens sent so far.
    pub fn position(&self) -> u64 {
        self.token_ids.len() as u64
    }

    /// False if [`ResumeLine::split`] would reject this number of tokens. Such a stream cannot be resumed.
    pub fn is_bounded(tokens: usize) -> bool {
        tokens <= TOKENS_MAX
    }

    /// The line with its line break. The client's body follows it.
    pub fn to_line(&self) -> Vec<u8> {
        let wire = Wire {
            path: self.path.as_str().into(),
            position: self.position(),
            token_ids: self.token_ids.as_slice().into(),
            hash: self.hash.to_string().into(),
            seed: self.seed,
            cached_tokens: Some(self.cached_tokens).filter(|tokens| *tokens > 0),
        };
        let mut line = serde_json::to_vec(&wire).expect("strings and numbers always serialise");
        line.push(b'\n');
        line
    }

    /// Separates the line from the client's body.
    pub fn split(body: &[u8]) -> Result<(Self, &[u8]), BadResume> {
        let within = &body[..body.len().min(LINE_BYTES_MAX)];
        let end = within.iter().position(|byte| *byte == b'\n').ok_or(BadResume::NoLine)?;
        let wire: Wire<'_> = serde_json::from_slice(&body[..end]).map_err(|_| BadResume::Malformed)?;
        let Wire { path, position, token_ids, hash, seed, cached_tokens } = wire;
        if token_ids.len() > TOKENS_MAX {
            return Err(BadResume::TooMany);
        }
        if token_ids.len() as u64 != position {
            return Err(BadResume::Position { position, tokens: token_ids.len() });
        }
        let hash = hash.parse().map_err(|_| BadResume::Malformed)?;
        let cached_tokens = cached_tokens.unwrap_or(0);
        let line =
            Self { path: path.into_owned(), token_ids: token_ids.into_owned(), hash, seed, cached_tokens };
        Ok((line, &body[end + 1..]))
    }
}

#[derive(Serialize, Deserialize)]
struct Wire<'a> {
    #[serde(borrow)]
    path: Cow<'a, str>,
    position: u64,
    token_ids: Cow<'a, [u32]>,
    #[serde(borrow)]
    hash: Cow<'a, str>,
    seed: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    cached_tokens: Option<u64>,
}

/// The longest context of current models. No vocabulary has a million entries, so ids have at most six digits, and the
/// line always fits into [`LINE_BYTES_MAX`].
const TOKENS_MAX: usize = 1 << 17;
/// Agents and engines accept this much in addition to the 32 MiB of a client's body.
pub const LINE_BYTES_MAX: usize = 1 << 20;

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn line(token_ids: Vec<u32>) -> ResumeLine {
        let hash = PrefixHash::from_prompt(&token_ids);
        ResumeLine { path: "/v1/completions".to_owned(), token_ids, hash, seed: 7, cached_tokens: 0 }
    }

    fn refused(text: &str) -> BadResume {
        ResumeLine::split(text.as_bytes()).unwrap_err()
    }

    #[test]
    fn line_matches_the_protocol() {
        let found = String::from_utf8(line(vec![17, 204]).to_line()).unwrap();
        let hash = PrefixHash::from_prompt(&[17, 204]);
        let expected =
            r#"{"path":"/v1/completions","position":2,"token_ids":[17,204],"hash":"HASH","seed":7}"#;
        assert_eq!(found, expected.replace("HASH", &hash.to_string()) + "\n");
    }

    #[test]
    fn malformed_lines_are_rejected() {
        let good = String::from_utf8(line(vec![1, 2]).to_line()).unwrap();
        assert_eq!(refused(""), BadResume::NoLine);
        assert_eq!(refused(good.trim_end()), BadResume::NoLine);
        assert_eq!(refused(&(" ".repeat(LINE_BYTES_MAX) + &good)), BadResume::NoLine);
        for (from, to) in [
            ("[1,2]", "[1,-2]"),
            ("[1,2]", "[1,2.0]"),
            ("[1,2]", "[1,4294967296]"),
            ("\"seed\":7", "\"seed\":7,\"seed\":7"),
            ("\"seed\":7", "\"seed\":-1"),
            (",\"seed\":7", ""),
            ("\"hash\":\"", "\"hash\":\"0"),
        ] {
            assert_eq!(refused(&good.replace(from, to)), BadResume::Malformed, "{to}");
        }
        let three = good.replace("\"position\":2", "\"position\":3");
        assert_eq!(refused(&three), BadResume::Position { position: 3, tokens: 2 });
    }

    #[test]
    fn the_longest_response_fits_and_one_token_more_does_not() {
        let longest = line(vec![999_999; TOKENS_MAX]);
        assert_eq!(ResumeLine::split(&longest.to_line()).map(|(found, _)| found), Ok(longest));
        let too_many = line(vec![1; TOKENS_MAX + 1]);
        assert!(ResumeLine::is_bounded(TOKENS_MAX) && !ResumeLine::is_bounded(TOKENS_MAX + 1));
        assert_eq!(ResumeLine::split(&too_many.to_line()), Err(BadResume::TooMany));
    }

    proptest! {
        #[test]
        fn lines_round_trip_and_leave_the_body_unchanged(
            path: String, token_ids: Vec<u32>, seed: u64, body: Vec<u8>,
        ) {
            let line = ResumeLine { path, seed, ..line(token_ids) };
            let sent = [line.to_line(), body.clone()].concat();
            prop_assert_eq!(ResumeLine::split(&sent), Ok((line, body.as_slice())));
        }

        #[test]
        fn parsing_never_panics(
            bytes: Vec<u8>, cut in any::<prop::sample::Index>(), byte: u8,
        ) {
            let _ = ResumeLine::split(&bytes);
            let mut sent = line(vec![1, 2, 3]).to_line();
            let at = cut.index(sent.len());
            sent[at] = byte;
            let _ = ResumeLine::split(&sent);
        }
    }
}
