//! The groups of intent and usage run in the same voters without affecting each other.

use crate::group::{Group, has_tenant, tenant};
use kit::blocking::eventually;
use metering::{Command, Question, Reply};
use types::roll_up::{LogId, Mode, RollUp, RolledUp, Sums, UsageLine};
use types::{KeyId, ModelVersion};

fn roll_up(sequence: u64) -> Command {
    let line = UsageLine {
        mode: Mode::Online,
        user: None,
        tenant: "acme".parse().unwrap(),
        key: KeyId::from_random([1; 10]),
        model: "m".parse().unwrap(),
        version: ModelVersion::from_digest([1; 32]),
        region: "us-east".parse().unwrap(),
        hour: 490_000,
        sums: Sums { requests: 1, ..Sums::default() },
    };
    let (log, edge) = (LogId([1; 16]), "us-east/e1".parse().unwrap());
    Command::RollUp(RollUp { log, edge, first: sequence, last: sequence, lines: vec![line] })
}

/// Repeats a roll-up until there is a reply. Only one of the attempts may count.
fn count(group: &Group, through: u64, sequence: u64) {
    let voter = group.voter(through);
    let reply = eventually("a roll-up counted", || {
        voter.run(async |_| voter.metering.write(roll_up(sequence)).await).ok()
    });
    let (applied, repeated) = (RolledUp::Applied { last: sequence }, RolledUp::Repeated { last: sequence });
    assert!([applied, repeated].map(Reply::RolledUp).contains(&reply), "{reply:?}");
}

fn leader_of_metering(group: &Group, not: Option<u64>) -> u64 {
    eventually("a leader of metering", || {
        let voters = group.running().into_iter().filter(|id| Some(*id) != not).map(|id| group.voter(id));
        let leaders: Vec<_> = voters.map(|voter| voter.metering.standing().borrow().leader).collect();
        let first = leaders[0].filter(|first| Some(*first) != not)?;
        leaders.iter().all(|leader| *leader == Some(first)).then_some(first)
    })
}

#[test]
fn groups_have_independent_leaders() {
    let mut group = Group::start(20);
    group.voter(1).write_surely(tenant(1, 1, "first"));
    count(&group, 1, 1);
    let (intent, metering) = (group.leader(), leader_of_metering(&group, None));
    let standing = |group: &Group, id: u64| group.voter(id).raft.standing().borrow().clone();
    let before = standing(&group, intent);
    // Only its voter for usage stops, and hands leadership to another one.
    let voter = group.voter(metering);
    voter.run(async |_| voter.metering.stop().await);
    let next = leader_of_metering(&group, Some(metering));
    assert_ne!(next, metering);
    let others: Vec<u64> = group.running().into_iter().filter(|id| *id != metering).collect();
    for sequence in 2..=60 {
        group.voter(others[sequence as usize % 2]).write_surely(tenant(1, sequence, &format!("t{sequence}")));
        count(&group, others[(sequence as usize + 1) % 2], sequence);
    }
    assert_eq!(standing(&group, intent), before, "the group of intent is not affected");
    assert!(group.voter(next).metering.leading().is_some());
    assert!(group.voter(metering).metering.leading().is_none());
    assert!(has_tenant(&group.same_state(), "t60"));
    // After a restart it catches up, by a snapshot if necessary, and the states of the groups stay separate.
    group.kill(metering);
    group.restart(metering);
    let everywhere = eventually("the same ledger everywhere", || {
        let ledgers: Vec<_> =
            group.running().into_iter().map(|id| group.voter(id).metering.state().clone()).collect();
        (ledgers.len() == 3 && ledgers.windows(2).all(|pair| pair[0] == pair[1])).then(|| ledgers[0].clone())
    });
    let question = Question { hours: 0..u32::MAX, ..Question::default() };
    assert_eq!(everywhere.snapshot(None).usage(&question).unwrap().totals.requests, 60);
    let count_snapshots = |path: &str| std::fs::read_dir(group.data(next).join(path)).unwrap().count();
    assert!(count_snapshots("snapshots") > 0 && count_snapshots("metering/snapshots") > 0);
}
