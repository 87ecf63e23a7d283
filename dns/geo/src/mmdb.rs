//! Reads files in the MaxMind DB format, version 2: a binary tree over the bits of an address, the records that its
//! leaves point to, and metadata.
//!
//! The crate `maxminddb` trusts the tree: it indexes past the end of a damaged file, and follows loops. Here, each read
//! is checked and each loop has a limit.

mod metadata;
mod records;
mod tree;
mod value;

use self::metadata::Metadata;
use self::records::Records;
use self::tree::Tree;
use crate::atlas::Map;
use crate::family::Family;

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum BadMmdb {
    #[error("the file is empty")]
    Empty,
    #[error("the file is larger than {} MiB", MMDB_BYTES_MAX >> 20)]
    TooLarge,
    #[error("the file is compressed; unpack it first")]
    Compressed,
    #[error("the file does not end with MaxMind DB metadata; it is truncated, or in another format")]
    NoMetadata,
    #[error("the file has version {0} of the MaxMind DB format, not 2")]
    Version(u64),
    #[error("the file is damaged: {0}")]
    Damaged(&'static str),
    #[error("the file has more than {} networks", tree::BLOCKS_MAX)]
    TooManyNetworks,
    #[error("{database} has no countries or coordinates of public addresses; use a country or city database")]
    NoPlaces { database: String },
}

/// A description of the file, and its maps.
pub(crate) fn read(bytes: &[u8]) -> Result<(String, [Map; 2]), BadMmdb> {
    if bytes.is_empty() {
        return Err(BadMmdb::Empty);
    }
    if bytes.len() > MMDB_BYTES_MAX {
        return Err(BadMmdb::TooLarge);
    }
    let (body, metadata) = Metadata::split_from(bytes)?;
    let (tree, data) = Tree::split_from(body, &metadata)?;
    let mut records = Records::new(data);
    let v4 = tree.blocks(Family::V4, &mut records)?;
    let v6 = tree.blocks(Family::V6, &mut records)?;
    let locations = records.into_locations();
    let maps = [Map::new(Family::V4, &v4, locations.clone()), Map::new(Family::V6, &v6, locations)];
    Ok((metadata.source(), maps))
}

/// Several times the size of common databases of cities.
pub const MMDB_BYTES_MAX: usize = 1 << 30;
