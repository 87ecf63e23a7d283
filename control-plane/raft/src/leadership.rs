//! Who leads the group, as far as this voter can tell, and the heartbeats with which a leader stays one.

use crate::caller::LocalVoter;
use crate::machine::OpenRaft;
use crate::replicated::Replicated;
use crate::wire::TypeConfig;
use crate::{Leading, Raft, Standing};
use openraft::async_runtime::instant::Instant;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::Fatal;
use openraft::{RaftMetrics, ServerState};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tracing::{error, info};

impl<S: Replicated> Raft<S> {
    /// `None` unless this voter leads and a majority has confirmed it.
    pub fn leading(&self) -> Option<Leading> {
        let metrics = self.0.raft.metrics();
        let metrics = metrics.borrow_watched();
        let confirmed = confirmed(&metrics).filter(|_| metrics.running_state.is_ok())?;
        Some(Leading { term: metrics.current_term, confirmed })
    }
}

/// Time since this voter, as the leader, sent the newest message that a majority has answered.
fn confirmed(metrics: &RaftMetrics<TypeConfig>) -> Option<Duration> {
    if metrics.state != ServerState::Leader {
        return None;
    }
    // A single voter has no others that could confirm anything.
    if metrics.membership_config.membership().voter_ids().count() == 1 {
        return Some(Duration::ZERO);
    }
    metrics.last_quorum_acked.map(|acked| acked.elapsed())
}

/// Follows openraft's view of the leader, and reports if openraft stops.
pub(crate) fn watch_standing<S: Replicated>(
    raft: &OpenRaft<S>,
    local: Arc<LocalVoter>,
    mut stopped: watch::Receiver<bool>,
) -> watch::Receiver<Standing> {
    let (standing, follow) = watch::channel(Standing::default());
    let mut metrics = raft.metrics();
    tokio::spawn(send_heartbeats(raft.clone(), follow.clone()));
    tokio::spawn(async move {
        // When this voter began to lead, and in which term.
        let mut leads_since: Option<(u64, std::time::Instant)> = None;
        loop {
            let (running, now) = {
                let metrics = metrics.borrow_watched();
                let is_leader = metrics.state == ServerState::Leader;
                let term = metrics.current_term;
                leads_since = leads_since.filter(|(led, _)| *led == term);
                leads_since =
                    leads_since.or_else(|| Some((term, std::time::Instant::now()))).filter(|_| is_leader);
                // openraft names a leader until it knows of another one. After too long a silence, that leader no
                // longer counts: a follower has not heard from it, or no majority has answered it.
                let silent = if is_leader {
                    // The voters that elected it may have died before they answered anything else.
                    confirmed(&metrics)
                        .or_else(|| leads_since.map(|(_, since)| since.elapsed()))
                        .unwrap_or_default()
                } else {
                    local.leader_contact.elapsed()
                };
                let leader = metrics.current_leader.filter(|_| silent < LEADER_SILENT_MAX);
                let is_leader = is_leader && leader.is_some();
                let standing = Standing { term: metrics.current_term, leader, is_leader };
                (metrics.running_state.clone(), standing)
            };
            if let Err(fatal) = running {
                // openraft has stopped, so the leader that it last named no longer counts.
                standing.send_replace(Standing { leader: None, is_leader: false, ..now });
                let is_meant = *stopped.borrow() && matches!(fatal, Fatal::Stopped);
                if !is_meant {
                    error!(group = S::GROUP, error = %fatal, "openraft stopped unexpectedly");
                    local.failure.set(format!("openraft stopped unexpectedly: {fatal}"));
                }
                return;
            }
            standing.send_if_modified(|before| {
                match now.leader {
                    _ if now.leader == before.leader => {}
                    Some(leader) => info!(group = S::GROUP, term = now.term, leader, "leader known"),
                    None => info!(group = S::GROUP, term = now.term, "no leader known"),
                }
                let is_new = *before != now;
                before.clone_from(&now);
                is_new
            });
            let is_followed = tokio::select! {
                changed = metrics.changed() => changed.is_ok(),
                () = tokio::time::sleep(HEARTBEAT) => true,
                _ = stopped.wait_for(|stopped| *stopped) => false,
            };
            if !is_followed {
                standing.send_replace(Standing { leader: None, is_leader: false, ..now });
                if !*stopped.borrow() {
                    local.failure.set("openraft ended unexpectedly".to_owned());
                }
                return;
            }
        }
    });
    follow
}

/// Replaces openraft's own timer, whose interval is also the deadline for a reply: a majority that is a little slower
/// than that would count as lost.
async fn send_heartbeats<S: Replicated>(raft: OpenRaft<S>, mut standing: watch::Receiver<Standing>) {
    // A leader that reaches others but hears no responses must stop. Otherwise they never elect another one.
    while standing.wait_for(|standing| standing.is_leader).await.is_ok() {
        if raft.trigger().heartbeat().await.is_err() {
            return;
        }
        let _ = tokio::time::timeout(HEARTBEAT, standing.changed()).await;
    }
}

pub(crate) const HEARTBEAT: Duration = Duration::from_millis(450);
/// Three heartbeats and a round trip around the world.
pub(crate) const LEADER_SILENT_MAX: Duration = Duration::from_secs(2);
