//! One run: clients work while faults come and go, and then the history is checked.

use crate::cluster::Cluster;
use crate::faults::requirements::possible;
use crate::faults::{Fault, Kind};
use crate::load::Load;
use crate::summary::{Summary, longest_wait};
use anyhow::Context;
use history::{History, VoterState, check};
use identity::Role;
use std::path::PathBuf;
use std::time::{Duration, Instant};

#[derive(Debug, Clone)]
pub struct Plan {
    /// The `rhumb` to test.
    pub program: PathBuf,
    pub voters: u64,
    /// How long faults are drawn. Start and end take half a minute more.
    pub lasts: Duration,
    pub seed: u64,
    pub faults: Vec<Kind>,
}

/// Runs a whole drill. Fails if the control plane does not recover from a fault; broken promises are in the summary.
pub fn run(plan: &Plan) -> anyhow::Result<Summary> {
    let possible = possible(&plan.faults);
    possible.remarks.iter().for_each(|remark| eprintln!("{remark}"));
    let mut cluster = Cluster::start(&plan.program, plan.voters, possible.equipment)?;
    let ran = run_on(&cluster, &Plan { faults: possible.kinds, ..plan.clone() });
    if !ran.as_ref().is_ok_and(Summary::is_good) {
        eprintln!("logs, data and the history are kept in {}", cluster.keep().display());
    }
    ran
}

/// The history goes to a file in the cluster's folder, for a look if the folder is kept.
fn run_on(cluster: &Cluster, plan: &Plan) -> anyhow::Result<Summary> {
    let load = Load::start(cluster, &cluster.addresses(), plan.seed, plan.lasts)?;
    let mut summary = Summary::new(plan);
    until_writes_continue(cluster, &load)?;
    let began = Instant::now();
    for fault in Fault::draw(&plan.faults, plan.seed) {
        if began.elapsed() + fault.after + fault.lasts > plan.lasts {
            break;
        }
        std::thread::sleep(fault.after);
        let active = fault.begin(cluster, load.record())?;
        let hit = active.hit().clone();
        std::thread::sleep(fault.lasts);
        let has_bitten = active.end().with_context(|| format!("cannot end {}", fault.kind))?;
        summary.count(fault.kind, &hit, has_bitten);
        eprintln!("{:6.1} s  {} {hit}", began.elapsed().as_secs_f64(), fault.kind);
        cluster.wait_until_ready(RECOVERY_MAX).with_context(|| format!("after {}", fault.kind))?;
        until_writes_continue(cluster, &load).with_context(|| format!("after {}", fault.kind))?;
    }
    std::thread::sleep(plan.lasts.saturating_sub(began.elapsed()));
    let history = finish(cluster, &load)?;
    std::fs::write(cluster.home().join("history"), history.describe())?;
    let verdict = check(&history);
    summary.longest_wait = longest_wait(&history);
    summary.restarts = cluster.restarts();
    summary.add(&history, &verdict);
    Ok(summary)
}

fn until_writes_continue(cluster: &Cluster, load: &Load) -> anyhow::Result<()> {
    let before = load.record().acknowledged();
    let accepted = || (load.record().acknowledged() > before).then_some(());
    let continues = cluster.wait_for(RECOVERY_MAX, accepted)?;
    continues.with_context(|| format!("no write was accepted for {} s", RECOVERY_MAX.as_secs()))
}

/// Reads everything from each voter, waits until every subscriber has received it, and ends all clients.
pub fn finish(cluster: &Cluster, load: &Load) -> anyhow::Result<History> {
    load.stop();
    let dialer = cluster.dialer(Role::Operator)?;
    let mut voters = Vec::new();
    for voter in cluster.voters() {
        let read = || load.read_all(dialer.clone(), voter.address()).ok();
        let read = cluster.wait_for(RECOVERY_MAX, read)?;
        let read = read.with_context(|| format!("{voter} answers no reads: {}", voter.last_words()))?;
        voters.push(VoterState { voter: voter.id(), read: read.operation, resources: read.texts });
    }
    let newest = cluster.voters().iter().filter_map(|voter| Some(voter.standing()?.revision)).max();
    let newest = newest.context("no voter answers")?;
    let behind = || load.record().subscribers().iter().position(|revision| revision.0 < newest);
    let received = cluster.wait_for(RECOVERY_MAX, || behind().is_none().then_some(()))?;
    received.with_context(|| {
        let (subscriber, has) = (behind().unwrap_or_default(), load.record().subscribers());
        let has = has.get(subscriber).copied().unwrap_or_default();
        format!("subscriber {subscriber} stays at revision {has}, although {newest} is the newest")
    })?;
    load.unsubscribe();
    let (operations, subscribers) = load.record().take();
    Ok(History { operations, subscribers, voters })
}

/// Several elections, and the longest wait of a subscriber for a silent voter.
const RECOVERY_MAX: Duration = Duration::from_secs(45);
