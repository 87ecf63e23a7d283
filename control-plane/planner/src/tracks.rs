//! Divides a model into tracks, one for each version that runs. Each is then planned like a model of its own.
//!
//! A version keeps its track when it is promoted, so its replicas stay. A version that is deployed without a rollout
//! takes over the track of the previous one, whose replicas are then replaced one by one.

use crate::allocate::total_size;
use crate::facts::{Model, Server};
use crate::rollouts::Progress;
use crate::sites::SiteKey;
use crate::{hardware, prefill};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use types::intent::{
    Deployment, Placement, Pool, PoolKey, ReplicaState, Reservation, Revision, Rollout, RolloutState,
    Scaling, Split, Traffic, Version,
};
use types::{ModelName, ModelVersion, Money, NodeKey, RegionName, ZoneName};

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Track {
    pub(crate) model: ModelName,
    pub(crate) number: u8,
}

/// The resources of one model.
#[derive(Default)]
pub(crate) struct Parts<'a> {
    pub(crate) deployment: Option<(&'a Deployment, Revision)>,
    pub(crate) rollout: Option<(&'a Rollout, Revision)>,
    pub(crate) split: Option<&'a Split>,
    pub(crate) pools: BTreeMap<u8, Vec<(&'a Pool, Revision)>>,
    /// With the version that each states.
    pub(crate) servers: Vec<(Server, Option<ModelVersion>)>,
    pub(crate) prefill: prefill::Parts<'a>,
}

impl Parts<'_> {
    pub(crate) fn divide(
        self,
        name: &ModelName,
        versions: &BTreeMap<ModelVersion, &Version>,
        zones: &BTreeMap<NodeKey, ZoneName>,
    ) -> impl Iterator<Item = (Track, Model)> {
        let deployed = self.deployment.map_or(ModelVersion::for_servers(name), |(it, _)| it.served_version());
        let traffic = Traffic { rollout: self.rollout.map(|(rollout, _)| rollout), split: self.split };
        let others = traffic.others(deployed);
        let is_own = |version: &ModelVersion| versions.get(version).is_some_and(|it| it.model == *name);
        let version_of = |stated: Option<ModelVersion>| stated.filter(is_own).unwrap_or(deployed);
        let stated = self.servers.iter().map(|(_, stated)| version_of(*stated));
        let main = self.main(deployed, &others);
        let numbers = self.numbers((main, deployed), others.iter().copied().chain(stated));
        let mut tracks = BTreeMap::new();
        for (number, version) in &numbers {
            let mut model = Model::new(*version);
            let pools = self.pools.get(number).into_iter().flatten();
            model.pools = pools.map(|(pool, at)| (SiteKey::from(*pool), (Pool::clone(pool), *at))).collect();
            model.sizes = hardware::sizes(self.deployment.map(|(deployment, _)| deployment), &model);
            model.is_alone = numbers.len() == 1;
            model.version_name = versions.get(version).and_then(|version| version.name.clone());
            model.rollout = traffic.rollout.and_then(Progress::new);
            tracks.insert(*number, model);
        }
        // A track that is left over may have the version of one that is in use.
        let number_of = |version| {
            let own = numbers.iter().filter(|(_, it)| **it == version).map(|(number, _)| *number);
            own.max_by_key(|number| version == deployed && *number == main)
        };
        for (server, stated) in &self.servers {
            let track = number_of(version_of(*stated)).and_then(|number| tracks.get_mut(&number));
            track.into_iter().for_each(|track| track.servers.push(server.clone()));
        }
        let sizes = tracks.get(&main).map(sizes).unwrap_or_default();
        let counts = tracks.get(&main).map(counts).unwrap_or_default();
        for (number, model) in &mut tracks {
            let version = versions.get(&model.version).copied();
            model.is_deployed = *number == main;
            model.deployment = match (self.deployment, version) {
                (Some((deployment, revision)), _) if model.is_deployed => {
                    Some((deployment.clone(), revision))
                }
                (Some((deployment, revision)), Some(version))
                    if others.contains(&model.version) && number_of(model.version) == Some(*number) =>
                {
                    let revision = self.rollout.map_or(revision, |(_, other)| other.max(revision));
                    let (own, region_mins) = beside(deployment, version, traffic, (&sizes, &counts));
                    model.region_mins = region_mins;
                    Some((own, revision))
                }
                _ => None,
            };
            model.specs = model.deployment().map(|it| hardware::specs(it, version)).unwrap_or_default();
            hardware::follow_renames(model);
            model.cost = self.deployment.map_or(0, |(deployment, _)| cost(model, deployment));
        }
        let deployment = self.deployment.map(|(deployment, _)| deployment);
        self.prefill.add_tracks(&mut tracks, (deployment, traffic.rollout), versions, zones);
        tracks.into_iter().map(|(number, model)| (Track { model: name.clone(), number }, model))
    }

    /// The version of each track.
    fn numbers(
        &self,
        (main, deployed): (u8, ModelVersion),
        others: impl Iterator<Item = ModelVersion>,
    ) -> BTreeMap<u8, ModelVersion> {
        let stamped = self.pools.keys().map(|number| (*number, self.stamp(*number).unwrap_or(deployed)));
        let mut numbers: BTreeMap<u8, ModelVersion> = stamped.collect();
        numbers.insert(main, deployed);
        for version in others {
            if !numbers.values().any(|it| *it == version) {
                numbers.extend(
                    (0..PoolKey::PREFILL).find(|it| !numbers.contains_key(it)).map(|free| (free, version)),
                );
            }
        }
        numbers
    }

    /// The track of the deployed version.
    fn main(&self, deployed: ModelVersion, others: &BTreeSet<ModelVersion>) -> u8 {
        let failed = self.rollout.filter(|(it, _)| it.state != RolloutState::Promoted).map(|(it, _)| it.to);
        let is_free =
            |stamp: ModelVersion| stamp == deployed || !others.contains(&stamp) && Some(stamp) != failed;
        let staying = |number: &u8| {
            let replicas = self.pools[number].iter().flat_map(|(pool, _)| &pool.replicas);
            replicas.filter(|replica| !replica.state.is_leaving()).count()
        };
        // The largest is taken over, because the others drain. After a promotion both are about as large.
        let is_promoted =
            self.rollout.is_some_and(|(it, _)| it.state == RolloutState::Promoted && it.to == deployed);
        let rank = |number: &u8| {
            let is_exact = self.stamp(*number).is_none_or(|stamp| stamp == deployed);
            (staying(number) * if is_exact && is_promoted { 3 } else { 1 }, is_exact)
        };
        let free = self.pools.keys().copied().filter(|number| self.stamp(*number).is_none_or(is_free));
        free.max_by_key(rank)
            .or_else(|| (0..PoolKey::PREFILL).find(|it| !self.pools.contains_key(it)))
            .unwrap_or(0)
    }

    fn stamp(&self, number: u8) -> Option<ModelVersion> {
        self.pools.get(&number)?.iter().find_map(|(pool, _)| pool.version)
    }
}

/// The deployment of a version that runs beside the deployed one, which has `sizes` and `counts`. With kinds of hardware, the size
/// that it needs in each region is apart from the placements, because any kind will do for that.
fn beside(
    deployment: &Deployment,
    version: &Version,
    traffic: Traffic<'_>,
    (sizes, counts): (&BTreeMap<RegionName, u32>, &BTreeMap<SiteKey, u32>),
) -> (Deployment, BTreeMap<RegionName, u32>) {
    let mut own = deployment.with_version(version);
    let mut region_mins = BTreeMap::new();
    let rollout = traffic.rollout.filter(|rollout| rollout.to == version.version);
    let is_split = traffic.split.is_some_and(|split| split.versions().any(|it| it == version.version));
    // Replicas come before the traffic, so the demand cannot tell how many a rollout needs.
    let place = |placement: Placement| {
        let percent = u32::from(rollout.map_or(0, |rollout| rollout.reserve(&placement.region)));
        let is_current =
            rollout.and_then(Rollout::step).is_some_and(|(region, _)| *region == placement.region);
        let least = u32::from(is_current && percent > 0 && placement.replicas_per_node == 0);
        let share = (sizes.get(&placement.region).unwrap_or(&0) * percent).div_ceil(100);
        let min = if deployment.hardware.is_empty() {
            share.max(least)
        } else {
            region_mins.insert(placement.region.clone(), share);
            // Also a kind that is not in use has to prove the version, or the next fallback would find that it fails.
            least.min(is_within_max(deployment, &placement, counts).into())
        };
        (is_split || percent > 0)
            .then(|| Placement { min: min.min(placement.max.unwrap_or(min)), ..placement })
    };
    own.placements = own.placements.into_iter().filter_map(place).collect();
    own.schedule.clear();
    // The deployed version keeps all of them, for a rollback.
    let percent =
        own.placements.iter().map(|it| traffic.reserve(version.version, &it.region)).max().unwrap_or(0);
    for Reservation { tenant, requests } in &mut own.reservations {
        if traffic.split.and_then(|split| split.pins.get(tenant)) != Some(&version.version) {
            *requests = (*requests * u32::from(percent)).div_ceil(100);
        }
    }
    own.reservations.retain(|it| it.requests > 0);
    own.scaling = own.scaling.filter(|_| !own.placements.is_empty()).map(|scaling| Scaling {
        min: scaling.min.min(is_split.into()),
        max: scaling.fixed.map_or(scaling.max, |fixed| fixed.replicas.max(scaling.max)),
        warm: 0,
        headroom: false,
        fixed: None,
        ..scaling
    });
    (own, region_mins)
}

/// Whether `max` allows a replica on this kind, after one on each kind of its region that is used more. Only where both
/// versions run can their times be compared.
fn is_within_max(deployment: &Deployment, placement: &Placement, counts: &BTreeMap<SiteKey, u32>) -> bool {
    let mut kinds = Vec::from_iter(deployment.placements.iter().filter(|it| it.region == placement.region));
    kinds.sort_by_key(|it| Reverse(counts.get(&SiteKey::from(*it))));
    let max = deployment.scaling.map_or(0, |scaling| scaling.max).max(1);
    kinds.iter().take(max as usize).any(|it| it.hardware == placement.hardware)
}

/// The size of the replicas and servers in each region.
fn sizes(model: &Model) -> BTreeMap<RegionName, u32> {
    let mut sizes = BTreeMap::new();
    for (site, replicas) in counts(model) {
        *sizes.entry(site.region.clone()).or_default() += total_size(replicas, model.size(&site));
    }
    sizes
}

/// The replicas and servers at each site.
pub(crate) fn counts(model: &Model) -> BTreeMap<SiteKey, u32> {
    let mut counts = BTreeMap::new();
    for (site, (pool, _)) in &model.pools {
        // The replicas of a webhook are among the servers.
        let is_counted = |name| model.servers.iter().any(|server| server.key == pool.node(name));
        let active =
            pool.replicas.iter().filter(|it| it.state == ReplicaState::Active && !is_counted(&it.name));
        counts.insert(site.clone(), active.count() as u32);
    }
    for server in &model.servers {
        *counts.entry(hardware::site_of_servers(model, &server.key.region)).or_default() += 1;
    }
    counts
}

/// The price of a placement that was taken out is no longer known, so its replicas count as the dearest. So does a kind of
/// hardware without a price, among those of its region: it is not free.
pub(crate) fn price_in(deployment: &Deployment, site: &SiteKey) -> Option<Money> {
    match deployment.placement_on(&site.region, site.hardware.as_ref()) {
        Some(placement) => placement.price_per_hour.or_else(|| {
            let neighbours = deployment.placements.iter().filter(|it| it.region == site.region);
            neighbours.filter_map(|it| it.price_per_hour).max()
        }),
        None => deployment.placements.iter().filter_map(|placement| placement.price_per_hour).max(),
    }
}

/// In nanos per hour.
pub(crate) fn cost(model: &Model, deployment: &Deployment) -> u64 {
    let pool_cost = |(site, (pool, _)): (&SiteKey, &(Pool, Revision))| {
        let size = pool.wanted.unwrap_or(0).max(pool.replicas.len() as u32);
        price_in(deployment, site).unwrap_or_default().0.saturating_mul(size.into())
    };
    model.pools.iter().map(pool_cost).fold(0, u64::saturating_add)
}
