//! What the response cache has saved among a tenant's latest requests.

use super::USAGE_TIMEOUT;
use crate::Console;
use minijinja::{Value, context};
use operator::tenant::Row;
use tokio::time::timeout;
use types::admin::request::{Event, Filter, RequestTrace};

/// `None` if the tenant has no cache.
pub(super) async fn card(console: &Console, tenant: &Row) -> Option<Value> {
    let seconds = tenant.cache_seconds?;
    let filter =
        Filter { tenant: Some(tenant.name.clone()), limit: Some(Filter::LIMIT_MAX), ..Filter::default() };
    let read = timeout(USAGE_TIMEOUT, console.cluster_cache.requests(filter, USAGE_TIMEOUT)).await.ok();
    let latest = read.as_ref().and_then(|read| read.value()).map(|list| &list.items[..]);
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
