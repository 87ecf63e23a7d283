//! Drills for the control plane: real voters, real clients, faults from a seed, and a check of everything that the
//! clients saw.
//!
//! In reading order:
//! - [`run`](mod@run): one drill from start to end; [`summary`]: its result
//! - [`cluster`]: the voters and the links between them
//! - [`faults`]: what happens to them
//! - [`load`]: what clients do meanwhile, with [`resources`]; [`record`]: what they saw
//!
//! The package `history` decides whether what they saw is right.

pub mod cluster;
pub mod faults;
pub mod load;
pub mod record;
mod resources;
pub mod run;
pub mod summary;

pub use cluster::{Cluster, DiskFaults, Equipment};
pub use faults::{Fault, Kind};
pub use load::Load;
pub use record::Record;
pub use run::{Plan, finish, run};
pub use summary::Summary;
