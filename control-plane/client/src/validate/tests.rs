use super::*;
use types::UnixMs;
use types::intent::{Limits, Resource, Tenant};
use v1::update::Content;

fn tenant(name: &str, revision: u64) -> Stored {
    let limits = Limits { tokens_per_minute: Some(revision), ..Limits::default() };
    let tenant = Tenant { limits: limits.into(), ..Tenant::named(name.parse().unwrap()) };
    Stored { resource: Resource::Tenant(tenant), revision: Revision(revision), created_unix_ms: UnixMs(1) }
}

fn snapshot(revision: u64, tenants: usize) -> Snapshot {
    let position = Position { incarnation: Incarnation(7), revision: Revision(revision) };
    Snapshot::new(position, Revision(0), (0..tenants).map(|at| tenant(&format!("t{at}"), revision)))
}

fn update(prev: u64, revision: u64, content: Content) -> v1::Update {
    v1::Update { incarnation: 7, prev_revision: prev, revision, content: Some(content), ..Default::default() }
}

fn put(name: &str, revision: u64) -> v1::Event {
    v1::Event { event: Some(v1::event::Event::Put((&tenant(name, revision)).into())) }
}

fn delete(id: &str) -> v1::Event {
    v1::Event { event: Some(v1::event::Event::Delete(id.to_owned())) }
}

fn delta(events: Vec<v1::Event>) -> Content {
    Content::Delta(v1::Delta { events, expects_shrink: false })
}

fn part(of: &Snapshot, total: Option<u64>) -> Content {
    let resources = of.resources().map(|stored| stored.as_ref().into()).collect();
    Content::Snapshot(v1::Snapshot { resources, total, ..v1::Snapshot::default() })
}

fn accept(has: Option<&Snapshot>, update: v1::Update) -> Result<Accepted, Refusal> {
    Validator::new(&[Kind::Tenant]).accept(has, update)
}

#[test]
fn only_the_next_update_is_accepted() {
    let has = snapshot(10, 2);
    let gap = |follows| Err(Refusal::Gap { has: Revision(10), follows: Revision(follows) });
    let old = |got| Err(Refusal::NotNewer { has: Revision(10), got: Revision(got) });
    assert!(matches!(
        accept(Some(&has), update(10, 12, delta(vec![put("a", 12)]))),
        Ok(Accepted::Changes(_))
    ));
    assert_eq!(accept(Some(&has), update(11, 12, delta(vec![]))), gap(11));
    assert_eq!(accept(Some(&has), update(9, 12, delta(vec![]))), gap(9));
    assert_eq!(accept(Some(&has), update(10, 10, delta(vec![]))), old(10));
    assert_eq!(accept(Some(&has), update(10, 9, delta(vec![]))), old(9));
    assert_eq!(
        accept(Some(&has), update(10, 10, Content::Bookmark(true))),
        Ok(Accepted::Unchanged(Revision(10)))
    );
    assert_eq!(
        accept(Some(&has), update(10, 15, Content::Bookmark(true))),
        Ok(Accepted::Unchanged(Revision(15)))
    );
    assert_eq!(accept(Some(&has), update(9, 15, Content::Bookmark(true))), gap(9));
    assert_eq!(accept(Some(&has), update(10, 9, Content::Bookmark(true))), old(9));
    assert_eq!(accept(Some(&has), update(0, 9, part(&snapshot(9, 2), Some(2)))), old(9));
    assert_eq!(accept(Some(&has), update(0, 10, part(&has, Some(2)))), Ok(Accepted::Unchanged(Revision(10))));
    assert!(matches!(accept(None, update(0, 9, delta(vec![]))), Err(Refusal::Gap { .. })));
    let foreign = v1::Update { incarnation: 8, ..update(0, 20, part(&snapshot(20, 2), Some(2))) };
    assert!(matches!(accept(Some(&has), foreign.clone()), Err(Refusal::Foreign { .. })));
    assert!(matches!(accept(None, foreign), Ok(Accepted::Snapshot(_))));
}

#[test]
fn restored_cluster_is_followed_once_an_operator_has_confirmed_it() {
    let has = snapshot(10, 20);
    let restored = |restore: Option<v1::Restore>| {
        // It has only half of the resources.
        let Content::Snapshot(part) = part(&snapshot(1_000, 10), Some(10)) else { unreachable!() };
        let content = Content::Snapshot(v1::Snapshot { restore, shrink_revision: 1_000, ..part });
        accept(Some(&has), v1::Update { incarnation: 8, ..update(0, 1_000, content) })
    };
    let restore = v1::Restore { continues: vec![6, 7], revision: 1_000, confirmed: true };
    let Ok(Accepted::Snapshot(new)) = restored(Some(restore.clone())) else { panic!("it is confirmed") };
    assert_eq!((new.position().incarnation, new.count(Kind::Tenant)), (Incarnation(8), 10));
    let from_older_backup = v1::Restore { continues: vec![6], ..restore.clone() };
    assert!(restored(Some(from_older_backup)).is_ok());
    let superseded = v1::Restore { revision: 5, ..restore.clone() };
    for refused in [None, Some(v1::Restore { confirmed: false, ..restore }), Some(superseded)] {
        assert!(matches!(restored(refused), Err(Refusal::Foreign { .. })));
    }
}

#[test]
fn a_snapshot_with_missing_parts_is_rejected() {
    let whole = snapshot(10, 4);
    let half = |from: usize| {
        Snapshot::new(whole.position(), Revision(0), (from..from + 2).map(|at| tenant(&format!("t{at}"), 10)))
    };
    let mut validator = Validator::new(&[Kind::Tenant]);
    let mut send = |content, revision| validator.accept(None, update(0, revision, content));
    assert_eq!(send(part(&half(0), None), 10), Ok(Accepted::Part));
    assert_eq!(send(part(&half(2), Some(4)), 10), Ok(Accepted::Snapshot(whole.clone())));
    // Each of these also shows that a rejected snapshot leaves nothing behind for the next one.
    assert_eq!(send(part(&half(0), Some(4)), 10), Err(Refusal::Incomplete { total: 4, came: 2 }));
    assert_eq!(send(part(&half(0), None), 10), Ok(Accepted::Part));
    assert_eq!(send(part(&half(2), Some(4)), 11), Err(Refusal::Torn));
    assert_eq!(send(part(&half(0), None), 10), Ok(Accepted::Part));
    assert_eq!(send(Content::Bookmark(true), 10), Err(Refusal::Torn));
    assert_eq!(send(part(&half(0), None), 10), Ok(Accepted::Part));
    assert!(matches!(send(part(&half(0), Some(4)), 10), Err(Refusal::Twice { .. })));
    let empty = part(&snapshot(10, 0), None);
    let endless = (0..).find_map(|_| send(empty.clone(), 10).err());
    assert_eq!(endless, Some(Refusal::TooLarge));
    assert_eq!(send(part(&snapshot(10, 0), Some(0)), 10), Ok(Accepted::Snapshot(snapshot(10, 0))));
}

#[test]
fn unchanged_resources_are_shared_with_the_old_snapshot() {
    let has = snapshot(10, 4);
    let content = part(
        &Snapshot::new(has.position(), Revision(0), (1..5).map(|at| tenant(&format!("t{at}"), 10))),
        Some(4),
    );
    let Ok(Accepted::Snapshot(new)) = accept(Some(&has), update(0, 20, content)) else { panic!() };
    let is_same =
        |stored: &&Arc<Stored>| has.get(&stored.resource.id()).is_some_and(|had| Arc::ptr_eq(had, stored));
    assert_eq!((new.resources().filter(is_same).count(), new.resources().count()), (3, 4));
}

#[test]
fn a_large_loss_is_rejected_unless_expected() {
    let has = snapshot(10, 10);
    let loss = |of| (0..of).map(|at| delete(&format!("tenant/t{at}"))).collect::<Vec<_>>();
    let shrink = Err(Refusal::Shrink { kind: Kind::Tenant, lost: 4, of: 10 });
    assert!(accept(Some(&has), update(10, 11, delta(loss(3)))).is_ok());
    assert_eq!(accept(Some(&has), update(10, 11, delta(loss(4)))), shrink);
    let expected = v1::Delta { events: loss(4), expects_shrink: true };
    assert!(accept(Some(&has), update(10, 11, Content::Delta(expected))).is_ok());
    assert!(
        accept(Some(&snapshot(10, 9)), update(10, 11, delta(loss(9)))).is_ok(),
        "the loss of a few is never large"
    );

    let snapshot = |shrink_revision| {
        let Content::Snapshot(part) = part(&snapshot(20, 6), Some(6)) else { unreachable!() };
        update(0, 20, Content::Snapshot(v1::Snapshot { shrink_revision, ..part }))
    };
    assert_eq!(accept(Some(&has), snapshot(0)), shrink);
    assert_eq!(accept(Some(&has), snapshot(10)), shrink, "that write is already in the current snapshot");
    assert!(accept(Some(&has), snapshot(11)).is_ok());
}

#[test]
fn a_large_loss_is_accepted_if_writes_have_deleted_as_many() {
    let after = |kind: &str, count| {
        let Content::Snapshot(part) = part(&snapshot(20, 6), Some(6)) else { unreachable!() };
        let deleted = vec![v1::Deleted { kind: kind.to_owned(), count }];
        accept(Some(&snapshot(10, 10)), update(0, 20, Content::Snapshot(v1::Snapshot { deleted, ..part })))
            .is_ok()
    };
    assert_eq!([after("tenant", 4), after("tenant", 3), after("key", 4)], [true, false, false]);
}

#[test]
fn other_kinds_and_malformed_events_are_rejected() {
    let has = snapshot(10, 2);
    let send = |event| accept(Some(&has), update(10, 11, delta(vec![event])));
    assert!(matches!(send(delete("key/aaaaaaaaaaaaaaaa")), Err(Refusal::NotAsked { .. })));
    assert!(matches!(send(delete("boss/acme")), Err(Refusal::Bad(_))));
    assert!(matches!(send(v1::Event { event: None }), Err(Refusal::Bad(_))));
    assert!(matches!(
        accept(Some(&has), v1::Update { content: None, ..update(10, 11, delta(vec![])) }),
        Err(Refusal::Bad(_))
    ));
    let twice = delta(vec![put("t0", 11), delete("tenant/t0")]);
    assert!(matches!(accept(Some(&has), update(10, 11, twice)), Err(Refusal::Twice { .. })));
    let Ok(Accepted::Changes(changes)) = send(delete("tenant/unknown")) else {
        panic!("deletions of unknown resources are allowed")
    };
    assert_eq!(changes.events, []);
}

#[test]
fn undo_restores_the_previous_snapshot() {
    let mut snapshot = snapshot(10, 3);
    let before = snapshot.clone();
    let events = vec![put("t0", 11), delete("tenant/t1"), put("new", 11)];
    let content = Content::Delta(v1::Delta { events, expects_shrink: true });
    let Ok(Accepted::Changes(changes)) = accept(Some(&snapshot), update(10, 11, content)) else { panic!() };
    let undo = snapshot.apply(&changes);
    assert_eq!(snapshot.resources().count(), 3);
    assert_eq!((snapshot.position.revision, snapshot.shrink_revision), (Revision(11), Revision(11)));
    assert_ne!(snapshot, before);
    snapshot.undo(undo);
    assert_eq!(snapshot, before);
}

/// After crashes, a process starts with a part of its newest rights.
#[test]
fn a_partial_snapshot_is_replaced_by_a_whole_one_that_is_not_older() {
    let has = Snapshot { is_partial: true, ..snapshot(10, 2) };
    let old = Err(Refusal::NotNewer { has: Revision(10), got: Revision(9) });
    assert_eq!(accept(Some(&has), update(0, 9, part(&snapshot(9, 3), Some(3)))), old);
    assert!(matches!(accept(Some(&has), update(10, 11, delta(vec![]))), Err(Refusal::Gap { .. })));
    let whole = snapshot(10, 3);
    assert_eq!(accept(Some(&has), update(0, 10, part(&whole, Some(3)))), Ok(Accepted::Snapshot(whole)));
}
