//! What operators may write about versions, rollouts and splits.

use crate::world::{World, put};
use serde_json::{Value, from_value, json};
use state::{Command, admission};
use types::ClusterVersion;
use types::intent::{ClientId, Expect, Resource, Version, Write};

fn resource(kind: &str, mut usual: Value, fields: Value) -> Resource {
    usual.as_object_mut().unwrap().extend(fields.as_object().unwrap().clone());
    from_value(json!({ kind: usual })).unwrap()
}

/// A version for vLLM, with the digest that fits the fields.
fn version(name: &str, fields: Value) -> Resource {
    let digest = format!("sha256:{}", "0".repeat(64));
    let usual =
        json!({"version": digest, "model": "m", "name": name, "engine": {"kind": "vllm", "args": [name]}});
    let Resource::Version(mut version) = resource("version", usual, fields) else { unreachable!() };
    version.version = match &version.engine {
        Some(engine) => Version::digest_of(&version.model, &version.files, engine),
        None => Version::digest_of_name(&version.model, &name.parse().unwrap()),
    };
    Resource::Version(version)
}

fn digest(version: &Resource) -> String {
    version.id().to_string().replace("version/", "")
}

fn faults(world: &World, resources: Vec<Resource>) -> String {
    let changes = resources.into_iter().map(|resource| put(Expect::Anything, resource)).collect();
    let write = Write { client: ClientId([9; 16]), sequence: 1, changes, expects_shrink: false, act: None };
    admission::check(&world.state, &write, ClusterVersion::NEWEST).iter().map(ToString::to_string).collect()
}

#[test]
fn what_could_not_be_fetched_started_or_judged_is_rejected() {
    let [v1, v2, v3] = ["v1", "v2", "v3"].map(|name| version(name, json!({})));
    let named = version("named", json!({"engine": null}));
    let deployment = |fields| {
        let engine = json!({"kind": "vllm", "args": ["v1"]});
        let placements = [json!({"region": "us-east"})];
        let usual = json!({"model": "m", "version": digest(&v1), "engine": engine, "placements": placements, "scaling": {"max": 2}});
        resource("deployment", usual, fields)
    };
    let rollout = |fields| {
        let (from, to) = (digest(&v1), digest(&v2));
        let usual = json!({"model": "m", "from": from, "to": to, "regions": ["us-east"], "started_unix_ms": 1, "state": "running"});
        resource("rollout", usual, fields)
    };
    let split = |fields| resource("split", json!({"model": "m"}), fields);
    let with_file = |path: &str| {
        version("v4", json!({"origin": "upload", "files": {path: {"bytes": 1, "digest": digest(&v1)}}}))
    };
    let mut world = World::new();
    assert!(faults(&world, vec![v1.clone()]).contains("needs cluster version 8"));
    let _ = world.apply(Command::RaiseVersion(ClusterVersion::NEWEST));
    let model = resource("model", json!({"name": "m"}), json!({}));
    let good = vec![
        model,
        v1.clone(),
        v2.clone(),
        v3.clone(),
        named.clone(),
        deployment(json!({})),
        rollout(json!({})),
    ];
    assert_eq!(faults(&world, good.iter().cloned().chain([with_file("a/b.gguf")]).collect()), "");
    world.put(good).unwrap();

    let Resource::Version(mut forged) = version("v4", json!({})) else { unreachable!() };
    forged.engine.as_mut().unwrap().args.clear();
    let pods = json!([{"region": "us-east", "scaler": {"kind": "kubernetes", "namespace": "n", "deployment": "d", "port": 1}}]);
    let share = |version, percent| json!({"version": digest(version), "percent": percent});
    for (wrong, says) in [
        (with_file("../../etc/passwd"), "is not the path of a file inside a directory"),
        (with_file("/etc/passwd"), "is not the path of a file inside a directory"),
        (Resource::Version(forged), "does not match its files and engine"),
        (version("v4", json!({"name": "v1"})), &digest(&v1)),
        (version("v4", json!({"origin": "http://a/b"})), "must be upload, or begin with"),
        (version("v4", json!({"engine": {"kind": "vllm", "args": ["--port=1"]}})), "--port"),
        (
            deployment(json!({"engine": {"kind": "vllm", "args": ["other"]}})),
            "differs from that of its version",
        ),
        (
            deployment(json!({"version": digest(&v3), "engine": {"kind": "vllm", "args": ["v3"]}})),
            "during a rollout",
        ),
        (deployment(json!({"placements": pods})), "v2 needs its own `--target`"),
        (rollout(json!({"to": digest(&v3), "started_unix_ms": 2})), "another one is in progress"),
        (rollout(json!({"state": "promoted"})), "only the leader promotes"),
        (rollout(json!({"settings": {"steps": [50, 25]}})), "rising percentages"),
        (rollout(json!({"settings": {"steps": []}})), "steps"),
        (split(json!({"shares": [share(&v2, 60), share(&v3, 41)]})), "add up to 101 %"),
        (split(json!({"shadow": share(&named, 5)})), "named names no engine"),
        (resource("model", json!({"name": "m"}), json!({"fallbacks": ["m"]})), "must be other models"),
    ] {
        let found = faults(&world, vec![wrong]);
        assert!(found.contains(says), "{says}: {found}");
    }
}
