//! Finds nodes for new replicas. The agent chooses the GPUs, and has the last word.

mod host;

use crate::census::Member;
use crate::facts::{Facts, in_region};
use crate::memory::SiteMemory;
use host::{Guest, Host, Misfit};
use std::collections::BTreeMap;
use types::intent::{Needs, Replica, ReplicaSpec, ReplicaState};
use types::{NodeName, RegionName, ZoneName};

/// What is left on the nodes of each region, as this round hands it out. Most rounds look at few regions.
pub(crate) struct Rooms<'a> {
    facts: Facts<'a>,
    /// The nodes that report, in order.
    regions: BTreeMap<RegionName, Vec<Host<'a>>>,
}

pub(crate) struct Found {
    /// The nodes of each replica.
    pub(crate) places: Vec<Vec<NodeName>>,
    /// Why there are no more, if they are too few.
    pub(crate) lack: Option<String>,
}

#[derive(Default)]
struct Zone<'a> {
    /// Those of the pool.
    processes: u32,
    candidates: Vec<Candidate<'a>>,
}

struct Candidate<'a> {
    name: &'a NodeName,
    has_failed: bool,
    is_cold: bool,
    /// Those of the pool.
    processes: u32,
    room: u32,
}

impl<'a> Rooms<'a> {
    pub(crate) fn new(facts: &Facts<'a>) -> Self {
        Self { facts: *facts, regions: BTreeMap::new() }
    }

    /// The nodes for up to `count` more members of a pool. Nothing is taken yet.
    pub(crate) fn find(
        &mut self,
        region: &RegionName,
        members: &[Member],
        spec: &ReplicaSpec,
        memory: &SiteMemory,
        count: u32,
    ) -> Found {
        let (mut zones, misfit) = survey(self.hosts(region), members, spec, memory);
        let (mut places, size) = (Vec::new(), usize::from(spec.needs.nodes.max(1)));
        while places.len() < count as usize {
            let roomy = zones.iter_mut().filter(|zone| zone.candidates.len() >= size);
            let Some(zone) = roomy.min_by_key(|zone| (zone.has_failed(size), zone.processes)) else { break };
            // Full nodes leave whole ones for larger replicas. But the first replicas must not share their fate.
            places.push(zone.take(size, spec.needs.gpus > 0 && zone.processes >= SPREAD_PROCESSES));
        }
        let why = match places.len() {
            _ if zones.iter().any(|zone| !zone.candidates.is_empty()) => Misfit::Group,
            0 => misfit,
            _ => self.hosts(region).iter().filter_map(|host| host.limit(spec)).max().unwrap_or(misfit),
        };
        Found { lack: (places.len() < count as usize).then(|| why.describe(spec)), places }
    }

    pub(crate) fn take(&mut self, region: &RegionName, replica: &Replica, needs: &Needs) {
        admit(self.hosts(region), replica, needs);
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
            let mut hosts: Vec<Host<'a>> =
                agents.filter_map(|(key, zone)| Host::new(key, zone, &facts)).collect();
            for (pool, _) in facts.intent.models.values().filter_map(|model| model.pools.get(region)) {
                for (replica, spec) in pool.replicas.iter().filter_map(|it| Some((it, pool.spec(it)?))) {
                    admit(&mut hosts, replica, &spec.needs);
                }
            }
            hosts
        })
    }
}

/// The nodes with room in each zone, and the most telling reason why the others have none.
fn survey<'a, 's>(
    hosts: &[Host<'a>],
    members: &[Member],
    spec: &'s ReplicaSpec,
    memory: &SiteMemory,
) -> (Vec<Zone<'a>>, Misfit<'s>) {
    let mut by_node: BTreeMap<&NodeName, u32> = BTreeMap::new();
    for member in members.iter().filter(|member| !member.replica.state.is_leaving() && !member.is_outdated) {
        member.replica.nodes.iter().for_each(|node| *by_node.entry(node).or_default() += 1);
    }
    let (mut zones, mut misfit) = (BTreeMap::<&ZoneName, Zone<'a>>::new(), Misfit::NoAgent);
    for host in hosts {
        let (zone, processes) =
            (zones.entry(host.zone).or_default(), by_node.get(host.name).copied().unwrap_or(0));
        zone.processes += processes;
        match host.room(spec, |_| false) {
            Ok(room) => zone.candidates.push(Candidate {
                name: host.name,
                has_failed: memory.failed_nodes.contains(host.name),
                is_cold: !memory.warm_nodes.contains(host.name),
                processes,
                room,
            }),
            Err(why) => misfit = misfit.max(why),
        }
    }
    (zones.into_values().collect(), misfit)
}

fn admit(hosts: &mut [Host<'_>], replica: &Replica, needs: &Needs) {
    for node in &replica.nodes {
        if let Some(at) = position(hosts, node) {
            hosts[at].admit(replica, needs);
        }
    }
}

fn position(hosts: &[Host<'_>], name: &NodeName) -> Option<usize> {
    hosts.binary_search_by(|host| host.name.cmp(name)).ok()
}

impl Zone<'_> {
    /// Whether a replica of `size` nodes would need one on which another has failed.
    fn has_failed(&self, size: usize) -> bool {
        self.candidates.iter().filter(|candidate| !candidate.has_failed).nth(size - 1).is_none()
    }

    /// Takes room on the best `size` nodes.
    fn take(&mut self, size: usize, packs: bool) -> Vec<NodeName> {
        self.candidates.select_nth_unstable_by_key(size - 1, |it| {
            (it.has_failed, if packs { 0 } else { it.processes }, it.room, it.is_cold, it.name)
        });
        self.processes += size as u32;
        let mut nodes = Vec::new();
        for at in (0..size).rev() {
            let candidate = &mut self.candidates[at];
            (candidate.processes, candidate.room) = (candidate.processes + 1, candidate.room - 1);
            nodes.push(candidate.name.clone());
            if candidate.room == 0 {
                self.candidates.swap_remove(at);
            }
        }
        nodes
    }
}

/// In each zone.
const SPREAD_PROCESSES: u32 = 2;
