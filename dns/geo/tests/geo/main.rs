#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod areas;
mod embedded;
mod mmdb;
mod writer;

use geo::Atlas;

fn country(atlas: &Atlas, address: &str) -> Option<String> {
    atlas.find(address.parse().unwrap())?.country
}
