//! The aliases of models, and the bounds of their output.

use crate::admission::{faults, world_at};
use crate::world::put;
use serde_json::{Value, json};
use types::ClusterVersion;
use types::intent::{Expect, Resource};

fn model(fields: Value) -> Resource {
    Resource::Model(serde_json::from_value(fields).unwrap())
}

#[test]
fn a_name_stands_for_one_model_and_a_default_is_within_the_largest() {
    let mut world = world_at(28);
    world.put(vec![model(json!({"name": "house", "aliases": ["home"]}))]).unwrap();
    let many = Vec::from_iter((0..33).map(|number| format!("a{number}")));
    for (fields, words) in [
        (json!({"name": "barn", "aliases": ["shed"], "default_max_tokens": 9, "largest_max_tokens": 9}), ""),
        (json!({"name": "barn", "aliases": ["home"]}), "home is an alias of model house"),
        (json!({"name": "barn", "aliases": ["house"]}), "house is the name of a model"),
        (json!({"name": "barn", "aliases": ["barn"]}), "barn is the name of a model"),
        (json!({"name": "home"}), "name: is an alias of model house"),
        (json!({"name": "barn", "aliases": many}), "32"),
        (
            json!({"name": "barn", "default_max_tokens": 10, "largest_max_tokens": 9}),
            "10 is not between 1 and 9",
        ),
        (json!({"name": "barn", "largest_max_tokens": 0}), "largest_max_tokens: 0 is not between"),
    ] {
        let said = faults(&world, put(Expect::Anything, model(fields.clone())), ClusterVersion::NEWEST);
        assert!(said.contains(words) && said.is_empty() == words.is_empty(), "{fields}: {said}");
    }
}
