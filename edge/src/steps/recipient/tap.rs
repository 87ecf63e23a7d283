//! Copies a response for the cache while it is sent, before any translation.
//!
//! The end of such a response is held until it is in the cache. Otherwise the client's next request could be first, and
//! miss the entry or get the one that it has just replaced.

use super::{COLLECTED_BYTES_MAX, Collected};
use bytes::Bytes;

pub(crate) enum Tap {
    Chat {
        recording: Box<cache::chat::Recording>,
        /// What a server's dialect has changed in the request.
        adjusted: String,
    },
    /// A response that is passed through. If it `is_held`, the recipient gets none of it.
    Bytes { response: Collected, is_held: bool },
}

/// The write that tells a client that its response is complete.
pub(super) enum HeldEnd {
    LastPart(Bytes),
    Whole { status: u16, headers: Vec<(&'static str, String)>, json: Bytes },
}

impl Tap {
    /// Both return whether the recipient gets nothing.
    pub(super) fn begin(&mut self, status: u16) -> bool {
        let Self::Bytes { response, is_held } = self else { return false };
        response.status = status;
        *is_held
    }

    pub(super) fn write(&mut self, part: &[u8]) -> bool {
        match self {
            Self::Chat { recording, .. } => recording.add_events(part),
            // Without its status, nothing of it is used.
            Self::Bytes { response, .. } if response.body.len() + part.len() > COLLECTED_BYTES_MAX => {
                *response = Collected::default();
            }
            Self::Bytes { response, .. } => response.body.extend_from_slice(part),
        }
        matches!(self, Self::Bytes { is_held: true, .. })
    }
}
