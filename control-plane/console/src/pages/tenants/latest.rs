//! What a tenant's latest requests have got: their errors, and what the response cache has saved.

use super::USAGE_TIMEOUT;
use crate::Console;
use minijinja::value::Serde;
use minijinja::{Value, context};
use operator::moment;
use operator::requests::List;
use operator::tenant::Row;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::timeout;
use types::TenantName;
use types::admin::request::{Event, Filter, Only, RequestTrace};

pub(super) async fn requests(console: &Console, tenant: &TenantName) -> Option<Arc<List>> {
    let filter = Filter { tenant: Some(tenant.clone()), limit: Some(Filter::LIMIT_MAX), ..Filter::default() };
    timeout(USAGE_TIMEOUT, console.cluster_cache.requests(filter, USAGE_TIMEOUT)).await.ok()?.value
}

/// Those of the last hour, by their code, the latest first.
pub(super) fn errors(List { items, silent_edges }: &List) -> Value {
    let mut codes = Vec::<(&str, usize, &RequestTrace)>::new();
    for request in items.iter().filter(|it| moment::now() < it.began_unix_ms + Duration::from_hours(1)) {
        let failed = request.ended.as_ref().filter(|end| Only::Failed.matches(end));
        let Some(code) = failed.and_then(|end| end.code.as_deref()) else { continue };
        match codes.iter_mut().find(|(known, ..)| *known == code) {
            Some((_, count, _)) => *count += 1,
            None => codes.push((code, 1, request)),
        }
    }
    let rows =
        codes.into_iter().map(|(code, count, latest)| context! { code, count, latest => Serde(latest) });
    context! { rows => Vec::from_iter(rows), silent_edges => silent_edges.len() }
}

/// `None` if the tenant has no cache.
pub(super) fn cache(tenant: &Row, latest: Option<&List>) -> Option<Value> {
    let seconds = tenant.cache_seconds?;
    let latest = latest.filter(|list| list.silent_edges.is_empty()).map(|list| &list.items[..]);
    let saved = Vec::from_iter(latest.unwrap_or_default().iter().filter_map(saved_tokens));
    let requests = latest.map(|latest| latest.iter().filter(|it| it.model.is_some()).count());
    Some(
        context! { seconds, requests, hits => saved.len(), saved_tokens => saved.into_iter().fold(0, u64::saturating_add) },
    )
}

fn saved_tokens(request: &RequestTrace) -> Option<u64> {
    request.steps.iter().find_map(|step| match step.event {
        Event::Cached { saved_tokens, .. } => Some(saved_tokens),
        _ => None,
    })
}
