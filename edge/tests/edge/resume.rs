//! Resumed streams: when a stream breaks, another node continues it, and the client gets the same bytes.

use crate::access;
use crate::intent::drain;
use crate::node::{Act, TEXTS};
use crate::world::{Got, SOON, STREAM, World, body, got};
use kit::voter::Change;
use types::{Failure, ResumeLine, header};

const WITH_USAGE: &str = r#", "stream":true,"stream_options":{"include_usage":true}"#;
const EXACT: &str = ": rhumb-resume exact\n\n";

/// All failures that the edge notices at once, by an error or a broken connection.
fn deaths(events: usize) -> Vec<Act> {
    let mut deaths =
        vec![Act::BreakAfter(events), Act::EndAfter(events), Act::GiveUpAfter(events), Act::DieAfter(events)];
    if events < TEXTS.len() {
        deaths.push(Act::Corrupt(events));
    }
    deaths
}

/// The response without a failure. Resumed streams must equal it, except for the comment about the resume.
async fn undisturbed(world: &World, options: &str) -> String {
    world.near.will([]);
    let got = world.ask(options).await;
    assert!(got.status == 200 && !got.body.contains("resume"), "{got:?}");
    got.body
}

async fn resumes(world: &World, outcome: &str) -> u64 {
    world.metric(&format!("rhumb_edge_resumes_total{{outcome=\"{outcome}\"}}")).await.unwrap_or(0.0) as u64
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stream_that_breaks_at_any_event_is_resumed_with_the_same_bytes() {
    let world = World::start().await;
    // The prompt is too long for a second attempt, which could win on a busy host before anything breaks.
    let long = format!(r#", "user":"{}""#, "x ".repeat(6 << 10));
    for options in [STREAM, WITH_USAGE].map(|options| format!("{options}{long}")) {
        let options = options.as_str();
        let wanted = undisturbed(&world, options).await;
        for events in 1..=TEXTS.len() {
            for act in deaths(events) {
                world.near.will([act.clone()]);
                world.far.will([]);
                let got = world.ask(options).await;
                assert!(got.status == 200 && got.whole, "{act:?}: {got:?}");
                assert_eq!(got.body.replace(EXACT, ""), wanted, "{act:?}");
                // After the last token the edge can finish the stream alone.
                let resumed = events < TEXTS.len();
                assert_eq!(got.body.ends_with(&format!("{EXACT}data: [DONE]\n\n")), resumed, "{act:?}");
                // A success in between, so that the breaker stays closed.
                world.near.will([]);
                assert_eq!(world.ask("").await.status, 200);
            }
        }
    }
    assert_eq!((resumes(&world, "exact").await, resumes(&world, "failed").await), (20, 0));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_whole_response_is_resumed_and_counted_once() {
    let world = World::start().await;
    let wanted = undisturbed(&world, "").await;
    for act in [Act::EndAfter(1), Act::EndAfter(2), Act::GiveUpAfter(2), Act::Corrupt(1)] {
        world.near.will([act.clone()]);
        world.far.will([]);
        let got = world.ask("").await;
        assert_eq!((got.status, &got.body), (200, &wanted), "{act:?}");
        assert_eq!(got.headers["rhumb-resume"], "exact");
        assert!(got.body.contains(r#""completion_tokens":3,"total_tokens":6"#), "{act:?}: {}", got.body);
        let [resumed] = &[world.near.seen(), world.far.seen()].concat()[1..] else { panic!("{act:?}: one") };
        assert_eq!(resumed.path, header::RESUME_PATH);
        world.near.will([]);
        assert_eq!(world.ask("").await.status, 200);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_resume_begins_at_the_position_of_the_client() {
    access::keep();
    let world = World::start().await;
    world.near.will([Act::DieAfter(2)]);
    let got = world.ask(STREAM).await;
    let [begun] = &world.near.seen()[..] else { panic!("one attempt") };
    let [resumed] = &world.far.seen()[..] else { panic!("one resume elsewhere") };
    let (line, rest) = ResumeLine::split(&resumed.body).unwrap();
    assert_eq!((line.path.as_str(), &line.token_ids[..]), ("/v1/chat/completions", &[0, 1][..]));
    assert_eq!(rest, body(STREAM).as_bytes());
    assert_eq!(line.seed.to_string(), begun.headers[header::SEED].to_str().unwrap());
    for same in [header::REQUEST_ID, header::SEED, header::CREATED_UNIX_MS, header::TENANT, header::STREAM] {
        assert_eq!(begun.headers[same], resumed.headers[same], "{same}");
    }
    assert_eq!(resumed.headers[header::TRIED], "us-east/n1/0-0");
    let request = got.headers["x-request-id"].to_str().unwrap();
    let record = access::line_of(request).await;
    assert_eq!((record["ended"].as_str(), record["resumes"].as_str()), ("complete", "1"));
    assert_eq!((record["resume"].as_str(), record["completion_tokens"].as_str()), ("exact", "3"));

    assert_eq!(
        world.metric("rhumb_edge_resume_expected_seconds_count").await,
        Some(1.0),
        "a resume waits in the queue"
    );

    let page = world.admin(&format!("/requests/{request}")).await;
    assert_eq!(page.status, 200, "{}", page.body);
    let page: serde_json::Value = serde_json::from_str(&page.body).unwrap();
    let steps: Vec<_> = page["steps"].as_array().unwrap().iter().map(|step| &step["what"]).collect();
    assert_eq!(steps, ["sent", "began", "broke", "sent", "began", "resumed"]);
    assert_eq!(
        (&page["steps"][3]["purpose"], &page["steps"][3]["node"]),
        (&"resume".into(), &"eu-west/n1".into())
    );
    assert_eq!(page["ended"]["ended"], "complete");
    let unknown = world.admin("/requests/chatcmpl-00000000000000000000000000000000").await;
    assert!(unknown.status == 404 && unknown.body.contains("request_not_found"), "{unknown:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_resumed_stream_may_break_again() {
    let world = World::start().await;
    let wanted = undisturbed(&world, STREAM).await;
    world.near.will([Act::EndAfter(1), Act::EndAfter(0), Act::EndAfter(1)]);
    world.far.will([Act::EndAfter(1)]);
    let got = world.ask(STREAM).await;
    assert_eq!(got.body.replace(EXACT, ""), wanted);
}

/// The node needed the slot for another request. It is still healthy, and may resume the stream itself.
#[tokio::test(flavor = "multi_thread")]
async fn a_preempted_stream_is_resumed_without_opening_a_breaker() {
    let world = World::start().await;
    let wanted = undisturbed(&world, STREAM).await;
    let preempts = |events| Act::SayAfter(events, Failure::Preempted);
    // More often in a row than failures that open a breaker.
    for events in [1, 2, 1, 2, 1, 2, 1] {
        world.near.will([preempts(events), Act::Serve]);
        let got = world.ask(STREAM).await;
        assert_eq!(got.body.replace(EXACT, ""), wanted);
        let [begun, resumed] = &world.near.seen()[..] else { panic!("both at the nearest") };
        assert_eq!(
            (&begun.headers[header::YIELDS], &resumed.headers[header::YIELDS]),
            (&"3".parse().unwrap(), &"2".parse().unwrap())
        );
        assert!(!resumed.headers.contains_key(header::TRIED), "its replica is still healthy");
    }
    world.near.will([preempts(1), preempts(1), Act::Serve]);
    let got = world.ask(STREAM).await;
    assert_eq!(got.body.replace(EXACT, ""), wanted);
    let yields: Vec<_> = world.near.seen().iter().map(|seen| seen.headers[header::YIELDS].clone()).collect();
    assert_eq!(yields, ["3", "2", "1"]);
    assert_eq!(world.metric("rhumb_edge_preempted_total").await, Some(9.0));
    assert_eq!(
        world.metric("rhumb_edge_resume_expected_seconds_count").await,
        Some(0.0),
        "a preempted stream does not wait in the queue"
    );
}

/// An older version of an agent answers so.
#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_cannot_resume_does_not_end_the_response() {
    let world = World::start().await;
    let wanted = undisturbed(&world, STREAM).await;
    world.near.will([Act::EndAfter(1), Act::Refuse(404, "{}")]);
    let got = world.ask(STREAM).await;
    assert_eq!(got.body.replace(EXACT, ""), wanted);
    assert_eq!((world.near.seen().len(), world.far.seen().len()), (2, 1));
}

/// A stream that breaks on every node may be the cause of the failures.
#[tokio::test(flavor = "multi_thread")]
async fn a_response_is_resumed_at_most_eight_times() {
    let world = World::start().await;
    for node in [&world.near, &world.far] {
        node.will(std::iter::repeat_n(Act::OneMore, 30));
    }
    let got = world.ask(STREAM).await;
    assert!(got.whole && got.body.contains(r#""code":"stream_interrupted""#), "{got:?}");
    assert_eq!(world.near.seen().len() + world.far.seen().len(), 1 + 8);
    assert_eq!(got.body.matches("xxx\"").count(), 1 + 8, "{got:?}");
}

/// `paused_clock.rs` proves when the other node is asked.
#[tokio::test(flavor = "multi_thread")]
async fn a_hanging_stream_is_cancelled_once_another_node_resumes_it() {
    let world = World::start().await;
    let wanted = undisturbed(&world, WITH_USAGE).await;
    let on_cue = || Act::Later(Box::new(Act::Serve));
    for events in 1..TEXTS.len() {
        // On a busy host, a second resume goes to the near node. It must not end the response.
        world.near.will([Act::HangAfter(events), on_cue()]);
        world.far.will([on_cue()]);
        let mut left = world.near.left();
        let response = world.begin("anyone", WITH_USAGE).await;
        world.far.until_asked().await;
        assert!(left.try_recv().is_err(), "the silent stream was given up before another had begun");
        world.far.go_on();
        assert_eq!(got(response, || {}).await.body.replace(EXACT, ""), wanted);
        tokio::time::timeout(SOON, left).await.expect("the silent node was left").unwrap();
    }

    // After the finish reason, nothing is left to resume, and the edge does not wait for a stall.
    world.near.will([Act::HangAfter(TEXTS.len())]);
    world.far.will([]);
    let left = world.near.left();
    let response = tokio::time::timeout(SOON, world.ask(WITH_USAGE)).await.expect("the response has ended");
    assert_eq!(response.body, wanted);
    assert!(world.far.seen().is_empty());
    tokio::time::timeout(SOON, left).await.expect("the silent node was left").unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_hanging_resume_costs_no_bytes() {
    let world = World::start().await;
    let wanted = undisturbed(&world, WITH_USAGE).await;
    let before_the_head = || Act::Later(Box::new(Act::Serve));
    for (loss, resumed) in [
        (Act::DieAfter(1), Act::HangAfter(0)),
        (Act::DieAfter(2), before_the_head()),
        (Act::HangAfter(1), Act::HangAfter(0)),
        (Act::HangAfter(2), before_the_head()),
    ] {
        let case = format!("{loss:?}, {resumed:?}");
        world.near.will([loss]);
        world.far.will([resumed]);
        let got = world.ask(WITH_USAGE).await;
        assert_eq!(got.body.replace(EXACT, ""), wanted, "{case}");
        assert_eq!((world.near.seen().len(), world.far.seen().len()), (2, 1), "{case}");
        // A success in between, so that the breaker stays closed.
        assert_eq!(world.ask("").await.status, 200);
    }
    assert_eq!((resumes(&world, "exact").await, resumes(&world, "failed").await), (4, 0));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_hanging_resume_is_replaced_as_soon_as_a_node_is_available() {
    let (world, voter) = World::live().await;
    let wanted = undisturbed(&world, STREAM).await;
    world.near.will([Act::DieAfter(1)]);
    world.far.will([Act::HangAfter(0)]);
    let response = world.begin("anyone", STREAM).await;
    let drained = drain("us-east/n1");
    voter.change(vec![Change::Put(drained.clone())]).await.unwrap();
    world.near.go_on();
    world.far.until_asked().await;
    // A second resume is due by then, but no node is available for it.
    for _ in 0..4 {
        world.far.until_probed().await;
    }
    voter.change(vec![Change::Delete(drained.id())]).await.unwrap();
    assert_eq!(got(response, || {}).await.body.replace(EXACT, ""), wanted);
}

/// The first resume is only slow. It still completes the response, and the second one is cancelled.
#[tokio::test(flavor = "multi_thread")]
async fn the_first_of_two_resumes_may_win() {
    let world = World::start().await;
    let wanted = undisturbed(&world, STREAM).await;
    world.near.will([Act::EndAfter(1), Act::Later(Box::new(Act::Serve))]);
    world.far.will([Act::HangAfter(0)]);
    let left = world.far.left();
    let response = world.begin("anyone", STREAM).await;
    world.far.until_asked().await;
    world.near.go_on();
    assert_eq!(got(response, || {}).await.body.replace(EXACT, ""), wanted);
    tokio::time::timeout(SOON, left).await.expect("the other node was left").unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stream_continues_after_a_false_alarm() {
    let world = World::start().await;
    let wanted = undisturbed(&world, STREAM).await;
    world.near.will([Act::WaitAfter(1)]);
    world.far.will([Act::HangAfter(0)]);
    let left = world.far.left();
    let response = world.begin("anyone", STREAM).await;
    world.far.until_asked().await;
    world.near.go_on();
    let got: Got = got(response, || {}).await;
    assert_eq!(got.body, wanted, "the stream must not be resumed");
    tokio::time::timeout(SOON, left).await.expect("the other node was left").unwrap();
    assert_eq!(world.metric(r#"rhumb_edge_silent_streams_total{outcome="false-alarm"}"#).await, Some(1.0));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stream_that_falls_silent_and_then_breaks_fails_once() {
    let world = World::start().await;
    world.near.will([Act::BreakAfter(1)]);
    world.far.will([Act::Later(Box::new(Act::Serve))]);
    let response = world.begin("anyone", STREAM).await;
    let failed = r#"rhumb_edge_failed_attempts_total{to_region="us-east"}"#;
    world.far.until_asked().await;
    world.near.go_on();
    world.until_metric(failed, |count| count > 0.0).await;
    world.far.go_on();
    assert!(got(response, || {}).await.body.contains(EXACT));
    assert_eq!(world.metric(failed).await, Some(1.0));
}

/// The other node has different tokens for the same text.
#[tokio::test(flavor = "multi_thread")]
async fn an_approximate_resume_needs_the_tenants_permission() {
    let world = World::start().await;
    let inexact = |world: &World| {
        world.near.will([
            Act::DieAfter(1),
            Act::ServeOther,
            Act::ServeOther,
            Act::ServeOther,
            Act::ServeOther,
        ]);
        world.far.will(std::iter::repeat_n(Act::ServeOther, 6));
    };
    inexact(&world);
    let refused = world.ask(STREAM).await;
    assert!(refused.body.contains(TEXTS[0]) && !refused.body.contains(TEXTS[1]), "{refused:?}");
    assert!(refused.body.contains(r#""code":"stream_interrupted""#), "{refused:?}");
    assert!(refused.whole && !refused.body.contains("[DONE]"), "{refused:?}");
    assert!(resumes(&world, "refused").await > 0);

    for (options, last) in [(STREAM, "finish_reason\":\"stop\"}]"), (WITH_USAGE, "\"total_tokens\":6}")] {
        inexact(&world);
        let taken = world.ask_as("approximate", options).await;
        let end = format!(
            "{last},\"rhumb\":{{\"resume\":\"approximate\"}}}}\n\n: rhumb-resume approximate\n\ndata: [DONE]\n\n"
        );
        assert!(taken.body.ends_with(&end), "{taken:?}");
        assert_eq!(taken.body.matches("rhumb\"").count(), 1, "{taken:?}");
    }
    inexact(&world);
    let whole = world.ask_as("approximate", "").await;
    assert_eq!((whole.status, whole.headers["rhumb-resume"].to_str().unwrap()), (200, "approximate"));
}

#[tokio::test(flavor = "multi_thread")]
async fn without_resume_a_client_gets_an_error_or_a_new_response() {
    let world = World::start().await;
    world.near.will([Act::EndAfter(1)]);
    let got = world.ask_as("off", STREAM).await;
    assert!(got.whole && got.body.contains(r#""code":"stream_interrupted""#), "{got:?}");
    assert_eq!((world.near.seen().len(), world.far.seen().len()), (1, 0));
    assert!(
        !world.near.seen()[0].headers.contains_key(header::YIELDS),
        "a stream that cannot be resumed must not be preempted"
    );
    // A whole response can be restarted, since the client has received nothing.
    world.near.will([Act::EndAfter(1)]);
    let got = world.ask_as("off", "").await;
    assert!(got.status == 200 && got.body.contains(&TEXTS.concat()), "{got:?}");
    let seen = [world.near.seen(), world.far.seen()].concat();
    assert!(seen.iter().all(|seen| seen.path != header::RESUME_PATH) && seen.len() == 2);
    assert_eq!(world.metric(r#"rhumb_edge_streams_not_resumable_total{reason="policy"}"#).await, Some(3.0));
}

#[tokio::test(flavor = "multi_thread")]
async fn residency_holds_for_a_resume() {
    let world = World::start().await;
    world.far.will([Act::EndAfter(1)].into_iter().chain(std::iter::repeat_n(Act::EndAfter(0), 6)));
    let got = world.ask_as("european", STREAM).await;
    assert!(got.whole && got.body.contains(r#""code":"stream_interrupted""#), "{got:?}");
    assert!(world.near.seen().is_empty() && world.far.seen().len() > 1, "it must be tried in Europe only");
}
