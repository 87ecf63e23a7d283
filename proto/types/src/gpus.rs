//! The accelerators of a node, and the rule by which replicas get them.
//!
//! Agents assign by this rule, and the planner predicts with it, so both agree on what fits.

use crate::intent::Needs;
use crate::{JobName, NodeName};
use serde::{Deserialize, Serialize};

/// One GPU, slice of MIG or other chip, as its agent reports it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct GpuReport {
    /// Such as `NVIDIA H100 80GB HBM3`.
    pub name: String,
    pub memory_mib: u32,
    /// The replica or server that has it. If it is shared, one of those that share it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub user: Option<NodeName>,
    /// A process that the agent does not know uses it.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_foreign: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub fault: Option<String>,
    #[serde(skip_serializing_if = "Vendor::is_nvidia")]
    pub vendor: Vendor,
    /// It is a slice of MIG. A process can use only one.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_slice: bool,
    /// Its agent can divide it. Older agents give every replica whole GPUs.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_divisible: bool,
    /// Empty unless it is shared.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub shares: Vec<GpuShare>,
    /// The memory in use beyond all shares, by engines that have grown or by other processes.
    #[serde(skip_serializing_if = "is_zero")]
    pub excess_mib: u32,
    /// What it draws now, if its driver tells.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub watts: Option<u32>,
    /// The job that has it. For replicas it is free all the same.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub job: Option<JobName>,
    /// No replica has had it for so long that a job may take it.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_idle: bool,
}

/// The part of a GPU that one replica has.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GpuShare {
    pub user: NodeName,
    /// What its deployment asks for, or what its engine has taken if that is clearly more.
    pub mib: u32,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub group: Option<String>,
}

/// On a host with several, a replica gets the first of these that suits it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Vendor {
    #[default]
    Nvidia,
    Amd,
    Tpu,
    Trainium,
    Gaudi,
    /// One that only a later release knows.
    #[serde(other)]
    Other,
}

impl Vendor {
    /// Whether one replica gets all chips of the host. That avoids each vendor's rules for subsets.
    pub fn is_for_whole_hosts(self) -> bool {
        !matches!(self, Self::Nvidia | Self::Amd)
    }

    fn is_nvidia(&self) -> bool {
        *self == Self::Nvidia
    }
}

impl GpuReport {
    pub fn is_free(&self) -> bool {
        self.user.is_none() && !self.is_foreign && self.fault.is_none()
    }

    pub fn is_open_to_jobs(&self) -> bool {
        self.is_free() && self.is_idle && self.job.is_none()
    }

    /// Whether this replica has it, or a share of it.
    pub fn is_used_by(&self, replica: &NodeName) -> bool {
        self.user.as_ref() == Some(replica) || self.share_of(replica).is_some()
    }

    pub fn share_of(&self, replica: &NodeName) -> Option<&GpuShare> {
        self.shares.iter().find(|share| share.user == *replica)
    }

    /// The memory that further shares may have.
    pub fn unshared_mib(&self) -> u32 {
        let usable = (u64::from(self.memory_mib) * SHARED_PERCENT / 100) as u32;
        self.shares.iter().map(|share| share.mib).chain([self.excess_mib]).fold(usable, u32::saturating_sub)
    }

    /// Takes it, or their shares of it, from the replicas that are gone.
    pub fn release(&mut self, is_gone: impl Fn(&NodeName) -> bool) {
        self.shares.retain(|share| !is_gone(&share.user));
        if self.user.as_ref().is_some_and(is_gone) {
            self.user = self.shares.first().map(|share| share.user.clone());
        }
        if self.shares.is_empty() {
            self.excess_mib = 0;
        }
    }

    /// Whether a replica with these needs gets only a share of it.
    fn is_divided_for(&self, needs: &Needs) -> bool {
        needs.gpu_share_mib > 0 && self.is_divisible && !self.vendor.is_for_whole_hosts()
    }

    fn has_room_for(&self, needs: &Needs) -> bool {
        if self.shares.is_empty() {
            return self.is_free();
        }
        self.is_divided_for(needs)
            && self.fault.is_none()
            && self.unshared_mib() >= needs.gpu_share_mib
            && self.shares.iter().all(|share| share.group == needs.gpu_group)
    }
}

/// The indexes of the GPUs that a replica with these needs could use if all were free.
///
/// They are of one vendor, because an engine is built for one. A second vendor on a host, such as the graphics of its
/// CPU, counts only for needs that name a type.
pub fn suitable<'a>(gpus: &'a [GpuReport], needs: &'a Needs) -> impl Iterator<Item = usize> + 'a {
    let is_accepted = |gpu: &GpuReport| {
        needs.accepts_gpu(&gpu.name, gpu.memory_mib)
            && (needs.gpus == 1 || !gpu.is_slice)
            && u64::from(needs.gpu_share_mib) * 100 <= u64::from(gpu.memory_mib) * SHARED_PERCENT
    };
    let vendors =
        gpus.iter().filter(|gpu| needs.gpu_type.is_none() || is_accepted(gpu)).map(|gpu| gpu.vendor);
    let vendor = vendors.min();
    (0..gpus.len()).filter(move |at| Some(gpus[*at].vendor) == vendor && is_accepted(&gpus[*at]))
}

/// Gives a replica its GPUs or its share of one, and returns their indexes. `None` if too few are free.
///
/// Whole GPUs go in the order of the list. A share goes to the fullest GPU that has room, which keeps others whole.
pub fn assign(gpus: &mut [GpuReport], replica: &NodeName, needs: &Needs) -> Option<Vec<usize>> {
    if needs.gpus == 0 {
        return Some(Vec::new());
    }
    let mut chosen = Vec::from_iter(suitable(gpus, needs));
    if gpus[*chosen.first()?].vendor.is_for_whole_hosts() {
        if chosen.iter().any(|at| !gpus[*at].is_free()) {
            return None;
        }
    } else {
        chosen.retain(|at| gpus[*at].has_room_for(needs));
        if needs.gpu_share_mib > 0 {
            chosen.sort_by_key(|at| (gpus[*at].shares.is_empty(), gpus[*at].unshared_mib()));
        } else if needs.gpu_memory_gib == 0 {
            // Nothing says that a slice is large enough.
            chosen.sort_by_key(|at| gpus[*at].is_slice);
        }
        chosen.truncate(needs.gpus.into());
    }
    if chosen.len() < needs.gpus.into() {
        return None;
    }
    for at in &chosen {
        let gpu = &mut gpus[*at];
        gpu.user.get_or_insert_with(|| replica.clone());
        if gpu.is_divided_for(needs) {
            let group = needs.gpu_group.clone();
            gpu.shares.push(GpuShare { user: replica.clone(), mib: needs.gpu_share_mib, group });
        }
    }
    Some(chosen)
}

/// Gives a job idle GPUs by the same rule, and returns their indexes. `None` if too few are idle.
pub fn assign_to_job(gpus: &mut [GpuReport], job: &JobName, needs: &Needs) -> Option<Vec<usize>> {
    let open = |gpu: &GpuReport| GpuReport { is_foreign: !gpu.is_open_to_jobs(), ..gpu.clone() };
    let user = "job".parse().expect("that is a name");
    let chosen = assign(&mut Vec::from_iter(gpus.iter().map(open)), &user, needs)?;
    for at in &chosen {
        gpus[*at].job = Some(job.clone());
    }
    Some(chosen)
}

/// How much more than its share an engine may take unnoticed. The driver keeps some for each process, which engines do not count.
pub fn tolerated_mib(share_mib: u32) -> u32 {
    share_mib / 10 + 512
}

fn is_zero(number: &u32) -> bool {
    *number == 0
}

/// The part of a GPU's memory that shares may have. The rest is for the driver, and for what engines do not count.
const SHARED_PERCENT: u64 = 95;

#[cfg(test)]
mod tests {
    use super::*;

    fn host(gpus: &[(Vendor, &str, usize)]) -> Vec<GpuReport> {
        let alike = |(vendor, name, count): &(Vendor, &str, usize)| {
            let gpu = GpuReport {
                name: (*name).to_owned(),
                memory_mib: 40_000,
                vendor: *vendor,
                is_slice: name.contains("MIG"),
                is_divisible: true,
                ..GpuReport::default()
            };
            vec![gpu; *count]
        };
        gpus.iter().flat_map(alike).collect()
    }

    fn whole(gpus: u16) -> Needs {
        Needs { gpus, ..Needs::default() }
    }

    fn share(gpu_share_mib: u32, group: Option<&str>) -> Needs {
        Needs { gpu_share_mib, gpu_group: group.map(str::to_owned), ..whole(1) }
    }

    /// What each replica gets, in turn.
    fn assigned<const N: usize>(gpus: &mut [GpuReport], all: [Needs; N]) -> [Vec<usize>; N] {
        let mut names = (0..).map(|number| format!("r{number}").parse().unwrap());
        all.map(|needs| assign(gpus, &names.next().unwrap(), &needs).unwrap_or_default())
    }

    #[test]
    fn shares_fill_one_gpu_before_the_next_and_never_exceed_it() {
        let mut gpus = host(&[(Vendor::Nvidia, "A100", 3)]);
        let all =
            [share(20_000, None), share(20_000, None), share(18_000, None), whole(1), share(18_001, None)];
        assert_eq!(assigned(&mut gpus, all), [vec![0], vec![1], vec![0], vec![2], vec![]]);
        gpus[0].release(|user| user.as_str() == "r0");
        assert_eq!((gpus[0].user.as_ref().unwrap().as_str(), gpus[0].unshared_mib()), ("r2", 20_000));
        assert_eq!(assigned(&mut gpus, [whole(1)]), [vec![0; 0]]);
    }

    #[test]
    fn a_gpu_is_not_shared_across_groups_beyond_what_is_in_use_or_by_an_older_agent() {
        let mut gpus = host(&[(Vendor::Nvidia, "A100", 2)]);
        let all =
            [share(1_000, Some("a")), share(1_000, None), share(1_000, Some("b")), share(1_000, Some("a"))];
        assert_eq!(assigned(&mut gpus, all), [vec![0], vec![1], vec![], vec![0]]);
        gpus[1].excess_mib = 36_500;
        assert_eq!(assigned(&mut gpus, [share(1_000, None), share(500, None)]), [vec![], vec![1]]);

        let mut older = [GpuReport { is_divisible: false, ..host(&[(Vendor::Nvidia, "A100", 1)]).remove(0) }];
        assert_eq!(assigned(&mut older, [share(1_000, None), share(1_000, None)]), [vec![0], vec![]]);
    }

    #[test]
    fn a_replica_gets_one_vendor_one_slice_or_a_whole_host() {
        let mut mixed = host(&[(Vendor::Nvidia, "H100", 1), (Vendor::Amd, "MI300X", 2)]);
        let amd = Needs { gpu_type: Some("MI300X".to_owned()), ..whole(2) };
        assert_eq!(
            assigned(&mut mixed, [whole(2), whole(1), whole(1), amd]),
            [vec![], vec![0], vec![], vec![1, 2]]
        );

        let mut sliced = host(&[(Vendor::Nvidia, "A100 MIG 3g", 2)]);
        assert_eq!(assigned(&mut sliced, [whole(2), whole(1), whole(1)]), [vec![], vec![0], vec![1]]);

        let mut partly = host(&[(Vendor::Nvidia, "A100 MIG 3g", 1), (Vendor::Nvidia, "A100", 1)]);
        assert_eq!(assigned(&mut partly, [whole(1), whole(1)]), [vec![1], vec![0]]);

        let mut tpus = host(&[(Vendor::Tpu, "TPU v6e", 4)]);
        assert_eq!(
            assigned(&mut tpus, [whole(8), share(1_000, None), whole(1)]),
            [vec![], vec![0, 1, 2, 3], vec![]]
        );
    }
}
