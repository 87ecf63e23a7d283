//! Voters keep connections to each other open, because an election across regions cannot wait for handshakes.

use crate::group::{Group, Raft, has_tenant, tenant};
use kit::blocking::eventually;
use std::time::{Duration, Instant};

#[test]
fn election_needs_no_new_connections() {
    let mut group = Group::start(10_000);
    group.voter(1).write_surely(tenant(1, 1, "first"));
    for (sequence, name) in [(2, "second"), (3, "third")] {
        // In the second round, the next leader is lost as soon as the previous one is back.
        until_connected(&group);
        let leader = group.leader();
        group.kill(leader);
        let survivors = group.running();
        let before = connections(&group, &survivors);
        group.voter(survivors[0]).write_surely(tenant(1, sequence, name));
        group.voter(survivors[1]).catch_up();
        assert_eq!(connections(&group, &survivors), before, "the election opened new connections");
        group.restart(leader);
    }
}

#[test]
fn leader_that_receives_no_responses_is_replaced() {
    let group = Group::start_linked(10_000);
    group.voter(1).write_surely(tenant(1, 1, "first"));
    until_connected(&group);
    let leader = group.leader();
    let confirmed = group.voter(leader).raft.leading().unwrap().confirmed;
    assert!(confirmed < Duration::from_secs(1), "two heartbeats: {confirmed:?}");
    let others: Vec<u64> = group.running().into_iter().filter(|id| *id != leader).collect();
    let links = group.links.as_ref().unwrap();
    others.iter().for_each(|other| links.set_open(*other, leader, false));
    let began = Instant::now();
    group.voter(others[0]).write_surely(tenant(1, 2, "second"));
    // The others still hear the leader for 5 to 10 seconds, and replace it 1.75 s later at the earliest.
    assert!(began.elapsed() < Duration::from_secs(6), "{:?}", began.elapsed());
    let standing = group.voter(leader).raft.standing().borrow().clone();
    assert!(!standing.is_leader && standing.leader.is_none(), "{standing:?}");
    assert!(group.voter(leader).write(tenant(2, 1, "lost")).is_err());
    let late = group.voter(leader).raft.leading().map(|leading| leading.confirmed);
    assert!(late.is_none_or(|confirmed| confirmed > Duration::from_secs(2)), "{late:?}");
    assert!(group.voter(group.leader_of(&others)).raft.leading().is_some());

    others.iter().for_each(|other| links.set_open(*other, leader, true));
    group.voter(leader).catch_up();
    assert!(has_tenant(&group.voter(leader).raft.state(), "second"));
    group.voter(leader).write_surely(tenant(1, 3, "third"));
    group.same_state();
}

#[test]
fn replies_that_take_longer_than_the_time_between_heartbeats_count() {
    let group = Group::start_linked(10_000);
    group.voter(1).write_surely(tenant(1, 1, "first"));
    until_connected(&group);
    group.links.as_ref().unwrap().set_round_trip(Duration::from_millis(550));
    // Each read needs an answered heartbeat. A single one could also succeed by the first entry of a new leader.
    eventually("three reads in one term", || {
        let leader = group.voter(group.leader());
        let term = || leader.raft.standing().borrow().term;
        let before = term();
        (0..3).all(|_| leader.run(async |raft: Raft| raft.catch_up().await).is_ok()) && term() == before
    });
    group.voter(group.leader()).write_surely(tenant(1, 2, "second"));
}

/// Waits until all voters are connected to all others, although nobody has called anything.
fn until_connected(group: &Group) {
    eventually("all connections", || {
        let made = connections(group, &[1, 2, 3]);
        made.iter().all(|(_, _, count)| *count >= CONNECTIONS)
    });
}

/// The number of connections from each voter to each other one.
fn connections(group: &Group, ids: &[u64]) -> Vec<(u64, u64, usize)> {
    let pairs = ids.iter().flat_map(|from| ids.iter().map(move |to| (*from, *to)));
    let pairs = pairs.filter(|(from, to)| from != to);
    pairs.map(|(from, to)| (from, to, group.voter(to).connections_of(from))).collect()
}

/// One for votes and heartbeats, one for entries, one for snapshots.
const CONNECTIONS: usize = 3;
