//! Measures the memory that an edge needs for a million tenants with a key each, for `docs/reference/performance.md`:
//! `cargo nextest run -p rhumb-edge crowd --run-ignored only --no-capture`.

#![allow(clippy::print_stdout, reason = "figures for those who ask with --no-capture")]

use crate::intent::{key_of, tenant};
use crate::world::World;
use kit::eventually;
use kit::voter::Change;
use std::time::{Duration, Instant};
use types::ApiKey;
use types::intent::{Key, Kind, Limits, Resource, Tenant};

fn crowd(kind: Kind) -> Box<dyn Iterator<Item = Resource> + Send> {
    match kind {
        Kind::Tenant => Box::new((0..CROWD).map(some_tenant)),
        Kind::Key => Box::new((0..CROWD).map(some_key)),
        _ => Box::new(std::iter::empty()),
    }
}

/// A name of typical length.
fn name(number: u64) -> String {
    format!("customer-{number:07}")
}

/// A tenant with the limits of one of a few plans.
fn some_tenant(number: u64) -> Resource {
    let Resource::Tenant(some) = tenant(&name(number), "anywhere") else { unreachable!() };
    let requests_per_minute = Some(60 * (number % PLANS + 1));
    let limits = Limits { requests_per_minute, tokens_per_day: Some(1_000_000), ..Limits::NONE };
    Resource::Tenant(Tenant { limits: limits.into(), ..some })
}

fn some_key(number: u64) -> Resource {
    let key = api_key(number);
    Resource::Key(Key { id: key.id(), hash: key.hash(), ..key_of(&name(number)) })
}

/// Ids grow with the number, since voters send them in order.
fn api_key(number: u64) -> ApiKey {
    let id: String =
        (0..16).rev().map(|digit| char::from(b'a' + (number >> (4 * digit) & 15) as u8)).collect();
    ApiKey::parse(&format!("rk_{id}_{}", "0".repeat(43))).unwrap()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "takes a minute and a gigabyte"]
async fn a_crowd_of_tenants_fits_into_memory() {
    let (world, voter) = World::live().await;
    let send_snapshot = async || {
        voter.compact(crowd);
        voter.change(vec![Change::Put(tenant("anyone", "anywhere"))]).await.unwrap();
    };
    let empty = resident().await;
    let tell = |when: &str, [most, rest]: [u64; 2]| {
        let per_tenant = |bytes: u64| bytes.saturating_sub(empty[1]) / CROWD;
        println!("{when}: {} bytes a tenant, {} at most", per_tenant(rest), per_tenant(most));
        per_tenant(rest)
    };
    send_snapshot().await;
    let first = tell("from a voter", resident().await);
    send_snapshot().await;
    let second = tell("and once more", resident().await);
    voter.change(vec![Change::Put(tenant("anyone", "lenient"))]).await.unwrap();
    let third = tell("one changed", resident().await);
    // The goal is 400; the rest allows for differences between runs.
    assert!([first, second, third].iter().all(|bytes| *bytes < 420));
    let scene = world.stop().await;
    tell("nothing", resident().await);
    let start = Instant::now();
    let world = scene.start(None).await;
    eventually("it is ready", async || world.admin("/readyz").await.status == 200).await;
    println!("ready after {} ms", start.elapsed().as_millis());
    tell("from disk", resident().await);
}

/// Peak memory of this process since the last call, and its memory at rest.
async fn resident() -> [u64; 2] {
    let mut least = u64::MAX;
    for _ in 0..30 {
        tokio::time::sleep(Duration::from_millis(100)).await;
        least = least.min(process_status("VmRSS:"));
    }
    let most = process_status("VmHWM:");
    std::fs::write("/proc/self/clear_refs", "5").unwrap();
    [most, least]
}

fn process_status(field: &str) -> u64 {
    let status = std::fs::read_to_string("/proc/self/status").unwrap();
    let line = status.lines().find_map(|line| line.strip_prefix(field)).unwrap();
    line.trim().trim_end_matches(" kB").parse::<u64>().unwrap() * 1024
}

const CROWD: u64 = 1_000_000;
const PLANS: u64 = 20;
