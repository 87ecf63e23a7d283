//! Tests how Rhumb copes with faults.
//!
//! [`network`] emulates the links between regions, and their faults. [`disk`] and [`equipment`] let faults reach
//! the disk and the clock of a process.

pub mod disk;
pub mod equipment;
pub mod network;

pub use network::Network;
