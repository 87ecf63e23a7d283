//! Certificates are renewed while connections are open.

use crate::world::{Watched, World, addresses, put, whole};
use client::renew::{Signer, keep_renewed};
use identity::Identity;
use kit::{eventually, eventually_within};
use time::Duration;
use tokio_util::sync::CancellationToken;

#[tokio::test]
async fn open_connections_go_on_and_new_ones_show_the_new_certificate() {
    let life = Duration::seconds(3);
    let world = World::with_certificate_life(life);
    let mut voter = world.voter(1).await;
    voter.renew_for(life, Duration::ZERO);
    let mut watched = Watched::start(&world, &[&voter]);
    let subscription = voter.subscription().await;
    subscription.send(whole(1, &["a"])).await;
    watched.sees(1, &["a"]).await;

    let (stop, dir) = (CancellationToken::new(), world.ca.dir(world.live.current().name()));
    let signer = Signer::Voters { dialer: world.dialer(), voters: addresses(&[&voter]).into() };
    let renewing = tokio::spawn(keep_renewed(signer, world.live.clone(), dir.clone(), stop.clone()));
    let first = world.live.current().not_after();
    eventually("it expires", async || time::OffsetDateTime::now_utc() > first + Duration::SECOND).await;
    subscription.send(put(1, 2, "b")).await;
    watched.sees(2, &["a", "b"]).await;
    assert!(voter.subscriptions.try_recv().is_err(), "the stream is still the first");
    let shown = || voter.server.clients().chunk_by(PartialEq::eq).count();
    eventually("three certificates were shown", async || shown() >= 3).await;
    let is_newest = |saved: Identity| saved.not_after() == world.live.current().not_after();
    eventually("the newest certificate is saved", async || Identity::load(&dir).is_ok_and(is_newest)).await;
    stop.cancel();
    renewing.await.unwrap();
    assert!(Identity::load(&dir).unwrap().not_after() > first);
    watched.stop().await;
}

#[tokio::test]
async fn a_local_authority_needs_no_voter() {
    let life = Duration::seconds(3);
    let world = World::with_certificate_life(life);
    let (stop, dir) = (CancellationToken::new(), world.ca.dir(world.live.current().name()));
    let signer = Signer::Own {
        authority: tokio::sync::watch::channel(Some(world.ca.authority.clone())).1,
        life: Duration::days(1),
    };
    let before = world.live.current().not_after();
    let renewing = tokio::spawn(keep_renewed(signer, world.live.clone(), dir, stop.clone()));
    eventually("it is renewed", async || world.live.current().not_after() != before).await;
    let renewed = world.live.current();
    assert!(renewed.not_after() > before + Duration::hours(23));
    stop.cancel();
    renewing.await.unwrap();
}

#[tokio::test]
async fn certificates_are_renewed_even_if_they_cannot_be_saved() {
    let life = Duration::seconds(3);
    let world = World::with_certificate_life(life);
    let (stop, dir) = (CancellationToken::new(), world.ca.dir(world.live.current().name()));
    // The path where the next pair will be created.
    let obstacle = dir.join("pair-b");
    std::fs::write(&obstacle, "no directory").unwrap();
    let signer =
        Signer::Own { authority: tokio::sync::watch::channel(Some(world.ca.authority.clone())).1, life };
    let first = world.live.current().not_after();
    let renewing = tokio::spawn(keep_renewed(signer, world.live.clone(), dir.clone(), stop.clone()));
    let (live, saved) = (|| world.live.current().not_after(), || Identity::load(&dir).unwrap().not_after());
    eventually("it is renewed although it cannot be saved", async || live() > first).await;
    assert_eq!(saved(), first);
    std::fs::remove_file(obstacle).unwrap();
    eventually("it is saved once the disk works", async || live() == saved()).await;
    stop.cancel();
    renewing.await.unwrap();
}

/// The clock of the first voter is an hour ahead, so its certificates are not valid yet.
#[tokio::test]
async fn a_bad_certificate_from_one_voter_does_not_end_the_search() {
    let world = World::with_certificate_life(Duration::seconds(3));
    let (wrong, good) = (world.voter(1).await, world.voter(2).await);
    wrong.renew_for(Duration::WEEK, Duration::HOUR);
    let (stop, dir) = (CancellationToken::new(), world.ca.dir(world.live.current().name()));
    let voters = addresses(&[&wrong, &good]).into();
    let before = world.live.current().not_after();
    let signer = Signer::Voters { dialer: world.dialer(), voters };
    let renewing = tokio::spawn(keep_renewed(signer, world.live.clone(), dir, stop.clone()));
    let is_renewed = async || world.live.current().not_after() != before;
    eventually_within("the other renews it", std::time::Duration::from_secs(5), is_renewed).await;
    assert!(world.live.current().not_after() > before + Duration::hours(23));
    stop.cancel();
    renewing.await.unwrap();
}
