//! Pass-through endpoints, whose requests and responses the edge does not read.

use crate::attempts::until_no_retry_is_left;
use crate::node::Act;
use crate::world::World;
use http_body_util::BodyExt;
use types::{Failure, header};

const JSON: &str = "application/json";
const EMBED: &str = r#"{"model": "m", "input":["a"],"encoding_format":"base64","odd":[1]}"#;

fn response(status: u16, content_type: &'static str, parts: &'static [&'static [u8]]) -> Act {
    Act::Respond { status, content_type, parts, breaks: false }
}

#[tokio::test(flavor = "multi_thread")]
async fn requests_and_responses_are_passed_through_unchanged() {
    let world = World::start().await;
    world.near.will([response(200, "audio/mpeg", &[b"\xff\xfb", b"\x00\n\xfe"])]);
    let form = "--b\r\nContent-Disposition: form-data; name=\"file\"; filename=\"a\"\r\n\r\n\0\r\n--b\r\n\
                Content-Disposition: form-data; name=\"model\"\r\n\r\nm\r\n--b--\r\n";
    let kind = "multipart/form-data; boundary=b";
    let (status, headers, body) = world.begin_post("/v1/audio/translations", kind, form).await;
    assert_eq!((status, &headers["content-type"]), (200, &"audio/mpeg".parse().unwrap()));
    assert!(headers.contains_key("x-request-id") && !headers.contains_key(header::REPLICA), "{headers:?}");
    assert_eq!(body.collect().await.unwrap().to_bytes(), &b"\xff\xfb\x00\n\xfe"[..]);
    let [seen] = &world.near.seen()[..] else { panic!("one request") };
    assert_eq!((seen.path.as_str(), &seen.body[..]), ("/v1/audio/translations", form.as_bytes()));
    assert_eq!(seen.headers["content-type"], kind);
    assert_eq!(seen.headers[header::TENANT], "anyone");
    for name in ["authorization", header::STREAM, header::YIELDS] {
        assert!(!seen.headers.contains_key(name), "{name} travelled");
    }
}

/// Before the first byte of a response, another node can take over unnoticed.
#[tokio::test(flavor = "multi_thread")]
async fn a_failure_before_the_first_byte_is_invisible() {
    let world = World::start().await;
    for act in [
        Act::Fail(Failure::ReplicaLost),
        Act::Fail(Failure::QueueFull),
        response(500, JSON, &[b"{}"]),
        response(429, JSON, &[b"{}"]),
        Act::Respond { status: 200, content_type: JSON, parts: &[], breaks: true },
        Act::Respond { status: 200, content_type: JSON, parts: &[b"{\"da"], breaks: true },
    ] {
        world.near.will([act.clone()]);
        world.near.go_on();
        world.far.will([response(200, JSON, &[b"{\"data\":[]}"])]);
        let got = world.post("/v1/moderations", JSON, EMBED).await;
        assert_eq!((got.status, got.body.as_str(), got.whole), (200, r#"{"data":[]}"#, true), "{act:?}");
        let [retried] = &world.far.seen()[..] else { panic!("{act:?}: one retry") };
        assert_eq!(retried.headers[header::ATTEMPT], "2");
        assert_eq!(retried.body, EMBED);
        // A success in between, so that the breaker stays closed.
        world.near.will([]);
        assert_eq!(world.ask("").await.status, 200);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_broken_response_does_not_look_complete() {
    let world = World::start().await;
    let broken =
        |content_type| Act::Respond { status: 200, content_type, parts: &[b"data: {\"a\""], breaks: true };
    world.near.will([broken("audio/wav"), broken("text/event-stream; charset=utf-8")]);
    let got = world.post("/v1/audio/speech", JSON, EMBED).await;
    assert_eq!((got.status, got.whole), (200, false), "{}", got.body);
    let got = world.post("/v1/audio/speech", JSON, EMBED).await;
    assert!(got.whole && got.body.starts_with("data: {\"a\"\n\ndata: {\"error\":"), "{}", got.body);
    assert!(got.body.contains("stream_interrupted"), "{}", got.body);
}

#[tokio::test(flavor = "multi_thread")]
async fn refusals_of_the_engine_are_passed_on_unless_it_lacks_the_endpoint() {
    let world = World::start().await;
    world.near.will([response(400, "text/plain", &[b"too long"])]);
    let got = world.post("/v1/rerank", JSON, EMBED).await;
    assert_eq!((got.status, got.body.as_str()), (400, "too long"));
    assert_eq!(got.headers["content-type"], "text/plain");

    let no_model = r#"{"error":{"message":"no","type":"x","param":null,"code":"model_not_found"}}"#;
    world.near.will([Act::Refuse(404, no_model)]);
    let got = world.post("/v1/rerank", JSON, EMBED).await;
    assert_eq!((got.status, got.body.as_str()), (404, no_model));

    let no_path = r#"{"error":{"message":"no","type":"x","param":null,"code":"unknown_url"}}"#;
    for refusal in [no_path, "<html>Not Found</html>", ""] {
        world.near.will([Act::Refuse(404, refusal)]);
        let got = world.post("/v1/rerank", JSON, EMBED).await;
        assert_eq!(got.status, 404, "{refusal}");
        let told = r#"{"error":{"message":"the model \"m\" does not serve /v1/rerank","type":"invalid_request_error","param":"model","code":"unsupported_endpoint"}}"#;
        assert_eq!(got.body, told, "{refusal}");
    }
    assert_eq!(world.far.seen().len(), 0, "another engine of the model would say the same");

    let got = world.post("/v1/rerank", JSON, r#"{"input":"a"}"#).await;
    assert!(got.status == 400 && got.body.contains(r#""param":"model""#), "{}", got.body);
    let got = world.post("/v1/rerank", JSON, r#"{"model":"no"}"#).await;
    assert!(got.status == 404 && got.body.contains("model_not_found"), "{}", got.body);
}

/// A server may have generated an image, and billed it, before it failed to send it.
#[tokio::test(flavor = "multi_thread")]
async fn requests_that_may_have_cost_work_use_the_retry_budget() {
    let world = World::start().await;
    let failing = async || {
        world.near.will([response(500, JSON, &[b"{}"])]);
        world.far.will([response(200, JSON, &[b"{}"])]);
        world.post("/v1/images/generations", JSON, EMBED).await
    };
    let retried = until_no_retry_is_left(&world, failing).await;
    assert!(retried >= 64, "{retried}");
    // These nodes did no work, so these retries do not use the budget.
    for act in [Act::Fail(Failure::QueueFull), response(429, JSON, &[b"{}"])] {
        world.near.will([act.clone()]);
        world.far.will([response(200, JSON, &[b"{}"])]);
        assert_eq!(world.post("/v1/images/generations", JSON, EMBED).await.status, 200, "{act:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_response_without_a_body_has_no_length_or_chunks() {
    let world = World::start().await;
    world.near.will([response(204, JSON, &[])]);
    let got = world.post("/v1/embeddings", JSON, EMBED).await;
    assert_eq!((got.status, got.body.as_str(), got.whole), (204, "", true));
    for name in ["transfer-encoding", "content-length"] {
        assert!(!got.headers.contains_key(name), "{:?}", got.headers);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn usage_is_counted_or_estimated_and_the_client_is_told() {
    let (world, voter) = World::live().await;
    let mut told = Vec::new();
    for act in [
        response(
            200,
            JSON,
            &[b"{\"data\":[[1,2]],\"usa", b"ge\":{\"prompt_tokens\":40,\"total_tokens\":40}}"],
        ),
        response(200, JSON, &[b"{\"data\":", b"[]}"]),
        response(200, JSON, &[b"{\"usage\":{\"prompt_tokens\":0}}"]),
        response(200, "audio/wav", &[b"{\"usage\":{\"total_tokens\":7}}"]),
    ] {
        world.near.will([act]);
        let got = world.post("/v1/embeddings", JSON, EMBED).await;
        let body: serde_json::Value = serde_json::from_str(&got.body).unwrap();
        let in_header = || got.headers["rhumb-estimated-tokens"].to_str().unwrap().parse().unwrap();
        told.push(body["usage"]["prompt_tokens"].as_u64().unwrap_or_else(in_header));
    }
    assert!(told[0] == 40 && told.iter().all(|tokens| *tokens > 7), "{told:?}");
    let totals = voter.until_counted(4).await.totals();
    assert_eq!((totals.prompt_tokens, totals.completion_tokens), (told.iter().sum(), 0), "{totals:?}");
}
