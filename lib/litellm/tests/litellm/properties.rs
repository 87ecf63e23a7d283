//! What holds for every configuration. `World` also checks that voters accept each result.

use crate::world::World;
use proptest::prelude::*;
use proptest::sample::select;
use serde_json::{Value, json};

fn name() -> impl Strategy<Value = String> {
    prop_oneof![4 => "[ab]", 1 => "[ab -]{0,3}", 1 => ".{0,5}", 1 => "a{126}[ ab]{2,4}"]
}

fn number() -> impl Strategy<Value = Value> {
    let text = select(vec![
        "0",
        "1",
        "7",
        "-1",
        "0.5",
        "1e-7",
        "3e-13",
        "5000",
        "1e15",
        "1e300",
        "NaN",
        "os.environ/X",
    ]);
    prop_oneof![6 => text.prop_map(Value::from), 1 => Just(json!(null)), 1 => Just(json!([1]))]
}

fn numbers(keys: &'static str) -> impl Strategy<Value = Value> {
    let keys = select(Vec::from_iter(keys.split(' ')));
    prop::collection::vec((keys, number()), 0..5).prop_map(Value::from_iter)
}

fn deployment() -> impl Strategy<Value = Value> {
    let keys = "rpm tpm timeout max_parallel_requests input_cost_per_token output_cost_per_token cache_read_input_token_cost";
    let model = "(openai|ollama|azure|gemini|bedrock)/.{1,4}";
    let url =
        prop::option::of("https?://(x|X-{40}x|1x|0\\.0\\.0\\.0|\\[::\\]|10\\.0\\.0\\.1)(:81)?(/v1|/openai)?");
    let key = prop::option::of("os\\.environ/(_|a|A|A{70})|none|.{1,3}");
    (name(), model, url, key, numbers(keys), numbers(keys)).prop_map(
        |(name, model, url, key, mut parameters, info)| {
            parameters["model"] = json!(model);
            parameters["api_base"] = json!(url);
            parameters["api_key"] = json!(key);
            json!({"model_name": name, "litellm_params": parameters, "model_info": info})
        },
    )
}

fn configuration() -> impl Strategy<Value = Value> {
    let chains = || {
        prop::collection::vec(
            prop::collection::btree_map(name(), prop::collection::vec(name(), 0..3), 1),
            0..3,
        )
    };
    let aliases = prop::collection::btree_map(name(), name(), 0..3);
    let parts = (
        prop::collection::vec(deployment(), 0..6),
        chains(),
        chains(),
        aliases,
        number(),
        number(),
        number(),
    );
    parts.prop_map(|(deployments, fallbacks, long, aliases, budget, ttl, parallel)| {
        json!({
            "model_list": deployments,
            "router_settings": {"fallbacks": fallbacks, "context_window_fallbacks": long, "model_group_alias": aliases},
            "litellm_settings": {"max_budget": budget, "budget_duration": "30d", "cache": true, "cache_params": {"ttl": ttl}},
            "general_settings": {"global_max_parallel_requests": parallel},
        })
    })
}

/// JSON pointers to all mappings.
fn mappings(value: &Value, at: &str) -> Vec<String> {
    let below =
        |key: &str, child| mappings(child, &format!("{at}/{}", key.replace('~', "~0").replace('/', "~1")));
    match value {
        Value::Object(map) => {
            map.iter().flat_map(|(key, child)| below(key, child)).chain([at.to_owned()]).collect()
        }
        Value::Array(items) => {
            items.iter().enumerate().flat_map(|(at, item)| below(&at.to_string(), item)).collect()
        }
        _ => Vec::new(),
    }
}

/// JSON is YAML, once the characters that YAML forbids are escaped.
fn yaml(value: &Value) -> String {
    let escaped = |letter: char| match letter {
        ' '..='~' => letter.to_string(),
        _ => format!("\\U{:08X}", u32::from(letter)),
    };
    value.to_string().chars().map(escaped).collect()
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn a_new_setting_anywhere_is_listed_or_below_one_that_is_left_out(
        mut configuration in configuration(),
        place: prop::sample::Index,
    ) {
        let before = World::default().import(&yaml(&configuration)).unwrap();
        let pointer = place.get(&mappings(&configuration, "")).clone();
        configuration.pointer_mut(&pointer).unwrap()["novel"] = json!("hunter2!");
        let after = World::default().import(&yaml(&configuration)).unwrap();
        prop_assert_eq!(&after.file, &before.file);
        if !after.omissions.iter().any(|it| it.setting.ends_with("novel")) {
            // Then its whole deployment must be missing, and listed.
            let at: usize = pointer.strip_prefix("/model_list/").unwrap()[..1].parse().unwrap();
            configuration["model_list"].as_array_mut().unwrap().remove(at);
            let without = World::default().import(&yaml(&configuration)).unwrap();
            prop_assert_eq!(&without.file, &after.file);
            prop_assert_eq!(without.omissions.len() + 1, after.omissions.len());
        }
    }

    #[test]
    fn damaged_yaml_is_imported_or_rejected(
        configuration in configuration(),
        place: prop::sample::Index,
        damage in "[\\[\\]{}&*!:,#'\"<a \n-]{1,4}",
    ) {
        let mut text = yaml(&configuration);
        text.insert_str(place.index(text.len()), &damage);
        let _ = World::default().import(&text);
    }
}
