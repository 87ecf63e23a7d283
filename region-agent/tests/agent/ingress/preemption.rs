//! A batch stream is preempted, and its edge learns why.

use super::{World, text, with};
use http_body_util::BodyExt;
use kit::soon;
use types::header;

#[tokio::test]
async fn a_batch_stream_is_preempted_between_two_events_with_a_comment() {
    let (world, mut engine, edge) = World::with_stand_in().await;
    let mut batch = with(header::PRIORITY, "batch");
    batch.headers_mut().insert(header::YIELDS, "1".parse().unwrap());
    let batch = tokio::spawn({
        let edge = edge.clone();
        async move { edge.ask(batch).await }
    });
    let arrival = engine.next().await;
    assert!(!arrival.headers.contains_key(header::YIELDS), "engines do not get this header");
    let stream = arrival.answer_stream();
    stream.send(Ok("id: 1:5:x\ndata: 1\n\n")).await.unwrap();
    let body = soon(batch).await.unwrap().into_body();
    let interactive = tokio::spawn({
        let edge = edge.clone();
        async move { edge.ask(with(header::PRIORITY, "interactive")).await }
    });
    world.until(|load| load.queued == 1).await;
    // Until the stream is old enough. Events come in halves, and it must not end after the first half.
    let writes = async {
        for position in 2.. {
            let id: &'static str = format!("id: {}::x\n", 8 * position).leak();
            for half in [id, "data: more\n\n"] {
                if stream.send(Ok(half)).await.is_err() {
                    return;
                }
                tokio::task::yield_now().await;
            }
        }
    };
    let (got, ()) = soon(async { tokio::join!(body.collect(), writes) }).await;
    let got = got.expect("a reset could overtake the comment").to_bytes();
    let got = String::from_utf8(got.to_vec()).unwrap();
    let (events, failure) = got.split_once(": rhumb-failure ").expect("it ends with the comment");
    assert_eq!(failure, "preempted\n\n");
    assert!(events.ends_with("data: more\n\n"), "{events}");
    engine.next().await.answer(axum::response::IntoResponse::into_response("served"));
    assert_eq!(text(soon(interactive).await.unwrap()).await, "served");
    world.until(|load| load.running == 0 && load.replicas == 1).await;
}
