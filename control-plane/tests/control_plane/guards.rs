//! Guards and restricted keys, and edges that are too old for them.

use crate::intent::newest_version;
use crate::subscriber::{Got, Options, Subscriber};
use crate::world::{World, edge, operator, put, region, tenant};
use types::ApiKey;
use types::intent::{Guard, Key, Region, Resource, Tenant};

fn guard() -> Resource {
    Resource::Guard(Guard { patterns: vec!["a".to_owned()], ..Guard::named("g".parse().unwrap()) }.into())
}

fn guarded(resource: Resource) -> Resource {
    let guards = vec!["g".parse().unwrap()].into();
    match resource {
        Resource::Tenant(tenant) => Resource::Tenant(Tenant { guards, ..tenant }),
        Resource::Region(region) => Resource::Region(Region { guards, ..region }),
        other => other,
    }
}

fn key(number: u8, tenant: &str) -> Resource {
    Resource::Key(Key::new(&ApiKey::from_random([number; 10], [0; 32]), tenant.parse().unwrap()))
}

/// Like the releases up to version 12, it does not say which versions it supports.
async fn old_edge(world: &World, at: usize, resume: Option<(u64, u64)>) -> Subscriber {
    let options = Options { kinds: vec!["tenant", "key"], resume, ..Options::default() };
    Subscriber::new(world, at, &edge(1), options).await.unwrap()
}

/// The tenant of each key that the edge accepts.
fn served(edge: &Subscriber) -> Vec<&str> {
    let keys = edge.snapshot.values().filter_map(|stored| match &stored.resource {
        Resource::Key(key) if key.expires_unix_ms.at().is_none() => Some(key.tenant.as_str()),
        _ => None,
    });
    keys.collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn no_guard_is_named_while_any_voter_knows_an_older_edge() {
    let world = World::with_voters(3, |_| {}).await;
    newest_version(&world).await;
    world.put([guard(), guarded(tenant("before", 1))]).await;
    let _old = old_edge(&world, 2, None).await;
    for resource in [tenant("acme", 1), region("eu-west")] {
        let found = world.write(vec![put(guarded(resource))]).await.unwrap_err()[0].to_string();
        assert!(found.contains(": guards: edge us-east/e1 runs a release without guards"), "{found}");
    }
    // Tenants that have a guard can still be changed.
    world.put([guarded(tenant("before", 2))]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_older_edge_that_comes_later_accepts_no_key_that_a_guard_covers() {
    let world = World::start().await;
    newest_version(&world).await;
    let tenants = [guarded(tenant("acme", 1)), tenant("open", 1), key(1, "acme"), key(2, "open")];
    let first = world.put([guard(), guarded(region("us-east"))].into_iter().chain(tenants)).await.0;
    // Only a client that states its version may remove guards.
    let operator = client::Operator::new(world.dialer(&operator()), vec![world.address(0)]);
    let lift = async |resource| operator.write(vec![put(resource)], false).await.unwrap().revision.0;
    let mut old = old_edge(&world, 0, None).await;
    old.until(first).await;
    assert!(served(&old).is_empty(), "its own region is guarded");
    old.until(lift(region("us-east")).await).await;
    assert_eq!(served(&old), ["open"]);
    let got = old.until(world.put([key(3, "acme"), key(4, "open")]).await.0).await;
    assert_eq!((served(&old), got.contains(&Got::Snapshot)), (vec!["open"; 2], false));

    let has = (old.incarnation, old.revision);
    let last = lift(tenant("acme", 1)).await;
    for mut edge in [old, old_edge(&world, 0, Some(has)).await] {
        edge.until(last).await;
        assert_eq!(served(&edge).len(), 4);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_older_edge_accepts_no_key_that_is_suspended_or_bound_to_networks() {
    let world = World::start().await;
    newest_version(&world).await;
    let changed = |number, change: fn(&mut Key)| {
        let Resource::Key(mut key) = key(number, "acme") else { unreachable!() };
        change(&mut key);
        Resource::Key(key)
    };
    let bind: fn(&mut Key) = |key| {
        let networks = Some(vec!["10.0.0.0/8".parse().unwrap()]);
        key.extras = types::intent::KeyExtras { networks, rotation: None }.into();
    };
    let first = world.put([tenant("acme", 1), key(1, "acme"), changed(2, bind)]).await.0;
    let mut old = old_edge(&world, 0, None).await;
    old.until(first).await;
    assert_eq!(served(&old).len(), 1);
    let found = world.write(vec![put(changed(1, bind))]).await.unwrap_err()[0].to_string();
    assert!(found.contains(": networks: edge us-east/e1 runs a release without networks of keys"), "{found}");
    old.until(world.put([changed(1, |key| key.suspended = true)]).await.0).await;
    assert!(served(&old).is_empty(), "a suspension cannot wait for an upgrade");
}
