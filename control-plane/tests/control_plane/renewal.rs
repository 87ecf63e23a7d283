//! Certificate renewal: of other roles, and of the voter itself.

use crate::subscriber::{Got, Options, Subscriber};
use crate::world::{World, edge, operator, tenant};
use identity::{Identity, Renewal};
use kit::eventually;
use proto::v1;
use proto::v1::identity_client::IdentityClient;
use std::time::Duration;
use time::OffsetDateTime;
use tonic::Code;

#[tokio::test(flavor = "multi_thread")]
async fn a_voter_signs_a_new_certificate_for_the_same_name() {
    let world = World::with_voters(3, |_| {}).await;
    let current = world.ca.issue_for(&edge(1), time::Duration::MINUTE);
    let renewal = Renewal::begin().unwrap();
    let request = v1::RenewRequest { request: renewal.request().to_owned() };

    let other = IdentityClient::new(world.channel(1, &edge(1))).renew(request.clone()).await.unwrap_err();
    assert_eq!(other.code(), Code::FailedPrecondition, "only one voter has the authority");
    let reply = IdentityClient::new(world.channel(0, &edge(1))).renew(request).await.unwrap().into_inner();
    let renewed = renewal.finish(&current, &reply.certificate, OffsetDateTime::now_utc()).unwrap();
    assert_eq!(renewed.name(), &edge(1));
    assert!(renewed.not_after() > current.not_after());

    let nonsense = v1::RenewRequest { request: "nonsense".to_owned() };
    let refused = IdentityClient::new(world.channel(0, &operator())).renew(nonsense).await.unwrap_err();
    assert_eq!(refused.code(), Code::InvalidArgument);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_voter_renews_its_own_certificate_and_keeps_connections() {
    let world = World::with_voters(1, |file| file.certificate_life_seconds = 10).await;
    let options = Options { kinds: vec!["tenant"], ..Options::default() };
    let mut before = Subscriber::new(&world, 0, &edge(1), options).await.unwrap();
    assert_eq!(before.next().await.unwrap(), Got::Snapshot);
    let dir = world.file(0).identity.clone();
    let first = Identity::load(&dir).unwrap().not_after();
    eventually("the certificate was renewed twice", async || {
        Identity::load(&dir).unwrap().not_after() > first + Duration::from_secs(5)
    })
    .await;
    let line = "rhumb_control_plane_certificate_expiry_seconds";
    assert!(world.metric(0, line).await > 5.0, "the process uses the new certificate");
    let last = world.put([tenant("acme", 1)]).await.0;
    before.until(last).await;
}
