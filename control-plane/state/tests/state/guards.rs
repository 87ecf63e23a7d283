//! The rules for guards, and for those who name them.

use crate::admission::{faults, world_at};
use crate::world::{put, region, tenant};
use serde_json::{Value, from_value, json};
use types::ClusterVersion;
use types::intent::{Expect, Resource};

fn guard(mut fields: Value) -> Resource {
    fields["name"] = "g".into();
    Resource::Guard(from_value(fields).unwrap())
}

fn naming(mut resource: Resource, guards: &[&str]) -> Resource {
    let named = Vec::from_iter(guards.iter().map(|name| name.parse().unwrap())).into();
    match &mut resource {
        Resource::Tenant(tenant) => tenant.guards = named,
        Resource::Region(region) => region.guards = named,
        other => panic!("{other:?} names no guards"),
    }
    resource
}

#[test]
fn a_guard_that_would_not_work_is_rejected() {
    let world = world_at(25);
    let check = |resource| faults(&world, put(Expect::Anything, resource), ClusterVersion::NEWEST);
    for (fields, says) in [
        (json!({}), "model: is missing"),
        (json!({"patterns": ["a"], "threshold": 0.5}), "model: is missing"),
        (json!({"patterns": ["a", "("]}), "patterns[1]: is not a regular expression: unclosed group"),
        (json!({"patterns": ["a*"]}), "patterns[0]: matches an empty text"),
        (json!({"patterns": [r"\w{1000}{1000}"]}), "patterns: are too large when compiled"),
        (json!({"patterns": ["a".repeat(16_385)]}), "patterns: are longer than 16 KiB"),
        (json!({"patterns": vec!["a"; 257]}), "patterns: "),
        (
            json!({"model": "house", "speaks": "qwen3guard", "categories": ["violent"]}),
            "categories: has \"violent\"",
        ),
        (
            json!({"model": "house", "labels": ["insult"], "categories": ["insults"]}),
            "categories: has \"insults\"",
        ),
        (json!({"model": "house", "categories": ["insult"]}), "categories: need `labels`"),
        (
            json!({"model": "house", "speaks": "moderations", "labels": ["a"]}),
            "labels: are only for a classifier",
        ),
        (json!({"rules": [{"name": "cards"}]}), "rules[0].name: \"cards\" has no pattern"),
        (json!({"rules": [{"name": "model", "pattern": "a"}]}), "rules[0].name: \"model\" is reserved"),
        (json!({"rules": [{"name": "card"}, {"name": "card"}]}), "rules[1]: "),
        (json!({"rules": [{"name": "a", "pattern": r"\b|a"}]}), "rules[0].pattern: matches an empty text"),
        (json!({"rules": [{"name": "card"}], "canary": "a"}), "canary: tests a model"),
        (json!({"model": "house", "canary": " "}), "canary: is empty"),
        (
            json!({"model": "house", "allow_unreadable": true, "allow_unreadable_kinds": ["images"]}),
            "allow_unreadable_kinds: has no effect",
        ),
        (json!({"model": "house", "timeout_ms": 0}), "timeout_ms: "),
        (json!({"model": "house", "piece_bytes": 255}), "piece_bytes: "),
    ] {
        let found = check(guard(fields));
        assert!(found.starts_with(&format!("guard/g: {says}")), "{says}: {found}");
    }
    let good = json!({"patterns": [r"\bACME-\d{6}\b"], "model": "house", "speaks": "llama-guard", "categories": ["S1"]});
    assert_eq!(check(guard(good)), "");
    assert!(check(naming(tenant("acme"), &["g", "g"])).starts_with("tenant/acme: guards[1]: "));
    let nine = ["a", "b", "c", "d", "e", "f", "g", "h", "i"];
    assert!(check(naming(region("us-east"), &nine)).starts_with("region/us-east: guards: "));
}

#[test]
fn guards_need_version_16_of_the_cluster_and_of_a_client_that_rewrites_their_user() {
    let mut world = world_at(16);
    let old_client = ClusterVersion::from_client(15);
    let all = [
        guard(json!({"patterns": ["a"]})),
        naming(tenant("acme"), &["g"]),
        naming(region("us-east"), &["g"]),
    ];
    for resource in all.clone() {
        let found = faults(&world_at(15), put(Expect::Anything, resource), ClusterVersion::NEWEST);
        assert!(found.contains("needs cluster version 16"), "{found}");
    }
    world.put(all.into()).unwrap();
    for resource in [tenant("acme"), region("us-east")] {
        let found = faults(&world, put(Expect::Anything, resource), old_client);
        assert!(found.contains("guards: is set, and this client is too old"), "{found}");
    }
}

/// `region/a` is the smallest id there is, where the search for users begins.
#[test]
fn a_guard_and_its_model_stay_while_they_are_used() {
    let mut world = world_at(16);
    assert!(world.put(vec![naming(region("a"), &["g"])]).is_err(), "the guard does not exist");
    let judge = crate::world::model("judge");
    world.put(vec![judge, guard(json!({"model": "judge"})), naming(region("a"), &["g"])]).unwrap();
    assert_eq!(world.delete("guard/g").unwrap_err()[0].to_string(), "guard/g: is used by region/a");
    assert_eq!(world.delete("model/judge").unwrap_err()[0].to_string(), "model/judge: is used by guard/g");
    world.put(vec![region("a")]).unwrap();
    world.delete("guard/g").unwrap();
}
