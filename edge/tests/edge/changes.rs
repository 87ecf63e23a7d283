//! Changes of intent while requests are running.

use crate::intent::{VERSION, drain, key_of};
use crate::node::Act;
use crate::world::{Got, STREAM, Scene, World, got};
use kit::intent::node;
use kit::voter::{Change, Voter};
use proto::signal::NodeReport;
use std::time::Duration;
use types::intent::{Policy, Resource, ResourceId};
use types::{Failure, LoadFrame, LoadState};

fn id(text: &str) -> ResourceId {
    text.parse().unwrap()
}

/// Changes intent while the near node is in the middle of a stream, and returns what the client got.
async fn during_a_stream(world: &World, voter: &Voter, changes: Vec<Change>) -> Got {
    world.near.will([Act::WaitAfter(1)]);
    let running = world.begin("anyone", STREAM).await;
    assert_eq!(running.0, 200);
    voter.change(changes).await.unwrap();
    world.near.will([]);
    world.far.will([]);
    for _ in 0..3 {
        // Not with `ask`, which would let the stream continue.
        let got = got(world.begin("anyone", "").await, || {}).await;
        assert_eq!(got.status, 200, "{}", got.body);
    }
    world.near.go_on();
    got(running, || {}).await
}

fn assert_complete(got: &Got) {
    assert!(got.whole && got.body.ends_with("data: [DONE]\n\n"), "{}", got.body);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_drain_moves_new_requests_and_interrupts_none() {
    let (world, voter) = World::live().await;
    for scope in ["us-east", "us-east/n1"] {
        let running = during_a_stream(&world, &voter, vec![Change::Put(drain(scope))]).await;
        assert_complete(&running);
        assert_eq!((world.near.seen().len(), world.far.seen().len()), (0, 3), "{scope}");
        voter.change(vec![Change::Delete(id(&format!("drain/{scope}")))]).await.unwrap();
        assert_eq!(world.ask("").await.status, 200);
        assert_eq!(world.near.seen().len(), 1, "{scope} is back");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn requests_are_refused_with_a_reason_when_all_nodes_are_drained() {
    let (world, voter) = World::live().await;
    let everywhere = ["us-east", "eu-west"].map(|scope| Change::Put(drain(scope)));
    voter.change(everywhere.to_vec()).await.unwrap();
    let got = world.ask("").await;
    assert_eq!(got.status, 503);
    assert!(got.body.contains("no_capacity") && got.body.contains("drained"), "{}", got.body);
    assert!(got.headers.contains_key("retry-after"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_is_removed_finishes_its_streams() {
    let (world, voter) = World::live().await;
    let running = during_a_stream(&world, &voter, vec![Change::Delete(id("node/us-east/n1"))]).await;
    assert_complete(&running);
    assert_eq!((world.near.seen().len(), world.far.seen().len()), (0, 3));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_moves_is_used_at_its_new_address() {
    let (world, voter) = World::live().await;
    world.near.until_probed().await;
    let moved = world.replacement().await;
    let running =
        during_a_stream(&world, &voter, vec![Change::Put(node("us-east", "n1", moved.address))]).await;
    assert_complete(&running);
    assert_eq!((world.near.seen().len(), moved.seen().len()), (0, 3));
    moved.until_probed().await;
}

/// Finishes before three probes are missed, since the reason would then be another one.
#[tokio::test(flavor = "multi_thread")]
async fn reports_count_for_nodes_that_answer_no_probes() {
    let scene = Scene::set().await;
    scene.far.answer_no_probes();
    let voter = scene.voter(scene.resources()).await;
    let frame = LoadFrame { state: LoadState::Serving, replicas: 0, ..LoadFrame::default() };
    let loads = vec![(VERSION.parse().unwrap(), frame)];
    let node = "eu-west/n1".parse().unwrap();
    voter.relay(vec![(&NodeReport { node, loads, age: Duration::from_millis(500) }).into()]);
    let world = scene.start(Some(&voter)).await;
    world.until_ready().await;
    let refused = loop {
        let got = world.ask_as("european", "").await;
        if got.status != 200 {
            break got;
        }
    };
    assert_eq!(refused.status, 503);
    assert!(refused.body.contains("no replica of this model version"), "{}", refused.body);
    assert_eq!(world.ask("").await.status, 200);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_revoked_key_is_refused_at_the_next_request() {
    let (world, voter) = World::live().await;
    world.far.will([Act::WaitAfter(1)]);
    let running = world.begin("european", STREAM).await;
    voter.change(vec![Change::Delete(ResourceId::Key(key_of("european").id))]).await.unwrap();
    let refused = world.ask_as("european", "").await;
    assert_eq!(refused.status, 401, "{}", refused.body);
    assert!(refused.body.contains("invalid_api_key"), "{}", refused.body);
    assert_eq!(world.ask("").await.status, 200, "other keys still work");
    world.far.go_on();
    assert_complete(&got(running, || {}).await);
    voter.change(vec![Change::Put(Resource::Key(key_of("european")))]).await.unwrap();
    world.far.will([]);
    assert_eq!(world.ask_as("european", "").await.status, 200, "a new key works at once");
}

/// The key may start nothing new, but what it has begun is finished, also on another node.
#[tokio::test(flavor = "multi_thread")]
async fn a_stream_of_a_revoked_key_is_still_resumed() {
    let (world, voter) = World::live().await;
    world.near.will([Act::DieAfter(1)]);
    let running = world.begin("anyone", STREAM).await;
    voter.change(vec![Change::Delete(ResourceId::Key(key_of("anyone").id))]).await.unwrap();
    world.near.go_on();
    let got = got(running, || {}).await;
    assert_complete(&got);
    assert!(got.body.contains("rhumb-resume exact"), "{}", got.body);
}

/// Keeps the tenant `anyone` to one region.
async fn keep_to(region: &str, voter: &Voter) {
    let regions = Some(vec![region.parse().unwrap()]);
    let policy = Policy { regions: regions.into(), ..Policy::named("anywhere".parse().unwrap()) };
    voter.change(vec![Change::Put(Resource::Policy(policy))]).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stream_is_resumed_only_where_its_tenant_may_go_now() {
    let (world, voter) = World::live().await;
    for (region, code) in [("eu-west", "rhumb-resume exact"), ("us-east", "stream_interrupted")] {
        keep_to("us-east", &voter).await;
        world.far.will([]);
        world.near.will([Act::DieAfter(1)].into_iter().chain(std::iter::repeat_n(Act::EndAfter(0), 6)));
        let running = world.begin("anyone", STREAM).await;
        keep_to(region, &voter).await;
        world.near.go_on();
        let got = got(running, || {}).await;
        assert!(got.whole && got.body.contains(code), "{region}: {got:?}");
        assert_eq!(world.near.seen().len() > 1, region == "us-east", "{region}");
        assert_eq!(world.far.seen().is_empty(), region == "us-east", "{region}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_request_is_retried_only_where_its_tenant_may_go_now() {
    let (world, voter) = World::live().await;
    world.near.will([Act::Later(Box::new(Act::Fail(Failure::ReplicaFailed)))]);
    let restricted = async {
        world.near.until_asked().await;
        keep_to("us-east", &voter).await;
        world.near.go_on();
    };
    let (got, ()) = tokio::join!(world.begin("anyone", STREAM), restricted);
    assert_eq!((got.0, world.near.seen().len(), world.far.seen().len()), (200, 2, 0));
}

#[tokio::test(flavor = "multi_thread")]
async fn streams_of_a_deleted_tenant_finish_and_are_counted() {
    let (world, voter) = World::live().await;
    world.far.will([Act::WaitAfter(1)]);
    let running = world.begin("european", STREAM).await;
    let gone = [ResourceId::Key(key_of("european").id), id("tenant/european")];
    voter.change(gone.map(Change::Delete).to_vec()).await.unwrap();
    assert_eq!(world.ask_as("european", "").await.status, 401);
    world.far.go_on();
    assert_complete(&got(running, || {}).await);
    let counted = voter.until_counted(1).await;
    assert_eq!(counted.lines[0].tenant.as_str(), "european");
    assert_eq!(counted.totals().completion_tokens, 3);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_inconsistent_snapshot_is_rejected_and_the_old_one_stays() {
    let (world, voter) = World::live().await;
    let refused = voter.change(vec![Change::Delete(id("zone/us-east/a"))]).await.unwrap_err();
    assert!(refused.contains("node/us-east/n1 names zone/us-east/a"), "{refused}");
    let refused = voter.change(vec![Change::Delete(id("policy/europe"))]).await.unwrap_err();
    assert!(refused.contains("tenant/european names policy/europe"), "{refused}");
    assert_eq!(world.ask("").await.status, 200);
    assert_eq!(world.ask_as("european", "").await.status, 200);
    assert_eq!(
        (world.near.seen().len(), world.far.seen().len()),
        (1, 1),
        "the tenant's regions must not change"
    );
    let metrics = world.admin("/metrics").await.body;
    for line in [
        r#"rhumb_edge_intent_refused_total{interest="routing"} 1"#,
        r#"rhumb_edge_intent_refused_total{interest="tenants"} 1"#,
        r#"rhumb_edge_intent_live{interest="routing"} 1"#,
        r#"rhumb_edge_intent_revision{interest="tenants"}"#,
        "rhumb_edge_keys 4",
        "rhumb_edge_tenants 4",
        "rhumb_edge_nodes 2",
        "rhumb_edge_certificate_expiry_seconds 1",
    ] {
        assert!(metrics.contains(line), "{line}: {metrics}");
    }
}
