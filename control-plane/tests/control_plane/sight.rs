//! What operators see of the voters themselves, and of certificates that keep them away.

use crate::world::{World, operator, tenant};
use client::{Dialer, Operator, OperatorError};
use identity::Live;
use kit::{eventually, metric};
use proto::v1;
use types::intent::Kind;

#[tokio::test(flavor = "multi_thread")]
async fn only_the_leader_reports_on_voters() {
    let mut world = World::with_voters(3, |_| {}).await;
    world.put([tenant("acme", 1)]).await;
    world.kill(2).await;
    eventually("the leader exports the silence of the dead voter", async || {
        let pages = [world.page(0, "/metrics").await, world.page(1, "/metrics").await];
        let silent = r#"rhumb_control_plane_voter_last_heard_seconds{voter="ap-south/cp3"}"#;
        let leader_flags: Vec<bool> =
            pages.iter().map(|page| metric(page, "rhumb_control_plane_leader") == Some(1.0)).collect();
        let silence_flags: Vec<bool> = pages.iter().map(|page| metric(page, silent) >= Some(2.0)).collect();
        let are_quiet =
            pages.iter().zip(&leader_flags).all(|(page, leads)| *leads || !page.contains("plane_voter_"));
        leader_flags.contains(&true) && leader_flags == silence_flags && are_quiet
    })
    .await;
    eventually("every voter tells operators which others it hears", async || {
        let status = world.operator(0).status(v1::StatusRequest {}).await.unwrap().into_inner();
        let silent: Vec<bool> = status.members.iter().map(|member| member.silent_ms() >= 2_000).collect();
        silent == [false, false, true]
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_refused_certificate_is_not_mistaken_for_silence() {
    let world = World::start().await;
    let identity = world.ca.issue_for(&operator(), -time::Duration::HOUR);
    let operator = Operator::new(Dialer::new(Live::new(identity)), vec![world.address(0)]);
    let refused = operator.status().await.remove(0).unwrap_err();
    let text = "rejects the certificate of spiffe://c1/us-east/operator/ops, valid until";
    assert!(refused.message().contains(text), "{refused}");
    let Err(OperatorError::NoVoter(refused)) = operator.read(&[], &[Kind::Tenant]).await else {
        panic!("answered")
    };
    assert!(refused.message().contains(text), "{refused}");
    assert!(
        world.metric(0, r#"rhumb_control_plane_connections_refused_total{reason="handshake"}"#).await > 0.0
    );
}
