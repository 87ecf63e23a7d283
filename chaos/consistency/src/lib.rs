//! The load `history` of a drill: real clients of the control plane, and a record of everything that they saw.
//!
//! In reading order:
//! - `load`: what the clients do, with `resources`; `record`: what they saw
//! - `summary`: the result in words
//!
//! The package `history` decides whether what they saw is right.

mod load;
mod record;
mod resources;
mod summary;

pub use load::Load;
pub use record::Record;
pub use summary::Summary;
