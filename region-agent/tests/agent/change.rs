//! Changes of the intent, and what they do to replicas and running requests.

use crate::node::{Gate, TestNode, chunk, failure, open_gate, replica, rest, set};
use http::Response;
use hyper::body::Incoming;
use kit::intent::digest;
use kit::{eventually, soon};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use region_agent::desired::ReplicaSet;
use std::time::{Duration, Instant};
use types::LoadState;

const LONG: Duration = Duration::from_secs(60);

/// A node with one replica, whose response waits at the gate.
async fn streaming(ports: u16, drain_max: Duration, set: ReplicaSet) -> (TestNode, Gate, Response<Incoming>) {
    let mut node = TestNode::new(ports, drain_max).await;
    node.want(&[set]);
    node.until_replicas(&[(0, "serving")]).await;
    let gate = Gate::new().await;
    let mut running = node.edge.ask(7, &gate.address).await;
    chunk(&mut running).await;
    (node, gate, running)
}

#[tokio::test]
async fn changed_settings_fail_no_request() {
    let mut node = TestNode::new(4, LONG).await;
    node.want(&[set(7, 8, 1)]);
    node.until_replicas(&[(0, "serving")]).await;
    let gate = Gate::new().await;
    let mut running = node.edge.ask(7, &gate.address).await;
    assert_eq!(replica(&running), "us-east/n1/0-0");
    assert_eq!(&chunk(&mut running).await[..], b"data: first\n\n");

    node.want(&[set(7, 4, 1)]);
    // The node serves requests at every moment of the change.
    let open = open_gate().await;
    loop {
        let response = node.edge.ask(7, &open).await;
        assert_eq!(response.status(), 200, "{}", failure(&response));
        let by = replica(&response).to_owned();
        rest(response).await.unwrap();
        if by == "us-east/n1/1-0" {
            break;
        }
        assert_eq!(by, "us-east/n1/0-0");
    }
    let status = node.until_replicas(&[(0, "draining"), (1, "serving")]).await;
    assert_eq!(status.by_number[&1].spec.slots, 4);
    assert_eq!(node.agent.load(digest(7)).unwrap().state, LoadState::Serving);

    soon(gate.open()).await;
    assert_eq!(&rest(running).await.unwrap()[..], b"data: [DONE]\n\n");
    node.until_replicas(&[(1, "serving")]).await;
}

#[tokio::test]
async fn replicas_that_are_still_wanted_keep_running() {
    let mut node = TestNode::new(4, LONG).await;
    node.want(&[set(7, 8, 1)]);
    let before = node.until_replicas(&[(0, "serving")]).await;
    node.want(&[set(7, 8, 3)]);
    node.until_replicas(&[(0, "serving"), (1, "serving"), (2, "serving")]).await;
    node.want(&[set(7, 8, 1)]);
    let after = node.until_replicas(&[(0, "serving")]).await;
    assert_eq!((after.by_number[&0].pid, after.by_number[&0].starts), (before.by_number[&0].pid, 1));
}

#[tokio::test]
async fn a_removed_version_finishes_and_comes_back_as_another_replica() {
    let (mut node, gate, running) = streaming(4, LONG, set(7, 1, 1)).await;
    let waits = async {
        let waiting = node.edge.ask(7, &gate.address).await;
        (waiting.status().as_u16(), failure(&waiting).to_owned())
    };
    let goes = async {
        eventually("it waits", async || node.agent.load(digest(7)).unwrap().queued > 0).await;
        node.want(&[]);
    };
    let (waited, ()) = tokio::join!(waits, goes);
    assert_eq!(waited, (503, "no-replica".to_owned()));
    node.until_replicas(&[(0, "draining")]).await;
    assert_eq!(node.agent.load(digest(7)).unwrap().state, LoadState::Draining);
    assert_eq!(failure(&node.edge.ask(7, &gate.address).await), "no-replica");

    soon(gate.open()).await;
    assert_eq!(&rest(running).await.unwrap()[..], b"data: [DONE]\n\n");
    node.until_replicas(&[]).await;
    assert_eq!(node.agent.loads(), []);

    node.want(&[set(7, 1, 1)]);
    let back = node.until_replicas(&[(0, "serving")]).await;
    assert_eq!(back.by_number[&0].id.as_ref().unwrap().to_string(), "us-east/n1/0-1");
}

#[tokio::test]
async fn without_a_free_port_a_new_replica_waits_until_the_old_one_has_ended() {
    let (mut node, gate, running) = streaming(1, LONG, set(7, 8, 1)).await;
    node.want(&[set(8, 8, 1)]);
    node.until(|status| status.waiting == [set(8, 8, 1)]).await;
    node.until_replicas(&[(0, "draining")]).await;
    soon(gate.open()).await;
    rest(running).await.unwrap();
    let status = node.until_replicas(&[(0, "serving")]).await;
    assert_eq!((status.waiting_count(), status.wanted), (0, 1));
    assert_eq!(status.by_number[&0].id.as_ref().unwrap().to_string(), "us-east/n1/0-1");
}

#[tokio::test]
async fn a_drain_ends_after_its_time_limit() {
    let (mut node, _gate, running) = streaming(4, Duration::from_millis(100), set(7, 8, 1)).await;
    node.want(&[]);
    rest(running).await.unwrap_err();
    node.until_replicas(&[]).await;
}

#[tokio::test]
async fn streams_of_an_engine_that_hangs_or_dies_break_at_once() {
    // Three missed probes reveal a hang, the closed connection a crash.
    for (signal, bound) in [(Signal::SIGSTOP, 2500), (Signal::SIGKILL, 1000)] {
        let mut node = TestNode::new(1, LONG).await;
        node.want(&[set(7, 8, 1)]);
        let status = node.until_replicas(&[(0, "serving")]).await;
        let gate = Gate::new().await;
        let mut running = node.edge.ask(7, &gate.address).await;
        chunk(&mut running).await;
        let engine = Pid::from_raw(status.by_number[&0].pid.unwrap().try_into().unwrap());
        let begun = Instant::now();
        kill(engine, signal).unwrap();
        rest(running).await.expect_err("a clean end would look like a complete answer");
        assert!(begun.elapsed() < Duration::from_millis(bound), "{signal}: {:?}", begun.elapsed());
    }
}

#[tokio::test]
async fn late_probes_kill_an_engine_only_once_it_is_silent() {
    let mut node = TestNode::new(1, LONG).await;
    node.want(&[set(7, 8, 1)]);
    node.until_replicas(&[(0, "serving")]).await;
    let mut running = node.edge.ask(7, crate::stand_in::OVERLOAD).await;
    for _ in 0..5 {
        assert_eq!(chunk(&mut running).await, "data: more\n\n");
    }
    rest(running).await.unwrap_err();
}

#[tokio::test]
async fn an_agent_that_drains_lets_its_engines_finish() {
    let mut node = TestNode::new(4, LONG).await;
    node.want(&[set(7, 8, 2)]);
    node.until_replicas(&[(0, "serving"), (1, "serving")]).await;
    let gate = Gate::new().await;
    let mut running = node.edge.ask(7, &gate.address).await;
    chunk(&mut running).await;
    node.drain.cancel();
    node.until_replicas(&[(0, "draining")]).await;
    soon(gate.open()).await;
    assert_eq!(&rest(running).await.unwrap()[..], b"data: [DONE]\n\n");
    soon(node.replicas).await.unwrap();
}
