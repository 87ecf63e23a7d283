//! Limits that make no sense: out of range, contradicting each other, or higher than those of the tenant.

use crate::world::{World, key, model, policy, put, tenant, version};
use std::collections::BTreeMap;
use types::intent::{
    Expect, ExtraBudget, Key, Limits, NearAction, NearLimit, Policy, Reason, Resource, Tenant, Version,
};
use types::{Money, PerMillion, Price, Priority};

const NONE: Limits = Limits {
    extra_budget: None,
    requests_per_minute: None,
    tokens_per_minute: None,
    tokens_per_day: None,
    concurrent_requests: None,
    budget_per_month: None,
    burst_seconds: None,
};

fn limited(name: &str, limits: Limits) -> Resource {
    let Resource::Tenant(tenant) = tenant(name) else { unreachable!() };
    Resource::Tenant(Tenant { limits: limits.into(), ..tenant })
}

fn limited_for(model: &str, limits: Limits, of: Limits) -> Resource {
    let Resource::Tenant(tenant) = limited("acme", limits) else { unreachable!() };
    Resource::Tenant(Tenant { model_limits: BTreeMap::from([(model.parse().unwrap(), of)]).into(), ..tenant })
}

fn limited_key(number: u8, limits: Limits) -> Resource {
    let Resource::Key(key) = key(number, "acme") else { unreachable!() };
    Resource::Key(Key { limits: limits.into(), ..key })
}

fn requests(requests_per_minute: u64) -> Limits {
    Limits { requests_per_minute: Some(requests_per_minute), ..NONE }
}

/// The faults of a write, without the name of the resource. Empty if it was applied.
fn faults_of(world: &mut World, resource: Resource) -> Vec<String> {
    let subject = format!("{}: ", resource.id());
    let before = world.state.clone();
    match world.put(vec![resource]) {
        Ok(_) => Vec::new(),
        Err(faults) => {
            assert_eq!(world.state, before, "a refused write changed something");
            let texts = faults.iter().map(ToString::to_string);
            texts.map(|text| text.strip_prefix(&subject).unwrap().to_owned()).collect()
        }
    }
}

#[test]
fn zero_and_huge_limits_are_refused() {
    let zero = "is 0; to refuse all requests, suspend the tenant or revoke the key; for no limit, leave the field out";
    let all = |amount: u64, burst_seconds| Limits {
        extra_budget: None,
        requests_per_minute: Some(amount),
        tokens_per_minute: Some(amount),
        tokens_per_day: Some(amount),
        concurrent_requests: Some(amount),
        budget_per_month: Some(Money(amount)),
        burst_seconds: Some(burst_seconds),
    };
    let mut world = World::new();
    let expected = [
        format!("limits.requests_per_minute: {zero}"),
        format!("limits.tokens_per_minute: {zero}"),
        format!("limits.tokens_per_day: {zero}"),
        format!("limits.concurrent_requests: {zero}"),
        format!("limits.budget_per_month: {zero}"),
        "limits.burst_seconds: 0 is not between 1 and 600".to_owned(),
    ];
    assert_eq!(faults_of(&mut world, limited("acme", all(0, 0))), expected);
    let huge = faults_of(&mut world, limited("acme", all(u64::MAX, 601)));
    let begins = [
        "limits.requests_per_minute: 9223372036854775807 is not between 1 and 1000000000",
        "limits.tokens_per_minute: 9223372036854775807 is not between 1 and 1000000000000000",
        "limits.tokens_per_day: 9223372036854775807 is not between 1 and 1000000000000000",
        "limits.concurrent_requests: 9223372036854775807 is not between 1 and 1000000",
        "limits.budget_per_month: 18446744073.709551615 is above the maximum of 1000000000",
        "limits.burst_seconds: 601 is not between 1 and 600",
    ];
    assert_eq!(huge, begins);
    let most = Limits {
        extra_budget: None,
        requests_per_minute: Some(1_000_000_000),
        tokens_per_minute: Some(1_000_000_000_000_000),
        tokens_per_day: Some(1_000_000_000_000_000),
        concurrent_requests: Some(1_000_000),
        budget_per_month: Some(Money::BUDGET_MAX),
        burst_seconds: Some(60),
    };
    for limits in [most, all(1, 1), all(1, 60), NONE] {
        assert!(faults_of(&mut world, limited("beta", limits)).is_empty(), "{limits:?}");
    }
    assert!(faults_of(&mut world, limited_key(1, requests(0)))[0].contains(zero), "also for a key");
}

#[test]
fn limit_that_could_never_apply_is_refused() {
    let mut world = World::new();
    let daily = |minute, day, burst_seconds| Limits {
        extra_budget: None,
        tokens_per_minute: Some(minute),
        tokens_per_day: Some(day),
        burst_seconds,
        ..NONE
    };
    let cases = [
        (
            limited("acme", daily(1_001, 1_000, None)),
            "limits.tokens_per_minute: contradicts limits.tokens_per_day: 1001 tokens may be used at once but only \
             1000 in a day",
        ),
        (
            limited("acme", daily(101, 1_000, Some(600))),
            "limits.tokens_per_minute: contradicts limits.tokens_per_day",
        ),
        (
            limited("acme", Limits { burst_seconds: Some(5), tokens_per_day: Some(9), ..NONE }),
            "limits.burst_seconds: contradicts limits.requests_per_minute and limits.tokens_per_minute: ",
        ),
        (
            limited_for("house", requests(5), requests(6)),
            "model_limits.house.requests_per_minute: contradicts limits.requests_per_minute: 6 for one model is more \
             than 5 for all models",
        ),
        (limited_for("house", NONE, NONE), "model_limits.house: sets no limit; remove the model"),
        (
            limited_for("house", NONE, daily(2, 1, None)),
            "model_limits.house.tokens_per_minute: contradicts model_limits.house.tokens_per_day",
        ),
        (limited_for("nothing", NONE, requests(1)), "model_limits.nothing: model/nothing does not exist"),
    ];
    for (resource, begins) in cases {
        let faults = faults_of(&mut world, resource.clone());
        assert!(faults.len() == 1 && faults[0].starts_with(begins), "{resource:?}: {faults:?}");
    }
    let smooth = daily(1_001, 1_000, Some(1));
    for good in [
        limited("acme", daily(1_000, 1_000, None)),
        // The short burst allows only 16 tokens at once, so this limit can apply.
        limited("acme", smooth),
        limited_for("house", requests(5), requests(5)),
        limited_for("house", NONE, requests(9)),
    ] {
        assert!(faults_of(&mut world, good.clone()).is_empty(), "{good:?}");
    }
}

#[test]
fn key_cannot_exceed_its_tenant() {
    let mut world = World::new();
    world.put(vec![limited("acme", requests(10))]).unwrap();
    let above = faults_of(&mut world, limited_key(1, requests(11)));
    let expected = "limits.requests_per_minute: contradicts limits.requests_per_minute of tenant/acme: the key would \
                    have 11 and its whole tenant 10";
    assert!(above.len() == 1 && above[0].starts_with(expected), "{above:?}");
    world.put(vec![limited_key(1, requests(10)), limited_key(2, requests(8))]).unwrap();
    let key = key(1, "acme").id();
    for (limit, more, amount) in [(9, "", "10"), (1, " and 1 more keys", "10")] {
        let lowered = faults_of(&mut world, limited("acme", requests(limit)));
        let expected = format!(
            "limits.requests_per_minute: contradicts limits.requests_per_minute of {key}{more}: the key has \
             {amount}, more than its tenant would have; lower the key's limit first"
        );
        assert!(lowered.len() == 1 && lowered[0].starts_with(&expected), "{lowered:?}");
    }
    // Both are changed in one write, in any order. Only the result counts.
    let all = vec![limited("acme", requests(1)), limited_key(1, requests(1)), limited_key(2, requests(1))];
    world.put(all.into_iter().rev().collect()).unwrap();
    let both = vec![limited("acme", requests(1)), limited_key(1, requests(2))];
    let faults = world.put(both).unwrap_err();
    assert_eq!(faults.len(), 1, "it is reported once: {faults:?}");
    assert_eq!(faults[0].subject, key.to_string());
    world.put(vec![limited("acme", NONE)]).unwrap();
    world.put(vec![limited_key(1, requests(1_000))]).unwrap();
    let first = faults_of(&mut world, limited("acme", requests(999)));
    assert!(first[0].contains("of key/"), "a tenant's first limit is checked too: {first:?}");
}

#[test]
fn invalid_near_limit_is_refused() {
    let mut world = World::new();
    let near = |priority, from_percent, action| {
        let Resource::Policy(policy) = policy("gold", None) else { unreachable!() };
        let near_limit = Some(NearLimit { from_percent, action });
        Resource::Policy(Policy { priority, near_limit, ..policy })
    };
    let cap = |max_tokens| NearAction::CapOutput { max_tokens };
    let standard = Priority::Standard;
    for (resource, begins) in [
        (near(standard, 49, cap(1)), "near_limit.from_percent: 49 is not between 50 and 99"),
        (near(standard, 100, cap(1)), "near_limit.from_percent: 100 is not between 50 and 99"),
        (near(standard, 80, cap(0)), "near_limit.max_tokens: 0 is not between 1 and"),
        (
            near(Priority::Batch, 80, NearAction::LowerClass),
            "near_limit.action: contradicts priority: batch is already the lowest class",
        ),
    ] {
        let faults = faults_of(&mut world, resource.clone());
        assert!(faults.len() == 1 && faults[0].starts_with(begins), "{resource:?}: {faults:?}");
    }
    for good in [near(Priority::Batch, 50, cap(1)), near(standard, 99, NearAction::LowerClass)] {
        assert!(faults_of(&mut world, good.clone()).is_empty(), "{good:?}");
    }
}

#[test]
fn only_the_price_of_a_version_may_change() {
    let mut world = World::new();
    let Resource::Version(made) = version(1, "house") else { unreachable!() };
    let made = *made;
    let price = |nanos| {
        Some(Price {
            input: PerMillion::from_nanos(nanos),
            cached_input: PerMillion::from_nanos(0),
            output: PerMillion::from_nanos(nanos),
        })
    };
    for price in [price(150), price(0), None] {
        world.put(vec![Resource::Version(Box::new(Version { price, ..made.clone() }))]).unwrap();
    }
    let moved = Version { price: price(1), source: "file:///elsewhere".to_owned(), ..made };
    let faults = world.write(vec![put(Expect::Anything, Resource::Version(Box::new(moved)))]).unwrap_err();
    assert_eq!(faults[0].reason, Reason::Immutable);
}

#[test]
fn model_with_limits_cannot_be_deleted() {
    let mut world = World::new();
    world.put(vec![model("other"), limited_for("other", NONE, requests(1))]).unwrap();
    let faults = world.delete("model/other").unwrap_err();
    assert_eq!(faults[0].to_string(), "model/other: is used by tenant/acme");
}

#[test]
fn an_extra_budget_needs_a_budget_and_holds_for_its_month() {
    let with = |budget_per_month, amount| Limits {
        budget_per_month,
        extra_budget: Some(ExtraBudget { month: "1970-02".parse().unwrap(), amount }),
        ..NONE
    };
    let mut world = World::new();
    for (limits, words) in [
        (with(None, Money(1)), "none is set"),
        (with(Some(Money(5)), Money(0)), "is 0"),
        (with(Some(Money::BUDGET_MAX), Money(1)), "limits.extra_budget"),
    ] {
        let faults = faults_of(&mut world, limited("acme", limits));
        assert!(faults.concat().contains(words), "{faults:?}");
    }
    let [february, march] = [31, 59].map(|day| day * 86_400_000);
    let budgets = [february - 1, february, march - 1, march]
        .map(|now| with(Some(Money(5)), Money(2)).budget_at(types::UnixMs(now)).unwrap().0);
    assert_eq!(budgets, [5, 7, 7, 5]);
}
