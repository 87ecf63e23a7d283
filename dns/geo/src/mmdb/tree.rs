//! Walks the search tree in the order of addresses.

use maxminddb::{Reader, WithinOptions};

use super::records::Records;
use super::{BadMmdb, damaged};
use crate::atlas::UNKNOWN;
use crate::blocks::Blocks;
use crate::family::{self, Family};

/// If a block has several networks, the largest one with a place stands for all of them.
pub(super) fn blocks(
    reader: &Reader<&[u8]>,
    family: Family,
    records: &mut Records,
) -> Result<Blocks<u32>, BadMmdb> {
    let mut blocks = Blocks::all(UNKNOWN);
    let all = match family {
        Family::V4 => "0.0.0.0/0",
        Family::V6 if reader.metadata().ip_version == 6 => GLOBAL_UNICAST,
        Family::V6 => return Ok(blocks),
    };
    // The iterator does not limit the leaves that it skips, so it must yield all of them, to be counted here.
    let leaves = WithinOptions::default().include_networks_without_data().include_aliased_networks();
    let leaves = reader.within(all.parse().expect("both are networks"), leaves).map_err(damaged)?;
    let leaves_max =
        (reader.metadata().node_count as usize).saturating_mul(LEAVES_PER_NODE_MAX).min(LEAVES_MAX);
    let mut largest = None;
    for (count, leaf) in leaves.enumerate() {
        if count == leaves_max {
            return Err(BadMmdb::Damaged("its search tree has a loop, or too many paths".to_owned()));
        }
        let leaf = leaf.map_err(damaged)?;
        let network = leaf.network().map_err(damaged)?;
        let block = family::key(network.ip()).1 & !(u64::MAX >> family.finest());
        let is_alias = family == Family::V6 && (block >> 48 == SIX_TO_FOUR || block >> 32 == TEREDO);
        let location = if is_alias { UNKNOWN } else { records.location_of(&leaf)? };
        let length = if location == UNKNOWN { u8::MAX } else { network.prefix() };
        if largest.is_none_or(|(previous, shortest)| previous != block || length < shortest) {
            largest = Some((block, length));
            blocks.set_from(block, location);
        }
        if blocks.starts().len() > BLOCKS_MAX {
            return Err(BadMmdb::TooManyNetworks);
        }
    }
    Ok(blocks)
}

/// All other IPv6 addresses are special, and have no place.
const GLOBAL_UNICAST: &str = "2000::/3";

/// Vendors repeat all of IPv4 in `2002::/16` and `2001::/32`, which would multiply the blocks and lookups.
const SIX_TO_FOUR: u64 = 0x2002;
const TEREDO: u64 = 0x2001_0000;

/// For each family: as many as there are /24 networks. They take 200 MB.
pub(super) const BLOCKS_MAX: usize = 1 << 24;

/// A writer may share equal subtrees, but a few dozen shared nodes can also make more paths than can ever be walked.
const LEAVES_PER_NODE_MAX: usize = 64;

/// More than the nodes of the largest file.
const LEAVES_MAX: usize = 1 << 28;
