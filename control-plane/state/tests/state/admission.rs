//! What a cluster of an older version, or a client of an older release, must not write.

use crate::world::{World, delete, key, openai_node, put, server, tenant};
use serde_json::{Value, json};
use state::{Command, admission};
use types::ClusterVersion;
use types::intent::{Change, ClientId, Dialect, Expect, OpenAiServer, Policy, Resource, Write};

pub fn faults(world: &World, change: Change, client: ClusterVersion) -> String {
    let changes = vec![change];
    let write = Write { client: ClientId([9; 16]), sequence: 1, changes, expects_shrink: false, act: None };
    admission::check(&world.state, &write, client).iter().map(ToString::to_string).collect()
}

fn pinned(dialect: Dialect, quirks: &[&str]) -> Change {
    let quirks = quirks.iter().map(ToString::to_string).collect();
    let server = OpenAiServer { dialect, quirks, ..server("us-east", &["house"]) };
    put(Expect::Anything, openai_node("us-east", server))
}

/// A deployment of vLLM, with these fields replaced.
fn scaled(fields: Value) -> Change {
    let mut deployment = json!({
        "model": "house",
        "engine": {"kind": "vllm", "args": ["/m"]},
        "placements": [{"region": "us-east"}],
        "scaling": {"max": 2},
    });
    deployment.as_object_mut().unwrap().extend(fields.as_object().unwrap().clone());
    put(Expect::Anything, Resource::Deployment(serde_json::from_value(deployment).unwrap()))
}

fn with_scaler(scaler: &str) -> Change {
    scaled(
        json!({"placements": [{"region": "us-east", "scaler": serde_json::from_str::<Value>(scaler).unwrap()}]}),
    )
}

const GCP: &str = r#"{"kind": "gcp", "project": "acme.com:llm", "region": "us-central1", "group": "gpus"}"#;
const AZURE: &str = r#"{"kind": "azure", "subscription": "0b1f6471-1bf0-4dda-aec3-cb9272f09590", "resource_group": "LLM_(a)", "scale_set": "gpus"}"#;

pub fn world_at(version: u32) -> World {
    let mut world = World::new();
    let _ = world.apply(Command::RaiseVersion(ClusterVersion::new(version).unwrap()));
    world
}

#[test]
fn each_change_is_rejected_until_the_version_of_its_newest_field() {
    let any = |resource| put(Expect::Anything, resource);
    let policy = Policy {
        prompt_cache: "shared".parse().unwrap(),
        keep_responses_seconds: Some(60),
        ..Policy::named("gold".parse().unwrap())
    };
    let with_key =
        OpenAiServer { key: "sk-1".parse().ok(), dialect: Dialect::Vllm, ..server("us-east", &[]) };
    for (change, field, since) in [
        (any(tenant("acme.com")), "name", 4),
        (delete(Expect::Anything, "policy/Gold"), "name", 4),
        (any(key(2, "acme.com")), "tenant", 4),
        (any(Resource::Policy(policy)), "keep_responses_seconds", 4),
        (any(openai_node("us-east", with_key)), "dialect", 6),
        (pinned(Dialect::Auto, &["no-effort"]), "quirks", 6),
        (scaled(json!({})), "scaling", 7),
        (with_scaler(GCP), "scaler", 15),
        (with_scaler(AZURE), "scaler", 15),
    ] {
        for older in 1..since {
            let found = faults(&world_at(older), change.clone(), ClusterVersion::NEWEST);
            assert!(
                found.contains(&format!(": {field}: needs cluster version {since};")),
                "{older}: {found}"
            );
        }
        assert_eq!(faults(&world_at(since), change, ClusterVersion::NEWEST), "");
    }
}

#[test]
fn only_a_client_that_knows_a_field_can_remove_it() {
    let (mut world, old) = (world_at(6), ClusterVersion::from_client(0));
    assert_eq!(faults(&world, pinned(Dialect::Auto, &[]), old), "");
    world.write(vec![pinned(Dialect::Vllm, &[])]).unwrap();
    let found = faults(&world, pinned(Dialect::Auto, &[]), old);
    assert!(found.starts_with("node/us-east/vllm: dialect: is set, and this client is too old"), "{found}");
    assert_eq!(faults(&world, pinned(Dialect::Auto, &[]), ClusterVersion::NEWEST), "");
    assert_eq!(faults(&world, pinned(Dialect::Ollama, &[]), old), "", "it has shown that it knows the field");
    assert_eq!(faults(&world, delete(Expect::Anything, "node/us-east/vllm"), old), "");
}

#[test]
fn quirks_must_be_known_and_consistent() {
    let world = world_at(6);
    let faults = |quirks| faults(&world, pinned(Dialect::Auto, quirks), ClusterVersion::NEWEST);
    assert_eq!(faults(&["only-max-tokens", "no-user", "at-most-8192-tokens"]), "");
    for (quirks, says) in [
        (&["no-efort"][..], "quirks: \"no-efort\" is not a quirk; the quirks are no-stream-options, "),
        (&["at-most-0-tokens"], "is not a quirk"),
        (&["no-user", "no-user"], "no-user is listed twice"),
        (&["only-max-tokens", "only-max-completion-tokens"], "contradicts only-max-tokens"),
        (&["at-most-1-tokens", "at-most-2-tokens"], "contradicts at-most-1-tokens"),
    ] {
        assert!(faults(quirks).contains(says), "{}", faults(quirks));
    }
}

#[test]
fn a_deployment_that_the_planner_could_not_follow_is_rejected() {
    let (world, aws) = (world_at(7), json!({"kind": "aws", "region": "us-east-1", "group": "g"}));
    let twins = json!([{"region": "us-east", "scaler": aws}, {"region": "eu-west", "scaler": aws}]);
    for (fields, says) in [
        (json!({"scaling": null}), "scaling: is missing, and a stock engine needs it"),
        (json!({"scaling": {"min": 3, "max": 2}}), "scaling.min"),
        (json!({"scaling": {"max": 2, "budget_per_hour": "9"}}), "price_per_hour: is missing"),
        (json!({"scaling": {"max": 2, "headroom": true}}), "needs at least two regions"),
        (json!({"placements": [{"region": "us-east", "min": 3}]}), "less than the `min` of all placements"),
        (
            json!({"placements": [{"region": "us-east", "replicas_per_node": 1}]}),
            "is for the built-in engine",
        ),
        (
            json!({"scaling": {"max": 2, "budget_per_hour": "4"}, "placements": [{"region": "us-east", "price_per_hour": "5"}]}),
            "one replica",
        ),
        (json!({"placements": twins}), "deployment/house in eu-west"),
        (
            json!({"engine": {"kind": "llama.cpp", "args": ["-m", "/m"]}, "needs": {"nodes": 2}}),
            "can span nodes",
        ),
        (
            json!({"engine": {"kind": "vllm", "args": ["/m"], "env": {"CUDA_VISIBLE_DEVICES": "0"}}}),
            "set `needs.gpus`",
        ),
        (json!({"engine": {"kind": "vllm", "args": ["/m", "--port", "1"]}}), "--port"),
    ] {
        let found = faults(&world, scaled(fields), ClusterVersion::NEWEST);
        assert!(found.contains(says), "{says}: {found}");
    }
    let found = faults(&world, delete(Expect::Anything, "pool/us-east/house"), ClusterVersion::NEWEST);
    assert!(found.contains("only the planner writes pools"), "{found}");
}

#[test]
fn kinds_of_hardware_and_shares_that_could_not_work_are_rejected() {
    let world = world_at(30);
    let spot = || json!([{"name": "spot"}]);
    let beside = |own: Value| {
        let mut both = json!([own, {"hardware": "spot"}]);
        both[1]["scaler"] = both[0]["scaler"].clone();
        (both[0]["region"], both[1]["region"]) = (json!("us-east"), json!("us-east"));
        json!({"hardware": spot(), "placements": both})
    };
    let share = json!({"gpus": 1, "gpu_share_mib": 4000});
    for (fields, words) in [
        (beside(json!({})), ""),
        (json!({"needs": share}), ""),
        (json!({"placements": [{"region": "us-east", "hardware": "spot"}]}), "is not the name of one"),
        (json!({"hardware": [{"name": "spot"}, {"name": "spot"}]}), "hardware[1]"),
        (json!({"hardware": (["a", "b", "c", "d", "e"].map(|name| json!({"name": name})))}), "hardware"),
        (json!({"hardware": [{"name": "spot", "slots": 0}]}), "hardware[0].slots"),
        (json!({"hardware": [{"name": "spot", "needs": {"gpu_type": "H100"}}]}), "on spot"),
        (json!({"hardware": [{"name": "spot", "args": ["--port", "1"]}]}), "on spot"),
        (beside(json!({"tenants": ["acme"]})), "must be the same for all kinds"),
        (beside(json!({"scaler": {"kind": "keda"}})), "only one kind of hardware"),
        (
            beside(json!({"scaler": {"kind": "aws", "region": "us-east-1", "group": "g"}})),
            "deployment/house in us-east",
        ),
        (json!({"needs": {"gpus": 2, "gpu_share_mib": 4000}}), "share of one GPU"),
        (json!({"needs": {"gpus": 1, "gpu_share_mib": 8}}), "256"),
        (json!({"needs": {"gpus": 1, "gpu_group": "a"}}), "has no effect"),
        (json!({"needs": share, "prefill": {"max": 1}}), "`prefill`"),
        (
            json!({"needs": share, "engine": {"kind": "vllm", "args": ["/m", "--gpu_memory_utilization=0.5"]}}),
            "agents set it",
        ),
        (json!({"scaling": {"max": 1, "priority": 1001}}), "scaling.priority"),
    ] {
        let found = faults(&world, scaled(fields.clone()), ClusterVersion::NEWEST);
        assert!(found.contains(words) && found.is_empty() == words.is_empty(), "{fields}: {found}");
    }
    let early = faults(&world_at(29), scaled(beside(json!({}))), ClusterVersion::NEWEST);
    assert!(early.contains("cluster version 30"), "{early}");
}

#[test]
fn reservations_that_the_limits_cannot_keep_are_rejected() {
    let world = world_at(31);
    let placement = |region: &str| json!({"region": region, "price_per_hour": "2"});
    let with = |scaling: Value, requests: [u32; 2]| {
        let reservations = [("a", requests[0]), ("b", requests[1])]
            .map(|(tenant, requests)| json!({"tenant": tenant, "requests": requests}));
        let engine = json!({"kind": "vllm", "args": ["/m"], "slots": 10});
        let placements = [placement("us-east"), placement("eu-west")];
        scaled(
            json!({"engine": engine, "placements": placements, "scaling": scaling, "reservations": reservations}),
        )
    };
    for (scaling, requests, words) in [
        (json!({"max": 4}), [30, 10], ""),
        (json!({"max": 4}), [30, 11], "need 41 slots together, but `scaling.max` allows at most 40"),
        (json!({"max": 4, "budget_per_hour": "7.9"}), [30, 1], "the budget allows at most 30"),
        (json!({"max": 5, "headroom": true}), [20, 1], "at most 20 after the loss of a region"),
        (json!({"max": 4}), [0, 1], "reservations[0].requests"),
    ] {
        let found = faults(&world, with(scaling, requests), ClusterVersion::NEWEST);
        assert!(
            found.contains(words) && found.contains("slots together") == words.contains("at most"),
            "{words}: {found}"
        );
    }
}

#[test]
fn a_schedule_that_could_not_be_followed_is_rejected() {
    let world = world_at(31);
    let with = |field: &str, value: Value| {
        let mut entry = json!({"min": 2, "from": "08:00", "to": "18:00", "time_zone": "Asia/Kolkata"});
        entry[field] = value;
        scaled(json!({"scaling": {"max": 4}, "schedule": [entry]}))
    };
    for (field, value, words) in [
        ("days", json!(["sat"]), ""),
        ("min", json!(5), "schedule[0].min"),
        ("to", json!("08:00"), "00:00 to 24:00"),
        ("time_zone", json!("CEST"), "IANA"),
        ("time_zone", json!("../../etc/passwd"), "IANA"),
    ] {
        let found = faults(&world, with(field, value), ClusterVersion::NEWEST);
        assert!(found.contains(words) && found.is_empty() == words.is_empty(), "{field}: {found}");
    }
    let early = faults(&world_at(30), with("min", json!(1)), ClusterVersion::NEWEST);
    assert!(early.contains("cluster version 31"), "{early}");
}

#[test]
fn targets_need_a_time_and_a_percentile() {
    for (version, targets, words) in [
        (31, json!({"each_token_ms": 1}), ""),
        (30, json!({"each_token_ms": 1}), "cluster version 31"),
        (31, json!({"percentile": 99}), "needs `first_token_ms` or"),
        (31, json!({"first_token_ms": 0}), "first_token_ms"),
        (31, json!({"first_token_ms": 500, "percentile": 100}), "percentile"),
    ] {
        let deployment = scaled(json!({"scaling": {"max": 4, "targets": targets}}));
        let found = faults(&world_at(version), deployment, ClusterVersion::NEWEST);
        assert!(found.contains(words) && found.is_empty() == words.is_empty(), "{targets}: {found}");
    }
}

#[test]
fn the_names_of_a_scaler_cannot_lead_to_another_resource() {
    for (scaler, says) in [
        (GCP.replace("acme.com:llm", ".."), "project: must be the id"),
        (GCP.replace("gpus", "regions/r/instanceGroupManagers/gpus"), "group: must be the name"),
        (AZURE.replace("0b1f6471-1bf0-4dda-aec3-cb9272f09590", "Production"), "subscription: must be the id"),
        (AZURE.replace("gpus", ""), "scale_set: must be a name"),
    ] {
        let found = faults(&world_at(15), with_scaler(&scaler), ClusterVersion::NEWEST);
        assert!(found.contains(says), "{says}: {found}");
    }
}

#[test]
fn a_drain_of_a_pod_needs_the_pod_and_ends_with_it() {
    let resource = |json| serde_json::from_value::<Resource>(json).unwrap();
    let pool = |pod| {
        let scaler = json!({"kind": "kubernetes", "namespace": "n", "deployment": "d", "port": 1});
        let replica = json!({"name": pod, "state": "active", "spec": 0});
        resource(json!({"pool": {"pool": "us-east/house", "scaler": scaler, "replicas": [replica]}}))
    };
    let drain = put(Expect::Anything, resource(json!({"drain": {"scope": "us-east/pod-a", "pod": true}})));
    let says = |world: &World| faults(world, drain.clone(), ClusterVersion::NEWEST);
    let mut world = world_at(15);
    assert!(says(&world_at(14)).contains("pod: needs cluster version 15"));
    assert!(says(&world).contains("is not a pod of a scaler"));
    world.put(vec![pool("pod-a")]).unwrap();
    assert_eq!(says(&world), "");
    world.write(vec![drain.clone()]).unwrap();
    assert_eq!(state::plan::lift_drains(&world.state, types::UnixMs(1)), []);
    world.put(vec![pool("pod-b")]).unwrap();
    assert_eq!(state::plan::lift_drains(&world.state, types::UnixMs(1)).len(), 1);
}
