//! Control planes that break one promise each, and must be caught: a voter that does not sync, or a proxy that lies.

use crate::liar::{Lie, Proxy};
use crate::{drill, rhumb};
use consistency::{Load, Summary};
use daemon::lifeline;
use history::{Broken, Contradiction, Part};
use kit::eventually;
use std::io::Read;
use std::process::Stdio;
use std::time::Duration;

const TIMEOUT: Duration = Duration::from_secs(30);

/// Runs clients that reach the voter through a proxy, until it has lied and they have gone on for a while.
async fn first_contradiction(lie: Lie) -> Contradiction {
    let home = tempfile::tempdir().unwrap();
    let mut up = rhumb(home.path());
    up.args(["up", "--json", "--regions", "us-east", "--subnet", "auto", "--data", "."]);
    let mut up = up
        .env(lifeline::VARIABLE, lifeline::STDIN)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    up.stdout.as_mut().unwrap().read_exact(&mut [0]).expect("the sandbox starts");
    let (dialer, voters) = operator::context::dial(&home.path().join("operator.toml")).unwrap();
    let identity = home.path().join("regions/us-east/control-plane/identity");
    let proxy = Proxy::start(dialer.clone(), &voters[0], &identity, lie).await;
    let load = Load::start(dialer, vec![proxy.address.clone()], home.path(), 1, Duration::ZERO).unwrap();
    eventually("the proxy has lied", async || proxy.has_lied()).await;
    let before = load.record().acknowledged();
    eventually("writes are accepted", async || load.record().acknowledged() >= before + 20).await;
    let (history, converged) = load.finish(TIMEOUT).await;
    up.wait().unwrap();
    converged.unwrap();
    let summary = Summary::new(history);
    assert!(!summary.is_good() && summary.verdict.lost.is_empty(), "{summary}");
    summary.verdict.contradictions[0].clone()
}

#[test]
fn acknowledging_before_the_sync_is_caught() {
    let home = tempfile::tempdir().unwrap();
    let mut drill = drill(home.path(), "kind='power-loss', targets=['control-plane/*'], at='1s', for='1ms'");
    let output =
        drill.args(["--sabotage", "--json", "--seed", "1"]).stderr(Stdio::inherit()).output().unwrap();
    let reports: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap();
    let mut checks = reports[0]["checks"].as_array().unwrap().iter();
    let check = checks.find(|it| it["name"] == "no write lost, no read stale").unwrap();
    assert_eq!(check["result"], "failed", "{check}");
    let lost: u32 = check["detail"].as_str().unwrap().split(' ').next().unwrap().parse().unwrap();
    assert!(lost > 0, "{check}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stale_read_is_caught() {
    let first = first_contradiction(Lie::OldRead).await;
    assert!(matches!(first.broken, Broken::Stale { .. }), "{}", first.broken);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn dropped_watch_event_is_caught() {
    let first = first_contradiction(Lie::DroppedEvent).await;
    assert!(matches!(first.broken, Broken::Missing { .. }), "{}", first.broken);
    assert!(matches!(first.between.last(), Some(Part::Update { .. })), "{:?}", first.between);
}
