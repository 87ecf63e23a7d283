//! Joins the frames of a message. tungstenite would double its buffer, and hold up its thread while it copies 16 MiB.

use tungstenite::{Error, Message};

/// A message of which some frames have arrived.
pub(crate) struct Fragments {
    pub(crate) frames: usize,
    /// `None` for a binary message.
    text: Option<String>,
    /// All of a binary message, or the incomplete character at the end of a text.
    bytes: Vec<u8>,
}

impl Fragments {
    pub(crate) fn new(is_text: bool) -> Self {
        Self { frames: 0, text: is_text.then(String::new), bytes: Vec::new() }
    }

    pub(crate) fn len(&self) -> usize {
        self.text.as_ref().map_or(0, String::len) + self.bytes.len()
    }

    /// Adds the payload of a frame, to a message that may have `bytes_max`.
    pub(crate) fn push(&mut self, payload: &[u8], bytes_max: usize) -> Result<(), Error> {
        self.frames += 1;
        // Pages that are never written take no memory.
        let capacity = if self.len() + payload.len() > MOVED_BYTES_MAX { bytes_max } else { 0 };
        let Some(text) = &mut self.text else {
            self.bytes.reserve_exact(capacity.saturating_sub(self.bytes.len()));
            self.bytes.extend_from_slice(payload);
            return Ok(());
        };
        self.bytes.extend_from_slice(payload);
        let whole = match str::from_utf8(&self.bytes) {
            Err(cut) if cut.error_len().is_none() => str::from_utf8(&self.bytes[..cut.valid_up_to()])?,
            checked => checked?,
        };
        text.reserve_exact(capacity.saturating_sub(text.len()));
        text.push_str(whole);
        self.bytes.drain(..whole.len());
        Ok(())
    }

    pub(crate) fn finish(self) -> Result<Message, Error> {
        Ok(match self.text {
            Some(text) => Message::text(text + str::from_utf8(&self.bytes)?),
            None => Message::binary(self.bytes),
        })
    }
}

/// The longest message that is still moved to a larger buffer. That takes a few milliseconds.
const MOVED_BYTES_MAX: usize = 4 << 20;
