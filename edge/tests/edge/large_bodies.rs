//! Bodies that the edge reads from the connection itself, between two sessions of Pingora.

use crate::raw::{Connection, request};
use crate::world::{STREAM, World, body};
use std::collections::BTreeSet;
use tokio::io::AsyncWriteExt;

/// No part of it repeats, so a lost or doubled read shows.
fn padding(bytes: usize) -> String {
    format!(r#", "pad":"{}""#, String::from_iter((0..bytes / 8).map(|number| format!("{number:07} "))))
}

fn with(request: Vec<u8>, old: &str, new: &str) -> Vec<u8> {
    String::from_utf8(request).unwrap().replacen(old, new, 1).into()
}

#[tokio::test(flavor = "multi_thread")]
async fn pipelined_requests_arrive_whole_whatever_their_sizes() {
    let world = World::start().await;
    let options = [100 << 10, 0, 3 << 20, 17 << 10, 80 << 10, 0].map(padding);
    let mut client = Connection::open(world.edge).await.unwrap();
    client.stream.write_all(&options.each_ref().map(|it| request(it)).concat()).await.unwrap();
    for _ in &options {
        let response = client.response().await.unwrap();
        assert!(response.status == 200 && !response.closes(), "{response:?}");
    }
    let seen = world.near.seen();
    assert!(
        seen.iter().map(|seen| &seen.body[..]).eq(options.map(|it| body(&it)).iter().map(String::as_bytes))
    );
}

/// Its window is wide, so a short request there could hold much of the edge's memory.
#[tokio::test(flavor = "multi_thread")]
async fn long_requests_get_a_connection_to_the_agent_that_no_short_one_uses() {
    let world = World::start().await;
    let mut client = Connection::open(world.edge).await.unwrap();
    let mut way = async |bytes| {
        assert_eq!(client.ask(&request(&padding(bytes))).await.unwrap().status, 200);
        world.near.seen().pop().unwrap().from
    };
    let mut narrow = BTreeSet::new();
    // It borrows another until its own is there.
    for _ in 0..200 {
        narrow.insert(way(0).await);
        let (first, short, second) = (way(300 << 10).await, way(0).await, way(300 << 10).await);
        narrow.insert(short);
        if first == second && !narrow.contains(&first) {
            return;
        }
    }
    panic!("long requests use only {narrow:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_head_still_counts_after_the_body() {
    let world = World::start().await;
    let large = request(&(padding(200 << 10) + STREAM));
    let ask = async |request: &[u8]| Connection::open(world.edge).await.unwrap().ask(request).await.unwrap();
    let closing = ask(&with(large.clone(), "\r\n", "\r\nconnection: close\r\n")).await;
    assert!(closing.closes() && closing.body.ends_with(b"data: [DONE]\n\n"), "{closing:?}");
    let old = ask(&with(large.clone(), "HTTP/1.1", "HTTP/1.0")).await;
    assert!(old.status == 200 && !old.head.contains("chunked"), "{old:?}");

    let polite = with(large, "\r\n", "\r\nexpect: 100-continue\r\n");
    let (head, rest) = polite.split_at(polite.windows(4).position(|it| it == b"\r\n\r\n").unwrap() + 4);
    let mut client = Connection::open(world.edge).await.unwrap();
    assert_eq!(client.ask(head).await.unwrap().status, 100);
    assert_eq!(client.ask(rest).await.unwrap().status, 200);
    assert_eq!(client.ask(&request("")).await.unwrap().status, 200);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_body_that_ends_early_reaches_no_node() {
    let (world, large) = (World::start().await, request(&padding(200 << 10)));
    let mut client = Connection::open(world.edge).await.unwrap();
    client.stream.write_all(&large[..large.len() - 1]).await.unwrap();
    client.stream.shutdown().await.unwrap();
    assert!(client.response().await.is_err());
    assert!(world.near.seen().is_empty());
}
