//! The directories of jobs on idle GPUs. Agents fill them. An edge makes and erases them, so that a tenant's job is in the
//! index like all else that it has.

use crate::Edge;
use crate::features::batches::retention;
use crate::features::batches::stores::items::unless_damaged;
use crate::features::batches::stores::store::{Store, Unavailable};
use crate::features::transcripts::stock;
use batch::names::{Item, Kind, Marker, PERSONS};
use bytes::Bytes;
use std::collections::BTreeSet;
use std::sync::Arc;
use types::admin::store_call::JobFiles;
use types::intent::{ExportName, Person};
use types::manifest::{JOB_HEAD, JOB_LOGS, STORE_PROBE, job_directory};
use types::{JobName, RegionName, TenantName, UnixMs};

pub(crate) async fn begin(
    edge: &Edge,
    name: JobName,
    region: &RegionName,
    tenant: Option<&TenantName>,
    export: Option<&ExportName>,
) -> Result<JobFiles, Unavailable> {
    // In this order, so that an erasure either covers the job or hides its export.
    let revision = edge.stores.revision();
    let store = edge
        .stores
        .current(region)?
        .ok_or_else(|| Unavailable::new(format!("the cluster has no region {region}")))?;
    let owner = |name| {
        edge.tenants.owner_named(name).ok_or_else(|| Unavailable::new(format!("there is no tenant {name}")))
    };
    let home = store.for_kind(Kind::GpuJob);
    let files = JobFiles {
        name,
        id: retention::new_id(edge, region),
        owner: tenant.map(owner).transpose()?,
        store: home.full_url(),
    };
    let persons = match export {
        Some(export) => Some(persons_of(edge, &store, export).await?),
        None => None,
    };
    if let Some(item) = item_of(&files) {
        let marker = Marker::new(item, UnixMs(u64::MAX), revision);
        if !retention::standing(edge, &marker.item.owner, region).allows(&marker, edge.clock.wall()) {
            return Err(Unavailable::new(format!(
                "{region} is not among the regions of tenant {}",
                marker.item.owner.tenant
            )));
        }
        store.mark(&marker.item, marker.until, revision).await?;
    }
    if let Some(persons) = persons {
        home.put(&name_in(&files, PERSONS), persons).await?;
    }
    home.create(STORE_PROBE, Bytes::new()).await?;
    home.put(&name_in(&files, JOB_HEAD), files.name.to_string()).await?;
    if let Some(export) = export {
        // An erasure that has come meanwhile may have missed the list of persons.
        if let Err(gone) = stock::find_export(edge, export).await {
            return erase(edge, &files).await.and(Err(gone));
        }
    }
    Ok(files)
}

async fn persons_of(edge: &Edge, store: &Store, export: &ExportName) -> Result<Bytes, Unavailable> {
    let found = stock::find_export(edge, export).await?;
    if found.store.full_url() != store.full_url() {
        return Err(Unavailable::new(format!(
            "{export} is not in the current store of {}; export again",
            store.region
        )));
    }
    let persons = store.for_kind(Kind::Export).get(&found.marker.item.name(PERSONS)).await?;
    persons.ok_or_else(|| Unavailable::new(format!("{export} is being erased")))
}

/// The store of a job whose files may be used.
pub(crate) async fn open(edge: &Edge, files: &JobFiles) -> Result<Arc<Store>, Unavailable> {
    let gone = || {
        Unavailable::new(format!(
            "the files of job/{} were erased, or its tenant is gone or has lost their region",
            files.name
        ))
    };
    let store = store_of(edge, files).ok_or_else(gone)?;
    store.for_kind(Kind::GpuJob).size(&name_in(files, JOB_HEAD)).await?.ok_or_else(gone)?;
    if let Some(item) = item_of(files) {
        let marker = store.markers_of(&item).await?.pop().ok_or_else(gone)?;
        let is_allowed =
            retention::standing(edge, &item.owner, &store.region).allows(&marker, edge.clock.wall());
        if !is_allowed || is_of_erased_chats(edge, &store, &marker).await? {
            return Err(gone());
        }
    }
    Ok(store)
}

/// The logs of one attempt, by rank.
pub(crate) async fn read_log(
    edge: &Edge,
    files: &JobFiles,
    attempt: Option<u32>,
) -> Result<Bytes, Unavailable> {
    let store = open(edge, files).await?;
    let home = store.for_kind(Kind::GpuJob);
    let parse = |(name, _): (String, u64)| {
        let (attempt, rank) = name.rsplit('/').next()?.split_once('.')?;
        Some((attempt.parse::<u32>().ok()?, rank.parse::<u16>().ok()?, name))
    };
    let mut logs =
        BTreeSet::from_iter(home.list(&name_in(files, JOB_LOGS)).await?.into_iter().filter_map(parse));
    let wanted = attempt.or(logs.last().map(|(latest, ..)| *latest));
    logs.retain(|(attempt, ..)| Some(*attempt) == wanted);
    let mut text = Vec::new();
    for (_, rank, name) in &logs {
        let log = home.get(name).await?.unwrap_or_default();
        if logs.len() > 1 {
            text.extend(format!("==> rank {rank} <==\n").bytes());
        }
        text.extend(&log[log.len().saturating_sub(LOG_BYTES_MAX / logs.len())..]);
    }
    Ok(text.into())
}

pub(crate) async fn erase(edge: &Edge, files: &JobFiles) -> Result<(), Unavailable> {
    let Some(store) = store_of(edge, files) else { return Ok(()) };
    let Some(item) = item_of(files) else {
        let home = store.for_kind(Kind::GpuJob);
        home.delete(&name_in(files, JOB_HEAD)).await?;
        return home.delete_all(&job_directory(None, &files.id)).await;
    };
    store.erase(&item).await?;
    for marker in store.markers_of(&item).await? {
        store.delete(&marker.name()).await?;
    }
    store.note_erased(&item.owner);
    Ok(())
}

/// Whether it was trained on chats that a later order erases. If its list of persons is damaged, it may have anybody.
pub(crate) async fn is_of_erased_chats(
    edge: &Edge,
    store: &Store,
    marker: &Marker,
) -> Result<bool, Unavailable> {
    let item = &marker.item;
    let are_all_erased =
        edge.stores.erased_before(&item.owner, Kind::Transcripts, &store.region) > Some(marker.revision);
    let erased = edge.stores.orders().persons_erased_after(&item.owner, marker.revision);
    if !are_all_erased && erased.is_empty() {
        return Ok(false);
    }
    let listed = store.for_kind(item.kind).read::<Vec<Person>>(item, &item.name(PERSONS)).await;
    let is_erased =
        |persons: Vec<Person>| are_all_erased || persons.iter().any(|person| erased.contains(person));
    Ok(unless_damaged(listed)?.is_none_or(|listed| listed.is_some_and(is_erased)))
}

fn store_of(edge: &Edge, files: &JobFiles) -> Option<Arc<Store>> {
    let mut stores = edge.stores.of_region(&files.id.region);
    // A job without a tenant leaves nothing in the main part of a directory, so that may not exist.
    stores.extend(edge.stores.current(&files.id.region).ok().flatten());
    stores.into_iter().find(|store| store.for_kind(Kind::GpuJob).full_url() == files.store)
}

fn item_of(files: &JobFiles) -> Option<Item> {
    Some(Item { owner: files.owner.clone()?, subject: None, kind: Kind::GpuJob, id: files.id.clone() })
}

fn name_in(files: &JobFiles, name: &str) -> String {
    format!("{}/{name}", job_directory(files.owner.as_ref(), &files.id))
}

/// Less than a response to a voter may have.
const LOG_BYTES_MAX: usize = 2 << 20;
