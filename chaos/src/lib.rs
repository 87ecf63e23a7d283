//! Tests how Rhumb copes with faults.
//!
//! [`network`] emulates the links between regions, and their faults. [`disk`], [`resolver`] and [`equipment`] let
//! faults reach the disk, the resolver and the clock of a process.

pub mod disk;
pub mod equipment;
pub mod network;
pub mod resolver;

pub use network::Network;
