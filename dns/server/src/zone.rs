//! A zone that is ready to serve: its names in canonical order, each with encoded and signed sets of records.
//!
//! Denials use a chain of NSEC records that is signed ahead. It costs nothing per query, and lets resolvers answer
//! floods of random names from their caches (RFC 8198). It also lets anyone list the zone.

mod build;
mod encode;

use std::sync::Arc;
use std::time::SystemTime;

use crate::name::Name;
use crate::wire::kind;

pub struct Zone {
    origin: Name,
    /// The origin is the first.
    nodes: Vec<Node>,
    soa: Arc<Set>,
    /// The addresses of the name servers inside the zone.
    glue: Vec<Arc<Set>>,
    signed_until: Option<SystemTime>,
}

/// The records of one name and type.
#[derive(PartialEq)]
pub(crate) struct Set {
    /// The labels before the origin, as on the wire.
    pub owner: Vec<u8>,
    /// Each lacks its owner name, which a response takes from the question as far as it can.
    pub records: Vec<Vec<u8>>,
    pub signatures: Vec<Vec<u8>>,
}

/// What a name has of one type.
pub(crate) enum Answer {
    Fixed(Arc<Set>),
    /// The same variants in all areas.
    Weighted(Draw),
    ByArea(Vec<Draw>),
}

/// Variants, each with the sum of the weights up to its own. There is at least one, and none has a weight of 0.
#[derive(PartialEq)]
pub(crate) struct Draw(Vec<(u64, Arc<Set>)>);

/// Proofs are NSEC records, which only signed zones have.
pub(crate) enum Found<'a> {
    Answer(&'a Answer),
    NoData { proof: Option<&'a Set> },
    NoName { proofs: [Option<&'a Set>; 2] },
}

struct Node {
    name: Name,
    /// The index of the name above. The origin has its own.
    parent: usize,
    /// Ordered by type. Empty for a name that only has names below it.
    answers: Vec<(u16, Answer)>,
    /// The name's own NSEC record or, if it has no records, the one that covers it. Either also covers the names
    /// between this node and the next.
    proof: Option<Arc<Set>>,
}

impl Zone {
    /// When the first signature expires, or `None` for an unsigned zone.
    pub fn signed_until(&self) -> Option<SystemTime> {
        self.signed_until
    }

    pub(crate) fn origin(&self) -> &Name {
        &self.origin
    }

    pub(crate) fn soa(&self) -> &Set {
        &self.soa
    }

    pub(crate) fn glue(&self) -> &[Arc<Set>] {
        &self.glue
    }

    /// `key` is the sort key of a name within the zone.
    pub(crate) fn find(&self, key: &[u8], kind: u16) -> Found<'_> {
        let index = self.nodes.partition_point(|node| node.name.key() <= key).saturating_sub(1);
        let node = &self.nodes[index];
        let proof = node.proof.as_deref();
        if node.name.key() != key {
            // A wildcard would be the first name below the closest encloser, so the encloser's proof covers it.
            let wildcard = self.closest_encloser(index, key).proof.as_deref();
            let is_the_same = proof.zip(wildcard).is_some_and(|(one, other)| std::ptr::eq(one, other));
            return Found::NoName { proofs: [proof, wildcard.filter(|_| !is_the_same)] };
        }
        let answer = match kind {
            // One set is enough (RFC 8482), and all of them would make a good amplifier.
            kind::ANY => node.answers.first(),
            kind::RRSIG => node.answers.first().filter(|_| proof.is_some()),
            _ => node.answers.iter().find(|(held, _)| *held == kind),
        };
        answer.map_or(Found::NoData { proof }, |(_, answer)| Found::Answer(answer))
    }

    /// The longest ancestor of a missing name that exists. It is also an ancestor of the node before that name.
    fn closest_encloser(&self, mut index: usize, key: &[u8]) -> &Node {
        while index > 0 && !key.starts_with(self.nodes[index].name.key()) {
            index = self.nodes[index].parent;
        }
        &self.nodes[index]
    }
}

impl Draw {
    pub fn pick(&self, random: u32) -> &Set {
        let total = self.0.last().map_or(0, |(sum, _)| *sum);
        let point = ((u128::from(random) * u128::from(total)) >> u32::BITS) as u64;
        &self.0[self.0.partition_point(|(sum, _)| *sum <= point)].1
    }
}
