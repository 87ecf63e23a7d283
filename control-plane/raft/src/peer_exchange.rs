//! Meets the other members: before this voter takes part, and then every second.
//!
//! They tell whether this voter still has the data directory that it last ran with (see [`starts`](crate::starts)), and
//! whether its state is the same as theirs (see [`checksum`](crate::checksum)). If not, this voter stops. A new group
//! is founded only after all voters have met and none of them has data.
//!
//! They also tell who the members are and where (see [`addresses`](crate::addresses)). So a voter that was away is not
//! alone when it comes back, even if all that it knew have been replaced or have moved.

use crate::Inner;
use crate::caller::LocalVoter;
use crate::checksum::Checksum;
use crate::members::Members;
use crate::process::{Boot, superseded};
use crate::replicated::Replicated;
use crate::start::{initialize, is_founding};
use crate::starts::{PROGRESS_EVERY, Start};
use crate::wire::{Vote, stored_membership, stored_membership_to_wire};
use futures_util::future::join_all;
use openraft::async_runtime::watch::WatchReceiver;
use proto::v1;
use std::sync::{Arc, Weak};
use std::time::Duration;
use time::OffsetDateTime;
use tokio::sync::watch;
use tokio::time::Instant;
use tonic::Code;
use tracing::warn;

/// The result of one meeting.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Met {
    /// The other voter does not answer.
    Silent,
    /// It runs the first release, which does not meet others.
    Unaware,
    Accepts {
        has_data: bool,
        is_same: Option<bool>,
    },
}

/// Whether a voter with an empty log may found the group.
#[derive(Debug, PartialEq, Eq)]
enum Founding {
    /// All voters are there, and none has data.
    Now,
    /// Another voter has data, so the leader sends the log.
    Never,
    /// These voters did not answer yet. One of them may have data.
    WaitsFor(Vec<u64>),
}

/// Runs until the voter stops.
pub(crate) async fn meet_others<S: Replicated>(inner: Weak<Inner<S>>, mut stopped: watch::Receiver<bool>) {
    let mut saved = None;
    let mut founding = None;
    let mut warned = Instant::now();
    loop {
        let pause = {
            let Some(inner) = inner.upgrade() else { return };
            if let Err(why) = save_progress(&inner, &mut saved).await {
                inner.local.failure.set(why);
                return;
            }
            let members = inner.members();
            inner.network.keep(&members);
            inner.local.contacts.keep(&members);
            let mut met = match meet_all(&inner, &members).await {
                Ok(met) => met,
                Err(why) => {
                    inner.local.failure.set(why);
                    return;
                }
            };
            // Learners decide nothing.
            met.retain(|(id, _)| members.is_voter(*id));
            let is_leader = inner.standing.borrow().is_leader;
            if let Some(why) = differs(&met, is_leader) {
                inner.local.failure.set(why);
                return;
            }
            if !inner.local.has_met() && is_majority(&met) {
                inner.local.take_part();
                inner.raft.runtime_config().elect(true);
            }
            if founding != Some(false) {
                founding = is_founding(&inner.raft).await.ok();
            }
            if founding == Some(true) && !inner.local.is_joining {
                match may_found(&met) {
                    Founding::Now => {
                        if let Err(error) = initialize(&inner.raft, &members).await {
                            inner.local.failure.set(error.to_string());
                            return;
                        }
                    }
                    Founding::Never => {}
                    Founding::WaitsFor(voters) if warned.elapsed() >= WARN_EVERY => {
                        warned = Instant::now();
                        warn!(
                            group = S::GROUP,
                            ?voters,
                            "this voter has no data; waiting for the others, because one of them may have some"
                        );
                    }
                    Founding::WaitsFor(_) => {}
                }
            }
            let is_settled = inner.local.has_met() && founding == Some(false);
            if is_settled { PROGRESS_EVERY } else { FIRST_EVERY }
        };
        tokio::select! {
            () = tokio::time::sleep(pause) => {}
            _ = stopped.wait_for(|stopped| *stopped) => return,
        }
    }
}

/// Records that the log has changed since the last call.
async fn save_progress<S: Replicated>(
    inner: &Inner<S>,
    saved: &mut Option<(Vote, Option<u64>)>,
) -> Result<(), String> {
    let now = {
        let metrics = inner.raft.metrics();
        let metrics = metrics.borrow_watched();
        (metrics.vote, metrics.last_log_index)
    };
    let has_changed = saved.as_ref().is_some_and(|saved| *saved != now);
    let (local, addresses) = (inner.local.clone(), inner.network.addresses().clone());
    let written = tokio::task::spawn_blocking(move || {
        addresses.save()?;
        local.starts.save(has_changed)
    });
    let written = written.await;
    *saved = Some(now);
    written
        .map_err(|error| error.to_string())?
        .map_err(|error| format!("cannot write to the data directory: {error}"))
}

/// Meets all other members at once. An error is the reason why this voter must stop.
async fn meet_all<S: Replicated>(inner: &Inner<S>, members: &Members) -> Result<Vec<(u64, Met)>, String> {
    let local = &inner.local;
    let starts = local.starts.own();
    let request = v1::MeetRequest {
        starts: starts.iter().copied().map(Into::into).collect(),
        checksum: Some(inner.machine.checksum().into()),
        members: Some(stored_membership_to_wire(&inner.machine.membership())),
        addresses: inner.network.addresses().to_wire(),
    };
    let others = members.all.iter().filter(|(id, _)| **id != local.id);
    let met = join_all(others.map(|(id, member)| async {
        let reply = inner.network.meet(*id, &member.server_name, request.clone(), MEET_MAX).await;
        (*id, reply)
    }));
    let (mut outcomes, mut learned) = (Vec::new(), Vec::new());
    for (voter, reply) in met.await {
        let outcome = match reply {
            Ok(v1::MeetReply { missing: Some(missing), .. }) => {
                return Err(outdated(local, voter, missing, starts.len() == 1));
            }
            Ok(reply) => {
                let theirs: Result<Vec<Start>, _> = reply.starts.into_iter().map(TryInto::try_into).collect();
                learned.extend(theirs.ok().map(|starts| (voter, starts)));
                inner.heard(voter, reply.checksum.as_ref());
                learn_members(local, reply.members.as_ref());
                inner.network.learn_addresses(&reply.addresses);
                let theirs = Checksum::from_wire(reply.checksum.as_ref());
                let is_same = reply.is_same.or_else(|| inner.machine.is_same(&theirs?));
                Met::Accepts { has_data: reply.has_data, is_same }
            }
            Err(status) if status.code() == Code::Unimplemented => Met::Unaware,
            Err(status) => {
                local.handle_refusal(voter, &status);
                Met::Silent
            }
        };
        outcomes.push((voter, outcome));
    }
    learn_starts(local, learned).await?;
    Ok(outcomes)
}

/// Remembers the starts of others before this voter votes with them. One whose directory is older is told when it calls.
async fn learn_starts(local: &Arc<LocalVoter>, learned: Vec<(u64, Vec<Start>)>) -> Result<(), String> {
    let local = local.clone();
    let learn =
        move || learned.iter().try_for_each(|(voter, starts)| local.starts.meet(*voter, starts).map(drop));
    let written = tokio::task::spawn_blocking(learn).await.map_err(|error| error.to_string())?;
    written.map_err(|error| format!("cannot write to the data directory: {error}"))
}

/// Takes over the members that another one has told, if its list is newer.
pub(crate) fn learn_members(local: &LocalVoter, told: Option<&v1::StoredMembership>) {
    // A list that cannot be read comes from a newer release. This voter gets it again with the log.
    if let Ok(told) = stored_membership(told) {
        local.learn(Members::from_stored(&told));
    }
}

/// Why this voter must not run with its directory.
fn outdated(local: &LocalVoter, informant: u64, missing: v1::Start, is_new: bool) -> String {
    let id = local.id;
    let Ok(missing) = Start::try_from(missing) else {
        return format!("voter {informant} rejects the data directory of voter {id}, for an unknown reason");
    };
    if missing.boot > local.boot {
        return superseded(id);
    }
    let state = if is_new { "is new, but the voter has run before" } else { "is older than its last run" };
    format!(
        "the data directory of voter {id} {state}: voter {informant} knows of a run since {} that it lacks. With this \
         directory the voter could undo acknowledged writes, so it does not take part. If the right directory still \
         exists, or a copy taken after that run, use it. Otherwise replace the voter with `rhumb cluster voter replace`",
        time_of(missing.boot)
    )
}

fn time_of(boot: Boot) -> String {
    let seconds = i64::try_from(boot.unix_ms / 1_000).unwrap_or_default();
    OffsetDateTime::from_unix_timestamp(seconds).map_or_else(|_| boot.to_string(), |time| time.to_string())
}

/// Whether this voter and those that accept it are a majority. It cannot take part in anything with fewer.
fn is_majority(met: &[(u64, Met)]) -> bool {
    let accepting = met.iter().filter(|(_, met)| *met != Met::Silent).count();
    2 * (accepting + 1) > met.len() + 1
}

fn may_found(met: &[(u64, Met)]) -> Founding {
    if met.iter().any(|(_, met)| matches!(met, Met::Accepts { has_data: true, .. })) {
        return Founding::Never;
    }
    let silent: Vec<u64> =
        met.iter().filter(|(_, met)| *met == Met::Silent).map(|(voter, _)| *voter).collect();
    if silent.is_empty() { Founding::Now } else { Founding::WaitsFor(silent) }
}

/// Why this voter must stop if its state differs from that of more voters than have the same. With two voters, the
/// leader stays.
fn differs(met: &[(u64, Met)], is_leader: bool) -> Option<String> {
    let with = |wanted| {
        let same =
            move |met: &Met| matches!(met, Met::Accepts { is_same: Some(same), .. } if *same == wanted);
        met.iter().filter(move |(_, met)| same(met)).map(|(voter, _)| voter.to_string())
    };
    let (same, other) = (with(true).count(), with(false).count());
    (other > same + usize::from(is_leader)).then(|| {
        let voters = with(false).collect::<Vec<_>>().join(", ");
        format!(
            "the state of this voter differs from that of voter {voters}. It stops, so that nobody reads from it. Keep \
             its data directory, which may hold writes that the others lack, and replace the voter with \
             `rhumb cluster voter replace`"
        )
    })
}

/// Before this voter takes part. Connections are being opened meanwhile.
const FIRST_EVERY: Duration = Duration::from_millis(50);
/// A round trip around the world, and a sync of a slow disk.
const MEET_MAX: Duration = Duration::from_secs(2);
const WARN_EVERY: Duration = Duration::from_secs(10);

#[cfg(test)]
mod tests {
    use super::*;

    const SAME: Met = Met::Accepts { has_data: true, is_same: Some(true) };
    const OTHER: Met = Met::Accepts { has_data: true, is_same: Some(false) };
    const EMPTY: Met = Met::Accepts { has_data: false, is_same: None };

    fn met(others: &[Met]) -> Vec<(u64, Met)> {
        (2..).zip(others.iter().copied()).collect()
    }

    #[test]
    fn voter_takes_part_once_a_majority_accepts_it() {
        for (others, expected) in [
            (vec![], true),
            (vec![Met::Silent, Met::Silent], false),
            (vec![EMPTY, Met::Silent], true),
            (vec![Met::Unaware, Met::Silent], true),
            (vec![EMPTY, Met::Silent, Met::Silent, Met::Silent], false),
        ] {
            assert_eq!(is_majority(&met(&others)), expected, "{others:?}");
        }
    }

    #[test]
    fn group_is_founded_only_if_nobody_has_data() {
        assert_eq!(may_found(&[]), Founding::Now);
        assert_eq!(may_found(&met(&[EMPTY, Met::Unaware])), Founding::Now);
        assert_eq!(may_found(&met(&[EMPTY, Met::Silent])), Founding::WaitsFor(vec![3]));
        assert_eq!(may_found(&met(&[SAME, Met::Silent])), Founding::Never);
    }

    #[test]
    fn voter_that_differs_from_most_stops() {
        let stops = |others: &[Met], is_leader| differs(&met(others), is_leader).is_some();
        assert!(stops(&[OTHER, OTHER], true));
        assert!(stops(&[OTHER, OTHER], false));
        assert!(!stops(&[OTHER, SAME], false));
        assert!(stops(&[OTHER, Met::Silent], false), "of two, the follower stops");
        assert!(!stops(&[OTHER, Met::Silent], true));
        assert!(!stops(&[SAME, EMPTY], false));
    }
}
