//! Reads and writes server-sent events.
//!
//! A stream may be cut at any byte. An event without an empty line after it is incomplete and ignored.

use std::fmt::Display;
use std::sync::Arc;

/// The data of the last event of each complete stream.
pub const DONE: &[u8] = b"[DONE]";

/// Writes an event. `data` must not contain a line break.
pub fn write_event(out: &mut Vec<u8>, id: Option<&dyn Display>, data: &[u8]) {
    use std::io::Write;
    if let Some(id) = id {
        writeln!(out, "id: {id}").expect("memory takes every write");
    }
    out.reserve(data.len() + b"data: \n\n".len());
    out.extend_from_slice(b"data: ");
    out.extend_from_slice(data);
    out.extend_from_slice(b"\n\n");
}

/// Splits what this module has written: each event with its empty line, and then what is left.
pub fn split_events(events: &[u8]) -> impl Iterator<Item = &[u8]> {
    let mut last = b'\n';
    events.split_inclusive(move |byte| std::mem::replace(&mut last, *byte) == b'\n' && *byte == b'\n')
}

/// Writes a comment, which clients ignore.
pub fn write_comment(out: &mut Vec<u8>, text: &dyn Display) {
    use std::io::Write;
    write!(out, ": {text}\n\n").expect("memory takes every write");
}

/// A complete event or comment.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Event<'a> {
    pub id: Option<&'a [u8]>,
    /// Consecutive `data` lines are joined with spaces, which mean nothing in JSON.
    pub data: Option<&'a [u8]>,
    pub comment: Option<&'a [u8]>,
    /// The data of an event named `error`, or a field of that name, which llama.cpp used to send.
    pub error: Option<&'a [u8]>,
    /// JSON without `data:`. Some servers and proxies report errors so.
    pub stray: Option<&'a [u8]>,
    /// Set for a long event that has its memory to itself, so that a reader can keep it instead of a copy.
    pub memory: Option<&'a Memory>,
}

pub type Memory = Arc<Vec<u8>>;

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("an event is longer than {EVENT_BYTES_MAX} bytes")]
pub struct EventTooLong;

/// Splits a byte stream into events.
#[derive(Debug, Default)]
pub struct Framer {
    held: Vec<u8>,
    /// Where the next event begins.
    begin: usize,
    /// The next event has no end before this position.
    scanned: usize,
    has_several_lines: bool,
    /// The memory of the last event, if that was long.
    long: Option<Memory>,
}

impl Framer {
    pub fn push(&mut self, bytes: &[u8]) -> Result<(), EventTooLong> {
        self.forget_returned();
        if self.held.len() + bytes.len() > EVENT_BYTES_MAX + READ_BYTES_MAX {
            return Err(EventTooLong);
        }
        let length = self.held.len() + bytes.len();
        if length > self.held.capacity().max(KEPT_BYTES_MAX) && self.scanned > 0 {
            // vLLM's first event has megabytes, and doubling would copy each of them again.
            self.held.reserve_exact(bytes.len() + (7 * length).min(length + AHEAD_BYTES_MAX));
        }
        self.held.extend_from_slice(bytes);
        Ok(())
    }

    /// The buffer to which the caller appends the next of `expected` bytes itself, instead of having them copied.
    pub fn room(&mut self, expected: usize) -> Result<&mut Vec<u8>, EventTooLong> {
        self.forget_returned();
        if self.held.len() > EVENT_BYTES_MAX {
            return Err(EventTooLong);
        }
        if self.held.capacity() - self.held.len() < expected.min(KEPT_BYTES_MAX) {
            self.held.reserve(expected.min(AHEAD_BYTES_MAX));
        }
        Ok(&mut self.held)
    }

    fn forget_returned(&mut self) {
        self.held.drain(..self.begin);
        if self.begin > KEPT_BYTES_MAX {
            self.held.shrink_to_fit();
        }
        (self.scanned, self.begin, self.long) = (self.scanned - self.begin, 0, None);
    }

    /// Returns the next event if it is complete.
    pub fn next_event(&mut self) -> Option<Event<'_>> {
        let mut line_end = self.scanned;
        loop {
            let Some(found) = memchr::memchr(b'\n', &self.held[line_end..]) else {
                self.scanned = self.held.len();
                return None;
            };
            line_end += found;
            let end = match self.held.get(line_end + 1..) {
                Some([b'\n', ..]) => line_end + 2,
                Some([b'\r', b'\n', ..]) => line_end + 3,
                Some([] | [b'\r']) => {
                    // The next bytes show whether this line is the last one of the event.
                    self.scanned = line_end;
                    return None;
                }
                _ => {
                    line_end += 1;
                    self.has_several_lines = true;
                    continue;
                }
            };
            let begin = std::mem::replace(&mut self.begin, end);
            self.scanned = end;
            if std::mem::take(&mut self.has_several_lines) {
                join_data(&mut self.held[begin..line_end]);
                return Some(parse(&self.held[begin..line_end]));
            }
            if end - begin > KEPT_BYTES_MAX && self.held.capacity() - (end - begin) < KEPT_BYTES_MAX {
                let rest = self.held.split_off(end);
                let memory = self.long.insert(std::mem::replace(&mut self.held, rest).into());
                (self.begin, self.scanned) = (0, 0);
                return Some(Event { memory: Some(memory), ..parse_line(&memory[begin..line_end]) });
            }
            return Some(parse_line(&self.held[begin..line_end]));
        }
    }
}

/// Reads an event of one line. That is nearly always data, which then needs no search for another line.
fn parse_line(line: &[u8]) -> Event<'_> {
    let Some(data) = line.strip_prefix(b"data: ") else { return parse(line) };
    Event { data: Some(data.strip_suffix(b"\r").unwrap_or(data)), ..Event::default() }
}

/// Overwrites the line break and the `data:` between two lines of data.
fn join_data(lines: &mut [u8]) {
    let (mut line, mut is_data) = (0, lines.starts_with(DATA));
    while let Some(length) = memchr::memchr(b'\n', &lines[line..]) {
        let end = line + length;
        line = end + 1;
        let was_data = std::mem::replace(&mut is_data, lines[line..].starts_with(DATA));
        if was_data && is_data {
            let end = if lines[..end].ends_with(b"\r") { end - 1 } else { end };
            lines[end..line + DATA.len()].fill(b' ');
        }
    }
}

fn parse(lines: &[u8]) -> Event<'_> {
    let (mut event, mut lines) = (Event::default(), lines.strip_prefix(BYTE_ORDER_MARK).unwrap_or(lines));
    let mut is_error = false;
    while !lines.is_empty() {
        if matches!(lines[0], b'{' | b'[') {
            let end = memchr::memmem::find(lines, b"\ndata:").unwrap_or(lines.len());
            (event.stray, lines) = (Some(&lines[..end]), &lines[end..]);
        }
        let end = memchr::memchr(b'\n', lines).unwrap_or(lines.len());
        let line = lines[..end].strip_suffix(b"\r").unwrap_or(&lines[..end]);
        lines = lines.get(end + 1..).unwrap_or_default();
        let Some(colon) = memchr::memchr(b':', line) else { continue };
        let value = &line[colon + 1..];
        let value = Some(value.strip_prefix(b" ").unwrap_or(value));
        match &line[..colon] {
            b"data" => event.data = value,
            b"id" => event.id = value,
            b"" => event.comment = value,
            b"error" => event.error = value,
            b"event" => is_error = value == Some(b"error"),
            _ => {}
        }
    }
    event.error = event.error.or(event.data.filter(|_| is_error));
    event
}

const BYTE_ORDER_MARK: &[u8] = "\u{feff}".as_bytes();
const DATA: &[u8] = b"data:";
/// The event of one token has about 300 bytes, but models that draw send each image in one, as Base64.
const EVENT_BYTES_MAX: usize = 32 << 20;
/// A stream lasts for minutes, and must not keep the memory of a long first event.
const KEPT_BYTES_MAX: usize = 16 << 10;
/// The token ids of a prompt of a megabyte.
const AHEAD_BYTES_MAX: usize = 2 << 20;
/// How much one read may add before events are taken out.
const READ_BYTES_MAX: usize = 1 << 20;

#[cfg(test)]
mod tests {
    use super::*;

    fn events(pieces: &[&[u8]]) -> Vec<(Option<String>, Option<String>, Option<String>)> {
        let text = |bytes: Option<&[u8]>| bytes.map(|bytes| String::from_utf8_lossy(bytes).into_owned());
        let mut framer = Framer::default();
        let mut all = Vec::new();
        for piece in pieces {
            framer.push(piece).unwrap();
            while let Some(event) = framer.next_event() {
                all.push((text(event.id), text(event.data), text(event.comment)));
            }
        }
        all
    }

    #[test]
    fn any_cut_gives_the_same_events() {
        for line_end in ["\n", "\r\n"] {
            let stream =
                "id: 1:2:ab\ndata: {\"a\":1}\n\n: rhumb-load x\n\ndata:[DONE]\n\ndata: [1,\ndata:2]\n\n"
                    .replace('\n', line_end);
            let whole = events(&[stream.as_bytes()]);
            assert_eq!(whole.len(), 4);
            assert_eq!(whole[3].1.as_ref().unwrap().replace(' ', ""), "[1,2]");
            assert_eq!(whole[0], (Some("1:2:ab".into()), Some("{\"a\":1}".into()), None));
            assert_eq!(whole[1].2.as_deref(), Some("rhumb-load x"));
            assert_eq!(whole[2].1.as_deref(), Some("[DONE]"));
            for cut in 0..=stream.len() {
                let (left, right) = stream.as_bytes().split_at(cut);
                assert_eq!(events(&[left, right]), whole, "cut at {cut}");
            }
            let bytes: Vec<&[u8]> = stream.as_bytes().chunks(1).collect();
            assert_eq!(events(&bytes), whole);
        }
    }

    #[test]
    fn incomplete_events_are_not_returned() {
        assert_eq!(events(&[b"data: {\"a\":1}\n"]), []);
    }

    #[test]
    fn too_long_event_is_an_error() {
        let mut framer = Framer::default();
        let piece = vec![b'x'; 1 << 16];
        let pieces = (EVENT_BYTES_MAX + READ_BYTES_MAX) / piece.len() + 1;
        let refused = (0..pieces).find(|_| framer.next_event().is_some() || framer.push(&piece).is_err());
        assert!(refused.is_some());
    }

    #[test]
    fn a_long_event_stays_where_it_was_read() {
        let (long, mut framer) = (format!("data: {}\r\n\r\n", "7,".repeat(50_000)), Framer::default());
        let (mut rest, mut places) = (long.as_bytes(), Vec::new());
        while !rest.is_empty() {
            assert_eq!(framer.next_event(), None);
            let room = framer.room(rest.len()).unwrap();
            room.extend_from_slice(rest.split_off(..rest.len().min(9_000)).unwrap());
            places.push(room.as_ptr());
        }
        let Event { data, memory, .. } = framer.next_event().unwrap();
        assert_eq!(data, Some(long["data: ".len()..].trim_end().as_bytes()));
        let memory = memory.unwrap().clone();
        assert!(places.iter().all(|place| *place == memory.as_ptr()));

        framer.push(b"data: 1\n\n").unwrap();
        assert_eq!(framer.next_event(), Some(Event { data: Some(b"1"), ..Event::default() }));
        assert_eq!(Arc::strong_count(&memory), 1, "a stream must not hold it for minutes");
    }

    #[test]
    fn what_a_server_announces_is_not_believed() {
        let mut framer = Framer::default();
        assert!(framer.room(usize::MAX).unwrap().capacity() <= AHEAD_BYTES_MAX);
        framer.room(usize::MAX).unwrap().resize(EVENT_BYTES_MAX + 1, b'x');
        assert_eq!(framer.room(usize::MAX).err(), Some(EventTooLong));
    }

    #[test]
    fn written_events_can_be_read() {
        let mut out = Vec::new();
        write_event(&mut out, Some(&"5::00"), b"{}");
        write_comment(&mut out, &"bye");
        assert_eq!(events(&[&out]).len(), 2);
        assert_eq!(out, b"id: 5::00\ndata: {}\n\n: bye\n\n");
    }
}
