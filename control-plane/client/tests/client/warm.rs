//! Connections that are opened before they are needed.

use crate::world::{World, addresses};
use kit::{eventually, soon};
use proto::v1::intent_client::IntentClient;
use proto::v1::{StatusReply, StatusRequest};
use std::time::Duration;
use tokio::io::AsyncReadExt;
use tokio::net::TcpListener;
use tonic::Code;

#[tokio::test]
async fn a_warm_channel_connects_by_itself_and_reconnects() {
    let world = World::new();
    let voter = world.voter(1).await;
    voter.on("Intent/Status", |_, _: StatusRequest| Ok(vec![StatusReply::default()]));
    let channel = world.dialer().warm_channel(&addresses(&[&voter])[0]);
    eventually("it connects", async || !voter.server.clients().is_empty()).await;
    let mut client = IntentClient::new(channel);
    for _ in 0..2 {
        eventually("a call succeeds", async || client.status(StatusRequest {}).await).await;
    }
    assert_eq!(voter.server.clients().len(), 1, "all calls share one connection");

    voter.server.kill().await;
    let broken = eventually("a call fails", async || client.status(StatusRequest {}).await.err());
    assert_eq!(broken.await.code(), Code::Unavailable);

    // A listener that never answers: calls do not wait for it, and the attempt ends by itself.
    let silent = TcpListener::bind(voter.server.address).await.unwrap();
    let (mut first, _) = soon(silent.accept()).await.unwrap();
    assert_eq!(soon(client.status(StatusRequest {})).await.unwrap_err().code(), Code::Unavailable);
    soon(first.read_to_end(&mut Vec::new())).await.unwrap();
    let (mut second, _) = soon(silent.accept()).await.unwrap();
    drop(client);
    soon(second.read_to_end(&mut Vec::new())).await.unwrap();
    assert!(
        tokio::time::timeout(Duration::from_millis(600), silent.accept()).await.is_err(),
        "a dropped channel does not reconnect"
    );
}
