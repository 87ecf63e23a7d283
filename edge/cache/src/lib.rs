//! Decides what the response cache stores, and what a hit looks like. Pure.
//!
//! A [`Scope`] and a request make a [`Key`]. [`chat`] turns a response or its stream into one entry that serves both.
//! [`embeddings`] splits a request and its response by input. [`Directives`] are what a client asks of the cache.

pub mod chat;
pub mod embeddings;

use std::time::Duration;

pub type Key = [u8; 32];

/// All that a response depends on besides its request.
#[derive(Clone, Default)]
pub struct Scope(blake3::Hasher);

/// The `cache-control` of a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Directives {
    /// `None` if the client wants a new response.
    pub age_max: Option<Duration>,
    pub may_store: bool,
}

impl Scope {
    /// With its length, so that no other parts make the same bytes.
    pub fn add(&mut self, part: &[u8]) {
        self.0.update(&(part.len() as u64).to_le_bytes()).update(part);
    }

    pub fn key(&self) -> Key {
        self.0.finalize().into()
    }
}

impl Directives {
    pub fn parse(header: &[u8]) -> Self {
        let mut directives = Self { age_max: Some(Duration::MAX), may_store: true };
        for word in String::from_utf8_lossy(header).to_ascii_lowercase().split(',').map(str::trim) {
            let seconds = word.strip_prefix("max-age=").map(|it| it.trim_matches('"').parse().unwrap_or(0));
            let age_max = match (word, seconds) {
                ("no-cache" | "no-store", _) | (_, Some(0)) => None,
                (_, seconds) => Some(seconds.map_or(Duration::MAX, Duration::from_secs)),
            };
            directives.age_max = directives.age_max.min(age_max);
            directives.may_store &= word != "no-store";
        }
        directives
    }
}

/// The largest response that is stored.
pub const ENTRY_BYTES_MAX: usize = 1 << 20;

#[cfg(test)]
mod tests;
