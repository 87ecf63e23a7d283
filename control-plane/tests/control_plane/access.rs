//! The audit log and the level of operators, with three voters.

use crate::world::{World, name, operator, tenant};
use client::Operator;
use identity::Role;
use kit::eventually;
use proto::v1;
use proto::v1::intent_client::IntentClient;
use proto::v1::signal_client::SignalClient;
use tonic::Code;
use types::access::{Act, Action, AuditEntry};

#[tokio::test(flavor = "multi_thread")]
async fn refusals_and_writes_are_recorded_under_the_name_in_the_certificate() {
    let mut world = World::with_voters(3, |file| file.snapshot_every = 100).await;
    let at = |world: &World, voter| Operator::new(world.dialer(&operator()), vec![world.address(voter)]);
    at(&world, 0).raise_version().await.unwrap();
    at(&world, 1).access().await.unwrap();

    let agent = name(Role::RegionAgent, "us-east", "n1");
    let report = v1::NodeReport { region: "eu-west".to_owned(), node: "n1".to_owned(), ..Default::default() };
    let refused = SignalClient::new(world.channel(1, &agent)).report(tokio_stream::iter([report])).await;
    assert_eq!(refused.unwrap_err().code(), Code::PermissionDenied);
    let is_recorded = |entry: &AuditEntry| {
        entry.by == agent.holder()
            && entry.what.contains("the agent of us-east/n1 may not report for eu-west/n1")
    };
    eventually("it is recorded", async || at(&world, 2).audit(0, 0).await.unwrap().iter().any(is_recorded))
        .await;

    let forged = Act { by: "operator/eve".parse().unwrap(), action: Some(Action::Note("forged".to_owned())) };
    let changes = vec![(&crate::world::put(tenant("acme", 1))).into()];
    let write = v1::WriteRequest {
        client: vec![3; 16].into(),
        sequence: 1,
        changes,
        act: proto::json::text(&forged),
        ..Default::default()
    };
    world.operator(2).write(write).await.unwrap();
    let log = at(&world, 0).audit(0, 0).await.unwrap();
    assert_eq!(
        log.last().map(|entry| (&entry.by, entry.what.as_str())),
        Some((&operator().holder(), "put tenant/acme"))
    );

    // As after a restore from a backup that is older than the invitation.
    let unknown = identity::Name::invited(kit::ca::CLUSTER, "eve".parse().unwrap());
    let status = IntentClient::new(world.channel(0, &unknown)).status(v1::StatusRequest {}).await;
    assert_eq!(status.unwrap_err().code(), Code::PermissionDenied);

    world.stop(2).await;
    for number in 0..250 {
        at(&world, 0).write(vec![crate::world::put(tenant("acme", 2 + number))], false).await.unwrap();
    }
    world.start_again(2).await;
    let from_snapshot = at(&world, 2).audit(0, 0).await.unwrap();
    assert_eq!((AuditEntry::verify(&from_snapshot), from_snapshot.starts_with(&log)), (Ok(()), true));
    assert_eq!(from_snapshot, at(&world, 0).audit(0, 0).await.unwrap());
}
