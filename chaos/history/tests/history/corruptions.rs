//! Random histories of a correct control plane pass, and one corruption in them is found.

use crate::model::{State, World, apply, select};
use fastrand::Rng;
use history::{Call, Change, Content, History, Operation, Outcome, check};
use proptest::prelude::*;
use std::time::{Duration, Instant};
use types::Monotonic;
use types::intent::{Expect, Revision};

proptest! {
    #[test]
    fn histories_of_a_correct_control_plane_pass(seed: u64, operations in 1..300_usize) {
        let world = World::run(seed, operations);
        let verdict = check(&world.history);
        let first = verdict.contradictions.first().map(|first| first.explain(&world.history));
        prop_assert_eq!(first, None);
        prop_assert!(verdict.lost.is_empty());
        prop_assert_eq!(verdict.applied_unanswered, world.applied_unanswered);
    }

    #[test]
    fn each_corruption_is_found(seed: u64, operations in 20..300_usize, kind in 0..CORRUPTIONS.len()) {
        let mut world = World::run(seed, operations);
        let is_corrupted = CORRUPTIONS[kind](&mut world, &mut Rng::with_seed(seed));
        prop_assume!(is_corrupted);
        prop_assert!(!check(&world.history).contradictions.is_empty());
    }
}

type Corrupt = fn(&mut World, &mut Rng) -> bool;

/// Each changes one thing, and returns false if the history has no place for it.
const CORRUPTIONS: &[Corrupt] =
    &[lose_a_write, answer_from_the_past, drop_a_change, apply_again, reorder_updates, drop_an_update];

/// The write is acknowledged, but no voter has it.
fn lose_a_write(world: &mut World, rng: &mut Rng) -> bool {
    let is_acknowledged =
        |operation: &Operation| matches!(operation.call, Call::Write { outcome: Outcome::Written(_), .. });
    let acknowledged: Vec<_> = world.history.operations.iter().filter(|one| is_acknowledged(one)).collect();
    let Some(lost) = rng.choice(acknowledged) else { return false };
    let Call::Write { changes, .. } = &lost.call else { return false };
    let mark = changes[1].key.clone();
    world.state.remove(&mark);
    for operation in &mut world.history.operations {
        if let Call::Read { resources, .. } = &mut operation.call {
            resources.retain(|seen| seen.key != mark);
        }
    }
    true
}

/// A read answers from a state that was replaced before the read began, under its old revision or the current one.
fn answer_from_the_past(world: &mut World, rng: &mut Rng) -> bool {
    let reads: Vec<usize> = (0..world.history.operations.len())
        .filter(|at| matches!(world.history.operations[*at].call, Call::Read { .. }))
        .collect();
    let Some(read) = rng.choice(reads) else { return false };
    let began = world.history.operations[read].began;
    let known = newest_before(&world.history, began);
    let older: Vec<usize> = (0..world.log.len()).filter(|at| world.log[*at].0 < known).collect();
    let Some(from) = rng.choice(older) else { return false };
    let mut past = State::new();
    world.log[..=from].iter().for_each(|(revision, changes)| apply(&mut past, *revision, changes));
    let Call::Read { selection, position, resources } = &mut world.history.operations[read].call else {
        return false;
    };
    let response = select(&past, selection);
    if rng.bool() {
        position.revision = world.log[from].0;
    } else if response == *resources {
        return false;
    }
    *resources = response;
    true
}

fn newest_before(history: &History, time: Monotonic) -> Revision {
    let acknowledged = history.operations.iter().filter(|operation| operation.ended < time);
    let revisions = acknowledged.filter_map(|operation| match &operation.call {
        Call::Write { outcome: Outcome::Written(position), .. } => Some(position.revision),
        _ => None,
    });
    revisions.max().unwrap_or_default()
}

fn drop_a_change(world: &mut World, rng: &mut Rng) -> bool {
    let updates = world.history.subscribers.iter_mut().flat_map(|subscriber| &mut subscriber.updates);
    let put = updates.filter_map(|update| match &mut update.content {
        Content::Changes { put, .. } if !put.is_empty() => Some(put),
        _ => None,
    });
    let Some(put) = rng.choice(put.collect::<Vec<_>>()) else { return false };
    put.remove(rng.usize(..put.len()));
    true
}

/// A write that was retried takes effect again.
fn apply_again(world: &mut World, rng: &mut Rng) -> bool {
    let puts = world.log.iter().flat_map(|(_, changes)| changes.iter().filter(|change| change.put.is_some()));
    let Some(again) = rng.choice(puts.cloned().collect::<Vec<Change>>()) else { return false };
    world.apply(vec![Change { expect: Expect::Anything, ..again }]);
    world.end();
    true
}

fn reorder_updates(world: &mut World, rng: &mut Rng) -> bool {
    let subscriber = rng.choice(&mut world.history.subscribers).expect("there are subscribers");
    let Some(pairs) = subscriber.updates.len().checked_sub(1).filter(|pairs| *pairs > 0) else {
        return false;
    };
    let at = rng.usize(..pairs);
    subscriber.updates.swap(at, at + 1);
    true
}

/// The next update must not be a snapshot, which would make up for it.
fn drop_an_update(world: &mut World, rng: &mut Rng) -> bool {
    let subscriber = rng.choice(&mut world.history.subscribers).expect("there are subscribers");
    let is_followed = |at: &usize| matches!(subscriber.updates[*at].content, Content::Changes { .. });
    let followed: Vec<usize> = (1..subscriber.updates.len()).filter(is_followed).collect();
    let Some(next) = rng.choice(followed) else { return false };
    subscriber.updates.remove(next - 1);
    true
}

#[test]
fn long_histories_take_seconds() {
    let world = World::run(1, 100_000);
    let began = Instant::now();
    let verdict = check(&world.history);
    assert!(verdict.contradictions.is_empty());
    // A comparison of all pairs would take hours.
    assert!(began.elapsed() < Duration::from_secs(60), "{:?}", began.elapsed());
    eprintln!("100,000 operations took {:?}", began.elapsed());
}
