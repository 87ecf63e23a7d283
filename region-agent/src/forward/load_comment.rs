//! Rewrites the load comment at the end of an event stream: replaces the engine's load by the node's, and adds how many
//! tokens were relayed.
//!
//! The engine reports one replica under its own boot id. An edge keeps one load per node and version, and would take
//! the other boot id for a restart. Everything else passes unchanged, byte for byte.

use bytes::{Bytes, BytesMut};
use types::{LoadFrame, header};

/// Rewrites one stream. Holds back only the beginning of what may be a load comment or an id, never a line of data.
#[derive(Default)]
pub struct LoadComments {
    held: BytesMut,
    is_inside_line: bool,
    tokens: u64,
    /// The position in the id of the latest event.
    position: Option<u64>,
}

impl LoadComments {
    /// Takes the next bytes of the stream and returns those that can be sent. `replace` maps the engine's load to the
    /// load that the edge gets.
    pub fn pass(&mut self, bytes: Bytes, mut replace: impl FnMut(LoadFrame) -> LoadFrame) -> Bytes {
        let bytes = if self.held.is_empty() {
            bytes
        } else {
            self.held.extend_from_slice(&bytes);
            self.held.split().freeze()
        };
        let mut changed = BytesMut::new();
        let mut passed = 0;
        let mut line = if self.is_inside_line { next_line(&bytes, 0) } else { Some(0) };
        self.is_inside_line = true;
        while let Some(start) = line {
            match parse_line(&bytes[start..]) {
                Line::Comment { length, frame } => {
                    changed.extend_from_slice(&bytes[passed..start]);
                    // A separate block, because edges read one comment per block.
                    let witness = format!(": {}{}\n\n", header::WITNESS_COMMENT, self.tokens);
                    let load = format!(": {}{}", header::LOAD_COMMENT, replace(frame));
                    changed.extend_from_slice((witness + &load).as_bytes());
                    passed = start + length;
                }
                Line::Unfinished => {
                    self.is_inside_line = false;
                    self.held.extend_from_slice(&bytes[start..]);
                    return join(changed, bytes.slice(passed..start));
                }
                Line::Id { position, tokens } => {
                    // If an id could not be read, the next position includes its tokens.
                    let passed = self.position.map_or(tokens, |before| position.saturating_sub(before));
                    self.tokens = self.tokens.saturating_add(passed);
                    self.position = Some(position);
                }
                Line::Other => {}
            }
            line = next_line(&bytes, start);
        }
        join(changed, bytes.slice(passed..))
    }

    /// How many tokens of the response were relayed.
    pub fn tokens(&self) -> u64 {
        self.tokens
    }

    /// Returns what was held back when the stream ended.
    pub fn rest(&mut self) -> Bytes {
        self.held.split().freeze()
    }
}

enum Line {
    Comment {
        length: usize,
        frame: LoadFrame,
    },
    /// Too little has arrived to tell a load comment or an id. An empty line is unfinished too, but nothing is held
    /// back for it.
    Unfinished,
    /// The id of an event, and how many tokens it names.
    Id {
        position: u64,
        tokens: u64,
    },
    Other,
}

fn parse_line(line: &[u8]) -> Line {
    let unfinished = || if line.len() > HELD_MAX { Line::Other } else { Line::Unfinished };
    if let Some(id) = line.strip_prefix(ID) {
        return match parse_id(id) {
            Some(line) => line,
            None if memchr::memchr(b'\n', id).is_none() => unfinished(),
            None => Line::Other,
        };
    }
    if BEGINNING.starts_with(line) || ID.starts_with(line) {
        return Line::Unfinished;
    }
    let Some(text) = line.strip_prefix(BEGINNING) else { return Line::Other };
    let Some(end) = memchr::memchr(b'\n', text) else { return unfinished() };
    let frame = std::str::from_utf8(&text[..end]).ok().and_then(|text| text.parse().ok());
    // Invalid frames pass unchanged: edges skip comments that they do not know.
    frame.map_or(Line::Other, |frame| Line::Comment { length: BEGINNING.len() + end, frame })
}

/// Counts the tokens of `<position>:<token ids>:<hash>`. The edge checks the hash.
fn parse_id(id: &[u8]) -> Option<Line> {
    let (position, rest) = id.split_at(memchr::memchr(b':', id)?);
    let ids = &rest[1..];
    let ids = &ids[..memchr::memchr(b':', ids)?];
    let tokens = if ids.is_empty() { 0 } else { 1 + memchr::memchr_iter(b',', ids).count() as u64 };
    let position = std::str::from_utf8(position).ok()?.parse().ok()?;
    Some(Line::Id { position, tokens })
}

fn next_line(bytes: &[u8], from: usize) -> Option<usize> {
    memchr::memchr(b'\n', &bytes[from..]).map(|at| from + at + 1)
}

fn join(mut changed: BytesMut, rest: Bytes) -> Bytes {
    if changed.is_empty() {
        return rest;
    }
    changed.extend_from_slice(&rest);
    changed.freeze()
}

/// `: ` and [`header::LOAD_COMMENT`].
const BEGINNING: &[u8] = b": rhumb-load ";
/// Every event of an annotated stream begins with this.
const ID: &[u8] = b"id: ";
/// A load frame has at most 1,024 bytes. An id of this length has about 300 tokens, so no text waits for it.
const HELD_MAX: usize = 2048;

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    const ENGINES: &str = "boot=1 seq=7 state=serving";

    fn ours(_: LoadFrame) -> LoadFrame {
        LoadFrame { boot: 0xa9e, ..Default::default() }
    }

    fn pass_all(chunks: &[&[u8]]) -> Vec<u8> {
        let mut comments = LoadComments::default();
        let mut out: Vec<u8> =
            chunks.iter().flat_map(|chunk| comments.pass(Bytes::copy_from_slice(chunk), ours)).collect();
        out.extend_from_slice(&comments.rest());
        out
    }

    #[test]
    fn the_comment_begins_as_the_protocol_says() {
        assert_eq!(BEGINNING, format!(": {}", header::LOAD_COMMENT).as_bytes());
    }

    #[test]
    fn tokens_are_counted_from_any_start_and_in_any_chunks() {
        let stream = b"id: 41:7,8:x\ndata: {}\n\nid: 42:9:x\ndata: id: 9:1:x\n\nid: 45:1,2,3:x\ndata: {}\n\n";
        for size in 1..=stream.len() {
            let mut comments = LoadComments::default();
            for chunk in stream.chunks(size) {
                comments.pass(Bytes::copy_from_slice(chunk), ours);
            }
            assert_eq!(comments.tokens(), 6, "in chunks of {size}");
        }
        let mut strange = LoadComments::default();
        strange.pass(Bytes::from_static(b"id: 99999999999999999999:1:x\nid: 5:1:x\nid: 2:1:x\n"), ours);
        assert_eq!(strange.tokens(), 1, "what goes back counts for nothing");
    }

    #[test]
    fn the_comment_is_replaced_with_a_witness_before_it_and_nothing_else() {
        let stream = format!(
            "id: 1:2:3\ndata: {{\"a\":\": rhumb-load x\"}}\n\n: rhumb-load {ENGINES}\n\ndata: [DONE]\n\n"
        );
        let comments = format!(": rhumb-witness 1\n\n: rhumb-load {}", ours(LoadFrame::default()));
        let expected = stream.replace(&format!(": rhumb-load {ENGINES}"), &comments);
        assert_eq!(String::from_utf8(pass_all(&[stream.as_bytes()])).unwrap(), expected);
    }

    #[test]
    fn the_engine_s_load_is_passed_to_the_caller() {
        let mut reported = None;
        let comment = Bytes::from(format!(": rhumb-load {ENGINES}\n"));
        LoadComments::default().pass(comment, |frame| {
            reported = Some(frame);
            frame
        });
        assert_eq!(reported, Some(ENGINES.parse().unwrap()));
    }

    #[test]
    fn invalid_load_frames_pass_unchanged() {
        let endless = format!(": rhumb-load {}", "x".repeat(10_000));
        for stream in [": rhumb-load nonsense\n\n", ": rhumb-lo", ": keep-alive\n\n", endless.as_str()] {
            assert_eq!(pass_all(&[stream.as_bytes()]), stream.as_bytes());
        }
    }

    #[test]
    fn a_token_is_never_held_back() {
        let mut comments = LoadComments::default();
        for (event, is_held) in [
            ("id: 1:2:3\ndata: {}\n\n", false),
            ("data: half", false),
            (" of it\n", false),
            ("id: 2:3", true),
            (":4\ndata: {}\n\n", false),
            (": rhumb-load", true),
        ] {
            let passed = comments.pass(Bytes::from(event), ours);
            assert_eq!(passed.is_empty(), is_held, "{event}");
        }
    }

    proptest! {
        #[test]
        fn cuts_make_no_difference(
            lines in prop::collection::vec(prop_oneof![
                Just(format!(": rhumb-load {ENGINES}\n")),
                Just("\n".to_owned()),
                "(: rhumb-load |: |data: |:)?[a-z: \n]{0,12}\n",
            ], 0..8),
            cuts in prop::collection::vec(any::<prop::sample::Index>(), 0..8),
        ) {
            let stream = lines.concat();
            let mut cuts: Vec<_> = cuts.iter().map(|cut| cut.index(stream.len() + 1)).collect();
            cuts.extend([0, stream.len()]);
            cuts.sort_unstable();
            let chunks: Vec<_> = cuts.windows(2).map(|ends| &stream.as_bytes()[ends[0]..ends[1]]).collect();
            let whole = pass_all(&[stream.as_bytes()]);
            prop_assert_eq!(pass_all(&chunks), whole.clone());
            let lines: Vec<_> = stream.split('\n').map(|line| match line.strip_prefix(": rhumb-load ") {
                Some(frame) if frame.parse::<LoadFrame>().is_ok() =>
                    format!(": rhumb-witness 0\n\n: rhumb-load {}", ours(LoadFrame::default())),
                _ => line.to_owned(),
            }).collect();
            // A comment that the stream's end cuts off stays as it is.
            if stream.ends_with('\n') {
                prop_assert_eq!(whole, lines.join("\n").into_bytes());
            }
        }
    }
}
