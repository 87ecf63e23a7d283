//! Members of a group change and move while it works.

use crate::group::{Group, Raft, has_tenant, name, tenant};
use kit::blocking::eventually;
use raft::{Joins, Member, MemberChange, Members, NotChanged};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

/// Has the leaders of both groups take all steps that they take by themselves, until these are the only members and all
/// of them vote.
fn complete(group: &Group, voters: &[u64]) {
    let wanted = BTreeSet::from_iter(voters.iter().copied());
    eventually("both groups have these voters", || {
        let has_caught_up = |lag: Option<u64>| lag.is_some_and(|lag| lag < 1_000);
        let mut are_done = [false; 2];
        for voter in group.running().into_iter().map(|id| group.voter(id)) {
            let (intent, metering) = (voter.raft.members(), voter.metering.members());
            if voter.raft.standing().borrow().is_leader {
                let next = intent.next_step(|id| has_caught_up(voter.raft.lag(id)));
                if let Some(change) = &next {
                    let _ = voter.run(async |raft: Raft| raft.change_members(&intent, change).await);
                }
                are_done[0] = next.is_none() && is_settled(&intent, &wanted);
            }
            if voter.metering.standing().borrow().is_leader {
                let next = metering.step_toward(&intent, |id| has_caught_up(voter.metering.lag(id)));
                if let Some(change) = &next {
                    let _ = voter.run(async |_| voter.metering.change_members(&metering, change).await);
                }
                are_done[1] = next.is_none() && is_settled(&metering, &wanted);
            }
        }
        are_done == [true; 2]
    });
}

fn is_settled(members: &Members, voters: &BTreeSet<u64>) -> bool {
    !members.is_changing() && members.voters() == *voters && members.all.len() == voters.len()
}

/// Changes the list of intent, as an operator asks the leader.
fn change(group: &Group, change: &MemberChange) {
    eventually("the change", || {
        let leader = group.voter(group.leader());
        let members = leader.raft.members();
        leader.run(async |raft: Raft| raft.change_members(&members, change).await)
    });
}

fn add(group: &mut Group, joins: Joins) -> u64 {
    let id = group.voter(group.leader()).raft.next_id();
    let config = group.prepare_joining(id);
    let member = Member { region: config.region, server_name: config.server_name, joins };
    change(group, &MemberChange::Add { id, member });
    group.restart(id);
    id
}

#[test]
fn lost_voter_is_replaced_while_writes_go_on() {
    let mut group = Group::start(1_000);
    group.voter(1).write_surely(tenant(1, 1, "first"));
    let lost = group.follower();
    group.kill(lost);
    let is_over = Arc::new(AtomicBool::new(false));
    let writer = group.voter(group.leader());
    let writing = writer.spawn({
        let (raft, is_over) = (writer.raft.clone(), is_over.clone());
        async move {
            let (mut written, mut longest) = (0, Duration::ZERO);
            while !is_over.load(Ordering::Relaxed) {
                let (began, next) = (Instant::now(), written + 1);
                while raft.write(tenant(7, next, &format!("t{next}"))).await.is_err() {}
                (written, longest) = (next, longest.max(began.elapsed()));
            }
            (written, longest)
        }
    });

    let new = add(&mut group, Joins::InPlaceOf(lost));
    assert!(new > 3);
    let voters: Vec<u64> = group.running();
    complete(&group, &voters);
    is_over.store(true, Ordering::Relaxed);
    let (written, longest) = group.voter(voters[0]).run(async |_| writing.await.unwrap());
    assert!(longest < Duration::from_secs(3), "writes stopped for {longest:?}");
    group.voter(new).catch_up();
    assert!(has_tenant(&group.voter(new).raft.state(), &format!("t{written}")));

    // The group survives another loss now, and the lost voter cannot come back.
    let second = *voters.iter().find(|id| ![new, group.leader()].contains(id)).unwrap();
    group.kill(second);
    group.voter(new).write_surely(tenant(1, 2, "second"));
    group.restart(lost);
    let returned = group.take(lost);
    eventually("the lost voter learns that it has left", || *returned.raft.has_left().borrow());
    returned.kill();
}

#[test]
fn leader_leaves_and_learners_stay_learners() {
    let mut group = Group::start(10_000);
    group.voter(1).write_surely(tenant(1, 1, "first"));
    let learner = add(&mut group, Joins::AsLearner);
    eventually("the learner has the data", || has_tenant(&group.voter(learner).raft.state(), "first"));
    let leader = group.leader();
    let members = group.voter(leader).raft.members();
    assert_eq!(members.next_step(|_| true), None, "it waits for an operator");
    assert!(!members.is_voter(learner));
    let removal = MemberChange::Remove(leader);
    let refused = group.voter(leader).run(async |raft: Raft| raft.change_members(&members, &removal).await);
    assert!(matches!(refused, Err(NotChanged::HandsOver)), "{refused:?}");
    change(&group, &removal);
    group.kill(leader);
    let next = group.voter(group.leader());
    let refused = next.run(async |raft: Raft| raft.change_members(&members, &removal).await);
    assert!(matches!(refused, Err(NotChanged::Outdated)), "{refused:?}");
    change(&group, &MemberChange::Promote { id: learner, instead_of: None });
    complete(&group, &group.running());
    assert_eq!(group.running().len(), 3);
}

#[test]
fn moved_voter_is_found_without_changed_configurations() {
    let mut group = Group::start(10_000);
    group.voter(1).write_surely(tenant(1, 1, "first"));
    let moved = group.follower();
    group.kill(moved);
    let others = group.running();
    let address = group.move_to_free_port(moved);
    let at = group.voters.iter().position(|voter| voter.id == moved).unwrap();
    // Only its own file says where it is now.
    group.voters[at].address = address.into();
    group.restart(moved);
    group.voter(others[0]).write_surely(tenant(1, 2, "second"));
    group.voter(moved).catch_up();
    assert!(has_tenant(&group.voter(moved).raft.state(), "second"));
    for id in others {
        eventually("all know its address", || group.voter(id).raft.address(moved) == Some(address.into()));
    }
    assert!(group.voter(moved).connections_of(group.leader()) > 0, "{}", name(moved));
}

#[test]
fn a_voter_that_has_just_answered_does_not_work_unless_it_stores_entries() {
    let group = Group::start_linked(1_000);
    let working = |id| group.voter(id).run(async |raft: Raft| raft.working_voters().await);
    eventually("all voters work", || working(group.leader()).len() == 3);
    let (leader, behind) = (group.leader(), group.follower());
    for from in group.running().into_iter().filter(|id| *id != behind) {
        group.links.as_ref().unwrap().set_open(from, behind, false);
    }
    group.voter(leader).write_surely(tenant(1, 1, "first"));
    assert!(!working(leader).contains(&behind));
}
