//! The renewal of certificates while an edge is running.

use crate::node::Act;
use crate::world::{EDGE, Scene, got};
use kit::ca::name;
use kit::eventually_within;
use time::Duration;

#[tokio::test(flavor = "multi_thread")]
async fn new_connections_use_a_renewed_certificate_and_streams_continue() {
    let scene = Scene::set().await;
    scene.ca.issue_for(&name(EDGE), Duration::seconds(10));
    let voter = scene.voter(scene.resources()).await;
    let world = scene.start(Some(&voter)).await;
    world.until_ready().await;
    world.near.will([Act::WaitAfter(1)]);
    let running = world.begin("anyone", r#", "stream":true"#).await;
    assert_eq!((running.0, world.near.certificates()), (200, 1));
    let before_it_expires = std::time::Duration::from_secs(8);
    eventually_within("it is renewed", before_it_expires, async || world.near.certificates() >= 2).await;
    assert_eq!(world.ask("").await.status, 200);
    world.near.go_on();
    let got = got(running, || {}).await;
    assert!(got.whole && got.body.ends_with("data: [DONE]\n\n"), "{}", got.body);
}
