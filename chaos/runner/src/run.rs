//! Runs drills, each from start to end.

use crate::clients::Clients;
use crate::files::Named;
use crate::history::History;
use crate::options::Options;
use crate::running::Running;
use crate::stage::{Stage, Unable};
use crate::tool::Tool;
use crate::{batches, cpu, timeline, traffic, watch};
use futures_util::future::join_all;
use operator::moment;
use scenario::report::Run;
use scenario::validate::LASTS_MAX;
use scenario::{Drill, Observation, Report, Verdict};
use std::process::ExitCode;
use terminal::failure::{self, WrongUsage};
use terminal::table::printable;
use terminal::{say, stdout};
use tokio::signal::unix::{SignalKind, signal};
use tokio_util::sync::CancellationToken;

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
        let dated = async || {
            let date = Some(moment::shown(moment::now()));
            anyhow::Ok(Report { date, ..one(name, drill, seed, options, &interrupted).await? })
        };
        let mut report = dated().await?;
        for attempt in 2..=options.attempts {
            if report.verdict != Verdict::Invalid || interrupted.is_cancelled() {
                break;
            }
            say!("  attempt {attempt}, because {}", printable(report.reason.as_deref().unwrap_or_default()));
            report = dated().await?;
        }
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
        reports.retain(|it| it.verdict != Verdict::Failed);
        let blind = reports.iter().filter(|it| it.verdict != Verdict::Invalid);
        let blind = Vec::from_iter(blind.map(|it| it.name.as_str())).join(", ");
        anyhow::ensure!(blind.is_empty(), "these drills do not fail without their safeguard: {blind}");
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
    let (is_new, opening) =
        (options.site()?.is_none(), interrupted.run_until_cancelled(Stage::open(name, file, options)));
    let (opened, cpu) = cpu::during(is_new.then(std::process::id), opening).await;
    let (stage, drill) = match opened {
        Some(Ok(opened)) => opened,
        Some(Err(error)) if error.is::<WrongUsage>() => return Err(error),
        Some(Err(error)) if error.is::<Unable>() => {
            return Ok(run.unrun(Verdict::Skipped, failure::chain(&error).join(": ")));
        }
        Some(Err(error)) => return Ok(run.unstarted(failure::chain(&error).join(": "), &cpu)),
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
            Run { drill: &drill, ..run }.judge(&observe(running).await)
        }
        Some(Err(error)) => run.unrun(
            Verdict::Invalid,
            format!("there is no steady state: {}", failure::chain(&error).join(": ")),
        ),
        None => never_began(),
    };
    clients.remove(&stage).await;
    let is_surprise =
        if options.sabotage { report.verdict != Verdict::Failed } else { report.verdict != Verdict::Passed };
    stage.close(report.verdict, is_surprise && !interrupted.is_cancelled()).await;
    Ok(report)
}

async fn observe(running: Running<'_>) -> Observation {
    let run_timeline = async {
        let expectations = join_all(running.drill.expectations.iter().map(|it| watch::expect(&running, it)));
        let ((), expectations) = tokio::join!(timeline::play(&running), expectations);
        let faults = running.faults.borrow().len();
        let history = async { Some(running.history?.checks(faults, |what| running.tell(what)).await) };
        let (healthy_at, history) = tokio::join!(
            running.abort.run_until_cancelled(watch::recovery(&running)),
            running.abort.run_until_cancelled(history),
        );
        let (more_checks, timed_checks) = history.flatten().unwrap_or_default();
        (healthy_at.flatten(), more_checks, [timed_checks, expectations].concat())
    };
    let run_to_end = async {
        let seen = tokio::join!(run_timeline, batches::run_all(&running));
        running.over.cancel();
        seen
    };
    let ((((healthy_at, mut more_checks, timed_checks), batches), cpu), (), work, resumed, lookups, ()) = tokio::join!(
        cpu::during(running.stage.sandbox_pid(), run_to_end),
        traffic::send_load(&running),
        watch::work(&running),
        watch::resumes(&running),
        watch::lookups(&running),
        watch::guard(&running),
    );
    let aborted = running
        .why_aborted
        .get()
        .cloned()
        .or_else(|| running.abort.is_cancelled().then(|| INTERRUPTED.to_owned()));
    if running.stage.is_gone() {
        // Its faults have ended with it.
        running.faults.borrow_mut().iter_mut().for_each(|it| it.outcome.not_reverted = None);
    }
    let ledger = match aborted {
        Some(_) => Err("the drill was aborted".to_owned()),
        None => watch::ledger(&running, &batches).await,
    };
    more_checks.extend(running.clients.tool.as_ref().map(Tool::check));
    running.live.end();
    Observation {
        comparison: running.clients.comparison(),
        leaks: running.stage.logs_with(&running.clients.secrets()).await,
        requests: running.requests.into_inner(),
        batches,
        faults: running.faults.into_inner(),
        ledger,
        lookups,
        healthy_at,
        work,
        resumed,
        more_checks,
        timed_checks,
        cpu,
        aborted,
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
