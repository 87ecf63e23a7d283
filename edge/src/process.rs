//! Runs an edge: starts and stops it, keeps its state current, and shows operators and voters what it does.

pub(crate) mod admin;
pub(crate) mod fleet_report;
pub(crate) mod handle;
pub(crate) mod intent;
pub(crate) mod preflight;
pub(crate) mod prepare;
pub(crate) mod probe;
mod problems;
pub(crate) mod ready;
pub(crate) mod shutdown;
pub(crate) mod start;
mod suspensions;
