//! Walks the search tree in the order of addresses.

use super::BadMmdb;
use super::metadata::Metadata;
use super::records::Records;
use super::value::big_endian;
use crate::atlas::UNKNOWN;
use crate::blocks::Blocks;
use crate::family::Family;

pub(super) struct Tree<'a> {
    /// Exactly `node_count` nodes.
    nodes: &'a [u8],
    node_count: usize,
    node_bytes: usize,
    has_ipv6: bool,
}

#[derive(Clone, Copy, PartialEq)]
enum Link {
    Node(usize),
    Nothing,
    Record { offset: usize },
}

impl<'a> Tree<'a> {
    /// Also returns the data section.
    pub fn split_from(body: &'a [u8], metadata: &Metadata) -> Result<(Self, &'a [u8]), BadMmdb> {
        let (node_count, node_bytes) = (metadata.node_count as usize, metadata.link_bits as usize / 4);
        let Some((nodes, rest)) = body.split_at_checked(node_count.saturating_mul(node_bytes)) else {
            return Err(BadMmdb::Damaged("it is shorter than its metadata says"));
        };
        let data = rest.strip_prefix(&SEPARATOR);
        let data = data.ok_or(BadMmdb::Damaged("its search tree does not end where its metadata says"))?;
        Ok((Self { nodes, node_count, node_bytes, has_ipv6: metadata.has_ipv6 }, data))
    }

    pub fn blocks(&self, family: Family, records: &mut Records<'_>) -> Result<Blocks<u32>, BadMmdb> {
        let ipv4 = self.ipv4_root()?;
        let (root, address_bits, alias) = match family {
            Family::V4 => (ipv4, 32, None),
            Family::V6 if self.has_ipv6 => {
                (self.link(0)?, 128, matches!(ipv4, Link::Node(_)).then_some(ipv4))
            }
            Family::V6 => (Link::Nothing, 128, None),
        };
        let mut walk = Walk {
            tree: self,
            records,
            finest: family.finest(),
            address_bits,
            alias,
            visits_left: self.node_count.saturating_mul(VISITS_PER_NODE_MAX).min(VISITS_MAX),
            blocks: Blocks::all(UNKNOWN),
        };
        walk.visit(root, 0, 0)?;
        Ok(walk.blocks)
    }

    /// A tree of IPv6 has IPv4 at `::/96`.
    fn ipv4_root(&self) -> Result<Link, BadMmdb> {
        let mut link = self.link(0)?;
        for _ in 0..if self.has_ipv6 { 96 } else { 0 } {
            let Link::Node(node) = link else { break };
            [link, _] = self.children(node)?;
        }
        Ok(link)
    }

    fn children(&self, node: usize) -> Result<[Link; 2], BadMmdb> {
        let bytes = &self.nodes[node * self.node_bytes..][..self.node_bytes];
        let half = self.node_bytes / 2;
        let (mut left, mut right) = (big_endian(&bytes[..half]), big_endian(&bytes[bytes.len() - half..]));
        // Links of 28 bits share the middle byte, which has the upper 4 bits of each.
        if self.node_bytes == 7 {
            left |= u64::from(bytes[3] >> 4) << 24;
            right |= u64::from(bytes[3] & 0xf) << 24;
        }
        Ok([self.link(left as usize)?, self.link(right as usize)?])
    }

    fn link(&self, number: usize) -> Result<Link, BadMmdb> {
        match number.checked_sub(self.node_count) {
            None => Ok(Link::Node(number)),
            Some(0) => Ok(Link::Nothing),
            Some(beyond) => match beyond.checked_sub(SEPARATOR.len()) {
                Some(offset) => Ok(Link::Record { offset }),
                None => Err(BadMmdb::Damaged("its search tree points to neither a node nor a record")),
            },
        }
    }
}

struct Walk<'a, 'data> {
    tree: &'a Tree<'a>,
    records: &'a mut Records<'data>,
    finest: u8,
    address_bits: u8,
    /// The root of IPv4, to which vendors link from several networks of IPv6.
    alias: Option<Link>,
    visits_left: usize,
    blocks: Blocks<u32>,
}

impl Walk<'_, '_> {
    fn visit(&mut self, link: Link, first: u64, depth: u8) -> Result<(), BadMmdb> {
        if depth < self.finest
            && let Some([left, right]) = self.enter(link, depth)?
        {
            self.visit(left, first, depth + 1)?;
            return self.visit(right, first | 1 << (63 - depth), depth + 1);
        }
        let location = self.largest_network(link, depth)?.map_or(UNKNOWN, |(_, location)| location);
        self.blocks.set_from(first, location);
        if self.blocks.starts().len() > BLOCKS_MAX {
            return Err(BadMmdb::TooManyNetworks);
        }
        Ok(())
    }

    /// The prefix length and location of the largest network with a place below a link. It stands for all of them.
    fn largest_network(&mut self, link: Link, depth: u8) -> Result<Option<(u8, u32)>, BadMmdb> {
        if let Link::Record { offset } = link {
            let location = self.records.location_at(offset)?;
            return Ok((location != UNKNOWN).then_some((depth, location)));
        }
        let Some([left, right]) = self.enter(link, depth)? else { return Ok(None) };
        let halves = [self.largest_network(left, depth + 1)?, self.largest_network(right, depth + 1)?];
        Ok(halves.into_iter().flatten().min_by_key(|(depth, _)| *depth))
    }

    /// The children of a link, unless it is a leaf.
    fn enter(&mut self, link: Link, depth: u8) -> Result<Option<[Link; 2]>, BadMmdb> {
        let Link::Node(node) = link else { return Ok(None) };
        if self.alias == Some(link) {
            return Ok(None);
        }
        if depth == self.address_bits || self.visits_left == 0 {
            return Err(BadMmdb::Damaged("its search tree has a loop, or too many paths"));
        }
        self.visits_left -= 1;
        self.tree.children(node).map(Some)
    }
}

const SEPARATOR: [u8; 16] = [0; 16];

/// For each family: as many as there are /24 networks. They take 200 MB.
pub(super) const BLOCKS_MAX: usize = 1 << 24;

/// A writer may share equal subtrees, but a few dozen shared nodes can also make more paths than can ever be walked.
const VISITS_PER_NODE_MAX: usize = 64;

/// More than the nodes of the largest file.
const VISITS_MAX: usize = 1 << 28;
