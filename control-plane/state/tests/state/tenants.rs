//! What changes of tenants and keys do to API tokens and to the origins of keys.

use crate::world::{World, delete, key, policy, put, tenant};
use state::Command;
use types::access::{Act, Action, Level, Order, Permissions, Record, Scope, Trust};
use types::intent::{Change, ClientId, Expect, Key, Resource, Write};
use types::{ClusterVersion, KeyId, UnixMs};

fn write(world: &mut World, by: &str, action: Option<Action>, changes: Vec<Change>) {
    let act = Some(Act { by: format!("operator/{by}").parse().unwrap(), action });
    let write =
        Write { client: ClientId([1; 16]), sequence: world.index, changes, expects_shrink: false, act };
    assert_eq!(world.apply(Command::Write(write)).0.faults, []);
}

/// The tenant `beta`, and tokens that are named after their tenants.
fn world(version: ClusterVersion) -> World {
    let mut world = World::new();
    assert_eq!(world.apply(Command::RaiseVersion(version)).0.faults, []);
    world.put(vec![tenant("beta")]).unwrap();
    for name in ["beta", "acme-beta", "all"] {
        let tenants = (name != "all").then(|| name.split('-').map(|it| it.parse().unwrap()).collect());
        let permissions = Permissions { level: Level::Operator, scope: Scope::Keys, tenants };
        let (name, (digest, salt)) = (name.parse().unwrap(), Default::default());
        let order = Order::CreateApiToken { name, digest, salt, permissions, seconds: 60 };
        write(&mut world, "ada", Some(Action::Order(order)), Vec::new());
    }
    world
}

#[test]
fn tokens_end_with_their_tenant_but_not_in_older_logs() {
    let tokens_for_the_next_beta = |version| {
        let mut world = world(version);
        world.delete("tenant/beta").unwrap();
        world.write(vec![put(Expect::AbsentOrRemoved, tenant("beta"))]).unwrap();
        let token = |record: &Record| match record {
            Record::ApiToken(it) => {
                Some((it.name.to_string(), it.permissions.includes(&"beta".parse().unwrap())))
            }
            _ => None,
        };
        Vec::from_iter(world.state.access().records().filter_map(token))
    };
    assert_eq!(
        tokens_for_the_next_beta(ClusterVersion::GOVERNS_TENANTS),
        [("acme-beta".into(), false), ("all".into(), true)]
    );
    assert_eq!(tokens_for_the_next_beta(ClusterVersion::TRUSTS_ROUTERS).iter().filter(|it| it.1).count(), 3);
}

#[test]
fn a_key_is_its_tenants_own_until_an_operator_restricts_it() {
    let mut world = world(ClusterVersion::GOVERNS_TENANTS);
    let Resource::Key(plain) = key(2, "beta") else { unreachable!() };
    let named = Key { name: Some("ci".parse().unwrap()).into(), ..plain.clone() };
    let expiring = Key { expires_unix_ms: Some(UnixMs(5)).into(), ..named.clone() };
    let id = KeyId::from_random([2; 10]);
    for (by, key, is_self_managed) in [
        ("api-beta", &plain, true),
        ("ada", &named, true),
        ("api-all", &expiring, false),
        ("api-beta", &plain, false),
    ] {
        write(&mut world, by, None, vec![put(Expect::Anything, Resource::Key(key.clone()))]);
        let origin = world.state.access().key_origin(id).unwrap();
        assert_eq!(
            (origin.created_by.to_string().as_str(), origin.is_self_managed),
            ("operator/api-beta", is_self_managed)
        );
    }
    write(&mut world, "ada", None, vec![delete(Expect::Anything, &format!("key/{id}"))]);
    assert_eq!(world.state.access().key_origins().count(), 0);
}

#[test]
fn the_audit_log_names_tenants_and_fields_but_not_in_older_logs() {
    let last_entries = |version| {
        let mut world = world(version);
        let Resource::Key(new) = key(9, "beta") else { unreachable!() };
        let expiring = Key { expires_unix_ms: Some(UnixMs(7)).into(), ..new.clone() };
        let removal = delete(Expect::Anything, &format!("key/{}", new.id));
        let puts = [new, expiring.clone(), expiring].map(|key| put(Expect::Anything, Resource::Key(key)));
        puts.into_iter().chain([removal]).for_each(|change| write(&mut world, "ada", None, vec![change]));
        Vec::from_iter(world.state.access().audit_after(3).map(|entry| serde_json::json!(entry)))
    };
    let (new, old) =
        (last_entries(ClusterVersion::DESCRIBES_CHANGES), last_entries(ClusterVersion::TRUSTS_ROUTERS));
    let said = |entry: &serde_json::Value| {
        ["effect", "tenant", "fields"].map(|it| entry["changes"][0][it].to_string()).join(" ")
    };
    assert_eq!(
        Vec::from_iter(new.iter().map(said)),
        [
            r#""added" "beta" null"#,
            r#""changed" "beta" ["expires_unix_ms"]"#,
            r#""unchanged" "beta" null"#,
            r#""removed" "beta" null"#
        ]
    );
    assert!(
        old.iter().zip(&new).all(|(old, new)| old.get("changes").is_none() && old["hash"] == new["hash"])
    );
}

#[test]
fn there_is_room_for_more_policies_and_revocations_but_not_in_older_logs() {
    let mut world = world(ClusterVersion::GOVERNS_TENANTS);
    // The world has one already.
    for names in Vec::from_iter((1..100_000).map(|number| format!("p{number}"))).chunks(1_000) {
        world.put(names.iter().map(|name| policy(name, None)).collect()).unwrap();
    }
    let revoked =
        (0..5_000).map(|number| (format!("edge/us-east/e{number}").parse().unwrap(), UnixMs(number)));
    let known = Trust { revoked: revoked.collect(), ..Trust::default() };
    world.state.restore_record(state::Record::Access(Record::Trust(known.into())));
    let one_more = |world: &mut World, name: &str| {
        let revoke = Order::Revoke(format!("edge/us-east/{name}").parse().unwrap());
        write(world, "ada", Some(Action::Order(revoke)), Vec::new());
        (world.put(vec![policy(name, None)]).is_ok(), world.state.access().current_trust().revoked.len())
    };
    assert_eq!(one_more(&mut world, "before"), (false, 5_000));
    assert_eq!(world.apply(Command::RaiseVersion(ClusterVersion::HOLDS_LARGE_FLEETS)).0.faults, []);
    assert_eq!(one_more(&mut world, "after"), (true, 5_001));
}
