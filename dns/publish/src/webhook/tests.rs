use super::*;
use crate::mock::{serve, snapshot};
use axum::http::StatusCode;
use axum::response::IntoResponse;
use serde_json::{Value, json};

const SECRET: &str = "whsec_MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw";

#[tokio::test]
async fn each_snapshot_is_a_signed_message_with_an_id_of_its_own() {
    let (url, requests) = serve(Vec::new()).await;
    for _ in 0..2 {
        to_webhook(&url, SECRET, &snapshot(&["eu 10.0.0.1:443 70 dead"])).await.unwrap();
    }
    let requests = requests.lock();
    let (head, body) = &requests[0];
    let [id, time, signature] = ["id", "timestamp", "signature"]
        .map(|name| head.headers[format!("webhook-{name}")].to_str().unwrap());
    assert_eq!(signature, Webhook::new(&url, SECRET).unwrap().signature(id, time.parse().unwrap(), body));
    assert_ne!(id, requests[1].0.headers["webhook-id"]);
    let expected = json!({
        "domain": "api.example.com",
        "ttl_seconds": 10,
        "names": [{"name": "api.example.com", "regions": ["eu", "us"]}, {"name": "eu.api.example.com", "regions": ["eu"]}],
        "regions": [
            {"name": "eu", "place": {"latitude": 50.1109, "longitude": 8.6821}},
            {"name": "us", "place": {"latitude": 45.5, "longitude": -122.678}},
        ],
        "edges": [{"region": "eu", "address": "10.0.0.1", "port": 443, "is_tls": true, "weight": 70, "is_healthy": false}],
    });
    assert_eq!(serde_json::from_str::<Value>(body).unwrap(), expected);
}

#[tokio::test]
async fn a_rejection_has_a_limited_pause_and_no_token() {
    let busy = (StatusCode::TOO_MANY_REQUESTS, [("retry-after", "999999")], "slow down at /t0ken-in-path");
    let (url, _) = serve(vec![busy.into_response()]).await;
    let error = to_webhook(&format!("{url}/t0ken-in-path"), SECRET, &snapshot(&[])).await.unwrap_err();
    assert_eq!(error.to_string(), "the webhook responded with status 429: \"slow down at ***\"");
    assert_eq!(error.retry_after(), Some(Duration::from_secs(3600)));
}

#[tokio::test(start_paused = true)]
async fn a_receiver_that_hangs_is_given_up() {
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    let error = to_webhook(&url, SECRET, &snapshot(&[])).await.unwrap_err();
    assert_eq!(error.to_string(), "no response from the webhook within 15 s");
}
