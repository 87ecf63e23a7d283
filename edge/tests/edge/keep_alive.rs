//! Keep-alive comments in streams that have no events for a while.

use crate::access;
use crate::intent::key;
use crate::node::{Act, TEXTS};
use crate::world::{Got, SOON, STREAM, World, body, got};
use bytes::Bytes;
use edge::File;
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper::client::conn::http2;
use hyper_util::rt::{TokioExecutor, TokioIo};
use std::time::{Duration, Instant};
use tokio::net::TcpStream;
use types::Failure;

const COMMENT: &str = ": keep-alive\n\n";

/// A world with a keep-alive comment after each second of silence.
async fn start() -> World {
    access::keep();
    World::start_as(|file| File { keep_alive_seconds: 1, ..file }).await
}

fn later(act: Act) -> Act {
    Act::Later(Box::new(act))
}

async fn next(body: &mut Incoming) -> String {
    let frame = tokio::time::timeout(SOON, body.frame()).await.expect("soon").unwrap().unwrap();
    String::from_utf8(frame.into_data().unwrap().to_vec()).unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stream_has_comments_before_and_between_its_events() {
    let world = start().await;
    world.near.will([later(Act::WaitAfter(1))]);
    // This tenant's streams are not resumed, so it stays on this node.
    let (status, headers, mut response) = world.begin("off", STREAM).await;
    assert_eq!((status, headers["content-type"].to_str().unwrap()), (200, "text/event-stream"));
    assert_eq!(next(&mut response).await, COMMENT);
    assert_eq!(next(&mut response).await, COMMENT);
    // Half-way to the next comment, to see whether the event postpones it.
    tokio::time::sleep(Duration::from_millis(500)).await;
    world.near.go_on();
    assert!(next(&mut response).await.contains(TEXTS[0]));
    let event_came = Instant::now();
    assert_eq!(next(&mut response).await, COMMENT);
    assert!(event_came.elapsed() > Duration::from_millis(800), "{:?}", event_came.elapsed());
    world.near.go_on();
    let got = got((status, headers, response), || {}).await;
    assert!(got.whole && got.body.ends_with("data: [DONE]\n\n"), "{got:?}");
    assert!(!got.body.contains(COMMENT), "there must be no comment between quick events: {got:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stream_over_h2_has_comments_too() {
    let world = start().await;
    world.near.will([later(Act::Serve)]);
    let stream = TokioIo::new(TcpStream::connect(world.edge).await.unwrap());
    let (mut sender, driven) = http2::handshake(TokioExecutor::new(), stream).await.unwrap();
    tokio::spawn(driven);
    let request = hyper::Request::post("http://test/v1/chat/completions")
        .header("authorization", format!("Bearer {}", key("anyone").reveal()))
        .body(Full::<Bytes>::from(body(STREAM)))
        .unwrap();
    let (head, mut response) = sender.send_request(request).await.unwrap().into_parts();
    assert_eq!(next(&mut response).await, COMMENT);
    world.near.go_on();
    let got = got((head.status.as_u16(), head.headers, response), || {}).await;
    assert!(got.whole && got.body.ends_with("data: [DONE]\n\n"), "{got:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn retries_continue_after_a_comment() {
    let world = start().await;
    world.near.will([later(Act::Fail(Failure::ReplicaLost))]);
    let got = commented(&world, "anyone", || world.near.go_on()).await;
    assert!(got.body.ends_with("data: [DONE]\n\n") && !got.body.contains("error"), "{got:?}");
    assert_eq!((world.near.seen().len(), world.far.seen().len()), (1, 1));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_refusal_after_a_comment_is_an_event_of_the_stream() {
    let world = start().await;
    let fail = Act::Fail(Failure::ReplicaLost);
    world.far.will([later(fail.clone()), fail.clone(), fail]);
    let failed = commented(&world, "european", || world.far.go_on()).await;
    let error = r#"data: {"error":{"message":"no engine responded in 3 attempt(s)"#;
    assert!(failed.body.starts_with(error), "{failed:?}");
    assert!(failed.body.contains(r#""code":"upstream_failed"}}"#), "{failed:?}");

    let refusal = "{\"error\": {\"message\": \"no such tool\",\n \"code\": \"invalid_value\"}}";
    world.near.will([later(Act::Refuse(400, refusal))]);
    let refused = commented(&world, "anyone", || world.near.go_on()).await;
    let error = "data: {\"error\":{\"code\":\"invalid_value\",\"message\":\"no such tool\"}}\n\n";
    assert_eq!(refused.body, error);

    for got in [failed, refused] {
        assert!(got.whole && !got.body.contains("[DONE]"), "{got:?}");
        let line = access::line_of(got.headers["x-request-id"].to_str().unwrap()).await;
        assert_eq!((line["status"].as_str(), line["ended"].as_str()), ("200", "refused"));
    }
    world.until_metric(r#"rhumb_edge_requests_total{outcome="refused"}"#, |count| count == 2.0).await;
}

/// Waits for the first comment, calls `happens`, and returns the rest of the response.
async fn commented(world: &World, tenant: &str, happens: impl Fn()) -> Got {
    let (status, headers, mut response) = world.begin(tenant, STREAM).await;
    assert_eq!((status, next(&mut response).await.as_str()), (200, COMMENT));
    happens();
    got((status, headers, response), || {}).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_request_is_cancelled_when_its_waiting_client_leaves() {
    let world = start().await;
    world.near.will([Act::HangAfter(0)]);
    let left = world.near.left();
    let (_, headers, response) = world.begin("anyone", STREAM).await;
    drop(response);
    // Earlier than the next comment could detect it.
    tokio::time::timeout(Duration::from_millis(900), left)
        .await
        .expect("the request was not cancelled")
        .unwrap();
    let line = access::line_of(headers["x-request-id"].to_str().unwrap()).await;
    assert_eq!((line["status"].as_str(), line["ended"].as_str()), ("200", "client-gone"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_whole_response_has_no_comments() {
    let world = start().await;
    let refusal = r#"{"error":{"message":"no","code":"unsupported_parameter"}}"#;
    world.near.will([later(Act::Refuse(400, refusal)), later(Act::Serve)]);
    let whole = world.begin("anyone", "");
    tokio::pin!(whole);
    let stream = async {
        while world.near.seen().is_empty() {
            tokio::task::yield_now().await;
        }
        let (_, _, mut response) = world.begin("anyone", STREAM).await;
        [next(&mut response).await, next(&mut response).await]
    };
    tokio::select! {
        (status, ..) = &mut whole => panic!("{status} before there was one"),
        comments = stream => assert_eq!(comments, [COMMENT; 2]),
    }
    world.near.go_on();
    let (status, ..) = whole.await;
    assert_eq!(status, 400);
}
