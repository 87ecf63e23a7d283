//! Faults of whole processes, and what operators do to them.

use super::End;
use crate::cluster::{Cluster, Voter};
use nix::sys::signal::Signal;

/// Kills voters at the same moment.
pub(super) fn kill(voters: Vec<&Voter>) -> End<'_> {
    voters.iter().for_each(|voter| voter.signal(Signal::SIGKILL));
    voters.iter().for_each(|voter| voter.kill());
    Box::new(move || {
        let are_dead = voters.iter().all(|voter| voter.ended().is_some());
        voters.iter().try_for_each(|voter| voter.start())?;
        Ok(are_dead)
    })
}

/// Pauses voters, as if their hosts hung. Their connections stay open.
pub(super) fn pause(voters: Vec<&Voter>) -> End<'_> {
    voters.iter().for_each(|voter| voter.signal(Signal::SIGSTOP));
    Box::new(move || {
        let are_paused = voters.iter().all(|voter| voter.is_paused());
        voters.iter().for_each(|voter| voter.signal(Signal::SIGCONT));
        Ok(are_paused)
    })
}

/// Restarts the leader in order, as for an upgrade. It hands leadership over first.
pub(super) fn restart<'a>(cluster: &'a Cluster, leader: &'a Voter) -> End<'a> {
    let is_in_order = leader.stop();
    Box::new(move || {
        let has_successor = cluster.leader().is_some_and(|next| next.id() != leader.id());
        leader.start()?;
        Ok(is_in_order && has_successor)
    })
}
