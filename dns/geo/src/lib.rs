//! Where on Earth an IP address is.
//!
//! An [`Atlas`] gives each address a place, from the embedded table or from the operator's MaxMind DB file. A name
//! server reduces it to [`Areas`], which tell apart only the clients that get different responses. The fewer areas,
//! the larger the networks for which resolvers may cache a response.

mod areas;
mod atlas;
mod blocks;
mod countries;
mod embedded;
mod family;
mod mmdb;
mod special;

pub use areas::{Areas, OVERRIDES_MAX};
pub use atlas::{Atlas, Found};
pub use mmdb::{BadMmdb, MMDB_BYTES_MAX};
