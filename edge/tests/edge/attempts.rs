//! Attempts: what reaches a node, and how the edge retries when nodes fail.

use crate::node::{Act, TEXTS};
use crate::world::{Got, SOON, STREAM, Scene, World, body};
use kit::free_addresses;
use kit::intent;
use types::intent::Kind;
use types::{Failure, header};

#[tokio::test(flavor = "multi_thread")]
async fn a_node_gets_the_same_body_and_no_header_of_the_client() {
    let world = World::start().await;
    let got = world.ask("").await;
    assert_eq!(got.status, 200, "{}", got.body);
    let [seen] = &world.near.seen()[..] else { panic!("one request") };
    assert_eq!(seen.body, body(""));
    let text = |name: &str| seen.headers[name].to_str().unwrap().to_owned();
    assert_eq!(text(header::PROTOCOL), "1");
    assert_eq!(text(header::STREAM), "annotated");
    assert_eq!(text(header::TENANT), "anyone");
    assert_eq!(text(header::PRIORITY), "batch");
    assert_eq!(text(header::ATTEMPT), "1");
    assert_eq!(text(header::REQUEST_ID), got.headers["x-request-id"].to_str().unwrap());
    assert!(text(header::SEED).len() > 5, "the client's own seed header does not count");
    for name in ["x-client", "authorization", header::TRIED] {
        assert!(!seen.headers.contains_key(name), "{name} travelled");
    }
    assert!(got.headers.keys().all(|name| !name.as_str().starts_with("rhumb-")), "{:?}", got.headers);
}

/// Each of these fails before the client has received anything, so the other region answers instead.
#[tokio::test(flavor = "multi_thread")]
async fn a_failure_before_the_first_event_is_invisible() {
    let world = World::start().await;
    for act in [
        Act::Fail(Failure::ReplicaLost),
        Act::Fail(Failure::QueueFull),
        Act::Fail(Failure::Draining),
        Act::Refuse(500, "a crash"),
        Act::Refuse(200, "no stream at all"),
        Act::BreakAfter(0),
        Act::EndAfter(0),
        Act::Corrupt(0),
        Act::Lie,
    ] {
        // On a busy host the near node may miss probes, and then is not asked for a moment.
        let got = kit::eventually("the near node is asked", async || {
            world.near.will([act.clone()]);
            world.far.will([]);
            let got = world.ask(STREAM).await;
            (!world.near.seen().is_empty()).then_some(got)
        })
        .await;
        assert_eq!(got.status, 200, "{act:?}: {}", got.body);
        assert!(got.body.ends_with("data: [DONE]\n\n"), "{act:?}: {}", got.body);
        assert!(!got.body.contains("id:") && !got.body.contains(": x"), "{act:?}: {}", got.body);
        assert_eq!(world.near.seen().len(), 1, "{act:?}: the near node was asked again");
        let [retried] = &world.far.seen()[..] else { panic!("{act:?}: one retry") };
        assert_eq!(retried.headers[header::ATTEMPT], "2");
        assert_eq!(retried.headers[header::SEED], world.near.seen()[0].headers[header::SEED]);
        // The reset may arrive before the head that names the replica.
        if act != Act::BreakAfter(0) {
            assert_eq!(retried.headers[header::TRIED], "us-east/n1/0-0", "{act:?}");
        }
        // A success in between, so that the breaker stays closed.
        world.near.will([]);
        assert_eq!(world.ask("").await.status, 200);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stream_that_cannot_be_resumed_ends_with_an_error() {
    let world = World::start().await;
    for act in [Act::BreakAfter(1), Act::EndAfter(2), Act::Corrupt(1)] {
        let refuses = || std::iter::repeat_n(Act::Refuse(404, "an older node"), 6);
        world.near.will([act.clone()].into_iter().chain(refuses()));
        world.far.will(refuses());
        let got = world.ask(STREAM).await;
        assert!(got.whole && got.body.contains(TEXTS[0]), "{act:?}: {}", got.body);
        assert!(got.body.contains(r#""code":"stream_interrupted""#), "{act:?}: {}", got.body);
        assert!(!got.body.contains("[DONE]"), "{act:?}: {}", got.body);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_engines_refusal_is_passed_on_and_not_retried() {
    let world = World::start().await;
    let refusal = r#"{"error":{"message":"no such tool","code":"invalid_value"}}"#;
    world.near.will([Act::Refuse(400, refusal)]);
    let got = world.ask(STREAM).await;
    assert_eq!((got.status, got.body.as_str()), (400, refusal));
    assert!(world.far.seen().is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn failing_nodes_get_three_attempts_at_most() {
    let world = World::start().await;
    let fails = || std::iter::repeat_n(Act::Fail(Failure::ReplicaLost), 4);
    world.near.will(fails());
    world.far.will(fails());
    let got = world.ask(STREAM).await;
    assert_eq!(got.status, 503, "{}", got.body);
    assert!(got.body.contains("upstream_failed"), "{}", got.body);
    let told = ["retry-after", "retry-after-ms"].map(|name| got.headers[name].to_str().unwrap());
    assert_eq!(told, ["1", "1000"]);
    assert!(!got.body.contains("us-east") && !got.body.contains("eu-west"), "clients must not see regions");
    assert_eq!((world.near.seen().len(), world.far.seen().len()), (2, 1));
}

#[tokio::test(flavor = "multi_thread")]
async fn five_failures_in_a_row_open_the_breaker() {
    let world = World::start().await;
    world.near.will(std::iter::repeat_n(Act::Fail(Failure::ReplicaLost), 9));
    for _ in 0..7 {
        assert_eq!(world.ask("").await.status, 200);
    }
    assert_eq!(world.near.seen().len(), 5, "the breaker opened");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_full_node_does_not_open_the_breaker() {
    let world = World::start().await;
    world.near.will(std::iter::repeat_n(Act::Fail(Failure::QueueFull), 7));
    for _ in 0..8 {
        assert_eq!(world.ask("").await.status, 200);
    }
    assert_eq!(world.near.seen().len(), 8, "it was asked every time");
}

#[tokio::test(flavor = "multi_thread")]
async fn residency_holds_even_when_that_region_fails() {
    let world = World::start().await;
    world.far.will(std::iter::repeat_n(Act::Fail(Failure::ReplicaLost), 3));
    let got = world.ask_as("european", STREAM).await;
    assert_eq!(got.status, 503, "{}", got.body);
    assert_eq!((world.near.seen().len(), world.far.seen().len()), (0, 3));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_request_is_cancelled_when_its_client_leaves() {
    let world = World::start().await;
    world.near.will([Act::HangAfter(1)]);
    let left = world.near.left();
    let (status, _, response) = world.begin("anyone", STREAM).await;
    assert_eq!(status, 200);
    drop(response);
    tokio::time::timeout(SOON, left).await.expect("the node was told").unwrap();
}

/// A world whose edge has seen just enough responses of the near node to know which one is late. Any further one might
/// be late on a busy host, and spend the budget for hedges.
async fn with_known_latency() -> World {
    let world = World::start().await;
    while (world.near.seen().len() as u64) < routing::HEDGE_SAMPLES_MIN {
        assert_eq!(world.ask(STREAM).await.status, 200);
    }
    world
}

#[tokio::test(flavor = "multi_thread")]
async fn a_late_first_token_causes_a_second_attempt_and_the_loser_is_cancelled() {
    for winner in ["first", "second"] {
        let world = with_known_latency().await;
        let (wins, loses) =
            if winner == "first" { (&world.near, &world.far) } else { (&world.far, &world.near) };
        wins.will([Act::Later(Box::new(Act::Serve))]);
        loses.will([Act::HangAfter(0)]);
        let left = loses.left();
        let both_are_asked = async {
            tokio::join!(wins.until_asked(), loses.until_asked());
            wins.go_on();
        };
        let (got, ()) = tokio::join!(world.ask(STREAM), both_are_asked);
        assert!(got.body.ends_with("data: [DONE]\n\n"), "{got:?}");
        tokio::time::timeout(SOON, left).await.expect("the loser was cancelled").unwrap();
        let hedges = format!(r#"rhumb_edge_hedges_total{{winner="{winner}"}}"#);
        assert_eq!(world.metric(&hedges).await, Some(1.0));
    }
}

/// Counts the requests that are answered after a failed attempt, until the retry budget is used up.
pub async fn until_no_retry_is_left(world: &World, ask: impl AsyncFn() -> Got) -> u32 {
    let mut retried = 0;
    let refused = loop {
        let got = ask().await;
        if got.status != 200 {
            break got;
        }
        retried += 1;
        assert!(retried < 200, "the retry budget has no limit");
        // More successes than failures, so that the breaker stays closed.
        for _ in 0..2 {
            assert_eq!(world.ask("").await.status, 200);
        }
    };
    assert!(refused.body.contains("upstream_failed"), "{refused:?}");
    retried
}

#[tokio::test(flavor = "multi_thread")]
async fn retries_after_computed_prompts_have_a_budget() {
    let world = World::start().await;
    let failing = async || {
        world.near.will([Act::EndAfter(0)]);
        world.ask(STREAM).await
    };
    let retried = until_no_retry_is_left(&world, failing).await;
    assert_eq!(world.metric(r#"rhumb_edge_budget_refused_total{budget="retry"}"#).await, Some(1.0));
    assert!(retried >= 64, "{retried}");
}

/// A response with two choices cannot be resumed, so it is restarted.
#[tokio::test(flavor = "multi_thread")]
async fn restarts_of_whole_responses_use_the_same_budget() {
    let world = World::start().await;
    let failing = async || {
        world.near.will([Act::EndAfter(1)]);
        world.ask(r#", "n":2"#).await
    };
    let retried = until_no_retry_is_left(&world, failing).await;
    assert!(retried >= 64, "{retried}");
}

/// Attempts at dead nodes cause no work, so more are allowed; but there is a limit.
#[tokio::test(flavor = "multi_thread")]
async fn dead_nodes_get_six_attempts_at_most() {
    let scene = Scene::set().await;
    let mut resources = scene.resources();
    let [near, far] = free_addresses();
    resources.retain(|resource| resource.kind() != Kind::Node);
    resources.extend([intent::node("us-east", "n1", near), intent::node("eu-west", "n1", far)]);
    let world = scene.start_from(&resources).await;
    let got = tokio::time::timeout(SOON, world.ask("")).await.expect("refused soon");
    assert!(got.status >= 500, "{got:?}");
    let page = world.admin(&format!("/requests/{}", got.headers["x-request-id"].to_str().unwrap())).await;
    assert_eq!(page.body.matches(r#""what":"sent""#).count(), 6, "{}", page.body);
}
