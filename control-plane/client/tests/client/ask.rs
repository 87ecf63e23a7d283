//! Requests reach a voter that answers, and writes happen once.

use crate::world::{World, addresses};
use client::{Operator, OperatorError, signal};
use kit::eventually;
use kit::intent::{INCARNATION, model, position, stored};
use proto::signal::NodeReport;
use proto::v1;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;
use tonic::Status;
use types::intent::{Change, Expect, Kind, Operation};

/// Deletes fail, and all other changes succeed.
fn write(write: v1::WriteRequest) -> Result<Vec<v1::WriteReply>, Status> {
    let faults = write.changes.into_iter().filter_map(|change| {
        let Some(v1::change::What::Delete(subject)) = change.what else { return None };
        Some(v1::Fault { subject, field: String::new(), reason: r#"{"code":"not-found"}"#.to_owned() })
    });
    Ok(vec![v1::WriteReply { incarnation: INCARNATION, revision: 5, faults: faults.collect() }])
}

fn read(read: v1::ReadRequest) -> Result<Vec<v1::ReadReply>, Status> {
    if read.what == ["zone"] {
        return Err(Status::invalid_argument("this voter does not serve zones"));
    }
    let reply = |name| {
        let resources = vec![(&stored(model(name), 1)).into()];
        v1::ReadReply { incarnation: INCARNATION, revision: 5, resources, ..Default::default() }
    };
    Ok(vec![reply("a"), reply("b")])
}

#[tokio::test]
async fn a_retried_write_keeps_its_sequence_number() {
    let world = World::new();
    let (first, second) = (world.voter(1).await, world.voter(2).await);
    let writes = Arc::new(Mutex::new(Vec::new()));
    for (voter, leader) in [(&first, Err(Status::unavailable("no leader is known"))), (&second, Ok(()))] {
        let (writes, leader_for_reads) = (writes.clone(), leader.clone());
        voter.on("Intent/Write", move |_, request: v1::WriteRequest| {
            writes.lock().unwrap().push((request.client.clone(), request.sequence));
            leader.clone().and(write(request))
        });
        voter.on("Intent/Read", move |_, request| leader_for_reads.clone().and(read(request)));
        let status = v1::StatusReply { revision: 5, ..Default::default() };
        voter.on("Intent/Status", move |_, _: v1::StatusRequest| Ok(vec![status.clone()]));
    }
    let operator = Operator::new(world.dialer(), addresses(&[&first, &second]));
    let put = Change { expect: Expect::Anything, operation: Operation::Put(model("a")) };
    let delete = Change { expect: Expect::Anything, operation: Operation::Delete(model("a").id()) };
    assert_eq!(operator.write(vec![put], false).await.unwrap(), position(5));
    let refused = operator.write(vec![delete], false).await.unwrap_err();
    assert!(matches!(refused, OperatorError::Refused(faults) if faults[0].subject == "model/a"));
    let writes = writes.lock().unwrap().clone();
    let client = writes[0].0.clone();
    assert_eq!(client.len(), 16);
    assert_eq!(writes, [1, 1, 2, 2].map(|sequence| (client.clone(), sequence)));

    let both = vec![stored(model("a"), 1), stored(model("b"), 1)];
    assert_eq!(operator.read(&[], &[Kind::Model]).await.unwrap(), (position(5), both));
    let only = Operator::new(world.dialer(), addresses(&[&second]));
    assert!(matches!(only.read(&[], &[Kind::Zone]).await, Err(OperatorError::Denied(_))));
    second.server.kill().await;
    let status = operator.status().await;
    assert_eq!(status[0].as_ref().unwrap().revision, 5);
    assert!(status[1].is_err());
}

#[tokio::test]
async fn call_that_an_older_voter_does_not_know_goes_to_a_newer_one() {
    let world = World::new();
    let (older, newer) = (world.voter(1).await, world.voter(2).await);
    newer.on("Cluster/RaiseVersion", |_, _: v1::RaiseVersionRequest| {
        Ok(vec![v1::RaiseVersionReply { before: 1, now: 2, held_back_by: Vec::new() }])
    });
    let both = Operator::new(world.dialer(), addresses(&[&older, &newer]));
    assert_eq!(both.raise_version().await.unwrap().now, 2);
    let without_newer = Operator::new(world.dialer(), addresses(&[&older]));
    assert!(matches!(without_newer.raise_version().await, Err(OperatorError::Denied(_))));
}

#[tokio::test]
async fn load_reports_reach_the_first_voter_that_runs() {
    let world = World::new();
    let (dead, voter) = (world.voter(1).await, world.voter(2).await);
    dead.server.kill().await;
    let voters = addresses(&[&dead, &voter]);
    let stop = CancellationToken::new();
    let node = "us-east/n1".parse().unwrap();
    let report = NodeReport { node, loads: Vec::new(), age: Duration::from_millis(40) };
    voter
        .relay(vec![v1::NodeReport { region: "No Region".to_owned(), ..(&report).into() }, (&report).into()]);
    let make = {
        let report = report.clone();
        move || report.clone()
    };
    let reporting = tokio::spawn(signal::report(world.dialer(), voters.clone(), make, stop.clone()));
    let (send, mut taken) = mpsc::unbounded_channel();
    let take = move |reports| {
        let _ = send.send(reports);
    };
    let receiving = tokio::spawn(signal::reports(world.dialer(), voters, take, stop.clone()));
    assert_eq!(taken.recv().await.unwrap(), std::slice::from_ref(&report), "the invalid report is skipped");
    eventually("two reports arrive", async || voter.reports().len() >= 2).await;
    assert_eq!(voter.reports()[0], report);
    stop.cancel();
    reporting.await.unwrap();
    receiving.await.unwrap();
}
