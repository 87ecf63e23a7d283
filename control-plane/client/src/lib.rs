//! What edges, region agents, operators and voters use to talk to the control plane, and to keep running without it.
//!
//! In reading order:
//! - [`addresses`], [`dial`], `shared`, [`warm`]: addresses of the voters, and connections to them under mutual TLS
//! - `certificates`: notices when a certificate prevents them
//! - [`voter_list`]: who the voters are now
//! - [`snapshot`], `resources`: the resources a subscriber follows, and how they are stored in memory
//! - `validate`: accepts or rejects an update from a voter
//! - `restored`: what it accepts after its cluster was restored from a backup
//! - [`last_good`], `save`: snapshots on disk, and when they are written
//! - `load`, `rights`: the saved snapshot that a process starts with, and why rights of tenants never go back
//! - [`follow`]: all of the above for one subscriber; [`interest`]: what it follows
//! - [`signal`]: load reports, sent and received
//! - [`usage`]: reports usage
//! - [`responses`]: responses that tenants keep for their next turn
//! - [`operator`]: reads and writes for operators
//! - `versions`: requests that are safe with voters of an older release
//! - [`process_stream`]: lets operators reach a process through a voter; [`own_address`]: tells it where the host is now
//! - [`preflight`]: tries what a process relies on, for `rhumb doctor`
//! - [`drill`]: faults that an admin orders and hosts make
//! - [`join`]: gets the first certificate; [`renew`]: renews it

pub mod addresses;
mod certificates;
pub mod dial;
pub mod drill;
pub mod files;
pub mod follow;
pub mod interest;
pub mod join;
pub mod last_good;
mod load;
pub mod operator;
pub mod own_address;
pub mod preflight;
mod prices;
pub mod process_stream;
pub mod renew;
mod resources;
pub mod responses;
mod restored;
mod rights;
mod save;
mod shared;
pub mod signal;
pub mod snapshot;
pub mod usage;
mod validate;
mod versions;
pub mod voter_list;
pub mod warm;

pub use addresses::VoterAddress;
pub use dial::Dialer;
pub use follow::{Follower, FollowerState, OpenError};
pub use interest::{Interest, Timeouts};
pub use operator::{Operator, OperatorError};
pub use snapshot::{Changed, Snapshot};
pub use types::intent::Event;
pub use voter_list::VoterList;
pub use warm::WarmChannel;
