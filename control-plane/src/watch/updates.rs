//! Makes the updates for one subscriber: a full snapshot, or the changes since its last revision. Pure.

use super::interest::Interest;
use crate::parts::{PART_BYTES_MAX, PART_RESOURCES_MAX};
use prost::Message;
use proto::v1;
use state::{State, Written};
use std::collections::BTreeMap;
use std::sync::Arc;
use types::intent::{Event, Kind, Position, ResourceId, Revision, Stored};

/// All resources that a subscriber receives, at one position.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Snapshot {
    pub(crate) position: Position,
    pub(crate) shrink_revision: Revision,
    pub(crate) deleted: Vec<v1::Deleted>,
    /// If an operator has confirmed it.
    pub(crate) restore: Option<v1::Restore>,
    pub(crate) resources: Vec<Arc<Stored>>,
}

/// Some consecutive changes, merged into one update.
#[derive(Debug, PartialEq)]
pub(crate) struct Update {
    /// How many changes it includes; at least one.
    pub(crate) covers: usize,
    pub(crate) revision: Revision,
    /// None if the subscriber receives none of them.
    pub(crate) delta: Option<v1::Delta>,
}

/// None before the cluster has a state.
pub(crate) fn snapshot(state: &State, interest: &Interest) -> Option<Snapshot> {
    state.cluster()?;
    let selected = interest.kinds.iter().flat_map(|kind| state.by_kind(*kind));
    let (shown, hidden): (Vec<_>, Vec<_>) = selected.partition(|stored| interest.includes(&stored.resource));
    // An older snapshot may still have all deployments that operators have since moved to other regions. Their removal
    // is expected.
    let moved = hidden.iter().filter(|stored| stored.resource.kind() == Kind::Deployment);
    let moved = moved.map(|stored| stored.revision).max().unwrap_or_default();
    Some(Snapshot {
        position: state.position(),
        shrink_revision: state.head().shrink_revision.max(moved),
        deleted: state
            .head()
            .losses
            .iter()
            .map(|(kind, loss)| v1::Deleted { kind: kind.as_str().to_owned(), count: loss.lost })
            .collect(),
        restore: state.restored().filter(|restore| restore.is_confirmed).map(Into::into),
        resources: shown.into_iter().map(|stored| interest.shown(stored)).collect(),
    })
}

/// Merges as many changes as fit into one update. A change is never split.
pub(crate) fn next(changes: &[Arc<Written>], interest: &Interest) -> Option<Update> {
    let mut update = Update { covers: 0, revision: Revision::default(), delta: None };
    let mut events: BTreeMap<ResourceId, v1::Event> = BTreeMap::new();
    let (mut bytes, mut deletions, mut expects_shrink) = (0, 0, false);
    for changed in changes {
        let visible: Vec<Event> = changed.events.iter().filter_map(|event| interest.filter(event)).collect();
        let deleted = visible.iter().filter(|event| matches!(event, Event::Delete(_))).count();
        let wire: Vec<_> = visible.iter().map(|event| (event.id(), to_wire(event))).collect();
        let size: usize = wire.iter().map(|(_, event)| event.encoded_len()).sum();
        let is_too_much = events.len() + wire.len() > PART_RESOURCES_MAX
            || bytes + size > PART_BYTES_MAX
            || deletions + deleted > MERGED_DELETIONS_MAX;
        if !events.is_empty() && !wire.is_empty() && is_too_much {
            break;
        }
        update.covers += 1;
        update.revision = changed.revision;
        if !wire.is_empty() {
            expects_shrink |= changed.expects_shrink;
        }
        (bytes, deletions) = (bytes + size, deletions + deleted);
        events.extend(wire);
    }
    if update.covers == 0 {
        return None;
    }
    // The state compares losses with all resources of a kind. One region may rightly lose most of its share.
    expects_shrink |= interest.region.is_some() && deletions > MERGED_DELETIONS_MAX;
    if !events.is_empty() {
        update.delta = Some(v1::Delta { events: events.into_values().collect(), expects_shrink });
    }
    Some(update)
}

fn to_wire(event: &Event) -> v1::Event {
    let event = match event {
        Event::Put(stored) => v1::event::Event::Put(stored.as_ref().into()),
        Event::Delete(id) => v1::event::Event::Delete(id.to_string()),
    };
    v1::Event { event: Some(event) }
}

/// So few deletions never count as a large loss. Without this bound, several harmless writes could merge into an update
/// that the subscriber must reject.
const MERGED_DELETIONS_MAX: usize = 3;

#[cfg(test)]
mod tests {
    use super::*;
    use state::{Command, Session, Stamped};
    use std::collections::BTreeSet;
    use types::UnixMs;
    use types::intent::{
        Change, ClientId, Deployment, Expect, Incarnation, Limits, Model, Operation, Placement, Region,
        Resource, Tenant, Version, Write, is_large_loss,
    };

    fn interest(kinds: &[Kind], region: Option<&str>) -> Interest {
        Interest {
            kinds: kinds.iter().copied().collect(),
            region: region.map(|name| name.parse().unwrap()),
            reader: types::access::Role::Operator,
            newest_version: types::ClusterVersion::NEWEST,
        }
    }

    fn tenant(name: &str, limit: u64) -> Resource {
        let limits = Limits { requests_per_minute: Some(limit), ..Limits::default() };
        Resource::Tenant(Tenant { limits: limits.into(), ..Tenant::named(name.parse().unwrap()) })
    }

    fn written(revision: Revision, events: Vec<Event>) -> Arc<Written> {
        let session = Session { client: ClientId([1; 16]), sequence: revision.0, revision };
        let removals = BTreeMap::new();
        Arc::new(Written {
            revision,
            events,
            expects_shrink: false,
            session,
            forgotten: None,
            removals,
            access: Vec::new(),
        })
    }

    fn put(revision: u64, resource: Resource) -> Arc<Written> {
        let revision = Revision(revision);
        let stored = Stored { resource, revision, created_unix_ms: UnixMs(0) };
        written(revision, vec![Event::Put(Arc::new(stored))])
    }

    fn delete(revision: u64, id: &str) -> Arc<Written> {
        written(Revision(revision), vec![Event::Delete(id.parse().unwrap())])
    }

    /// The ids in an update, with a minus for deletions.
    fn texts(update: &Update) -> Vec<String> {
        let text = |event: &v1::Event| match event.event.as_ref().unwrap() {
            v1::event::Event::Put(stored) => {
                Stored::try_from(stored.clone()).unwrap().resource.id().to_string()
            }
            v1::event::Event::Delete(id) => format!("-{id}"),
        };
        update.delta.iter().flat_map(|delta| &delta.events).map(text).collect()
    }

    fn updates(mut changes: &[Arc<Written>], interest: &Interest) -> Vec<(u64, Vec<String>)> {
        let mut all = Vec::new();
        while let Some(update) = next(changes, interest) {
            all.push((update.revision.0, texts(&update)));
            changes = &changes[update.covers..];
        }
        all
    }

    #[test]
    fn changes_are_merged_and_the_last_one_wins() {
        let changes = [
            put(5, tenant("a", 1)),
            put(6, tenant("b", 1)),
            delete(8, "tenant/b"),
            put(9, tenant("a", 2)),
            put(11, Resource::Model(Model::named("m".parse().unwrap()).into())),
        ];
        let tenants = interest(&[Kind::Tenant], None);
        assert_eq!(updates(&changes, &tenants), [(11, vec!["tenant/a".to_owned(), "-tenant/b".to_owned()])]);
        let delta = next(&changes, &tenants).unwrap().delta.unwrap();
        let Some(v1::event::Event::Put(stored)) = &delta.events[0].event else { panic!("{delta:?}") };
        assert_eq!(stored.revision, 9, "the last one counts");
        assert_eq!(
            updates(&changes, &interest(&[Kind::Node], None)),
            [(11, vec![])],
            "nothing of it concerns nodes"
        );
        assert_eq!(next(&[], &tenants), None);
    }

    #[test]
    fn merged_deletions_never_look_like_a_large_loss() {
        assert!((0..1000).all(|of| !is_large_loss(MERGED_DELETIONS_MAX, of)));
        let changes: Vec<_> = (1..=7).map(|at| delete(at, &format!("tenant/t{at}"))).collect();
        let revisions: Vec<u64> = updates(&changes, &interest(&[Kind::Tenant], None))
            .iter()
            .map(|(revision, _)| *revision)
            .collect();
        assert_eq!(revisions, [3, 6, 7]);
    }

    #[test]
    fn one_large_write_is_not_split_but_several_are_not_merged() {
        let tenants = interest(&[Kind::Tenant], None);
        let events = |count: usize, of: &str| -> Vec<Event> {
            let names = (0..count).map(|at| tenant(&format!("{of}{at}"), 1));
            names.map(|tenant| put(0, tenant).events[0].clone()).collect()
        };
        let write = |revision, events| written(Revision(revision), events);
        let changes = [write(3, events(1000, "a")), write(4, events(300, "b")), write(5, events(300, "c"))];
        let sizes: Vec<(u64, usize)> =
            updates(&changes, &tenants).iter().map(|(revision, texts)| (*revision, texts.len())).collect();
        assert_eq!(sizes, [(3, 1000), (4, 300), (5, 300)]);
    }

    #[test]
    fn only_affected_subscribers_learn_of_an_expected_loss() {
        let shrink =
            |changed: &Arc<Written>| Arc::new(Written { expects_shrink: true, ..changed.as_ref().clone() });
        let changes = [put(1, tenant("a", 1)), shrink(&delete(2, "tenant/b"))];
        assert!(next(&changes, &interest(&[Kind::Tenant], None)).unwrap().delta.unwrap().expects_shrink);
        let changes = [put(1, tenant("a", 1)), shrink(&delete(2, "model/m"))];
        assert!(!next(&changes, &interest(&[Kind::Tenant], None)).unwrap().delta.unwrap().expects_shrink);
    }

    fn deployment(number: u8, region: &str) -> Resource {
        Resource::Deployment(Box::new(Deployment::new(
            format!("m{number}").parse().unwrap(),
            version(number),
            vec![Placement::per_node(region.parse().unwrap(), 1)],
        )))
    }

    fn version(number: u8) -> types::ModelVersion {
        format!("sha256:{}", format!("{number:02x}").repeat(32)).parse().unwrap()
    }

    fn world() -> State {
        let mut state = State::default();
        let found = Command::Found { cluster: "c1".into(), incarnation: Incarnation(9) };
        let _ = state.apply(1, &Stamped { at: UnixMs(1), command: found });
        state
    }

    fn write(state: &mut State, index: u64, resources: Vec<Resource>) -> Written {
        let change = |resource| Change { expect: Expect::Anything, operation: Operation::Put(resource) };
        let write = Write {
            client: ClientId([1; 16]),
            sequence: index,
            changes: resources.into_iter().map(change).collect(),
            expects_shrink: false,
            act: None,
        };
        let (reply, written) =
            state.apply(index, &Stamped { at: UnixMs(index), command: Command::Write(write) });
        written.unwrap_or_else(|| panic!("{reply:?}"))
    }

    #[test]
    fn moving_deployments_away_is_an_expected_loss_for_their_region() {
        let mut state = world();
        let region = |name: &str| {
            Resource::Region(Region {
                name: name.parse().unwrap(),
                latitude_e6: 0,
                longitude_e6: 0,
                guards: Default::default(),
                store: None,
                grace_seconds: None,
            })
        };
        let mut resources = vec![region("us-east"), region("eu-west")];
        for number in 0..10 {
            let model: types::ModelName = format!("m{number}").parse().unwrap();
            resources.push(Resource::Model(Model::named(model.clone()).into()));
            let source = "file:///m".to_owned();
            resources.push(Resource::Version(Box::new(Version::new(version(number), model, source))));
            resources.push(deployment(number, "us-east"));
        }
        let _ = write(&mut state, 5, resources);
        let here = interest(&[Kind::Deployment], Some("us-east"));
        assert_eq!(snapshot(&state, &here).unwrap().shrink_revision, Revision(0));
        let moved = write(&mut state, 6, (0..10).map(|number| deployment(number, "eu-west")).collect());
        let delta = next(&[Arc::new(moved)], &here).unwrap().delta.unwrap();
        assert_eq!((delta.events.len(), delta.expects_shrink), (10, true));
        let after = snapshot(&state, &here).unwrap();
        assert_eq!((after.resources.len(), after.shrink_revision), (0, Revision(6)));
        assert_eq!(
            snapshot(&state, &interest(&[Kind::Deployment], None)).unwrap().shrink_revision,
            Revision(0)
        );
    }

    #[test]
    fn a_snapshot_and_its_updates_give_the_later_snapshot() {
        let mut state = world();
        let all = Interest {
            kinds: BTreeSet::from(Kind::ALL),
            region: None,
            reader: types::access::Role::Operator,
            newest_version: types::ClusterVersion::NEWEST,
        };
        let _ = write(&mut state, 3, vec![tenant("a", 1), tenant("b", 1)]);
        let before = snapshot(&state, &all).unwrap();
        let changes = [
            Arc::new(write(&mut state, 5, vec![tenant("c", 1)])),
            Arc::new(write(&mut state, 9, vec![tenant("a", 2)])),
        ];
        let mut received: BTreeMap<ResourceId, Stored> =
            before.resources.iter().map(|stored| (stored.resource.id(), stored.as_ref().clone())).collect();
        let update = next(&changes, &all).unwrap();
        assert_eq!(update.revision, state.position().revision);
        for event in update.delta.unwrap().events {
            let Some(v1::event::Event::Put(stored)) = event.event else { panic!("nothing was deleted") };
            let stored = Stored::try_from(stored).unwrap();
            received.insert(stored.resource.id(), stored);
        }
        let after = snapshot(&state, &all).unwrap();
        let expected: Vec<Stored> = after.resources.iter().map(|stored| stored.as_ref().clone()).collect();
        assert_eq!(received.into_values().collect::<Vec<_>>(), expected);
        assert_eq!(snapshot(&State::default(), &all), None, "nothing is published before there is a cluster");
    }
}
