//! Voters that fail and return.

use crate::group::{Group, Raft, has_tenant, tenant, within};
use kit::blocking::eventually;
use raft::{Channels, StartError};
use std::path::Path;
use std::time::Duration;

#[test]
fn writes_survive_the_loss_of_a_voter_and_a_full_restart() {
    let mut group = Group::start(10_000);
    let mut sequence = 0;
    let mut make = |group: &Group, through: u64, name: &str| {
        sequence += 1;
        let decided = group.voter(through).write_surely(tenant(1, sequence, name));
        assert_eq!(decided.faults, []);
        decided.position
    };
    let first = make(&group, 1, "first");
    assert_ne!(first.incarnation.0, 0);
    for victim in 1..=3 {
        // The voter is lost right after it acknowledged a write, and the others have the write.
        make(&group, victim, &format!("before-{victim}"));
        group.kill(victim);
        let survivors = group.running();
        make(&group, survivors[0], &format!("without-{victim}"));
        for id in survivors {
            group.voter(id).catch_up();
            for name in ["first".to_owned(), format!("before-{victim}"), format!("without-{victim}")] {
                assert!(has_tenant(&group.voter(id).raft.state(), &name), "{name} at {id}");
            }
        }
        group.restart(victim);
        group.voter(victim).catch_up();
        assert!(has_tenant(&group.voter(victim).raft.state(), &format!("without-{victim}")));
    }
    let before = group.same_state();
    (1..=3).for_each(|id| group.kill(id));
    (1..=3).for_each(|id| group.restart(id));
    group.voter(2).catch_up();
    assert_eq!(group.same_state(), before);
    let after = make(&group, 3, "after");
    assert_eq!(after.incarnation, first.incarnation);
    assert!(after.revision > before.position().revision);
}

#[test]
fn leader_knows_which_voter_is_silent_and_behind() {
    let mut group = Group::start(10_000);
    group.voter(1).write_surely(tenant(1, 1, "before"));
    let victim = group.follower();
    group.kill(victim);
    let healthy = group.running();
    group.voter(healthy[0]).write_surely(tenant(1, 2, "after"));
    let of = |group: &Group, through: u64, id: u64| {
        let health = group.voter(through).raft.health();
        health.into_iter().find(|voter| voter.id == id).unwrap()
    };
    eventually("only the dead voter is silent and behind", || {
        let leader = group.leader();
        let dead = of(&group, leader, victim);
        let others = healthy.iter().map(|id| of(&group, leader, *id)).collect::<Vec<_>>();
        let is_missed = dead.silent > Duration::from_secs(3) && dead.logged < others[0].logged;
        let are_well = others.iter().all(|voter| voter.silent < Duration::from_secs(2))
            && others[0].logged == others[1].logged;
        is_missed && are_well
    });
    group.restart(victim);
    eventually("it is back", || {
        let leader = group.leader();
        let [returned, own] = [victim, leader].map(|id| of(&group, leader, id));
        returned.silent < Duration::from_secs(2) && returned.logged == own.logged
    });
    let leader = group.leader();
    assert_eq!(of(&group, group.follower(), leader).logged, None, "only the leader knows the logs of others");
}

#[test]
fn repeated_write_is_applied_once() {
    let mut group = Group::start(10_000);
    let write = tenant(7, 1, "once");
    let first = group.voter(1).write_surely(write.clone());
    for id in 1..=3 {
        assert_eq!(group.voter(id).write_surely(write.clone()), first);
    }
    let leader = group.leader();
    group.kill(leader);
    for id in group.running() {
        assert_eq!(group.voter(id).write_surely(write.clone()), first);
    }
    // The same change by another client is a different write, and fails because the tenant exists.
    let other = group.voter(group.running()[0]).write_surely(tenant(8, 1, "once"));
    assert_eq!(other.faults.len(), 1);
}

#[test]
fn acknowledged_write_is_readable_at_every_voter() {
    let group = Group::start(10_000);
    for sequence in 1..=50 {
        let name = format!("t{sequence}");
        let (writer, reader) = (1 + sequence % 3, 1 + (sequence + 1) % 3);
        group.voter(writer).write_surely(tenant(1, sequence, &name));
        group.voter(reader).catch_up();
        assert!(has_tenant(&group.voter(reader).raft.state(), &name), "{name} at {reader}");
    }
}

#[test]
fn stopping_leader_hands_over() {
    let group = Group::start(10_000);
    let leader = group.leader();
    group.voter(leader).write_surely(tenant(1, 1, "first"));
    for id in group.running() {
        group.voter(id).catch_up();
        group.voter(id).raft.disable_election_timeout();
    }
    group.voter(leader).run(async |raft: Raft| raft.stop().await);
    let successor = eventually("another leader", || {
        let id = group.running().into_iter().find(|id| *id != leader)?;
        let standing = group.voter(id).raft.standing().borrow().clone();
        standing.leader.filter(|id| *id != leader)
    });
    group.voter(successor).write_surely(tenant(1, 2, "second"));
    assert!(group.voter(leader).write(tenant(1, 3, "third")).is_err());
}

#[test]
fn damaged_voter_does_not_start_and_the_others_continue() {
    let mut group = Group::start(10_000);
    group.voter(1).write_surely(tenant(1, 1, "first"));
    let victim = group.follower();
    group.kill(victim);
    let path = first_file(&group.data(victim).join("log"));
    let good = std::fs::read(&path).unwrap();
    let mut bad = good.clone();
    bad[good.len() / 2] ^= 0x08;
    std::fs::write(&path, &bad).unwrap();
    let Err(StartError::Damaged { damage, repair }) = group.try_restart(victim) else { panic!("it started") };
    assert_eq!(damage.file, path);
    assert!(damage.offset <= good.len() as u64 / 2);
    assert!(repair.contains("restore the data directory"), "{repair}");
    let other = group.running()[0];
    group.voter(other).write_surely(tenant(1, 2, "second"));
    std::fs::write(&path, &good).unwrap();
    group.restart(victim);
    group.voter(victim).catch_up();
    assert!(has_tenant(&group.voter(victim).raft.state(), "second"));
}

#[test]
fn lost_image_is_rebuilt_but_a_lost_log_is_not() {
    let mut group = Group::start(10_000);
    for sequence in 1..=5 {
        group.voter(1).write_surely(tenant(1, sequence, &format!("t{sequence}")));
    }
    let before = group.same_state();
    group.kill(3);
    let image = group.data(3).join("image.redb");
    std::fs::write(&image, b"not an image").unwrap();
    let Err(StartError::Damaged { damage, repair }) = group.try_restart(3) else { panic!("it started") };
    assert_eq!(damage.file, image);
    assert!(repair.contains("delete the file"), "{repair}");
    std::fs::remove_file(&image).unwrap();
    group.restart(3);
    group.voter(3).catch_up();
    assert_eq!(group.same_state(), before);
    group.kill(3);
    std::fs::remove_dir_all(group.data(3).join("log")).unwrap();
    assert!(matches!(group.try_restart(3), Err(StartError::Incomplete { .. })));
}

#[test]
fn directory_serves_one_process_and_one_voter() {
    let mut group = Group::start(10_000);
    let voter = group.voter(1);
    let twice = within(voter, "a reply", async {
        Raft::start(&group.options(1), &Channels::open(&group.options(1))).await
    });
    assert!(matches!(twice, Err(StartError::InUse { .. })));
    group.kill(1);
    std::fs::remove_dir_all(group.data(1)).unwrap();
    let Err(error) = group.try_restart(1) else { panic!("it started with an empty directory") };
    assert!(matches!(error, StartError::NotCreated { .. }));
    assert!(error.to_string().contains("restore the directory"), "{error}");
    raft::create(&group.data(1), "c1", 2).unwrap();
    assert!(matches!(group.try_restart(1), Err(StartError::OtherVoter { id: 2, .. })));
}

fn first_file(dir: &Path) -> std::path::PathBuf {
    let files = std::fs::read_dir(dir).unwrap().map(|file| file.unwrap().path());
    files.filter(|path| path.extension().is_some_and(|end| end == "wal")).min().unwrap()
}
