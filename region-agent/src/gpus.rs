//! Hands the GPUs of this node to replicas, each to one at a time.

use futures_util::future::try_join_all;
use gpu::{Fault, Gpu, Reading};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock};
use types::NodeName;
use types::fleet::GpuReport;
use types::intent::{Needs, Supervision};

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
    /// Replicas that are asleep, and want these back. They still use a little of their memory.
    lent: BTreeSet<(String, NodeName)>,
    /// What servers that operators have added name in `CUDA_VISIBLE_DEVICES`.
    pinned: Vec<(String, NodeName)>,
    /// What the agent's own `CUDA_VISIBLE_DEVICES` names.
    visible: Option<String>,
    /// GPUs that have passed their self-test, and under which no engine has failed since.
    trusted: BTreeSet<String>,
}

/// The GPUs of one replica. Dropping it frees them.
pub(crate) struct Claim {
    gpus: Gpus,
    replica: NodeName,
    uuids: Vec<String>,
}

/// How an engine is told its GPUs.
#[derive(Debug, Clone, Default)]
pub(crate) struct Devices {
    pub(crate) uuids: Vec<String>,
    /// The value of `CUDA_VISIBLE_DEVICES`; `None` on a node without GPUs.
    pub(crate) visible: Option<String>,
}

impl Gpus {
    pub(crate) fn watch(&self, hardware: gpu::Gpus) {
        self.0.users.lock().visible = std::env::var(VISIBLE).ok();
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
        let pinned = servers.iter().filter_map(|(name, supervision)| match supervision {
            Supervision::Launch(launch) => Some((launch.env.get(VISIBLE)?.clone(), name.clone())),
            Supervision::Attach(_) => None,
        });
        self.0.users.lock().pinned = pinned.collect();
    }

    pub(crate) fn reports(&self, reading: &Reading) -> Vec<GpuReport> {
        let users = self.0.users.lock();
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
            let uuids = users.choose(&reading, needs)?;
            users.claimed.extend(uuids.iter().map(|uuid| (uuid.clone(), replica.clone())));
            let untested: Vec<String> =
                uuids.iter().filter(|uuid| !is_awaited || !users.trusted.contains(*uuid)).cloned().collect();
            (Claim { gpus: self.clone(), replica: replica.clone(), uuids }, untested)
        };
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
    pub(crate) fn adopt(&self, replica: &NodeName, uuids: Vec<String>) -> Claim {
        self.0.users.lock().claimed.extend(uuids.iter().map(|uuid| (uuid.clone(), replica.clone())));
        Claim { gpus: self.clone(), replica: replica.clone(), uuids }
    }
}

impl Users {
    fn report(&self, gpu: &Gpu) -> GpuReport {
        let pinned = self.pinned.iter().find(|(devices, _)| names(devices, gpu)).map(|(_, server)| server);
        let user = self.claimed.get(&gpu.uuid).or(pinned).cloned();
        let is_hidden = self.visible.as_ref().is_some_and(|devices| !names(devices, gpu));
        let is_busy = !gpu.is_idle() && !self.is_lent(gpu);
        GpuReport {
            name: gpu.name.clone(),
            memory_mib: gpu.memory_mib,
            is_foreign: user.is_none() && (is_hidden || is_busy),
            user,
            fault: gpu.fault.as_ref().map(|Fault { detail, advice, .. }| format!("{detail}; {advice}")),
        }
    }

    fn is_lent(&self, gpu: &Gpu) -> bool {
        self.lent.iter().any(|(uuid, _)| *uuid == gpu.uuid)
    }

    fn is_free(&self, gpu: &Gpu) -> bool {
        matches!(self.report(gpu), GpuReport { user: None, is_foreign: false, fault: None, .. })
    }

    /// Neighbours first, since they tend to share a switch; those of sleeping replicas last.
    fn choose(&self, reading: &Reading, needs: &Needs) -> Result<Vec<String>, String> {
        let count = usize::from(needs.gpus);
        if let Some(problem) = reading.problem.as_ref().filter(|_| count > 0) {
            return Err(problem.clone());
        }
        let suits = |gpu: &&Gpu| self.is_free(gpu) && needs.accepts_gpu(&gpu.name, gpu.memory_mib);
        let mut free: Vec<&Gpu> = reading.gpus.iter().filter(suits).collect();
        free.sort_by_key(|gpu| (self.is_lent(gpu), gpu.index));
        let chosen =
            free.get(..count).ok_or_else(|| format!("it needs {count} GPUs, and {} are free", free.len()))?;
        Ok(chosen.iter().map(|gpu| gpu.uuid.clone()).collect())
    }
}

impl Claim {
    /// Many releases of vLLM accept only indexes. But once a GPU is lost, those of CUDA and NVML may differ.
    pub(crate) fn devices(&self) -> Devices {
        let all = self.gpus.reading().gpus;
        let has_lost = all.iter().any(|gpu| gpu.fault.as_ref().is_some_and(|fault| fault.is_lost));
        let own = all.iter().filter(|gpu| self.uuids.contains(&gpu.uuid));
        let names: Vec<String> =
            own.map(|gpu| if has_lost { gpu.uuid.clone() } else { gpu.index.to_string() }).collect();
        Devices { uuids: self.uuids.clone(), visible: (!all.is_empty()).then(|| names.join(",")) }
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
        users.claimed.retain(|_, user| *user != self.replica);
        users.lent.extend(self.uuids.iter().map(|uuid| (uuid.clone(), self.replica.clone())));
    }

    /// Returns false if one of them is no longer free.
    pub(crate) fn take_back(&mut self) -> bool {
        let (reading, mut users) = (self.gpus.reading(), self.gpus.0.users.lock());
        let free = reading.gpus.iter().filter(|gpu| self.uuids.contains(&gpu.uuid) && users.is_free(gpu));
        let are_free = free.count() == self.uuids.len();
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
        users.claimed.retain(|_, user| *user != self.replica);
        users.lent.retain(|(_, sleeper)| *sleeper != self.replica);
    }
}

/// Whether a value of `CUDA_VISIBLE_DEVICES` has this GPU, by its index or the start of its UUID.
fn names(devices: &str, gpu: &Gpu) -> bool {
    let is_meant =
        |name: &str| name.parse() == Ok(gpu.index) || name.starts_with("GPU-") && gpu.uuid.starts_with(name);
    devices.split(',').map(str::trim).any(is_meant)
}

pub(crate) const VISIBLE: &str = "CUDA_VISIBLE_DEVICES";

#[cfg(test)]
mod tests {
    use super::*;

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
            pinned: vec![("4, GPU-5".to_owned(), name())],
            visible: Some("0,1,2,3,4,5,6".to_owned()),
            ..Users::default()
        };
        let choose = |reading: &Reading, gpus| users.choose(reading, &Needs { gpus, ..Needs::default() });
        assert_eq!(choose(&reading, 2).unwrap(), ["GPU-6a", "GPU-3a"]);
        assert_eq!(choose(&reading, 3).unwrap_err(), "it needs 3 GPUs, and 2 are free");
        reading.problem = Some("NVML hangs".to_owned());
        assert_eq!(
            [choose(&reading, 0), choose(&reading, 1)],
            [Ok(Vec::new()), Err("NVML hangs".to_owned())]
        );
    }
}
