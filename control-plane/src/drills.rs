//! The lease of the drill that runs against this cluster. [`client::drill`] explains the protocol.

use crate::cluster::Cluster;
use client::drill::{self, Fault, Heard, LEASE, Lease, Order, Part, Phase, Progress};
use identity::Name;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;
use tonic::Status;
use types::access::{Digest, Holder};
use types::{NodeKey, RegionName};

/// Cheap to clone.
#[derive(Clone)]
pub(crate) struct Drills {
    held: Arc<Mutex<Option<RunningDrill>>>,
    cluster: Cluster,
}

/// The drill whose lease this voter holds, and what hosts report about its faults.
struct RunningDrill {
    by: Holder,
    lease: Lease,
    renewed: Instant,
    /// By fault and host. A fault that is no longer in the lease stays while its host is reverting it.
    heard: BTreeMap<(u64, NodeKey), (Instant, Progress, Fault)>,
}

impl Drills {
    pub(crate) fn new(cluster: Cluster) -> Self {
        Self { held: Arc::default(), cluster }
    }

    /// Only what is recorded needs a leader, so faults can be ended without one.
    pub(crate) async fn hold(&self, caller: &Name, lease: Lease) -> Result<Vec<Heard>, Status> {
        check(&lease)?;
        let (by, voters, name) = (caller.holder(), self.voters(), format!("drill {:08x}", lease.drill));
        let known = admit(&mut self.held.lock(), &by, &lease, &voters)?;
        if known.is_none() && !lease.is_over {
            let text = lease.plan.to_string();
            let file = lease.name.as_ref().map(|file| format!(", name {file:?}")).unwrap_or_default();
            let note = format!(
                "{name}: start {:?}, plan {}{file}",
                lease.plan.title,
                Digest::from_content(text.as_bytes())
            );
            self.record_once(caller, note, Some(&text)).await?;
        }
        for fault in lease.faults.iter().filter(|it| !known.iter().flatten().any(|id| *id == it.id)) {
            let (step, hits) = (&lease.plan.steps[fault.step], drill::list(&fault.hits));
            let lasts = Duration::from_millis(step.lasts_ms);
            let note = format!("{name}: fault {} for {lasts:?}: {} {hits}", fault.id, step.fault);
            self.record_once(caller, note.trim_end().to_owned(), None).await?;
        }
        if let Some(verdict) = lease.verdict.as_ref().filter(|_| lease.is_over) {
            let note =
                format!("{name}: end {:?}: {verdict}", lease.name.as_ref().unwrap_or(&lease.plan.title));
            self.record_once(caller, note, None).await?;
        }
        let mut held = self.held.lock();
        // Another call may have come between.
        let is_same = admit(&mut held, &by, &lease, &voters)?.is_some();
        let heard = held.take().filter(|_| is_same).map(|it| it.heard).unwrap_or_default();
        let told = heard.iter().filter(|(_, (at, progress, _))| at.elapsed() < LEASE || progress.is_final());
        let told = Vec::from_iter(told.map(|((fault, host), (_, progress, _))| Heard {
            fault: *fault,
            host: host.clone(),
            progress: progress.clone(),
        }));
        if is_same || !lease.is_over {
            *held = Some(RunningDrill { by, lease, renewed: Instant::now(), heard });
        }
        Ok(told)
    }

    /// Notes how far a host is, and returns its order.
    pub(crate) fn follow(&self, host: NodeKey, id: u64, progress: Progress) -> Option<Order> {
        let mut order = self.order(&host, id);
        let mut held = self.held.lock();
        let RunningDrill { lease, heard, .. } = held.as_mut()?;
        let wanted = lease.faults.iter().find(|it| it.id == id && it.hits.iter().any(|hit| hit.host == host));
        let key = (id, host);
        let fault = wanted.or_else(|| Some(&heard.get(&key)?.2))?.clone();
        heard.insert(key, (Instant::now(), progress, fault));
        drop(held);
        if let Some(order) = order.as_mut().filter(|it| it.phase == Phase::Prepare) {
            order.peers = self.peers(order);
        }
        order
    }

    /// Without its peers.
    pub(crate) fn order(&self, host: &NodeKey, id: u64) -> Option<Order> {
        let held = self.held.lock();
        let RunningDrill { lease, .. } = held.as_ref().filter(|it| it.is_live())?;
        let fault = lease.faults.iter().find(|it| it.id == id)?;
        let hits = Vec::from_iter(fault.hits.iter().filter(|hit| hit.host == *host).cloned());
        let step = &lease.plan.steps[fault.step];
        (!hits.is_empty()).then(|| Order {
            phase: fault.phase,
            fault: step.fault.clone(),
            lasts_ms: step.lasts_ms,
            is_wide: lease.plan.is_wide,
            hits,
            peers: Vec::new(),
        })
    }

    fn peers(&self, order: &Order) -> Vec<(RegionName, String)> {
        let is_peer = |region: &RegionName| {
            order.hits.iter().any(|hit| matches!(&hit.part, Part::To(it) | Part::From(it) if it == region))
        };
        let (state, mut peers) = (self.cluster.raft.state(), Vec::new());
        for host in state.access().hosts().filter(|host| is_peer(&host.name.region)) {
            let addresses = host.public_address.iter().map(ToString::to_string).chain([host.address.clone()]);
            peers.extend(addresses.map(|address| (host.name.region.clone(), address)));
        }
        peers
    }

    fn voters(&self) -> Vec<NodeKey> {
        let members = self.cluster.raft.members();
        let voters = members.all.iter().filter(|(id, _)| members.is_voter(**id));
        voters.filter_map(|(_, member)| member.full_name().parse().ok()).collect()
    }

    /// The first voter that learns of something has it approved and recorded. The others, and a voter that has
    /// restarted, find that in the audit log.
    async fn record_once(&self, caller: &Name, note: String, approved: Option<&str>) -> Result<(), Status> {
        let (access_control, by) = (&self.cluster.access_control, caller.holder());
        let is_recorded = || {
            let (state, now) = (self.cluster.raft.state(), raft::now());
            let mut recent =
                state.access().audit_after(0).rev().take_while(|it| now < it.unix_ms + DRILL_MAX);
            recent.any(|entry| entry.by == by && entry.what == note)
        };
        if is_recorded() {
            return Ok(());
        }
        access_control.catch_up().await?;
        if is_recorded() {
            return Ok(());
        }
        if let Some(text) = approved {
            access_control.approve_admin(caller, text).await?;
        }
        access_control.record(caller, note).await
    }
}

impl RunningDrill {
    fn is_live(&self) -> bool {
        !self.lease.is_over && self.renewed.elapsed() < LEASE
    }

    /// The faults that hosts say they have.
    fn in_effect(&self) -> impl Iterator<Item = &Fault> {
        let fresh =
            self.heard.values().filter(|(at, progress, _)| at.elapsed() < LEASE && !progress.is_final());
        fresh.map(|(.., fault)| fault)
    }
}

/// Checks that a lease agrees with its own plan.
fn check(Lease { plan, faults, name, verdict, .. }: &Lease) -> Result<(), Status> {
    let is_planned = |fault: &Fault| {
        plan.steps.get(fault.step).is_some_and(|step| fault.hits.is_subset(&step.possible_hits))
    };
    if faults.len() > FAULTS_MAX || !faults.iter().all(is_planned) {
        return Err(Status::failed_precondition("a fault is not in the plan of its drill"));
    }
    // They would let a plan look like another one to the operator who approves it.
    let mut texts =
        plan.steps.iter().flat_map(|step| [&step.fault, &step.when]).chain(&plan.notes).chain(verdict);
    let is_long = name.iter().chain(verdict).chain([&plan.title]).any(|text| text.len() > TITLE_BYTES_MAX);
    if texts.any(|text| text.contains(char::is_control)) || is_long {
        return Err(Status::failed_precondition("the drill has control characters, or too long a title"));
    }
    Ok(())
}

/// Refuses a second drill, and too large a blast radius. Returns the ids of the faults that are known unchanged, or
/// `None` if the drill is new.
fn admit(
    held: &mut Option<RunningDrill>,
    by: &Holder,
    lease: &Lease,
    voters: &[NodeKey],
) -> Result<Option<Vec<u64>>, Status> {
    let is_same =
        |it: &RunningDrill| it.by == *by && it.lease.drill == lease.drill && it.lease.plan == lease.plan;
    held.take_if(|it| !is_same(it) && !it.is_live() && it.in_effect().next().is_none());
    if let Some(other) = held.as_ref().filter(|it| !is_same(it)) {
        return Err(Status::failed_precondition(format!(
            "another drill is running: {:?} of {}; wait for its end",
            other.lease.plan.title, other.by
        )));
    }
    let faults = Vec::from_iter(lease.faults.iter().chain(held.iter().flat_map(RunningDrill::in_effect)));
    if !lease.plan.is_wide {
        let checked = drill::radius(faults.iter().flat_map(|fault| &fault.hits), voters);
        checked
            .map_err(|why| Status::failed_precondition(format!("the blast radius is too large: {why}")))?;
    }
    let Some(held) = held else { return Ok(None) };
    held.heard.retain(|(id, _), (at, ..)| at.elapsed() < LEASE || lease.faults.iter().any(|it| it.id == *id));
    let is_unchanged = |old: &&Fault| {
        lease.faults.iter().all(|it| it.id != old.id || it.step == old.step && it.hits == old.hits)
    };
    Ok(Some(held.lease.faults.iter().filter(is_unchanged).map(|it| it.id).collect()))
}

/// A little more than a drill file allows.
const DRILL_MAX: Duration = Duration::from_secs(5 * 3_600);
/// As many as a drill file has steps.
const FAULTS_MAX: usize = 100;
const TITLE_BYTES_MAX: usize = 1 << 10;

#[cfg(test)]
mod tests {
    use super::*;
    use client::drill::{Hit, Plan, Step};

    fn lease(drill: u32, hosts: &[&str]) -> Lease {
        let hit = |host: &&str| Hit { host: host.parse().unwrap(), part: Part::Engines };
        let possible_hits = ["a/n1", "b/n1"].iter().map(hit).collect();
        let step = Step { fault: "{}".to_owned(), when: "at 1s".to_owned(), lasts_ms: 1, possible_hits };
        let plan = Plan { title: "t".to_owned(), is_wide: false, steps: vec![step], notes: Vec::new() };
        let fault = |(host, id)| Fault { id, step: 0, hits: [hit(host)].into(), phase: Phase::Make };
        Lease { faults: hosts.iter().zip(1..).map(fault).collect(), ..Lease::new(drill, "n", plan) }
    }

    /// With a fault that its host is making.
    fn held() -> (Holder, Option<RunningDrill>) {
        let (by, lease, now): (Holder, _, _) =
            ("operator/ada".parse().unwrap(), lease(1, &["a/n1"]), Instant::now());
        let heard = [((1, "a/n1".parse().unwrap()), (now, Progress::Ready, lease.faults[0].clone()))].into();
        (by.clone(), Some(RunningDrill { by, lease, renewed: now, heard }))
    }

    #[test]
    fn a_fault_must_be_in_the_plan() {
        assert!(check(&lease(1, &["a/n1"])).is_ok());
        assert!(check(&lease(1, &["c/n1"])).is_err());
        assert!(check(&lease(1, &["a/n1"; FAULTS_MAX + 1])).is_err());
    }

    #[tokio::test(start_paused = true)]
    async fn the_radius_includes_faults_that_the_runner_has_dropped() {
        let (by, mut held) = held();
        assert!(admit(&mut None, &by, &lease(1, &["a/n1", "b/n1"]), &[]).is_err());
        assert!(
            admit(&mut held, &by, &lease(1, &["b/n1"]), &[]).unwrap_err().message().contains("blast radius")
        );
        tokio::time::advance(LEASE).await;
        assert_eq!(admit(&mut held, &by, &lease(1, &["b/n1"]), &[]).unwrap(), Some(Vec::new()));
    }

    #[tokio::test(start_paused = true)]
    async fn a_second_drill_waits_until_the_faults_of_the_first_are_reverted() {
        let (by, mut held) = held();
        held.as_mut().unwrap().lease.is_over = true;
        assert!(admit(&mut held, &by, &lease(2, &[]), &[]).unwrap_err().message().contains("another drill"));
        tokio::time::advance(LEASE).await;
        assert_eq!(admit(&mut held, &by, &lease(2, &[]), &[]).unwrap(), None);
    }
}
