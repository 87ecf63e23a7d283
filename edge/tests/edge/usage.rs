//! Usage records: the ledger counts each admitted request once, with the tokens that its client got.

use crate::node::Act;
use crate::raw::{Connection, request};
use crate::world::{SOON, STREAM, Scene, World};
use edge::File;
use edge::config::{UsageFile, WhenFull};
use http_body_util::BodyExt;
use kit::eventually_within;
use kit::voter::{Change, Voter};
use std::path::Path;
use std::time::{SystemTime, UNIX_EPOCH};
use types::intent::{Resource, Version};
use types::{KeyId, PerMillion, Price, Priority, RequestId, UnixMs};
use usage::{EdgeId, Item, Opened, Options, Record, UsageLog};

fn ended(outcome: &str) -> String {
    format!("rhumb_edge_usage_records_total{{outcome=\"{outcome}\"}}")
}

/// Begins a stream, of which the client gets one event.
async fn begun(world: &World) -> hyper::body::Incoming {
    world.near.will([Act::WaitAfter(1)]);
    let (status, _, mut body) = world.begin("anyone", STREAM).await;
    assert_eq!(status, 200);
    let first = body.frame().await.unwrap().unwrap();
    assert!(first.data_ref().unwrap().starts_with(b"data: "));
    body
}

#[tokio::test(flavor = "multi_thread")]
async fn every_outcome_is_counted_once_with_the_tokens_of_the_client() {
    let (world, voter) = World::live().await;
    let mut priced = Version::new(
        crate::intent::VERSION.parse().unwrap(),
        "m".parse().unwrap(),
        "file:///models".to_owned(),
    );
    let ask = |acts: Vec<Act>, tenant: &'static str, options: &'static str| {
        world.near.will(acts);
        world.far.will([]);
        world.ask_as(tenant, options)
    };
    assert_eq!(ask(vec![], "anyone", "").await.status, 200);
    priced.price = Some(Price {
        input: PerMillion::from_nanos(10),
        cached_input: PerMillion::from_nanos(1),
        output: PerMillion::from_nanos(100),
    });
    voter.change(vec![Change::Put(Resource::Version(Box::new(priced)))]).await.unwrap();
    assert!(ask(vec![], "anyone", STREAM).await.whole);
    // This stream is resumed in eu-west.
    let resumed = ask(vec![Act::DieAfter(1)], "anyone", STREAM).await;
    assert!(resumed.body.contains("rhumb-resume exact"), "{}", resumed.body);
    // This stream cannot be resumed.
    let broken = ask(vec![Act::GiveUpAfter(2)], "off", STREAM).await;
    assert!(broken.body.contains("stream_interrupted"), "{}", broken.body);
    // The client of this one leaves.
    drop(begun(&world).await);
    world.until_metric(&ended("client-gone"), |count| count >= 1.0).await;
    // The engine refuses this one.
    assert_eq!(ask(vec![Act::Refuse(400, "{}")], "anyone", "").await.status, 400);
    // These were never admitted.
    assert_eq!(ask(vec![], "no-such-tenant", "").await.status, 401);
    assert!(world.post("/v1/chat/completions", "application/json", r#"{"model":"x"}"#).await.status >= 400);
    for (outcome, count) in [("complete", 3), ("cut-off", 1), ("refused-by-engine", 1)] {
        world.until_metric(&ended(outcome), |counted| counted == f64::from(count)).await;
    }
    voter.until_counted(6).await;
    world.stop().await;
    let counted = voter.counted();
    let totals = counted.totals();
    assert_eq!((totals.requests, totals.unpriced_requests), (6, 1), "{counted:?}");
    assert_eq!((totals.prompt_tokens, totals.completion_tokens), (5 * 3, 3 + 3 + 3 + 2 + 1));
    assert_eq!(totals.cost_nanos, 4 * 3 * 10 + (3 + 3 + 2 + 1) * 100);
    let far = counted.lines.iter().filter(|line| line.region.to_string() == "eu-west");
    assert_eq!(
        far.map(|line| line.sums.completion_tokens).sum::<u64>(),
        3,
        "tokens count in the region where the stream ended"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn usage_waits_on_disk_until_a_voter_accepts_it() {
    let (world, voter) = World::live().await;
    voter.accept_usage(false);
    assert_eq!(world.ask("").await.status, 200);
    assert!(world.ask(STREAM).await.whole);
    world.near.will([Act::DieAfter(1)]);
    assert!(world.ask(STREAM).await.whole);
    world.until_metric(r#"rhumb_edge_usage_unshipped{to="ledger"}"#, |count| count >= 3.0).await;
    world
        .until_metric(r#"rhumb_edge_usage_roll_ups_total{outcome="unanswered"}"#, |count| count >= 1.0)
        .await;
    // Another edge process sends it.
    let scene = world.stop().await;
    let witnesses = records(&scene).into_iter().map(|record| (record.resumed, record.witness));
    // The second agent of the resumed stream did not see its first token.
    assert_eq!(witnesses.collect::<Vec<_>>(), [(0, Some(3)), (0, Some(3)), (1, Some(2))]);
    voter.accept_usage(true);
    let world = scene.start(Some(&voter)).await;
    assert_eq!(voter.until_counted(3).await.totals().requests, 3);
    world.until_metric(r#"rhumb_edge_usage_roll_ups_total{outcome="applied"}"#, |count| count >= 1.0).await;
    world.until_metric(r#"rhumb_edge_usage_unshipped{to="ledger"}"#, |records| records == 0.0).await;
}

pub fn now_ms() -> u64 {
    u64::try_from(SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_millis()).unwrap()
}

fn log(scene: &Scene, number: u32) -> UsageLog {
    let edge = EdgeId { region: "us-east".parse().unwrap(), name: "e1".parse().unwrap() };
    let directory = scene.dir.path().join(format!("data/usage/{number}"));
    UsageLog::open(&directory, edge, Options::default()).unwrap().0
}

/// The usage records that a stopped edge left on disk.
fn records(scene: &Scene) -> Vec<Record> {
    let log = log(scene, 0);
    let entries = log.closed_after(0, usize::MAX, u64::MAX).unwrap().entries.into_iter();
    let record = |item| {
        if let Item::Record(record) = item { Some(std::sync::Arc::unwrap_or_clone(record)) } else { None }
    };
    entries.filter_map(|entry| record(entry.item)).collect()
}

pub fn copy(from: &Path, to: &Path) {
    std::fs::create_dir_all(to).unwrap();
    for entry in std::fs::read_dir(from).unwrap() {
        let entry = entry.unwrap();
        let to = to.join(entry.file_name());
        if entry.file_type().unwrap().is_dir() {
            copy(&entry.path(), &to);
        } else {
            std::fs::copy(entry.path(), to).unwrap();
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_request_of_a_killed_edge_is_counted_once_and_at_most_for_what_was_sent() {
    let (world, voter) = World::live().await;
    voter.accept_usage(false);
    let body = begun(&world).await;
    // A kill would leave the files as they are now. They have had the record since before the first byte.
    let (usage, image) = (world.dir.path().join("data/usage"), world.dir.path().join("image"));
    copy(&usage, &image);
    drop(body);
    let scene = world.stop().await;
    std::fs::remove_dir_all(&usage).unwrap();
    std::fs::rename(&image, &usage).unwrap();
    voter.accept_usage(true);
    let world = scene.start(Some(&voter)).await;
    voter.until_counted(1).await;
    world.stop().await;
    let totals = voter.counted().totals();
    assert_eq!((totals.requests, totals.prompt_tokens), (1, 3), "{totals:?}");
    assert!(totals.completion_tokens <= 1, "{totals:?}");
}

/// Writes the usage log of a dead process, with one request.
fn leave_log(scene: &Scene, number: u32) -> types::roll_up::LogId {
    let log = log(scene, number);
    let opened = Opened {
        subject: None,
        saved_tokens: None,
        response: None,
        user: None,
        id: RequestId::from_random([1; 16]),
        tenant: "anyone".parse().unwrap(),
        key: KeyId::from_random([1; 10]),
        model: "m".parse().unwrap(),
        version: crate::intent::VERSION.parse().unwrap(),
        class: Priority::Standard,
        started_unix_ms: UnixMs(now_ms()),
        price: None,
    };
    drop(log.begin(opened).unwrap());
    log.id()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rejected_log_does_not_block_others() {
    let scene = Scene::set().await;
    let voter = scene.voter(scene.resources()).await;
    voter.reject_usage(leave_log(&scene, 0));
    let world = scene.start(Some(&voter)).await;
    world.until_metric(r#"rhumb_edge_usage_roll_ups_total{outcome="refused"}"#, |count| count >= 1.0).await;
    let scene = world.stop().await;
    // The next process reuses the first of these. It adopts the other after the rejected one.
    for number in 1..3 {
        leave_log(&scene, number);
    }
    let world = scene.start(Some(&voter)).await;
    world.until_ready().await;
    assert_eq!(world.ask("").await.status, 200);
    voter.until_counted(3).await;
    let scene = world.stop().await;
    assert_eq!(log(&scene, 0).status().unshipped, 1, "the next process tries it again");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_record_begins_with_its_request_even_if_the_upload_is_slow() {
    let (world, voter) = World::live().await;
    voter.accept_usage(false);
    let mut connection = Connection::open(world.edge).await.unwrap();
    let request = String::from_utf8(request("")).unwrap();
    let (head, body) = request.split_once("\r\n\r\n").unwrap();
    let head = format!("{head}\r\nexpect: 100-continue\r\n\r\n");
    assert_eq!(connection.ask(head.as_bytes()).await.unwrap().status, 100);
    let uploading = now_ms();
    while now_ms() < uploading + 2 {}
    assert_eq!(connection.ask(body.as_bytes()).await.unwrap().status, 200);
    let [record] = &records(&world.stop().await)[..] else { panic!("one request") };
    assert!(record.started_unix_ms.0 <= uploading, "{uploading} {record:?}");
}

/// A narrow log keeps a sixteenth of its size free, and the room for one record.
const NARROW_FULL_BYTES: f64 = 970_000.0;

/// Starts an edge with a small usage log, and a voter that accepts no usage.
async fn narrow(when_full: WhenFull) -> (World, Voter) {
    let scene = Scene::set().await;
    let voter = scene.voter(scene.resources()).await;
    voter.accept_usage(false);
    let usage = UsageFile { spool_bytes: 1 << 20, when_full, ..UsageFile::default() };
    let file = File { usage, ..scene.file(Some(&voter)) };
    let world = scene.start_as(file).await;
    world.until_ready().await;
    (world, voter)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_full_log_refuses_requests_until_it_has_room() {
    let (world, voter) = narrow(WhenFull::Refuse).await;
    let mut connection = Connection::open(world.edge).await.unwrap();
    let mut served = 0;
    while connection.ask(&request("")).await.unwrap().status == 200 {
        served += 1;
        assert!(served < 100_000);
    }
    let bytes = world.metric("rhumb_edge_usage_bytes").await;
    assert!(bytes > Some(NARROW_FULL_BYTES), "refused after {served} requests, at {bytes:?} bytes");
    let refused = world.ask("").await;
    assert!(refused.status == 503 && refused.body.contains("usage_log_full"), "{refused:?}");
    assert!(refused.headers.contains_key("retry-after"));
    assert_eq!(world.metric("rhumb_edge_usage_full").await, Some(1.0));
    voter.accept_usage(true);
    voter.until_counted(served).await;
    eventually_within("the log has room", SOON, async || world.ask("").await.status == 200).await;
    voter.until_counted(served + 1).await;
    world.stop().await;
    assert_eq!(voter.counted().totals().requests, served + 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_full_log_can_count_without_detail() {
    let (world, voter) = narrow(WhenFull::Count).await;
    let mut connection = Connection::open(world.edge).await.unwrap();
    let (mut served, mut more) = (0, 0);
    while more < 50 {
        assert_eq!(connection.ask(&request("")).await.unwrap().status, 200);
        served += 1;
        more += u64::from(
            more > 0
                || (served % 50 == 0 && world.metric("rhumb_edge_usage_tallied_total").await > Some(0.0)),
        );
    }
    voter.accept_usage(true);
    voter.until_counted(served).await;
    world.stop().await;
    let totals = voter.counted().totals();
    assert_eq!((totals.requests, totals.completion_tokens), (served, 3 * served));
}
