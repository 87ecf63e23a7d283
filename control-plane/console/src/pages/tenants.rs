//! Tenants, with their limits, keys, usage and cost.

mod guards;
mod latest;
pub(crate) mod over_time;

use super::past::Period;
use super::situation::Situation;
use super::{READ_TIMEOUT, Search, with_status};
use crate::Console;
use crate::edit::status_of;
use crate::login::Visitor;
use axum::extract::{Path, Query, State};
use axum::response::{IntoResponse, Response};
use http::header::{CONTENT_DISPOSITION, CONTENT_TYPE};
use minijinja::value::Serde;
use minijinja::{Value, context};
use operator::error::Invalid;
use operator::graph;
use operator::resources::{all, require};
use operator::scope::Scope;
use operator::tenant::limits_met;
use operator::usage::{self, Amounts};
use operator::{EntityKind, Error, Resources, key, tenant};
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::timeout;
use types::TenantName;
use types::admin::limits::LimitMet;
use types::intent::{Issuer, Key, ResourceId, Rule, Stored, Tenant};
use types::roll_up::Dimension;

/// Tenants with a finding or at a limit come first, then those that cost most. The id of a key finds its tenant.
pub(crate) async fn list(
    State(console): State<Arc<Console>>,
    visitor: Visitor,
    Query(search): Query<Search>,
) -> Response {
    let cluster_cache = &console.cluster_cache;
    let (situation, customers, usage, met) = tokio::join!(
        Situation::read(&console, READ_TIMEOUT),
        cluster_cache.customers(READ_TIMEOUT),
        cluster_cache.usage(READ_TIMEOUT),
        cluster_cache.limits_met(READ_TIMEOUT)
    );
    let mut hurt = BTreeMap::<&str, bool>::new();
    for finding in &situation.findings {
        for tenant in finding.entities.iter().filter(|it| it.is(EntityKind::Tenant)) {
            *hurt.entry(tenant.name()).or_default() |= finding.is_fault;
        }
    }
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
        let amount = used.get(tenant.name.as_str()).map(|it| (it.cost, it.requests));
        (
            Reverse(hurt.get(tenant.name.as_str())),
            met_by(met.rows(), &tenant.name).is_empty(),
            Reverse(amount),
        )
    });
    let row = |(tenant, stored): (&Tenant, &Stored)| {
        context! { has_fault => hurt.get(tenant.name.as_str()).copied(), used => Serde(used.get(tenant.name.as_str())), met => met_by(met.rows(), &tenant.name), ..Value::from(Serde(tenant::Row::new(known, (tenant, stored)))) }
    };
    let content = context! { tenants => Serde(search.paged(tenants, row)), totals => Serde(usage.value().map(|it| it.totals)) };
    console.page("tenants.html", &visitor, &[&customers.staleness, &usage.staleness], content)
}

pub(crate) async fn show(
    State(console): State<Arc<Console>>,
    visitor: Visitor,
    Path(name): Path<TenantName>,
    Query(search): Query<Search>,
    Query(period): Query<Period>,
) -> Response {
    let cluster = console.site.cluster(None);
    let by = |dimension| {
        let (cluster, query) = (
            &cluster,
            usage::Query { tenant: Some(name.clone()), by: vec![dimension], ..Default::default() },
        );
        async move { timeout(USAGE_TIMEOUT, usage::report(cluster, &query)).await.ok()?.ok() }
    };
    let (situation, latest, customers, met, models, days, by_key, past) = tokio::join!(
        Situation::read(&console, READ_TIMEOUT),
        latest::requests(&console, &name),
        console.cluster_cache.customers(USAGE_TIMEOUT),
        console.cluster_cache.limits_met(READ_TIMEOUT),
        by(Dimension::Model),
        by(Dimension::Day),
        by(Dimension::Key),
        over_time::plots(&console, visitor.timeout_for_plots(), &name, period)
    );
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
    let is_meant = |key: &Key| {
        search.matches(&key.id.to_string()) || key.name.as_ref().is_some_and(|it| search.matches(it.as_str()))
    };
    let mut keys = Vec::from_iter(all::<Key>(known).filter(|(key, _)| key.tenant == name && is_meant(key)));
    keys.sort_by_key(|(_, stored)| Reverse(stored.created_unix_ms));
    let mut keys = search.paged(keys, key::Row::new);
    let row = tenant::Row::new(known, tenant);
    let batches = async {
        row.keep_files_seconds?;
        Some(
            context! { found => Serde(console.cluster_cache.batches(USAGE_TIMEOUT, Some(&name)).await.value()) },
        )
    };
    let scope = scope(&situation, known, tenant);
    let (histories, batches, happened, guards) = tokio::join!(
        timeout(USAGE_TIMEOUT, key::add_histories(&cluster, &mut keys.rows)),
        batches,
        console.happened(visitor.timeout_for_plots(), period, scope.clone()),
        guards::card(&console, &situation, known, tenant.0)
    );
    let suspicions =
        keys.rows.iter().filter_map(|it| Some((it.id.to_string(), it.suspicion.as_ref()?.in_words())));
    let suspicions = BTreeMap::from_iter(suspicions);
    let mut rules = BTreeMap::<String, Vec<String>>::new();
    for (issuer, _) in all::<Issuer>(known) {
        for Rule { claim, has, key, .. } in &issuer.rules {
            rules.entry(key.to_string()).or_default().push(format!("{} with {claim}={has}", issuer.name));
        }
    }
    let rows = by_key.iter().flat_map(|report| &report.by);
    let used: BTreeMap<&str, Amounts> =
        rows.filter_map(|row| Some((row.group.first()?.1.as_str(), row.amounts))).collect();
    let content = context! {
        name => name.as_str(),
        cache => latest::cache(&row, latest.as_deref()),
        errors => latest.as_deref().map(latest::errors),
        problems => situation.problems(&scope),
        happened,
        has_usage_by_key => by_key.is_some(),
        budget => Serde(row.limits.budget_at(operator::moment::now())),
        tenant => Serde(row),
        met => met_by(met.rows(), &name),
        keys => Serde(keys),
        suspicions => Serde(suspicions),
        has_histories => matches!(histories, Ok(Ok(()))),
        used_by_key => Serde(used),
        models => Serde(models),
        days => Serde(days),
        past,
        guards,
        batches,
        rules => Serde(rules),
    };
    console.page("tenant.html", &visitor, &[&customers.staleness, &situation.status.staleness], content)
}

/// Adds one tenant, with its policy and its keys, to the graph of the status.
fn scope(situation: &Situation, known: &Resources, (tenant, stored): (&Tenant, &Stored)) -> Scope {
    let mut graph = Arc::unwrap_or_clone(situation.graph());
    let policy = stored.resource.granted_by().and_then(|id| known.get(&id));
    let keys = all::<Key>(known).filter(|(key, _)| key.tenant == tenant.name).map(|(_, stored)| stored);
    graph.extend(keys.chain([stored]).chain(policy).flat_map(|it| graph::links(&it.resource)));
    Scope::new(EntityKind::Tenant.named(&tenant.name), &graph)
}

/// Takes the parameters of `GET /v1/usage`. A form also sends those that were left empty.
pub(crate) async fn export(
    State(console): State<Arc<Console>>,
    visitor: Visitor,
    Query(mut given): Query<serde_json::Map<String, serde_json::Value>>,
) -> Response {
    given.retain(|_, value| value != "");
    let exported = async {
        let query: usage::Query =
            serde_json::from_value(given.into()).map_err(|bad| Invalid::Request(bad.to_string()))?;
        let report = usage::report(&console.site.cluster(visitor.person.as_ref()), &query).await?;
        let disposition = format!("attachment; filename=\"{}\"", report.file_name());
        let headers =
            [(CONTENT_TYPE, "text/csv; charset=utf-8".to_owned()), (CONTENT_DISPOSITION, disposition)];
        Ok((headers, report.to_csv(&query.by)).into_response())
    };
    exported.await.unwrap_or_else(|error: Error| {
        let page = console.page(
            "missing.html",
            &visitor,
            &[],
            context! { title => "No export", problem => error.to_string() },
        );
        with_status(status_of(&error), page)
    })
}

/// `all` is in the order of tenants.
fn met_by(all: &[LimitMet], tenant: &TenantName) -> Vec<Value> {
    let own =
        all[all.partition_point(|met| met.tenant < *tenant)..].iter().take_while(|met| met.tenant == *tenant);
    own.map(|met| context! { words => limits_met::in_words(met), ..Value::from(Serde(met)) }).collect()
}

/// The ledger's leader may be on another continent.
const USAGE_TIMEOUT: Duration = Duration::from_secs(3);
