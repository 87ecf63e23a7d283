//! A model's sites, and how many replicas each set of them must have so that all residency classes are served.

use std::fmt;
use types::intent::{Placement, Pool};
use types::{HardwareName, RegionName};

/// Names a site: a region, and a kind of hardware there.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct SiteKey {
    pub(crate) region: RegionName,
    pub(crate) hardware: Option<HardwareName>,
}

impl fmt::Display for SiteKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.region)?;
        self.hardware.iter().try_for_each(|hardware| write!(f, " on {hardware}"))
    }
}

impl From<&Pool> for SiteKey {
    fn from(pool: &Pool) -> Self {
        Self { region: pool.key.region.clone(), hardware: pool.hardware.clone() }
    }
}

impl From<&Placement> for SiteKey {
    fn from(placement: &Placement) -> Self {
        Self { region: placement.region.clone(), hardware: placement.hardware.clone() }
    }
}

/// Some sites of one model, by their index.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct SiteSet(u64);

impl SiteSet {
    pub(crate) const NONE: Self = Self(0);

    pub(crate) fn all(sites: usize) -> Self {
        (0..sites).collect()
    }

    pub(crate) fn only(site: usize) -> Self {
        Self(1 << site)
    }

    pub(crate) fn with(self, site: usize) -> Self {
        Self(self.0 | 1 << site)
    }

    pub(crate) fn without(self, other: Self) -> Self {
        Self(self.0 & !other.0)
    }

    pub(crate) fn contains(self, site: usize) -> bool {
        self.includes(Self::only(site))
    }

    pub(crate) fn includes(self, other: Self) -> bool {
        self.0 & other.0 == other.0
    }

    pub(crate) fn is_empty(self) -> bool {
        self.0 == 0
    }

    pub(crate) fn len(self) -> u32 {
        self.0.count_ones()
    }

    pub(crate) fn iter(self) -> impl Iterator<Item = usize> + Clone {
        let rests = std::iter::successors(Some(self.0), |bits| Some(bits & bits.wrapping_sub(1)));
        rests.take_while(|bits| *bits != 0).map(|bits| bits.trailing_zeros() as usize)
    }

    pub(crate) fn sum<T: std::iter::Sum>(self, of: impl Fn(usize) -> T) -> T {
        self.iter().map(of).sum()
    }
}

impl FromIterator<usize> for SiteSet {
    fn from_iter<I: IntoIterator<Item = usize>>(sites: I) -> Self {
        sites.into_iter().fold(Self::NONE, Self::with)
    }
}

/// The load that can go nowhere but to each set, the smallest sets first. By Hall's theorem, all classes fit if each
/// union of their sets holds the classes inside it. Unions of sets that do not overlap add nothing to that.
pub(crate) fn requirements(classes: &[(SiteSet, f64)]) -> Vec<(SiteSet, f64)> {
    let classes: Vec<_> = classes.iter().filter(|(set, load)| !set.is_empty() && *load > 0.0).collect();
    let mut sets: Vec<SiteSet> = classes.iter().map(|(set, _)| *set).collect();
    sets.sort_unstable();
    sets.dedup();
    let (own, mut at) = (sets.len(), 0);
    while at < sets.len() && sets.len() < UNIONS_MAX {
        for other in 0..own {
            let union = SiteSet(sets[at].0 | sets[other].0);
            if sets[at].0 & sets[other].0 != 0 && !sets.contains(&union) {
                sets.push(union);
            }
        }
        at += 1;
    }
    sets.sort_unstable_by_key(|set| (set.len(), *set));
    let inside = |set: SiteSet| classes.iter().filter(|(class, _)| set.includes(*class)).map(|it| it.1).sum();
    sets.into_iter().map(|set| (set, inside(set))).collect()
}

/// The same after some sites are lost. Classes that have no other site are left out.
pub(crate) fn requirements_without(classes: &[(SiteSet, f64)], lost: SiteSet) -> Vec<(SiteSet, f64)> {
    requirements(&Vec::from_iter(classes.iter().map(|(set, load)| (set.without(lost), *load))))
}

/// The replicas that a load needs beyond a capacity. Any load needs one, but a rounding error needs no further one.
pub(crate) fn lacking(load: f64, capacity: f64) -> u32 {
    let least = u32::from(load > 0.0 && capacity == 0.0);
    ((load - ROUNDING - capacity).ceil() as u32).max(least)
}

/// A difference between sums of replicas that means nothing.
pub(crate) const ROUNDING: f64 = 1e-6;
/// There can be exponentially many. Real policies are nested or disjoint, and have few.
const UNIONS_MAX: usize = 128;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn overlapping_classes_share_their_common_region_and_disjoint_ones_nothing() {
        let set = |regions: &[usize]| regions.iter().copied().collect::<SiteSet>();
        let classes = [(set(&[0, 1]), 2.0), (set(&[1, 2]), 3.0), (set(&[3]), 1.0), (set(&[]), 9.0)];
        let expected = [(set(&[3]), 1.0), (set(&[0, 1]), 2.0), (set(&[1, 2]), 3.0), (set(&[0, 1, 2]), 5.0)];
        assert_eq!(requirements(&classes), expected);
        assert_eq!(SiteSet::all(64).without(SiteSet::only(0)).iter().last(), Some(63));
    }
}
