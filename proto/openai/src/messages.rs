//! `POST /v1/messages`: Anthropic's API, [translated](crate::translate) to and from chat completions.
//!
//! [`request`] translates a request, its [`blocks`] and its [`tools`]; [`writer`] writes the message, with the
//! blocks of [`hosted`] tools. [`error`] and
//! [`models`] are this API's forms of errors and of the list of models.

mod blocks;
pub mod error;
mod hosted;
pub mod models;
mod request;
mod tools;
mod writer;

pub use request::{Purpose, translate, translate_with};

/// The first value of the header `anthropic-version` with today's events.
pub const OLDEST_VERSION: &str = "2023-06-01";

/// Whether a value of `anthropic-version` is served. Later versions have only added fields so far, and to refuse
/// one would lock out each client that updates its SDK.
pub fn is_served(version: &[u8]) -> bool {
    let is_like_oldest =
        |(byte, oldest): (&u8, u8)| *byte == oldest || byte.is_ascii_digit() && oldest != b'-';
    let is_date = version.len() == OLDEST_VERSION.len()
        && version.iter().zip(OLDEST_VERSION.bytes()).all(is_like_oldest);
    is_date && version >= OLDEST_VERSION.as_bytes()
}

#[cfg(test)]
mod tests;
