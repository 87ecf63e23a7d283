//! Runs the jobs of the leader, and remembers how each last went.
//!
//! A job decides with a pure function of the state and the time, such as those of [`state::plan`], and then acts. It
//! must be safe to repeat: it is cancelled at any `.await` when leadership is lost, and the next leader starts again.
//! Each job has its own task, so a slow or failing one delays no other.

use crate::metrics::Metrics;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use proto::v1::JobStatus;
use raft::{Raft, Standing};
use state::State;
use std::collections::BTreeMap;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use tracing::{info, warn};
use types::error::chain;
use types::intent::{Change, ClientId, Fault, Revision, Write};

/// Each term of leadership starts with a new clone of it.
pub(crate) trait Job: Clone + Send + Sync + 'static {
    /// In `rhumb status` and in metrics.
    const NAME: &'static str;
    /// The longest pause between two runs.
    const PERIOD: Duration;
    /// The pause after a failure.
    const RETRY: Duration = Self::PERIOD;
    /// Whether a change of the state ends the pause after a success.
    const WAKES_ON_CHANGE: bool = false;

    fn run(&mut self) -> impl Future<Output = Result<Done, JobError>> + Send;

    /// This voter no longer leads.
    fn resign(&self) {}
}

#[derive(Debug, Default)]
pub(crate) struct Done {
    /// For operators; empty if there was nothing to do.
    pub(crate) summary: String,
    /// When there is work again, if the job knows.
    pub(crate) due_in: Option<Duration>,
}

pub(crate) type JobError = Box<dyn std::error::Error + Send + Sync>;

#[derive(Clone)]
pub(crate) struct Jobs {
    standing: watch::Receiver<Standing>,
    revision: watch::Receiver<Revision>,
    metrics: Arc<Metrics>,
    /// Empty unless this voter leads.
    statuses: Arc<Mutex<BTreeMap<&'static str, JobStatus>>>,
}

/// Numbers a job's writes, so that each applies once however often it is resent.
#[derive(Clone, Default)]
pub(crate) struct Writer {
    /// Drawn at the first write of a term, because one of an earlier term may still be in progress.
    client: Option<ClientId>,
    sequence: u64,
}

impl Jobs {
    pub(crate) fn new(raft: &Raft<State>, metrics: Arc<Metrics>) -> Self {
        Self {
            standing: raft.standing(),
            revision: raft.recent().newest(),
            metrics,
            statuses: Arc::default(),
        }
    }

    pub(crate) fn statuses(&self) -> Vec<JobStatus> {
        self.statuses.lock().values().cloned().collect()
    }

    /// The task that runs `job` whenever this voter leads.
    pub(crate) fn task<J: Job>(&self, job: J) -> BoxFuture<'static, ()> {
        let jobs = self.clone();
        Box::pin(async move {
            while let Some(term) = jobs.next_term().await {
                tokio::select! {
                    biased;
                    () = jobs.end_of(term) => {}
                    () = jobs.repeat(job.clone()) => {}
                }
                job.resign();
                jobs.statuses.lock().remove(J::NAME);
            }
        })
    }

    pub(crate) async fn log_terms(self) {
        while let Some(term) = self.next_term().await {
            info!(term, "became the leader");
            self.end_of(term).await;
            info!(term, "lost leadership");
        }
    }

    /// Waits until this voter leads. `None` once Raft has stopped.
    async fn next_term(&self) -> Option<u64> {
        let mut standing = self.standing.clone();
        let term = standing.wait_for(|standing| standing.is_leader).await.ok()?.term;
        standing.has_changed().is_ok().then_some(term)
    }

    async fn end_of(&self, term: u64) {
        let _ = self.standing.clone().wait_for(|now| !now.is_leader || now.term != term).await;
    }

    async fn repeat<J: Job>(&self, mut job: J) {
        let failures = self.metrics.job_failures.with_label_values(&[J::NAME]);
        let mut status = JobStatus { name: J::NAME.to_owned(), ..JobStatus::default() };
        let mut revision = self.revision.clone();
        loop {
            revision.mark_unchanged();
            let running = JobStatus { running_since_unix_ms: Some(raft::now().0), ..status.clone() };
            self.statuses.lock().insert(J::NAME, running);
            let result = AssertUnwindSafe(job.run()).catch_unwind().await;
            let pause;
            (status.result, status.failures, pause) = match result.unwrap_or(Err("the job panicked".into())) {
                Ok(Done { summary, due_in }) => (summary, 0, due_in.unwrap_or(J::PERIOD).min(J::PERIOD)),
                Err(error) => {
                    let error = chain(&*error);
                    warn!(job = J::NAME, error, retry_seconds = J::RETRY.as_secs(), "job failed");
                    failures.inc();
                    (error, status.failures.saturating_add(1), J::RETRY)
                }
            };
            status.finished_unix_ms = Some(raft::now().0);
            self.statuses.lock().insert(J::NAME, status.clone());

            let shortest_pause = sleep(PAUSE_MIN);
            if J::WAKES_ON_CHANGE && status.failures == 0 {
                let _ = timeout(pause, revision.changed()).await;
            } else {
                sleep(pause).await;
            }
            shortest_pause.await;
        }
    }
}

impl Done {
    pub(crate) fn new(summary: String) -> Self {
        Self { summary, due_in: None }
    }
}

impl Writer {
    /// Returns the faults for which the write was rejected, if it was.
    pub(crate) async fn write(
        &mut self,
        raft: &Raft<State>,
        changes: Vec<Change>,
        expects_shrink: bool,
    ) -> Result<Vec<Fault>, JobError> {
        let mut drawn = [0; 16];
        getrandom::fill(&mut drawn).map_err(|error| format!("cannot read random numbers: {error}"))?;
        let client = *self.client.get_or_insert(ClientId(drawn));
        self.sequence += 1;
        let write = Write { client, sequence: self.sequence, changes, expects_shrink, act: None };
        Ok(raft.write(write).await?.faults)
    }
}

/// So that a burst of changes causes few runs.
const PAUSE_MIN: Duration = Duration::from_millis(100);

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::sync::mpsc;
    use tokio::time::Instant;

    /// Reports each run with its number in the term. The second run fails, and the third panics.
    #[derive(Clone)]
    struct Flaky(u32, mpsc::UnboundedSender<u32>);

    impl Job for Flaky {
        const NAME: &'static str = "flaky";
        const PERIOD: Duration = Duration::from_secs(60);
        const RETRY: Duration = Duration::from_secs(5);
        const WAKES_ON_CHANGE: bool = true;

        async fn run(&mut self) -> Result<Done, JobError> {
            self.0 += 1;
            self.1.send(self.0)?;
            match self.0 {
                2 => Err("no luck".into()),
                3 => panic!("on purpose"),
                run => Ok(Done {
                    summary: "done".to_owned(),
                    due_in: Some(Duration::from_secs(400 / u64::from(run * run))),
                }),
            }
        }
    }

    #[derive(Clone)]
    struct Stuck;

    impl Job for Stuck {
        const NAME: &'static str = "stuck";
        const PERIOD: Duration = Duration::from_secs(1);

        async fn run(&mut self) -> Result<Done, JobError> {
            std::future::pending().await
        }
    }

    #[tokio::test(start_paused = true)]
    async fn jobs_run_independently_and_only_while_this_voter_leads() {
        let standing = |term, is_leader| Standing { term, leader: None, is_leader };
        let (lead, change) = (watch::Sender::new(standing(1, false)), watch::Sender::new(Revision(0)));
        let (metrics, statuses) = (Arc::new(Metrics::new()), Arc::default());
        let jobs = Jobs { standing: lead.subscribe(), revision: change.subscribe(), metrics, statuses };
        let (report, mut runs) = mpsc::unbounded_channel();
        let tasks = [jobs.task(Stuck), jobs.task(Flaky(0, report))].map(tokio::spawn);
        // The number of the next run, and the seconds until it.
        let mut next = async || {
            let began = Instant::now();
            Some((timeout(Duration::from_secs(600), runs.recv()).await.ok()??, began.elapsed().as_secs()))
        };
        assert_eq!(next().await, None);
        lead.send_replace(standing(2, true));
        assert_eq!(next().await, Some((1, 0)));
        change.send_replace(Revision(1));
        assert_eq!(next().await, Some((2, 0)));
        let [flaky, stuck] = &jobs.statuses()[..] else { panic!("two jobs run") };
        assert_eq!(
            (flaky.result.as_str(), flaky.failures, flaky.running_since_unix_ms),
            ("no luck", 1, None)
        );
        assert!(stuck.running_since_unix_ms.is_some() && stuck.finished_unix_ms.is_none());

        change.send_replace(Revision(2));
        assert_eq!(next().await, Some((3, 5)), "changes do not hasten a retry");
        assert_eq!([next().await, next().await], [Some((4, 5)), Some((5, 25))]);
        assert_eq!(jobs.statuses()[0].failures, 0);
        assert_eq!(jobs.metrics.job_failures.with_label_values(&["flaky"]).get(), 2);

        lead.send_replace(standing(4, true));
        assert_eq!([next().await, next().await], [Some((1, 0)), Some((2, 60))], "a new term starts again");
        lead.send_replace(standing(5, false));
        assert_eq!((next().await, jobs.statuses()), (None, Vec::new()));
        lead.send_replace(standing(6, true));
        drop(lead);
        futures_util::future::try_join_all(tasks).await.expect("they end when Raft has stopped");
    }
}
