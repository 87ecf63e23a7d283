//! Voters that come back with another disk than the one that they last ran with.

use crate::group::{Group, Raft, Voter, copy_dir, has_tenant, tenant, within};
use kit::blocking::eventually;
use kit::ca::CLUSTER;
use prost::Message;
use proto::v1;
use raft::StartError;
use redb::{ReadableTable, TableDefinition};
use std::path::Path;

/// Writes tenants `from..to` through a running voter.
fn write(group: &Group, tenants: std::ops::Range<u64>) {
    let through = group.running()[0];
    for number in tenants {
        let reply = group.voter(through).write_surely(tenant(1, number, &format!("t{number}")));
        assert_eq!(reply.faults, []);
    }
}

fn replace(data: &Path, by: impl FnOnce(&Path)) {
    std::fs::remove_dir_all(data).unwrap();
    by(data);
}

/// Changes a stored resource, and keeps it readable.
fn change_row(image: &Path, id: &str) {
    const RESOURCES: TableDefinition<'static, &str, &[u8]> = TableDefinition::new("resources");
    let database = redb::Database::open(image).unwrap();
    let transaction = database.begin_write().unwrap();
    {
        let mut table = transaction.open_table(RESOURCES).unwrap();
        let mut stored = v1::Stored::decode(table.get(id).unwrap().unwrap().value()).unwrap();
        stored.created_unix_ms += 1;
        table.insert(id, stored.encode_to_vec().as_slice()).unwrap();
    }
    transaction.commit().unwrap();
}

#[track_caller]
fn reason(voter: &Voter) -> String {
    within(voter, "the end of the voter", voter.raft.failed())
}

#[test]
fn older_copy_takes_no_part_and_nothing_is_lost() {
    let mut group = Group::start(10_000);
    write(&group, 1..5);
    let [returns, away] = [group.follower(), group.leader()];
    group.voter(returns).catch_up();
    let copy = group.data(9);
    group.kill(returns);
    copy_dir(&group.data(returns), &copy);
    group.restart(returns);
    group.voter(returns).catch_up();
    write(&group, 5..10);
    group.voter(returns).catch_up();
    group.kill(returns);
    // The voter that has the last writes is away, so the other two could elect a leader that lacks them.
    group.kill(away);
    replace(&group.data(returns), |data| copy_dir(&copy, data));
    group.restart(returns);
    let why = reason(&group.take(returns));
    assert!(why.contains("is older than its last run"), "{why}");
    group.restart(away);
    write(&group, 10..11);
    for id in group.running() {
        group.voter(id).catch_up();
        let state = group.voter(id).raft.state();
        assert!((1..11).all(|number| has_tenant(&state, &format!("t{number}"))));
    }
}

#[test]
fn empty_disk_takes_no_part_and_the_running_voter_stays() {
    let group = Group::start(10_000);
    write(&group, 1..3);
    let twin = group.follower();
    group.voter(twin).catch_up();
    // A second process with the same id, on a host without data.
    let mut options = group.options(twin);
    options.data = group.data(9);
    raft::create(&options.data, CLUSTER, twin).unwrap();
    let identity = group.identity(&crate::group::name(twin));
    let second = Voter::start(options, "127.0.0.1:0".parse().unwrap(), &identity).unwrap();
    let why = reason(&second);
    assert!(why.contains("is new, but the voter has run before"), "{why}");
    second.kill();
    write(&group, 3..6);
    group.voter(twin).catch_up();
    assert!(has_tenant(&group.voter(twin).raft.state(), "t5"));
}

#[test]
fn two_voters_without_data_wait_for_the_third() {
    let mut group = Group::start(10_000);
    write(&group, 1..3);
    let before = group.same_state();
    (1..=3).for_each(|id| group.kill(id));
    for id in 1..=2 {
        replace(&group.data(id), |data| raft::create(data, CLUSTER, id).unwrap());
        group.restart(id);
    }
    // They could found a group of their own. Instead they learn from the third that they have run before.
    group.restart(3);
    for id in 1..=2 {
        let why = reason(&group.take(id));
        assert!(why.contains("is new, but the voter has run before"), "{why}");
    }
    assert_eq!(*group.voter(3).raft.state(), before);
}

#[test]
fn voter_with_an_empty_log_does_not_start() {
    let mut group = Group::start(10_000);
    write(&group, 1..3);
    group.same_state();
    group.kill(1);
    let log = group.data(1).join("log");
    replace(&log, |log| std::fs::create_dir(log).unwrap());
    for _ in 0..2 {
        let refused = group.try_restart(1).unwrap_err();
        assert!(matches!(refused, StartError::Incomplete { .. }), "{refused}");
    }
}

#[test]
fn voter_whose_state_differs_stops() {
    let mut group = Group::start(10_000);
    write(&group, 1..3);
    let before = group.same_state();
    let odd = group.follower();
    let stopped = group.take(odd);
    stopped.run(async |raft: Raft| raft.stop().await);
    stopped.kill();
    // A row that changes without a command, as by a fault of the disk that its own checks missed.
    change_row(&group.data(odd).join("image.redb"), "tenant/t1");
    group.restart(odd);
    let why = reason(&group.take(odd));
    assert!(why.contains("differs"), "{why}");
    eventually("the others go on", || {
        let others = group.running();
        others.iter().all(|id| *group.voter(*id).raft.state() == before)
    });
}
