//! Test data: one of every resource, command and log entry.

use crate::replicated::Replicated;
use crate::wire::{Entry, LogId, Membership, Payload, Peer, Proposal};
use crate::{Machine, image::Image, intent, snapshot::Snapshots};
use openraft::EntryPayload;
use openraft::entry::RaftEntry;
use openraft::storage::RaftStateMachine;
use state::{Command, Stamped, State};
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use types::UnixMs;
use types::intent::{Change, ClientId, Expect, Incarnation, Operation, Resource, Revision, Write};

/// One resource of each kind of the first release, in an order in which they can be created.
pub(crate) fn resources() -> Vec<Resource> {
    use types::intent::*;
    let region = || "us-east".parse().unwrap();
    let node = NodeKey { region: region(), node: "n1".parse().unwrap() };
    let version = types::ModelVersion::from_digest([0x0f; 32]);
    let all = vec![
        Resource::Region(Region {
            name: region(),
            latitude_e6: 40_700_000,
            longitude_e6: -74_000_000,
            guards: Default::default(),
            store: None,
            grace_seconds: None,
        }),
        Resource::Zone(Zone { region: region(), name: "a".parse().unwrap() }),
        Resource::Node(Box::new(Node {
            key: node.clone(),
            zone: "a".parse().unwrap(),
            kind: NodeKind::Agent(Agent::at(
                "10.0.0.1:8100".parse().unwrap(),
                "n1.region-agent.us-east.rhumb.internal".to_owned(),
            )),
        })),
        Resource::Policy(Policy {
            regions: Some(vec![region()]).into(),
            priority: types::Priority::Interactive,
            resume: Resume::Approximate,
            on_stale: OnStale::Floor,
            near_limit: Some(NearLimit { from_percent: 80, action: NearAction::LowerClass }),
            ..Policy::named("gold".parse().unwrap())
        }),
        Resource::Tenant(Tenant {
            policy: Some("gold".parse().unwrap()),
            limits: Limits {
                requests_per_minute: Some(600),
                extra_budget: None,
                tokens_per_minute: Some(90_000),
                tokens_per_day: Some(5_000_000),
                concurrent_requests: Some(32),
                budget_per_month: Some(types::Money(250_000_000_000)),
                burst_seconds: Some(10),
            }
            .into(),
            ..Tenant::named("acme".parse().unwrap())
        }),
        Resource::Key(Key {
            id: "aaaaaaaaaaaaaaaa".parse().unwrap(),
            tenant: "acme".parse().unwrap(),
            hash: types::KeyHash::from_bytes([7; 32]),
            name: Rare::default(),
            extras: Rare::default(),
            suspended: false,
            expires_unix_ms: Some(UnixMs(1_900_000_000_000)).into(),
            models: Some(vec!["llama".parse().unwrap()]).into(),
            limits: Limits { concurrent_requests: Some(4), ..Limits::default() }.into(),
        }),
        Resource::Model(Model::named("llama".parse().unwrap()).into()),
        Resource::Version(Box::new(Version {
            price: Some(types::Price {
                input: types::PerMillion::from_nanos(150),
                cached_input: types::PerMillion::from_nanos(75),
                output: types::PerMillion::from_nanos(600),
            }),
            ..Version::new(version, "llama".parse().unwrap(), "file:///models/llama".to_owned())
        })),
        Resource::Deployment(Box::new(Deployment {
            engine: EngineSettings {
                threads: 2,
                kv_tokens: Some(4_096),
                step_time_ms: 5,
                ..Default::default()
            },
            ..Deployment::new("llama".parse().unwrap(), version, vec![Placement::per_node(region(), 2)])
        })),
        Resource::Drain(Drain {
            scope: DrainScope::Node(node),
            reason: "new kernel".to_owned(),
            until_unix_ms: Some(UnixMs(1_800_000_000_000)),
            pod: false,
        }),
    ];
    let first = Kind::ALL.into_iter().filter(|kind| kind.since() == types::ClusterVersion::FIRST);
    assert_eq!(all.iter().map(Resource::kind).collect::<Vec<_>>(), Vec::from_iter(first));
    all
}

pub(crate) fn tenant(name: &str) -> Resource {
    Resource::Tenant(types::intent::Tenant::named(name.parse().unwrap()))
}

pub(crate) fn put(resource: Resource) -> Change {
    Change { expect: Expect::Anything, operation: Operation::Put(resource) }
}

pub(crate) fn write(sequence: u64, changes: Vec<Change>) -> Write {
    Write { client: ClientId([0xc1; 16]), sequence, changes, expects_shrink: false, act: None }
}

/// Commands with names: the first one of a cluster, one that puts each kind, and one with the other forms of a change.
pub(crate) fn commands() -> Vec<(String, Stamped)> {
    let stamped = |command| Stamped { at: UnixMs(1_700_000_000_000), command };
    let found = Command::Found { cluster: "c1".to_owned(), incarnation: Incarnation(0x1122_3344_5566_7788) };
    let mut all = vec![("found".to_owned(), stamped(found))];
    for (at, resource) in resources().into_iter().enumerate() {
        let name = format!("put-{}", resource.kind());
        all.push((name, stamped(Command::Write(write(at as u64 + 1, vec![put(resource)])))));
    }
    let drain = resources().pop().unwrap().id();
    let few = types::intent::Limits { tokens_per_minute: Some(1_000), ..Default::default() };
    let umbrella = types::intent::Tenant {
        model_limits: BTreeMap::from([("llama".parse().unwrap(), few)]).into(),
        ..types::intent::Tenant::named("umbrella".parse().unwrap())
    };
    let others = Write {
        expects_shrink: true,
        ..write(
            20,
            vec![
                Change { expect: Expect::Revision(Revision(11)), operation: Operation::Delete(drain) },
                Change { expect: Expect::Absent, operation: Operation::Put(Resource::Tenant(umbrella)) },
            ],
        )
    };
    all.push(("delete-and-expectations".to_owned(), stamped(Command::Write(others))));
    all
}

pub(crate) fn log_id(term: u64, index: u64) -> LogId {
    LogId::new_term_index(term, index)
}

pub(crate) fn command(term: u64, index: u64, stamped: &Stamped) -> Entry {
    normal(term, index, intent::encode(stamped))
}

pub(crate) fn normal(term: u64, index: u64, bytes: bytes::Bytes) -> Entry {
    Entry::new(log_id(term, index), EntryPayload::Normal(Proposal(bytes)))
}

pub(crate) fn membership(index: u64) -> Entry {
    let peer = |id| Peer {
        address: String::new(),
        server_name: format!("m{id}.control-plane.us-east.rhumb.internal"),
        region: "us-east".to_owned(),
        ..Peer::default()
    };
    let nodes: BTreeMap<u64, Peer> = (1..=3).map(|id| (id, peer(id))).collect();
    let voters = BTreeSet::from([1, 2, 3]);
    Entry::new(log_id(0, index), Payload::Membership(Membership::new(vec![voters], nodes).unwrap()))
}

/// The membership, every command, and an empty entry. Their indexes are 0 to 13.
pub(crate) fn entries() -> Vec<Entry> {
    let mut entries = vec![membership(0)];
    for (at, (_, stamped)) in commands().iter().enumerate() {
        entries.push(command(1, at as u64 + 1, stamped));
    }
    let index = entries.len() as u64;
    entries.push(Entry::new(log_id(2, index), EntryPayload::Blank));
    entries
}

pub(crate) fn machine(dir: &Path) -> Machine<State> {
    machine_of(dir)
}

pub(crate) fn machine_of<S: Replicated>(dir: &Path) -> Machine<S> {
    let (image, held) = Image::open(&dir.join("image.redb")).unwrap();
    Machine::new(image, Snapshots::open(&dir.join("snapshots")).unwrap(), held).unwrap()
}

pub(crate) async fn apply<S: Replicated>(machine: &Machine<S>, entries: Vec<Entry>) -> std::io::Result<()> {
    let entries = entries.into_iter().map(|entry| Ok((entry, None)));
    machine.clone().apply(futures_util::stream::iter(entries)).await
}

/// Fails if a format on disk has changed. `RHUMB_GOLDEN=write` rewrites the golden file.
#[track_caller]
pub(crate) fn assert_golden(name: &str, text: &str) {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/golden").join(name);
    if std::env::var("RHUMB_GOLDEN").is_ok_and(|value| value == "write") {
        std::fs::write(&path, text).unwrap();
    }
    let golden = std::fs::read_to_string(&path).unwrap_or_default();
    assert!(golden == text, "{} differs from what is written now:\n{text}", path.display());
}

pub(crate) fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}
