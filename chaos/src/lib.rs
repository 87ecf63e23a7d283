//! Tests how Rhumb copes with faults.
//!
//! [`network`] emulates the links between regions, and their faults. [`simulate`] is the package `simulator`.

pub mod disk;
pub mod equipment;
pub mod network;

pub use network::Network;
pub use simulator as simulate;
