//! An agent without a control plane: it runs the latest intent, or says what it waits for.

use crate::node::{Edge, failure};
use crate::world::{EDGE, World, one_replica, run, stop, this_node, tiny};
use kit::ca::name;
use kit::eventually;

async fn until_ready_says(world: &World, what: &str) {
    eventually(what, async || {
        let page = world.page("/readyz").await.unwrap_or_default();
        page.contains(what).then_some(()).ok_or(page)
    })
    .await;
}

#[tokio::test]
async fn an_agent_starts_its_engines_from_the_intent_on_disk() {
    let world = World::new();
    for _ in 0..4 {
        let agent = run(&world);
        let page = world.until("us-east/n1/0-0", "serving").await;
        assert_eq!((&page["revision"], &page["live"]), (&9.into(), &false.into()));
        assert_eq!((&page["wanted"], &page["waiting"]), (&1.into(), &0.into()));
        let metrics = world.page("/metrics").await.unwrap();
        for line in [
            "rhumb_agent_intent_revision 9",
            "rhumb_agent_intent_live 0",
            "rhumb_agent_places{state=\"wanted\"} 1",
            "rhumb_agent_places{state=\"running\"} 1",
            "rhumb_agent_places{state=\"waiting\"} 0",
        ] {
            assert!(metrics.contains(line), "{line} is not in {metrics}");
        }
        stop(agent).await;
    }
}

#[tokio::test]
async fn an_agent_without_an_intent_waits_for_the_control_plane() {
    let world = World::without_intent();
    let agent = run(&world);
    let voter = world.file.control_plane[0].address.clone();
    until_ready_says(&world, &format!("waits for an intent from the control plane: {voter}")).await;
    assert!(world.page("/readyz").await.unwrap().starts_with("HTTP/1.1 503"));
    assert_eq!(world.replicas().await.unwrap()["revision"], serde_json::Value::Null);
    let edge = Edge::dial(world.file.ingress, &world.ca.issue(&name(EDGE))).await;
    assert_eq!(failure(&edge.ask(7, "nowhere").await), "no-replica");
    stop(agent).await;
}

#[tokio::test]
async fn an_agent_says_what_is_missing_in_the_intent() {
    for (resources, what) in [
        (vec![tiny(), one_replica()], "waits for node/us-east/n1 to be added to the intent"),
        (vec![this_node(), tiny()], "waits for a deployment with replicas on this node"),
    ] {
        let world = World::without_intent();
        world.keep(9, &resources);
        let agent = run(&world);
        until_ready_says(&world, what).await;
        stop(agent).await;
    }
}

#[tokio::test]
async fn an_intent_that_cannot_run_leaves_the_previous_one() {
    let world = World::new();
    // Without its version.
    world.keep(10, &[this_node(), one_replica()]);
    let agent = run(&world);
    let page = world.until("us-east/n1/0-0", "serving").await;
    assert_eq!(page["revision"], 9);
    stop(agent).await;
}
