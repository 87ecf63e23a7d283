//! Tries what this process relies on, when `rhumb doctor` asks. Each role adds its own [`Job`]s to the paths to the voters.
//!
//! The question has no parameters: all that is tried comes from the configuration and the intent. Connections are new,
//! because firewalls keep those that they have once allowed.

use crate::{Dialer, VoterAddress, VoterList};
use bytes::Bytes;
use futures_util::future::{BoxFuture, join_all};
use futures_util::{FutureExt, StreamExt, stream};
use identity::name::region_and_name;
use parking_lot::Mutex;
use proto::v1::ProcessAnswer;
use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, timeout_at};
use types::access::{Holder, Role};
use types::admin::preflight::{Check, Outcome, grouped, sample};
use types::intent::Agent;
use types::{HostPort, NodeKey};

/// Some checks that belong together.
pub struct Job {
    /// What it tries, in case it does not end in time.
    name: String,
    checks: BoxFuture<'static, Vec<Check>>,
}

/// The runs of one process. They are numbered from 1, and only one is in progress.
pub(crate) struct Preflight {
    plan: Arc<dyn Fn() -> Vec<Job> + Send + Sync>,
    runs: Arc<Mutex<Runs>>,
}

struct Runs {
    started: u64,
    ended: u64,
    /// The checks of the last run that has ended, as JSON.
    result: Bytes,
    /// When all runs so far would have started, at one for each [`PACE`].
    paced_until: Instant,
}

impl Job {
    pub fn new<C: IntoIterator<Item = Check> + 'static>(
        name: impl Into<String>,
        checks: impl Future<Output = C> + Send + 'static,
    ) -> Self {
        Self { name: name.into(), checks: checks.map(Vec::from_iter).boxed() }
    }

    /// Checks that needed no waiting.
    pub fn done(checks: impl IntoIterator<Item = Check>) -> Self {
        Self::new("", std::future::ready(Vec::from_iter(checks)))
    }

    /// What hangs or panics here does so in real use too. But a job that had to wait for others proves nothing.
    async fn until(self, deadline: Instant) -> Vec<Check> {
        let has_time = Instant::now() + RUN_MAX / 2 < deadline;
        let late = Check::left_out(self.name, format!("no result within {} s", RUN_MAX.as_secs()));
        let next = "look at the log of that process";
        match timeout_at(deadline, AssertUnwindSafe(self.checks).catch_unwind()).await {
            Ok(Ok(checks)) => checks,
            Ok(Err(_)) => vec![late.fails("the check panicked", next)],
            Err(_) if has_time => vec![late.clone().fails(late.detail, next)],
            Err(_) => vec![late],
        }
    }
}

impl Preflight {
    pub(crate) fn new(plan: impl Fn() -> Vec<Job> + Send + Sync + 'static) -> Self {
        let runs = Runs { started: 0, ended: 0, result: Bytes::new(), paced_until: Instant::now() };
        Self { plan: Arc::new(plan), runs: Arc::new(Mutex::new(runs)) }
    }

    /// Without a number it starts a run, and `next` of the response is the number to ask for. The status is 202 until
    /// that run has ended. It does not wait.
    pub(crate) fn answer(&self, number: Option<u64>, common: impl FnOnce() -> Vec<Job>) -> ProcessAnswer {
        let (mut runs, now) = (self.runs.lock(), Instant::now());
        if number.is_none() && runs.started == runs.ended && runs.paced_until < now + PACE * BURST {
            runs.started += 1;
            runs.paced_until = runs.paced_until.max(now) + PACE;
            let (plan, shared, common) = (self.plan.clone(), self.runs.clone(), common());
            let run = tokio::spawn(async move { run(common.into_iter().chain(plan()).collect()).await });
            tokio::spawn(async move {
                let checks = run.await.unwrap_or_else(|error| vec![Check::left_out("all checks", error)]);
                let mut runs = shared.lock();
                (runs.ended, runs.result) = (runs.started, proto::json::text(&checks).into());
            });
        }
        match number.unwrap_or(runs.started) {
            next if next > runs.ended => ProcessAnswer { status: 202, body: Bytes::new(), next },
            next => ProcessAnswer { status: 200, body: runs.result.clone(), next },
        }
    }
}

async fn run(jobs: Vec<Job>) -> Vec<Check> {
    let deadline = Instant::now() + RUN_MAX;
    let in_time = move |(at, job): (usize, Job)| job.until(deadline).map(move |checks| (at, checks)).boxed();
    let jobs = Vec::from_iter(jobs.into_iter().enumerate().map(in_time));
    let mut ended: Vec<(usize, _)> = stream::iter(jobs).buffer_unordered(JOBS_AT_ONCE).collect().await;
    ended.sort_by_key(|(at, _)| *at);
    ended.into_iter().flat_map(|(_, checks)| checks).collect()
}

/// One of a voter's addresses is enough.
pub(crate) fn voters(dialer: &Dialer, voters: &VoterList) -> Vec<Job> {
    let own = dialer.identity().current().name().host_name();
    let others = Vec::from_iter(voters.now().iter().filter(|voter| voter.server_name != own).cloned());
    let job = |places: Vec<VoterAddress>| {
        let (dialer, host) = (dialer.clone(), region_and_name(&places[0].server_name));
        let name = format!("voter {host}");
        Job::new(name.clone(), async move {
            let tried = join_all(places.iter().map(|place| handshake(&dialer, &name, place))).await;
            let best = tried.into_iter().min_by_key(|(check, _)| check.result != Outcome::Works);
            // A voter that the operator does not reach may be behind the same firewall, so only a refusal is explained.
            best.map(|(check, is_refused)| Check {
                peer: is_refused.then(|| format!("{}/{host}", Role::ControlPlane)),
                ..check
            })
        })
    };
    grouped(others, |voter| voter.server_name.clone()).into_iter().map(job).collect()
}

/// The ingress of some agents in each region.
pub fn agents(dialer: &Dialer, agents: Vec<(NodeKey, Agent)>) -> Vec<Job> {
    let job = |(node, Agent { ingress, server_name, .. }): (NodeKey, Agent)| {
        let (dialer, name) = (dialer.clone(), format!("agent {node}"));
        Job::new(name.clone(), async move {
            let (check, _) =
                handshake(&dialer, &name, &VoterAddress { address: ingress.into(), server_name }).await;
            [Check { peer: Some(Holder::Process(Role::RegionAgent, node).to_string()), ..check }]
        })
    };
    let (chosen, others) = some(dialer, agents, "agents");
    chosen.into_iter().map(job).chain([others]).collect()
}

/// Some public addresses of edges in each region. `edges` has each with the hosts behind it.
pub fn public_edges<'a>(
    dialer: &Dialer,
    edges: impl Iterator<Item = (SocketAddr, &'a [NodeKey])>,
) -> Vec<Job> {
    let distinct =
        edges.filter_map(|(address, hosts)| Some((hosts.first()?.clone(), (address, hosts.len() == 1))));
    let job = |(host, (address, is_alone)): (NodeKey, (SocketAddr, bool))| {
        let (dialer, name) = (dialer.clone(), format!("the edges of {}", host.region));
        Job::new(name.clone(), async move {
            let mut check = connect(&dialer, &name, &address.into()).await;
            if check.result == Outcome::Fails {
                check.next += "; behind NAT, the source is the gateway's public address";
            }
            [Check { peer: is_alone.then(|| Holder::Process(Role::Edge, host).to_string()), ..check }]
        })
    };
    let (chosen, others) = some(dialer, distinct.collect(), "addresses of edges");
    chosen.into_iter().map(job).chain([others]).collect()
}

/// Up to [`PEERS_MAX`] of each region, and a job that tells of the others. Each process chooses differently, and the same
/// each time, so that a second run shows whether a repair has worked.
pub fn some<T>(dialer: &Dialer, mut all: Vec<(NodeKey, T)>, what: &str) -> (Vec<(NodeKey, T)>, Job) {
    let own = dialer.identity().current().name().host_name();
    all.sort_by_cached_key(|(node, _)| *blake3::hash(format!("{own} {node}").as_bytes()).as_bytes());
    let (chosen, others) = sample(all, PEERS_MAX, |(node, _)| node.region.clone());
    let why = format!("each process tries {PEERS_MAX} of a region");
    (chosen, Job::done((others > 0).then(|| Check::left_out(format!("the paths to further {what}"), why))))
}

/// Whether a server accepts a connection.
pub async fn connect(dialer: &Dialer, name: &str, address: &HostPort) -> Check {
    judge(path(dialer, name, address), retry(|| dialer.open(address)).await)
}

/// Whether packets get to a port and back, also if nothing listens there.
pub async fn reach(dialer: &Dialer, name: &str, address: &HostPort) -> Check {
    judge(path(dialer, name, address), retry(|| dialer.reach(address)).await)
}

/// Also returns whether the connection was refused.
async fn handshake(dialer: &Dialer, name: &str, holder: &VoterAddress) -> (Check, bool) {
    let result = retry(|| dialer.connect(holder)).await;
    let is_refused = result.as_ref().is_err_and(|error| error.kind() != ErrorKind::TimedOut);
    (judge(path(dialer, name, &holder.address), result), is_refused)
}

fn path(dialer: &Dialer, name: &str, address: &HostPort) -> Check {
    match address {
        HostPort::Address(address) => Check::path(name, dialer.dialled(*address).ip(), address.port()),
        HostPort::Name { host, port } => Check::path(name, host, *port),
    }
}

/// One lost packet is no firewall.
async fn retry<T, F: Future<Output = io::Result<T>>>(attempt: impl Fn() -> F) -> io::Result<()> {
    for _ in 1..ATTEMPTS {
        match attempt().await.map(drop) {
            Err(error) if error.kind() == ErrorKind::TimedOut => {}
            result => return result,
        }
    }
    attempt().await.map(drop)
}

fn judge(check: Check, result: io::Result<()>) -> Check {
    let Err(error) = result else { return check };
    match error.kind() {
        ErrorKind::ConnectionRefused | ErrorKind::ConnectionReset | ErrorKind::UnexpectedEof => {
            let next = format!("check that it listens there, and that no firewall rejects {}", check.action);
            check.fails(error.kind(), next)
        }
        ErrorKind::InvalidData => check.fails(error, "check the address; another process responds there"),
        _ => check.blocked(error),
    }
}

/// Longer than the three attempts to connect to an object store.
pub const RUN_MAX: Duration = Duration::from_secs(20);
/// Hosts of a region mostly share their rules, so a few stand for all.
pub const PEERS_MAX: usize = 3;
/// An edge finds all its paths to 30 regions blocked in 6 s.
const JOBS_AT_ONCE: usize = 64;
const ATTEMPTS: u32 = 3;
/// A caller in a loop must not use up the cloud's rate limits, which scalers need. After a burst, it gets the last result.
const PACE: Duration = Duration::from_secs(10);
const BURST: u32 = 30;

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::atomic::{AtomicU32, Ordering::Relaxed};
    use tokio::time::sleep;

    async fn checks(preflight: &Preflight) -> Vec<Check> {
        let mut response = preflight.answer(None, Vec::new);
        while response.status == 202 {
            sleep(Duration::from_millis(1)).await;
            response = preflight.answer(Some(response.next), Vec::new);
        }
        proto::json::parse("checks", &response.body).unwrap()
    }

    #[tokio::test(start_paused = true)]
    async fn a_job_that_hangs_or_panics_fails_and_hides_no_other() {
        let preflight = Preflight::new(|| {
            vec![
                Job::new("the bucket", std::future::pending::<Vec<Check>>()),
                Job::new("the signer", async { [None::<Check>].map(Option::unwrap) }),
                Job::done([Check::permission("read", "this")]),
            ]
        });
        let began = Instant::now();
        let checks = checks(&preflight).await;
        assert_eq!(
            Vec::from_iter(checks.iter().map(|it| format!("{} {}: {}", it.target, it.result, it.detail))),
            [
                "the bucket fails: no result within 20 s",
                "the signer fails: the check panicked",
                "this works: "
            ]
        );
        assert!(began.elapsed() < RUN_MAX + Duration::from_secs(1));
    }

    #[tokio::test(start_paused = true)]
    async fn callers_share_a_run_and_a_loop_is_paced() {
        let runs = Arc::new(AtomicU32::new(0));
        let counted = runs.clone();
        let preflight = Preflight::new(move || {
            vec![Job::done([Check::permission("run", counted.fetch_add(1, Relaxed) + 1)])]
        });
        tokio::join!(checks(&preflight), checks(&preflight));
        assert_eq!(runs.load(Relaxed), 1);
        assert_eq!(checks(&preflight).await[0].target, "2", "a repair shows immediately");
        for _ in 0..1_000 {
            checks(&preflight).await;
        }
        assert_eq!(runs.load(Relaxed), BURST + 1);
        sleep(PACE).await;
        assert_eq!(checks(&preflight).await[0].target, (BURST + 2).to_string());
    }
}
