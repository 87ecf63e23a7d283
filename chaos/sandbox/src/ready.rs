//! Waits until a sandbox works: first the voters, which then get the resources of the cluster; then the agents, which
//! start engines for them; then the edges, which must serve a request.

use crate::layout::{Host, Instance, Layout, Role};
use crate::paths::Paths;
use crate::progress::{Step, StepState};
use crate::replicas;
use crate::seed::{Goal, Seed, domain};
use crate::task::{Offer, Task};
use anyhow::Context;
use bytes::Bytes;
use http::StatusCode;
use operator::Resources;
use outbound::probe::{self, Probe, ProbeError};
use std::time::Duration;
use terminal::failure;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use types::admin::dns::EdgeSeen;
use types::intent::Kind;
use types::{ApiKey, RegionName};

/// The process that did not become ready, and why.
#[derive(Debug, thiserror::Error)]
#[error("{problem}")]
pub struct NotReady {
    pub instance: Instance,
    pub problem: String,
}

/// A sandbox whose processes have been started.
pub struct Started {
    pub layout: Layout,
    pub paths: Paths,
    pub key: ApiKey,
    pub seed: Seed,
}

/// What a process must do to count as ready.
#[derive(Clone)]
pub struct Trial {
    pub key: ApiKey,
    /// None until the resources are written.
    pub goal: watch::Receiver<Option<Goal>>,
    /// Cancelled when the engines are ready, so that edges can serve.
    pub engines: CancellationToken,
    /// A majority of voters runs and can elect a leader. Otherwise a voter only has to be alive.
    pub has_quorum: bool,
}

impl Trial {
    /// For one process of a sandbox that was ready before.
    pub fn for_one_process(key: ApiKey, goal: Goal, has_quorum: bool) -> Self {
        let engines = CancellationToken::new();
        // Engines of any region can serve, and they are running already.
        engines.cancel();
        Self { key, goal: watch::channel(Some(goal)).1, engines, has_quorum }
    }
}

/// When to give up on a start that begins now.
pub fn deadline() -> Instant {
    Instant::now() + START_MAX
}

/// Waits for all processes concurrently and reports each change.
pub async fn everything(begun: Started, steps: mpsc::Sender<Step>) -> Result<(), NotReady> {
    let Started { layout, paths, key, seed } = begun;
    let deadline = deadline();
    let (goal, goals) = watch::channel(None);
    let engines = CancellationToken::new();
    let trial = Trial { key: key.clone(), goal: goals, engines, has_quorum: true };
    let wait = |role| {
        let mut waits = JoinSet::new();
        for instance in layout.instances().filter(|instance| instance.role == role) {
            let host = layout.host(&instance.region).expect("instances come from the layout");
            waits.spawn(one(instance, host, trial.clone(), steps.clone(), deadline));
        }
        waits
    };
    let [voters, agents, edges, name_server] = Role::ALL.map(wait);
    joined(voters).await?;
    let mut known = write_intent(&paths, &layout, &seed).await;
    for _ in 0..WRITE_RETRIES_MAX {
        if known.is_err() {
            known = write_intent(&paths, &layout, &seed).await;
        }
    }
    let known = known.map_err(|error| NotReady {
        instance: Instance { region: first(&layout.voters), role: Role::ControlPlane },
        problem: format!("cannot write the cluster's resources: {}", failure::chain(&error).join(": ")),
    })?;
    goal.send_replace(Some(Goal::new(&known, &layout, &key, &seed.served)));
    joined(agents).await?;
    trial.engines.cancel();
    joined(edges).await?;
    joined(name_server).await?;
    if known.keys().any(|id| id.kind() == Kind::Domain) {
        // The sandbox is of use without the name, so that is no reason to fail.
        let _ = tokio::time::timeout(NAMED_MAX, until_named(&layout)).await;
    }
    endpoint(&layout, deadline).await
}

/// The address for clients leads to an edge only after the emulated network has found one that is ready.
pub async fn endpoint(layout: &Layout, deadline: Instant) -> Result<(), NotReady> {
    let [address, _] = layout.anycast();
    // Any response comes from an edge.
    while let Err(error) = probe::get(address, "/v1/models").await {
        if Instant::now() > deadline {
            let instance = Instance { region: first(layout.regions.names()), role: Role::Edge };
            return Err(NotReady {
                instance,
                problem: format!("no edge responds at the address for clients: {error}"),
            });
        }
        tokio::time::sleep(ASK_EVERY).await;
    }
    Ok(())
}

/// Waits until the name server has found all edges.
async fn until_named(layout: &Layout) {
    loop {
        let page = probe::get(layout.name_server().admin(Role::Dns), "/edges").await.unwrap_or_default();
        let edges: Vec<EdgeSeen> = serde_json::from_slice(&page.1).unwrap_or_default();
        let is_up = |host: Host| edges.iter().any(|it| it.address == host.edge_tls() && it.state != "down");
        if layout.hosts().all(is_up) {
            return;
        }
        tokio::time::sleep(ASK_EVERY).await;
    }
}

/// Changes the cluster's resources as this start needs them, and returns all of them.
async fn write_intent(paths: &Paths, layout: &Layout, seed: &Seed) -> anyhow::Result<Resources> {
    let cluster = operator::context::open(&paths.context())?;
    let kinds = Vec::from_iter(Kind::managed_by_operators().chain([Kind::Frontend]));
    let known = cluster.read(&kinds).await?;
    if known.is_empty() {
        // The voters do this themselves while a cluster is empty, which it is not for long here.
        cluster.operator().raise_version().await.context("cannot raise the version of the new cluster")?;
    }
    let mut batches = seed.plan(&known);
    batches.extend(Some(domain::plan(layout, &known)).filter(|batch| !batch.is_empty()));
    if batches.is_empty() {
        return Ok(known);
    }
    for batch in batches {
        // Leaving out most regions is allowed.
        cluster.write(batch, true).await?;
    }
    Ok(cluster.read(&kinds).await?)
}

fn first(regions: &[RegionName]) -> RegionName {
    regions.first().expect("a sandbox has a region, and a voter in it").clone()
}

async fn joined(mut waits: JoinSet<Result<(), NotReady>>) -> Result<(), NotReady> {
    while let Some(waited) = waits.join_next().await {
        waited.expect("waiting neither panics nor is cancelled")?;
    }
    Ok(())
}

/// Waits for one process. Edges must serve a request, after the engines are ready.
pub async fn one(
    instance: Instance,
    host: Host,
    trial: Trial,
    steps: mpsc::Sender<Step>,
    deadline: Instant,
) -> Result<(), NotReady> {
    let (mut last, began) = (None, Instant::now());
    loop {
        let state = match tried(instance.role, &host, &trial).await {
            Ok(()) => StepState::Ready,
            Err(what) if began.elapsed() > USUAL_START => StepState::Stuck(what),
            Err(what) => StepState::Waits(what),
        };
        if last.as_ref() != Some(&state) {
            // If nobody receives the steps, nobody waits for them.
            let _ = steps.send(Step { instance: instance.clone(), state: state.clone() }).await;
            last = Some(state.clone());
        }
        match state {
            StepState::Ready => return Ok(()),
            StepState::Waits(waits_for) | StepState::Stuck(waits_for) if Instant::now() > deadline => {
                let problem = format!("{instance} is not ready after {} s: {waits_for}", START_MAX.as_secs());
                return Err(NotReady { instance, problem });
            }
            StepState::Waits(_) | StepState::Stuck(_) => tokio::time::sleep(ASK_EVERY).await,
        }
    }
}

async fn tried(role: Role, host: &Host, trial: &Trial) -> Result<(), String> {
    if role == Role::ControlPlane && !trial.has_quorum {
        return expect_ok("/livez", probe::get(host.admin(role), "/livez").await);
    }
    now(role, host, &trial.key).await?;
    if role == Role::ControlPlane {
        return Ok(());
    }
    let goal = trial.goal.borrow().clone().ok_or("waiting for the cluster's resources")?;
    match role {
        Role::ControlPlane | Role::Dns => Ok(()),
        Role::RegionAgent => {
            let report = replicas::fetch(host).await.map_err(|error| error.to_string())?;
            replicas::serves(&report, goal.replicas.get(&host.region).copied().unwrap_or(0))
        }
        Role::Edge if !trial.engines.is_cancelled() => Err("waiting for the engines".to_owned()),
        Role::Edge => {
            for model in &goal.asked {
                answers(host, &trial.key, model, goal.may_reject).await?;
            }
            Ok(())
        }
    }
}

/// Whether a process is ready, without sending a request to a model. The error says what it waits for.
pub async fn now(role: Role, host: &Host, key: &ApiKey) -> Result<(), String> {
    match role {
        Role::RegionAgent => {
            let mut report = replicas::fetch(host).await.map_err(|error| error.to_string())?;
            if report.is_idle() {
                // An agent that has just read its intent may not have counted its replicas yet.
                tokio::time::sleep(ASK_EVERY).await;
                report = replicas::fetch(host).await.map_err(|error| error.to_string())?;
                if report.is_idle() {
                    return Ok(());
                }
            }
            expect_ok("/readyz", probe::get(host.admin(role), "/readyz").await)?;
            replicas::serves(&report, report.required() as usize)
        }
        Role::ControlPlane | Role::Dns => expect_ok("/readyz", probe::get(host.admin(role), "/readyz").await),
        Role::Edge => {
            expect_ok("/readyz", probe::get(host.admin(role), "/readyz").await)?;
            match as_client(host, key, Probe::new("/v1/models")).await {
                // The sandbox's own key may have been revoked. A 401 shows that the edge knows its keys.
                Ok((StatusCode::UNAUTHORIZED, _)) => Ok(()),
                response => expect_ok("/v1/models", response),
            }
        }
    }
}

/// Sends a small request like a client. An edge can be ready before it knows of any engine, and the first client must
/// not find that out.
async fn answers(host: &Host, key: &ApiKey, model: &Offer, may_reject: bool) -> Result<(), String> {
    let limit = if model.task == Task::Chat { r#", "max_tokens": 1"# } else { "" };
    let (path, body) = (model.task.path(), format!("{{{}{limit}}}", model.fields("Hello")));
    match as_client(host, key, Probe { json: Some(&body), timeout: TOKEN_MAX, ..Probe::new(path) }).await {
        Ok((status, _)) if may_reject && status.is_client_error() => Ok(()),
        response => expect_ok(path, response),
    }
}

async fn as_client(host: &Host, key: &ApiKey, probe: Probe<'_>) -> Result<(StatusCode, Bytes), ProbeError> {
    let response = Probe { key: Some(&key.reveal()), ..probe }.send(host.edge_plain()).await?;
    Ok((response.status(), response.into_body()))
}

fn expect_ok(path: &str, response: Result<(StatusCode, Bytes), ProbeError>) -> Result<(), String> {
    match response {
        Ok((StatusCode::OK, _)) => Ok(()),
        // The body says what the role waits for.
        Ok((StatusCode::SERVICE_UNAVAILABLE, body)) if path == "/readyz" && !body.is_empty() => {
            Err(first_line(&body))
        }
        Ok((status, body)) => Err(format!("{path} returned {}", status_and_message(status, &body))),
        Err(error) => Err(error.to_string()),
    }
}

/// The status and the message in the body, which may be an error in the format of OpenAI, in one line.
fn status_and_message(status: StatusCode, body: &[u8]) -> String {
    let json: serde_json::Value = serde_json::from_slice(body).unwrap_or_default();
    let text = json["error"]["message"].as_str().map_or(body, str::as_bytes);
    format!("{} {}", status.as_u16(), first_line(text)).trim_end().to_owned()
}

fn first_line(body: &[u8]) -> String {
    String::from_utf8_lossy(body).lines().next().unwrap_or_default().chars().take(LINE_SHOWN_MAX).collect()
}

/// On a busy laptop a real model may take seconds for its first token; a second request would start again.
const TOKEN_MAX: Duration = Duration::from_secs(30);
/// A start takes about a second, and much longer with a cold disk or a busy host.
const START_MAX: Duration = Duration::from_secs(60);
/// On a busy host, the first leader can lose its majority while all processes start.
const WRITE_RETRIES_MAX: u32 = 3;
const NAMED_MAX: Duration = Duration::from_secs(10);
const ASK_EVERY: Duration = Duration::from_millis(100);
/// Three times what a sandbox needs on two cores.
const USUAL_START: Duration = Duration::from_secs(10);
const LINE_SHOWN_MAX: usize = 120;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_refusal_is_shown_with_its_message() {
        let status = StatusCode::SERVICE_UNAVAILABLE;
        assert_eq!(status_and_message(status, b"draining\n"), "503 draining");
        assert_eq!(
            status_and_message(status, br#"{"error":{"message":"no region","code":"x"}}"#),
            "503 no region"
        );
        assert_eq!(status_and_message(status, b""), "503");
        assert_eq!(status_and_message(status, &[b'x'; 999]).len(), 4 + LINE_SHOWN_MAX);
    }
}
