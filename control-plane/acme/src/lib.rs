//! Orders certificates from an ACME CA (RFC 8555).
//!
//! An [`Account`] makes an [`Order`]. The caller publishes its [`Proof`]s, and then finishes it. Nothing is stored
//! here and no task is spawned, so any future may be dropped; the caller then starts with another order.

mod account;
mod error;
mod order;
mod retry;
mod transport;

pub use account::{Account, Ca};
pub use error::Error;
pub use order::{Issued, Method, Order, Proof};
