//! Whose fault an error or a silence of a server is, and what its client is told.

use crate::intent::models;
use crate::server::{DONE, ONE, Reply, Server, TWO, WHOLE};
use crate::world::{STREAM, Scene, World, got};
use std::time::Duration;
use types::intent::Kind;

const ODD: &str = r#"{"error":{"message":"list index out of range"}}"#;

/// A world whose only node is a server.
async fn world() -> (World, Server) {
    with_timeouts(None).await
}

async fn with_timeouts(seconds: Option<u32>) -> (World, Server) {
    let (server, scene) = (Server::start().await, Scene::set().await);
    let mut resources = scene.resources();
    resources.retain(|resource| !matches!(resource.kind(), Kind::Node | Kind::Deployment | Kind::Version));
    resources.push(server.resource("us-east/vllm", 8));
    for model in models(&mut resources) {
        (model.first_token_seconds, model.stall_seconds) = (seconds, seconds);
    }
    let world = scene.start_from(&resources).await;
    // The edge keeps what it learns with the server's list of models, so it must have read that.
    world.until_metric("rhumb_edge_nodes_serving", |count| count == 1.0).await;
    world.until_ready().await;
    (world, server)
}

async fn is_ejected(world: &World) -> bool {
    world.admin("/route?model=m").await.body.contains("breaker")
}

#[tokio::test(flavor = "multi_thread")]
async fn a_request_that_fails_where_others_do_not_is_at_fault() {
    let (world, server) = world().await;
    for _ in 0..4 {
        let failures = std::iter::repeat_n(Reply::json(500, "", ODD), 3);
        server.will(failures.chain([Reply::json(200, "", WHOLE)]));
        let got = world.ask("").await;
        assert_eq!(got.status, 400, "{}", got.body);
        assert!(got.body.contains("list index") && got.body.contains("rejected_by_server"), "{}", got.body);
        assert!(server.seen()[3].body.contains("Hello"), "the trial has nothing of the request");
        let explained =
            world.admin(&format!("/requests/{}", got.headers["x-request-id"].to_str().unwrap())).await;
        assert!(
            explained.body.contains("500") && !explained.body.contains("list index"),
            "{}",
            explained.body
        );
    }
    assert!(!is_ejected(&world).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_server_that_has_lost_its_model_does_not_blame_the_client() {
    let (world, server) = world().await;
    server.will(std::iter::repeat_n(Reply::json(404, "", r#"{"error":"The model `m` does not exist."}"#), 9));
    let got = world.ask("").await;
    assert!(got.status == 404 && got.body.contains("model_not_found"), "{got:?}");
    let counted = r#"rhumb_edge_failures_total{code="upstream_failed",fault="engine"} 1"#;
    kit::eventually("it counts against the objective", async || {
        world.admin("/metrics").await.body.contains(counted)
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_temporary_error_of_one_server_is_nobodys_fault() {
    let (world, server) = world().await;
    for _ in 0..4 {
        let failures = std::iter::repeat_n(Reply::json(502, "", r#"{"error":"out of memory"}"#), 3);
        server.will(failures.chain([Reply::json(200, "", WHOLE)]));
        let got = world.ask("").await;
        assert!(got.status == 503 && got.body.contains("out of memory"), "{got:?}");
    }
    assert!(!is_ejected(&world).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_server_that_fails_every_request_is_at_fault() {
    let (world, server) = world().await;
    server.will(std::iter::repeat_n(Reply::json(500, "", ODD), 100));
    let got = world.ask("").await;
    assert!(got.status == 503 && got.body.contains("list index"), "{got:?}");
    assert_eq!(world.ask("").await.status, 503);
    assert!(is_ejected(&world).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_response_that_was_given_up_is_retried_or_ends_with_the_reason() {
    let (world, server) = world().await;
    let aborted = r#"{"choices":[{"message":{"content":"h"},"finish_reason":"abort"}]}"#;
    server.will([Reply::json(200, "", aborted), Reply::json(200, "", WHOLE)]);
    assert_eq!(world.ask("").await.body, WHOLE);

    let filtered = r#"{"error":{"message":"filtered","code":"content_filter"}}"#;
    for (last, code, reason) in
        [(aborted, "stream_interrupted", "abort"), (filtered, "content_filter", "filtered")]
    {
        let rest = Reply::events(&[last, DONE]);
        server.will([Reply::unended(&[ONE]).then_write(Duration::from_millis(100), rest)]);
        let got = world.ask(STREAM).await;
        let error = got.body.trim_end().rsplit("data: ").next().unwrap();
        assert!(
            error.starts_with(r#"{"error""#) && error.contains(code) && error.contains(reason),
            "{}",
            got.body
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn only_a_request_with_tools_outlasts_the_timeouts() {
    let (world, server) = with_timeouts(Some(1)).await;
    let with_tools = format!(r#"{STREAM}, "tools":[{{}}]"#);
    for (before, fields, is_complete) in
        [(&[ONE][..], STREAM, false), (&[ONE], &with_tools, true), (&[], &with_tools, true)]
    {
        let rest = Reply::events(&[TWO, DONE]);
        server.will([Reply::unended(before).then_write(Duration::from_millis(1_500), rest)]);
        let got = got(world.begin("anyone", fields).await, || ()).await;
        assert_eq!(got.body.ends_with("[DONE]\n\n"), is_complete, "{fields}: {}", got.body);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_hint_that_the_server_rejects_is_left_out_and_the_client_is_told() {
    let (world, server) = world().await;
    let rejection = Reply::json(400, "", r#"{"error":{"message":"\"m\" does not support thinking"}}"#);
    // The request, two probes, and the changed request.
    for (replies, asks) in [(vec![rejection; 3], 4), (vec![], 1)] {
        server.will(replies);
        let got = world.ask(&format!(r#"{STREAM}, "reasoning_effort":"high""#)).await;
        assert_eq!(
            (got.status, &got.headers["rhumb-adjusted"]),
            (200, &"reasoning_effort=omitted".parse().unwrap())
        );
        let seen = server.seen();
        assert!(seen.len() == asks && !seen[asks - 1].body.contains("effort"), "{seen:?}");
    }
}
