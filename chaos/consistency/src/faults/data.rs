//! Faults of operators who replace a voter's data directory.

use super::End;
use crate::cluster::{CLUSTER, Cluster, Voter, wait};
use chaos::disk::copy;
use std::time::Duration;

/// What a directory is replaced by, if it has less in it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Replacement {
    /// A copy from before the last writes.
    Older,
    /// A new directory.
    Empty,
}

/// Replaces the directory by a copy that was made after the voter last ran. A voter without its directory asks for
/// exactly that, so nothing may be lost.
pub(super) fn restore(voter: &Voter) -> anyhow::Result<End<'_>> {
    voter.kill();
    voter.disk().settle()?;
    let (data, copied) = (voter.data(), voter.data().with_extension("copy"));
    copy(&data, &copied)?;
    std::fs::remove_dir_all(&data)?;
    std::fs::rename(&copied, &data)?;
    Ok(Box::new(move || {
        voter.start()?;
        Ok(true)
    }))
}

/// Replaces the directory by one that lacks the last writes, when nobody is there who could correct the voter.
///
/// While the fault lasts, a smallest majority accepts writes, and this voter belongs to it. Then only this voter and those
/// that were away come back, which are a majority too. A voter that refuses to start gets its own directory back.
pub(super) fn lose<'a>(cluster: &'a Cluster, voter: &'a Voter, by: Replacement) -> anyhow::Result<End<'a>> {
    let data = voter.data();
    let (other, own) = (data.with_extension("other"), data.with_extension("own"));
    voter.kill();
    voter.disk().settle()?;
    match by {
        Replacement::Older => copy(&data, &other)?,
        Replacement::Empty => control_plane::create(&other, CLUSTER, voter.member())?,
    }
    // The others must know of this run, because they cannot know of one that they missed.
    voter.start()?;
    cluster.wait_until_ready(READY_MAX)?;
    std::thread::sleep(MEETING);
    let others: Vec<&Voter> = cluster.voters().iter().filter(|other| other.id() != voter.id()).collect();
    let (away, present) = others.split_at(others.len() / 2);
    let (away, present) = (away.to_vec(), present.to_vec());
    away.iter().for_each(|other| other.kill());
    Ok(Box::new(move || {
        voter.kill();
        voter.disk().settle()?;
        present.iter().for_each(|other| other.kill());
        std::fs::rename(&data, &own)?;
        std::fs::rename(&other, &data)?;
        away.iter().chain([&voter]).try_for_each(|voter| voter.start())?;
        wait(ALONE, || voter.ended());
        if voter.ended().is_some() {
            std::fs::remove_dir_all(&data)?;
            std::fs::rename(&own, &data)?;
        } else {
            std::fs::remove_dir_all(&own)?;
        }
        cluster.voters().iter().try_for_each(Voter::start)?;
        Ok(true)
    }))
}

const READY_MAX: Duration = Duration::from_secs(45);
/// Voters meet every second.
const MEETING: Duration = Duration::from_secs(2);
/// Long enough to elect a leader and to accept writes.
const ALONE: Duration = Duration::from_secs(8);
