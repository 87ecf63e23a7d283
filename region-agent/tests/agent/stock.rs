//! Stock engines: those that an agent hosts for an operator, and those of the planner.

use crate::node::{Edge, Gate, chunk, rest};
use crate::stand_in::script;
use crate::world::{EDGE, World, is_alive, run, stop, this_node};
use client::VoterAddress;
use kit::ca::name;
use kit::voter::Voter;
use kit::{eventually, soon};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use proto::v1;
use serde_json::{Value, json};
use tokio::sync::watch;
use types::ModelVersion;
use types::fleet::{Inventory, Phase};
use types::intent::Resource;

/// Its command for vLLM is this script, or the stand-in.
fn world(program: Option<&str>, resources: &[Resource]) -> World {
    let mut world = World::without_intent();
    let program = program.map(|run| script(world.dir.path(), "vllm.sh", run)).or(world.file.program.clone());
    world.file.commands.insert("vllm".to_owned(), vec![program.unwrap().display().to_string()]);
    world.keep(9, &[&[this_node()], resources].concat());
    world
}

fn hosted(start_seconds: u32, hang_seconds: u32) -> Resource {
    let node = json!({
        "node": "us-east/s1", "zone": "a", "kind": "vllm", "agent": "n1", "models": ["tiny"], "args": ["tiny"],
        "start_seconds": start_seconds, "hang_seconds": hang_seconds,
    });
    Resource::Node(serde_json::from_value(node).unwrap())
}

/// Replicas by their names and nodes.
fn pool(replicas: &[(&str, &[&str])]) -> Resource {
    let replicas = replicas
        .iter()
        .map(|(name, nodes)| json!({"name": name, "state": "active", "spec": 0, "nodes": nodes}));
    let version = ModelVersion::for_servers(&"tiny".parse().unwrap());
    let spec = json!({"id": 0, "version": version, "source": "", "engine": {"kind": "vllm"}, "needs": {}});
    let pool = json!({"pool": "us-east/tiny", "specs": [spec], "replicas": replicas.collect::<Vec<_>>()});
    Resource::Pool(serde_json::from_value(pool).unwrap())
}

async fn until_server(world: &World, matches: impl Fn(&Value) -> bool) -> Value {
    world.until_page(|page| matches(&page["servers"][0])).await["servers"][0].clone()
}

fn pid(server: &Value) -> Pid {
    Pid::from_raw(server["pid"].as_i64().unwrap().try_into().unwrap())
}

#[tokio::test]
async fn an_engine_that_dies_or_hangs_is_started_again() {
    for (resource, signal) in [
        (hosted(600, 600), Signal::SIGKILL),
        (hosted(600, 3), Signal::SIGSTOP),
        (pool(&[("s1", &["n1"])]), Signal::SIGKILL),
    ] {
        let world = world(None, &[resource]);
        let agent = run(&world);
        let first = until_server(&world, |it| it["state"] == "serving").await;
        kill(pid(&first), signal).unwrap();
        let second = until_server(&world, |it| it["state"] == "serving" && it["pid"] != first["pid"]).await;
        assert!(!is_alive(pid(&first)));
        let metrics = world.page("/metrics").await.unwrap();
        for line in ["engine_starts_total 2", "engine_exits_total 1", "probes_missed_total 0"] {
            assert!(metrics.contains(line), "{line} is not in {metrics}");
        }
        stop(agent).await;
        assert!(!is_alive(pid(&second)));
    }
}

#[tokio::test]
async fn a_hosted_engine_that_does_not_serve_says_why() {
    for (program, start_seconds, why) in [
        ("exit 3", 600, "it exited with exit status: 3, and its agent starts it again; log: "),
        (
            "exec sleep 1000",
            1,
            "it was not ready after start_seconds (1), and its agent starts it again; log: ",
        ),
    ] {
        let world = world(Some(program), &[hosted(start_seconds, 600)]);
        let agent = run(&world);
        let server = until_server(&world, |it| it["starts"].as_u64() >= Some(2)).await;
        assert_eq!(server["state"], "stopped");
        assert_eq!(server["detail"], format!("{why}{}/server-s1.log", world.file.logs.display()));
        stop(agent).await;
    }
    let mut world = world(None, &[hosted(600, 600)]);
    world.file.commands.clear();
    let agent = run(&world);
    let server = until_server(&world, |it| it["state"] == "stopped").await;
    assert_eq!(server["detail"], "`commands` in its agent's configuration has no entry for vllm");
    stop(agent).await;
}

#[tokio::test]
async fn requests_may_finish_until_the_drain_is_over() {
    for resource in [hosted(600, 600), pool(&[("s1", &["n1"])])] {
        for (drain_seconds, finishes) in [(600, true), (1, false)] {
            let mut world = world(None, std::slice::from_ref(&resource));
            world.file.drain_seconds = drain_seconds;
            let (shutdown, agent) = run(&world);
            let server = until_server(&world, |it| it["state"] == "serving").await;
            let edge = Edge::dial(world.file.ingress, &world.ca.issue(&name(EDGE))).await;
            let gate = Gate::new().await;
            let mut running = edge.ask_server("s1", &gate.address).await;
            chunk(&mut running).await;
            shutdown.cancel();
            if finishes {
                until_server(&world, |it| it["state"] == "draining").await;
                assert_eq!(edge.ask_server("s1", &gate.address).await.status(), 503);
                soon(gate.open()).await;
            }
            assert_eq!(rest(running).await.is_ok(), finishes);
            stop((shutdown, agent)).await;
            assert!(!is_alive(pid(&server)));
        }
    }
}

#[tokio::test]
async fn a_planned_replica_that_keeps_exiting_is_started_again_unless_it_is_a_group() {
    let other = kit::intent::node("us-east", "n2", "127.0.0.1:7444".parse().unwrap());
    let replicas = pool(&[("alone", &["n1"]), ("leader", &["n1", "n2"]), ("worker", &["n2", "n1"])]);
    // A worker serves no HTTP.
    let mut world =
        world(Some(r#"case "$*" in *--headless*) exec sleep 1000;; esac; exit 3"#), &[other, replicas]);
    let voter = Voter::start(&world.ca, 1).await;
    let (address, server_name) = (voter.server.address.into(), voter.server_name.clone());
    world.file.control_plane = vec![VoterAddress { address, server_name }];
    let (send, inventory) = watch::channel(Inventory::default());
    voter.on("Fleet/Report", move |_, report: v1::FleetReport| {
        send.send_replace(serde_json::from_slice(&report.json).unwrap());
        Ok(vec![v1::ReportReply::default()])
    });
    let agent = run(&world);
    let starts = |replica: &str| {
        let log = std::fs::read_to_string(world.file.logs.join(format!("replica-{replica}.log")));
        log.unwrap_or_default().lines().count()
    };
    eventually("the planner learns which replicas have failed", async || {
        let phases: Vec<_> = inventory.borrow().replicas.iter().map(|replica| replica.phase).collect();
        (phases == [Phase::Failed, Phase::Failed, Phase::Serving]).then_some(()).ok_or(phases)
    })
    .await;
    assert!(starts("alone") >= 3);
    let detail = inventory.borrow().replicas[0].detail.clone();
    assert!(detail.starts_with("it exited with exit status: 3; log: "), "{detail}");
    eventually("a failed replica is still started again", async || starts("alone") >= 4).await;
    assert_eq!([starts("leader"), starts("worker")], [1, 1]);
    stop(agent).await;
}
