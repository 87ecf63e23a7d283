use super::*;
use proptest::prelude::*;
use std::collections::BTreeMap;
use std::sync::atomic::Ordering::Relaxed;
use types::intent::{Incarnation, Key, Position, Revision, Tenant};

const CLIENT: Origin = Origin::Client(None);
const NOW: UnixMs = UnixMs(1_000);

type Resources = BTreeMap<ResourceId, Arc<Stored>>;

fn stored(resource: Resource) -> Arc<Stored> {
    Arc::new(Stored { resource, revision: Revision(1), created_unix_ms: UnixMs(0) })
}

fn api_key(number: u8) -> ApiKey {
    ApiKey::from_random([number; 10], [number; 32])
}

fn key(number: u8, tenant: &str) -> Key {
    Key::new(&api_key(number), tenant.parse().unwrap())
}

fn tenant(name: &str, policy: Option<&str>) -> Arc<Stored> {
    let policy = policy.map(|policy| policy.parse().unwrap());
    stored(Resource::Tenant(Tenant { policy, ..Tenant::named(name.parse().unwrap()) }))
}

fn policy(name: &str, region: Option<&str>) -> Arc<Stored> {
    stored(Resource::Policy(Policy {
        regions: region.map(|region| vec![region.parse().unwrap()]).into(),
        priority: Priority::Batch,
        ..Policy::named(name.parse().unwrap())
    }))
}

fn snapshot(resources: &Resources) -> Snapshot {
    let position = Position { incarnation: Incarnation(1), revision: Revision(1) };
    Snapshot::new(position, Revision(0), resources.values().map(|stored| stored.as_ref().clone()))
}

/// Builds a table from a complete snapshot, as from disk.
fn table(resources: impl IntoIterator<Item = Arc<Stored>>) -> (TenantTable, Resources) {
    let resources = resources.into_iter().map(|stored| (stored.resource.id(), stored)).collect();
    let table = TenantTable::default();
    table.take(&snapshot(&resources), Changed::Whole).unwrap();
    (table, resources)
}

fn apply(resources: &mut Resources, events: &[Event]) {
    for event in events {
        match event {
            Event::Put(stored) => drop(resources.insert(stored.resource.id(), stored.clone())),
            Event::Delete(id) => drop(resources.remove(id)),
        }
    }
}

#[test]
fn a_revoked_key_still_names_a_tenant_that_was_served_but_only_with_its_secret() {
    let keys = [key(1, "acme"), key(2, "idle")].map(|key| stored(Resource::Key(key)));
    let (table, mut resources) = table([tenant("acme", None), tenant("idle", None)].into_iter().chain(keys));
    table.owner(&api_key(1), CLIENT, NOW).unwrap().entry.was_served.store(true, Relaxed);
    let events = [1, 2].map(|number| Event::Delete(ResourceId::Key(api_key(number).id())));
    apply(&mut resources, &events);
    table.take(&snapshot(&resources), Changed::These(&events)).unwrap();
    let refused = [api_key(1), ApiKey::from_random([1; 10], [2; 32]), api_key(2)]
        .map(|it| table.owner(&it, CLIENT, NOW).unwrap_err());
    assert_eq!(
        refused,
        [KeyRefused::Revoked("acme".parse().unwrap()), KeyRefused::Unknown, KeyRefused::Unknown]
    );
}

#[test]
fn key_needs_its_secret() {
    let (table, _) = table([tenant("acme", None), stored(Resource::Key(key(1, "acme")))]);
    assert_eq!(table.owner(&api_key(1), CLIENT, NOW).unwrap().tenant.as_str(), "acme");
    let refused = |key: &ApiKey| table.owner(key, CLIENT, NOW).unwrap_err();
    assert_eq!(refused(&ApiKey::from_random([1; 10], [2; 32])), KeyRefused::Unknown, "another secret");
    assert_eq!(refused(&ApiKey::from_random([2; 10], [1; 32])), KeyRefused::Unknown, "another id");
    assert_eq!(TenantTable::default().owner(&api_key(1), CLIENT, NOW).unwrap_err(), KeyRefused::NoTable);
}

#[test]
fn expired_keys_are_refused_as_expired_only_with_their_secret() {
    let expiring = Key { expires_unix_ms: Some(UnixMs(1_001)).into(), ..key(1, "acme") };
    let (table, _) = table([tenant("acme", None), stored(Resource::Key(expiring))]);
    assert!(table.owner(&api_key(1), CLIENT, NOW).is_ok());
    assert_eq!(
        table.owner(&api_key(1), CLIENT, UnixMs(1_001)).unwrap_err(),
        KeyRefused::Expired("acme".parse().unwrap())
    );
    let guessed = ApiKey::from_random([1; 10], [2; 32]);
    assert_eq!(table.owner(&guessed, CLIENT, UnixMs(1_001)).unwrap_err(), KeyRefused::Unknown);
}

#[test]
fn key_with_a_scope_may_use_only_its_models() {
    let scoped = Key { models: Some(vec!["small".parse().unwrap()]).into(), ..key(1, "acme") };
    let silent = Key { models: Some(Vec::new()).into(), ..key(2, "acme") };
    let keys = [scoped, silent, key(3, "acme")].map(|key| stored(Resource::Key(key)));
    let (table, _) = table(keys.into_iter().chain([tenant("acme", None)]));
    let may_use = |number, model| table.owner(&api_key(number), CLIENT, NOW).unwrap().may_use(model);
    assert_eq!([may_use(1, "small"), may_use(1, "large")], [true, false]);
    assert_eq!([may_use(2, "small"), may_use(3, "large")], [false, true]);
}

#[test]
fn policy_change_applies_to_all_its_tenants_and_to_further_attempts_of_their_requests() {
    let tenants = [tenant("acme", Some("gold")), tenant("other", Some("gold"))];
    let keys = [key(1, "acme"), key(2, "other")].map(|key| stored(Resource::Key(key)));
    let (table, mut resources) = table(tenants.into_iter().chain(keys).chain([policy("gold", None)]));
    let before = table.owner(&api_key(1), CLIENT, NOW).unwrap();
    let events = [Event::Put(policy("gold", Some("eu-west")))];
    apply(&mut resources, &events);
    table.take(&snapshot(&resources), Changed::These(&events)).unwrap();
    for number in [1, 2] {
        let known = table.owner(&api_key(number), CLIENT, NOW).unwrap();
        assert_eq!(known.regions().unwrap()[0].as_str(), "eu-west");
    }
    assert_eq!(before.regions(), None);
    let eu_west = ["eu-west".parse().unwrap()];
    assert_eq!(table.residency(&before.tenant).regions(), Some(&eu_west[..]));
    let gone = [1, 2].map(|number| ResourceId::Key(api_key(number).id()));
    let gone = gone.into_iter().chain(["tenant/acme", "tenant/other"].map(|id| id.parse().unwrap()));
    let events: Vec<Event> = gone.map(Event::Delete).collect();
    apply(&mut resources, &events);
    table.take(&snapshot(&resources), Changed::These(&events)).unwrap();
    assert_eq!(table.residency(&before.tenant).regions(), Some(&[][..]), "no rule is left that allows any");
}

#[test]
fn usage_counts_survive_configuration_changes() {
    let (table, mut resources) = table([tenant("acme", None), stored(Resource::Key(key(1, "acme")))]);
    table.owner(&api_key(1), CLIENT, NOW).unwrap().entry.memory_bytes.store(7, Relaxed);
    let events = [Event::Put(policy("gold", None)), Event::Put(tenant("acme", Some("gold")))];
    apply(&mut resources, &events);
    table.take(&snapshot(&resources), Changed::These(&events)).unwrap();
    table.take(&snapshot(&resources), Changed::Whole).unwrap();
    let known = table.owner(&api_key(1), CLIENT, NOW).unwrap();
    assert_eq!((known.priority(), known.entry.memory_bytes.load(Relaxed)), (Priority::Batch, 7));
}

#[test]
fn snapshot_with_missing_references_is_rejected_and_the_table_stays() {
    let resources = [policy("gold", Some("eu-west")), tenant("acme", Some("gold"))];
    let (table, resources) = table(resources.into_iter().chain([stored(Resource::Key(key(1, "acme")))]));
    let refused = |event: Event| {
        let (mut changed, events) = (resources.clone(), [event]);
        apply(&mut changed, &events);
        let whole = table.take(&snapshot(&changed), Changed::Whole).unwrap_err();
        assert_eq!(table.take(&snapshot(&changed), Changed::These(&events)), Err(whole.clone()));
        whole.join("; ")
    };
    assert!(refused(Event::Put(stored(Resource::Key(key(2, "nobody"))))).contains("tenant/nobody"));
    assert!(refused(Event::Put(tenant("acme", Some("none")))).contains("policy/none"));
    // Without its policy, the tenant's requests could go to any region.
    let gold = ResourceId::Policy("gold".parse().unwrap());
    assert!(refused(Event::Delete(gold)).contains("tenant/acme names policy/gold"));
    assert_eq!(table.owner(&api_key(1), CLIENT, NOW).unwrap().regions().unwrap()[0].as_str(), "eu-west");
    assert_eq!(table.counts(), Counts { keys: 1, tenants: 1 });
}

/// The whole content of a table. Rows themselves compare only their names.
fn contents(rows: &Rows) -> BTreeMap<String, String> {
    let keys = rows.keys.iter().map(|row| (format!("key {}", row.id), format!("{row:?}")));
    let tenants = rows.tenants.iter().map(|row| (format!("tenant {}", row.name), format!("{row:?}")));
    let policies = rows.policies.iter().map(|row| (format!("policy {}", row.name), format!("{row:?}")));
    keys.chain(tenants).chain(policies).collect()
}

fn any_event() -> impl Strategy<Value = Event> {
    let name = |of: &'static [&'static str]| prop::sample::select(of);
    const TENANTS: &[&str] = &["t1", "t2", "t3"];
    const POLICIES: &[&str] = &["p1", "p2"];
    prop_oneof![
        (0..5u8, name(TENANTS)).prop_map(|(number, of)| Event::Put(stored(Resource::Key(key(number, of))))),
        (0..5u8).prop_map(|number| Event::Delete(ResourceId::Key(api_key(number).id()))),
        (name(TENANTS), prop::option::of(name(POLICIES)))
            .prop_map(|(of, policy)| Event::Put(tenant(of, policy))),
        name(TENANTS).prop_map(|of| Event::Delete(ResourceId::Tenant(of.parse().unwrap()))),
        (name(POLICIES), prop::option::of(name(&["eu-west", "us-east"])))
            .prop_map(|(of, region)| Event::Put(policy(of, region))),
        name(POLICIES).prop_map(|of| Event::Delete(ResourceId::Policy(of.parse().unwrap()))),
    ]
}

proptest! {
    /// A table that is changed in place equals one that is built from the whole snapshot, and rejects the same changes.
    #[test]
    fn a_table_changed_in_place_equals_one_made_as_a_whole(
        deltas in prop::collection::vec(prop::collection::vec(any_event(), 1..4), 1..40),
    ) {
        let (table, mut resources) = table([]);
        for mut events in deltas {
            // An update changes each resource at most once.
            let mut seen = std::collections::BTreeSet::new();
            events.retain(|event| seen.insert(event.id()));
            let mut after = resources.clone();
            apply(&mut after, &events);
            let whole = TenantTable::default();
            let is_good = whole.take(&snapshot(&after), Changed::Whole).is_ok();
            prop_assert_eq!(table.take(&snapshot(&after), Changed::These(&events)).is_ok(), is_good);
            if is_good {
                resources = after;
            } else {
                whole.take(&snapshot(&resources), Changed::Whole).unwrap();
            }
            let (in_place, whole) = (table.rows.read(), whole.rows.read());
            let (in_place, whole) = (in_place.as_ref().unwrap(), whole.as_ref().unwrap());
            prop_assert_eq!(contents(in_place), contents(whole));
        }
    }
}

#[test]
fn each_byte_of_a_hash_is_compared() {
    let kept = [7; 32];
    assert!(is_same_hash(&kept, &kept));
    for at in 0..kept.len() {
        let mut shown = kept;
        shown[at] = 8;
        assert!(!is_same_hash(&shown, &kept), "byte {at}");
    }
}
