//! Lends idle GPUs to jobs. A replica may claim them all the same: it recalls the loan, and waits until the job's processes
//! have ended and the driver shows the memory free. No voter takes part in that.

use super::{Devices, Gpus, Users};
use futures_util::future::try_join_all;
use gpu::{Gpu, Reading};
use std::collections::BTreeMap;
use std::time::{Duration, Instant};
use tokio_util::sync::CancellationToken;
use tracing::info;
use types::gpus::assign_to_job;
use types::intent::GpuJob;
use types::{Engine, JobName};

#[derive(Debug)]
pub(super) struct Loans {
    /// By a number that is never used again.
    open: BTreeMap<u64, Terms>,
    count: u64,
    /// When something other than a job last had each GPU.
    used_at: BTreeMap<String, Instant>,
    began: Instant,
    idle_after: Duration,
    host_memory_gib: u32,
}

#[derive(Debug)]
struct Terms {
    job: JobName,
    /// With the memory that was in use before, such as that of a sleeping replica.
    gpus: BTreeMap<String, u32>,
    memory_gib: u32,
    /// On all of the job's nodes.
    all_gpus: u32,
    unsaved_since: Instant,
    recall: CancellationToken,
    due_since: Option<Instant>,
    has_processes: bool,
}

/// The GPUs of one job. Drop it only when all of the job's processes have ended.
pub(crate) struct Loan {
    gpus: Gpus,
    number: u64,
    uuids: Vec<String>,
    recall: CancellationToken,
}

impl Default for Loans {
    fn default() -> Self {
        Self::new(Duration::MAX, u32::MAX)
    }
}

impl Loans {
    pub(super) fn new(idle_after: Duration, host_memory_gib: u32) -> Self {
        Self {
            open: BTreeMap::new(),
            count: 0,
            used_at: BTreeMap::new(),
            began: Instant::now(),
            idle_after,
            host_memory_gib,
        }
    }

    pub(super) fn note_used(&mut self, uuids: &[String]) {
        self.used_at.extend(uuids.iter().map(|uuid| (uuid.clone(), Instant::now())));
    }

    pub(super) fn is_idle(&self, gpu: &Gpu) -> bool {
        self.used_at.get(&gpu.uuid).unwrap_or(&self.began).elapsed() >= self.idle_after
    }

    pub(super) fn borrower(&self, gpu: &Gpu) -> Option<JobName> {
        self.find(&gpu.uuid).map(|terms| terms.job.clone())
    }

    /// What its job would lose, in seconds of one GPU. The name keeps the GPUs of one job together in a sorted list.
    pub(super) fn loss(&self, gpu: &Gpu) -> Option<(u64, JobName)> {
        self.find(&gpu.uuid).map(|terms| (terms.loss(), terms.job.clone()))
    }

    pub(super) fn fault(&self, gpu: &Gpu) -> Option<String> {
        self.find(&gpu.uuid)?.fault()
    }

    fn find(&self, uuid: &str) -> Option<&Terms> {
        self.open.values().find(|terms| terms.gpus.contains_key(uuid))
    }

    /// Recalls those of these GPUs, and then the ones that lose least until the replicas have their host memory.
    fn recall(&mut self, uuids: &[String], replicas_gib: u32) {
        let mut loans = Vec::from_iter(self.open.values_mut());
        loans.sort_by_cached_key(|terms| std::cmp::Reverse(terms.loss()));
        let mut left_gib = self.host_memory_gib.saturating_sub(replicas_gib);
        for terms in loans.into_iter().filter(|terms| terms.due_since.is_none()) {
            if terms.memory_gib <= left_gib && !uuids.iter().any(|uuid| terms.gpus.contains_key(uuid)) {
                left_gib -= terms.memory_gib;
            } else {
                info!(job = %terms.job, "job gives way to a replica");
                terms.due_since = Some(Instant::now());
                terms.recall.cancel();
            }
        }
    }
}

impl Terms {
    fn loss(&self) -> u64 {
        if self.due_since.is_some() {
            0
        } else {
            self.unsaved_since.elapsed().as_secs() * u64::from(self.all_gpus)
        }
    }

    fn fault(&self) -> Option<String> {
        self.due_since.filter(|since| since.elapsed() >= FREED_WITHIN)?;
        Some(format!(
            "job {} has not freed its memory {} s after its end; see `nvidia-smi`, and reset the GPU",
            self.job,
            FREED_WITHIN.as_secs()
        ))
    }
}

impl Users {
    /// Closes the loans whose memory is free again, and notes which GPUs are in use.
    pub(super) fn refresh(&mut self, reading: &Reading) {
        let is_held = |uuid: &String, before_mib: &mut u32| {
            let mut known = reading.gpus.iter().filter(|gpu| gpu.uuid == *uuid);
            known
                .any(|gpu| !gpu.is_idle() && gpu.memory_used_mib > Some(before_mib.saturating_add(SLACK_MIB)))
        };
        for terms in self.loans.open.values_mut().filter(|terms| !terms.has_processes) {
            terms.gpus.retain(is_held);
        }
        self.loans.open.retain(|_, terms| !terms.gpus.is_empty());
        let used = reading.gpus.iter().filter(|gpu| !self.report(gpu).is_free());
        let used = Vec::from_iter(used.map(|gpu| gpu.uuid.clone()));
        self.loans.note_used(&used);
    }

    fn replicas_gib(&self) -> u32 {
        self.planned.values().map(|(_, needs)| needs.memory_gib).fold(0, u32::saturating_add)
    }
}

impl Gpus {
    /// Takes idle GPUs for a job, or says why it cannot.
    pub(crate) fn borrow(&self, job: &GpuJob) -> Result<Loan, String> {
        let reading = self.reading();
        let mut users = self.0.users.lock();
        users.refresh(&reading);
        if let Some(problem) = reading.problem {
            return Err(problem);
        }
        let running = users.loans.open.values().map(|terms| terms.memory_gib);
        let taken_gib = running.fold(users.replicas_gib(), u32::saturating_add);
        if users.loans.host_memory_gib.saturating_sub(taken_gib) < job.needs.memory_gib {
            return Err(format!("it waits for {} GiB of memory", job.needs.memory_gib));
        }
        // Replicas take the first GPUs, and those of sleeping ones are wanted back soonest.
        let mut gpus = Vec::from_iter(reading.gpus.iter().rev());
        gpus.sort_by_key(|gpu| users.is_lent(gpu));
        let mut reports = Vec::from_iter(gpus.iter().map(|gpu| users.report(gpu)));
        let chosen = assign_to_job(&mut reports, &job.name, &job.needs)
            .ok_or("it waits until replicas leave GPUs idle")?;
        let chosen =
            chosen.into_iter().map(|at| (gpus[at].uuid.clone(), gpus[at].memory_used_mib.unwrap_or(0)));
        let terms = Terms {
            job: job.name.clone(),
            gpus: chosen.collect(),
            memory_gib: job.needs.memory_gib,
            all_gpus: job.gpus().try_into().unwrap_or(u32::MAX),
            unsaved_since: Instant::now(),
            recall: CancellationToken::new(),
            due_since: None,
            has_processes: true,
        };
        users.loans.count += 1;
        let uuids = terms.gpus.keys().cloned().collect();
        let loan =
            Loan { gpus: self.clone(), number: users.loans.count, uuids, recall: terms.recall.clone() };
        users.loans.open.insert(loan.number, terms);
        Ok(loan)
    }

    /// Makes jobs give way to the replica that has claimed these GPUs, and waits until they have.
    pub(super) async fn recall(&self, uuids: &[String]) -> Result<(), String> {
        loop {
            {
                let reading = self.reading();
                let mut users = self.0.users.lock();
                users.refresh(&reading);
                let replicas_gib = users.replicas_gib();
                if !daemon::sabotage::is_off("job-preemption") {
                    users.loans.recall(uuids, replicas_gib);
                }
                let mut loans = uuids.iter().filter_map(|uuid| users.loans.find(uuid)).peekable();
                if loans.peek().is_none() {
                    return Ok(());
                }
                if let Some(fault) = loans.find_map(Terms::fault) {
                    return Err(fault);
                }
            }
            tokio::time::sleep(CHECK_EVERY).await;
        }
    }
}

impl Loan {
    pub(crate) fn devices(&self) -> Devices {
        // The engine matters only for a share of a GPU.
        Devices::new(&self.gpus.reading().gpus, &self.uuids, None, Engine::Vllm)
    }

    /// Runs the self-test on those that have not passed it yet.
    pub(crate) async fn test(&self) -> Result<(), String> {
        let Some(hardware) = self.gpus.0.hardware.get() else { return Ok(()) };
        let is_untested = |uuid: &&String| !self.gpus.0.users.lock().trusted.contains(*uuid);
        let untested = Vec::from_iter(self.uuids.iter().filter(is_untested).cloned());
        try_join_all(untested.iter().map(|uuid| hardware.test(uuid))).await?;
        self.gpus.0.users.lock().trusted.extend(untested);
        Ok(())
    }

    /// Is cancelled when a replica needs them.
    pub(crate) fn recall(&self) -> &CancellationToken {
        &self.recall
    }

    pub(crate) fn fault(&self) -> Option<String> {
        self.gpus.fault(&self.uuids).map(|fault| fault.detail)
    }

    pub(crate) fn note_checkpoint(&self) {
        self.change(|terms| terms.unsaved_since = Instant::now());
    }

    /// The job's processes are being killed.
    pub(crate) fn note_due(&self) {
        self.change(|terms| _ = terms.due_since.get_or_insert_with(Instant::now));
    }

    fn change(&self, change: impl FnOnce(&mut Terms)) {
        self.gpus.0.users.lock().loans.open.get_mut(&self.number).map(change);
    }
}

impl Drop for Loan {
    fn drop(&mut self) {
        self.note_due();
        self.change(|terms| terms.has_processes = false);
    }
}

const FREED_WITHIN: Duration = Duration::from_secs(10);
const CHECK_EVERY: Duration = Duration::from_millis(20);
/// The driver's own use varies a little.
const SLACK_MIB: u32 = 256;

#[cfg(test)]
mod tests {
    use super::*;
    use types::intent::Needs;

    #[test]
    fn replicas_take_free_gpus_first_and_then_those_of_the_jobs_that_lose_least() {
        let gpu = |index| Gpu {
            index,
            uuid: format!("GPU-{index}"),
            memory_used_mib: Some(30_000 * u32::from(index < 3)),
            ..Gpu::default()
        };
        let reading = Reading { gpus: (0..4).map(gpu).collect(), problem: None };
        let terms = |(number, seconds): (u64, u64)| {
            let terms = Terms {
                job: format!("j{number}").parse().unwrap(),
                gpus: [(format!("GPU-{number}"), 0)].into(),
                memory_gib: 30,
                all_gpus: 1,
                unsaved_since: Instant::now().checked_sub(Duration::from_secs(seconds)).unwrap(),
                recall: CancellationToken::new(),
                due_since: None,
                has_processes: true,
            };
            (number, terms)
        };
        let loans =
            Loans { open: [(0, 9), (1, 2), (2, 5)].map(terms).into(), ..Loans::new(Duration::ZERO, 100) };
        let mut users = Users { loans, ..Users::default() };
        let chosen =
            users.choose(&reading, &"r".parse().unwrap(), &Needs { gpus: 2, ..Needs::default() }).unwrap();
        assert_eq!(chosen, ["GPU-3", "GPU-1"]);
        let mut recalled = |replicas_gib| {
            users.loans.recall(&chosen, replicas_gib);
            Vec::from_iter(users.loans.open.values().map(|terms| terms.recall.is_cancelled()))
        };
        assert_eq!(recalled(40), [false, true, false]);
        assert_eq!(recalled(41), [false, true, true], "host memory is short");
    }
}
