use super::*;
use proptest::prelude::*;
use std::convert::Infallible;
use types::intent::{Guard, Key, Limits, Model, Policy, Region, ResourceId, Revision, Tenant};
use types::{ApiKey, ModelName, RegionName, UnixMs};

const REGIONS: [&str; 2] = ["eu-west", "us-east"];
const MODELS: [&str; 2] = ["large", "small"];
const NAMES: [&str; 2] = ["a", "b"];

/// Some of these names, or all there are.
fn some<T: std::str::FromStr<Err: std::fmt::Debug> + std::fmt::Debug + 'static>(
    of: [&'static str; 2],
) -> impl Strategy<Value = Option<Vec<T>>> {
    prop::option::of(prop::sample::subsequence(of.to_vec(), 1..=2))
        .prop_map(|names| names.map(|names| names.into_iter().map(|name| name.parse().unwrap()).collect()))
}

fn limits() -> impl Strategy<Value = Limits> {
    prop::option::of(1_u64..3).prop_map(|limit| Limits { requests_per_minute: limit, ..Limits::NONE })
}

fn policy(name: &'static str) -> impl Strategy<Value = Resource> {
    some::<RegionName>(REGIONS).prop_map(|regions| {
        Resource::Policy(Policy { regions: regions.into(), ..Policy::named(name.parse().unwrap()) })
    })
}

fn tenant(name: &'static str) -> impl Strategy<Value = Resource> {
    let policy = prop::option::of(prop::sample::select(NAMES.to_vec()));
    (policy, limits()).prop_map(|(policy, limits)| {
        let policy = policy.map(|policy| policy.parse().unwrap());
        Resource::Tenant(Tenant { policy, limits: limits.into(), ..Tenant::named(name.parse().unwrap()) })
    })
}

fn api_key(number: u8, secret: u8) -> ApiKey {
    ApiKey::from_random([number; 10], [secret; 32])
}

fn key(number: u8) -> impl Strategy<Value = Resource> {
    let expires = prop::option::of((1_u64..3).prop_map(UnixMs));
    let tenant = prop::sample::select(NAMES.to_vec());
    (tenant, 0_u8..2, expires, some::<ModelName>(MODELS), limits()).prop_map(
        move |(tenant, secret, expires_unix_ms, models, limits)| {
            Resource::Key(Key {
                id: api_key(number, secret).id(),
                tenant: tenant.parse().unwrap(),
                hash: api_key(number, secret).hash(),
                name: None.into(),
                extras: Default::default(),
                suspended: false,
                expires_unix_ms: expires_unix_ms.into(),
                models: models.into(),
                limits: limits.into(),
            })
        },
    )
}

/// A resource that may be missing, for each id that there can be.
fn any_table() -> impl Strategy<Value = Vec<Option<Resource>>> {
    let maybe = |resource: BoxedStrategy<Resource>| prop::option::weighted(0.8, resource);
    let policies = NAMES.map(|name| maybe(policy(name).boxed()));
    let tenants = NAMES.map(|name| maybe(tenant(name).boxed()));
    let keys = [0, 1, 2].map(|number| maybe(key(number).boxed()));
    policies.into_iter().chain(tenants).chain(keys).collect::<Vec<_>>()
}

/// Leaves out what refers to something that is missing, as in every table of a voter.
fn table(resources: Vec<Option<Resource>>) -> Resources {
    let mut table = Resources::default();
    for resource in resources.into_iter().flatten() {
        if resource.granted_by().is_none_or(|id| table.get(&id).is_some()) {
            table.insert(stored(resource).into());
        }
    }
    table
}

fn stored(resource: Resource) -> Stored {
    Stored { resource, revision: Revision(1), created_unix_ms: UnixMs(0) }
}

fn unchanged(older: &Resources, newest: &Resources) -> Resources {
    let newest = newest.iter().map(|stored| Ok::<_, Infallible>(stored.as_ref().clone()));
    unchanged_since(older, newest).unwrap_or_else(|never| match never {})
}

/// Every request that the table allows: its key, model, region and time, and how many there may be in a minute.
fn allowed(table: &Resources) -> Vec<(u8, u8, &'static str, &'static str, u64, u64)> {
    let mut allowed = Vec::new();
    for (number, secret) in (0..3).flat_map(|number| (0..2).map(move |secret| (number, secret))) {
        let shown = api_key(number, secret);
        let Some(Resource::Key(key)) = get(table, &ResourceId::Key(shown.id())) else { continue };
        let Some(Resource::Tenant(tenant)) = get(table, &ResourceId::Tenant(key.tenant.clone())) else {
            continue;
        };
        let regions = match tenant.policy.clone().map(|policy| get(table, &ResourceId::Policy(policy))) {
            None => None,
            Some(Some(Resource::Policy(policy))) => Option::clone(&policy.regions),
            Some(_) => continue,
        };
        let may =
            |names: Option<Vec<String>>, name: &str| names.is_none_or(|all| all.contains(&name.to_owned()));
        for (model, region) in MODELS.iter().flat_map(|model| REGIONS.map(|region| (*model, region))) {
            for (time, rate) in (0..3).flat_map(|time| (1..4).map(move |rate| (time, rate))) {
                let limits = [&key.limits, &tenant.limits];
                if key.hash == shown.hash()
                    && !key.expires_unix_ms.has_passed(UnixMs(time))
                    && may(
                        key.models.as_ref().map(|all| all.iter().map(ToString::to_string).collect()),
                        model,
                    )
                    && may(regions.as_ref().map(|all| all.iter().map(ToString::to_string).collect()), region)
                    && limits.iter().all(|limits| limits.requests_per_minute.is_none_or(|most| rate <= most))
                {
                    allowed.push((number, secret, model, region, time, rate));
                }
            }
        }
    }
    allowed
}

fn get<'a>(table: &'a Resources, id: &ResourceId) -> Option<&'a Resource> {
    table.get(id).map(|stored| &stored.resource)
}

proptest! {
    #[test]
    fn nothing_is_allowed_that_the_newest_rights_forbid(
        older in any_table(),
        other in any_table(),
        is_changed in prop::collection::vec(prop::bool::weighted(0.3), 7),
    ) {
        let changes = older.iter().zip(other).zip(is_changed);
        let newest = changes.map(|((older, other), is_changed)| if is_changed { other } else { older.clone() });
        let newest = table(newest.collect());
        let older = table(older);
        let left = unchanged(&older, &newest);
        let (may, might) = (allowed(&left), allowed(&newest));
        prop_assert!(may.iter().all(|request| might.contains(request)), "{left:?}");
        let is_whole = |stored: &Stored| stored.resource.granted_by().is_none_or(|id| left.get(&id).is_some());
        prop_assert!(left.iter().all(|stored| is_whole(stored)), "an edge would reject {left:?}");
        prop_assert_eq!(unchanged(&newest, &newest), newest, "what has not changed stays");
    }
}

#[test]
fn older_rights_neither_lift_a_suspension_nor_publish_a_private_model() {
    let rights = |is_restricted| {
        let tenant = Tenant { suspended: is_restricted, ..Tenant::named("a".parse().unwrap()) };
        let model = Model { private: is_restricted, ..Model::named("large".parse().unwrap()) };
        table(vec![Some(Resource::Tenant(tenant)), Some(Resource::Model(model.into()))])
    };
    let left = unchanged(&rights(false), &rights(true));
    assert_eq!(Vec::from_iter(left.iter().map(|stored| stored.resource.forbids())), [true]);
}

#[test]
fn older_rights_keep_the_guards_of_a_region_and_no_older_guard() {
    let rights = |pattern: &str, named: &[&str]| {
        let guard = Guard { patterns: vec![pattern.to_owned()], ..Guard::named("g".parse().unwrap()) };
        let guards = Vec::from_iter(named.iter().map(|name| name.parse().unwrap())).into();
        let region = Region {
            name: "eu".parse().unwrap(),
            latitude_e6: 0,
            longitude_e6: 0,
            guards,
            store: None,
            grace_seconds: None,
        };
        table(vec![Some(Resource::Region(region)), Some(Resource::Guard(guard.into()))])
    };
    let newest = rights("new", &["g"]);
    assert_eq!(unchanged(&rights("new", &[]), &newest), newest);
    let left = unchanged(&rights("old", &[]), &newest);
    assert_eq!(Vec::from_iter(left.iter().map(|stored| stored.resource.forbids())), [true]);
}
