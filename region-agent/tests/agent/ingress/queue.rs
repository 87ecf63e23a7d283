//! Requests that wait for a slot.

use super::*;

#[tokio::test]
async fn the_queue_is_first_come_first_served_and_bounded() {
    let (world, mut engine, edge) = World::with_stand_in().await;
    let _running = edge.begin("running");
    let mut running = engine.next().await;
    assert_eq!(running.text().await, "running");
    let mut waiting = Vec::new();
    for number in 1..=WAITING_MAX {
        waiting.push(edge.begin(&number.to_string()));
        world.until(|load| load.queued as usize == number).await;
    }
    let refused = edge.ask(request("one too many")).await;
    assert_failure(&refused, 503, "queue-full", None);
    assert_eq!(refused.headers()["retry-after"], "1");
    assert!(engine.arrivals.is_empty(), "engines get only requests that they can start");
    for number in 1..=WAITING_MAX {
        running.answer("served".into_response());
        running = engine.next().await;
        assert_eq!(running.text().await, number.to_string());
    }
}

#[tokio::test]
async fn resumed_streams_start_before_new_requests() {
    let (world, mut engine, edge) = World::with_stand_in().await;
    let _running = edge.begin("running");
    let running = engine.next().await;
    let mut waiting = Vec::new();
    for (number, class) in [(1, None), (2, Some("batch")), (3, Some("interactive"))] {
        let mut asked = request(&number.to_string());
        if let Some(class) = class {
            *asked.uri_mut() = format!("http://n1{}", header::RESUME_PATH).parse().unwrap();
            asked.headers_mut().insert(header::PRIORITY, class.parse().unwrap());
        }
        let edge = edge.clone();
        waiting.push(tokio::spawn(async move { edge.ask(asked).await }));
        world.until(|load| load.queued == number).await;
    }
    running.answer("served".into_response());
    for (number, path) in
        [("3", header::RESUME_PATH), ("1", "/v1/chat/completions"), ("2", header::RESUME_PATH)]
    {
        let mut next = engine.next().await;
        assert_eq!((next.text().await.as_str(), next.path.as_str()), (number, path));
        next.answer("served".into_response());
    }
    for response in waiting {
        text(soon(response).await.unwrap()).await;
    }
    world.until(|load| load.running == 0).await;
    let mut other = request("{}");
    *other.uri_mut() = format!("http://n1{}", header::RESUME_PATH).parse().unwrap();
    *other.method_mut() = http::Method::GET;
    assert_eq!(edge.ask(other).await.status(), 405);
}

#[tokio::test]
async fn deadlines_apply_in_the_queue_and_at_the_engine() {
    let (world, mut engine, edge) = World::with_stand_in().await;
    // The engine never answers; the second request never gets there.
    let first = tokio::spawn({
        let edge = edge.clone();
        async move { edge.ask(with(header::DEADLINE_MS, "300")).await }
    });
    let _never_answered = engine.next().await;
    assert_failure(&edge.ask(with(header::DEADLINE_MS, "30")).await, 504, "deadline-passed", None);
    assert_failure(&soon(first).await.unwrap(), 504, "deadline-passed", Some(0));
    world.until(|load| load.running == 0 && load.queued == 0).await;
}

#[tokio::test]
async fn a_cancelled_request_frees_its_slot_and_stops_the_engine() {
    let (world, mut engine, edge) = World::with_stand_in().await;
    let first = edge.begin("first");
    let stream = engine.next().await.answer_stream();
    stream.send(Ok("data: 1\n\n")).await.unwrap();
    let mut body = soon(first).await.unwrap().into_body();
    soon(body.frame()).await.unwrap().unwrap();

    let gives_up = edge.begin("gives up in the queue");
    world.until(|load| load.queued == 1).await;
    let last = edge.begin("last");
    world.until(|load| load.queued == 2).await;
    gives_up.abort();
    world.until(|load| load.queued == 1).await;

    drop(body);
    soon(stream.closed()).await;
    let mut arrival = engine.next().await;
    assert_eq!(arrival.text().await, "last");
    arrival.answer("served".into_response());
    assert_eq!(text(soon(last).await.unwrap()).await, "served");
    world.until(|load| load.running == 0).await;
}

#[tokio::test]
async fn a_request_cancelled_before_the_response_frees_its_slot() {
    let (world, mut engine, edge) = World::with_stand_in().await;
    let leaves = edge.begin("leaves");
    let mut arrival = engine.next().await;
    leaves.abort();
    soon(arrival.response.closed()).await;
    world.until(|load| load.running == 0 && load.replicas == 1).await;
}

#[tokio::test]
async fn bodies_of_waiting_requests_do_not_block_that_of_a_running_one() {
    let world = World::with_queue(90).await;
    let mut engine = world.attach_stand_in(0, 1).await;
    let edge = world.edge().await;
    let (go, gone) = oneshot::channel::<()>();
    let late = stream::once(async move {
        gone.await.unwrap();
        Ok(Frame::data(Bytes::from(vec![b' '; 1 << 20])))
    });
    let late = request("").map(|_| StreamBody::new(late).boxed());
    let _running = tokio::spawn({
        let edge = edge.clone();
        async move { edge.ask(late).await }
    });
    let mut arrival = engine.next().await;
    let long = " ".repeat(1 << 20);
    let _waiting: Vec<_> = (0..50).map(|_| edge.begin(&long)).collect();
    world.until(|load| load.queued == 50).await;
    go.send(()).unwrap();
    assert_eq!(arrival.text().await.len(), 1 << 20);
}

#[tokio::test]
async fn a_prompt_that_no_engine_computed_costs_its_tenant_nothing() {
    let world = World::new().await;
    let edge = world.edge().await;
    let ask = |tenant: &str, body: &str| {
        let mut asked = request(body);
        asked.headers_mut().insert(header::TENANT, tenant.parse().unwrap());
        let edge = edge.clone();
        tokio::spawn(async move { edge.ask(asked).await })
    };
    let long = " ".repeat(4000);

    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    world.attach(0, listener.local_addr().unwrap(), 1);
    let lost = ask("unlucky", &long);
    soon(listener.accept()).await.unwrap().0.read_u8().await.unwrap();
    assert_failure(&soon(lost).await.unwrap(), 502, "replica-lost", Some(0));

    let mut engine = world.attach_stand_in(1, 1).await;
    let refused = ask("unlucky", &long);
    let mut arrival = engine.next().await;
    arrival.text().await;
    arrival.answer(StatusCode::BAD_REQUEST.into_response());
    assert_eq!(soon(refused).await.unwrap().status(), 400);

    let _running = ask("other", "");
    let running = engine.next().await;
    let _first = ask("unlucky", "first");
    world.until(|load| load.queued == 1).await;
    let _second = ask("new", "second");
    world.until(|load| load.queued == 2).await;
    running.answer("served".into_response());
    assert_eq!(engine.next().await.text().await, "first");
}
