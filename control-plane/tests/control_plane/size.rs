//! A voter at the size that `docs/reference/sizing.md` states, with the figures for that page:
//! `cargo nextest run -p rhumb-control-plane size:: --run-ignored only --no-capture`.

#![allow(clippy::print_stdout, reason = "figures for those who ask with --no-capture")]

use crate::subscriber::{Options, subscribe};
use crate::usage::Edge;
use crate::world::{World, edge, name, operator, region};
use client::addresses::{Tour, random};
use identity::Role;
use metering::Question;
use proto::v1;
use std::time::{Duration, Instant};
use types::intent::{Key, Kind, Policy, Resource, Tenant};
use types::roll_up::Dimension;
use types::{ApiKey, ClusterVersion};

/// Each has a connection of its own, and tries again as a follower does. `ulimit -n` must be above 10,000.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "it measures"]
async fn thousands_of_processes_catch_up_with_a_voter_that_returns() {
    let mut world = World::start().await;
    let agent = world.dialer(&name(Role::RegionAgent, "us-east", "n1"));
    let edge = world.dialer(&edge(1));
    let (seen, mut all_seen) = tokio::sync::mpsc::unbounded_channel();
    let dialers = Vec::from_iter([&agent; 4_200].into_iter().chain([&edge; 400]).cloned());
    let count = dialers.len();
    for dialer in dialers {
        let (seen, mut tour) = (seen.clone(), Tour::new(vec![world.address(0)].into()));
        let first = subscribe(&Options { kinds: vec!["model"], region: Some("us-east"), resume: None });
        tokio::spawn(async move {
            while let Some(voter) = tour.voter() {
                let mut client = v1::watch_client::WatchClient::new(dialer.channel(&voter));
                if let Ok(response) = client.subscribe(tokio_stream::once(first.clone())).await
                    && let mut updates = response.into_inner()
                    && let Ok(Some(_)) = updates.message().await
                {
                    let _ = seen.send(());
                    while let Ok(Some(_)) = updates.message().await {}
                }
                tokio::time::sleep(tour.ended(Duration::ZERO, random())).await;
            }
        });
    }
    for _ in 0..2 {
        let began = Instant::now();
        for _ in 0..count {
            tokio::time::timeout(Duration::from_secs(60), all_seen.recv()).await.unwrap();
        }
        println!("{count} processes have subscribed after {:.1?}", began.elapsed());
        assert_eq!(world.metric(0, "rhumb_control_plane_subscribers").await, count as f64);
        world.restart(0).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "it measures"]
async fn a_million_tenants_with_their_own_regions_are_created_listed_and_billed() {
    let world = World::start().await;
    let operator = client::Operator::new(world.dialer(&operator()), vec![world.address(0)]);
    assert_eq!(operator.raise_version().await.unwrap().now, ClusterVersion::NEWEST.number());
    world.put([region("us-east")]).await;
    let customer = |number: u64| {
        let (name, mut id) = (format!("t{number}"), [0; 10]);
        id[..8].copy_from_slice(&number.to_le_bytes());
        let policy = Policy {
            regions: Some(vec!["us-east".parse().unwrap()]).into(),
            ..Policy::named(name.parse().unwrap())
        };
        let tenant = Tenant { policy: Some(policy.name.clone()), ..Tenant::named(name.parse().unwrap()) };
        let key = Key::new(&ApiKey::from_random(id, [0; 32]), tenant.name.clone());
        [Resource::Policy(policy), Resource::Tenant(tenant), Resource::Key(key)]
    };
    let mut began = Instant::now();
    let mut tell = |what: &str| {
        let took = std::mem::replace(&mut began, Instant::now()).elapsed();
        println!("{what} in {took:.0?}; {} MB of memory", kit::resident_bytes() / 1_000_000);
    };
    for first in (0..TENANTS).step_by(250) {
        world.put((first..first + 250).flat_map(customer)).await;
    }
    tell("created");
    Edge::new(&world, 1).report_tenants(TENANTS).await;
    tell("used");
    assert_eq!(operator.read(&[], &[Kind::Tenant, Kind::Policy]).await.unwrap().1.len() as u64, 2 * TENANTS);
    tell("listed");
    let question = Question { hours: 0..u32::MAX, by: [Dimension::Tenant].into(), ..Question::default() };
    let usage = operator.usage(&question).await.unwrap();
    assert_eq!((usage.groups.len() as u64, usage.totals.requests), (TENANTS, TENANTS));
    tell("billed");
}

const TENANTS: u64 = 1_000_000;
