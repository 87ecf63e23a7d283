//! The guards that check a tenant, and what they have blocked.

use super::USAGE_TIMEOUT;
use crate::Console;
use crate::pages::situation::Situation;
use minijinja::value::Serde;
use minijinja::{Value, context};
use operator::resources::{all, find};
use operator::{EntityKind, Resources};
use std::collections::BTreeMap;
use tokio::time::timeout;
use types::admin::request::{Event, Filter, RequestTrace};
use types::intent::{Guard, GuardRule, Region, ResourceId, Tenant};
use types::{GuardName, RegionName};

/// `None` if no guard applies to the tenant.
pub(super) async fn card(
    console: &Console,
    situation: &Situation,
    known: &Resources,
    tenant: &Tenant,
) -> Option<Value> {
    // No regions stand for all of them.
    let mut named: BTreeMap<&GuardName, Vec<&RegionName>> = BTreeMap::new();
    for (region, _) in all::<Region>(known) {
        region.guards.iter().for_each(|name| named.entry(name).or_default().push(&region.name));
    }
    named.extend(tenant.guards.iter().map(|name| (name, Vec::new())));
    if named.is_empty() {
        return None;
    }
    let row = |(name, regions): (&GuardName, Vec<&RegionName>)| {
        let guard = find::<Guard>(known, &ResourceId::Guard(name.clone()))?;
        Some(
            context! { guard => Serde(guard), regions => Serde(regions), health => situation.health(&EntityKind::Guard.named(name)) },
        )
    };
    let filter = Filter {
        tenant: Some(tenant.name.clone()),
        code: Some("content_policy_violation".to_owned()),
        limit: Some(Filter::LIMIT_MAX),
        ..Filter::default()
    };
    let read = timeout(USAGE_TIMEOUT, console.cluster_cache.requests(filter, USAGE_TIMEOUT)).await.ok();
    let blocked = read
        .as_ref()
        .and_then(|read| read.value())
        .filter(|list| list.silent_edges.is_empty())
        .map(|list| &list.items[..]);
    Some(context! {
        rows => Vec::from_iter(named.into_iter().filter_map(row)),
        blocked => blocked.map(<[_]>::len),
        categories => by_category(blocked.unwrap_or_default()),
    })
}

/// `requests` are newest first.
fn by_category(requests: &[RequestTrace]) -> Vec<Value> {
    let mut groups = BTreeMap::new();
    for request in requests {
        for step in &request.steps {
            if let Event::Guarded { guard, of, outcome, why, rule, .. } = &step.event
                && &**outcome == "blocked"
            {
                let cause = rule.as_deref().filter(|rule| *rule != GuardRule::MODEL).unwrap_or(why);
                groups.entry((guard.as_str(), &**of, cause)).or_insert((0, request)).0 += 1;
            }
        }
    }
    let row = |((guard, of, category), (count, latest)): ((&str, &str, &str), (usize, &RequestTrace))| {
        context! { guard, of, category, count, id => latest.id.as_str(), unix_ms => latest.began_unix_ms.0 }
    };
    groups.into_iter().map(row).collect()
}
