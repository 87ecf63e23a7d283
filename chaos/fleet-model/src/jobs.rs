//! The jobs of one agent. A job's arguments say how it trains, and its tally stands for the checkpoints in its store.

use crate::{Store, name};
use std::collections::BTreeMap;
use types::gpus::{GpuReport, assign, assign_to_job};
use types::intent::{GpuJob, Needs, Resource, Revision};
use types::jobs::{JobPhase, JobReport};
use types::{NodeName, RegionName, StoredId, UnixMs};

/// What a simulated job does.
#[derive(Debug, Clone, Copy)]
pub struct Training {
    /// Until it computes, after each start.
    pub start_seconds: u64,
    pub checkpoint_seconds: u64,
    /// It succeeds with the last one. With none, it crashes.
    pub checkpoints: u64,
}

#[derive(Default)]
pub(crate) struct Jobs {
    runs: Vec<Run>,
    /// When a replica last had each GPU.
    used_ms: BTreeMap<usize, u64>,
    advanced_ms: u64,
}

struct Run {
    job: GpuJob,
    report: JobReport,
    /// When it writes its next checkpoint.
    due_ms: u64,
}

impl Training {
    /// Jobs with a lower number are older.
    pub fn job(self, number: u64, region: &RegionName, needs: Needs) -> GpuJob {
        GpuJob {
            name: name(&format!("j{number}")),
            id: StoredId::new(region.clone(), UnixMs(number), [0; 10]),
            program: name(PROGRAM),
            args: [self.start_seconds, self.checkpoint_seconds, self.checkpoints]
                .map(|it| it.to_string())
                .into(),
            needs,
            base: None,
            owner: None,
            store: String::new(),
            export: None,
            complete_when: String::new(),
            price: Default::default(),
            attempt: 0,
            nodes: Vec::new(),
            tally: Default::default(),
            end: None,
        }
    }

    fn of(job: &GpuJob) -> Self {
        let [start_seconds, checkpoint_seconds, checkpoints] = [0, 1, 2].map(|at| name(&job.args[at]));
        Self { start_seconds, checkpoint_seconds, checkpoints }
    }
}

/// The jobs that have not ended, each with its revision.
pub fn planned_jobs(store: &Store) -> impl Iterator<Item = (&GpuJob, Revision)> {
    store.resources.values().filter_map(|stored| match &stored.resource {
        Resource::GpuJob(job) if job.end.is_none() => Some((&**job, stored.revision)),
        _ => None,
    })
}

impl Jobs {
    pub(crate) fn follow(&mut self, wanted: &[&GpuJob]) {
        let is_same = |one: &GpuJob, other: &GpuJob| (&one.id, one.attempt) == (&other.id, other.attempt);
        self.runs.retain(|run| wanted.iter().any(|job| is_same(job, &run.job)));
        for &job in wanted {
            if !self.runs.iter().any(|run| is_same(job, &run.job)) {
                let (detail, problem) = Default::default();
                let report = JobReport {
                    is_uploading: false,
                    id: job.id.clone(),
                    attempt: job.attempt,
                    phase: JobPhase::Waiting,
                    detail,
                    problem,
                    tally: job.tally,
                };
                self.runs.push(Run { job: job.clone(), report, due_ms: 0 });
            }
        }
    }

    /// Gives a replica free GPUs, or else those of jobs. Returns how long it has to wait for them.
    pub(crate) fn claim(&self, gpus: &mut [GpuReport], replica: &NodeName, needs: &Needs) -> Option<u64> {
        if self.runs.is_empty() {
            return assign(gpus, replica, needs).map(|_| 0);
        }
        let loss = |at: &usize| {
            let run = self.runs.iter().find(|run| gpus[*at].job.as_ref() == Some(&run.job.name));
            run.map(|run| (run.report.tally.unsaved_gpu_ms, &run.job.name))
        };
        let mut order = Vec::from_iter(0..gpus.len());
        order.sort_by_key(loss);
        let mut sorted = Vec::from_iter(order.iter().map(|at| gpus[*at].clone()));
        let has_job = assign(&mut sorted, replica, needs)?.iter().any(|at| sorted[*at].job.is_some());
        for (at, gpu) in order.into_iter().zip(sorted) {
            gpus[at] = gpu;
        }
        Some(if has_job { FREED_MS } else { 0 })
    }

    pub(crate) fn advance(&mut self, gpus: &mut [GpuReport], now_ms: u64) {
        let elapsed_ms = now_ms.saturating_sub(std::mem::replace(&mut self.advanced_ms, now_ms));
        for (at, gpu) in gpus.iter_mut().enumerate() {
            if !gpu.is_free() {
                self.used_ms.insert(at, now_ms);
            }
            gpu.is_idle = now_ms >= self.used_ms.get(&at).unwrap_or(&0) + IDLE_MS;
        }
        for run in self.runs.iter_mut().filter(|run| run.report.phase == JobPhase::Running) {
            run.compute(gpus, elapsed_ms, now_ms);
        }
        for gpu in gpus.iter_mut() {
            gpu.job.take_if(|job| {
                !self.runs.iter().any(|run| run.job.name == *job && run.report.phase == JobPhase::Running)
            });
        }
        for run in self.runs.iter_mut().filter(|run| run.report.phase == JobPhase::Waiting) {
            if assign_to_job(gpus, &run.job.name, &run.job.needs).is_some() {
                let Training { start_seconds, checkpoint_seconds, .. } = Training::of(&run.job);
                run.report.phase = JobPhase::Running;
                run.due_ms = now_ms + (start_seconds + checkpoint_seconds) * 1000;
            }
        }
    }

    pub(crate) fn reports(&self) -> Vec<JobReport> {
        self.runs.iter().map(|run| run.report.clone()).collect()
    }
}

impl Run {
    fn compute(&mut self, gpus: &[GpuReport], elapsed_ms: u64, now_ms: u64) {
        let Self { job, report: JobReport { phase, tally, .. }, due_ms } = self;
        tally.unsaved_gpu_ms += elapsed_ms * job.gpus();
        let is_claimed = gpus.iter().any(|gpu| gpu.job.as_ref() == Some(&job.name) && !gpu.is_free());
        if is_claimed && job.nodes.len() > 1 {
            *phase = JobPhase::Preempted;
        } else if is_claimed {
            tally.note_preemption();
            *phase = JobPhase::Waiting;
        } else if now_ms >= *due_ms {
            let training = Training::of(job);
            if training.checkpoints == 0 {
                *phase = JobPhase::Crashed;
                return;
            }
            tally.note_checkpoint(tally.checkpoint.unwrap_or(0) + 1);
            *due_ms += training.checkpoint_seconds * 1000;
            if tally.checkpoint >= Some(training.checkpoints) {
                *phase = JobPhase::Succeeded;
            }
        }
    }
}

pub(crate) const PROGRAM: &str = "train";
const IDLE_MS: u64 = 60_000;
/// Until the next reading of the driver, at most.
const FREED_MS: u64 = 1_000;
