//! The gRPC contracts of the control plane, and the conversion between their messages and `types`.
//!
//! The contracts are `rhumb/v1/*.proto`; `tests/proto/generated.rs` generates [`v1`] from them, and [`keda`] from
//! `keda/externalscaler.proto`.
//!
//! Conversion from a message checks the form of each field (names, digests, enumerations) and that required fields are
//! present. Whether a value fits to the rest of the configuration is checked by the control plane.

pub mod bad;
pub mod edges;
pub mod files;
pub mod json;
pub mod limit_id;
pub mod resource;
pub mod restore;
pub mod roll_up;
pub mod servers;
pub mod signal;
pub mod write;

#[allow(clippy::all, missing_docs)]
#[rustfmt::skip]
pub mod keda;
#[allow(clippy::all, missing_docs)]
#[rustfmt::skip]
pub mod v1;

pub use bad::BadMessage;

/// The metadata of a refusal that names the request which a second operator has to approve.
pub const APPROVAL: &str = "rhumb-approval";
