//! Reads the answers of nodes, and relays them to clients.

pub(crate) mod delivery;
pub(crate) mod keep_alive;
pub(crate) mod pass_through;
pub(crate) mod progress;
pub(crate) mod relay;
pub(crate) mod stream;
