//! What is left on one node, and why a replica does not fit there.

use crate::facts::Facts;
use crate::prefill::Partner;
use std::collections::BTreeSet;
use types::fleet::{GpuReport, Inventory, Phase};
use types::gpus::{assign, suitable};
use types::intent::{Needs, Replica, ReplicaSpec, ReplicaState};
use types::{ModelName, NodeKey, NodeName, ZoneName};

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
    /// Its GPUs cannot simply be counted: some are shared, sliced, of a second vendor, or go only all together.
    is_irregular: bool,
    /// The releases of engines that other nodes of its region have, and it has not.
    pub(super) missing_releases: BTreeSet<&'a String>,
    pub(super) inventory: &'a Inventory,
    is_drained: bool,
    /// An instance of an Auto Scaling group, which goes when its own replica does.
    pub(super) is_dedicated: bool,
    guests: Vec<Guest>,
}

/// A replica of any model on a node.
#[derive(Clone)]
pub(crate) struct Guest {
    pub(crate) name: NodeName,
    pub(crate) model: ModelName,
    pub(crate) state: ReplicaState,
    /// The priority of its model, unless that has no more replicas than its `min`.
    pub(crate) yields_from: Option<u32>,
    /// Its needs, if the agent has yet to give it its GPUs.
    promised: Option<Needs>,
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
            free_gpus: gpus().filter(|gpu| gpu.is_free()).count() as i64,
            is_irregular: gpus().any(|gpu| {
                !gpu.shares.is_empty()
                    || gpu.is_slice
                    || gpu.vendor.is_for_whole_hosts()
                    || gpu.vendor != inventory.gpus[0].vendor
            }),
            missing_releases: BTreeSet::new(),
            inventory,
            is_drained,
            is_dedicated: false,
            lacks_partner: false,
            holds_partner: false,
            guests: Vec::new(),
        })
    }

    pub(super) fn admit(
        &mut self,
        replica: &Replica,
        needs: &Needs,
        (model, yields_from): (&ModelName, Option<u32>),
    ) {
        let (Replica { name, state, .. }, Inventory { gpus, replicas, .. }) = (replica, self.inventory);
        let report = replicas.iter().find(|report| report.name.as_ref() == Some(name));
        let is_woken = *state == ReplicaState::Standby && report.is_some_and(|report| report.is_woken);
        let is_to_run = matches!(state, ReplicaState::Active | ReplicaState::Warming) || is_woken;
        let has_gpus = gpus.iter().any(|gpu| gpu.is_used_by(name));
        // One that sleeps or drains keeps its memory.
        let has_process = report.is_some_and(|report| report.phase != Phase::Stopped);
        self.is_dedicated |= replica.external.is_some();
        let before: u32 =
            self.guests.extract_if(.., |guest| guest.name == *name).map(|it| it.promised_gpus()).sum();
        self.free_gpus += i64::from(before);
        self.add(Guest {
            name: name.clone(),
            model: model.clone(),
            state: *state,
            yields_from,
            promised: (is_to_run && !has_gpus && needs.gpus > 0).then(|| needs.clone()),
            memory_gib: if is_to_run || has_process { needs.memory_gib } else { 0 },
        });
    }

    pub(super) fn set_aside(&mut self, partner: &Partner) {
        let needs = &partner.spec.needs;
        self.holds_partner = true;
        self.add(Guest {
            name: self.name.clone(),
            model: partner.model.clone(),
            state: ReplicaState::Active,
            yields_from: None,
            promised: Some(needs.clone()),
            memory_gib: needs.memory_gib,
        });
    }

    fn add(&mut self, guest: Guest) {
        self.free_gpus -= i64::from(guest.promised_gpus());
        self.is_irregular |= guest.promised.as_ref().is_some_and(|needs| needs.gpu_share_mib > 0);
        self.guests.push(guest);
    }

    pub(super) fn has_other_models(&self, model: &ModelName) -> bool {
        self.guests.iter().any(|guest| guest.model != *model)
    }

    /// Whether a share would join others on a GPU, and so leave the free ones to replicas that need them whole.
    pub(super) fn has_shared_gpu_for(&self, needs: &Needs) -> bool {
        if needs.gpu_share_mib == 0 || !self.is_irregular {
            return false;
        }
        let (mut gpus, _) = self.left_by_replicas();
        assign(&mut gpus, self.name, needs)
            .is_some_and(|chosen| chosen.iter().all(|at| gpus[*at].shares.len() > 1))
    }

    /// Without a look at what it has, beyond the number of GPUs.
    pub(super) fn room_at_most(&self, needs: &Needs) -> u32 {
        let ports = REPLICAS_MAX.saturating_sub(self.guests.len() as u32);
        u32::try_from(self.free_gpus).unwrap_or(0).checked_div(whole_gpus(needs)).unwrap_or(ports)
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
        let Inventory { engines, releases, .. } = self.inventory;
        // A release that no node has is tried anyway, so that its start fails, and says what is missing.
        let has_engine = match spec.engine.program() {
            Some(program) if releases.contains(&program) => true,
            Some(program) if self.missing_releases.contains(&program) => false,
            _ => spec.engine.kind.stock().is_none_or(|engine| engines.contains(&engine)),
        };
        self.meets(&spec.needs, has_engine, spec.files())
    }

    /// Whether it has all that does not run out.
    pub(super) fn meets<'s>(
        &self,
        needs: &Needs,
        has_program: bool,
        mut paths: impl Iterator<Item = &'s str>,
    ) -> Result<(), Misfit<'s>> {
        let Inventory { labels, files, gpu_problem, .. } = self.inventory;
        let require = |holds: bool, misfit| if holds { Ok(()) } else { Err(misfit) };
        require(!self.is_dedicated, Misfit::NoAgent)?;
        require(!self.is_drained, Misfit::Drained)?;
        require(has_program, Misfit::Engine)?;
        require(needs.labels.iter().all(|(name, value)| labels.get(name) == Some(value)), Misfit::Labels)?;
        require(needs.gpus == 0 || gpu_problem.is_none(), Misfit::GpusUnknown)?;
        require(needs.gpus == 0 || self.gpus(needs).count() >= usize::from(needs.gpus), Misfit::GpuType)?;
        paths.try_for_each(|file| require(files.contains(file), Misfit::File(file)))
    }

    /// Its GPUs and its memory in GiB, once all replicas that are to run have theirs.
    pub(super) fn left_by_replicas(&self) -> (Vec<GpuReport>, u32) {
        let mut gpus = self.inventory.gpus.clone();
        for promised in self.guests.iter().filter_map(|guest| guest.promised.as_ref()) {
            assign(&mut gpus, self.name, promised);
        }
        (
            gpus,
            self.guests
                .iter()
                .map(|guest| guest.memory_gib)
                .fold(self.inventory.memory_gib, u32::saturating_sub),
        )
    }

    pub(super) fn has_standby(&self) -> bool {
        self.guests.iter().any(|guest| guest.state == ReplicaState::Standby)
    }

    /// The resource that suffices for the fewest replicas, and their number.
    fn scarcest(&self, needs: &Needs, is_gone: impl Fn(&Guest) -> bool) -> (u32, Misfit<'static>) {
        let staying = || self.guests.iter().filter(|guest| !is_gone(guest));
        let is_released =
            |user: &NodeName| self.guests.iter().any(|guest| guest.name == *user && is_gone(guest));
        let promised = || staying().filter_map(|guest| guest.promised.as_ref());
        let by_gpus = if needs.gpus == 0 {
            u32::MAX
        } else if self.is_irregular || needs.gpu_share_mib > 0 {
            let mut gpus = self.inventory.gpus.clone();
            gpus.iter_mut().for_each(|gpu| gpu.release(is_released));
            let mut fits = |needs: &Needs| assign(&mut gpus, self.name, needs).is_some();
            if promised().all(&mut fits) {
                (0..REPLICAS_MAX).take_while(|_| fits(needs)).count() as u32
            } else {
                0
            }
        } else {
            let is_free = |gpu: &&GpuReport| {
                gpu.fault.is_none() && !gpu.is_foreign && gpu.user.as_ref().is_none_or(is_released)
            };
            let free = self.gpus(needs).filter(is_free).count() as u32;
            promised().map(whole_gpus).fold(free, u32::saturating_sub) / whole_gpus(needs)
        };
        let memory =
            staying().map(|guest| guest.memory_gib).fold(self.inventory.memory_gib, u32::saturating_sub);
        let ports = REPLICAS_MAX.saturating_sub(staying().count() as u32);
        let by_gpus = (by_gpus, Misfit::Gpus);
        let by_memory = (memory.checked_div(needs.memory_gib).unwrap_or(u32::MAX), Misfit::Memory);
        match by_gpus.min(by_memory).min((ports, Misfit::Full)) {
            (1.., _) if self.lacks_partner => (0, Misfit::Pair),
            (room, _) if self.holds_partner => (room, Misfit::Pair),
            scarcest => scarcest,
        }
    }

    fn gpus<'s>(&'s self, needs: &'s Needs) -> impl Iterator<Item = &'s GpuReport> {
        suitable(&self.inventory.gpus, needs).map(|at| &self.inventory.gpus[at])
    }
}

impl Guest {
    fn promised_gpus(&self) -> u32 {
        self.promised.as_ref().map_or(0, whole_gpus)
    }
}

/// The GPUs that a replica takes from those that are free, at least.
fn whole_gpus(needs: &Needs) -> u32 {
    if needs.gpu_share_mib > 0 { 0 } else { needs.gpus.into() }
}

impl Misfit<'_> {
    pub(super) fn describe(&self, ReplicaSpec { engine, needs, .. }: &ReplicaSpec) -> String {
        let program = engine.program().unwrap_or_else(|| engine.kind.to_string());
        self.describe_for(needs, &format!("{program} in its `commands`"))
    }

    /// `program` is what a node lacks with [`Self::Engine`].
    pub(super) fn describe_for(&self, needs: &Needs, program: &str) -> String {
        let Needs {
            gpus,
            gpu_type,
            gpu_memory_gib,
            gpu_share_mib,
            gpu_group,
            memory_gib,
            nodes,
            labels,
            files: _,
        } = needs;
        let gpus = if *gpus == 1 { "a GPU".to_owned() } else { format!("{gpus} GPUs") };
        match self {
            Self::NoAgent => "no region agent reports".to_owned(),
            Self::Drained => "all nodes are drained".to_owned(),
            Self::Engine => format!("no node has {program}"),
            Self::Labels => {
                let labels: Vec<String> =
                    labels.iter().map(|(name, value)| format!("{name}={value}")).collect();
                format!("no node has the labels {}", labels.join(", "))
            }
            Self::GpuType => {
                let kind = gpu_type.as_ref().map(|kind| format!(" of type {kind}")).unwrap_or_default();
                let size =
                    if *gpu_memory_gib > 0 { format!(" with {gpu_memory_gib} GiB") } else { String::new() };
                let share = if *gpu_share_mib > 0 {
                    format!(" that is large enough for a share of {gpu_share_mib} MiB")
                } else {
                    String::new()
                };
                format!("no node has {gpus}{kind}{size}{share}")
            }
            Self::File(file) => format!("no suitable node has {file}"),
            Self::GpusUnknown => "the GPUs cannot be read; see `rhumb node capacity`".to_owned(),
            Self::Full => format!("each node runs {REPLICAS_MAX} replicas"),
            Self::Memory => format!("no node has {memory_gib} GiB of memory left"),
            Self::Gpus if *gpu_share_mib > 0 => {
                let group =
                    gpu_group.as_ref().map(|group| format!(" within the group {group}")).unwrap_or_default();
                format!("no GPU has {gpu_share_mib} MiB left to share{group}")
            }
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
