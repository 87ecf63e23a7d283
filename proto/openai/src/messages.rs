//! `POST /v1/messages`: Anthropic's API, [translated](crate::translate) to and from chat completions.
//!
//! [`request`] translates a request and its [`blocks`]; [`answer`] writes the message. [`error`] and [`models`] are this
//! API's forms of errors and of the list of models.

mod answer;
mod blocks;
pub mod error;
pub mod models;
mod request;

pub use request::{Purpose, translate};

/// The only value of the header `anthropic-version` that is in use.
pub const VERSION: &str = "2023-06-01";

#[cfg(test)]
mod tests;
