//! Finds nodes for new replicas. The agent chooses the GPUs, and has the last word.

use crate::facts::{Facts, in_region};
use crate::memory::SiteMemory;
use std::collections::BTreeMap;
use types::fleet::Inventory;
use types::intent::{Needs, Pool, ReplicaSpec, ReplicaState};
use types::{NodeName, RegionName, ZoneName};

/// What is left on the nodes of each region, as this round hands it out. Most rounds look at no region.
pub(crate) struct Rooms<'a> {
    facts: Facts<'a>,
    regions: BTreeMap<RegionName, Vec<Host<'a>>>,
}

#[derive(Clone)]
struct Host<'a> {
    name: &'a NodeName,
    zone: &'a ZoneName,
    inventory: &'a Inventory,
    is_drained: bool,
    /// An instance of an Auto Scaling group, which goes when its own replica does.
    is_dedicated: bool,
    /// Of replicas that the agent has not given any yet.
    promised_gpus: u32,
    /// Of replicas that only start to go on standby, and give them back.
    warming_gpus: u32,
    memory_gib: u32,
    replicas: u32,
}

/// Why a node cannot take a replica, in the order of the checks. The furthest that any node gets explains most.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Misfit<'a> {
    NoAgent,
    Drained,
    Engine,
    Labels,
    GpuType,
    File(&'a str),
    GpusUnknown,
    Full,
    Memory,
    Gpus,
    Group,
}

impl<'a> Rooms<'a> {
    pub(crate) fn new(facts: &Facts<'a>) -> Self {
        Self { facts: *facts, regions: BTreeMap::new() }
    }

    /// The nodes for up to `count` more replicas of a pool, and if there are fewer, why. Nothing is taken yet.
    pub(crate) fn find(
        &mut self,
        pool: &Pool,
        spec: &ReplicaSpec,
        memory: &SiteMemory,
        count: u32,
    ) -> (Vec<Vec<NodeName>>, Option<String>) {
        let mut same: BTreeMap<&NodeName, u32> = BTreeMap::new();
        let staying = pool.replicas.iter().filter(|replica| !replica.state.is_leaving());
        staying.flat_map(|replica| &replica.nodes).for_each(|node| *same.entry(node).or_default() += 1);
        let (mut zones, mut misfit) = (BTreeMap::<&ZoneName, Zone<'_>>::new(), Misfit::NoAgent);
        for host in self.hosts(&pool.key.region).iter() {
            let (zone, same) =
                (zones.entry(host.zone).or_default(), same.get(host.name).copied().unwrap_or(0));
            zone.processes += same;
            match host.room(spec, 0) {
                Ok(room) => zone.hosts.push(Candidate {
                    has_failed: memory.failed_nodes.contains(host.name),
                    is_cold: !memory.warm_nodes.contains(host.name),
                    same,
                    room,
                    name: host.name,
                }),
                Err(why) => misfit = misfit.max(why),
            }
        }
        let (mut found, size) = (Vec::new(), usize::from(spec.needs.nodes.max(1)));
        // Full nodes leave whole ones for larger replicas. But the first replicas must not share their fate.
        let packs = |processes: u32| spec.needs.gpus > 0 && processes >= SPREAD_REPLICAS;
        while found.len() < count as usize {
            let roomy = zones.values_mut().filter(|zone| zone.hosts.len() >= size);
            let Some(zone) =
                roomy.min_by_key(|zone| (zone.hosts.iter().all(|it| it.has_failed), zone.processes))
            else {
                let is_split = zones.values().any(|zone| !zone.hosts.is_empty());
                let full = match spec.needs {
                    Needs { gpus: 1.., .. } => Misfit::Gpus,
                    Needs { memory_gib: 1.., .. } => Misfit::Memory,
                    _ => Misfit::Full,
                };
                let why = if is_split {
                    Misfit::Group
                } else if found.is_empty() {
                    misfit
                } else {
                    full
                };
                return (found, Some(why.describe(spec)));
            };
            found.push(zone.take(size, packs(zone.processes)));
        }
        (found, None)
    }

    pub(crate) fn take(&mut self, region: &RegionName, nodes: &[NodeName], needs: &Needs) {
        let hosts = self.hosts(region);
        for node in nodes {
            find(hosts, node).into_iter().for_each(|host| host.add(needs, false));
        }
    }

    /// Whether a replica on standby could start on its nodes now.
    pub(crate) fn fits(&mut self, region: &RegionName, nodes: &[NodeName], spec: &ReplicaSpec) -> bool {
        let hosts = self.hosts(region);
        nodes
            .iter()
            .all(|node| find(hosts, node).is_some_and(|host| host.room(spec, host.warming_gpus).is_ok()))
    }

    /// Those that report, in order.
    fn hosts(&mut self, region: &RegionName) -> &mut Vec<Host<'a>> {
        let facts = self.facts;
        self.regions.entry(region.clone()).or_insert_with(|| {
            let Some((region, _)) = facts.intent.places.get_key_value(region) else { return Vec::new() };
            let host = |(key, zone): (&'a _, &'a ZoneName)| {
                let (key, inventory) = facts.nodes.get_key_value(key)?;
                let is_drained = inventory.is_draining || facts.intent.is_drained(key);
                let (promised_gpus, warming_gpus, memory_gib, replicas, is_dedicated) = Default::default();
                let name = &key.node;
                Some(Host {
                    name,
                    zone,
                    inventory,
                    is_drained,
                    is_dedicated,
                    promised_gpus,
                    warming_gpus,
                    memory_gib,
                    replicas,
                })
            };
            let mut hosts: Vec<Host<'a>> = in_region(&facts.intent.agents, region).filter_map(host).collect();
            facts
                .intent
                .models
                .values()
                .filter_map(|it| it.pools.get(region))
                .for_each(|(pool, _)| occupy(&mut hosts, pool));
            hosts
        })
    }
}

fn occupy(hosts: &mut [Host<'_>], pool: &Pool) {
    for replica in pool.replicas.iter().filter(|replica| replica.state != ReplicaState::Standby) {
        let Some(ReplicaSpec { needs, .. }) = pool.spec(replica) else { continue };
        for node in &replica.nodes {
            let Some(host) = find(hosts, node) else { continue };
            let has_gpus = host.inventory.gpus.iter().any(|gpu| gpu.user.as_ref() == Some(&replica.name));
            host.add(needs, has_gpus || replica.state.is_leaving());
            host.is_dedicated |= replica.external.is_some();
            host.warming_gpus += if replica.state == ReplicaState::Warming { needs.gpus.into() } else { 0 };
        }
    }
}

fn find<'h, 'a>(hosts: &'h mut [Host<'a>], name: &NodeName) -> Option<&'h mut Host<'a>> {
    let at = hosts.binary_search_by(|host| host.name.cmp(name)).ok()?;
    hosts.get_mut(at)
}

impl Host<'_> {
    fn add(&mut self, needs: &Needs, has_gpus: bool) {
        self.promised_gpus += if has_gpus { 0 } else { needs.gpus.into() };
        self.memory_gib = self.memory_gib.saturating_add(needs.memory_gib);
        self.replicas += 1;
    }

    /// How many replicas fit; at least one.
    fn room<'s>(&self, spec: &'s ReplicaSpec, returned_gpus: u32) -> Result<u32, Misfit<'s>> {
        let (Inventory { engines, labels, files, gpus, .. }, needs) = (self.inventory, &spec.needs);
        let require = |holds: bool, misfit| if holds { Ok(()) } else { Err(misfit) };
        require(!self.is_dedicated, Misfit::NoAgent)?;
        require(!self.is_drained, Misfit::Drained)?;
        require(spec.engine.kind.stock().is_none_or(|engine| engines.contains(&engine)), Misfit::Engine)?;
        require(needs.labels.iter().all(|(name, value)| labels.get(name) == Some(value)), Misfit::Labels)?;
        let (mut suitable, mut free) = (0, returned_gpus);
        for gpu in gpus.iter().filter(|gpu| needs.gpus > 0 && needs.accepts_gpu(&gpu.name, gpu.memory_mib)) {
            suitable += 1;
            free += u32::from(gpu.user.is_none() && !gpu.is_foreign && gpu.fault.is_none());
        }
        require(needs.gpus == 0 || self.inventory.gpu_problem.is_none(), Misfit::GpusUnknown)?;
        require(suitable >= needs.gpus, Misfit::GpuType)?;
        spec.files().try_for_each(|file| require(files.contains(file), Misfit::File(file)))?;
        let room = [
            (REPLICAS_MAX.saturating_sub(self.replicas), 1, Misfit::Full),
            (self.inventory.memory_gib.saturating_sub(self.memory_gib), needs.memory_gib, Misfit::Memory),
            (free.saturating_sub(self.promised_gpus), needs.gpus.into(), Misfit::Gpus),
        ];
        room.into_iter().try_fold(u32::MAX, |room, (left, needed, misfit)| {
            require(left >= needed, misfit)?;
            Ok(room.min(left.checked_div(needed).unwrap_or(room)))
        })
    }
}

#[derive(Default)]
struct Zone<'a> {
    /// Those of the pool.
    processes: u32,
    hosts: Vec<Candidate<'a>>,
}

struct Candidate<'a> {
    has_failed: bool,
    is_cold: bool,
    /// Processes of the pool.
    same: u32,
    room: u32,
    name: &'a NodeName,
}

impl Zone<'_> {
    /// Takes room on the best `size` hosts.
    fn take(&mut self, size: usize, packs: bool) -> Vec<NodeName> {
        let order =
            |it: &Candidate<'_>| (it.has_failed, if packs { 0 } else { it.same }, it.room, it.is_cold);
        self.hosts.select_nth_unstable_by(size - 1, |a, b| order(a).cmp(&order(b)).then(a.name.cmp(b.name)));
        self.processes += size as u32;
        let mut nodes = Vec::new();
        for at in (0..size).rev() {
            let host = &mut self.hosts[at];
            (host.same, host.room) = (host.same + 1, host.room - 1);
            nodes.push(host.name.clone());
            if host.room == 0 {
                self.hosts.swap_remove(at);
            }
        }
        nodes
    }
}

impl Misfit<'_> {
    fn describe(&self, ReplicaSpec { engine, needs, .. }: &ReplicaSpec) -> String {
        let Needs { gpus, gpu_type, gpu_memory_gib, memory_gib, nodes, labels, files: _ } = needs;
        let gpus = if *gpus == 1 { "a GPU".to_owned() } else { format!("{gpus} GPUs") };
        match self {
            Self::NoAgent => "no region agent reports".to_owned(),
            Self::Drained => "all nodes are drained".to_owned(),
            Self::Engine => format!("no node has {} in its `commands`", engine.kind),
            Self::Labels => {
                let labels: Vec<String> =
                    labels.iter().map(|(name, value)| format!("{name}={value}")).collect();
                format!("no node has the labels {}", labels.join(", "))
            }
            Self::GpuType => {
                let kind = gpu_type.as_ref().map(|kind| format!(" of type {kind}")).unwrap_or_default();
                let size =
                    if *gpu_memory_gib > 0 { format!(" with {gpu_memory_gib} GiB") } else { String::new() };
                format!("no node has {gpus}{kind}{size}")
            }
            Self::File(file) => format!("no suitable node has {file}"),
            Self::GpusUnknown => "the GPUs cannot be read; see `rhumb capacity`".to_owned(),
            Self::Full => format!("each node runs {REPLICAS_MAX} replicas"),
            Self::Memory => format!("no node has {memory_gib} GiB of memory left"),
            Self::Gpus => format!("no node has {gpus} free"),
            Self::Group => format!("no zone has {nodes} nodes with room"),
        }
    }
}

/// An agent has as many ports for engines.
const REPLICAS_MAX: u32 = 256;
/// In each zone.
const SPREAD_REPLICAS: u32 = 2;
