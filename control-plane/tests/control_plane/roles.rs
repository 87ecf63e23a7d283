//! Which roles may make which calls, and who may not connect at all.

use crate::subscriber::{Options, Subscriber};
use crate::world::{World, edge, name, operator};
use identity::{Name, Role};
use kit::ca::CLUSTER;
use proto::v1;
use proto::v1::identity_client::IdentityClient;
use proto::v1::intent_client::IntentClient;
use proto::v1::metering_client::MeteringClient;
use proto::v1::raft_client::RaftClient;
use proto::v1::signal_client::SignalClient;
use tonic::{Code, Request, Status};

/// Makes every kind of call and returns its status.
async fn calls(world: &World, name: &Name) -> Vec<(&'static str, Code)> {
    let channel = || world.channel(0, name);
    let code = |result: Result<(), Status>| result.err().map_or(Code::Ok, |status| status.code());
    let options = Options { kinds: vec!["node"], region: Some("us-east"), ..Options::default() };
    let keys = Options { kinds: vec!["key"], ..options.clone() };
    let read = v1::ReadRequest { what: vec!["tenant".to_owned()], newer: Vec::new() };
    let report = tokio_stream::iter([v1::NodeReport {
        region: name.region.to_string(),
        node: name.name.to_string(),
        ..Default::default()
    }]);
    let nothing = v1::PicturesRequest::default();
    let mut vote = Request::new(v1::VoteRequest::default());
    let mut propose = Request::new(v1::ProposeRequest::default());
    for metadata in [vote.metadata_mut(), propose.metadata_mut()] {
        for (key, value) in [("rhumb-cluster", CLUSTER), ("rhumb-to", "1"), ("rhumb-member", "9")] {
            metadata.insert(key, value.parse().unwrap());
        }
    }
    vec![
        ("vote", code(RaftClient::new(channel()).vote(vote).await.map(drop))),
        ("propose", code(RaftClient::new(channel()).propose(propose).await.map(drop))),
        ("write", code(IntentClient::new(channel()).write(v1::WriteRequest::default()).await.map(drop))),
        ("read", code(IntentClient::new(channel()).read(read).await.map(drop))),
        ("status", code(IntentClient::new(channel()).status(v1::StatusRequest {}).await.map(drop))),
        ("subscribe", code(Subscriber::new(world, 0, name, options).await.map(drop))),
        ("subscribe to keys", code(Subscriber::new(world, 0, name, keys).await.map(drop))),
        ("report", code(SignalClient::new(channel()).report(report).await.map(drop))),
        ("pictures", code(SignalClient::new(channel()).pictures(nothing).await.map(drop))),
        ("heard", code(SignalClient::new(channel()).heard(nothing).await.map(drop))),
        (
            "roll up",
            code(MeteringClient::new(channel()).roll_up(v1::RollUpRequest::default()).await.map(drop)),
        ),
        ("usage", code(MeteringClient::new(channel()).usage(v1::UsageRequest::default()).await.map(drop))),
        ("erase", code(MeteringClient::new(channel()).erase(v1::EraseRequest::default()).await.map(drop))),
        ("renew", code(IdentityClient::new(channel()).renew(v1::RenewRequest::default()).await.map(drop))),
    ]
}

#[tokio::test(flavor = "multi_thread")]
async fn each_service_refuses_other_roles() {
    let world = World::start().await;
    for (name, allowed) in [
        (
            operator(),
            &[
                "write",
                "read",
                "status",
                "subscribe",
                "subscribe to keys",
                "pictures",
                "usage",
                "erase",
                "renew",
            ][..],
        ),
        (edge(1), &["subscribe", "subscribe to keys", "pictures", "roll up", "renew"]),
        (name(Role::RegionAgent, "us-east", "n1"), &["subscribe", "report", "renew"]),
        // A control-plane certificate that is not of a voter.
        (
            name(Role::ControlPlane, "us-east", "cp9"),
            &["write", "read", "status", "pictures", "heard", "usage", "renew"],
        ),
    ] {
        for (call, code) in calls(&world, &name).await {
            let is_allowed = code != Code::PermissionDenied;
            assert_eq!(is_allowed, allowed.contains(&call), "{name} {call}: {code:?}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_certificate_of_another_cluster_is_refused() {
    let world = World::start().await;
    let outsider = Name { cluster: "c2".to_owned(), ..operator() };
    let response = IntentClient::new(world.channel(0, &outsider)).status(v1::StatusRequest {}).await;
    assert!(response.is_err(), "the connection is closed");
    let line = "rhumb_control_plane_connections_refused_total{reason=\"not-of-this-cluster\"}";
    assert!(world.metric(0, line).await >= 1.0);
}
