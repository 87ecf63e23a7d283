//! Stock engines: vLLM, llama.cpp and SGLang as their makers ship them.
//!
//! This package is pure. It reads and writes bodies; the caller sends them.
//!
//! What a server says about itself:
//!
//! - [`listing`]: which engine it is, and which models it serves.
//! - [`self_test`]: how it is configured.
//! - [`metrics`]: how busy it is.
//! - [`sleep`]: what it may be asked without waking or loading a model.
//! - [`condition`]: what its errors mean.
//!
//! [`adapt`] sets the fields of a request that clients must not choose.
//!
//! How a stream survives its server:
//!
//! 1. [`request`] asks the engine for token ids and usage.
//! 2. [`reader`] removes them from each [`chunk`] again, and adds the chunk to a [`transcript`]. [`pattern`] does the
//!    same faster for most chunks.
//! 3. After a break, [`resume`] makes a request from the transcript with which another server continues.
//! 4. Where that would change the answer, the other server starts over, and [`replay`] checks and skips what the client
//!    already has.

pub mod adapt;
mod chunk;
pub mod condition;
mod json;
pub mod listing;
pub mod metrics;
mod pattern;
pub mod reader;
mod replay;
pub mod request;
pub mod resume;
pub mod self_test;
pub mod sleep;
pub mod transcript;

pub use listing::{ListedModel, Listing};
pub use metrics::Gauges;
pub use reader::{Audience, Reader};
pub use replay::Differs;
pub use request::{Call, Obstacle, Request};
pub use self_test::SelfTest;
pub use transcript::Transcript;
