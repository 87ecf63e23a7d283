//! Asks all edges what they have seen of adapters.

use crate::Cluster;
use client::operator::processes::Process;
use futures_util::future::join_all;
use types::admin::adapters::{ADAPTERS_PATH, AdapterPage, PAGE_ROWS_MAX};

/// The newest that any edge knows of each adapter that was tried. `None` if no edge tells, as for a tenant's token.
pub async fn read(cluster: &Cluster) -> Option<AdapterPage> {
    let edges = cluster.edges().await;
    join_all(edges.iter().map(read_edge)).await.into_iter().flatten().reduce(|mut all, more| {
        for (name, status) in more {
            if all.get(&name).is_none_or(|known| known.age_ms > status.age_ms) {
                all.insert(name, status);
            }
        }
        all
    })
}

async fn read_edge(edge: &Process) -> Option<AdapterPage> {
    let mut all = AdapterPage::new();
    loop {
        let before = all.len();
        let after = all.keys().next_back().map_or("", types::ModelName::as_str);
        let page = edge.page(&format!("{ADAPTERS_PATH}?{after}")).await.ok()?;
        all.extend(serde_json::from_slice::<AdapterPage>(&page.body).ok()?);
        if all.len() < before + PAGE_ROWS_MAX {
            return Some(all);
        }
    }
}
