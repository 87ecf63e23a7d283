//! Replicas of a whole agent that has its intent on disk.

use crate::stand_in::script;
use crate::world::{World, is_alive, pid, run, stop};
use axum::Router;
use axum::routing::get;
use kit::ca::name;
use kit::eventually;
use nix::sys::signal::{Signal, kill};
use region_agent::StartError;
use std::net::TcpListener;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use tokio_util::sync::CancellationToken;

#[tokio::test]
async fn a_killed_engine_is_restarted_and_ends_with_its_agent() {
    let world = World::new();
    let agent = run(&world);

    let page = world.until("us-east/n1/0-0", "serving").await;
    assert_eq!(
        (&page["region"], &page["node"], &page["state"]),
        (&"us-east".into(), &"n1".into(), &"serving".into())
    );
    assert_eq!(page["replicas"][0]["starts"], 1);
    assert!(world.page("/readyz").await.unwrap().starts_with("HTTP/1.1 200"));

    kill(pid(&page), Signal::SIGKILL).unwrap();
    let second = world.until("us-east/n1/0-1", "serving").await;
    assert_ne!(pid(&second), pid(&page));
    let metrics = world.page("/metrics").await.unwrap();
    assert!(metrics.contains("rhumb_agent_engine_starts_total 2"), "{metrics}");
    assert!(metrics.contains("rhumb_agent_engine_exits_total 1"), "{metrics}");

    stop(agent).await;
    assert!(!is_alive(pid(&second)));
    let log = std::fs::read_to_string(world.dir.path().join("logs/engine-0.log")).unwrap();
    assert!(log.contains("-- us-east/n1/0-0 --") && log.contains("--replica us-east/n1/0-1"), "{log}");
}

#[tokio::test]
async fn a_hanging_engine_is_replaced() {
    let world = World::new();
    let agent = run(&world);
    let page = world.until("us-east/n1/0-0", "serving").await;
    kill(pid(&page), Signal::SIGSTOP).unwrap();
    world.until("us-east/n1/0-1", "serving").await;
    assert!(!is_alive(pid(&page)));
    stop(agent).await;
}

#[tokio::test]
async fn another_process_on_the_port_is_not_taken_for_the_engine() {
    for other_id in ["", "us-east/n2/0-0"] {
        let mut world = World::new();
        // It runs but never listens.
        world.file.program = Some(script(world.dir.path(), "slow.sh", "exec sleep 1000"));
        let probes = Arc::new(AtomicUsize::new(0));
        let count = probes.clone();
        let readyz = async move || {
            count.fetch_add(1, Ordering::Relaxed);
            ([("rhumb-replica", other_id)], "ok")
        };
        let listener = tokio::net::TcpListener::bind(world.file.engines_listen).await.unwrap();
        let pages = Router::new().route("/readyz", get(readyz)).route("/livez", get(async || "ok"));
        tokio::spawn(async move { axum::serve(listener, pages).await });

        let agent = run(&world);
        world.until("us-east/n1/0-0", "starting").await;
        // The third probe comes after the response to the second was checked.
        eventually("the agent continues to probe", async || probes.load(Ordering::Relaxed) >= 3).await;
        assert_eq!(world.replicas().await.unwrap()["replicas"][0]["state"], "starting");
        stop(agent).await;
    }
}

#[tokio::test]
async fn a_program_that_cannot_start_is_retried() {
    let mut world = World::new();
    world.file.program = Some(world.dir.path().join("missing"));
    let agent = run(&world);
    world.until_page(|page| page["replicas"][0]["starts"].as_u64() >= Some(3)).await;
    assert!(world.page("/readyz").await.unwrap().starts_with("HTTP/1.1 503"));
    stop(agent).await;
}

#[tokio::test]
async fn errors_at_start_say_what_to_do() {
    let never = CancellationToken::new;
    let mut world = World::new();
    let taken = TcpListener::bind(world.file.ingress).unwrap();
    let busy = region_agent::run(world.config(), never()).await.unwrap_err();
    assert!(matches!(busy, StartError::Listen { field: "ingress", .. }));
    assert!(busy.to_string().contains("change `ingress`"), "{busy}");
    drop(taken);

    world.file.identity = world.ca.dir(world.ca.issue(&name("us-east/region-agent/n2")).name());
    let other = region_agent::run(world.config(), never()).await.unwrap_err();
    assert!(other.to_string().contains("region-agent/n2, but this is node n1"), "{other}");

    world.file.identity = "/nowhere".into();
    let missing = region_agent::run(world.config(), never()).await.unwrap_err();
    assert!(missing.to_string().contains("fix `identity`"), "{missing}");
}
