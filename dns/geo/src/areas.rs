//! The table that a name server reads for each query.

use std::net::IpAddr;

use crate::blocks::Blocks;
use crate::family;

/// An area for each address. [`Atlas::areas`](crate::Atlas::areas) makes it.
#[derive(Clone)]
pub struct Areas {
    families: [Indexed; 2],
}

impl Areas {
    pub(crate) fn new(families: [Blocks<u16>; 2]) -> Self {
        Self { families: families.map(Indexed::new) }
    }

    /// The area of an address, and its scope (RFC 7871): the length of the largest network around the address that
    /// has this area throughout. An IPv4-mapped address counts as IPv4, so its scope is at most 32.
    pub fn locate(&self, address: IpAddr) -> (u16, u8) {
        let (family, key) = family::key(address);
        self.families[family as usize].locate(key)
    }
}

#[derive(Clone)]
struct Indexed {
    blocks: Blocks<u16>,
    /// For each /16, the block of its first address, and then the last block. It saves most steps of a search.
    index: Vec<u32>,
}

impl Indexed {
    fn new(blocks: Blocks<u16>) -> Self {
        let starts = blocks.starts();
        let mut block = 0;
        let keys = (0..=u64::from(u16::MAX)).map(|upper| upper << 48).chain([u64::MAX]);
        let index = keys.map(|key| {
            while starts.get(block + 1).is_some_and(|next| *next <= key) {
                block += 1;
            }
            block as u32
        });
        Self { index: index.collect(), blocks }
    }

    fn locate(&self, key: u64) -> (u16, u8) {
        let upper = (key >> 48) as usize;
        let (first, last) = (self.index[upper] as usize, self.index[upper + 1] as usize);
        let block = first + self.blocks.starts()[first + 1..last + 1].partition_point(|start| *start <= key);
        self.blocks.value_and_scope(block, key)
    }
}

/// How many overrides to accept from an operator. More work too, but each change of areas then takes longer.
pub const OVERRIDES_MAX: usize = 100_000;
