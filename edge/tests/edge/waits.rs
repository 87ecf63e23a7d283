//! The time limits that operators set for a model.

use crate::intent::models;
use crate::node::{Act, TEXTS};
use crate::world::{STREAM, Scene, World};
use std::time::{Duration, Instant};
use types::intent::Model;

async fn world(change: impl Fn(&mut Model)) -> World {
    let scene = Scene::set().await;
    let mut resources = scene.resources();
    models(&mut resources).for_each(change);
    scene.start_from(&resources).await
}

fn hangs() -> impl Iterator<Item = Act> {
    std::iter::repeat_n(Act::HangAfter(0), 6)
}

#[tokio::test(flavor = "multi_thread")]
async fn the_wait_for_a_first_token_has_the_models_limit() {
    let world = world(|model| model.first_token_seconds = Some(2)).await;
    world.near.will(hangs());
    world.far.will(hangs());
    let began = Instant::now();
    let got = world.ask(STREAM).await;
    let took = began.elapsed();
    assert!(got.status == 503 && got.body.contains("upstream_failed"), "{got:?}");
    assert!(took >= Duration::from_secs(2) && took < Duration::from_secs(4), "{took:?}");
    assert_eq!(
        world.near.seen()[0].headers[types::header::DEADLINE_MS].len(),
        4,
        "the node gets the deadline"
    );
    assert_eq!(world.far.seen().len(), 1, "a second attempt starts after a third of the limit");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stalled_response_has_the_models_limit() {
    let world = world(|model| model.stall_seconds = Some(1)).await;
    world.near.will([Act::HangAfter(1)].into_iter().chain(hangs()));
    world.far.will(hangs());
    let began = Instant::now();
    let got = world.ask(STREAM).await;
    let took = began.elapsed();
    assert!(got.whole && got.body.contains(TEXTS[0]) && !got.body.contains("[DONE]"), "{got:?}");
    assert!(got.body.contains(r#""code":"stream_interrupted""#), "{got:?}");
    assert!(took >= Duration::from_secs(1) && took < Duration::from_secs(4), "{took:?}");
}
