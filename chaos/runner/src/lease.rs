//! The runner's end of the protocol in [`client::drill`]: keeps the lease at all voters, and has hosts make its faults.

use client::drill::{Fault, Hit, LEASE, Lease, Phase, Plan, Progress, Voter};
use client::operator::processes::Process;
use client::{Operator, OperatorError};
use futures_util::future::join_all;
use scenario::Verdict;
use scenario::observation::Outcome;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use terminal::say;
use tokio::sync::{Mutex, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;
use types::NodeKey;

pub struct Holder {
    lease: watch::Sender<Lease>,
    voters: Vec<Voter>,
    board: watch::Sender<Board>,
    renewing: JoinSet<()>,
    /// Faults are added one by one, so that each is checked with those before it.
    adding: Mutex<()>,
}

/// The entries of a drill in the audit log of a sandbox. Its faults need no permits, so nothing renews its lease.
pub struct Trace {
    lease: Lease,
    voters: Vec<Voter>,
}

/// What the voters have said.
#[derive(Default)]
struct Board {
    heard: BTreeMap<(u64, NodeKey), (Instant, Progress)>,
    renewed: BTreeMap<usize, Instant>,
}

/// A fault in the lease. It is taken out when this is dropped.
pub struct Permit<'a> {
    holder: &'a Holder,
    id: u64,
    hosts: BTreeSet<NodeKey>,
}

impl Holder {
    /// Waits for the approval, if the drill needs one.
    pub async fn take(operator: &Operator, name: &str, plan: Plan) -> anyhow::Result<Self> {
        let (voters, lease) = (voters(operator), Lease::new(fastrand::u32(..), name, plan));
        let mut is_told = false;
        while let Err(error) = hold_at_any(&voters, &lease).await {
            let Some(operator::Error::AwaitsApproval { id }) = error.downcast_ref() else {
                return Err(error);
            };
            if !std::mem::replace(&mut is_told, true) {
                say!(
                    "waiting for a second operator to run `rhumb access approval give {id}`; Ctrl-C gives up"
                );
            }
            sleep(IDLE_RENEWAL).await;
        }
        // The first voter may have restarted, and not know of another drill yet.
        let held = join_all(voters.iter().map(|voter| timeout(LEASE, hold_at_any([voter], &lease)))).await;
        let failed = Vec::from_iter(
            held.into_iter().filter_map(|it| it.unwrap_or_else(|late| Err(late.into())).err()),
        );
        if 2 * failed.len() >= voters.len()
            && let Some(error) = failed.into_iter().next()
        {
            return Err(error.context("no majority of the voters accepts the drill"));
        }
        let (lease, board) = (watch::Sender::new(lease), watch::Sender::default());
        let renew =
            |(number, voter): (_, &Voter)| renew(number, voter.clone(), lease.subscribe(), board.clone());
        let renewing = voters.iter().enumerate().map(renew).collect();
        Ok(Self { lease, voters, board, renewing, adding: Mutex::default() })
    }

    /// Has a fault checked, and recorded in the audit log.
    pub async fn permit(&self, step: usize, hits: BTreeSet<Hit>) -> anyhow::Result<Permit<'_>> {
        let (_alone, id) = (self.adding.lock().await, fastrand::u64(1..1 << 48));
        let hosts = hits.iter().map(|hit| hit.host.clone()).collect();
        let (fault, mut wanted) =
            (Fault { id, step, hits, phase: Phase::Prepare }, self.lease.borrow().clone());
        wanted.faults.push(fault.clone());
        // An earlier fault may have hit some voters.
        let mut voters = Vec::from_iter(self.voters.iter().enumerate());
        voters.sort_by_cached_key(|(number, _)| {
            std::cmp::Reverse(self.board.borrow().renewed.get(number).copied())
        });
        // A voter may not have heard yet that the fault before this one is reverted.
        let deadline = Instant::now() + 2 * LEASE;
        while let Err(error) = hold_at_any(voters.iter().map(|(_, voter)| *voter), &wanted).await {
            if Instant::now() > deadline {
                return Err(error);
            }
            sleep(4 * LOOK_EVERY).await;
        }
        self.lease.send_modify(|lease| lease.faults.push(fault));
        Ok(Permit { holder: self, id, hosts })
    }

    pub async fn give_back(mut self, verdict: Verdict) {
        self.renewing.shutdown().await;
        let lease = self.lease.borrow().clone();
        record_end(&self.voters, lease.clone(), verdict).await;
        let over = Lease { is_over: true, ..lease };
        // Otherwise it expires.
        join_all(self.voters.iter().map(|voter| timeout(IDLE_RENEWAL, voter.hold(&over)))).await;
    }
}

impl Trace {
    /// `None` if the voters do not record it, which keeps no drill in a sandbox from running.
    pub async fn begin(operator: &Operator, name: &str, title: &str) -> Option<Self> {
        let plan = Plan { title: title.to_owned(), is_wide: true, steps: Vec::new(), notes: Vec::new() };
        let (voters, lease) = (voters(operator), Lease::new(fastrand::u32(..), name, plan));
        record(&voters, &lease, "start").await.then_some(Self { lease, voters })
    }

    pub async fn end(self, verdict: Verdict) {
        record_end(&self.voters, self.lease, verdict).await;
    }
}

impl Permit<'_> {
    /// Returns when all hosts have accepted the fault. `running` has the processes through which they are reached.
    pub async fn prepare(&self, running: &watch::Receiver<Vec<Process>>) -> anyhow::Result<()> {
        let (began, mut woken) = (Instant::now(), None::<Instant>);
        loop {
            let mut waiting = Vec::new();
            for host in &self.hosts {
                match self.heard(host) {
                    Some((_, Progress::Ready)) => {}
                    Some((_, Progress::Failed(why))) => anyhow::bail!("{host} refuses: {why}"),
                    _ => waiting.push(host),
                }
            }
            let Some(late) = waiting.first() else { return Ok(()) };
            anyhow::ensure!(
                began.elapsed() < READY_WITHIN,
                "{late} does not accept it in time; see `systemctl status rhumb-drill.path 'rhumb-fault@*'` there"
            );
            sleep(LOOK_EVERY).await;
            // A voter may not have the fault yet, a process may be hit by another, and a request may replace this one.
            if woken.is_none_or(|at| at.elapsed() > WAKE_EVERY) {
                let silent = |it: &&Process| waiting.contains(&&it.host) && self.heard(&it.host).is_none();
                let asked = Vec::from_iter(running.borrow().iter().filter(silent).cloned());
                let id = self.id;
                asked.into_iter().for_each(|it| drop(tokio::spawn(async move { it.fault(id).await })));
                woken = Some(Instant::now());
            }
        }
    }

    /// Returns when all hosts have reverted the fault, or are silent. Fails if one could not make it.
    pub async fn carry_out(&self, lasts: Duration, abort: &CancellationToken) -> anyhow::Result<Outcome> {
        // Hosts cannot report while such a fault has hit all voters.
        let is_wide = self.holder.lease.borrow().plan.is_wide;
        let audible = Instant::now() + if is_wide { lasts } else { Duration::ZERO };
        let (mut all, mut failure, mut open) = (Vec::new(), None, self.hosts.clone());
        while !open.is_empty() {
            let is_ended = abort.is_cancelled() || failure.is_some();
            self.enter(if is_ended { Phase::Revert } else { Phase::Make });
            sleep(LOOK_EVERY).await;
            open.retain(|host| {
                let left = |why: &str| Outcome { not_reverted: Some(why.to_owned()), ..Outcome::default() };
                let outcome = match self.heard(host) {
                    Some((_, Progress::Reverted(json))) => {
                        serde_json::from_str(&json).unwrap_or_else(|_| left("its report is malformed"))
                    }
                    Some((_, Progress::Failed(why))) => {
                        failure.get_or_insert(anyhow::anyhow!("{host}: {why}"));
                        Outcome::default()
                    }
                    Some((at, _)) if at.max(audible).elapsed() < SILENCE_MAX => return true,
                    _ => {
                        left("it no longer reports; unless the host is down, systemd has reverted the fault")
                    }
                };
                all.push((host.clone(), outcome));
                false
            });
        }
        let joined = |field: fn(&Outcome) -> &Option<String>| {
            let texts = Vec::from_iter(
                all.iter().filter_map(|(host, it)| Some(format!("{host}: {}", field(it).as_ref()?))),
            );
            (!texts.is_empty()).then(|| texts.join("; "))
        };
        let outcome = Outcome {
            bite: joined(|it| &it.bite),
            violation: None,
            not_reverted: joined(|it| &it.not_reverted),
        };
        failure.filter(|_| outcome.not_reverted.is_none()).map_or(Ok(outcome), Err)
    }

    fn heard(&self, host: &NodeKey) -> Option<(Instant, Progress)> {
        self.holder.board.borrow().heard.get(&(self.id, host.clone())).cloned()
    }

    fn enter(&self, phase: Phase) {
        self.holder.lease.send_if_modified(|lease| {
            lease
                .faults
                .iter_mut()
                .any(|it| it.id == self.id && std::mem::replace(&mut it.phase, phase) != phase)
        });
    }
}

impl Drop for Permit<'_> {
    fn drop(&mut self) {
        self.holder.lease.send_modify(|lease| lease.faults.retain(|it| it.id != self.id));
    }
}

fn voters(operator: &Operator) -> Vec<Voter> {
    let mut addresses = operator.voters().now().to_vec();
    // If two runners compete, the one that gets the first voter gets all.
    addresses.sort_by(|a, b| a.server_name.cmp(&b.server_name));
    addresses.iter().map(|it| Voter::new(operator.dialer(), it)).collect()
}

async fn record_end(voters: &[Voter], lease: Lease, verdict: Verdict) {
    record(voters, &Lease { is_over: true, verdict: Some(verdict.to_string()), ..lease }, "end").await;
}

/// Only one voter is told, or the audit log would get an entry from each.
async fn record(voters: &[Voter], lease: &Lease, what: &str) -> bool {
    let held = timeout(LEASE, hold_at_any(voters, lease)).await.unwrap_or_else(|late| Err(late.into()));
    held.inspect_err(|why| say!("note: the {what} of the drill is not in the audit log: {why}")).is_ok()
}

/// The first voter that responds decides.
async fn hold_at_any<'a>(voters: impl IntoIterator<Item = &'a Voter>, lease: &Lease) -> anyhow::Result<()> {
    let mut last = anyhow::anyhow!("the context has no voter");
    for voter in voters {
        last = match voter.hold(lease).await {
            Ok(_) => return Ok(()),
            Err(OperatorError::NoVoter(status)) if status.code() == tonic::Code::Unimplemented => {
                anyhow::bail!("a voter is too old for drills; upgrade all of them")
            }
            Err(silent @ OperatorError::NoVoter(_)) => operator::Error::from(silent).into(),
            Err(refused) => return Err(operator::Error::from(refused).into()),
        };
    }
    Err(last)
}

async fn renew(number: usize, voter: Voter, mut wanted: watch::Receiver<Lease>, board: watch::Sender<Board>) {
    loop {
        let lease = wanted.borrow_and_update().clone();
        // If no voter renews it, the hosts revert their faults and say why.
        if let Ok(Ok(told)) = timeout(LEASE, voter.hold(&lease)).await {
            board.send_modify(|Board { heard, renewed }| {
                renewed.insert(number, Instant::now());
                for it in told {
                    let (at, known) =
                        heard.entry((it.fault, it.host)).or_insert((Instant::now(), Progress::Asking));
                    *at = Instant::now();
                    // Another voter may have had newer progress.
                    if !known.is_final() && it.progress != Progress::Asking {
                        *known = it.progress;
                    }
                }
            });
        }
        let _ =
            timeout(if lease.faults.is_empty() { IDLE_RENEWAL } else { 2 * LOOK_EVERY }, wanted.changed())
                .await;
    }
}

const LOOK_EVERY: Duration = Duration::from_millis(50);
const IDLE_RENEWAL: Duration = Duration::from_secs(1);
const WAKE_EVERY: Duration = Duration::from_secs(1);
/// A role that an earlier fault has killed must start, and find a voter.
const READY_WITHIN: Duration = Duration::from_secs(30);
/// By then the host's lease has expired, or its watchdog.
const SILENCE_MAX: Duration = Duration::from_secs(15);
