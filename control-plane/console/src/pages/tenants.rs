//! Tenants, with their limits, keys, usage and cost.

use super::{READ_TIMEOUT, Search};
use crate::Console;
use crate::login::Visitor;
use axum::extract::{Path, Query, State};
use axum::response::Response;
use minijinja::value::Serde;
use minijinja::{Value, context};
use operator::resources::{all, require};
use operator::usage::{self, Amounts};
use operator::{Resources, key, tenant};
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::timeout;
use types::TenantName;
use types::intent::{Key, ResourceId, Stored, Tenant};
use types::roll_up::Dimension;

/// Tenants that cost most come first. The id of a key finds its tenant.
pub(crate) async fn list(
    State(console): State<Arc<Console>>,
    visitor: Visitor,
    Query(search): Query<Search>,
) -> Response {
    let (customers, usage) =
        tokio::join!(console.knowledge.customers(READ_TIMEOUT), console.knowledge.usage(READ_TIMEOUT));
    let nothing = Resources::new();
    let known = customers.value().unwrap_or(&nothing);
    let rows = usage.value().into_iter().flat_map(|report| &report.by);
    let used: BTreeMap<&str, Amounts> =
        rows.filter_map(|row| Some((row.group.first()?.1.as_str(), row.amounts))).collect();
    let key = search.q.trim().parse().ok().and_then(|id| require::<Key>(known, &ResourceId::Key(id)).ok());
    let is_meant =
        |name: &TenantName| search.matches(name.as_str()) || key.is_some_and(|(key, _)| key.tenant == *name);
    let mut tenants = Vec::from_iter(all::<Tenant>(known).filter(|(tenant, _)| is_meant(&tenant.name)));
    tenants.sort_by_cached_key(|(tenant, _)| {
        Reverse(used.get(tenant.name.as_str()).map(|it| (it.cost, it.requests)))
    });
    let row = |(tenant, stored): (&Tenant, &Stored)| {
        context! { used => Serde(used.get(tenant.name.as_str())), ..Value::from(Serde(tenant::Row::new(known, (tenant, stored)))) }
    };
    let content = context! { tenants => Serde(search.paged(tenants, row)), totals => Serde(usage.value().map(|it| it.totals)) };
    console.page("tenants.html", &visitor, &[&customers.staleness, &usage.staleness], content)
}

pub(crate) async fn show(
    State(console): State<Arc<Console>>,
    visitor: Visitor,
    Path(name): Path<TenantName>,
    Query(search): Query<Search>,
) -> Response {
    let cluster = console.site.cluster(None);
    let by = |dimension| {
        let (cluster, query) = (
            &cluster,
            usage::Query { tenant: Some(name.clone()), by: vec![dimension], ..Default::default() },
        );
        async move { timeout(USAGE_TIMEOUT, usage::report(cluster, &query)).await.ok()?.ok() }
    };
    let (customers, models, days) =
        tokio::join!(console.knowledge.customers(USAGE_TIMEOUT), by(Dimension::Model), by(Dimension::Day));
    let found = customers
        .value()
        .and_then(|known| Some((known, require(known, &ResourceId::Tenant(name.clone())).ok()?)));
    let Some((known, tenant)) = found else {
        return match customers.staleness {
            None => console.missing(&visitor, format!("the cluster has no tenant {name}")),
            Some(_) => console.page(
                "tenant.html",
                &visitor,
                &[&customers.staleness],
                context! { name => name.as_str() },
            ),
        };
    };
    let keys = all::<Key>(known).filter(|(key, _)| key.tenant == name && search.matches(&key.id.to_string()));
    let content = context! {
        name => name.as_str(),
        tenant => Serde(tenant::Row::new(known, tenant)),
        keys => Serde(search.paged(keys.collect(), key::Row::new)),
        models => Serde(models),
        days => Serde(days),
    };
    console.page("tenant.html", &visitor, &[&customers.staleness], content)
}

/// The ledger's leader may be on another continent.
const USAGE_TIMEOUT: Duration = Duration::from_secs(3);
