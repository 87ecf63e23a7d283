//! What operators do to voters: they swap data directories, replace members, and move the lead.

use super::making::{Bite, Making, counted};
use super::{disks, processes};
use crate::site::instance;
use anyhow::Context;
use chaos::disk::copy;
use client::Operator;
use client::operator::members::{AddMember, Change};
use nix::sys::signal::SIGKILL;
use outbound::probe;
use sandbox::write;
use scenario::fault::Data;
use scenario::target::{Process, Role};
use std::fs;
use std::time::Duration;
use terminal::failure;
use tokio::time::{Instant, sleep};

pub async fn swap_data(it: &Making<'_>, with: Data) -> Bite {
    let voter = one(it)?;
    let (paths, instance) = (it.site.paths(), instance(voter));
    let data = paths.role_data(&instance);
    let (other, own) = (data.with_extension("other"), data.with_extension("own"));
    processes::revive_at_end(it);
    kill(it, [voter]).await?;
    disks::disk_of(it, voter).settle()?;
    copy(&data, &other)?;
    if with == Data::Copy {
        fs::remove_dir_all(&data)?;
        fs::rename(&other, &data)?;
        it.hold().await;
        return counted("copied", 1, ("directory", "directories"));
    }

    // The others must meet the voter again, because they cannot know of a run that they missed.
    let operator = connect(it)?;
    let others = Vec::from_iter(all(it)?.into_iter().filter(|other| other != voter));
    let (away, present) = others.split_at(others.len() / 2);
    start(it, [voter])?;
    eventually(async || {
        let led = operator.status().await.into_iter().flatten().filter(|status| status.leader != 0);
        anyhow::ensure!(led.count() > others.len(), "not all voters follow a leader");
        Ok(())
    })
    .await?;
    sleep(MEETING).await;

    // A smallest majority accepts writes. Then the voter and those that were away are one, without those writes.
    let (site, revived) = (it.site, others.clone());
    it.undo(async move { revived.iter().try_for_each(|other| site.start(other)) });
    kill(it, away).await?;
    it.end.run_until_cancelled(sleep(it.order.lasts.0)).await;
    kill(it, present.iter().chain([voter])).await?;
    disks::disk_of(it, voter).settle()?;
    fs::rename(&data, &own)?;
    fs::rename(&other, &data)?;
    if with == Data::Empty {
        write::empty_voter(&paths, &instance)?;
    }
    start(it, away.iter().chain([voter]))?;
    let (began, admin) = (Instant::now(), it.site.admin(voter)?);
    while !it.site.pids(voter).await?.is_empty() {
        // On a busy host, it takes long to exit.
        let is_ready = probe::get(admin, "/readyz").await.is_ok_and(|(status, _)| status.is_success());
        if it.end.is_cancelled() {
            return Ok(None);
        } else if began.elapsed() > if is_ready { ALONE } else { CHANGED_WITHIN } {
            it.violation.replace(Some("a voter runs with a directory that lacks writes".to_owned()));
            return Ok(Some("the voter accepted the directory".to_owned()));
        }
        sleep(ASK_EVERY).await;
    }
    fs::remove_dir_all(&data)?;
    fs::rename(&own, &data)?;
    Ok(Some("the voter rejected the directory".to_owned()))
}

/// The new member has the same name and address.
pub async fn replace(it: &Making<'_>) -> Bite {
    let (voter, operator, paths) = (one(it)?, connect(it)?, it.site.paths());
    let old = write::voter_id(&paths, &instance(voter))?;
    processes::revive_at_end(it);
    kill(it, [voter]).await?;
    let replaced = async {
        let id = eventually(async || add_in_place_of(&operator, old).await).await?;
        disks::disk_of(it, voter).settle()?;
        write::new_member(&paths, &instance(voter), id)?;
        start(it, [voter])?;
        it.hold().await;
        eventually(async || {
            let members = operator.members().await?.members;
            anyhow::ensure!(members.iter().any(|it| it.id == id && it.votes), "member {id} has no vote");
            anyhow::ensure!(members.iter().all(|it| it.id != old), "member {old} has not left");
            Ok(format!("member {id} replaced member {old}"))
        })
        .await
    };
    let replaced = it.end.run_until_cancelled(replaced).await.transpose();
    Ok(replaced.unwrap_or_else(|error| {
        it.violation.replace(Some(format!("cannot replace a voter: {}", failure::chain(&error).join(": "))));
        Some(format!("killed member {old}"))
    }))
}

async fn add_in_place_of(operator: &Operator, replaces: u64) -> anyhow::Result<u64> {
    let known = operator.members().await?;
    // The response to an earlier attempt was lost.
    if let Some(new) = known.members.iter().find(|it| it.replaces == replaces) {
        return Ok(new.id);
    }
    let old = known.members.into_iter().find(|it| it.id == replaces).context("it is not a member")?;
    let (id, region, name, address) = (known.next_id, old.region, old.name, old.address);
    operator
        .change_members(Change::Add(AddMember { id, region, name, address, stays_learner: false, replaces }))
        .await?;
    Ok(id)
}

pub async fn move_lead(it: &Making<'_>) -> Bite {
    let (voter, operator, mut rng) = (one(it)?, connect(it)?, fastrand::Rng::with_seed(it.order.seed));
    let moved = eventually(async || {
        let members = operator.members().await?.members;
        let others =
            Vec::from_iter(members.into_iter().filter(|it| it.votes && it.region != voter.region.as_str()));
        let Some(next) = rng.choice(others) else { return Ok(None) };
        operator.change_members(Change::Lead(next.id)).await?;
        Ok(Some(format!("moved the lead to {}", next.region)))
    });
    let moved = it.end.run_until_cancelled(moved).await.transpose()?;
    it.hold().await;
    Ok(moved.flatten())
}

fn one<'a>(it: &Making<'a>) -> anyhow::Result<&'a Process> {
    match Vec::from_iter(it.processes())[..] {
        [voter] => Ok(voter),
        _ => anyhow::bail!("its targets must match one voter"),
    }
}

fn all(it: &Making<'_>) -> anyhow::Result<Vec<Process>> {
    let layout = sandbox::kept_layout(&it.site.paths())?;
    let voters = layout.hosts().filter(|host| host.voter.is_some()).map(|host| Process {
        role: Role::ControlPlane,
        host: host.process(sandbox::layout::Role::ControlPlane),
        region: host.region,
    });
    Ok(voters.collect())
}

fn connect(it: &Making<'_>) -> anyhow::Result<Operator> {
    let (dialer, voters) = operator::context::dial(&it.site.context())?;
    Ok(Operator::new(dialer, voters))
}

/// Returns when the sandbox has noticed, since it would not start them again before.
async fn kill(it: &Making<'_>, voters: impl IntoIterator<Item = &Process>) -> anyhow::Result<()> {
    let voters = Vec::from_iter(voters);
    loop {
        let mut pids = Vec::new();
        for voter in &voters {
            pids.extend(it.site.pids(voter).await?);
        }
        if pids.is_empty() {
            return Ok(());
        }
        processes::signal(&pids, SIGKILL);
        sleep(ASK_EVERY).await;
    }
}

fn start<'a>(it: &Making<'_>, voters: impl IntoIterator<Item = &'a Process>) -> anyhow::Result<()> {
    voters.into_iter().try_for_each(|voter| it.site.start(voter))
}

/// Asks until it succeeds. Returns the last error if it does not.
async fn eventually<T>(mut ask: impl AsyncFnMut() -> anyhow::Result<T>) -> anyhow::Result<T> {
    let deadline = Instant::now() + CHANGED_WITHIN;
    loop {
        match ask().await {
            Err(_) if Instant::now() < deadline => sleep(ASK_EVERY).await,
            result => return result,
        }
    }
}

const ASK_EVERY: Duration = Duration::from_millis(100);
/// A few elections, and the time in which a new member receives everything.
const CHANGED_WITHIN: Duration = Duration::from_secs(45);
/// Voters meet every second.
const MEETING: Duration = Duration::from_secs(2);
/// Long enough to elect a leader and to accept writes.
const ALONE: Duration = Duration::from_secs(8);
