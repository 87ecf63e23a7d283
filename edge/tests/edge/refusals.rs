//! Refusals that are sent before the request is complete. Clients must get them, at little cost to the edge.

use crate::world::{SOON, World};
use bytes::Bytes;
use h2::{Reason, SendStream};
use std::future::poll_fn;
use std::time::{Duration, Instant};
use tokio::net::TcpStream;
use tokio::time::timeout;

/// Sends the head of an h2 request, which is refused, and returns its open body.
async fn refused(world: &World) -> SendStream<Bytes> {
    let stream = TcpStream::connect(world.edge).await.unwrap();
    let (sender, connection) = h2::client::handshake(stream).await.unwrap();
    tokio::spawn(connection);
    let mut sender = sender.ready().await.unwrap();
    let request = http::Request::post("http://test/v1/chat/completions").body(()).unwrap();
    let (response, body) = sender.send_request(request, false).unwrap();
    let mut response = response.await.unwrap();
    assert_eq!(response.status(), 401);
    let said = timeout(SOON, response.body_mut().data()).await.expect("at once").unwrap().unwrap();
    assert!(said.ends_with(b"}}"), "{said:?}");
    assert!(response.body_mut().data().await.is_none() && response.body().is_end_stream());
    body
}

async fn reset(body: &mut SendStream<Bytes>) -> Reason {
    timeout(SOON, poll_fn(|cx| body.poll_reset(cx))).await.expect("reset soon").unwrap()
}

/// curl 7.88 discards the response if the stream is reset, even with `NO_ERROR`.
#[tokio::test(flavor = "multi_thread")]
async fn a_refused_h2_body_of_normal_size_may_be_sent_to_its_end() {
    let world = World::start().await;
    let mut body = refused(&world).await;
    body.send_data(Bytes::from(vec![b'x'; 60_000]), false).unwrap();
    // A busy client may be this late.
    let reset = timeout(Duration::from_millis(300), poll_fn(|cx| body.poll_reset(cx))).await;
    assert!(reset.is_err(), "{reset:?}");
    body.send_data(Bytes::new(), true).unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_refused_h2_body_is_limited_in_size_and_time() {
    let world = World::start().await;
    let began = Instant::now();
    let mut long = refused(&world).await;
    long.send_data(Bytes::from(vec![b'x'; 200_000]), false).unwrap();
    assert_eq!(reset(&mut long).await, Reason::NO_ERROR);
    assert!(
        began.elapsed() < Duration::from_millis(1500),
        "too long a body ends sooner: {:?}",
        began.elapsed()
    );

    let mut slow = refused(&world).await;
    assert_eq!(reset(&mut slow).await, Reason::NO_ERROR);
}
