//! Names, on the wire and as sort keys.
//!
//! A sort key has the labels from the last to the first, in lower case, each followed by a zero. Keys compare in the
//! canonical order of DNSSEC (RFC 4034, 6.1), and the key of an ancestor is a prefix.

use crate::data::BadZone;

/// A checked name of a zone.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Name {
    // First, since it decides the order.
    key: Vec<u8>,
    wire: Vec<u8>,
}

impl Name {
    pub fn parse(text: &str) -> Result<Self, BadZone> {
        let bad = |reason| Err(BadZone::Name { name: text.to_owned(), reason });
        let mut wire = Vec::with_capacity(text.len() + 2);
        for label in text.split('.') {
            if label == "*" {
                return bad("wildcards are not supported");
            }
            if !(1..=LABEL_BYTES_MAX).contains(&label.len()) {
                return bad("a label must have 1 to 63 characters");
            }
            // All of these sort after `*`, which the proof that there is no wildcard relies on.
            if !label.bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-' | b'_')) {
                return bad("only lower-case letters, digits, hyphens and underscores are allowed");
            }
            wire.push(label.len() as u8);
            wire.extend(label.bytes());
        }
        wire.push(0);
        if wire.len() > NAME_BYTES_MAX {
            return bad("it has more than 253 characters");
        }
        Ok(Self::from_wire(wire))
    }

    fn from_wire(wire: Vec<u8>) -> Self {
        Self { key: sort_key(&wire, &mut [0; NAME_BYTES_MAX]).to_vec(), wire }
    }

    pub fn key(&self) -> &[u8] {
        &self.key
    }

    pub fn wire(&self) -> &[u8] {
        &self.wire
    }

    pub fn label_count(&self) -> u8 {
        labels(&self.wire).count() as u8
    }

    /// True for the ancestor itself, too.
    pub fn is_within(&self, ancestor: &Self) -> bool {
        self.key.starts_with(&ancestor.key)
    }

    pub fn parent(&self) -> Option<Self> {
        let first = labels(&self.wire).next()?;
        Some(Self::from_wire(self.wire[1 + first.len()..].to_vec()))
    }
}

/// The key of a well-formed name without pointers.
pub fn sort_key<'a>(wire: &[u8], buffer: &'a mut [u8; NAME_BYTES_MAX]) -> &'a [u8] {
    let mut start = buffer.len();
    for label in labels(wire) {
        start -= label.len() + 1;
        for (to, from) in buffer[start..].iter_mut().zip(label) {
            // A zero in a query must not end the label. No zone has a 0 or a 1, so the order stays the same.
            *to = from.to_ascii_lowercase().max(1);
        }
        buffer[start + label.len()] = 0;
    }
    &buffer[start..]
}

fn labels(mut wire: &[u8]) -> impl Iterator<Item = &[u8]> {
    std::iter::from_fn(move || {
        let (length, rest) = wire.split_first().filter(|(length, _)| **length > 0)?;
        let (label, rest) = rest.split_at_checked(usize::from(*length))?;
        wire = rest;
        Some(label)
    })
}

pub const NAME_BYTES_MAX: usize = 255;
pub const LABEL_BYTES_MAX: usize = 63;
