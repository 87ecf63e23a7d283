use super::*;
use kit::intent::stored;
use std::collections::BTreeMap;
use types::intent::{Key, Policy, Rare, Revision};
use types::{KeyHash, KeyId};

fn tenant(number: usize) -> Resource {
    let policy = Some("gold".parse().unwrap());
    Resource::Tenant(Tenant { policy, ..Tenant::named(format!("t{number}").parse().unwrap()) })
}

fn key(number: u8, tenant: &str) -> Resource {
    Resource::Key(Key {
        id: KeyId::from_random([number; 10]),
        tenant: tenant.parse().unwrap(),
        hash: KeyHash::from_bytes([number; 32]),
        name: Rare::default(),
        expires_unix_ms: None.into(),
        extras: Rare::default(),
        suspended: false,
        models: Rare::default(),
        limits: Rare::default(),
    })
}

/// All numbers below a prime, shuffled.
fn shuffled(factor: usize) -> impl Iterator<Item = usize> {
    const PRIME: usize = 5_003;
    (1..PRIME).map(move |number| number * factor % PRIME)
}

#[test]
fn the_map_behaves_like_a_btree_map() {
    let (mut resources, mut map) = (Resources::default(), BTreeMap::new());
    let mut put = |resources: &mut Resources, resource: Resource, revision| {
        let stored = Arc::new(stored(resource, revision));
        assert_eq!(resources.insert(stored.clone()), map.insert(stored.resource.id(), stored));
    };
    put(&mut resources, Resource::Policy(Policy::named("gold".parse().unwrap())), 1);
    put(&mut resources, key(1, "t1"), 1);
    shuffled(1_234).for_each(|number| put(&mut resources, tenant(number), 1));
    let before = resources.clone();
    shuffled(77).take(1_000).for_each(|number| put(&mut resources, tenant(number), 2));
    assert!(before.iter().all(|stored| stored.revision == Revision(1)), "a copy does not change");
    for number in shuffled(4_321).take(4_500) {
        let id = tenant(number).id();
        assert_eq!(resources.get(&id), map.get(&id));
        assert_eq!(resources.remove(&id), map.remove(&id));
        assert_eq!(resources.remove(&id), None);
    }
    assert!(resources.iter().eq(map.values()));
    let counts = [Kind::Policy, Kind::Tenant, Kind::Key, Kind::Drain].map(|kind| resources.count(kind));
    assert_eq!((counts, resources.len()), ([1, 502, 1, 0], 504));
    assert_eq!(before.count(Kind::Tenant), 5_002);
}

#[test]
fn equal_names_share_memory() {
    let gold = Resource::Policy(Policy::named("gold".parse().unwrap()));
    let resources: Resources =
        [gold, tenant(1), tenant(2), key(1, "t1")].map(|resource| stored(resource, 1)).into_iter().collect();
    let names: Vec<[&str; 2]> = resources
        .iter()
        .filter_map(|stored| match &stored.resource {
            Resource::Tenant(tenant) => Some([tenant.policy.as_ref()?.as_str(), tenant.name.as_str()]),
            Resource::Key(key) => Some(["", key.tenant.as_str()]),
            _ => None,
        })
        .collect();
    let [[one, name], [other, _], [_, key_name]] = names[..] else { panic!("{names:?}") };
    assert!(std::ptr::eq(one, other) && std::ptr::eq(name, key_name));
    let mut changed = tenant(1);
    resources.share(&mut changed);
    assert!(matches!(&changed, Resource::Tenant(tenant) if std::ptr::eq(tenant.name.as_str(), name)));
}

#[test]
fn equal_limits_share_memory() {
    let on_plan = |number: usize| {
        let limits = Limits { requests_per_minute: Some(number as u64 % 3 + 1), ..Limits::NONE };
        let name = format!("t{number}").parse().unwrap();
        let model_limits = BTreeMap::from([("m".parse().unwrap(), limits)]).into();
        Resource::Tenant(Tenant { limits: limits.into(), model_limits, ..Tenant::named(name) })
    };
    let resources: Resources = (0..1_000).map(|number| stored(on_plan(number), 1)).collect();
    let places = |resources: &Resources| {
        let mut places = BTreeMap::<_, usize>::new();
        for stored in resources.iter() {
            let Resource::Tenant(tenant) = &stored.resource else { unreachable!() };
            *places.entry((&raw const *tenant.limits, &raw const *tenant.model_limits)).or_default() += 1;
        }
        places.into_values().collect::<Vec<_>>()
    };
    assert_eq!(places(&resources).iter().sum::<usize>(), 1_000);
    assert_eq!(places(&resources).len(), 3);
}
