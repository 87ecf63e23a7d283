//! The transcripts of a tenant: what it has, exports of them, and their erasure. They are in stores, which only edges reach.

use crate::error::{Conflict, Invalid, Result};
use crate::resources::require;
use crate::{Cluster, Error, Plan, explain, store_call, stores, tenant};
use client::operator::processes::Process;
use futures_util::future::join_all;
use schemars::JsonSchema;
use serde::Serialize;
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;
use types::admin::store_call::StoreCall;
use types::admin::transcripts::{
    EXPORTS_PATH, Export, ExportState, NewExport, TRANSCRIPTS_PATH, TenantTranscripts,
};
use types::intent::{ErasureScope, ExportName, Person, ResourceId, Tenant};
use types::{NodeKey, RegionName, TenantName};

/// An export that an edge has begun.
#[derive(Debug, Clone, Serialize, JsonSchema)]
pub struct BegunExport {
    pub name: ExportName,
    /// The edges that may still have the tenant's latest chats in memory. The export lacks those.
    pub unflushed_edges: Vec<NodeKey>,
}

/// Reads an export in parts.
pub struct ExportReader {
    edge: Process,
    name: ExportName,
    offset: u64,
}

/// One edge of each region tells what is in its own, since a region may have a directory for a store.
pub async fn list(cluster: &Cluster, tenant: &TenantName) -> Result<TenantTranscripts> {
    let regions = tenant::get(cluster, tenant).await?.regions;
    let edges = cluster.edges().await;
    let allowed = edges.iter().filter(|it| regions.as_ref().is_none_or(|all| all.contains(&it.host.region)));
    let chosen = BTreeMap::from_iter(allowed.map(|edge| (&edge.host.region, &edge.host)));
    let path = format!("{TRANSCRIPTS_PATH}/{tenant}");
    let is_chosen = |edge: &NodeKey| chosen.get(&edge.region) == Some(&edge);
    let mut all = TenantTranscripts::default();
    for (edge, page) in explain::ask_some_edges(cluster, &path, is_chosen, Duration::MAX).await {
        let Some(TenantTranscripts { stores, exports, problems }) = explain::page(&page) else {
            all.problems.push(format!("edge {edge} has sent no list"));
            continue;
        };
        all.stores.extend(stores);
        all.exports.extend(exports);
        all.problems.extend(problems.iter().map(|problem| format!("edge {edge}: {problem}")));
    }
    if chosen.is_empty() {
        all.problems.push("no edge of the tenant's regions reaches a voter".to_owned());
    }
    all.exports.sort_by_key(|export| Reverse(export.name.id.clone()));
    Ok(all)
}

/// Has all edges write the transcripts that they hold, and one of them begin the export.
pub async fn begin_export(cluster: &Cluster, wanted: &NewExport) -> Result<BegunExport> {
    let NewExport { tenant, from_unix_ms: from, to_unix_ms: to, .. } = wanted;
    if from.zip(*to).is_some_and(|(from, to)| from >= to) {
        return Err(Invalid::Request("the start must be before the end".to_owned()).into());
    }
    let row = tenant::get(cluster, tenant).await?;
    if row.transcripts.is_none() {
        let how = format!("`rhumb tenant set {tenant} --keep-transcripts 7d` switches them on");
        return Err(Conflict::State(format!("tenant/{tenant} keeps no transcripts; {how}")).into());
    }
    if let Some(region) =
        wanted.region.as_ref().filter(|it| row.regions.as_ref().is_some_and(|all| !all.contains(it)))
    {
        return Err(Invalid::Request(format!("{region} is not among the regions of tenant/{tenant}")).into());
    }
    let flush = StoreCall::Flush(tenant.clone());
    let edges = cluster.edges().await;
    let flushed = join_all(edges.iter().map(|edge| store_call::json::<bool>(edge, &flush))).await;
    let mut unflushed_edges = Vec::new();
    for (edge, flushed) in edges.iter().zip(flushed) {
        match flushed {
            Ok(true) => {}
            Err(denied @ Error::PermissionDenied(_)) => return Err(denied),
            Ok(false) | Err(_) => unflushed_edges.push(edge.host.clone()),
        }
    }
    let region = match &wanted.region {
        Some(region) => region.clone(),
        None => fullest_region(cluster, tenant).await?,
    };
    let edge = store_call::edge_in(cluster, &region).await?;
    Ok(BegunExport {
        name: store_call::json(&edge, &StoreCall::Export(wanted.clone())).await?,
        unflushed_edges,
    })
}

async fn fullest_region(cluster: &Cluster, tenant: &TenantName) -> Result<RegionName> {
    let TenantTranscripts { stores, problems, .. } = list(cluster, tenant).await?;
    match (stores.into_iter().max_by_key(|store| store.bytes), problems.into_iter().next()) {
        (Some(fullest), _) => Ok(fullest.region),
        (None, Some(problem)) => Err(Error::unavailable(problem)),
        (None, None) => Err(Conflict::State(format!(
            "no store has transcripts of tenant/{tenant}; rhumb_edge_transcripts_total counts those that edges have dropped"
        ))
        .into()),
    }
}

/// Only the edge that has begun an export knows that it runs, or why it has failed.
pub async fn export_state(cluster: &Cluster, name: &ExportName) -> Result<ExportState> {
    let path = format!("{EXPORTS_PATH}/{}/{}", name.owner, name.id);
    let pages = explain::ask_edges(cluster, &path, Some(&name.id.region)).await;
    match pages.iter().find_map(|(_, page)| explain::page(page)) {
        Some(state @ (ExportState::Running | ExportState::Failed(_))) => Ok(state),
        Some(ExportState::Done(_)) | None => Ok(ExportState::Done(export(cluster, name).await?.into())),
    }
}

pub async fn export(cluster: &Cluster, name: &ExportName) -> Result<Export> {
    let edge = store_call::edge_in(cluster, &name.id.region).await?;
    store_call::json(&edge, &StoreCall::ShowExport(name.clone())).await
}

pub async fn remove_export(cluster: &Cluster, name: &ExportName) -> Result<()> {
    let edge = store_call::edge_in(cluster, &name.id.region).await?;
    store_call::bytes(&edge, &StoreCall::RemoveExport(name.clone())).await.map(drop)
}

/// The order to erase all transcripts that a tenant has until now, or those of one person.
pub async fn plan_erase(cluster: &Cluster, name: &TenantName, person: Option<Person>) -> Result<Plan> {
    let known = tenant::read_one(cluster, name).await?;
    let tenant = require::<Tenant>(&known, &ResourceId::Tenant(name.clone()))?;
    Ok(stores::order(
        &known,
        tenant,
        person.map_or(ErasureScope::Transcripts, ErasureScope::Person),
        Vec::new(),
    ))
}

impl ExportReader {
    pub async fn new(cluster: &Cluster, name: &ExportName) -> Result<Self> {
        Ok(Self { edge: store_call::edge_in(cluster, &name.id.region).await?, name: name.clone(), offset: 0 })
    }

    /// `None` at its end.
    pub async fn next(&mut self) -> Result<Option<Vec<u8>>> {
        let call = StoreCall::ReadExport { name: self.name.clone(), offset: self.offset };
        let part = store_call::bytes(&self.edge, &call).await?;
        self.offset += part.len() as u64;
        Ok((!part.is_empty()).then_some(part))
    }
}
