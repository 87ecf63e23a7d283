use super::*;
use crate::driver::Platform;
use crate::mock::{Leader, START, serve};
use axum::response::{IntoResponse, Response};
use data_encoding::BASE64;
use http::StatusCode;
use http::header::RETRY_AFTER;
use parking_lot::Mutex;
use ring::hmac;
use serde_json::Value;
use std::sync::Arc;

/// The secret in the specification's example.
const SECRET: &str = "whsec_MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw";
const PATH: &str = "/hooks/t0ken-in-path?key=t0ken-in-query";

#[derive(Default)]
struct Inbox {
    /// Ids and bodies.
    messages: Vec<(String, Value)>,
    /// Without one, it accepts.
    next: Option<Response>,
}

fn leader(url: &str, secret: &str) -> Result<Leader, Error> {
    let settings = Webhook { url: format!("{url}{PATH}"), secret: "RHUMB_SECRET_HOOK".parse().unwrap() };
    Ok(Leader::new(Platform::Webhook(Receiver::new(&settings, secret)?.into())))
}

async fn receiver(secret: &str) -> (Leader, Arc<Mutex<Inbox>>) {
    let inbox = Arc::new(Mutex::new(Inbox::default()));
    let shared = Arc::clone(&inbox);
    let url = serve(move |headers, body| {
        let [id, time, tag] =
            ["id", "timestamp", "signature"].map(|name| headers[format!("webhook-{name}")].to_str().unwrap());
        let key = hmac::Key::new(hmac::HMAC_SHA256, &BASE64.decode(&SECRET.as_bytes()[6..]).unwrap());
        let tag = BASE64.decode(tag.strip_prefix("v1,").unwrap().as_bytes()).unwrap();
        let is_recent = time.parse::<u64>().unwrap().abs_diff(START.0 / 1000) <= 300;
        if !is_recent || hmac::verify(&key, [id, time, body].join(".").as_bytes(), &tag).is_err() {
            return StatusCode::UNAUTHORIZED.into_response();
        }
        let mut inbox = shared.lock();
        inbox.messages.push((id.to_owned(), serde_json::from_str(body).unwrap()));
        inbox.next.take().unwrap_or_default()
    });
    (leader(&url.await, secret).unwrap(), inbox)
}

#[test]
fn the_signature_is_that_of_the_specification() {
    let signed = webhook::Webhook::new("http://127.0.0.1", SECRET).unwrap().signature(
        "msg_p5jXN8AQM9LWM0D4loKWxJek",
        1_614_265_330,
        r#"{"test": 2432232314}"#,
    );
    assert_eq!(signed, "v1,g0hM9SsE+OTPJTGt/tmIKtSyZlE3uFJELVlNIOLJ1OE=");
}

#[tokio::test]
async fn the_desired_state_is_sent_when_it_changes_and_once_a_minute() {
    let (mut leader, inbox) = receiver(SECRET).await;
    assert_eq!(leader.sync(0, None, &[]).await, Ok(ScalerReport::default()));
    for (seconds, stopping, sent) in
        [(1, &[][..], 1), (2, &[], 1), (3, &["gpu-1"], 2), (62, &["gpu-1"], 2), (64, &["gpu-1"], 3)]
    {
        leader.revision.0 += 1;
        assert_eq!(leader.sync(seconds, Some(2), stopping).await.unwrap().replicas, Some(2));
        assert_eq!(inbox.lock().messages.len(), sent, "after {seconds} s");
    }
    let messages = &inbox.lock().messages;
    let data = json!({
        "target": "m", "version": null, "region": "east", "replicas": 2, "drained": ["gpu-1"], "revision": 10, "reason": "demand",
    });
    assert_eq!(
        messages[1].1,
        json!({"type": "scale.wanted", "timestamp": "2026-01-01T00:00:03.000Z", "data": data})
    );
    assert_ne!(messages[1].0, messages[2].0);
}

#[tokio::test]
async fn a_retry_keeps_its_id_and_waits_as_asked() {
    for retry_after in ["20", "Thu, 01 Jan 2026 00:00:20 GMT"] {
        let (mut leader, inbox) = receiver(SECRET).await;
        inbox.lock().next =
            Some((StatusCode::SERVICE_UNAVAILABLE, [(RETRY_AFTER, retry_after)]).into_response());
        for (seconds, wanted) in [(0, 2), (10, 3), (19, 2)] {
            assert!(leader.sync(seconds, Some(wanted), &[]).await.unwrap_err().contains("status 503"));
        }
        assert_eq!(leader.sync(30, Some(2), &[]).await.unwrap().replicas, Some(2));
        let messages = &inbox.lock().messages;
        assert_eq!(messages[..], [messages[0].clone(), messages[0].clone()]);
    }
}

#[tokio::test]
async fn a_desired_state_is_sent_again_if_a_failed_one_may_have_replaced_it() {
    let (mut leader, inbox) = receiver(SECRET).await;
    leader.sync(0, Some(2), &[]).await.unwrap();
    inbox.lock().next = Some(StatusCode::GATEWAY_TIMEOUT.into_response());
    leader.sync(1, Some(5), &[]).await.unwrap_err();
    leader.sync(1, Some(2), &[]).await.unwrap();
    assert_eq!(inbox.lock().messages.len(), 3);
}

#[tokio::test]
async fn a_conflict_ends_with_a_newer_revision() {
    let (mut leader, inbox) = receiver(SECRET).await;
    for seconds in [0, 40] {
        inbox.lock().next = Some(StatusCode::CONFLICT.into_response());
        assert!(leader.sync(seconds, Some(2), &[]).await.unwrap_err().contains("a newer revision"));
        leader.revision = Revision(9);
    }
    leader.sync(80, Some(2), &[]).await.unwrap();
    assert_eq!(inbox.lock().messages[2].1["data"]["revision"], 9);
}

#[tokio::test]
async fn errors_are_short_and_printable_and_do_not_have_the_url() {
    let (mut leader, inbox) = receiver(SECRET).await;
    let page = format!("Cannot\n\x1b[31mPOST {PATH}, t0ken-in-query {}", "x".repeat(1 << 20));
    inbox.lock().next = Some((StatusCode::NOT_FOUND, page).into_response());
    let error = leader.sync(0, Some(1), &[]).await.unwrap_err();
    assert!(error.contains("404: \"Cannot ?[31mPOST ***?***, *** x") && error.len() < 500, "{error}");

    inbox.lock().next = Some((StatusCode::TEMPORARY_REDIRECT, [("location", "/moved")]).into_response());
    assert!(leader.sync(0, Some(2), &[]).await.unwrap_err().contains("redirects are not followed"));

    // It is bound, so that no other test gets its port, but does not listen.
    let closed = tokio::net::TcpSocket::new_v4().unwrap();
    closed.bind(([127, 0, 0, 1], 0).into()).unwrap();
    let mut leader = self::leader(&format!("http://{}", closed.local_addr().unwrap()), SECRET).unwrap();
    let error = leader.sync(0, Some(1), &[]).await.unwrap_err();
    assert!(error.contains("Connection refused") && !error.contains("t0ken"), "{error}");
}

#[tokio::test]
async fn a_wrong_secret_is_named() {
    let (mut other, _) = receiver(&SECRET.replace('M', "N")).await;
    assert!(other.sync(0, Some(1), &[]).await.unwrap_err().contains("the same secret"));
    for secret in ["", &SECRET[6..], "whsec_c2hvcnQ=", "whsec_!"] {
        assert!(leader("http://127.0.0.1", secret).err().unwrap().to_string().contains("RHUMB_SECRET_HOOK"));
    }
}
