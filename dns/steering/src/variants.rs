//! Turns shares into a few sets of addresses, which can be signed ahead.
//!
//! A client takes any address of its answer. With shares of 2 : 1, two of three queries get `{A, B}` and the third gets
//! `{A}`: each set is a horizontal slice of the shares as a bar chart. So answers have as many addresses as possible, which
//! lets a client try another when one fails.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

/// The sets, each with the weight by which it is drawn.
pub(crate) fn variants(shares: &BTreeMap<IpAddr, f64>) -> Vec<(u32, Vec<IpAddr>)> {
    let units = |share: &f64| (share * UNITS).round() as u32;
    let heights: BTreeSet<u32> = shares.values().map(units).filter(|height| *height > 0).collect();
    let (mut variants, mut below) = (Vec::new(), 0);
    for height in heights {
        let slice = shares.iter().filter(|(_, share)| units(share) >= height).map(|(address, _)| *address);
        let slice = Vec::from_iter(slice);
        let size = slice.len().div_ceil(slice.len().div_ceil(ADDRESSES_MAX));
        variants.extend(slice.chunks(size).map(|set| ((height - below) * set.len() as u32, set.to_vec())));
        below = height;
    }
    variants
}

const UNITS: f64 = 100_000.0;
/// Eight IPv6 addresses fit into a response of 512 bytes.
const ADDRESSES_MAX: usize = 8;
