//! Finds nodes for new replicas. The agent chooses the GPUs, and has the last word.

mod host;
mod idle;

pub(crate) use host::Guest;
pub(crate) use idle::IdleRoom;

use crate::census::Member;
use crate::facts::{Facts, in_region};
use crate::memory::SiteMemory;
use crate::prefill::Partner;
use host::{Host, Misfit};
use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use types::intent::{Needs, PoolKey, Replica, ReplicaSpec, ReplicaState, Scaling};
use types::{ModelName, NodeName, RegionName, ZoneName};

/// What is left on the nodes of each region, as this round hands it out. Most rounds look at few regions.
pub(crate) struct Rooms<'a> {
    facts: Facts<'a>,
    /// The nodes that report, in order.
    regions: BTreeMap<RegionName, Vec<Host<'a>>>,
    /// The nodes of the regions in which room is held, as they were before.
    before_holds: BTreeMap<RegionName, Vec<Host<'a>>>,
}

pub(crate) struct Found {
    /// The nodes of each replica.
    pub(crate) places: Vec<Vec<NodeName>>,
    /// Why there are no more, if they are too few.
    pub(crate) lack: Option<String>,
}

#[derive(Default)]
struct Zone {
    /// The number of the pool's processes that run here.
    processes: u32,
    candidates: Vec<Candidate>,
}

struct Candidate {
    /// Its index among the hosts.
    host: usize,
    has_failed: bool,
    is_cold: bool,
    /// The number of the pool's processes that run here.
    processes: u32,
    room: u32,
    /// False if it would join others on a GPU that is shared already.
    takes_free_gpu: bool,
}

impl<'a> Rooms<'a> {
    pub(crate) fn new(facts: &Facts<'a>) -> Self {
        Self { facts: *facts, regions: BTreeMap::new(), before_holds: BTreeMap::new() }
    }

    /// The nodes for up to `count` more members of a pool. Nothing is taken yet.
    pub(crate) fn find(
        &mut self,
        (region, allows): (&RegionName, impl Fn(&ZoneName) -> bool),
        members: &[Member],
        (spec, partner): (&ReplicaSpec, Option<&Partner>),
        memory: &SiteMemory,
        count: u32,
    ) -> Found {
        let count = count as usize;
        let size = usize::from(spec.needs.nodes.max(1));
        let mut hosts = Cow::Borrowed(&*self.hosts(region));
        if let Some(partner) = partner {
            leave_room(&mut hosts, spec, partner);
        }
        let mut zones = survey(&hosts, members, &spec.needs, memory);
        let mut places = Vec::new();
        zones.retain(|zone| zone.candidates.first().is_some_and(|it| allows(hosts[it.host].zone_name)));
        zones
            .iter_mut()
            .for_each(|zone| zone.shortlist(count * size, |at| hosts[at].room(spec, |_| false).ok()));
        while places.len() < count {
            let roomy = zones.iter_mut().filter(|zone| zone.candidates.len() >= size);
            let Some(zone) =
                roomy.min_by_key(|zone| (zone.has_failed(size), zone.processes, zone.takes_free_gpu()))
            else {
                break;
            };
            // Full nodes leave whole ones for larger replicas. But the first replicas must not fail together.
            let taken = zone.take(size, spec.needs.gpus > 0 && zone.processes >= SPREAD_PROCESSES);
            places.push(taken.into_iter().map(|at| hosts[at].name.clone()).collect());
        }
        let is_scattered = zones.iter().any(|zone| !zone.candidates.is_empty());
        Found { lack: (places.len() < count).then(|| lack(&hosts, spec, is_scattered)), places }
    }

    /// Much quicker than [`Self::find`]. False if only that can tell.
    pub(crate) fn has_plenty(&mut self, region: &RegionName, spec: &ReplicaSpec, count: u32) -> bool {
        let roomy = self.hosts(region).iter().filter(|host| host.room_at_most(&spec.needs) > 0);
        let mut rooms = roomy.filter_map(|host| host.room(spec, |_| false).ok());
        spec.needs.nodes <= 1
            && rooms.try_fold(count, |left, room| left.checked_sub(room).filter(|left| *left > 0)).is_none()
    }

    pub(crate) fn take(&mut self, pool: &PoolKey, replica: &Replica, needs: &Needs) {
        admit(self.hosts(&pool.region), replica, needs, (&pool.model, None));
    }

    /// Takes room until [`Self::release_holds`], for a replica that is only being considered.
    pub(crate) fn hold(&mut self, pool: &PoolKey, replica: &Replica, needs: &Needs) {
        if !self.before_holds.contains_key(&pool.region) {
            let hosts = self.hosts(&pool.region).to_vec();
            self.before_holds.insert(pool.region.clone(), hosts);
        }
        self.take(pool, replica, needs);
    }

    pub(crate) fn release_holds(&mut self) {
        self.regions.extend(std::mem::take(&mut self.before_holds));
    }

    /// Whether a replica with `spec` could start now on the nodes of this one, with what that holds there.
    pub(crate) fn fits_in_place_of(
        &mut self,
        region: &RegionName,
        replica: &Replica,
        spec: &ReplicaSpec,
    ) -> bool {
        self.fits_without(region, replica, spec, |guest| guest.name == replica.name)
    }

    /// Whether a standby could start once the replicas that only warm up or drain are out of the way.
    pub(crate) fn will_fit(&mut self, region: &RegionName, replica: &Replica, spec: &ReplicaSpec) -> bool {
        self.fits_without(region, replica, spec, |guest| guest.state != ReplicaState::Active)
    }

    /// Whether a replica that waits for its GPUs will get them from those that drain.
    pub(crate) fn will_be_housed(
        &mut self,
        region: &RegionName,
        replica: &Replica,
        spec: &ReplicaSpec,
    ) -> bool {
        self.fits_without(region, replica, spec, |guest| {
            guest.state.is_leaving() || guest.name == replica.name
        })
    }

    /// The nodes on which a replica could start if these others were gone, each with its zone.
    pub(crate) fn nodes_without(
        &mut self,
        region: &RegionName,
        spec: &ReplicaSpec,
        is_gone: impl Fn(&NodeName) -> bool,
    ) -> Vec<(&'a NodeName, &'a ZoneName)> {
        let roomy =
            self.hosts(region).iter().filter(|host| host.room(spec, |guest| is_gone(&guest.name)).is_ok());
        roomy.map(|host| (host.name, host.zone_name)).collect()
    }

    /// Whether another model has a replica on a node of the region.
    pub(crate) fn has_other_models(&mut self, region: &RegionName, model: &ModelName) -> bool {
        self.hosts(region).iter().any(|host| host.has_other_models(model))
    }

    /// Whether enough nodes of one zone would have room for a replica without some of their guests.
    pub(crate) fn fits_somewhere(
        &mut self,
        region: &RegionName,
        spec: &ReplicaSpec,
        is_gone: impl Fn(&Guest) -> bool,
    ) -> bool {
        let mut roomy = self.hosts(region).iter().filter(|host| host.room(spec, &is_gone).is_ok());
        let mut by_zone = BTreeMap::<usize, u16>::new();
        roomy.any(|host| {
            let nodes = by_zone.entry(host.zone).or_default();
            *nodes += 1;
            *nodes >= spec.needs.nodes
        })
    }

    /// Whether a replica could start on one node if these others were gone.
    pub(crate) fn fits_on_without(
        &mut self,
        (region, node): (&RegionName, &NodeName),
        spec: &ReplicaSpec,
        is_gone: impl Fn(&NodeName) -> bool,
    ) -> bool {
        let hosts = self.hosts(region);
        position(hosts, node).is_some_and(|at| hosts[at].room(spec, |guest| is_gone(&guest.name)).is_ok())
    }

    fn fits_without(
        &mut self,
        region: &RegionName,
        replica: &Replica,
        spec: &ReplicaSpec,
        is_gone: impl Fn(&Guest) -> bool,
    ) -> bool {
        let hosts = self.hosts(region);
        let fits =
            |node: &&NodeName| position(hosts, node).is_some_and(|at| hosts[at].room(spec, &is_gone).is_ok());
        replica.nodes.iter().filter(fits).count() >= spec.needs.nodes.into()
    }

    fn hosts(&mut self, region: &RegionName) -> &mut [Host<'a>] {
        let facts = self.facts;
        self.regions.entry(region.clone()).or_insert_with(|| {
            let agents = in_region(&facts.intent.agents, region.clone());
            let zones = Vec::from_iter(BTreeSet::from_iter(agents.clone().map(|(_, zone)| zone)));
            let host = |(key, zone)| Host::new(key, (zones.binary_search(&zone).ok()?, zone), &facts);
            let mut hosts: Vec<Host<'a>> = agents.filter_map(host).collect();
            let releases = BTreeSet::from_iter(hosts.iter().flat_map(|host| &host.inventory.releases));
            for host in &mut hosts {
                host.missing_releases =
                    releases.iter().copied().filter(|it| !host.inventory.releases.contains(*it)).collect();
            }
            for (model, pool) in facts
                .intent
                .models
                .values()
                .flat_map(|model| model.pools_in(region).map(move |pool| (model, pool)))
            {
                let has_more = |scaling: &Scaling| {
                    model.pools.values().map(|(it, _)| it.replicas.len()).sum::<usize>()
                        > scaling.min as usize
                };
                let yields_from =
                    model.scaling_at(facts.wall).filter(has_more).map(|scaling| scaling.priority);
                for (replica, spec) in pool.replicas.iter().filter_map(|it| Some((it, pool.spec(it)?))) {
                    admit(&mut hosts, replica, &spec.needs, (&pool.key.model, yields_from));
                }
            }
            hosts
        })
    }
}

/// Sets room for a prefill replica aside in each zone that lacks one, where it displaces the fewest decode replicas.
fn leave_room(hosts: &mut Cow<'_, [Host<'_>]>, decode: &ReplicaSpec, partner: &Partner) {
    let size = usize::from(partner.spec.needs.nodes.max(1));
    let mut bare = BTreeMap::<usize, Vec<usize>>::new();
    for (at, host) in hosts.iter().enumerate().filter(|(_, it)| !partner.zones.contains(it.zone_name)) {
        bare.entry(host.zone).or_default().push(at);
    }
    for zone in bare.into_values() {
        let mut roomy =
            Vec::from_iter(zone.iter().filter(|at| hosts[**at].room(&partner.spec, |_| false).is_ok()));
        roomy.sort_by_cached_key(|at| hosts[**at].room(decode, |_| false).unwrap_or(0));
        for at in roomy.iter().take(size) {
            hosts.to_mut()[**at].set_aside(partner);
        }
        for at in &zone {
            hosts.to_mut()[*at].lacks_partner = roomy.len() < size;
        }
    }
}

/// The nodes of each zone that may have room. It runs over thousands for each pool that grows, so it compares no names.
fn survey(hosts: &[Host<'_>], members: &[Member], needs: &Needs, memory: &SiteMemory) -> Vec<Zone> {
    let candidate = |(at, host): (usize, &Host<'_>)| Candidate {
        host: at,
        has_failed: false,
        is_cold: true,
        processes: 0,
        room: host.room_at_most(needs),
        takes_free_gpu: !host.has_shared_gpu_for(needs),
    };
    let (mut all, find) =
        (Vec::from_iter(hosts.iter().enumerate().map(candidate)), |node| position(hosts, node));
    let staying = members.iter().filter(|member| !member.replica.state.is_leaving() && !member.is_outdated);
    staying.flat_map(|member| &member.replica.nodes).filter_map(find).for_each(|at| all[at].processes += 1);
    memory.failed_nodes.iter().filter_map(find).for_each(|at| all[at].has_failed = true);
    memory.warm_nodes.iter().filter_map(find).for_each(|at| all[at].is_cold = false);
    let mut zones: Vec<Zone> = Vec::new();
    for (candidate, host) in all.into_iter().zip(hosts) {
        zones.resize_with(zones.len().max(host.zone + 1), Zone::default);
        zones[host.zone].processes += candidate.processes;
        zones[host.zone].candidates.extend(Some(candidate).filter(|candidate| candidate.room > 0));
    }
    zones
}

/// The most telling reason why no more replicas fit.
fn lack(hosts: &[Host<'_>], spec: &ReplicaSpec, is_scattered: bool) -> String {
    let mut why = if is_scattered { Misfit::Group } else { Misfit::NoAgent };
    for host in hosts {
        if why >= Misfit::Gpus {
            break;
        }
        why = why.max(host.limit(spec));
    }
    let has_faults = why == Misfit::Gpus && hosts.iter().any(|host| host.has_faulty_gpu);
    why.describe(spec) + if has_faults { "; `rhumb node capacity` shows those with a fault" } else { "" }
}

fn admit(hosts: &mut [Host<'_>], replica: &Replica, needs: &Needs, owner: (&ModelName, Option<u32>)) {
    for node in &replica.nodes {
        if let Some(at) = position(hosts, node) {
            hosts[at].admit(replica, needs, owner);
        }
    }
}

fn position(hosts: &[Host<'_>], name: &NodeName) -> Option<usize> {
    hosts.binary_search_by(|host| host.name.cmp(name)).ok()
}

impl Zone {
    /// Keeps the nodes of the pool and the best `count` others, of those that really have room.
    fn shortlist(&mut self, count: usize, room: impl Fn(usize) -> Option<u32>) {
        let order = |it: &Candidate| {
            (it.processes == 0, it.has_failed, it.takes_free_gpu, it.room, it.is_cold, it.host)
        };
        let wanted = count + self.candidates.iter().filter(|it| it.processes > 0).count();
        let mut rest = std::mem::take(&mut self.candidates);
        // Usually the first few suit. If not, the batches grow.
        let mut batch = wanted;
        while self.candidates.len() < wanted && !rest.is_empty() {
            batch = batch.min(rest.len());
            rest.select_nth_unstable_by_key(batch - 1, order);
            let checked = rest.drain(..batch).filter_map(|it| Some(Candidate { room: room(it.host)?, ..it }));
            self.candidates.extend(checked);
            batch *= 4;
        }
    }

    /// Whether a replica of `size` nodes would need one on which another has failed.
    fn has_failed(&self, size: usize) -> bool {
        self.candidates.iter().filter(|candidate| !candidate.has_failed).nth(size - 1).is_none()
    }

    fn takes_free_gpu(&self) -> bool {
        self.candidates.iter().all(|candidate| candidate.takes_free_gpu)
    }

    /// Takes room on the best `size` nodes.
    fn take(&mut self, size: usize, packs: bool) -> Vec<usize> {
        self.candidates.select_nth_unstable_by_key(size - 1, |it| {
            (
                it.has_failed,
                if packs { 0 } else { it.processes },
                it.takes_free_gpu,
                it.room,
                it.is_cold,
                it.host,
            )
        });
        self.processes += size as u32;
        let mut nodes = Vec::new();
        for at in (0..size).rev() {
            let candidate = &mut self.candidates[at];
            (candidate.processes, candidate.room) = (candidate.processes + 1, candidate.room - 1);
            nodes.push(candidate.host);
            if candidate.room == 0 {
                self.candidates.swap_remove(at);
            }
        }
        nodes
    }
}

/// In each zone.
const SPREAD_PROCESSES: u32 = 2;
