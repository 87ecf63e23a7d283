//! What must hold for every kind of resource. A new kind does not compile here until it has a sample.

use crate::admission::world_at;
use crate::world::*;
use serde_json::{Value, json};
use state::{Command, Record, State};
use types::access::Role;
use types::intent::{Expect, Kind, KindSecret, OpenAiServer, Reason, Resource};
use types::{ClusterVersion, ModelVersion};

/// A resource that fits into [`world_with`], and to which nothing there refers. If the kind can hold a secret, it has one.
fn sample(kind: Kind) -> Resource {
    let mut resource = sample_without_keys(kind);
    let secret = "a2V5".parse().unwrap();
    match &mut resource {
        Resource::DnsKey(key) => key.private_key = secret,
        Resource::Certificate(certificate) => certificate.private_key = secret,
        Resource::Acme(acme) => acme.account = Some(secret),
        _ => {}
    }
    resource
}

/// JSON cannot hold a private key, only the word "stored" in its place.
fn sample_without_keys(kind: Kind) -> Resource {
    let parsed = |fields: Value| serde_json::from_value(json!({kind.as_str(): fields})).unwrap();
    let digest = |number| ModelVersion::from_digest([number; 32]);
    match kind {
        Kind::Region => region("ap-south"),
        Kind::Zone => parsed(json!({"region": "us-east", "name": "b"})),
        Kind::Node => {
            let server =
                OpenAiServer::new("https://vllm/v1".parse().unwrap(), vec!["house".parse().unwrap()]);
            openai_node("us-east", OpenAiServer { slots: 8, key: "sk-1".parse().ok(), ..server })
        }
        Kind::Policy => policy("silver", None),
        Kind::Tenant => tenant("beta"),
        Kind::Key => key(2, "acme"),
        Kind::Model => model("spare"),
        Kind::Version => version(2, "house"),
        Kind::Deployment => deployment("house", 1),
        Kind::Drain => drain("us-east", None),
        Kind::Pool => parsed(json!({"pool": "us-east/house"})),
        Kind::Split => parsed(json!({"model": "house"})),
        Kind::Rollout => parsed(json!({
            "model": "house", "from": digest(2), "to": digest(1), "regions": ["us-east"],
            "started_unix_ms": 1, "state": "running",
        })),
        Kind::Freeze => parsed(json!({"until_unix_ms": 1})),
        Kind::Domain => parsed(json!({"name": "other.example.com"})),
        Kind::Frontend => parsed(json!({"host": "us-east/n1"})),
        Kind::DnsKey => parsed(json!({"domain": DOMAIN, "tag": 1, "ds": "", "private_key": "stored"})),
        Kind::Certificate => parsed(json!({
            "name": DOMAIN, "names": [DOMAIN], "begins_unix_ms": 1, "ends_unix_ms": 2, "chain": "",
            "private_key": "stored",
        })),
        Kind::Acme => parsed(json!({
            "domain": DOMAIN, "settings": "", "directory": "", "account": "stored", "failures": 0,
            "not_before_unix_ms": 1,
        })),
        Kind::Guard => parsed(json!({"name": "words", "patterns": ["secret"]})),
        Kind::Issuer => parsed(json!({"name": "corp", "url": "https://login.example.com", "audience": "a"})),
        Kind::Tool => parsed(json!({"name": "search", "url": "https://example.com/mcp", "calls": ["find"]})),
        Kind::FormerStore => parsed(json!({"region": "us-east", "replaced": 1})),
        Kind::Erasure => parsed(json!({"name": "gone.1/all/1"})),
        Kind::GpuJob => parsed(json!({
            "name": "otter", "id": format!("{}-us-east", "0".repeat(32)), "program": "trl", "needs": {"gpus": 1},
            "store": "s3://bucket", "complete_when": "done",
        })),
        Kind::Adoption => parsed(json!({"owner": "acme.1", "heir_created_unix_ms": 2})),
    }
}

/// A cluster of this version that has the resource.
fn world_with(resource: &Resource, version: u32) -> World {
    let mut world = world_at(version);
    let domain = serde_json::from_value(json!({"domain": {"name": DOMAIN}})).unwrap();
    world.put(vec![domain, resource.clone()]).unwrap();
    world
}

/// The cluster version from which removals are remembered. Old logs are replayed with these numbers, so they must
/// never change.
fn released_memory(kind: Kind) -> Option<u32> {
    let all = [
        (Kind::Policy, 2),
        (Kind::Tenant, 2),
        (Kind::Key, 2),
        (Kind::Guard, 22),
        (Kind::Issuer, 22),
        (Kind::Tool, 32),
    ];
    all.into_iter().find(|(each, _)| *each == kind).map(|(_, since)| since)
}

const DOMAIN: &str = "api.example.com";

#[test]
fn a_file_from_before_a_removal_brings_back_no_right_of_any_kind() {
    for kind in Kind::ALL {
        let resource = sample(kind);
        assert_eq!(resource.kind(), kind);
        for version in kind.since().number()..=ClusterVersion::NEWEST.number() {
            let mut world = world_with(&resource, version);
            let removed = world.delete(&resource.id().to_string()).unwrap();
            let is_remembered = released_memory(kind).is_some_and(|since| version >= since);
            // The checksum of a voter covers its removals.
            assert_eq!(world.state.removals().count(), usize::from(is_remembered), "{kind} in {version}");
            let old_file = world.write(vec![put(Expect::Absent, resource.clone())]);
            if !is_remembered {
                assert!(old_file.is_ok(), "{kind} in {version}: {old_file:?}");
                continue;
            }
            let reason = old_file.unwrap_err().remove(0).reason;
            assert!(matches!(reason, Reason::Removed { revision, .. } if revision == removed), "{kind}");
            world.write(vec![put(Expect::AbsentOrRemoved, resource.clone())]).unwrap();
            assert_eq!(world.state.removals().count(), 0, "{kind} is back");
        }
    }
}

#[test]
fn the_removal_of_a_restriction_is_remembered_and_leaves_its_name_free() {
    for (kind, field, value) in
        [(Kind::Model, "private", json!(true)), (Kind::Region, "guards", json!(["words"]))]
    {
        let open = sample(kind);
        let mut restricted = json!(open);
        restricted[kind.as_str()][field] = value;
        let restricted: Resource = serde_json::from_value(restricted).unwrap();
        for (version, is_remembered) in [(21, false), (22, true)] {
            let mut world = world_with(&sample(Kind::Guard), version);
            world.put(vec![restricted.clone()]).unwrap();
            world.delete(&open.id().to_string()).unwrap();
            assert_eq!(world.state.removal(&open.id()).is_some(), is_remembered, "{kind} in {version}");
            world.write(vec![put(Expect::Absent, open.clone())]).unwrap();
            assert_eq!(world.state.removals().count(), 0, "{kind} is back");
        }
    }
}

#[test]
fn a_state_from_a_backup_remembers_the_removal_of_every_right() {
    for kind in Kind::ALL.into_iter().filter(|kind| released_memory(*kind).is_some()) {
        let resource = sample(kind);
        let mut world = world_with(&resource, ClusterVersion::NEWEST.number());
        world.delete(&resource.id().to_string()).unwrap();
        let resources = world.state.resources().cloned().map(Record::Resource);
        let records = resources.chain(world.state.removals().map(Record::Removal));
        let mut restored = World { state: State::restore(world.state.head(), records), index: world.index };
        let faults = restored.write(vec![put(Expect::Absent, resource)]).unwrap_err();
        assert!(matches!(faults[0].reason, Reason::Removed { .. }), "{kind}: {faults:?}");
    }
}

#[test]
fn an_issuer_that_was_removed_before_the_version_was_raised_is_not_remembered() {
    let issuer = sample(Kind::Issuer);
    let mut world = world_with(&issuer, 21);
    world.delete("issuer/corp").unwrap();
    let _ = world.apply(Command::RaiseVersion(ClusterVersion::REMEMBERS_ALL_RIGHTS));
    world.write(vec![put(Expect::Absent, issuer.clone())]).unwrap();
    world.delete("issuer/corp").unwrap();
    assert!(world.write(vec![put(Expect::Absent, issuer)]).is_err());
}

#[test]
fn the_secret_of_every_kind_reaches_only_the_role_in_its_row() {
    for kind in Kind::ALL {
        let resource = sample(kind);
        let world = world_with(&resource, ClusterVersion::NEWEST.number());
        let stored = world.state.get(&resource.id()).unwrap();
        // JSON has this word in place of each secret.
        let has_secret = json!(resource).to_string().contains(r#":"stored""#);
        let secret = kind.rules().secret;
        assert_eq!(secret != KindSecret::None, has_secret, "{kind}");
        assert_eq!(stored.redacted() != *stored, has_secret, "{kind}");
        for role in [Role::ControlPlane, Role::Edge, Role::RegionAgent, Role::Dns, Role::Operator] {
            let expected =
                if secret == KindSecret::SentTo(role) { stored.clone() } else { stored.redacted() };
            assert_eq!(stored.shown_to(role), expected, "{kind} for {role:?}");
        }
    }
}
