//! Changes of the voters, with the requests of `rhumb member`.

use super::End;
use crate::cluster::{Cluster, Voter};
use anyhow::{Context, bail};
use client::operator::members::{AddMember, Change};
use std::time::Duration;

/// A voter loses its disk, and a new member takes its place under the same name and address.
pub(super) fn replace<'a>(cluster: &'a Cluster, voter: &'a Voter) -> anyhow::Result<End<'a>> {
    voter.kill();
    let operating = cluster.operate()?;
    let old = voter.member();
    let id = operating.eventually(CHANGE_MAX, async |operator| {
        let members = operator.members().await?;
        // The answer to an earlier attempt was lost.
        if let Some(new) = members.members.iter().find(|member| member.replaces == old) {
            return Ok(new.id);
        }
        let new = AddMember {
            id: members.next_id,
            region: voter.region().to_string(),
            name: Cluster::NAME.to_owned(),
            address: voter.address().address.to_string(),
            stays_learner: false,
            replaces: old,
        };
        operator.change_members(Change::Add(new)).await?;
        Ok(members.next_id)
    });
    let id = id.with_context(|| format!("cannot replace {voter}"))?;
    let others = cluster.voters().iter().filter(|other| other.id() != voter.id());
    voter.start_as(id, others)?;
    Ok(Box::new(move || {
        let replaced = operating.eventually(CHANGE_MAX, async |operator| {
            let members = operator.members().await?.members;
            let has_vote = members.iter().any(|member| member.id == id && member.votes);
            if !has_vote || members.iter().any(|member| member.id == old) {
                bail!("member {id} has not taken the place of {old}");
            }
            Ok(true)
        });
        replaced.with_context(|| voter.last_words())
    }))
}

/// Moves leadership to another voter.
pub(super) fn lead<'a>(cluster: &'a Cluster, leader: &Voter) -> anyhow::Result<End<'a>> {
    let others = cluster.voters().iter().filter(|voter| voter.id() != leader.id() && voter.is_ready());
    let next = others.last().context("no other voter could lead")?;
    // An election may come first; then this fault has no effect.
    let moved = cluster.operate()?.once(async |operator| {
        operator.change_members(Change::Lead(next.member())).await.map_err(Into::into)
    });
    Ok(Box::new(move || Ok(moved.is_ok())))
}

/// A few elections, and the time in which a new member receives everything.
const CHANGE_MAX: Duration = Duration::from_secs(45);
