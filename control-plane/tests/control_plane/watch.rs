//! Subscriptions to the intent.

use crate::subscriber::{Got, Options, Subscriber, message, subscribe};
use crate::world::{World, delete, edge, name, operator, put, region, tenant};
use identity::Role;
use kit::eventually;
use kit::intent::{deployment, model, version};
use proto::v1;
use proto::v1::subscriber_message::Message;
use std::collections::{BTreeMap, BTreeSet};
use std::error::Error as _;
use std::time::Duration;
use tonic::Code;
use types::intent::{Kind, Resource, ResourceId, Revision, Stored};

fn kinds(kinds: &[&'static str]) -> Options {
    Options { kinds: kinds.to_vec(), ..Options::default() }
}

fn by_id(resources: Vec<Stored>) -> BTreeMap<ResourceId, Stored> {
    resources.into_iter().map(|stored| (stored.resource.id(), stored)).collect()
}

fn tenants(count: usize, limit: u64) -> impl Iterator<Item = Resource> {
    (0..count).map(move |at| tenant(&format!("t{at}"), limit))
}

#[tokio::test(flavor = "multi_thread")]
async fn all_subscribers_reach_the_same_state() {
    let world = World::start().await;
    world.put(tenants(600, 1)).await;
    let mut subscribers = Vec::new();
    let mut last = 0;
    for number in 0..5 {
        // Each subscribes at another moment during the writes.
        let mut subscriber =
            Subscriber::new(&world, 0, &edge(number), kinds(&["tenant", "model"])).await.unwrap();
        if number % 2 == 0 {
            assert_eq!(subscriber.next().await.unwrap(), Got::Part);
        }
        subscribers.push(subscriber);
        for at in 0..20 {
            let change = if at % 3 == 2 {
                delete(&format!("tenant/n{number}-{}", at - 2))
            } else {
                put(tenant(&format!("n{number}-{at}"), u64::from(number) + 1))
            };
            last = world.write(vec![change, put(model(&format!("m{at}")))]).await.unwrap().0;
        }
    }
    let expected = by_id(world.read(&["tenant", "model"]).await);
    for subscriber in &mut subscribers {
        let got = subscriber.until(last).await;
        assert!(
            got.iter().filter(|got| **got == Got::Snapshot).count() == 1,
            "one snapshot, then only changes"
        );
        assert_eq!(subscriber.revision, last);
        assert_eq!(subscriber.snapshot, expected);
    }
    let line = "rhumb_control_plane_updates_sent_total{content=\"snapshot\"}";
    assert_eq!(world.metric(0, line).await, 5.0);
    assert_eq!(world.metric(0, "rhumb_control_plane_subscribers").await, 5.0);
    drop(subscribers);
    eventually("disconnected subscribers are not counted", async || {
        world.metric(0, "rhumb_control_plane_subscribers").await == 0.0
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_resumed_subscription_gets_only_later_changes() {
    let world = World::start().await;
    // Resuming works even before the first write.
    let mut first = Subscriber::new(&world, 0, &edge(0), kinds(&["tenant"])).await.unwrap();
    assert_eq!(first.next().await.unwrap(), Got::Snapshot);
    let founded = Options { resume: Some((first.incarnation, first.revision)), ..kinds(&["tenant"]) };
    let mut first = Subscriber::new(&world, 0, &edge(0), founded).await.unwrap();
    assert_eq!(first.next().await.unwrap(), Got::Bookmark);
    world.put(tenants(3, 1)).await;
    let mut subscriber = Subscriber::new(&world, 0, &edge(1), kinds(&["tenant"])).await.unwrap();
    assert_eq!(subscriber.next().await.unwrap(), Got::Snapshot);
    let has = (subscriber.incarnation, subscriber.revision);
    drop(subscriber);
    world.put([model("m")]).await;
    world.put([tenant("new", 1)]).await;
    let last = world.put([tenant("t1", 2)]).await.0;

    let resume = Options { resume: Some(has), ..kinds(&["tenant"]) };
    let mut subscriber = Subscriber::new(&world, 0, &edge(1), resume.clone()).await.unwrap();
    let got = subscriber.until(last).await;
    assert_eq!(
        got,
        [Got::Delta(vec!["tenant/new".to_owned(), "tenant/t1".to_owned()])],
        "missed changes arrive merged"
    );

    let now = Options { resume: Some((has.0, last)), ..kinds(&["tenant"]) };
    let mut current = Subscriber::new(&world, 0, &edge(2), now).await.unwrap();
    assert_eq!(current.next().await.unwrap(), Got::Bookmark, "it learns at once that it is up to date");

    // In another incarnation, the same revision means nothing.
    let foreign = Options { resume: Some((has.0 + 1, last)), ..kinds(&["tenant"]) };
    let mut subscriber = Subscriber::new(&world, 0, &edge(3), foreign).await.unwrap();
    assert_eq!(subscriber.next().await.unwrap(), Got::Snapshot);
    assert_eq!((subscriber.incarnation, subscriber.revision, subscriber.snapshot.len()), (has.0, last, 4));

    // A subscriber ahead of this voter must never go back in time.
    let ahead = Options { resume: Some((has.0, last + 1)), ..kinds(&["tenant"]) };
    let mut waits = Subscriber::new(&world, 0, &edge(4), ahead.clone()).await.unwrap();
    world.put([tenant("t1", 3)]).await;
    assert_eq!(waits.next().await.unwrap(), Got::Bookmark, "this voter has caught up");
    let far = Options { resume: Some((has.0, last + 1_000)), ..kinds(&["tenant"]) };
    let mut refused = Subscriber::new(&world, 0, &edge(5), far).await.unwrap();
    assert_eq!(refused.next().await.unwrap_err().code(), Code::Unavailable);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_subscriber_too_far_behind_gets_a_snapshot() {
    let world = World::start().await;
    let first = world.put(tenants(1_000, 1)).await.0;
    let subscriber = Subscriber::new(&world, 0, &edge(1), kinds(&["tenant"])).await.unwrap();
    let mut subscriber = subscriber;
    subscriber.until(first).await;
    let has = (subscriber.incarnation, first);
    drop(subscriber);
    let mut last = 0;
    // More than the 50,000 recent events that voters remember.
    for limit in 2..=52 {
        last = world.put(tenants(1_000, limit)).await.0;
    }
    let resume = Options { resume: Some(has), ..kinds(&["tenant"]) };
    let mut subscriber = Subscriber::new(&world, 0, &edge(1), resume).await.unwrap();
    let got = subscriber.until(last).await;
    assert_eq!(got, [Got::Part, Got::Snapshot]);
    assert_eq!(subscriber.snapshot, by_id(world.read(&["tenant"]).await));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_region_sees_its_own_resources_and_their_removal() {
    let world = World::start().await;
    world.put([region("us-east"), region("eu-west"), model("m"), version("m", 1, "file:///m")]).await;
    world.put([deployment("m", 1, &["us-east", "eu-west"])]).await;
    let agent = name(Role::RegionAgent, "us-east", "n1");
    let options = Options { region: Some("us-east"), ..kinds(&["deployment", "version"]) };
    let mut here = Subscriber::new(&world, 0, &agent, options.clone()).await.unwrap();
    assert_eq!(here.next().await.unwrap(), Got::Snapshot);
    assert_eq!(here.snapshot.len(), 2);
    world.put([deployment("m", 1, &["eu-west"])]).await;
    assert_eq!(here.next_change().await.unwrap(), Got::Delta(vec!["-deployment/m".to_owned()]));
    let mut later = Subscriber::new(&world, 0, &agent, options).await.unwrap();
    assert_eq!(later.next().await.unwrap(), Got::Snapshot);
    assert_eq!(later.snapshot, here.snapshot, "a new subscriber gets the same state");
    let last = world.put([deployment("m", 1, &["us-east"])]).await.0;
    assert_eq!(here.next_change().await.unwrap(), Got::Delta(vec!["deployment/m".to_owned()]));
    assert_eq!(here.revision, last);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_bookmark_skips_changes_of_other_kinds() {
    let world = World::start().await;
    let mut subscriber = Subscriber::new(&world, 0, &edge(1), kinds(&["node"])).await.unwrap();
    assert_eq!(subscriber.next().await.unwrap(), Got::Snapshot);
    let last = world.put(tenants(5, 1)).await.0;
    assert_eq!(subscriber.next().await.unwrap(), Got::Bookmark);
    assert_eq!(subscriber.revision, last, "up to the revision of this voter, and no further");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_subscriber_that_never_reads_is_disconnected_without_delaying_others() {
    let world = World::start().await;
    world.put([model("m")]).await;
    let source = format!("file:///{}", "x".repeat(1_000));
    // Some megabytes: more than the buffers on the way to a subscriber hold.
    for batch in 0..4 {
        world.put((0..1_000).map(|at| version("m", batch * 1_000 + at, &source))).await;
    }
    let mut silent = Subscriber::new(&world, 0, &edge(1), kinds(&["version"])).await.unwrap();
    let mut reader = Subscriber::new(&world, 0, &edge(2), kinds(&["version", "tenant"])).await.unwrap();
    for number in 0..20 {
        let last = world.put([tenant("acme", number + 1)]).await.0;
        reader.until(last).await;
    }
    assert_eq!(reader.snapshot.len(), 4_001);
    assert_eq!(world.metric(0, "rhumb_control_plane_subscribers").await, 2.0);
    eventually("the silent subscriber is disconnected", async || {
        reader.next().await.unwrap();
        world.metric(0, "rhumb_control_plane_subscribers_dropped_total").await == 1.0
    })
    .await;
    assert_eq!(world.metric(0, "rhumb_control_plane_subscribers").await, 1.0);
    // Its connection is closed too, so it gets a broken connection instead of a status.
    let ended = loop {
        if let Err(ended) = silent.next().await {
            break ended;
        }
    };
    assert!(ended.source().is_some(), "only its stream has ended: {ended}");
}

#[tokio::test(flavor = "multi_thread")]
async fn messages_from_subscribers_are_checked_and_counted() {
    let world = World::start().await;
    let ack = || message(Message::Ack(1));
    let mut other_cluster = subscribe(&kinds(&["tenant"]));
    if let Some(Message::Subscribe(subscribe)) = &mut other_cluster.message {
        subscribe.cluster = "c2".to_owned();
    }
    let empty = v1::SubscriberMessage { message: None };
    for (first, code) in [
        (ack(), Code::InvalidArgument),
        (empty, Code::InvalidArgument),
        (subscribe(&kinds(&[])), Code::InvalidArgument),
        (subscribe(&kinds(&["boss"])), Code::InvalidArgument),
        (subscribe(&Options { region: Some("US"), ..kinds(&["tenant"]) }), Code::InvalidArgument),
        (other_cluster, Code::FailedPrecondition),
    ] {
        let refused = Subscriber::with_messages(&world, 0, &edge(1), vec![first], None).await.err().unwrap();
        assert_eq!(refused.code(), code, "{refused}");
    }
    let late = Subscriber::with_messages(&world, 0, &edge(1), vec![], None).await.err().unwrap();
    assert_eq!(late.code(), Code::DeadlineExceeded, "no message was sent");

    let mut subscriber = Subscriber::new(&world, 0, &edge(1), kinds(&["tenant"])).await.unwrap();
    subscriber.next().await.unwrap();
    let error = "too few keys".to_owned();
    let nack = message(Message::Nack(v1::Nack { revision: subscriber.revision, error }));
    for message in [ack(), nack] {
        subscriber.sender.send(message).await.unwrap();
    }
    eventually("both are counted", async || {
        world.metric(0, "rhumb_control_plane_acks_total").await == 1.0
            && world.metric(0, "rhumb_control_plane_nacks_total").await == 1.0
    })
    .await;
    subscriber.sender.send(subscribe(&kinds(&["tenant"]))).await.unwrap();
    assert_eq!(
        subscriber.next_change().await.unwrap_err().code(),
        Code::InvalidArgument,
        "a second `subscribe` is refused"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_subscriber_can_resume_at_another_voter() {
    let mut world = World::with_voters(3, |_| {}).await;
    let mut last = world.put(tenants(3, 1)).await.0;
    let mut subscriber = Subscriber::new(&world, 0, &edge(1), kinds(&["tenant"])).await.unwrap();
    subscriber.until(last).await;
    for at in [1, 2, 0] {
        let resume =
            Options { resume: Some((subscriber.incarnation, subscriber.revision)), ..kinds(&["tenant"]) };
        let mut next = Subscriber::new(&world, at, &edge(1), resume).await.unwrap();
        last = world.put([tenant("t1", last)]).await.0;
        let got = next.until(last).await;
        assert_eq!(got.last(), Some(&Got::Delta(vec!["tenant/t1".to_owned()])));
        assert!(!got.contains(&Got::Snapshot), "it resumes without a snapshot");
        subscriber = next;
    }
    world.stop(1).await;
    last = world.put([tenant("t2", last)]).await.0;
    subscriber.until(last).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_subscriber_can_resume_at_a_restarted_voter() {
    let mut world = World::start().await;
    let last = world.put(tenants(3, 1)).await.0;
    let mut before = Subscriber::new(&world, 0, &edge(1), kinds(&["tenant"])).await.unwrap();
    before.until(last).await;
    world.restart(0).await;
    assert!(before.next_change().await.is_err(), "the stream ended with the voter");
    let resume = Options { resume: Some((before.incarnation, before.revision)), ..kinds(&["tenant"]) };
    let mut after = Subscriber::new(&world, 0, &edge(1), resume).await.unwrap();
    let last = world.put([tenant("t9", 1)]).await.0;
    after.until(last).await;
    assert_eq!(after.incarnation, before.incarnation);
    assert_eq!(by_id(world.read(&["tenant"]).await).len(), 4);
}

#[tokio::test(flavor = "multi_thread")]
async fn edges_that_have_not_confirmed_a_change_are_named() {
    let world = World::start().await;
    let first = world.put(tenants(3, 1)).await.0;
    let mut edges = Vec::new();
    for number in [1, 2] {
        let mut edge = Subscriber::new(&world, 0, &edge(number), kinds(&["tenant"])).await.unwrap();
        edge.until(first).await;
        edge.sender.send(message(Message::Ack(first))).await.unwrap();
        edges.push(edge);
    }
    let operator = client::Operator::new(world.dialer(&operator()), vec![world.address(0)]);
    let unconfirmed = async |revision| {
        let kinds = BTreeSet::from([Kind::Tenant]);
        let edges = operator
            .unconfirmed(Revision(revision), &kinds, types::ClusterVersion::FIRST, Duration::from_secs(20))
            .await;
        edges.iter().map(|status| (status.edge.to_string(), status.is_connected)).collect::<Vec<_>>()
    };
    assert_eq!(unconfirmed(first).await, []);
    drop(edges.pop());
    let last = world.put([tenant("t1", 2)]).await.0;
    edges[0].until(last).await;
    edges[0].sender.send(message(Message::Ack(last))).await.unwrap();
    let gone = [("us-east/e2".to_owned(), false)];
    assert_eq!(unconfirmed(last).await, gone);
    let other = world.put([model("m")]).await.0;
    assert_eq!(unconfirmed(other).await, gone, "what an edge does not receive needs no confirmation");
}

#[tokio::test]
async fn the_calls_of_a_process_share_a_connection_also_after_a_restart() {
    let mut world = World::start().await;
    let (dialer, voter) = (world.dialer(&operator()), world.address(0));
    for _ in 0..2 {
        let status = async || {
            let mut client = v1::intent_client::IntentClient::new(dialer.shared_channel(&voter));
            let reply = client.status(v1::StatusRequest {}).await.unwrap();
            (client, reply)
        };
        let _open = futures_util::future::join_all((0..50).map(|_| status())).await;
        // The voter has some connections to itself.
        assert!(world.metric(0, "rhumb_control_plane_connections").await < 25.0);
        world.restart(0).await;
    }
}
