//! Hands the GPUs of this node to replicas: each whole to one, or in shares to several. The rule is that of
//! [`types::gpus`]. Jobs get a [`loan`] of those that are idle.

mod devices;
mod loan;
mod turn;

pub(crate) use devices::Devices;
pub(crate) use loan::Loan;
pub(crate) use turn::Turn;

use devices::DeviceList;
use futures_util::future::try_join_all;
use gpu::{Fault, Gpu, Reading};
use loan::Loans;
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use types::gpus::{GpuReport, GpuShare, Vendor, assign, suitable, tolerated_mib};
use types::intent::{Needs, Supervision};
use types::{Engine, ModelName, NodeName};

/// Cheap to clone. It has no GPUs until [`Self::watch`].
#[derive(Clone, Default)]
pub(crate) struct Gpus(Arc<Shared>);

#[derive(Default)]
struct Shared {
    hardware: OnceLock<gpu::Gpus>,
    users: Mutex<Users>,
}

/// All by UUID, since indexes shift when a GPU vanishes.
#[derive(Debug, Default)]
struct Users {
    claimed: BTreeMap<String, NodeName>,
    shares: BTreeMap<String, Vec<GpuShare>>,
    /// Held by the engine that starts on a shared GPU.
    turns: BTreeMap<String, Arc<tokio::sync::RwLock<()>>>,
    /// By how much the memory in use on a shared GPU grew during a replica's start.
    taken_mib: BTreeMap<NodeName, u32>,
    /// The replicas that are to run, each with its model.
    planned: BTreeMap<NodeName, (ModelName, Needs)>,
    successions: Successions,
    /// Replicas that are asleep, and want these back. They still use a little of their memory.
    lent: BTreeSet<(String, NodeName)>,
    /// The GPUs that servers which operators have added name in their environment.
    pinned: Vec<(DeviceList, NodeName)>,
    /// Those that the agent's own environment names.
    visible: Vec<DeviceList>,
    /// GPUs that have passed their self-test, and under which no engine has failed since.
    trusted: BTreeSet<String>,
    loans: Loans,
}

/// The GPUs of one replica. Dropping it frees them.
pub(crate) struct Claim {
    gpus: Gpus,
    replica: NodeName,
    uuids: Vec<String>,
}

/// The GPUs that the planner moves from one model to another.
#[derive(Debug, Default)]
pub(crate) struct Successions {
    pub(crate) leaving: BTreeSet<NodeName>,
    /// The replicas that are to get their GPUs.
    pub(crate) heirs: BTreeMap<NodeName, Needs>,
}

impl Gpus {
    pub(crate) fn watch(&self, hardware: gpu::Gpus, job_idle: Duration) {
        self.0.users.lock().loans = Loans::new(job_idle, host_memory_gib());
        self.0.users.lock().visible = DeviceList::all_in(|name| std::env::var(name).ok());
        let _ = self.0.hardware.set(hardware);
    }

    pub(crate) fn reading(&self) -> Reading {
        let mut reading = self.0.hardware.get().map(gpu::Gpus::reading).unwrap_or_default();
        if daemon::sabotage::is_off("gpu-checks") {
            reading.gpus.iter_mut().for_each(|gpu| gpu.fault = None);
        }
        reading
    }

    /// The worst of these GPUs.
    pub(crate) fn fault(&self, uuids: &[String]) -> Option<Fault> {
        let own = self.reading().gpus.into_iter().filter(|gpu| uuids.contains(&gpu.uuid));
        own.filter_map(|gpu| gpu.fault).max_by_key(|fault| fault.is_lost)
    }

    pub(crate) fn pin(&self, servers: &BTreeMap<NodeName, Supervision>) {
        let mut pinned = Vec::new();
        for (name, supervision) in servers {
            let Supervision::Launch(launch) = supervision else { continue };
            let lists = DeviceList::all_in(|variable| launch.env.get(variable).cloned());
            pinned.extend(lists.into_iter().map(|list| (list, name.clone())));
        }
        self.0.users.lock().pinned = pinned;
    }

    pub(crate) fn expect(&self, planned: BTreeMap<NodeName, (ModelName, Needs)>, successions: Successions) {
        let mut users = self.0.users.lock();
        users.planned = planned;
        users.successions = successions;
    }

    pub(crate) fn reports(&self, reading: &Reading) -> Vec<GpuReport> {
        let mut users = self.0.users.lock();
        users.refresh(reading);
        reading.gpus.iter().map(|gpu| users.report(gpu)).collect()
    }

    /// Takes free GPUs and tests them, or says why it cannot. If a request waits, an earlier test is enough.
    pub(crate) async fn claim(
        &self,
        replica: &NodeName,
        needs: &Needs,
        is_awaited: bool,
    ) -> Result<Claim, String> {
        let (claim, untested) = {
            let (reading, mut users) = (self.reading(), self.0.users.lock());
            users.refresh(&reading);
            let uuids = users.choose(&reading, replica, needs)?;
            // A test would take memory from the engines that are there, and disturb one that measures it.
            let needs_test = |uuid: &&String| {
                !users.shares.contains_key(*uuid) && (!is_awaited || !users.trusted.contains(*uuid))
            };
            let untested: Vec<String> = uuids.iter().filter(needs_test).cloned().collect();
            users.add(&reading, replica, &uuids, needs);
            (Claim { gpus: self.clone(), replica: replica.clone(), uuids }, untested)
        };
        self.recall(&claim.uuids).await?;
        if let Some(hardware) = self.0.hardware.get() {
            try_join_all(untested.iter().map(|uuid| hardware.test(uuid))).await?;
        }
        self.0.users.lock().trusted.extend(untested);
        Ok(claim)
    }

    /// So that a GPU which cannot compute is known before a replica is placed on it, and a wake needs no test.
    pub(crate) async fn test_free(self) {
        let Some(hardware) = self.0.hardware.get() else { return };
        for gpu in hardware.reading().gpus {
            let is_free = self.0.users.lock().is_free(&gpu);
            if is_free && hardware.test(&gpu.uuid).await.is_ok() {
                self.0.users.lock().trusted.insert(gpu.uuid);
            }
        }
    }

    /// Takes the GPUs of an engine that runs already.
    pub(crate) fn adopt(&self, replica: &NodeName, uuids: Vec<String>, needs: &Needs) -> Claim {
        let reading = self.reading();
        self.0.users.lock().add(&reading, replica, &uuids, needs);
        Claim { gpus: self.clone(), replica: replica.clone(), uuids }
    }
}

impl Users {
    fn add(&mut self, reading: &Reading, replica: &NodeName, uuids: &[String], needs: &Needs) {
        for uuid in uuids {
            let is_whole =
                reading.gpus.iter().any(|gpu| gpu.uuid == *uuid && vendor(gpu).is_for_whole_hosts());
            if needs.gpu_share_mib == 0 || is_whole {
                self.claimed.insert(uuid.clone(), replica.clone());
            } else {
                let share = GpuShare {
                    user: replica.clone(),
                    mib: needs.gpu_share_mib,
                    group: needs.gpu_group.clone(),
                };
                self.shares.entry(uuid.clone()).or_default().push(share);
            }
        }
    }

    fn report(&self, gpu: &Gpu) -> GpuReport {
        let mut shares = self.shares.get(&gpu.uuid).cloned().unwrap_or_default();
        let pinned = self.pinned.iter().find(|(list, _)| list.has(gpu)).map(|(_, server)| server);
        let user =
            self.claimed.get(&gpu.uuid).or(shares.first().map(|share| &share.user)).or(pinned).cloned();
        let is_hidden = self.visible.iter().any(|list| list.hides(gpu));
        let job = self.loans.borrower(gpu);
        let is_busy = !gpu.is_idle() && !self.is_lent(gpu) && job.is_none();
        let used_mib = gpu.memory_used_mib.filter(|_| !shares.is_empty() && job.is_none()).unwrap_or(0);
        self.charge(&mut shares, used_mib);
        GpuReport {
            name: gpu.name.clone(),
            memory_mib: gpu.memory_mib,
            is_foreign: user.is_none() && (is_hidden || is_busy),
            user,
            fault: gpu
                .fault
                .as_ref()
                .map(|Fault { detail, advice, .. }| format!("{detail}; {advice}"))
                .or_else(|| self.loans.fault(gpu)),
            is_idle: self.loans.is_idle(gpu),
            job,
            vendor: vendor(gpu),
            is_slice: gpu.is_slice,
            is_divisible: true,
            watts: gpu.power_milliwatts.map(|milliwatts| milliwatts.div_ceil(1_000)),
            excess_mib: shares.iter().map(|share| share.mib).fold(used_mib, u32::saturating_sub),
            shares,
        }
    }

    /// Raises the shares of the engines that have taken clearly more, as far as that is still in use. It may have been a
    /// neighbour that grew during their start.
    fn charge(&self, shares: &mut [GpuShare], used_mib: u32) {
        let taken = |share: &GpuShare| self.taken_mib.get(&share.user).copied().unwrap_or(share.mib);
        let all_mib = shares.iter().map(taken).fold(0, u32::saturating_add);
        let returned_mib = all_mib.saturating_sub(used_mib);
        for share in shares {
            let kept_mib = taken(share).saturating_sub(returned_mib);
            if kept_mib > share.mib + tolerated_mib(share.mib) {
                share.mib = kept_mib;
            }
        }
    }

    fn is_lent(&self, gpu: &Gpu) -> bool {
        self.lent.iter().any(|(uuid, _)| *uuid == gpu.uuid)
    }

    fn is_free(&self, gpu: &Gpu) -> bool {
        self.report(gpu).is_free() && self.loans.borrower(gpu).is_none()
    }

    /// Neighbours first, since they tend to share a switch; then those of the jobs that lose least; those of sleeping
    /// replicas last.
    fn choose(&self, reading: &Reading, replica: &NodeName, needs: &Needs) -> Result<Vec<String>, String> {
        let count = usize::from(needs.gpus);
        if let Some(problem) = reading.problem.as_ref().filter(|_| count > 0) {
            return Err(problem.clone());
        }
        let mut gpus = Vec::from_iter(&reading.gpus);
        gpus.sort_by_cached_key(|gpu| (self.is_lent(gpu), self.loans.loss(gpu)));
        let mut reports = Vec::from_iter(gpus.iter().map(|gpu| self.report(gpu)));
        for at in self.successions.reserved(&reports, replica) {
            reports[at].fault = Some("it is reserved".to_owned());
        }
        match self.spread(&reports, replica, needs).or_else(|| assign(&mut reports, replica, needs)) {
            Some(chosen) => Ok(chosen.into_iter().map(|at| gpus[at].uuid.clone()).collect()),
            None if needs.gpu_share_mib > 0 => {
                Err(format!("no GPU has {} MiB left to share", needs.gpu_share_mib))
            }
            None => {
                let free = suitable(&reports, needs).filter(|at| reports[*at].is_free()).count();
                Err(format!("it needs {count} GPUs, and {free} are free"))
            }
        }
    }

    /// A GPU for a share, apart from the other replicas of its model, since two on one GPU compute no more than one.
    /// `None` if there is none, or if the planner has promised it to another replica.
    fn spread(&self, gpus: &[GpuReport], replica: &NodeName, needs: &Needs) -> Option<Vec<usize>> {
        let model_of = |name: &NodeName| self.planned.get(name).map(|(model, _)| model);
        let model = model_of(replica).filter(|_| needs.gpu_share_mib > 0)?;
        let has_sibling = |gpu: &GpuReport| gpu.shares.iter().any(|it| model_of(&it.user) == Some(model));
        let mut apart = gpus.to_vec();
        for gpu in apart.iter_mut().filter(|gpu| has_sibling(gpu)) {
            gpu.fault = Some("the model has a replica there".to_owned());
        }
        let chosen = assign(&mut apart, replica, needs)?;
        for (after, before) in apart.iter_mut().zip(gpus) {
            after.fault.clone_from(&before.fault);
        }
        let has_gpus = |name: &NodeName| name == replica || gpus.iter().any(|gpu| gpu.is_used_by(name));
        let mut waiting = self.planned.iter().filter(|(name, _)| !has_gpus(name));
        waiting.all(|(name, (_, needs))| assign(&mut apart, name, needs).is_some()).then_some(chosen)
    }
}

impl Successions {
    /// The indexes of the GPUs that heirs wait for, and that this replica must leave to them.
    fn reserved(&self, gpus: &[GpuReport], replica: &NodeName) -> Vec<usize> {
        let mut later = gpus.to_vec();
        for gpu in &mut later {
            gpu.release(|user| self.leaving.contains(user));
        }
        let earlier = self.heirs.iter().take_while(|(heir, _)| *heir != replica);
        let waiting = earlier.filter(|(heir, _)| !gpus.iter().any(|gpu| gpu.is_used_by(heir)));
        waiting.filter_map(|(heir, needs)| assign(&mut later, heir, needs)).flatten().collect()
    }
}

impl Claim {
    pub(crate) fn devices(&self, engine: Engine) -> Devices {
        Devices::new(&self.gpus.reading().gpus, &self.uuids, self.share_mib(), engine)
    }

    /// `None` if it has whole GPUs.
    fn share_mib(&self) -> Option<u32> {
        let users = self.gpus.0.users.lock();
        users
            .shares
            .get(self.uuids.first()?)?
            .iter()
            .find(|share| share.user == self.replica)
            .map(|share| share.mib)
    }

    pub(crate) fn fault(&self) -> Option<Fault> {
        self.gpus.fault(&self.uuids)
    }

    /// The engine has failed, perhaps because of them.
    pub(crate) fn distrust(&self) {
        self.gpus.0.users.lock().trusted.retain(|uuid| !self.uuids.contains(uuid));
    }

    /// Lets other replicas use them while this one sleeps.
    pub(crate) fn lend(&mut self) {
        let mut users = self.gpus.0.users.lock();
        users.loans.note_used(&self.uuids);
        users.claimed.retain(|_, user| *user != self.replica);
        users.lent.extend(self.uuids.iter().map(|uuid| (uuid.clone(), self.replica.clone())));
    }

    /// Returns false if one of them is no longer free.
    pub(crate) async fn take_back(&mut self) -> bool {
        self.claim_again() && self.gpus.recall(&self.uuids).await.is_ok()
    }

    fn claim_again(&self) -> bool {
        let (reading, mut users) = (self.gpus.reading(), self.gpus.0.users.lock());
        let reports = Vec::from_iter(reading.gpus.iter().map(|gpu| users.report(gpu)));
        let reserved = users.successions.reserved(&reports, &self.replica);
        let is_free = |at: &usize| {
            self.uuids.contains(&reading.gpus[*at].uuid) && reports[*at].is_free() && !reserved.contains(at)
        };
        let are_free = (0..reports.len()).filter(is_free).count() == self.uuids.len();
        if are_free {
            users.lent.retain(|(_, sleeper)| *sleeper != self.replica);
            users.claimed.extend(self.uuids.iter().map(|uuid| (uuid.clone(), self.replica.clone())));
        }
        are_free
    }
}

impl Drop for Claim {
    fn drop(&mut self) {
        let mut users = self.gpus.0.users.lock();
        users.loans.note_used(&self.uuids);
        users.claimed.retain(|_, user| *user != self.replica);
        users.lent.retain(|(_, sleeper)| *sleeper != self.replica);
        users.taken_mib.remove(&self.replica);
        users.shares.retain(|_, shares| {
            shares.retain(|share| share.user != self.replica);
            !shares.is_empty()
        });
    }
}

pub(crate) fn host_memory_gib() -> u32 {
    let bytes = nix::sys::sysinfo::sysinfo().map_or(0, |info| info.ram_total());
    u32::try_from(bytes.div_ceil(1 << 30)).unwrap_or(u32::MAX)
}

fn vendor(gpu: &Gpu) -> Vendor {
    match gpu.vendor {
        gpu::Vendor::Nvidia => Vendor::Nvidia,
        gpu::Vendor::Amd => Vendor::Amd,
        gpu::Vendor::Tpu => Vendor::Tpu,
        gpu::Vendor::Trainium => Vendor::Trainium,
        gpu::Vendor::Gaudi => Vendor::Gaudi,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of_cuda(devices: &str) -> Vec<DeviceList> {
        DeviceList::all_in(|name| name.starts_with("CUDA").then(|| devices.to_owned()))
    }

    #[test]
    fn the_gpus_of_replicas_that_give_way_are_kept_for_their_heir() {
        let gpu = |index| Gpu { index, uuid: format!("GPU-{index}"), ..Gpu::default() };
        let reading = Reading { gpus: (0..2).map(gpu).collect(), problem: None };
        let [leaving, heir, woken] =
            ["leaving", "heir", "woken"].map(|name| name.parse::<NodeName>().unwrap());
        let [one, two] = [1, 2].map(|gpus| Needs { gpus, ..Needs::default() });
        let successions =
            Successions { leaving: [leaving.clone()].into(), heirs: [(heir.clone(), two.clone())].into() };
        let mut users =
            Users { claimed: [("GPU-0".to_owned(), leaving)].into(), successions, ..Users::default() };
        assert!(
            users.choose(&reading, &woken, &one).is_err() && users.choose(&reading, &heir, &two).is_err()
        );
        users.claimed.clear();
        assert_eq!(users.choose(&reading, &heir, &two).unwrap(), ["GPU-0", "GPU-1"]);
    }

    #[test]
    fn the_shares_of_one_model_go_to_different_gpus_unless_another_needs_them() {
        let gpu = |index| Gpu { index, uuid: format!("GPU-{index}"), memory_mib: 40_000, ..Gpu::default() };
        let reading = Reading { gpus: (0..2).map(gpu).collect(), problem: None };
        let [first, second, large] = ["first", "second", "large"].map(|it| it.parse::<NodeName>().unwrap());
        let [share, whole] = [1_000, 0].map(|mib| Needs { gpus: 1, gpu_share_mib: mib, ..Needs::default() });
        let planned = [&first, &second].map(|name| (name.clone(), ("m".parse().unwrap(), share.clone())));
        let mut users = Users { planned: planned.into(), ..Users::default() };
        users.add(&reading, &first, &["GPU-0".to_owned()], &share);
        assert_eq!(users.choose(&reading, &second, &share).unwrap(), ["GPU-1"]);
        users.planned.insert(large, ("other".parse().unwrap(), whole));
        assert_eq!(users.choose(&reading, &second, &share).unwrap(), ["GPU-0"]);

        users.taken_mib.insert(first, 6_000);
        let charged = |used| users.report(&Gpu { memory_used_mib: Some(used), ..gpu(0) }).shares[0].mib;
        assert_eq!([9_000, 1_000].map(charged), [6_000, 1_000], "only what is still in use");
    }

    #[test]
    fn only_healthy_gpus_that_nothing_else_uses_are_chosen_and_those_of_sleepers_last() {
        let gpu =
            |index| Gpu { index, uuid: format!("GPU-{index}a"), memory_used_mib: Some(4), ..Gpu::default() };
        let mut reading = Reading { gpus: (0..8).map(gpu).collect(), problem: None };
        reading.gpus[1].fault = Some(Fault { is_lost: false, detail: String::new(), advice: String::new() });
        (reading.gpus[2].memory_used_mib, reading.gpus[3].memory_used_mib) = (Some(70_000), Some(1_500));
        let name = || "other".parse::<NodeName>().unwrap();
        let users = Users {
            claimed: [("GPU-0a".to_owned(), name())].into(),
            lent: [("GPU-3a".to_owned(), name())].into(),
            pinned: vec![(of_cuda("4, GPU-5").remove(0), name())],
            visible: of_cuda("0,1,2,3,4,5,6"),
            ..Users::default()
        };
        let choose =
            |reading: &Reading, gpus| users.choose(reading, &name(), &Needs { gpus, ..Needs::default() });
        assert_eq!(choose(&reading, 2).unwrap(), ["GPU-6a", "GPU-3a"]);
        assert_eq!(choose(&reading, 3).unwrap_err(), "it needs 3 GPUs, and 2 are free");
        reading.problem = Some("NVML hangs".to_owned());
        assert_eq!(
            [choose(&reading, 0), choose(&reading, 1)],
            [Ok(Vec::new()), Err("NVML hangs".to_owned())]
        );
    }
}
