//! A consumer sees only newer snapshots without gaps, whatever voters send.

use crate::world::{Watched, World, addresses, put, whole};
use client::process_stream::Process;
use client::{Changed, Follower, FollowerState, Snapshot, Timeouts};
use futures_util::StreamExt;
use kit::intent::{model, position, stored};
use kit::soon;
use kit::voter::{Change, Subscription, Voter, bookmark, delta, snapshot_part};
use proto::v1;
use std::future::ready;
use std::time::Duration;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tonic::{Status, Streaming};

async fn at_revision_10(world: &World, names: &[&str]) -> (Voter, Watched, Subscription) {
    let mut voter = world.voter(1).await;
    let watched = Watched::start(world, &[&voter]);
    let mut subscription = voter.subscription().await;
    subscription.send(whole(10, names)).await;
    subscription.acked(10).await;
    (voter, watched, subscription)
}

#[tokio::test]
async fn updates_with_gaps_or_old_revisions_are_rejected() {
    let world = World::new();
    let mut voter = world.voter(1).await;
    let mut watched = Watched::start(&world, &[&voter]);
    let mut subscription = voter.subscription().await;
    assert_eq!(subscription.subscribe.kinds, ["model"]);
    assert_eq!(subscription.resumes_at(), None);
    let part = |name, total| snapshot_part(10, vec![(&stored(model(name), 1)).into()], total);
    subscription.send(part("a", None)).await;
    subscription.send(part("b", Some(2))).await;
    watched.sees(10, &["a", "b"]).await;
    subscription.acked(10).await;
    assert_eq!(
        *watched.state.borrow(),
        FollowerState { position: Some(position(10)), is_live: true, is_current: true, voter: None }
    );
    subscription.send(put(10, 12, "c")).await;
    watched.sees(12, &["a", "b", "c"]).await;
    subscription.acked(12).await;
    subscription.send(bookmark(12, 15)).await;
    subscription.acked(15).await;

    // A gap: the update is rejected, and the next subscription resumes from the current revision.
    subscription.send(put(16, 17, "d")).await;
    subscription.left().await;
    let mut subscription = voter.subscription().await;
    assert_eq!(subscription.resumes_at(), Some(15));
    subscription.send(put(15, 16, "d")).await;
    watched.sees(16, &["a", "b", "c", "d"]).await;
    subscription.acked(16).await;

    // A voter that lags behind sends an old snapshot.
    subscription.send(whole(11, &["a", "b"])).await;
    subscription.left().await;
    let mut subscription = voter.subscription().await;
    assert_eq!(subscription.resumes_at(), Some(16));
    subscription.send(put(16, 18, "e")).await;
    watched.sees(18, &["a", "b", "c", "d", "e"]).await;
    subscription.acked(18).await;
    watched.stop().await;
}

#[tokio::test]
async fn a_rejected_update_is_undone_and_a_newer_snapshot_requested() {
    let world = World::new();
    let (mut voter, mut watched, mut subscription) = at_revision_10(&world, &["a"]).await;
    subscription.send(put(10, 11, "poison")).await;
    assert_eq!(subscription.nacked(11).await, "poison");
    assert_eq!(watched.state.borrow().position, Some(position(10)));
    drop(subscription);
    let mut subscription = voter.subscription().await;
    assert_eq!(subscription.resumes_at(), Some(10));
    subscription.send(put(10, 11, "poison")).await;
    subscription.nacked(11).await;
    // Nothing is requested until there is a newer revision.
    subscription.send(bookmark(11, 11)).await;
    subscription.send(put(11, 12, "b")).await;
    // The newer revision is requested as soon as the wait is over, even if the voter sends nothing else.
    subscription.left().await;
    let mut subscription = voter.subscription().await;
    assert_eq!(subscription.resumes_at(), None);
    subscription.send(whole(12, &["a", "b"])).await;
    subscription.acked(12).await;
    watched.sees(10, &["a"]).await;
    watched.sees(12, &["a", "b"]).await;
    watched.stop().await;
}

#[tokio::test]
async fn a_panic_of_the_consumer_counts_as_a_rejection() {
    let world = World::new();
    let (mut voter, mut watched, mut subscription) = at_revision_10(&world, &["a"]).await;
    subscription.send(put(10, 11, "panic")).await;
    assert!(subscription.nacked(11).await.contains("panicked"));
    assert_eq!(watched.state.borrow().position, Some(position(10)));
    drop(subscription);
    let mut subscription = voter.subscription().await;
    assert_eq!(subscription.resumes_at(), Some(10));
    subscription.send(put(10, 12, "b")).await;
    subscription.acked(12).await;
    watched.sees(10, &["a"]).await;
    watched.sees(12, &["a", "b"]).await;
    watched.stop().await;
}

/// The voter serves long enough to count as good, and then falls silent without closing the connection.
#[tokio::test]
async fn a_silent_voter_is_not_tried_again_at_once() {
    let world = World::new();
    let (mut near, mut far) = (world.voter(1).await, world.voter(2).await);
    let timeouts = Timeouts { silence: Duration::from_millis(5_100), ..Timeouts::default() };
    let watched = Watched::start_with(&world, &[&near, &far], timeouts);
    let mut subscription = near.subscription().await;
    subscription.send(whole(10, &["a"])).await;
    subscription.acked(10).await;
    let next = tokio::select! {
        subscription = near.subscription() => Err(subscription),
        subscription = far.subscription() => Ok(subscription),
    };
    assert_eq!(next.ok().expect("another voter is tried").resumes_at(), Some(10));
    watched.stop().await;
}

#[tokio::test]
async fn large_losses_and_other_incarnations_are_rejected() {
    let world = World::new();
    let names = ["a", "b", "c", "d", "e", "f", "g", "h", "i", "j"];
    let (mut voter, watched, mut subscription) = at_revision_10(&world, &names).await;
    let loss: Vec<_> = names[..4].iter().map(|name| Change::Delete(model(name).id())).collect();
    subscription.send(delta(10, 11, &loss)).await;
    assert!(subscription.nacked(11).await.contains("4 of 10 model"));
    while !subscription.updates.is_closed() {
        let _ = subscription.updates.send(Ok(bookmark(11, 12))).await;
        tokio::task::yield_now().await;
    }
    let mut subscription = voter.subscription().await;
    subscription.send(v1::Update { incarnation: 8, ..whole(12, &names) }).await;
    assert!(subscription.nacked(12).await.contains("incarnation"));
    // This voter sends bad data, so another one is tried without waiting for a newer revision.
    subscription.left().await;
    let mut subscription = voter.subscription().await;
    assert_eq!(subscription.resumes_at(), None);
    // The write at revision 11 was marked as expecting a large loss.
    let mut expected = whole(12, &names[4..]);
    if let Some(v1::update::Content::Snapshot(snapshot)) = &mut expected.content {
        snapshot.shrink_revision = 11;
    }
    subscription.send(expected).await;
    subscription.acked(12).await;
    watched.stop().await;
}

#[tokio::test]
async fn silent_and_dead_voters_are_skipped() {
    let world = World::new();
    let dead = world.voter(1).await;
    dead.server.kill().await;
    let (mut silent, mut good) = (world.voter(2).await, world.voter(3).await);
    let timeouts = Timeouts { silence: Duration::from_millis(500), ..Timeouts::default() };
    let mut watched = Watched::start_with(&world, &[&dead, &silent, &good], timeouts);
    let quiet = silent.subscription().await;
    let subscription = good.subscription().await;
    quiet.left().await;
    subscription.send(whole(1, &["a"])).await;
    watched.sees(1, &["a"]).await;
    // This voter never reads acks, and its updates are accepted all the same.
    for revision in 2..2000 {
        subscription.send(put(revision - 1, revision, "a")).await;
    }
    for revision in 2..2000 {
        watched.sees(revision, &["a"]).await;
    }
    watched.stop().await;
}

#[tokio::test]
async fn a_follower_without_updates_says_why_until_it_has_caught_up() {
    let world = World::new();
    let (mut voter, full) = (world.voter(1).await, world.voter(2).await);
    full.on("Watch/Subscribe", |_, _: v1::SubscriberMessage| {
        Err::<Vec<v1::Update>, _>(Status::resource_exhausted("full"))
    });
    let stalled = watch::Sender::new(None);
    let said = stalled.clone();
    voter.on_stream("Processes/Attend", move |_, statuses: Streaming<v1::FromProcess>| {
        let said = said.clone();
        ready(Ok(statuses.filter_map(move |sent| {
            if let Some(v1::from_process::Message::Status(status)) = sent.ok().and_then(|sent| sent.message) {
                said.send_replace(status.stalled);
            }
            ready(None::<Result<v1::ToProcess, Status>>)
        })))
    });
    let (dialer, stop) = (world.dialer(), CancellationToken::new());
    let page = tower::service_fn(|_| ready(Ok(http::Response::new(String::new()))));
    let process = Process::new(page, ([127, 0, 0, 1], 1).into(), world.dir.path().into(), world.dir.path());
    tokio::spawn(process.attend(dialer.clone(), addresses(&[&voter]).into(), stop.clone()));
    let says = async |text: Option<&str>| {
        soon(stalled.subscribe().wait_for(|said| said.as_deref() == text)).await.map(drop).unwrap();
    };
    let consumer = |snapshot: &Snapshot, _: Changed<'_>| match snapshot.position().revision.0 {
        11 => Err("poison".to_owned()),
        _ => Ok(()),
    };
    let follower = Follower::open(world.interest(), consumer).unwrap();
    tokio::spawn(follower.run(dialer, addresses(&[&full, &voter]), stop));
    let subscription = voter.subscription().await;
    says(Some("gets no updates of models: full")).await;
    subscription.send(whole(10, &["a"])).await;
    says(None).await;
    subscription.send(put(10, 11, "b")).await;
    says(Some("has rejected an update of models: poison")).await;
}
