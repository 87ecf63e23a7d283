//! The name server: leads each client to its nearest healthy edges.
//!
//! No query waits for a decision. Tasks keep the [`inputs`] current, and whenever one changes, [`steer`] builds and signs
//! all answers again and hands them to the package `nameserver`, which serves them.
//!
//! | Input | From | On disk |
//! |---|---|---|
//! | [`intent`] | the control plane | yes |
//! | [`checks`] | each edge, every second | which are down |
//! | [`round_trips`] | each edge, through the control plane | yes |
//! | [`map`] | the program, or the operator's file | |
//!
//! [`locator`] puts clients into areas, the package `steering` decides what each area gets, and [`zone`] turns that into
//! records. [`start`] runs it all with its [`config`]; [`admin`] and [`metrics`] show it to operators.

mod admin;
mod checks;
pub mod config;
mod inputs;
mod intent;
mod locator;
mod map;
mod metrics;
mod round_trips;
mod saved;
mod start;
mod steer;
mod zone;

pub use admin::on_map;
pub use config::{BadConfig, Config, File};
pub use map::{BadMap, read_map};
pub use start::{Prepared, StartError, prepare, run};

// Operators wait for the cached keys to expire, without using the package `nameserver`.
const _: () = assert!(nameserver::DNSKEY_TTL_SECONDS == types::intent::DnsKey::TTL_SECONDS);
