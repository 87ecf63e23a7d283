//! Turns a file in the MaxMind DB format into maps.

mod fields;
mod metadata;
mod records;
mod tree;

use maxminddb::MaxMindDbError;

use self::records::Records;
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
    #[error("the file's metadata is invalid: {0}")]
    Metadata(String),
    #[error("the file is damaged: {0}")]
    Damaged(String),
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
    let reader = metadata::open(bytes)?;
    let mut records = Records::new();
    let v4 = tree::blocks(&reader, Family::V4, &mut records)?;
    let v6 = tree::blocks(&reader, Family::V6, &mut records)?;
    let locations = records.into_locations();
    let maps = [Map::new(Family::V4, &v4, locations.clone()), Map::new(Family::V6, &v6, locations)];
    Ok((metadata::source(reader.metadata()), maps))
}

fn damaged(error: MaxMindDbError) -> BadMmdb {
    BadMmdb::Damaged(cause(error))
}

/// Leaves out the kind of the error and its offset, which do not help an operator.
fn cause(error: MaxMindDbError) -> String {
    match error {
        MaxMindDbError::InvalidDatabase { message, .. } | MaxMindDbError::Decoding { message, .. } => message,
        MaxMindDbError::ResourceLimit { message, .. } => format!("a record is too large ({message})"),
        other => other.to_string(),
    }
}

/// Several times the size of common databases of cities.
pub const MMDB_BYTES_MAX: usize = 1 << 30;
