//! Nodes that are far away, silent or dead: the edge must soon find a healthy one.

use crate::link::Link;
use crate::node::{Act, Seen};
use crate::world::{Got, SOON, STREAM, Scene, World, got};
use edge::File;
use kit::free_addresses;
use kit::{eventually, intent};
use std::time::{Duration, Instant};
use types::DialMap;
use types::intent::Resource;

/// A world whose node in `region` is reached through a link.
async fn behind_a_link(region: &str, latency: Duration) -> (World, Link) {
    let scene = Scene::set().await;
    let node = if region == "us-east" { &scene.near } else { &scene.far };
    let link = Link::to(node.address, latency).await;
    let mut resources = scene.resources();
    place(&mut resources, intent::node(region, "n1", link.address));
    let world = scene.start_from(&resources).await;
    (world, link)
}

/// Adds a resource, or replaces the one with the same id.
fn place(resources: &mut Vec<Resource>, resource: Resource) {
    resources.retain(|other| other.id() != resource.id());
    resources.push(resource);
}

/// The time until a request has its whole response, which must have no error.
async fn time_of(world: &World, options: &str) -> Duration {
    let began = Instant::now();
    let got = got(world.begin("anyone", options).await, || {}).await;
    assert!(got.status == 200 && got.whole && !got.body.contains("error"), "{got:?}");
    began.elapsed()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_silent_node_is_soon_avoided_and_used_again_once_it_answers() {
    let (world, link) = behind_a_link("us-east", Duration::ZERO).await;
    time_of(&world, STREAM).await;
    // A running stream keeps the node in use, as load would.
    world.near.will([Act::WaitAfter(1)]);
    let running = world.begin("anyone", STREAM).await;
    for _ in 0..3 {
        world.near.until_probed().await;
    }
    link.hold();
    let asks = (0..20).map(|_| time_of(&world, STREAM));
    let longest = futures_util::future::join_all(asks).await.into_iter().max().unwrap();
    // The constants of the probe allow 1.7 s; the rest is for a busy machine.
    assert!(longest < Duration::from_millis(2500), "{longest:?}");
    assert!(time_of(&world, STREAM).await < Duration::from_millis(500), "new requests go elsewhere at once");

    link.release();
    world.near.go_on();
    let running: Got = got(running, || {}).await;
    assert!(running.body.ends_with("data: [DONE]\n\n"), "what had begun goes on: {}", running.body);
    // The requests that the link has held arrive now, and prove nothing.
    let is_later = |seen: &Seen| String::from_utf8_lossy(&seen.body).contains("later");
    // A node that was down has to answer ten probes in a row, and its region then gets a tenth of the requests.
    eventually("the node is used again", async || {
        time_of(&world, r#", "stream":true, "user":"later""#).await;
        world.near.seen().into_iter().find(is_later).ok_or(world.admin("/route?model=m").await.body)
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_slow_handshake_does_not_count_as_distance() {
    let scene = Scene::set().await;
    let link = Link::to(scene.near.address, Duration::ZERO).await;
    link.hold();
    let mut resources = scene.resources();
    place(&mut resources, intent::node("us-east", "n1", link.address));
    let world = scene.start_from(&resources).await;
    // The handshake with the near node lasts from one probe of the other to the next.
    for _ in 0..2 {
        world.far.until_probed().await;
    }
    let released = Instant::now();
    link.release();
    let measured = eventually("the near node is measured", async || {
        let route: serde_json::Value =
            serde_json::from_str(&world.admin("/route?model=m").await.body).ok()?;
        let near = route["candidates"].as_array()?.iter().find(|it| it["node"] == "us-east/n1")?;
        near["predicted"]["rtt_us"].as_u64().filter(|us| *us > 0).map(Duration::from_micros)
    })
    .await;
    assert!(measured <= released.elapsed(), "{measured:?}, {:?} after the link opened", released.elapsed());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_behind_a_very_slow_link_is_not_considered_dead() {
    let (world, _link) = behind_a_link("eu-west", Duration::from_millis(600)).await;
    // Connecting alone takes longer than a near node may take to answer.
    world.far.until_probed().await;
    let served = async { while world.ask_as("european", STREAM).await.status != 200 {} };
    tokio::time::timeout(SOON, served).await.expect("served once it is known");
    for _ in 0..2 {
        let got = world.ask_as("european", STREAM).await;
        assert_eq!(got.status, 200, "{}", got.body);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn requests_wait_for_the_only_node_while_it_is_silent() {
    let (world, link) = behind_a_link("eu-west", Duration::ZERO).await;
    let serving = async |count: &str| {
        let gauge = format!("rhumb_edge_nodes_serving {count}\n");
        while !world.admin("/metrics").await.body.contains(&gauge) {}
    };
    tokio::time::timeout(SOON, serving("2")).await.expect("both are known");

    link.hold();
    let waiting = (0..8).map(|_| world.ask_as("european", ""));
    let released = async {
        serving("1").await;
        link.release();
    };
    let (responses, ()) = tokio::join!(futures_util::future::join_all(waiting), released);
    for got in responses {
        assert_eq!(got.status, 200, "{}", got.body);
    }
    let again = async { while world.ask_as("european", STREAM).await.status != 200 {} };
    tokio::time::timeout(Duration::from_secs(2), again).await.expect("no breaker keeps requests away");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_whole_response_is_restarted_elsewhere_when_its_node_falls_silent() {
    let (world, link) = behind_a_link("us-east", Duration::ZERO).await;
    world.near.will([Act::HangAfter(1)]);
    let asked = time_of(&world, "");
    let silenced = async {
        let begun = r#"rhumb_edge_attempts_total{outcome="answered"} 1"#;
        while !world.admin("/metrics").await.body.contains(begun) {
            tokio::task::yield_now().await;
        }
        link.hold();
    };
    let both = async { tokio::join!(asked, silenced) };
    tokio::time::timeout(SOON, both).await.expect("answered soon");
    assert_eq!(world.far.seen().len(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn dead_and_silent_nodes_only_delay_a_request() {
    let scene = Scene::set().await;
    let mut resources = scene.resources();
    // All nodes of one region are dead, and so are the preferred ones of the next region.
    let dead = ["us-east/n1", "us-east/n2", "us-east/n3", "eu-west/a1"];
    for (node, address) in dead.into_iter().zip(free_addresses::<4>()) {
        let (region, name) = node.split_once('/').unwrap();
        place(&mut resources, intent::node(region, name, address));
    }
    let link = Link::to(scene.far.address, Duration::ZERO).await;
    link.hold();
    place(&mut resources, intent::node("eu-west", "a2", link.address));
    let world = scene.start_from(&resources).await;
    // Before any probe has noticed.
    let longest = futures_util::future::join_all((0..20).map(|_| time_of(&world, STREAM))).await;
    assert!(longest.iter().max() < Some(&Duration::from_millis(2500)), "{longest:?}");
    assert!(world.near.seen().is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn connections_to_nodes_follow_the_dial_map() {
    let scene = Scene::set().await;
    let known = "127.99.99.99".parse().unwrap();
    let mut resources = scene.resources();
    place(&mut resources, intent::node("eu-west", "n1", (known, scene.far.address.port()).into()));
    scene.store(&resources);
    let file = File { dial_map: DialMap::new([(known, scene.far.address.ip())]), ..scene.file(None) };
    let world = scene.start_as(file).await;
    assert_eq!(world.ask_as("european", "").await.status, 200);
    assert_eq!(world.far.seen().len(), 1);
}
