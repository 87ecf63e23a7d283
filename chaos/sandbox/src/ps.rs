//! `rhumb sandbox ps`: lists all processes of a sandbox, including engines.

use crate::control::{self, ControlError, Question, Reply};
use crate::layout::{Layout, Role};
use crate::paths::Paths;
use crate::supervise::Process;
use crate::{kept_layout, replicas};
use anyhow::bail;
use terminal::options::Output;
use terminal::say;
use terminal::table::table;

pub fn run(paths: &Paths, output: &Output) -> anyhow::Result<()> {
    let processes = match control::ask(paths, &Question::Processes) {
        Ok(Reply::Processes { processes }) => {
            let layout = kept_layout(paths)?;
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
            runtime.block_on(with_engines(processes, &layout))
        }
        Err(error @ ControlError::NothingRuns { .. }) => {
            say!("{error}");
            Vec::new()
        }
        Ok(other) => bail!("unexpected response from the sandbox: {other:?}"),
        Err(error) => return Err(error.into()),
    };
    let head = ["ROLE", "REGION", "PID", "ADDRESS"];
    let row = |Process { role, region, pid, addr }: &Process| {
        [role.clone(), region.to_string(), pid.to_string(), addr.to_string()]
    };
    output.print(&processes, || table(head, processes.iter().map(row)))
}

/// Engines are listed by their agents. If an agent is gone or does not respond, its engines are gone or unknown.
async fn with_engines(processes: Vec<Process>, layout: &Layout) -> Vec<Process> {
    let mut all = Vec::new();
    for process in processes {
        let host = layout.host(&process.region).filter(|_| process.role == Role::RegionAgent.as_str());
        let region = process.region.clone();
        all.push(process);
        let Some(host) = host else { continue };
        match replicas::fetch(&host).await {
            Ok(agent) => all.extend(agent.replicas.into_iter().filter_map(|replica| {
                let (region, addr) = (region.clone(), replica.addr);
                Some(Process { role: ENGINE.to_owned(), region, pid: replica.pid?, addr })
            })),
            Err(error) => say!("cannot list the engines of {region}: {error}"),
        }
    }
    all
}

const ENGINE: &str = "engine";
