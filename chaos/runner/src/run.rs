//! Runs drills, each from start to end.

use crate::cli::Run as Options;
use crate::clients::Clients;
use crate::files::Named;
use crate::history::History;
use crate::live::Live;
use crate::stage::{Stage, Unable};
use crate::{timeline, watch};
use futures_util::future::join_all;
use scenario::checks::{self, Class};
use scenario::observation::{Applied, Request};
use scenario::report::Run;
use scenario::validate::LASTS_MAX;
use scenario::{Drill, Observation, Report, Verdict};
use std::cell::{OnceCell, RefCell};
use std::process::ExitCode;
use std::time::Duration;
use terminal::failure::{self, WrongUsage};
use terminal::table::printable;
use terminal::{say, stdout};
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

/// What all parts of a running drill share. They run on one thread.
pub struct Running<'a> {
    pub drill: &'a Drill,
    pub stage: &'a Stage,
    pub clients: &'a Clients,
    pub history: Option<&'a History>,
    pub seed: u64,
    pub began: Instant,
    pub live: Live,
    pub requests: RefCell<Vec<Request>>,
    /// Those that have not ended yet end in the far future.
    pub faults: RefCell<Vec<Applied>>,
    /// Ends all faults early.
    pub abort: CancellationToken,
    /// Ends the load.
    pub over: CancellationToken,
    why_aborted: OnceCell<String>,
}

// The workers carry connections, and the clients of a history.
#[tokio::main(worker_threads = 2)]
pub async fn all(mut drills: Vec<Named>, options: &Options) -> anyhow::Result<ExitCode> {
    if options.sabotage && !cfg!(debug_assertions) {
        return Err(WrongUsage("only development builds can switch safeguards off".to_owned()).into());
    }
    if options.duration.is_some_and(|it| it > LASTS_MAX.0 || drills.iter().any(|it| !it.drill.shuffle)) {
        return Err(
            WrongUsage(format!("--duration is for drills with `shuffle`, and at most {LASTS_MAX}")).into()
        );
    }
    daemon::raise_open_files();
    let interrupted = interruption()?;
    let mut reports = Vec::new();
    options.results.check(&options.drills)?;
    for Named { name, drill, .. } in &mut drills {
        drill.load.rate = options.rate.unwrap_or(drill.load.rate);
        let seed = options.seed.unwrap_or_else(|| fastrand::u64(..1 << 32));
        *drill = drill.drawn(seed, options.duration);
        if options.dry_run {
            stdout::print(&Stage::rehearse(name, drill, options).await?)?;
            continue;
        }
        say!("{}: {}", printable(name), printable(&drill.title));
        let report = one(name, drill, seed, options, &interrupted).await?;
        options.results.print_one(&report)?;
        let is_last =
            interrupted.is_cancelled() || report.verdict == Verdict::NotReverted && options.site()?.is_some();
        reports.push(report);
        options.results.save(&reports)?;
        if is_last {
            break;
        }
    }
    if options.dry_run {
        return Ok(ExitCode::SUCCESS);
    }
    options.results.print_all(&reports)?;
    if options.sabotage {
        let blind = Vec::from_iter(
            reports.iter().filter(|it| it.verdict != Verdict::Failed).map(|it| it.name.as_str()),
        );
        anyhow::ensure!(
            blind.is_empty(),
            "these drills do not fail without their safeguard: {}",
            blind.join(", ")
        );
        return Ok(ExitCode::SUCCESS);
    }
    Ok(reports.iter().map(|it| it.verdict).max().map_or(0, Verdict::exit_code).into())
}

async fn one(
    name: &str,
    file: &Drill,
    seed: u64,
    options: &Options,
    interrupted: &CancellationToken,
) -> anyhow::Result<Report> {
    let run = Run { name, drill: file, stage: Stage::kind(options), seed };
    let never_began = || run.unrun(Verdict::Aborted, INTERRUPTED.to_owned());
    let (stage, drill) = match interrupted.run_until_cancelled(Stage::open(file, options)).await {
        Some(Ok(opened)) => opened,
        Some(Err(error)) if error.is::<WrongUsage>() => return Err(error),
        Some(Err(error)) => {
            let verdict = if error.is::<Unable>() { Verdict::Skipped } else { Verdict::Aborted };
            return Ok(run.unrun(verdict, failure::chain(&error).join(": ")));
        }
        None => return Ok(never_began()),
    };
    let mut clients = Clients::new(file, &stage);
    let prepared = async {
        clients.prepare(&drill, &stage).await?;
        History::start(&drill, &stage, seed).await
    };
    let report = match interrupted.run_until_cancelled(prepared).await {
        Some(Ok(history)) => {
            let running = Running::new(&drill, &stage, &clients, history.as_ref(), seed, interrupted);
            Run { drill: &drill, ..run }.judge(&running.observe().await)
        }
        Some(Err(error)) => run.unrun(
            Verdict::Invalid,
            format!("there is no steady state: {}", failure::chain(&error).join(": ")),
        ),
        None => never_began(),
    };
    clients.remove(&stage).await;
    let is_surprise = match options.sabotage {
        true => report.verdict != Verdict::Failed,
        false => report.verdict != Verdict::Passed,
    };
    stage.close(is_surprise && !interrupted.is_cancelled()).await;
    Ok(report)
}

impl<'a> Running<'a> {
    fn new(
        drill: &'a Drill,
        stage: &'a Stage,
        clients: &'a Clients,
        history: Option<&'a History>,
        seed: u64,
        stop: &CancellationToken,
    ) -> Self {
        let (requests, faults, over, why_aborted) = Default::default();
        let (began, live, abort) = (Instant::now(), Live::new(drill), stop.child_token());
        Self { drill, stage, clients, history, seed, began, live, requests, faults, abort, over, why_aborted }
    }

    async fn observe(self) -> Observation {
        let course = async {
            let expectations = join_all(self.drill.expectations.iter().map(|it| watch::expect(&self, it)));
            let ((), expectations) = tokio::join!(timeline::play(&self), expectations);
            let of_history =
                join_all(self.history.map(|it| self.abort.run_until_cancelled(it.checks(&self))));
            let (healthy_at, of_history) =
                tokio::join!(self.abort.run_until_cancelled(watch::recovery(&self)), of_history);
            self.over.cancel();
            (healthy_at.flatten(), of_history.into_iter().flatten().flatten().chain(expectations).collect())
        };
        let ((healthy_at, more_checks), (), work, lookups, ()) = tokio::join!(
            course,
            self.clients.send_load(&self),
            watch::work(&self),
            watch::lookups(&self),
            watch::guard(&self),
        );
        let aborted = self
            .why_aborted
            .get()
            .cloned()
            .or_else(|| self.abort.is_cancelled().then(|| INTERRUPTED.to_owned()));
        if self.stage.is_gone() {
            // Its faults have ended with it.
            self.faults.borrow_mut().iter_mut().for_each(|it| it.outcome.not_reverted = None);
        }
        let ledger = match aborted {
            Some(_) => Err("the drill was aborted".to_owned()),
            None => watch::ledger(&self).await,
        };
        self.live.end();
        Observation {
            comparison: self.clients.comparison(),
            leaks: self.stage.logs_with(&self.clients.secrets()).await,
            requests: self.requests.into_inner(),
            faults: self.faults.into_inner(),
            ledger,
            lookups,
            healthy_at,
            work,
            more_checks,
            aborted,
        }
    }

    pub fn now(&self) -> Duration {
        self.began.elapsed()
    }

    pub fn tell(&self, what: &str) {
        self.live.tell(self.now(), what);
    }

    pub fn give_up(&self, why: String) {
        if !self.abort.is_cancelled() {
            self.tell(&format!("aborting: {why}"));
            self.why_aborted.get_or_init(|| why);
            self.abort.cancel();
        }
    }

    pub fn class(&self, request: &Request) -> Class {
        checks::class(self.drill, &self.faults.borrow(), request)
    }
}

/// Cancelled by the first signal. The second one ends this process, after which the injectors revert their faults.
fn interruption() -> std::io::Result<CancellationToken> {
    let interrupted = CancellationToken::new();
    for kind in [SignalKind::interrupt(), SignalKind::terminate(), SignalKind::hangup()] {
        let (mut signals, interrupted) = (signal(kind)?, interrupted.clone());
        tokio::spawn(async move {
            while signals.recv().await.is_some() {
                if interrupted.is_cancelled() {
                    std::process::exit(Verdict::Aborted.exit_code().into());
                }
                interrupted.cancel();
            }
        });
    }
    Ok(interrupted)
}

const INTERRUPTED: &str = "interrupted";
