//! What is left on one node, and why a replica does not fit there.

use crate::facts::Facts;
use types::fleet::{GpuReport, Inventory, Phase};
use types::intent::{Needs, Replica, ReplicaSpec, ReplicaState};
use types::{NodeKey, NodeName, ZoneName};

#[derive(Clone)]
pub(super) struct Host<'a> {
    pub(super) name: &'a NodeName,
    /// Its index among those of the region.
    pub(super) zone: usize,
    pub(super) zone_name: &'a ZoneName,
    pub(super) has_faulty_gpu: bool,
    /// Its zone has no room for the prefill replica that a decode replica would need.
    pub(super) lacks_partner: bool,
    /// Some of its room is set aside for such a replica.
    holds_partner: bool,
    /// Free GPUs of any type, less those that are promised.
    free_gpus: i64,
    inventory: &'a Inventory,
    is_drained: bool,
    /// An instance of an Auto Scaling group, which goes when its own replica does.
    is_dedicated: bool,
    guests: Vec<Guest>,
}

/// A replica of any model on a node.
#[derive(Clone)]
pub(super) struct Guest {
    pub(super) name: NodeName,
    pub(super) state: ReplicaState,
    /// GPUs that the agent has yet to give it.
    promised_gpus: u32,
    memory_gib: u32,
}

/// Why a node cannot take a replica, in the order of the checks. The furthest that any node gets explains most.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Misfit<'a> {
    NoAgent,
    Drained,
    Engine,
    Labels,
    GpusUnknown,
    GpuType,
    File(&'a str),
    Full,
    Memory,
    Gpus,
    Pair,
    Group,
}

impl<'a> Host<'a> {
    /// `None` if it does not report.
    pub(super) fn new(
        key: &'a NodeKey,
        (zone, zone_name): (usize, &'a ZoneName),
        facts: &Facts<'a>,
    ) -> Option<Self> {
        let inventory = facts.nodes.get(key)?;
        let is_drained = inventory.is_draining || facts.intent.is_drained(key);
        let gpus = || inventory.gpus.iter();
        Some(Self {
            name: &key.node,
            zone,
            zone_name,
            has_faulty_gpu: gpus().any(|gpu| gpu.fault.is_some()),
            free_gpus: gpus()
                .filter(|gpu| gpu.fault.is_none() && !gpu.is_foreign && gpu.user.is_none())
                .count() as i64,
            inventory,
            is_drained,
            is_dedicated: false,
            lacks_partner: false,
            holds_partner: false,
            guests: Vec::new(),
        })
    }

    pub(super) fn admit(&mut self, replica: &Replica, needs: &Needs) {
        let (Replica { name, state, .. }, Inventory { gpus, replicas, .. }) = (replica, self.inventory);
        let report = replicas.iter().find(|report| report.name.as_ref() == Some(name));
        let is_woken = *state == ReplicaState::Standby && report.is_some_and(|report| report.is_woken);
        let is_to_run = matches!(state, ReplicaState::Active | ReplicaState::Warming) || is_woken;
        let has_gpus = gpus.iter().any(|gpu| gpu.user.as_ref() == Some(name));
        // One that sleeps or drains keeps its memory.
        let has_process = report.is_some_and(|report| report.phase != Phase::Stopped);
        self.is_dedicated |= replica.external.is_some();
        let promised_gpus = if is_to_run && !has_gpus { needs.gpus.into() } else { 0 };
        let before: u32 =
            self.guests.extract_if(.., |guest| guest.name == *name).map(|guest| guest.promised_gpus).sum();
        self.free_gpus += i64::from(before) - i64::from(promised_gpus);
        self.guests.push(Guest {
            name: name.clone(),
            state: *state,
            promised_gpus,
            memory_gib: if is_to_run || has_process { needs.memory_gib } else { 0 },
        });
    }

    pub(super) fn set_aside(&mut self, needs: &Needs) {
        self.holds_partner = true;
        self.free_gpus -= i64::from(needs.gpus);
        self.guests.push(Guest {
            name: self.name.clone(),
            state: ReplicaState::Active,
            promised_gpus: needs.gpus.into(),
            memory_gib: needs.memory_gib,
        });
    }

    /// Without a look at what it has, beyond the number of GPUs.
    pub(super) fn room_at_most(&self, needs: &Needs) -> u32 {
        let ports = REPLICAS_MAX.saturating_sub(self.guests.len() as u32);
        u32::try_from(self.free_gpus).unwrap_or(0).checked_div(needs.gpus.into()).unwrap_or(ports)
    }

    /// How many replicas fit without some of its guests; at least one.
    pub(super) fn room<'s>(
        &self,
        spec: &'s ReplicaSpec,
        is_gone: impl Fn(&Guest) -> bool,
    ) -> Result<u32, Misfit<'s>> {
        self.suits(spec)?;
        let (room, limit) = self.scarcest(&spec.needs, is_gone);
        if room > 0 { Ok(room) } else { Err(limit) }
    }

    /// Why it does not suit, or else what it will run out of.
    pub(super) fn limit<'s>(&self, spec: &'s ReplicaSpec) -> Misfit<'s> {
        self.suits(spec).err().unwrap_or_else(|| self.scarcest(&spec.needs, |_| false).1)
    }

    fn suits<'s>(&self, spec: &'s ReplicaSpec) -> Result<(), Misfit<'s>> {
        let (Inventory { engines, labels, files, gpu_problem, .. }, needs) = (self.inventory, &spec.needs);
        let require = |holds: bool, misfit| if holds { Ok(()) } else { Err(misfit) };
        require(!self.is_dedicated, Misfit::NoAgent)?;
        require(!self.is_drained, Misfit::Drained)?;
        require(spec.engine.kind.stock().is_none_or(|engine| engines.contains(&engine)), Misfit::Engine)?;
        require(needs.labels.iter().all(|(name, value)| labels.get(name) == Some(value)), Misfit::Labels)?;
        require(needs.gpus == 0 || gpu_problem.is_none(), Misfit::GpusUnknown)?;
        require(needs.gpus == 0 || self.gpus(needs).count() >= usize::from(needs.gpus), Misfit::GpuType)?;
        spec.files().try_for_each(|file| require(files.contains(file), Misfit::File(file)))
    }

    /// The resource that suffices for the fewest replicas, and their number.
    fn scarcest(&self, needs: &Needs, is_gone: impl Fn(&Guest) -> bool) -> (u32, Misfit<'static>) {
        let staying = || self.guests.iter().filter(|guest| !is_gone(guest));
        let is_released =
            |user: &NodeName| self.guests.iter().any(|guest| guest.name == *user && is_gone(guest));
        let is_free = |gpu: &&GpuReport| {
            gpu.fault.is_none() && !gpu.is_foreign && gpu.user.as_ref().is_none_or(is_released)
        };
        let free = self.gpus(needs).filter(is_free).count() as u32;
        let gpus = staying().map(|guest| guest.promised_gpus).fold(free, u32::saturating_sub);
        let memory =
            staying().map(|guest| guest.memory_gib).fold(self.inventory.memory_gib, u32::saturating_sub);
        let ports = REPLICAS_MAX.saturating_sub(staying().count() as u32);
        let by_gpus = (gpus.checked_div(needs.gpus.into()).unwrap_or(u32::MAX), Misfit::Gpus);
        let by_memory = (memory.checked_div(needs.memory_gib).unwrap_or(u32::MAX), Misfit::Memory);
        match by_gpus.min(by_memory).min((ports, Misfit::Full)) {
            (1.., _) if self.lacks_partner => (0, Misfit::Pair),
            (room, _) if self.holds_partner => (room, Misfit::Pair),
            scarcest => scarcest,
        }
    }

    fn gpus(&self, needs: &Needs) -> impl Iterator<Item = &GpuReport> {
        self.inventory.gpus.iter().filter(|gpu| needs.accepts_gpu(&gpu.name, gpu.memory_mib))
    }
}

impl Misfit<'_> {
    pub(super) fn describe(&self, ReplicaSpec { engine, needs, .. }: &ReplicaSpec) -> String {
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
            Self::GpusUnknown => "the GPUs cannot be read; see `rhumb node capacity`".to_owned(),
            Self::Full => format!("each node runs {REPLICAS_MAX} replicas"),
            Self::Memory => format!("no node has {memory_gib} GiB of memory left"),
            Self::Gpus => format!("no node has {gpus} free"),
            Self::Pair => {
                "no zone has room for both a decode replica and the prefill replica that it needs".to_owned()
            }
            Self::Group => format!("no zone has {nodes} nodes with room"),
        }
    }
}

/// An agent has as many ports for engines.
const REPLICAS_MAX: u32 = 256;
