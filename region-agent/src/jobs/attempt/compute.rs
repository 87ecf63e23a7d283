//! Runs the program of an attempt, again after each preemption, and delivers its result.

use super::handover::Handover;
use super::prepare::NO_DISK;
use super::{Attempt, CHECK_EVERY, End, INPUT, OUTPUT, RETRY_AFTER, SAVED};
use crate::gpus::Loan;
use crate::jobs::blocking;
use crate::jobs::checkpoints::{Scanner, number_in};
use crate::jobs::command::{Values, command};
use crate::jobs::files::Listing;
use crate::jobs::process::{LOG, Process, SCRATCH};
use crate::jobs::reaper::Exit;
use crate::jobs::store::{JobStore, StoreError};
use crate::servers::process::bound_log;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::time::{sleep, timeout};
use tracing::info;
use types::jobs::JobPhase;

impl Attempt {
    pub(super) async fn compute(&self, store: &JobStore, handover: &Handover) -> Result<End, End> {
        if handover.has_result {
            return self.deliver(store).await;
        }
        let base = self.get_base().await?;
        self.get_input(store).await?;
        if self.saved.borrow().is_none() {
            self.get_checkpoint(store).await?;
        }
        let end = loop {
            self.empty_output()
                .await
                .map_err(|error| End(JobPhase::Crashed, format!("cannot empty its output: {error}")))?;
            let loan = self.get_gpus().await?;
            match self.run_program(base.as_ref().map(|(directory, _)| directory.as_path()), loan).await {
                Ok(Exit::Succeeded) => return self.deliver(store).await,
                Ok(Exit::Failed(why)) => break End(JobPhase::Crashed, why),
                Ok(Exit::Preempted(why)) if self.is_group() => break End(JobPhase::Preempted, why),
                Ok(Exit::Preempted(why)) => self.note_preemption(why),
                Err(end) => break end,
            }
            let saved = self.saved.borrow().clone();
            if blocking(move || saved.is_some_and(|saved| !saved.is_intact())).await {
                self.get_checkpoint(store).await?;
            }
        };
        // The next attempt starts from the store.
        self.set(JobPhase::Saving, "it uploads its last checkpoint");
        self.until_uploaded().await;
        Ok(end)
    }

    async fn until_uploaded(&self) {
        let latest = self.saved.borrow().as_ref().map(|saved| saved.number);
        let _ = timeout(LAST_UPLOAD_MAX, self.uploaded.subscribe().wait_for(|uploaded| *uploaded >= latest))
            .await;
    }

    fn note_preemption(&self, why: String) {
        info!(job = %self.job.name, why, "job preempted");
        self.change(|report| report.tally.note_preemption());
        self.set(JobPhase::Waiting, why);
        self.save();
    }

    async fn empty_output(&self) -> io::Result<()> {
        let directories = [OUTPUT, SCRATCH].map(|name| self.directory.join(name));
        let empty = |directory: &std::path::PathBuf| {
            // Creating it fails if anything is left.
            let _ = std::fs::remove_dir_all(directory);
            std::fs::create_dir(directory)
        };
        blocking(move || directories.iter().try_for_each(empty)).await
    }

    async fn run_program(&self, files: Option<&Path>, loan: Loan) -> Result<Exit, End> {
        // It must stay while the program may read it.
        let from = self.saved.borrow().clone();
        let mut process = self.start(files, from.as_ref().map(|saved| saved.directory.as_path()), loan)?;
        info!(job = %self.job.name, attempt = self.job.attempt, checkpoint = from.as_ref().map(|it| it.number), "job started");
        self.set(JobPhase::Running, "");
        self.save();
        let mut scanner = Scanner::new(self.directory.join(OUTPUT), self.job.complete_when.clone());
        let mut counted = Instant::now();
        let exit = loop {
            let exit = timeout(SCAN_EVERY, process.wait()).await;
            let ms = std::mem::replace(&mut counted, Instant::now()).elapsed().as_millis() as u64;
            self.change(|report| report.tally.unsaved_gpu_ms += ms * self.job.gpus());
            if let Ok(exit) = exit {
                break exit;
            }
            if let Some(exit) = self.check(&mut scanner, &process).await.transpose() {
                process.kill().await;
                return exit;
            }
        };
        drop(process);
        // Only a program that has ended by itself has finished its writes.
        if !matches!(exit, Exit::Preempted(_)) {
            self.take_checkpoint(&mut scanner, true).await?;
        }
        Ok(exit)
    }

    fn start(&self, files: Option<&Path>, checkpoint: Option<&Path>, loan: Loan) -> Result<Process, End> {
        let Self { job, host, directory, rank, .. } = self;
        let crashed = |why| End(JobPhase::Crashed, why);
        let first = host
            .config
            .programs
            .get(&job.program)
            .ok_or_else(|| crashed(format!("`programs` has no {}", job.program)))?;
        let leader = job
            .nodes
            .first()
            .and_then(|node| self.desired().catalog.agents.get(node).map(|it| it.ingress.ip()));
        let leader = match leader {
            Some(leader) => leader,
            None if self.is_group() => {
                return Err(crashed("its first node has no address that others reach".to_owned()));
            }
            None => host.config.engines_first.ip(),
        };
        let [input, output] = [INPUT, OUTPUT].map(|name| directory.join(name));
        let command = command(
            first,
            job,
            &Values { files, input: &input, output: &output, checkpoint, rank: *rank, leader },
        );
        let started = Process::start(&host.config, job, &command, directory, loan, &self.processes);
        started.map_err(|error| crashed(format!("cannot start its program: {error}")))
    }

    /// Returns why the program has to end.
    async fn check(&self, scanner: &mut Scanner, process: &Process) -> Result<Option<Exit>, End> {
        // The program goes on without a log.
        let _ = bound_log(&self.directory.join(LOG)).await;
        // A replica may be waiting for the loan, which must not wait for a disk.
        if let Some(taken) =
            process.loan.recall().run_until_cancelled(self.take_checkpoint(scanner, false)).await
            && taken?
        {
            process.loan.note_checkpoint();
        }
        let directory = self.directory.clone();
        if self.is_disk_full() && blocking(move || is_largest(&directory)).await {
            return Err(End(JobPhase::Crashed, NO_DISK.to_owned()));
        }
        let fault = process.loan.fault().map(|fault| format!("its GPU has a fault: {fault}"));
        Ok(fault.or(self.displaced().map(str::to_owned)).map(Exit::Preempted))
    }

    /// Returns whether there is a new one. Only those of the first node count.
    async fn take_checkpoint(&self, scanner: &mut Scanner, has_ended: bool) -> Result<bool, End> {
        if self.rank > 0 {
            return Ok(false);
        }
        let above = self.saved.borrow().as_ref().map(|saved| saved.number);
        let directory = self.directory.join(SAVED);
        let mut next = scanner.clone();
        let taken;
        (taken, *scanner) = blocking(move || (next.take(above, &directory, has_ended), next)).await;
        let Some(saved) = taken.map_err(|error| unreadable(&error))? else { return Ok(false) };
        self.change(|report| {
            report.tally.note_checkpoint(saved.number);
            report.is_uploading = true;
        });
        self.saved.send_replace(Some(Arc::new(saved)));
        self.save();
        Ok(true)
    }

    /// The result is all output of the first node but its checkpoints.
    async fn deliver(&self, store: &JobStore) -> Result<End, End> {
        self.set(JobPhase::Finishing, "it uploads its result");
        if self.rank > 0 {
            return std::future::pending().await;
        }
        let output = self.directory.join(OUTPUT);
        let root = output.clone();
        let listing = blocking(move || Listing::read(&root, |name| number_in(name).is_none())).await;
        let listing = listing.map_err(|error| unreadable(&error))?;
        self.until_uploaded().await;
        // Whoever sees the result may look at the log.
        let _ = timeout(CHECK_EVERY * 8, self.sync(store, &mut None)).await;
        while let Err(error) = store.put_result(self.job.attempt, &output, &listing).await {
            if matches!(error, StoreError::Disk { .. }) {
                return Err(End(JobPhase::Crashed, error.to_string()));
            }
            self.change(|report| report.problem = error.to_string());
            sleep(RETRY_AFTER).await;
        }
        self.change(|report| report.tally.keep_work());
        let remark = match listing.left_out.len() {
            0 if listing.files.is_empty() => {
                "its result is empty; `rhumb job fetch --checkpoint` copies a checkpoint".to_owned()
            }
            0 => String::new(),
            count => format!(
                "its result lacks {count} links or other special files; `cp -L` copies what links lead to"
            ),
        };
        Ok(End(JobPhase::Succeeded, remark))
    }
}

/// Whether no other attempt on this node has more on the disk. Only the largest ends for a full one.
fn is_largest(directory: &Path) -> bool {
    let bytes = |directory: &Path| match Listing::read(directory, |_| true) {
        Ok(listing) => listing.files.values().map(|(bytes, _)| bytes).sum(),
        Err(error) if error.kind() == io::ErrorKind::QuotaExceeded => u64::MAX,
        Err(_) => 0,
    };
    let all = directory.parent().and_then(|parent| parent.read_dir().ok()).into_iter().flatten().flatten();
    let own = bytes(directory);
    all.map(|entry| entry.path()).all(|other| other == directory || bytes(&other) <= own)
}

/// Each attempt would write too many files again.
fn unreadable(error: &io::Error) -> End {
    let phase =
        if error.kind() == io::ErrorKind::QuotaExceeded { JobPhase::Failed } else { JobPhase::Crashed };
    End(phase, format!("cannot keep its output: {error}"))
}

const SCAN_EVERY: Duration = Duration::from_millis(250);
const LAST_UPLOAD_MAX: Duration = Duration::from_mins(10);
