//! Decides which edges a name leads to. The edge then chooses the region that serves.
//!
//! This package is pure. In reading order:
//!
//! - [`fleet`]: the public addresses of edges and name servers, from the intent.
//! - [`health`]: what health checks say about each address, and [`certificate`] what clients would.
//! - [`nearness`]: which regions are nearest to a client, by the map and by measured round trips.
//! - [`shares`]: which part of those clients each address gets, and how fast that changes.
//! - [`variants`]: the sets of addresses that give these shares when each query draws one.

pub mod certificate;
pub mod fleet;
pub mod health;
pub mod nearness;
pub mod shares;
mod variants;

pub use certificate::{Certificate, Flaw};
pub use fleet::{Edge, Fleet};
pub use health::{Check, Health};
pub use shares::{Family, Levels, Situation, Standing};

#[cfg(test)]
mod tests;
