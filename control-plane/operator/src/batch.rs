//! The batches of tenants. They are in the stores of regions, which only edges reach.

use crate::explain::{self, Response};
use crate::tenant::{self, TenantChange};
use crate::{Cluster, Plan, Result, stores};
use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::time::timeout;
use types::NodeKey;
use types::admin::batches::{BATCHES_PATH, Batch, Batches, Selection};
use types::admin::stores::Stores;

/// Each edge that is asked reads every store. So beyond a few, only those are asked that have a directory of their own.
pub async fn list(cluster: &Cluster, selection: &Selection) -> Batches {
    let asked = timeout(STORES_TIMEOUT, stores::list(cluster)).await;
    let Stores { stores, older_edges, .. } = asked.ok().and_then(Result::ok).unwrap_or_default();
    let sweepers = BTreeSet::from_iter(stores.iter().filter_map(|store| store.edge.as_ref()));
    let mut wanted = BTreeSet::from_iter(sweepers.into_iter().take(ASKED_MAX).chain(&older_edges));
    let directories = Vec::from_iter(stores.iter().filter(|store| store.url.is_none()));
    wanted.extend(directories.iter().filter_map(|store| store.edge.as_ref()));
    let is_unreported =
        |edge: &NodeKey| directories.iter().any(|it| it.region == edge.region && it.edge.is_none());
    let is_wanted = |edge: &NodeKey| wanted.is_empty() || wanted.contains(edge) || is_unreported(edge);
    from_pages(&explain::ask_some_edges(cluster, &path(selection), is_wanted, Duration::MAX).await)
}

pub fn path(selection: &Selection) -> String {
    format!("{BATCHES_PATH}?{}", serde_urlencoded::to_string(selection).expect("names and ids are text"))
}

/// Each batch once, as far as any edge has seen it come, newest first.
pub fn from_pages(pages: &[(NodeKey, Response)]) -> Batches {
    let mut all = Batches::default();
    if pages.is_empty() {
        all.problems.push(NO_EDGE.to_owned());
    }
    for (edge, page) in pages {
        let unread = || Batches { items: Vec::new(), problems: vec!["it has sent no list".to_owned()] };
        let Batches { items, problems } = explain::page(page).unwrap_or_else(unread);
        all.items.extend(items);
        all.problems.extend(problems.iter().map(|problem| format!("edge {edge}: {problem}")));
    }
    all.items.sort_by_key(|it| Reverse((it.id.clone(), it.completed + it.failed)));
    all.items.dedup_by_key(|it| it.id.clone());
    all
}

/// A cancellation is a change of the tenant, so that levels, approvals and the audit log cover it.
pub async fn plan_cancel(cluster: &Cluster, batch: &Batch) -> Result<Plan> {
    let change = TenantChange { cancel_batch: Some(batch.id.clone()), ..TenantChange::default() };
    tenant::plan_change(cluster, &batch.tenant, &change, None).await
}

const ASKED_MAX: usize = 3;
/// Without a leader, all edges are asked.
const STORES_TIMEOUT: Duration = Duration::from_secs(1);
const NO_EDGE: &str =
    "no edge can be asked through a voter, so no batch is listed, although edges may be running some";
