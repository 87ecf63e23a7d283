//! The limits by which edges reject requests now.
//!
//! Only edges know that. The ledger does not, because a request is rejected as soon as it might exceed a budget.

use crate::Cluster;
use crate::explain::{self, Response};
use types::admin::limits::{LIMITS_PATH, LimitMet};
use types::{NodeKey, TenantName};

pub async fn read(cluster: &Cluster, tenant: &TenantName) -> Vec<LimitMet> {
    let mut all = from_pages(&explain::ask_edges(cluster, LIMITS_PATH, None).await);
    all.retain(|met| met.tenant == *tenant);
    all
}

/// Each limit once, with its latest rejection, in the order of tenants.
pub fn from_pages(pages: &[(NodeKey, Response)]) -> Vec<LimitMet> {
    let lists = pages.iter().filter_map(|(_, page)| explain::page::<Vec<LimitMet>>(page));
    let mut all = Vec::from_iter(lists.flatten());
    all.sort();
    all.dedup_by(|older, latest| *latest == LimitMet { ago_seconds: latest.ago_seconds, ..older.clone() });
    all
}

/// `budget per month`, `tokens per minute for model llama`.
pub fn in_words(LimitMet { model, key, limit, .. }: &LimitMet) -> String {
    let limit = limit.replace('_', " ");
    match (model, key) {
        (Some(model), _) => format!("{limit} for model {model}"),
        (None, Some(key)) => format!("{limit} of key {key}"),
        (None, None) => limit,
    }
}
