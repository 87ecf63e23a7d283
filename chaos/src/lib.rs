//! Tests how Rhumb copes with faults.
//!
//! [`network`] emulates the links between regions, and their faults. [`simulate`] runs a whole system in one thread, with
//! the real decisions of edges.

pub mod disk;
pub mod equipment;
pub mod network;
pub mod simulate;

pub use network::Network;
