//! `rhumb sandbox start`: restarts a dead process and waits until it is ready.

use crate::control::{self, Question, Reply};
use crate::layout::{Instance, Layout, Role};
use crate::paths::Paths;
use crate::progress::{Progress, Step};
use crate::ready::Trial;
use crate::seed::Goal;
use crate::task::{Offer, Task};
use crate::{kept_layout, logs, ready, served_model, write};
use anyhow::{Context, bail};
use nix::sys::signal::kill;
use nix::unistd::Pid;
use std::collections::BTreeMap;
use std::time::Duration;
use terminal::say;
use tokio::sync::mpsc;

pub fn run(paths: &Paths, instance: &Instance) -> anyhow::Result<()> {
    let pid = match control::ask(paths, &Question::Start(instance.clone()))? {
        Reply::Started { pid } => pid,
        Reply::AlreadyRuns { pid } => {
            say!("{instance} is already running (process {pid})");
            return Ok(());
        }
        Reply::Refused { problem } => bail!(problem),
        other => bail!("unexpected response from the sandbox: {other:?}"),
    };
    say!("starting {instance} (process {pid})");
    let layout = kept_layout(paths)?;
    let host = layout.host(&instance.region).context("the sandbox has changed")?;
    let key = write::api_key(paths)?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let has_quorum = has_quorum(paths, &layout)?;
    runtime.block_on(async {
        let (step, mut steps) = mpsc::channel::<Step>(STEPS_MAX);
        // The cluster's resources may have changed, but cannot be read if the control plane is what died.
        // The engine of a model that does not chat rejects the request, which shows as well that the edge reaches it.
        let asked = vec![Offer { name: served_model::name(paths)?, task: Task::Chat }];
        let goal = Goal { replicas: BTreeMap::new(), asked, may_reject: true };
        let trial = Trial::for_one_process(key, goal, has_quorum);
        let ready = ready::one(instance.clone(), host, trial, step, ready::deadline());
        let show = async {
            let mut progress = Progress::on_stderr(true);
            while let Some(step) = steps.recv().await {
                progress.step(&step);
            }
        };
        tokio::select! {
            (ready, ()) = async { tokio::join!(ready, show) } => ready?,
            () = end(pid) => {
                let problem = format!("{instance} (process {pid}) exited during its start");
                bail!(logs::explain(paths, instance, &problem))
            }
        }
        if instance.role == Role::Edge {
            // The emulated network may not have found this edge yet.
            ready::endpoint(&layout, ready::deadline()).await?;
        }
        Ok(())
    })?;
    if instance.role == Role::ControlPlane && !has_quorum {
        say!("{instance} is waiting for a majority of voters; start another one");
    }
    Ok(())
}

/// Returns when the process is gone. It is a child of the sandbox, which reaps it.
async fn end(pid: u32) {
    let pid = i32::try_from(pid).map(Pid::from_raw);
    while pid.is_ok_and(|pid| kill(pid, None).is_ok()) {
        tokio::time::sleep(LOOK_EVERY).await;
    }
}

/// Whether a majority of voters runs, so that one can lead.
fn has_quorum(paths: &Paths, layout: &Layout) -> anyhow::Result<bool> {
    let Reply::Processes { processes } = control::ask(paths, &Question::Processes)? else {
        bail!("unexpected response from the sandbox");
    };
    let running = processes.iter().filter(|process| process.role == Role::ControlPlane.as_str()).count();
    Ok(running * 2 > layout.voters.len())
}

const STEPS_MAX: usize = 16;
const LOOK_EVERY: Duration = Duration::from_millis(100);
