//! How writes change the tables.

use crate::world::{World, delete, deployment, drain, id, key, openai_node, put, server, tenant};
use state::{Command, Head, Record, State, admission, plan};
use types::intent::{
    ClientId, Event, Expect, Incarnation, Limits, Location, OpenAiServer, Reason, Resource, Restore,
    Revision, Write,
};
use types::{ClusterVersion, ServerKey, UnixMs};

fn write(client: u8, sequence: u64, resource: Resource) -> Command {
    let changes = vec![put(Expect::Anything, resource)];
    Command::Write(Write {
        client: ClientId([client; 16]),
        sequence,
        changes,
        expects_shrink: false,
        act: None,
    })
}

#[test]
fn cluster_is_founded_once() {
    let mut world = World::new();
    let again = Command::Found { cluster: "c2".to_owned(), incarnation: Incarnation(8) };
    let before = world.state.clone();
    let (reply, written) = world.apply(again);
    assert_eq!((reply.position, written), (before.position(), None));
    assert_eq!(world.state, before);
    assert_eq!(world.state.cluster(), Some("c1"));
}

#[test]
fn restore_is_confirmed_once_an_operator_says_so() {
    let mut world = World::new();
    let before = world.state.clone();
    let _ = world.apply(Command::ConfirmRestore);
    assert_eq!(world.state, before, "this cluster was not restored");
    let restore = Restore::new(Incarnation(7), None, Revision(1_000));
    let head = Head { restore: Some(restore.clone()), ..before.head() };
    world.state = State::restore(head, before.resources().cloned().map(Record::Resource));
    assert_eq!(world.state.restored(), Some(&restore));
    let (reply, None) = world.apply(Command::ConfirmRestore) else { panic!() };
    assert_eq!(reply.position, before.position(), "no resource has changed");
    assert_eq!(world.state.restored(), Some(&Restore { is_confirmed: true, ..restore }));
}

#[test]
fn revision_is_the_index_of_the_last_applied_write() {
    let mut world = World::new();
    let revision = world.put(vec![tenant("beta")]).unwrap();
    assert_eq!(revision, Revision(world.index));
    world.put(vec![key(9, "nobody")]).unwrap_err();
    assert_eq!(world.state.position().revision, revision, "a refused write makes no revision");
    assert_eq!(world.state.get(&id("tenant/beta")).unwrap().revision, revision);
}

#[test]
fn repeated_write_is_applied_once() {
    let mut world = World::new();
    let (first, Some(_)) = world.apply(write(2, 1, tenant("beta"))) else { panic!() };
    world.delete("tenant/beta").unwrap();
    let before = world.state.clone();
    assert_eq!(world.apply(write(2, 1, tenant("beta"))), (first, None));
    assert_eq!(world.state, before, "the tenant does not come back");
    assert!(world.apply(write(2, 2, tenant("beta"))).1.is_some());
    let (reply, None) = world.apply(write(2, 1, tenant("gamma"))) else { panic!() };
    assert_eq!(reply.faults[0].reason, Reason::OldSequence { last: 2 });
}

#[test]
fn unmet_expectation_refuses_the_write() {
    let mut world = World::new();
    let acme = world.state.get(&id("tenant/acme")).unwrap().revision;
    let stale = Expect::Revision(Revision(acme.0 - 1));
    let cases = [
        (put(Expect::Absent, tenant("acme")), Some(Reason::Exists)),
        (put(Expect::Revision(acme), tenant("beta")), Some(Reason::NotFound)),
        (put(stale, tenant("acme")), Some(Reason::Stale { expected: Revision(acme.0 - 1), actual: acme })),
        (delete(Expect::Anything, "tenant/beta"), Some(Reason::NotFound)),
        (delete(stale, "drain/us-east"), Some(Reason::NotFound)),
        (put(Expect::Absent, tenant("beta")), None),
        (put(Expect::Revision(acme), tenant("acme")), None),
    ];
    for (change, reason) in cases {
        let before = world.state.clone();
        let refused = world.write(vec![change.clone()]).err();
        assert_eq!(refused.as_ref().map(|faults| &faults[0].reason), reason.as_ref(), "{change:?}");
        if refused.is_some() {
            assert_eq!(world.state, before);
        }
    }
}

#[test]
fn what_was_removed_comes_back_only_on_purpose() {
    let mut world = World::new();
    let acme_key = || key(1, "acme");
    let id = acme_key().id();
    let remove = |world: &mut World| world.delete(&id.to_string()).unwrap();
    remove(&mut world);
    world.write(vec![put(Expect::Absent, acme_key())]).expect("clusters of version 1 remember no removals");
    let _ = world.apply(Command::RaiseVersion(ClusterVersion::REMEMBERS_REMOVALS));
    let removed = remove(&mut world);
    for expect in [Expect::Anything, Expect::Absent] {
        let faults = world.write(vec![put(expect, acme_key())]).unwrap_err();
        let [fault] = &faults[..] else { panic!("{faults:?}") };
        assert_eq!(fault.to_string(), format!("{id}: was removed at revision {removed}"));
        assert!(matches!(fault.reason, Reason::Removed { revision, .. } if revision == removed));
    }
    world.write(vec![put(Expect::AbsentOrRemoved, acme_key())]).unwrap();
    assert_eq!(world.state.removal(&id), None);
    let again = world.write(vec![put(Expect::AbsentOrRemoved, acme_key())]).unwrap_err();
    assert_eq!(again[0].reason, Reason::Exists);
    // Only kinds that decide what customers may do are remembered.
    world.delete("deployment/house").unwrap();
    world.put(vec![deployment("house", 1)]).unwrap();
}

#[test]
fn putting_an_equal_resource_changes_nothing() {
    let mut world = World::new();
    let made = world.state.get(&id("tenant/acme")).unwrap().clone();
    let (_, Some(written)) = world.apply(write(3, 1, tenant("acme"))) else { panic!() };
    assert_eq!(written.events, []);
    assert_eq!(world.state.get(&id("tenant/acme")), Some(&made));

    let Resource::Tenant(mut changed) = tenant("acme") else { panic!() };
    changed.limits = Limits { requests_per_minute: Some(5), ..Limits::NONE }.into();
    let (_, Some(written)) = world.apply(write(3, 2, Resource::Tenant(changed))) else { panic!() };
    let [Event::Put(stored)] = &written.events[..] else { panic!("{written:?}") };
    assert_eq!(stored.created_unix_ms, made.created_unix_ms, "an update keeps the creation time");
    assert_eq!(stored.revision, written.revision);
}

#[test]
fn expired_drains_are_deleted() {
    let mut world = World::new();
    world.put(vec![drain("us-east", Some(5_000)), drain("eu-west/n1", None)]).unwrap();
    assert_eq!(plan::lift_drains(&world.state, UnixMs(4_999)), []);
    let lifts = plan::lift_drains(&world.state, UnixMs(5_000));
    assert_eq!(lifts.len(), 1);
    // An operator extended the drain in the meantime.
    world.put(vec![drain("us-east", Some(9_000))]).unwrap();
    assert!(matches!(world.write(lifts).unwrap_err()[0].reason, Reason::Stale { .. }));
    let lifts = plan::lift_drains(&world.state, UnixMs(9_000));
    world.write(lifts).unwrap();
    assert!(world.state.get(&id("drain/us-east")).is_none());
    assert!(world.state.get(&id("drain/eu-west/n1")).is_some());
}

#[test]
fn a_servers_key_needs_version_3_and_survives_a_write_of_what_operators_see() {
    let mut world = World::new();
    let node = |url: &str, key: &ServerKey, slots| {
        let (base_url, key) = (url.parse().unwrap(), Some(key.clone()));
        openai_node(
            "us-east",
            OpenAiServer { location: Location::Url(base_url), key, slots, ..server("us-east", &["house"]) },
        )
    };
    let (key, hidden) = (&"sk-1".parse().unwrap(), &ServerKey::Hidden);
    let first = node("https://a/v1", key, 1);
    let Command::Write(asked) = write(9, 1, first.clone()) else { unreachable!() };
    let _ = world.apply(Command::RaiseVersion(ClusterVersion::CHANGES_MEMBERS));
    assert!(
        admission::check(&world.state, &asked, ClusterVersion::NEWEST)[0]
            .to_string()
            .contains("raise-version")
    );
    let _ = world.apply(Command::RaiseVersion(ClusterVersion::ADAPTS_REQUESTS));
    assert_eq!(admission::check(&world.state, &asked, ClusterVersion::NEWEST), []);

    world.put(vec![first.clone()]).unwrap();
    world.put(vec![node("https://a/v1", hidden, 2)]).unwrap();
    let stored = world.state.get(&first.id()).unwrap();
    assert_eq!(stored.resource, node("https://a/v1", key, 2));
    assert_eq!(stored.redacted().resource, node("https://a/v1", hidden, 2));
    assert!(!format!("{stored:?}").contains("sk-1"));
    for leak in [node("https://b/v1", hidden, 2), node("http://a/v1", key, 2)] {
        assert_eq!(world.put(vec![leak]).unwrap_err()[0].field, "key");
    }
}
