//! Stock engines: vLLM, llama.cpp and SGLang as their makers ship them.
//!
//! This package is pure. It reads and writes bodies; the caller sends them.
//!
//! What a server says about itself:
//!
//! - [`listing`]: which engine it is, and which models it serves.
//! - [`self_test`]: how it is configured.
//! - [`metrics`]: how busy it is.
//! - [`hosted`]: the same in short, as its agent tells it.
//! - [`readings`]: whose reading of its metrics an edge goes by.
//! - [`sleep`]: what it may be asked without waking or loading a model.
//! - [`condition`]: what its errors mean.
//! - [`checkup`]: what works through it.
//!
//! What any server gets, and what its client gets:
//!
//! - [`terms`] writes the request, with the fields that clients must not choose ([`adapt`]), in the server's [`dialect`].
//!   The result is [`Edited`], not copied.
//! - [`output_bounds`] holds it to the `max_tokens` of its model.
//! - [`response`] turns the server's response into the client's.
//! - [`prefill`] divides a request between two servers, and [`transfers`] notices when that is in vain.
//! - [`media`] measures the work that is not counted in tokens.
//!
//! How a stream survives its server:
//!
//! 1. [`request`] asks the engine for token ids.
//! 2. [`editor`] removes them from each [`chunk`] again, and adds the chunk to a [`transcript`]. [`pattern`] does the
//!    same faster for most chunks, and [`prompt_ids`] for the first. An agent sends only [`short_ids`] of a long prompt.
//! 3. After a break, [`resume`] makes a request from the transcript with which another server continues, as far as its
//!    [`abilities`] go. [`seam`] checks how that stream begins, and inside of a tool call [`derender`] parses it.
//!    [`json_rest`] keeps it to its schema. A server that gets text instead of ids may repeat some, which [`echo`] removes.
//! 4. Otherwise the other server starts over, and [`replay`] checks and skips what the client already has.

mod abilities;
pub mod adapt;
pub mod checkup;
mod chunk;
pub mod condition;
pub mod derender;
pub mod dialect;
mod echo;
mod edited;
mod editor;
pub mod hosted;
mod json;
pub mod json_rest;
pub mod listing;
pub mod media;
pub mod metrics;
pub mod output_bounds;
mod pattern;
pub mod prefill;
mod prompt_ids;
pub mod readings;
mod redact;
mod replay;
mod request;
pub mod response;
pub mod response_id;
mod resume;
mod seam;
pub mod self_test;
pub mod short_ids;
pub mod sleep;
pub mod terms;
mod thought_markers;
pub mod transcript;
pub mod transfers;

pub use abilities::Abilities;
pub use edited::Edited;
pub use listing::{ListedModel, Listing};
pub use metrics::Gauges;
pub use redact::redact;
pub use replay::Differs;
pub use request::Obstacle;
pub use response::Response;
pub use resume::{Continuable, Resumption, Way, can_pause};
pub use self_test::SelfTest;
pub use terms::{Call, Terms};
pub use transcript::Transcript;
