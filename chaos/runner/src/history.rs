//! The load `history`: the clients of [`consistency`] at the voters of a new sandbox, and the checks of what they saw.

use crate::stage::Stage;
use anyhow::Context;
use consistency::{Load, Summary};
use futures_util::future::join_all;
use outbound::probe;
use sandbox::control::{self, Question, Reply};
use sandbox::layout::{Host, Instance, Role};
use sandbox::paths::Paths;
use scenario::checks::HISTORY;
use scenario::report::Check;
use scenario::{Drill, Fault};
use std::cell::{Cell, OnceCell};
use std::time::Duration;
use terminal::failure;
use tokio::time::{sleep, timeout};

pub struct History {
    load: Load,
    paths: Paths,
    voters: Vec<Host>,
    recovery_timeout: Duration,
    /// Faults that began while a write had no response yet.
    hits: Cell<usize>,
    /// Restarts of voters that had exited without a fault.
    restarts: Cell<usize>,
    /// Why writes did not continue after a fault.
    stall: OnceCell<String>,
}

impl History {
    /// Returns when writes are accepted; `None` if the drill has no such load.
    pub async fn start(drill: &Drill, stage: &Stage, seed: u64) -> anyhow::Result<Option<Self>> {
        if !drill.load.history {
            return Ok(None);
        }
        let paths = stage.site.paths();
        // No link lies between them and a voter, so they also reach one that is cut off.
        let (dialer, addresses) = operator::context::dial(&paths.context())?;
        let load = Load::start(dialer, addresses, paths.data(), seed, drill.lasts())?;
        let voters = sandbox::kept_layout(&paths)?.hosts().filter(|it| it.voter.is_some()).collect();
        let (recovery_timeout, (hits, restarts, stall)) = (drill.objectives.recovery.0, Default::default());
        let history = Self { load, paths, voters, recovery_timeout, hits, restarts, stall };
        history.until_writes_continue().await?;
        Ok(Some(history))
    }

    pub fn fault_begins(&self) {
        self.hits.update(|hits| hits + usize::from(self.load.record().in_flight() > 0));
    }

    /// For when no fault is active any more.
    pub async fn recover_from(&self, fault: &Fault) {
        if let Err(error) = self.until_writes_continue().await {
            self.stall.get_or_init(|| format!("after {}, {error}", fault.describe()));
        }
    }

    pub fn has_stalled(&self) -> bool {
        self.stall.get().is_some()
    }

    /// Ends the load, and returns the checks without and with a deadline. A wrong history is kept in the sandbox.
    pub async fn checks(&self, faults: usize, tell: impl Fn(&str)) -> (Vec<Check>, Vec<Check>) {
        let recovery_timeout = if self.has_stalled() { Duration::ZERO } else { self.recovery_timeout };
        let (history, converged) = self.supervising(self.load.finish(recovery_timeout)).await;
        let summary = Summary::new(history);
        if !summary.is_good() {
            let path = self.paths.data().join("history.txt");
            if std::fs::write(&path, summary.explain()).is_ok() {
                tell(&format!("the contradictions are explained in {}", path.display()));
            }
        }
        let (wait, hits, restarts) =
            (summary.longest_wait().as_secs_f64(), self.hits.get(), self.restarts.get());
        let continued =
            format!("the longest pause was {wait:.1} s; {restarts} more starts of voters were needed");
        let check = |name, found: Result<String, String>| {
            Check::new(name, found.is_ok(), found.unwrap_or_else(|it| it))
        };
        let converged = converged.map_err(|error| failure::chain(&error).join(": "));
        let timed = vec![
            check("writes continued", self.stall.get().cloned().map_or(Ok(continued), Err)),
            check("voters and subscribers converged", converged.map(|it| format!("at revision {it}"))),
            Check::new("faults hit writes in flight", hits > 0, format!("{hits} of {faults}")),
        ];
        (vec![Check::new(HISTORY, summary.is_good(), summary.to_string())], timed)
    }

    /// Waits until every voter follows a leader, and then for a write.
    async fn until_writes_continue(&self) -> anyhow::Result<()> {
        let mut lacking = String::new();
        let continued = self.supervising(async {
            while let Some(voter) = self.unready().await {
                lacking = format!("the voter in {} was not ready", voter.region);
                sleep(LOOK_EVERY).await;
            }
            lacking = "no write was accepted".to_owned();
            let before = self.load.record().acknowledged();
            while self.load.record().acknowledged() == before {
                sleep(LOOK_EVERY).await;
            }
        });
        let continued = timeout(self.recovery_timeout, continued).await.ok();
        continued.with_context(|| format!("{lacking} within {} s", self.recovery_timeout.as_secs()))
    }

    async fn unready(&self) -> Option<&Host> {
        let pages =
            join_all(self.voters.iter().map(|it| probe::get(it.admin(Role::ControlPlane), "/readyz")));
        let mut voters = self.voters.iter().zip(pages.await);
        voters.find(|(_, page)| !page.as_ref().is_ok_and(|it| it.0.is_success())).map(|it| it.0)
    }

    /// Meanwhile starts voters that have exited, as systemd would. One whose disk has failed can exit after the fault.
    async fn supervising<T>(&self, work: impl Future<Output = T>) -> T {
        let supervise = async {
            loop {
                sleep(RESTART_EVERY).await;
                for voter in &self.voters {
                    let start =
                        Question::Start(Instance { region: voter.region.clone(), role: Role::ControlPlane });
                    if let Ok(Reply::Started { .. }) = control::ask(&self.paths, &start) {
                        self.restarts.update(|restarts| restarts + 1);
                    }
                }
            }
        };
        tokio::select! {
            result = work => result,
            never = supervise => never,
        }
    }
}

const LOOK_EVERY: Duration = Duration::from_millis(50);
const RESTART_EVERY: Duration = Duration::from_secs(2);
