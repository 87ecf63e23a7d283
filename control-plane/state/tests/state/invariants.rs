//! Properties that hold after any sequence of writes.

use crate::world::{
    World, delete, deployment, drain, key, model, node, policy, put, region, tenant, version, zone,
};
use proptest::prelude::*;
use state::{Command, Record, State, references};
use std::collections::BTreeMap;
use types::ClusterVersion;
use types::intent::{Change, Expect, Key, Limits, Resource, ResourceId, Tenant};

fn few() -> impl Strategy<Value = Limits> {
    prop::option::of(1..4_u64)
        .prop_map(|requests_per_minute| Limits { requests_per_minute, ..Limits::default() })
}

fn any_resource() -> impl Strategy<Value = Resource> {
    let region_name = prop::sample::select(vec!["us-east", "eu-west", "ap-south"]);
    let tenant_name = prop::sample::select(vec!["acme", "beta"]);
    let model_name = prop::sample::select(vec!["house", "other"]);
    prop_oneof![
        region_name.clone().prop_map(region),
        region_name.clone().prop_map(zone),
        region_name.clone().prop_map(node),
        region_name.clone().prop_map(|name| policy("gold", Some(&[name]))),
        region_name.prop_map(|name| drain(name, None)),
        tenant_name.clone().prop_map(tenant),
        tenant_name.clone().prop_map(|name| {
            let Resource::Tenant(mut tenant) = tenant(name) else { unreachable!() };
            tenant.policy = Some("gold".parse().unwrap());
            Resource::Tenant(tenant)
        }),
        (tenant_name.clone(), few(), few(), model_name.clone()).prop_map(
            |(name, limits, for_model, model)| {
                let Resource::Tenant(mut tenant) = tenant(name) else { unreachable!() };
                tenant.limits = limits.into();
                if !for_model.is_empty() {
                    tenant.model_limits = BTreeMap::from([(model.parse().unwrap(), for_model)]).into();
                }
                Resource::Tenant(tenant)
            }
        ),
        (1..4u8, tenant_name).prop_map(|(number, name)| key(number, name)),
        model_name.clone().prop_map(model),
        (1..3u8, model_name.clone()).prop_map(|(number, name)| version(number, name)),
        (1..3u8, model_name).prop_map(|(number, name)| deployment(name, number)),
    ]
}

fn any_change() -> impl Strategy<Value = Change> {
    let expect = prop_oneof![3 => Just(Expect::Anything), 1 => Just(Expect::Absent), 1 => Just(Expect::AbsentOrRemoved)];
    (any_resource(), any::<bool>(), expect).prop_map(|(resource, is_put, expect)| {
        if is_put { put(expect, resource) } else { delete(Expect::Anything, &resource.id().to_string()) }
    })
}

fn holds_together(state: &State) {
    for stored in state.resources() {
        for reference in references::from_resource(&stored.resource) {
            assert!(state.get(&reference.to).is_some(), "{reference:?} leads nowhere");
        }
        assert!(stored.revision <= state.position().revision);
        if let Resource::Key(key) = &stored.resource {
            let tenant = state.get(&ResourceId::Tenant(key.tenant.clone())).unwrap();
            let Resource::Tenant(tenant) = &tenant.resource else { panic!("{tenant:?}") };
            let (whole, part) = (tenant.limits.requests_per_minute, key.limits.requests_per_minute);
            assert!(whole.is_none() || part <= whole, "{part:?} of {whole:?}");
        }
    }
}

fn no_removed_resource_exists(state: &State) {
    for removal in state.removals() {
        assert!(state.get(&removal.id).is_none(), "{removal:?}");
    }
}

fn limited_tenant_or_key() -> impl Strategy<Value = Resource> {
    (0..3u8, few()).prop_map(|(number, limits)| match (number, tenant("acme"), key(number, "acme")) {
        (0, Resource::Tenant(tenant), _) => Resource::Tenant(Tenant { limits: limits.into(), ..tenant }),
        (_, _, Resource::Key(key)) => Resource::Key(Key { limits: limits.into(), ..key }),
        _ => unreachable!(),
    })
}

proptest! {
    #[test]
    fn keys_never_exceed_their_tenant(
        writes in prop::collection::vec(prop::collection::vec(limited_tenant_or_key(), 1..4), 1..20)
    ) {
        let mut world = World::new();
        for resources in writes {
            let _ = world.put(resources);
            holds_together(&world.state);
        }
    }

    #[test]
    fn references_stay_valid_and_a_restored_copy_is_equal(
        writes in prop::collection::vec(prop::collection::vec(any_change(), 1..6), 1..60),
        version in prop::sample::select(vec![ClusterVersion::FIRST, ClusterVersion::NEWEST]),
    ) {
        let mut world = World::new();
        let _ = world.apply(Command::RaiseVersion(version));
        for changes in writes {
            let before = world.state.clone();
            let done = world.write(changes).is_ok();
            prop_assert!(done || world.state == before, "a refused write changed something");
            holds_together(&world.state);
            no_removed_resource_exists(&world.state);
        }
        let resources = world.state.resources().map(|stored| Record::Resource(stored.clone()));
        let sessions = world.state.sessions().map(Record::Session);
        // The order does not matter.
        let removals = world.state.removals().map(Record::Removal);
        let records: Vec<_> = sessions.chain(resources).chain(removals).collect();
        prop_assert_eq!(State::restore(world.state.head(), records.into_iter().rev()), world.state);
    }
}
