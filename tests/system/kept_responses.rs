//! Responses that a tenant keeps: where they are, who gets them, and when they are gone.

use crate::world::{Response, World, eventually};
use serde_json::{Value, json};
use std::time::Duration;

#[test]
fn a_conversation_outlives_its_edge_and_stays_in_its_regions() {
    let world = World::start(&["--regions", "us-east,eu-west,ap-south", "--step-time", "0ms"]);
    let key = world.tenant("acme", &["--keep-responses", "1h", "--regions", "us-east,eu-west"]);
    let other = world.tenant("globex", &["--keep-responses", "1h"]);
    let respond = |key: &str, region, mut fields: Value| -> Response {
        let usual = json!({ "model": world.model(), "temperature": 0, "max_output_tokens": 8 });
        fields.as_object_mut().unwrap().extend(usual.as_object().unwrap().clone());
        world.post_as(key, region, "/v1/responses", &fields.to_string())
    };
    let said = |role: &str, content: &Value| json!({ "role": role, "content": content });
    let (question, next) = (json!("What is Rhumb?"), json!("And an edge?"));
    let first = respond(&key, 0, json!({ "input": question })).json();
    world.kill("edge", "us-east");

    let item = &first["output"][0];
    let whole =
        [said("user", &question), said("assistant", &item["content"][0]["text"]), said("user", &next)];
    let unkept = respond(&key, 1, json!({ "input": whole, "store": false })).json();
    let by_id = json!({ "input": next, "previous_response_id": first["id"] });
    let by_item = json!({ "input": [whole[0], { "type": "item_reference", "id": item["id"] }, whole[2]] });
    let essence =
        |response: &Value| json!([response["usage"]["input_tokens"], response["output"][0]["content"]]);
    // Also at an edge that may keep nothing of this tenant.
    for (region, fields) in [(1, &by_id), (1, &by_item), (2, &by_id)] {
        assert_eq!(essence(&respond(&key, region, fields.clone()).json()), essence(&unkept), "{fields}");
    }
    let not_found = (400, "previous_response_not_found".to_owned());
    assert_eq!(respond(&other, 1, by_id.clone()).refusal(), not_found);
    assert_eq!(
        respond(&key, 1, json!({ "input": next, "previous_response_id": unkept["id"] })).refusal(),
        not_found
    );

    let bytes = |region| {
        let at_edge = world.edge_metric(region, "rhumb_edge_kept_response_bytes", "");
        [at_edge, world.voter_metric(region, "rhumb_control_plane_kept_response_bytes", "")]
    };
    eventually("eu-west has copies", SOON, || bytes(1).iter().all(|bytes| *bytes > 0.0));
    assert_eq!(bytes(2), [0.0; 2]);
    assert!(world.run(&["tenant", "set", "acme", "--keep-responses", "0"]).status.success());
    eventually("they are erased", SOON, || bytes(1) == [0.0; 2]);
    assert!(respond(&key, 1, by_id).body.contains("--keep-responses"));

    // Without voters, an edge still continues its own conversations.
    let kept = respond(&other, 1, json!({ "input": question })).json();
    for region in ["us-east", "eu-west", "ap-south"] {
        world.kill("control-plane", region);
    }
    let by_id = json!({ "input": next, "previous_response_id": kept["id"] });
    assert_eq!(respond(&other, 1, by_id.clone()).status, 200);
    assert_eq!(respond(&other, 2, by_id).refusal(), (503, "not_ready".to_owned()));
}

const SOON: Duration = Duration::from_secs(20);
