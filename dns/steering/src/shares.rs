//! Divides the clients of an area between the addresses of edges.
//!
//! Resolvers shuffle the addresses of an answer, so a far edge in it would get as many clients as a near one. Therefore
//! the nearest regions get all, and the next ones only what weights and failures leave over.

use crate::fleet::{Edge, Fleet};
use crate::health::{Check, Health};
use crate::nearness::tiers;
use crate::variants::variants;
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;
use types::intent::Domain;
use types::{DomainName, RegionName};

/// A name only leads to the edges with the best standing among those that it may lead to. So it fails open: when all
/// look dead, the fault is more likely at the name server, and it answers as if none were.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Standing {
    Serving,
    Isolated,
    /// Or its weight is 0. It still forwards requests to other regions, which is better than a dead edge.
    Drained,
    Down,
    DownAndDrained,
    /// No name leads there.
    Misplaced,
}

/// An edge whose certificate clients reject comes after all others that are up. If all certificates have a flaw, as
/// before the first one for the name is issued, the standing decides as if none had.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    is_down: bool,
    has_flaw: bool,
    standing: Standing,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Family {
    V4,
    V6,
}

/// The weight that each address has now, from 0 to 1. It drops to 0 when the edge fails or is drained, and otherwise
/// follows the configured weight no faster than the domain's `shift_seconds` allow.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Levels(BTreeMap<SocketAddr, f64>);

/// All that the answers for a domain depend on.
#[derive(Debug, Clone, Copy)]
pub struct Situation<'a> {
    pub domain: &'a Domain,
    /// The domain's own name, or one of its residency names.
    pub name: &'a DomainName,
    pub fleet: &'a Fleet,
    pub health: &'a Health,
    pub levels: &'a Levels,
}

impl Levels {
    pub fn get(&self, address: SocketAddr) -> f64 {
        self.0.get(&address).copied().unwrap_or(0.0)
    }
}

impl Situation<'_> {
    /// The levels after some time, which is `Duration::MAX` for a domain that had none.
    pub fn levels_after(&self, elapsed: Duration) -> Levels {
        let step = match self.domain.shift_seconds {
            0 => 1.0,
            seconds => elapsed.as_secs_f64() / f64::from(seconds),
        };
        let best = self.fleet.edges.iter().map(|(address, edge)| self.rank(*address, edge)).min();
        let level = |(address, edge): (&SocketAddr, &Edge)| {
            let (now, rank) = (self.levels.get(*address), self.rank(*address, edge));
            let level = match rank.standing {
                _ if Some(rank) == best => edge.weight(self.domain).clamp(now - step, now + step),
                // When the first node of a cluster comes up, one edge finds it a moment before the others.
                // So it is with a new certificate.
                Standing::Serving | Standing::Isolated => (now - step).max(0.0),
                _ => 0.0,
            };
            (*address, level)
        };
        Levels(self.fleet.edges.iter().map(level).collect())
    }

    /// The addresses that the name does not lead to because of their certificates.
    pub fn left_out(&self, allowed: Option<&[RegionName]>) -> BTreeSet<SocketAddr> {
        let edges = self.fleet.edges.iter().filter(|(_, edge)| edge.is_within(allowed));
        let up =
            edges.map(|(address, edge)| (*address, self.rank(*address, edge))).filter(|(_, it)| !it.is_down);
        let (flawed, sound): (Vec<_>, Vec<_>) = up.partition(|(_, rank)| rank.has_flaw);
        flawed.into_iter().filter(|_| !sound.is_empty()).map(|(address, _)| address).collect()
    }

    fn rank(&self, address: SocketAddr, edge: &Edge) -> Rank {
        let standing = self.standing(address, edge);
        let is_down = standing >= Standing::Down;
        Rank { is_down, has_flaw: !is_down && self.health.has_flaw(address, self.name), standing }
    }

    pub fn standing(&self, address: SocketAddr, edge: &Edge) -> Standing {
        let is_wanted =
            !edge.is_drained && (edge.weight(self.domain) > 0.0 || self.levels.get(address) > 0.0);
        match (self.health.get(address), is_wanted) {
            (Some(Check::Misplaced(_)), _) => Standing::Misplaced,
            (Some(Check::Serving), true) => Standing::Serving,
            (Some(Check::Isolated), true) => Standing::Isolated,
            (Some(Check::Serving | Check::Isolated), false) => Standing::Drained,
            (Some(Check::NotReady | Check::Failed(_)) | None, true) => Standing::Down,
            (Some(Check::NotReady | Check::Failed(_)) | None, false) => Standing::DownAndDrained,
        }
    }

    /// The part of the clients near these regions that each address gets; together 1. It is empty for all clients or for
    /// none.
    pub fn shares(
        &self,
        allowed: Option<&[RegionName]>,
        nearest: &[RegionName],
        family: Family,
    ) -> BTreeMap<IpAddr, f64> {
        self.by_region(allowed, nearest, family).into_iter().flatten().collect()
    }

    fn by_region(
        &self,
        allowed: Option<&[RegionName]>,
        nearest: &[RegionName],
        family: Family,
    ) -> Vec<BTreeMap<IpAddr, f64>> {
        let regions = self.candidates(allowed, family);
        let dial = |region: &RegionName| regions[region].values().copied().fold(0.0, f64::max);
        // Weights are relative: if all regions have 50, none gives clients away.
        let full = regions.keys().map(dial).fold(0.0, f64::max);
        let (near, far): (Vec<_>, Vec<_>) = regions.keys().partition(|region| nearest.contains(region));
        let far = tiers(far.into_iter().map(|region| (region, self.kilometres(nearest, region))));
        let (mut shares, mut left) = (Vec::new(), 1.0);
        for tier in [near].into_iter().chain(far).filter(|tier| !tier.is_empty()) {
            let dials = || tier.iter().map(|region| dial(region));
            let (kept, sum) = (left * dials().fold(0.0, f64::max) / full, dials().sum::<f64>());
            for region in &tier {
                let (part, levels) = (kept * dial(region) / sum, regions[*region].values().sum::<f64>());
                let mut own = BTreeMap::new();
                for (address, level) in &regions[*region] {
                    *own.entry(address.ip()).or_default() += part * level / levels;
                }
                shares.push(own);
            }
            left -= kept;
            if left < f64::EPSILON {
                break;
            }
        }
        shares
    }

    /// The [`variants`] that give these shares. Each has one region, since clients sort addresses by their own rules.
    pub fn variants(
        &self,
        allowed: Option<&[RegionName]>,
        nearest: &[RegionName],
        family: Family,
    ) -> Vec<(u32, Vec<IpAddr>)> {
        self.by_region(allowed, nearest, family).iter().flat_map(variants).collect()
    }

    /// The addresses with the best standing by region, each with a level above 0.
    fn candidates(
        &self,
        allowed: Option<&[RegionName]>,
        family: Family,
    ) -> BTreeMap<RegionName, BTreeMap<SocketAddr, f64>> {
        let edges = self.fleet.edges.iter().filter(|(_, edge)| edge.is_within(allowed));
        let edges = edges.map(|(address, edge)| (*address, edge, self.rank(*address, edge)));
        // IPv6 does not fail open while IPv4 works: the name has no AAAA record then.
        let candidates = edges.filter(|(address, ..)| family == Family::V6 || address.is_ipv4());
        let best =
            candidates.clone().map(|(.., rank)| rank).min().filter(|it| it.standing != Standing::Misplaced);
        let mut regions = BTreeMap::<_, BTreeMap<_, _>>::new();
        for (address, edge, rank) in candidates {
            if Some(rank) == best && address.is_ipv6() == (family == Family::V6) {
                // Without levels, as when only a residency name fails open, the weights decide.
                let level = self.levels.get(address).max(edge.weight(self.domain).max(LEAST) * LEAST);
                regions.entry(edge.region.clone()).or_default().insert(address, level);
            }
        }
        regions
    }

    fn kilometres(&self, from: &[RegionName], to: &RegionName) -> f64 {
        let places = &self.fleet.regions;
        let distance = |from| Some(places.get(from)?.kilometres_to(*places.get(to)?));
        from.iter().filter_map(distance).fold(f64::MAX, f64::min)
    }
}

const LEAST: f64 = 0.001;
