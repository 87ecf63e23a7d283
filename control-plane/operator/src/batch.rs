//! The batches of tenants. They are in the stores of regions, which only edges reach.

use crate::explain::{self, Response};
use crate::tenant::{self, TenantChange};
use crate::{Cluster, Plan, Result};
use std::cmp::Reverse;
use types::NodeKey;
use types::admin::batches::{BATCHES_PATH, Batch, Batches, Selection};

pub async fn list(cluster: &Cluster, selection: &Selection) -> Batches {
    from_pages(&explain::ask_edges(cluster, &path(selection), None).await)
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

const NO_EDGE: &str =
    "no edge can be asked through a voter, so no batch is listed, although edges may be running some";
