//! Requests without a connection. Those of tenants are routed, limited, resumed and billed like any other. The edge's
//! own, which are shadow copies and golden prompts, are never billed.

use crate::intent::{VERSION, key, tenant};
use crate::node::{Act, Node};
use crate::world::{Running, STREAM, Scene, World, body};
use edge::{Config, Handle};
use kit::eventually;
use kit::intent::{digest, node, version};
use kit::voter::{Change, Voter};
use proto::v1::{FleetReport, ReportReply};
use serde_json::{Value, from_value, json};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use tokio::sync::oneshot;
use tokio_util::sync::CancellationToken;
use types::evidence::{Count, Measure};
use types::fleet::Demand;
use types::header;
use types::intent::{Limits, Resource, Tenant};

const CHAT: &str = "/v1/chat/completions";
/// The number of a second version of the model `m`.
const NEW: u32 = 3;

/// Starts an edge with a voter, after `change` of the usual resources.
async fn start(scene: Scene, change: impl FnOnce(&mut Vec<Resource>)) -> (World, Voter, Handle) {
    let mut resources = scene.resources();
    change(&mut resources);
    let voter = scene.voter(resources).await;
    let (file, shutdown, (started, handle)) =
        (scene.file(Some(&voter)), CancellationToken::new(), oneshot::channel());
    let prepared =
        edge::prepare(Config::try_from(file.clone()).unwrap()).unwrap_or_else(|it| panic!("{it:?}"));
    let run =
        edge::run_with_handle(prepared, shutdown.clone(), Box::new(|handle| drop(started.send(handle))));
    let world = scene.around(Running { run: tokio::spawn(run), shutdown: shutdown.drop_guard() }, file).await;
    world.until_ready().await;
    (world, voter, handle.await.unwrap())
}

/// Also starts a node in us-east that serves only the version [`NEW`].
async fn start_with_new_version() -> (World, Voter, Node) {
    let scene = Scene::set().await;
    let identity = scene.ca.issue(&kit::ca::name("us-east/region-agent/n1"));
    let new = Node::start(&identity, "us-east/n2/0-0", &digest(NEW).to_string()).await;
    let more = [node("us-east", "n2", new.address), version("m", NEW, "file:///new")];
    let (world, voter, _) = start(scene, |resources| resources.extend(more)).await;
    // Until its first probe, a node may serve any version.
    world.until_metric("rhumb_edge_nodes_serving", |count| count == 3.0).await;
    (world, voter, new)
}

async fn post(edge: &Handle, tenant: &str, path: &str, body: impl Into<String>) -> (u16, String) {
    let response = edge.post(&key(tenant), path, body.into().into()).unwrap().await;
    (response.status, String::from_utf8(response.body).unwrap())
}

/// Stops the edge, so that it reports all usage. Returns the requests, and their tokens of prompt and output.
async fn billed(world: World, voter: &Voter) -> (u64, u64, u64) {
    world.stop().await;
    let totals = voter.counted().totals();
    (totals.requests, totals.prompt_tokens, totals.completion_tokens)
}

#[tokio::test(flavor = "multi_thread")]
async fn it_keeps_to_residency_even_when_its_region_fails() {
    let (world, _voter, edge) = start(Scene::set().await, |_| {}).await;
    assert_eq!(post(&edge, "european", CHAT, body("")).await.0, 200);
    assert!(!world.far.seen().is_empty());
    world.far.will(vec![Act::BreakAfter(0); 8]);
    let (status, error) = post(&edge, "european", CHAT, body("")).await;
    assert!(status == 503 && error.contains("upstream_failed"), "{status} {error}");
    assert!(world.near.seen().is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn it_is_rejected_over_its_limit() {
    let Resource::Tenant(unlimited) = tenant("anyone", "anywhere") else { unreachable!() };
    let limits = Limits { tokens_per_minute: Some(100), ..Limits::NONE }.into();
    let limited = Resource::Tenant(Tenant { limits, ..unlimited });
    let (world, voter, edge) = start(Scene::set().await, |resources| {
        resources.retain(|resource| resource.id() != limited.id());
        resources.push(limited);
    })
    .await;
    let (status, error) = post(&edge, "anyone", CHAT, body(r#", "max_tokens":1000"#)).await;
    assert!(status == 429 && error.contains("tokens per min"), "{status} {error}");
    let (status, error) = post(&edge, "anyone", CHAT, " ".repeat((32 << 20) + 1)).await;
    assert!(status == 413 && error.contains("request_too_large"), "{status} {error}");
    let (status, error) = post(&edge, "anyone", "/v1/messages", body(r#", "max_tokens":1000"#)).await;
    assert!(status == 429 && error.contains(r#""type":"error""#), "Anthropic's form: {status} {error}");
    assert!(world.near.seen().is_empty() && world.far.seen().is_empty());
    drop(edge);
    assert_eq!(billed(world, &voter).await, (0, 0, 0));
}

#[tokio::test(flavor = "multi_thread")]
async fn it_is_resumed_when_its_node_dies_and_has_one_usage_record() {
    let (world, voter, edge) = start(Scene::set().await, |_| {}).await;
    world.near.will([Act::DieAfter(1)]);
    // The prompt is too long for a second attempt, which could win before the node dies.
    let long = body(&format!(r#", "user":"{}""#, "x ".repeat(6 << 10)));
    let kill = async {
        world.near.until_asked().await;
        let page =
            format!("/requests/{}", world.near.seen()[0].headers[header::REQUEST_ID].to_str().unwrap());
        eventually("the response begins", async || world.admin(&page).await.body.contains(r#""began""#))
            .await;
        world.near.go_on();
    };
    let ((status, response), ()) = tokio::join!(post(&edge, "anyone", CHAT, long), kill);
    assert!(status == 200 && response.contains("one two three"), "{status} {response}");
    assert_eq!(Vec::from_iter(world.far.seen().into_iter().map(|seen| seen.path)), [header::RESUME_PATH]);
    drop(edge);
    assert_eq!(billed(world, &voter).await, (1, 3, 3));
}

#[tokio::test(flavor = "multi_thread")]
async fn it_may_be_a_stream_a_translation_or_passed_through() {
    let (world, _voter, edge) = start(Scene::set().await, |_| {}).await;
    assert_eq!(post(&edge, "anyone", CHAT, body(STREAM)).await, (200, world.ask(STREAM).await.body));
    let (_, response) = post(&edge, "anyone", "/v1/responses", r#"{"model":"m","input":"hi"}"#).await;
    let response: Value = serde_json::from_str(&response).unwrap();
    assert_eq!(response["output"][0]["content"][0]["text"], "one two three", "{response}");
    world.far.will([Act::Respond {
        status: 201,
        content_type: "text/plain",
        parts: &[b"a", b"b"],
        breaks: false,
    }]);
    assert_eq!(post(&edge, "european", "/v1/embeddings", r#"{"model":"m"}"#).await, (201, "ab".to_owned()));
}

#[tokio::test(flavor = "multi_thread")]
async fn it_is_demand_unless_an_engine_rejects_it() {
    let (world, voter, edge) = start(Scene::set().await, |_| {}).await;
    let flows = Arc::new(Mutex::new(Vec::new()));
    let reported = flows.clone();
    voter.on("Fleet/Report", move |_, report: FleetReport| {
        *reported.lock().unwrap() = serde_json::from_slice::<Demand>(&report.json).unwrap().flows;
        Ok(vec![ReportReply::default()])
    });
    world.far.will([Act::Respond {
        status: 400,
        content_type: "application/json",
        parts: &[b"{}"],
        breaks: false,
    }]);
    assert_eq!(post(&edge, "european", CHAT, body("")).await.0, 400);
    assert_eq!(post(&edge, "european", CHAT, body("")).await.0, 200);
    let served = || flows.lock().unwrap().iter().find(|it| it.served == 1 && it.open == 0).cloned();
    assert_eq!(eventually("the edge reports", async || served()).await.arrived, 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn shadow_copies_keep_to_residency_and_are_not_billed() {
    let (world, voter, new) = start_with_new_version().await;
    let split = json!({"model": "m", "shadow": {"version": digest(NEW), "percent": 100}});
    voter.change(vec![Change::Put(Resource::Split(from_value(split).unwrap()))]).await.unwrap();
    let copies = |outcome| format!(r#"rhumb_edge_shadow_requests_total{{model="m",outcome="{outcome}"}}"#);
    let mut requests = 0;
    // The first requests may come before the edge has the split.
    eventually("a copy is complete", async || {
        assert_eq!(world.ask("").await.status, 200);
        requests += 1;
        world.metric(&copies("complete")).await.is_some_and(|count| count >= 1.0)
    })
    .await;
    let count = async |outcome| world.metric(&copies(outcome)).await.unwrap_or(0.0);
    let ended = async || count("complete").await + count("no-capacity").await + count("failed").await;
    eventually("all copies have ended", async || ended().await == requests as f64).await;

    let without_capacity = count("no-capacity").await;
    new.will([Act::EndAfter(1)]);
    assert_eq!(world.ask_as("european", "").await.status, 200);
    world.until_metric(&copies("no-capacity"), |count| count == without_capacity + 1.0).await;
    assert!(new.seen().is_empty());

    assert!(world.ask(STREAM).await.whole);
    world.until_metric(&copies("failed"), |count| count == 1.0).await;
    assert_eq!(new.seen().len(), 1, "a copy is neither resumed nor retried");

    let not_resumable = world.metric(r#"rhumb_edge_streams_not_resumable_total{reason="policy"}"#).await;
    assert_eq!(not_resumable.unwrap_or(0.0), 0.0, "that metric is about clients");

    requests += 2;
    let complete = r#"rhumb_edge_requests_total{outcome="complete"}"#;
    world.until_metric(complete, |count| count == requests as f64).await;
    assert_eq!(billed(world, &voter).await, (requests, 3 * requests, 3 * requests));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_golden_prompt_that_breaks_off_is_missed_and_none_is_billed() {
    let (world, voter, new) = start_with_new_version().await;
    let batches = Arc::new(Mutex::new(BTreeMap::new()));
    let reported = batches.clone();
    voter.on("Fleet/Report", move |_, report: FleetReport| {
        let Demand { evidence, .. } = serde_json::from_slice(&report.json).unwrap();
        reported.lock().unwrap().extend(evidence.into_iter().map(|batch| (batch.sequence, batch.trials)));
        Ok(vec![ReportReply::default()])
    });
    new.will([Act::EndAfter(1)]);
    let rollout = json!({
        "model": "m", "from": VERSION, "to": digest(NEW), "regions": ["us-east"], "started_unix_ms": 7,
        "state": "running", "settings": {"golden": [{"prompt": "Count.", "expect": "TWO"}]},
    });
    voter.change(vec![Change::Put(Resource::Rollout(from_value(rollout).unwrap()))]).await.unwrap();
    // A miss is asked again three times at once, and a hit only much later.
    let counts = eventually("four rounds are reported", async || {
        let batches = batches.lock().unwrap();
        let rows = batches.values().flatten().flat_map(|trial| &trial.rows);
        let mut counts = [Count::default(); 2];
        for row in rows {
            let (Count(asked, missed), sum) =
                (row.counts[Measure::Golden as usize], &mut counts[row.arm as usize]);
            *sum = Count(sum.0 + asked, sum.1 + missed);
        }
        if counts[0].0 >= 4 { Ok(counts) } else { Err(counts) }
    })
    .await;
    assert_eq!(counts, [Count(4, 0), Count(4, 1)], "the old version, and the new one");
    assert_eq!(billed(world, &voter).await, (0, 0, 0));
}
