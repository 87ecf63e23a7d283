//! An agent that follows a control plane.

use crate::world::{World, one_replica, run, stop, this_node, tiny};
use client::VoterAddress;
use kit::intent::digest;
use kit::voter::{Voter, snapshot};
use kit::{eventually, free_addresses};
use types::LoadState;

#[tokio::test]
async fn an_agent_follows_the_intent_and_reports_its_load() {
    let mut world = World::without_intent();
    let mut voter = Voter::start(&world.ca, 1).await;
    let (address, server_name) = (voter.server.address.into(), voter.server_name.clone());
    world.file.control_plane = vec![VoterAddress { address, server_name }];
    let agent = run(&world);

    let mut subscription = voter.subscription().await;
    let subscribe = &subscription.subscribe;
    assert_eq!((&*subscribe.cluster, subscribe.region.as_deref()), ("c1", Some("us-east")));
    assert_eq!(subscribe.kinds, ["node", "model", "version", "deployment"]);
    subscription.send(snapshot(1, &[this_node(), tiny(), one_replica()])).await;
    let page = world.until("us-east/n1/0-0", "serving").await;
    assert_eq!((&page["revision"], &page["live"]), (&1.into(), &true.into()));
    eventually("it reports the replica", async || {
        let mut loads = voter.reports().into_iter().flat_map(|report| report.loads);
        loads.any(|(of, load)| of == digest(7) && load.state == LoadState::Serving)
    })
    .await;
    assert!(voter.reports().iter().all(|report| report.node.to_string() == "us-east/n1"));

    subscription.acked(1).await;
    subscription.send(snapshot(2, &[this_node(), tiny()])).await;
    subscription.acked(2).await;
    world.until_page(|page| page["replicas"].as_array().is_some_and(Vec::is_empty)).await;
    // An intent that cannot run is refused and changes nothing.
    subscription.send(snapshot(3, &[this_node(), one_replica()])).await;
    let error = subscription.nacked(3).await;
    assert!(error.contains("does not exist"), "{error}");
    assert_eq!(world.replicas().await.unwrap()["revision"], 2);
    stop(agent).await;

    // Without the voter, the agent runs the same.
    drop(voter);
    let [unused] = free_addresses();
    world.file.control_plane[0].address = unused.into();
    let agent = run(&world);
    world.until_page(|page| page["revision"] == 2 && page["live"] == false).await;
    stop(agent).await;
}
