//! One small history, written by hand, and what is found after one thing in it is changed.

use history::{
    Broken, Call, Change, Content, History, Key, Observed, Operation, Outcome, Part, Selection, Subscriber,
    Update, Value, VoterState, check,
};
use std::collections::BTreeMap;
use types::Monotonic;
use types::intent::{Expect, Fault, Incarnation, Position, Reason, Revision};

/// Operations of [`right`], by index.
const PUT_A: usize = 0;
const CHANGE_A: usize = 1;
const READ_A: usize = 2;
const REFUSED: usize = 3;
const UNANSWERED: usize = 4;
const DELETE_A: usize = 5;
const READ_AT_END: usize = 6;
const READ_OTHER: usize = 7;

fn right() -> History {
    let a = || change("a", None, Expect::Revision(Revision(11)));
    let operations = vec![
        write(1, 10, Outcome::Written(at(10)), vec![change("a", Some(1), Expect::Absent)]),
        write(1, 30, Outcome::Written(at(11)), vec![change("a", Some(2), Expect::Revision(Revision(10)))]),
        read(2, 50, 11, Selection::These(vec!["a".into(), "b".into()]), &[("a", 2, 11)]),
        write(
            2,
            70,
            Outcome::Refused(vec![stale("a", 10, 11)]),
            vec![change("a", Some(3), Expect::Revision(Revision(10)))],
        ),
        write(
            3,
            70,
            Outcome::Unknown,
            vec![change("b", Some(4), Expect::Anything), change("c", Some(4), Expect::Anything)],
        ),
        write(1, 90, Outcome::Written(at(14)), vec![a(), change("d", Some(5), Expect::Anything)]),
        read(9, 110, 14, Selection::Everything, END),
        read(9, 130, 14, Selection::Everything, END),
    ];
    let updates = vec![
        update(20, 10, Content::Snapshot(observed(&[("a", 1, 10)]))),
        update(40, 11, Content::Changes { put: observed(&[("a", 2, 11)]), deleted: vec![] }),
        update(95, 12, Content::Changes { put: observed(&[("b", 4, 12), ("c", 4, 12)]), deleted: vec![] }),
        update(99, 14, Content::Changes { put: observed(&[("d", 5, 14)]), deleted: vec!["a".into()] }),
    ];
    let resources = || END.iter().map(|(key, value, _)| ((*key).into(), value.to_string())).collect();
    let voter = |voter, read| VoterState { voter, read, resources: resources() };
    let voters = vec![voter(1, READ_AT_END), voter(2, READ_OTHER)];
    History { operations, subscribers: vec![Subscriber { updates }], voters }
}

const END: &[(&str, Value, u64)] = &[("b", 4, 12), ("c", 4, 12), ("d", 5, 14)];

fn at(revision: u64) -> Position {
    Position { incarnation: Incarnation(1), revision: Revision(revision) }
}

fn change(key: &str, put: Option<Value>, expect: Expect) -> Change {
    Change { key: key.into(), put, expect }
}

/// Each operation takes ten microseconds.
fn operation(client: u32, began: u64, call: Call) -> Operation {
    let [began, ended] = [began, began + 10].map(Monotonic::from_micros);
    Operation { client, began, ended, call }
}

fn write(client: u32, began: u64, outcome: Outcome, changes: Vec<Change>) -> Operation {
    operation(client, began, Call::Write { changes, outcome })
}

fn read(
    client: u32,
    began: u64,
    revision: u64,
    selection: Selection,
    resources: &[(&str, Value, u64)],
) -> Operation {
    let (position, resources) = (at(revision), observed(resources));
    operation(client, began, Call::Read { selection, position, resources })
}

fn observed(resources: &[(&str, Value, u64)]) -> Vec<Observed> {
    let one = |(key, value, revision): &(&str, Value, u64)| Observed {
        key: (*key).into(),
        value: *value,
        revision: Revision(*revision),
    };
    resources.iter().map(one).collect()
}

fn update(time: u64, revision: u64, content: Content) -> Update {
    Update { at: Monotonic::from_micros(time), position: at(revision), content }
}

fn stale(key: &str, expected: u64, actual: u64) -> Fault {
    let (expected, actual) = (Revision(expected), Revision(actual));
    Fault { subject: key.to_owned(), field: String::new(), reason: Reason::Stale { expected, actual } }
}

fn outcome(history: &mut History, write: usize) -> &mut Outcome {
    let Call::Write { outcome, .. } = &mut history.operations[write].call else { panic!("no write") };
    outcome
}

fn response(history: &mut History, read: usize) -> (&mut Position, &mut Vec<Observed>) {
    let Call::Read { position, resources, .. } = &mut history.operations[read].call else {
        panic!("no read")
    };
    (position, resources)
}

fn updates(history: &mut History) -> &mut Vec<Update> {
    &mut history.subscribers[0].updates
}

/// Changes one thing, and returns the first contradiction.
fn after(break_it: impl FnOnce(&mut History)) -> (Broken, Vec<Part>) {
    let mut history = right();
    break_it(&mut history);
    let found = check(&history).contradictions;
    let first = found.first().expect("it was not noticed");
    let text = first.explain(&history);
    assert_eq!(text.lines().count(), 1 + first.between.len(), "{text}");
    (first.broken.clone(), first.between.clone())
}

fn operations<const N: usize>(operations: [usize; N]) -> Vec<Part> {
    operations.map(Part::Operation).to_vec()
}

fn with_update(write: usize, update: usize) -> Vec<Part> {
    vec![Part::Operation(write), Part::Update { subscriber: 0, update }]
}

fn key(key: &str) -> Key {
    key.into()
}

#[test]
fn right_history_passes() {
    let verdict = check(&right());
    assert_eq!(verdict.contradictions, []);
    assert_eq!(verdict.lost, [].into());
    assert_eq!(verdict.applied_unanswered, [UNANSWERED].into());
}

#[test]
fn write_without_response_may_have_no_effect() {
    let mut history = right();
    for read in [READ_AT_END, READ_OTHER] {
        response(&mut history, read).1.retain(|seen| seen.value != 4);
    }
    updates(&mut history).remove(2);
    let verdict = check(&history);
    assert_eq!(verdict.contradictions, []);
    assert_eq!(verdict.applied_unanswered, [].into());
}

#[test]
fn lost_write_is_found_and_counted() {
    let lose = |history: &mut History| {
        for read in [READ_AT_END, READ_OTHER] {
            response(history, read).1.retain(|seen| seen.value != 5);
        }
        updates(history).pop();
    };
    let missing = Broken::Missing { key: key("d"), expected: Some(5), seen: None };
    assert_eq!(after(lose), (missing, operations([DELETE_A, READ_AT_END])));
    let mut history = right();
    lose(&mut history);
    assert_eq!(check(&history).lost, [DELETE_A].into());
}

#[test]
fn partly_applied_write_is_found_with_its_witness() {
    let (broken, between) = after(|history| {
        for read in [READ_AT_END, READ_OTHER] {
            response(history, read).1.retain(|seen| &*seen.key != "c");
        }
        updates(history).truncate(2);
    });
    assert_eq!(broken, Broken::Missing { key: key("c"), expected: Some(4), seen: None });
    assert_eq!(between, operations([UNANSWERED, READ_AT_END]));
}

#[test]
fn stale_read_is_found() {
    let (broken, between) = after(|history| {
        let (position, resources) = response(history, READ_A);
        (*position, *resources) = (at(10), observed(&[("a", 1, 10)]));
    });
    assert_eq!(broken, Broken::Stale { known: Revision(11), revision: Revision(10) });
    assert_eq!(between, operations([CHANGE_A, READ_A]));
}

#[test]
fn old_content_under_a_new_revision_is_found() {
    let (broken, between) = after(|history| *response(history, READ_A).1 = observed(&[("a", 1, 10)]));
    assert_eq!(broken, Broken::Missing { key: key("a"), expected: Some(2), seen: Some(1) });
    assert_eq!(between, operations([CHANGE_A, READ_A]));
}

#[test]
fn value_from_a_later_revision_is_found() {
    let (broken, between) = after(|history| response(history, READ_A).1.extend(observed(&[("b", 4, 12)])));
    assert_eq!(broken, Broken::Early { key: key("b") });
    assert_eq!(between, operations([UNANSWERED, READ_A]));
}

#[test]
fn write_applied_twice_is_found() {
    let (broken, between) = after(|history| {
        for read in [READ_AT_END, READ_OTHER] {
            let (position, resources) = response(history, read);
            *position = at(15);
            resources.iter_mut().filter(|seen| seen.value == 5).for_each(|seen| seen.revision = Revision(15));
        }
    });
    assert_eq!(broken, Broken::AppliedTwice { key: key("d"), first: Revision(14), second: Revision(15) });
    assert_eq!(between, operations([DELETE_A, READ_AT_END]));
}

#[test]
fn reused_revision_is_found() {
    let (broken, between) = after(|history| {
        let other = change("x", Some(9), Expect::Anything);
        history.operations.push(write(4, 70, Outcome::Written(at(11)), vec![other]));
    });
    assert_eq!(broken, Broken::SharedRevision { revision: Revision(11) });
    assert_eq!(between, operations([CHANGE_A, READ_OTHER + 1]));
}

#[test]
fn new_cluster_is_found() {
    let (broken, between) = after(|history| {
        let (position, resources) = response(history, READ_AT_END);
        position.incarnation = Incarnation(2);
        resources.clear();
    });
    assert_eq!((broken, between), (Broken::Refounded, operations([PUT_A, READ_AT_END])));
}

#[test]
fn wrong_refusal_is_found() {
    let (broken, between) =
        after(|history| *outcome(history, REFUSED) = Outcome::Refused(vec![stale("a", 10, 12)]));
    assert!(matches!(broken, Broken::WronglyRefused { .. }), "{broken}");
    assert_eq!(between, operations([CHANGE_A, REFUSED]));
}

#[test]
fn write_that_should_have_been_refused_is_found() {
    let (broken, between) = after(|history| {
        // The values of the two writes are kept apart, so that only the precondition is broken.
        *outcome(history, REFUSED) = Outcome::Written(at(13));
        let gone = change("a", None, Expect::Revision(Revision(13)));
        let Call::Write { changes, .. } = &mut history.operations[DELETE_A].call else { panic!("no write") };
        changes[0] = gone;
    });
    assert!(matches!(broken, Broken::WronglyAccepted { .. }), "{broken}");
    assert_eq!(between, operations([CHANGE_A, REFUSED]));
}

#[test]
fn refused_write_with_an_effect_is_found() {
    let (broken, between) = after(|history| response(history, READ_A).1[0].value = 3);
    assert_eq!(
        (broken, between),
        (Broken::RefusedButApplied { key: key("a") }, operations([REFUSED, READ_A]))
    );
}

#[test]
fn invented_value_is_found() {
    let (broken, between) = after(|history| response(history, READ_A).1[0].value = 77);
    assert_eq!(broken, Broken::NeverWritten { key: key("a"), value: 77 });
    assert_eq!(between, operations([READ_A]));
}

#[test]
fn write_applied_after_the_next_one_of_its_client_is_found() {
    let (broken, between) = after(|history| {
        history.operations[UNANSWERED].client = 1;
        history.operations[UNANSWERED].began = Monotonic::from_micros(25);
    });
    assert_eq!(broken, Broken::OutOfTurn { revision: Revision(12), next: Revision(11) });
    assert_eq!(between, operations([UNANSWERED, READ_AT_END, CHANGE_A]));
}

#[test]
fn dropped_change_is_found() {
    let missing = |key: &str, expected, seen| Broken::Missing { key: key.into(), expected, seen };
    let one_of_two = after(|history| {
        let Content::Changes { put, .. } = &mut updates(history)[2].content else { panic!("a snapshot") };
        put.pop();
    });
    assert_eq!(one_of_two, (missing("c", Some(4), None), with_update(UNANSWERED, 2)));
    let deletion = after(|history| {
        let Content::Changes { deleted, .. } = &mut updates(history)[3].content else { panic!("a snapshot") };
        deleted.clear();
    });
    assert_eq!(deletion, (missing("a", None, Some(2)), with_update(DELETE_A, 3)));
    let whole_update = after(|history| drop(updates(history).remove(1)));
    assert_eq!(whole_update, (missing("a", Some(2), Some(1)), with_update(CHANGE_A, 1)));
}

#[test]
fn reordered_and_repeated_updates_are_found() {
    let (broken, between) = after(|history| updates(history).swap(1, 2));
    assert!(matches!(broken, Broken::Missing { .. } | Broken::NotNewer { .. }), "{broken}");
    assert_eq!(between.len(), 2);
    let (broken, _) = after(|history| {
        let again = updates(history)[1].clone();
        updates(history).insert(2, again);
    });
    assert_eq!(broken, Broken::NotNewer { before: Revision(11), revision: Revision(11) });
    let (broken, between) = after(|history| {
        let Content::Changes { put, .. } = &mut updates(history)[2].content else { panic!("a snapshot") };
        put.extend(observed(&[("a", 2, 11)]));
    });
    assert_eq!(broken, Broken::Repeated { key: key("a"), before: Revision(11) });
    assert_eq!(between, with_update(CHANGE_A, 2));
}

#[test]
fn voters_with_other_fields_are_found() {
    let (broken, between) = after(|history| {
        let resources: &mut BTreeMap<Key, String> = &mut history.voters[1].resources;
        resources.insert("b".into(), "4, created later".to_owned());
    });
    let texts = ["4", "4, created later"].map(|text| Some(text.to_owned()));
    assert_eq!(broken, Broken::VotersDiffer { key: key("b"), voters: [1, 2], texts });
    assert_eq!(between, operations([READ_AT_END, READ_OTHER]));
}
