//! Certificates are renewed while connections are open.

use crate::ask::Answers;
use crate::voter::{Watched, World, put, whole};
use client::renew::{Signer, keep_renewed};
use identity::Identity;
use time::Duration;
use tokio_util::sync::CancellationToken;

#[tokio::test]
async fn open_connections_go_on_and_new_ones_show_the_new_certificate() {
    let life = Duration::seconds(3);
    let world = World::new(life);
    let mut voter = world.voter_with(1, Answers::default(), life).await;
    let mut watched = Watched::start(&world, &[&voter]);
    let subscription = voter.subscription().await;
    subscription.send(whole(1, &["a"])).await;
    watched.sees(1, &["a"]).await;

    let (stop, dir) = (CancellationToken::new(), world.dir.path().join("edge"));
    let signer = Signer::Voters { dialer: world.dialer(), voters: vec![voter.address.clone()].into() };
    let renewing = tokio::spawn(keep_renewed(signer, world.live.clone(), dir.clone(), stop.clone()));
    // Waits until the first certificate has expired.
    let first = world.live.current().not_after();
    while time::OffsetDateTime::now_utc() <= first + Duration::seconds(1) {
        tokio::time::sleep(std::time::Duration::from_millis(20)).await;
    }
    subscription.send(put(1, 2, "b")).await;
    watched.sees(2, &["a", "b"]).await;
    assert!(voter.subscriptions.try_recv().is_err(), "the stream is still the first");
    stop.cancel();
    renewing.await.unwrap();
    let mut shown = voter.shown.lock().unwrap().clone();
    shown.dedup();
    assert!(shown.len() >= 3, "{} certificates were shown", shown.len());
    let kept = Identity::load(&dir).unwrap();
    assert_eq!(kept.not_after(), world.live.current().not_after());
    assert!(kept.not_after() > first);
    watched.stop().await;
}

#[tokio::test]
async fn a_local_authority_needs_no_voter() {
    let life = Duration::seconds(3);
    let world = World::new(life);
    let (stop, dir) = (CancellationToken::new(), world.dir.path().join("edge"));
    let signer = Signer::Own {
        authority: tokio::sync::watch::channel(Some(world.authority.clone())).1,
        life: Duration::days(1),
    };
    let before = world.live.current().not_after();
    let renewing = tokio::spawn(keep_renewed(signer, world.live.clone(), dir, stop.clone()));
    while world.live.current().not_after() == before {
        tokio::time::sleep(std::time::Duration::from_millis(10)).await;
    }
    let renewed = world.live.current();
    assert!(renewed.not_after() > before + Duration::hours(23));
    stop.cancel();
    renewing.await.unwrap();
}

#[tokio::test]
async fn certificates_are_renewed_even_if_they_cannot_be_saved() {
    let life = Duration::seconds(3);
    let world = World::new(life);
    let (stop, dir) = (CancellationToken::new(), world.dir.path().join("edge"));
    // The path where the next pair will be created.
    let obstacle = dir.join("pair-b");
    std::fs::write(&obstacle, "no directory").unwrap();
    let signer =
        Signer::Own { authority: tokio::sync::watch::channel(Some(world.authority.clone())).1, life };
    let first = world.live.current().not_after();
    let renewing = tokio::spawn(keep_renewed(signer, world.live.clone(), dir.clone(), stop.clone()));
    let until = |is_so: fn(time::OffsetDateTime, time::OffsetDateTime) -> bool| {
        let (live, dir) = (world.live.clone(), dir.clone());
        let so = async move {
            loop {
                let kept = Identity::load(&dir).unwrap().not_after();
                if is_so(live.current().not_after(), kept) {
                    return kept;
                }
                tokio::time::sleep(std::time::Duration::from_millis(10)).await;
            }
        };
        tokio::time::timeout(std::time::Duration::from_secs(20), so)
    };
    let kept = until(|live, kept| live > kept).await.expect("renewed although it cannot be saved");
    assert_eq!(kept, first);
    std::fs::remove_file(obstacle).unwrap();
    let kept = until(|live, kept| live == kept).await.expect("saved once the disk works");
    assert!(kept > first);
    stop.cancel();
    renewing.await.unwrap();
}

/// The clock of the first voter is an hour ahead, so its certificates are not valid yet.
#[tokio::test]
async fn a_bad_certificate_from_one_voter_does_not_end_the_search() {
    let world = World::new(Duration::seconds(3));
    let wrong = world.voter_ahead(1, Duration::hours(1)).await;
    let good = world.voter_with(2, Answers::default(), Duration::days(1)).await;
    let (stop, dir) = (CancellationToken::new(), world.dir.path().join("edge"));
    let voters = vec![wrong.address.clone(), good.address.clone()].into();
    let before = world.live.current().not_after();
    let signer = Signer::Voters { dialer: world.dialer(), voters };
    let renewing = tokio::spawn(keep_renewed(signer, world.live.clone(), dir, stop.clone()));
    let renewed = async {
        while world.live.current().not_after() == before {
            tokio::time::sleep(std::time::Duration::from_millis(10)).await;
        }
    };
    let in_life = std::time::Duration::from_secs(5);
    tokio::time::timeout(in_life, renewed).await.expect("renewed by the other");
    assert!(world.live.current().not_after() > before + Duration::hours(23));
    stop.cancel();
    renewing.await.unwrap();
}
