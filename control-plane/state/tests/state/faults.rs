//! Invalid writes: all faults are reported at once, each with its resource, field and reason.

use crate::world::{
    World, delete, deployment, drain, id, key, model, node, openai_node, policy, put, region, server, tenant,
    version, zone,
};
use state::admission;
use state::check::CHANGES_MAX;
use types::intent::{Agent, ClientId, Expect, Location, NodeKind, OpenAiServer, Resource, Write};
use types::{ClusterVersion, ModelVersion, PerMillion, Price};

macro_rules! with {
    ($kind:ident, $resource:expr, $($field:ident).+ = $value:expr) => {{
        let Resource::$kind(mut inner) = $resource else { unreachable!() };
        inner.$($field).+ = $value;
        Resource::$kind(inner)
    }};
}

fn servers_version(model: &str) -> ModelVersion {
    ModelVersion::for_servers(&model.parse().unwrap())
}

fn secret_to(base_url: &str) -> OpenAiServer {
    let secret = Some("RHUMB_SECRET_VLLM".parse().unwrap());
    OpenAiServer {
        location: Location::Url(base_url.parse().unwrap()),
        secret,
        ..server("us-east", &["house"])
    }
}

#[test]
fn every_invalid_field_is_reported() {
    let long = "x".repeat(2_000);
    let none = || "nobody".parse().unwrap();
    let twice = || Some(vec!["us-east".parse().unwrap(), "us-east".parse().unwrap()]);
    let agent = |ingress: &str, server_name: &str| {
        NodeKind::Agent(Agent::at(ingress.parse().unwrap(), server_name.to_owned()))
    };
    let placements = |replicas| {
        let one = |replicas| types::intent::Placement::per_node("us-east".parse().unwrap(), replicas);
        vec![one(replicas), one(1)]
    };
    let cases: Vec<(Resource, &[&str])> = vec![
        (with!(Region, region("r"), latitude_e6 = 90_000_001), &["latitude_e6"]),
        (with!(Region, region("r"), longitude_e6 = i32::MIN), &["longitude_e6"]),
        (zone("nowhere"), &["region"]),
        (node("nowhere"), &["zone"]),
        (with!(Node, node("us-east"), zone = "b".parse().unwrap()), &["zone"]),
        (with!(Node, node("us-east"), kind = agent("127.0.0.1:0", "n1")), &["ingress"]),
        (with!(Node, node("us-east"), kind = agent("0.0.0.0:1", "n1")), &["ingress"]),
        (with!(Node, node("us-east"), kind = agent("127.0.0.1:1", "")), &["server_name"]),
        (with!(Node, node("us-east"), kind = agent("127.0.0.1:1", "no host")), &["server_name"]),
        (openai_node("us-east", server("us-east", &[])), &["models"]),
        (openai_node("us-east", server("us-east", &["house", "house"])), &["models[1]"]),
        (openai_node("us-east", server("us-east", &["house", "nothing"])), &["models[1]"]),
        (openai_node("us-east", OpenAiServer { slots: 0, ..server("us-east", &["house"]) }), &["slots"]),
        (
            openai_node(
                "us-east",
                OpenAiServer {
                    location: Location::Url("http://0.0.0.0:1".parse().unwrap()),
                    ..server("us-east", &["house"])
                },
            ),
            &["base_url"],
        ),
        (openai_node("us-east", secret_to("http://vllm:8000/v1")), &["secret"]),
        (openai_node("us-east", secret_to("http://192.0.2.7/v1")), &["secret"]),
        (openai_node("us-east", secret_to("http://[::ffff:192.0.2.7]/v1")), &["secret"]),
        (policy("p", Some(&[])), &["regions"]),
        (policy("p", Some(&["nowhere"])), &["regions[0]"]),
        (with!(Policy, policy("p", None), regions = twice().into()), &["regions[1]"]),
        (with!(Version, version(2, "house"), price = price(1, 2, 1)), &["price.cached_input"]),
        (with!(Version, version(2, "house"), price = price(1, 1, u64::MAX)), &["price.output"]),
        (with!(Tenant, tenant("t"), policy = Some("nothing".parse().unwrap())), &["policy"]),
        (key(2, "nobody"), &["tenant"]),
        (key(0, "acme"), &["hash"]),
        (with!(Key, key(2, "acme"), models = Some(vec![]).into()), &["models"]),
        (with!(Key, key(2, "acme"), expires_unix_ms = Some(types::UnixMs(0)).into()), &["expires_unix_ms"]),
        (with!(Key, key(1, "acme"), tenant = none()), &["id", "tenant"]),
        (with!(Key, key(1, "acme"), hash = types::KeyHash::from_bytes([3; 32])), &["hash"]),
        (version(2, "nothing"), &["model"]),
        (with!(Version, version(2, "house"), source = String::new()), &["source"]),
        (with!(Version, version(2, "house"), source = "http://x".to_owned()), &["source"]),
        (with!(Version, version(2, "house"), source = format!("file:///{long}")), &["source"]),
        (with!(Version, version(1, "house"), source = "file:///elsewhere".to_owned()), &["source"]),
        (with!(Model, model("house"), first_token_seconds = Some(0)), &["first_token_seconds"]),
        (with!(Model, model("house"), first_token_seconds = Some(601)), &["first_token_seconds"]),
        (with!(Model, model("house"), stall_seconds = Some(0)), &["stall_seconds"]),
        (with!(Model, model("house"), stall_seconds = Some(u32::MAX)), &["stall_seconds"]),
        (deployment("house", 2), &["version"]),
        // This version does not exist either, hence the second fault.
        (
            with!(Deployment, deployment("house", 1), version = Some(servers_version("house"))),
            &["version", "version"],
        ),
        (with!(Deployment, deployment("house", 1), placements = placements(1)), &["placements[1]"]),
        (
            with!(Deployment, deployment("house", 1), placements = placements(u16::MAX)),
            &["placements[1]", "placements[0].replicas_per_node"],
        ),
        (with!(Deployment, deployment("house", 1), engine.slots = 0), &["engine.slots"]),
        (with!(Deployment, deployment("house", 1), engine.threads = u32::MAX), &["engine.threads"]),
        (with!(Deployment, deployment("house", 1), engine.kv_tokens = Some(0)), &["engine.kv_tokens"]),
        (with!(Deployment, deployment("house", 1), engine.step_time_ms = u64::MAX), &["engine.step_time_ms"]),
        (drain("nowhere", None), &["scope"]),
        (drain("us-east/n9", None), &["scope"]),
        (drain("us-east", Some(0)), &["until_unix_ms"]),
        (with!(Drain, drain("us-east", None), reason = long.clone()), &["reason"]),
        (with!(Drain, drain("us-east", None), reason = "a\nb".to_owned()), &["reason"]),
    ];
    for (resource, fields) in cases {
        let mut world = World::new();
        let before = world.state.clone();
        let faults = world.put(vec![resource.clone()]).unwrap_err();
        let named: Vec<&str> = faults.iter().map(|fault| fault.field.as_str()).collect();
        assert_eq!(named, fields, "{resource:?}: {faults:?}");
        assert!(faults.iter().all(|fault| fault.subject == resource.id().to_string()), "{faults:?}");
        assert_eq!(world.state, before);
    }
}

fn price(input: u64, cached_input: u64, output: u64) -> Option<Price> {
    Some(Price {
        input: PerMillion::from_nanos(input),
        cached_input: PerMillion::from_nanos(cached_input),
        output: PerMillion::from_nanos(output),
    })
}

#[test]
fn only_versions_of_servers_have_no_source() {
    let nowhere =
        |of| with!(Version, with!(Version, version(2, "house"), version = of), source = String::new());
    World::new().put(vec![nowhere(servers_version("house"))]).unwrap();
    World::new().put(vec![nowhere(servers_version("other"))]).unwrap_err();
}

#[test]
fn version_belongs_to_one_model() {
    let mut world = World::new();
    world.put(vec![model("other")]).unwrap();
    let faults = world.put(vec![version(1, "other")]).unwrap_err();
    assert_eq!(
        faults[0].to_string(),
        format!("{}: version: already belongs to model/house", version(1, "other").id())
    );
    let faults = world.put(vec![deployment("other", 1)]).unwrap_err();
    assert_eq!(faults[0].to_string(), "deployment/other: version: already belongs to model/house");
}

#[test]
fn all_faults_of_a_write_are_reported() {
    let mut world = World::new();
    let changes = vec![
        put(Expect::Absent, tenant("acme")),
        put(Expect::Anything, key(5, "nobody")),
        delete(Expect::Anything, "tenant/ghost"),
        put(Expect::Anything, tenant("beta")),
        put(Expect::Anything, tenant("beta")),
    ];
    let faults = world.write(changes).unwrap_err();
    let texts: Vec<String> = faults.iter().map(ToString::to_string).collect();
    let key_problem = format!("{}: tenant: tenant/nobody does not exist", key(5, "acme").id());
    assert_eq!(
        texts,
        [
            "tenant/acme: already exists",
            "tenant/ghost: does not exist",
            "tenant/beta: is listed twice",
            &key_problem
        ]
    );
    assert!(world.write(vec![]).is_err(), "an empty write is refused");
}

#[test]
fn referenced_resource_cannot_be_deleted() {
    let mut world = World::new();
    let faults = world.delete("tenant/acme").unwrap_err();
    assert_eq!(faults[0].to_string(), format!("tenant/acme: is used by {}", key(1, "acme").id()));
    let faults = world.delete("region/us-east").unwrap_err();
    assert_eq!(faults[0].to_string(), "region/us-east: is used by zone/us-east/a (and 1 more)");
    let key_id = key(1, "acme").id().to_string();
    world.write(vec![delete(Expect::Anything, "tenant/acme"), delete(Expect::Anything, &key_id)]).unwrap();
    world.put(vec![key(2, "beta"), tenant("beta")]).unwrap();
    // The policy is no longer referred to after the update.
    world.put(vec![with!(Tenant, tenant("beta"), policy = Some("gold".parse().unwrap()))]).unwrap();
    world.delete("policy/gold").unwrap_err();
    world
        .write(vec![put(Expect::Anything, tenant("beta")), delete(Expect::Anything, "policy/gold")])
        .unwrap();
}

#[test]
fn size_of_a_write_is_bounded() {
    let mut world = World::new();
    let tenants = |count: usize| (0..count).map(|number| tenant(&format!("t{number}"))).collect();
    world.put(tenants(CHANGES_MAX + 1)).unwrap_err();
    world.put(tenants(CHANGES_MAX)).unwrap();
    let regions = (0..300).map(|number| region(&format!("r{number}"))).collect();
    let faults = world.put(regions).unwrap_err();
    assert_eq!(faults[0].to_string(), "write: region: too many; the maximum is 256");
}

#[test]
fn large_loss_must_be_expected() {
    let mut world = World::new();
    world.put((0..9).map(|number| tenant(&format!("t{number}"))).collect()).unwrap();
    assert_eq!(world.state.count(types::intent::Kind::Tenant), 10);
    let lose = |count: usize| {
        (0..count).map(|number| delete(Expect::Anything, &format!("tenant/t{number}"))).collect::<Vec<_>>()
    };
    let faults = world.write(lose(4)).unwrap_err();
    let text = "write: expects_shrink: would remove 4 of 10 tenant resources; confirm that this is intended";
    assert_eq!(faults[0].to_string(), text);
    let write = types::intent::Write {
        act: None,
        client: types::intent::ClientId([9; 16]),
        sequence: 1,
        changes: lose(4),
        expects_shrink: true,
    };
    let (reply, written) = world.apply(state::Command::Write(write));
    assert!(written.is_some(), "{reply:?}");
    assert_eq!(world.state.head().shrink_revision.0, world.index);
    world.write(lose(0).into_iter().chain([delete(Expect::Anything, "tenant/t8")]).collect()).unwrap();
    assert!(world.state.get(&id("tenant/t8")).is_none());
}

#[test]
fn small_deletions_add_up_to_a_large_loss() {
    let mut world = World::new();
    world.put((0..9).map(|number| tenant(&format!("t{number}"))).collect()).unwrap();
    let mut shrunk_at = Vec::new();
    for number in 0..9 {
        let before = world.state.head().shrink_revision;
        let revision = world.delete(&format!("tenant/t{number}")).unwrap();
        let after = world.state.head().shrink_revision;
        assert!(after == before || after == revision);
        if after == revision {
            shrunk_at.push(number);
        }
    }
    // The fourth of ten deletions is a large loss, and so is the fourth of the remaining six.
    assert_eq!(shrunk_at, [3, 7]);
    // A kind that was small at its first deletion and became large later.
    world.put(vec![tenant("first")]).unwrap();
    world.delete("tenant/first").unwrap();
    world.put((0..100).map(|number| tenant(&format!("u{number}"))).collect()).unwrap();
    let before = world.state.position().revision;
    for number in 0..31 {
        world.delete(&format!("tenant/u{number}")).unwrap();
    }
    assert!(world.state.head().shrink_revision > before);
}

#[test]
fn invisible_characters_are_refused_only_in_new_texts() {
    let draining = |reason: &str| {
        let drain = with!(Drain, drain("us-east", None), reason = reason.to_owned());
        let changes = vec![put(Expect::Anything, drain)];
        Write { client: ClientId([9; 16]), sequence: 1, changes, expects_shrink: false, act: None }
    };
    for reason in ["\u{202e}gnp", "disk\u{2028}forged line", "\u{2066}x"] {
        let mut world = World::new();
        let write = draining(reason);
        let faults = admission::check(&world.state, &write, ClusterVersion::NEWEST);
        let [fault] = &faults[..] else { panic!("{reason:?}: {faults:?}") };
        assert_eq!((fault.subject.as_str(), fault.field.as_str()), ("drain/us-east", "reason"));
        world.write(write.changes.clone()).expect("an old log may contain it");
        assert_eq!(
            admission::check(&world.state, &write, ClusterVersion::NEWEST),
            [],
            "it is stored already"
        );
    }
    for reason in ["disk is full", "\u{5d3}\u{5d9}\u{5e1}\u{5e7}", "\u{645}\u{6cc}\u{200c}\u{62e}"] {
        assert_eq!(
            admission::check(&World::new().state, &draining(reason), ClusterVersion::NEWEST),
            [],
            "{reason}"
        );
    }
}

#[test]
fn secret_needs_https_or_a_private_address() {
    for url in [
        "https://api.example.com/v1",
        "http://localhost:8000",
        "http://127.9.0.1:8000",
        "http://10.0.0.7:8000/v1",
        "http://[::1]:8000",
        "http://[fd00::7]:8000",
        "http://[::ffff:192.168.0.7]:8000",
    ] {
        let written = World::new().put(vec![
            region("us-east"),
            zone("us-east"),
            model("house"),
            openai_node("us-east", secret_to(url)),
        ]);
        assert!(written.is_ok(), "{url}: {written:?}");
    }
}
