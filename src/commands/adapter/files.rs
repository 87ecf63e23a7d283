//! Copies the files of adapters into the stores of regions, and moves and deletes them there.

use crate::commands::model::files::describe;
use crate::commands::{ClusterOptions, change};
use anyhow::{Context, ensure};
use models::Settings;
use operator::adapter::{self, Row};
use operator::places::{LISTED_MAX, Stranded};
use operator::resources::find;
use operator::{Cluster, Resources, cluster_version};
use outbound::{Destination, store};
use std::collections::BTreeMap;
use std::path::Path;
use terminal::say;
use types::destination::StoreUrl;
use types::intent::{Adapter, ModelFile, ResourceId, Version};
use types::{ClusterVersion, ModelName, RegionName, TenantName};
use weights::listing::Listing;

/// Chooses the store for the files of this version, and writes that into it.
pub(super) async fn place(
    at: &ClusterOptions,
    cluster: &Cluster,
    known: &Resources,
    version: &mut Version,
) -> anyhow::Result<StoreUrl> {
    let lora = version.adapter.as_ref().context("it is no adapter")?;
    let url = adapter::place_in_store(cluster, known, (lora, version.version), |region| {
        store_of_sandbox(at, region)
    })
    .await?;
    (version.source, version.origin) = match url.destination {
        Destination::Directory(_) => (url.to_string(), None),
        Destination::Bucket { .. } => (String::new(), Some(url.to_string())),
    };
    Ok(url)
}

pub(super) async fn upload(directory: &Path, url: &StoreUrl) -> anyhow::Result<()> {
    let failed = || format!("cannot copy the adapter to {url}");
    let connected = create(url).with_context(failed)?;
    for name in NAMES {
        store::upload(&connected, name, &directory.join(name)).await.with_context(failed)?;
    }
    Ok(())
}

pub(super) async fn delete(url: &StoreUrl) -> anyhow::Result<()> {
    let connected = store::create_at(url)?;
    for name in NAMES {
        store::delete(&connected, name).await?;
    }
    Ok(())
}

/// Moves the files that are in a region which their tenant has lost. Returns the names of those adapters.
pub async fn move_stranded(
    at: &ClusterOptions,
    cluster: &Cluster,
    tenant: Option<&TenantName>,
) -> anyhow::Result<Vec<ModelName>> {
    let mut rows = adapter::list(cluster).await?;
    rows.retain(|row| tenant.is_none_or(|it| *it == row.adapter.tenant));
    let stranded = adapter::stranded_now(cluster, &rows).await?;
    let known = cluster.read(adapter::KINDS).await?;
    let mut moved = Vec::new();
    for row in rows.iter().filter(|row| stranded.iter().any(|it| it.name == row.name)) {
        match move_one(at, cluster, &known, row).await {
            Ok(()) => moved.push(row.name.clone()),
            Err(error) => say!("warning: cannot move the files of {}: {error:#}", row.name),
        }
    }
    ensure!(
        moved.len() == stranded.len(),
        "some adapters were not moved; `rhumb model adapter move` tries again"
    );
    Ok(moved)
}

/// The same after a change, which has succeeded also for an operator who may not write to stores.
pub async fn move_after_change(at: &ClusterOptions, cluster: &Cluster, stranded: &Stranded) {
    let Some(first) = stranded.adapters.first() else { return };
    // A full list may lack further tenants.
    let is_only_tenant =
        stranded.adapters.len() < LISTED_MAX && stranded.adapters.iter().all(|it| it.tenant == first.tenant);
    if let Err(error) = move_stranded(at, cluster, is_only_tenant.then_some(&first.tenant)).await {
        say!("warning: {error:#}");
    }
}

/// The old files go last, so an interruption loses nothing.
async fn move_one(
    at: &ClusterOptions,
    cluster: &Cluster,
    known: &Resources,
    row: &Row,
) -> anyhow::Result<()> {
    let old = row.in_store().context("they are in no store")?;
    let mut version =
        find::<Version>(known, &ResourceId::Version(row.version)).context("it was removed")?.clone();
    let new = place(at, cluster, known, &mut version).await?;
    let listing = list(&old, &version.files)?;
    if [&old, &new].iter().any(|it| matches!(it.destination, Destination::Directory(_))) {
        cluster_version::current(cluster).await?.require(ClusterVersion::MOVES_ADAPTERS)?;
    }
    let plan = adapter::plan_add(known, version);
    cluster.check(&plan).await?;
    let copy = tempfile::tempdir()?;
    let found = describe(&listing, &NAMES.map(str::to_owned), Some(copy.path())).await?;
    ensure!(row.adapter.digest(&found) == row.version, "those in {old} have changed");
    let directory = listing.directory().unwrap_or(copy.path());
    let is_shared = is_same_place(&old, &new, directory, &found[Adapter::CONFIG]).await?;
    if !is_shared {
        upload(directory, &new).await?;
    }
    change::approved(|| cluster.commit(&plan)).await.with_context(|| format!("a copy is left in {new}"))?;
    if !is_shared {
        delete(&old)
            .await
            .with_context(|| format!("it now uses {new}; delete the copy in {old} yourself"))?;
    }
    say!("moved the files of {} to {new}", row.name);
    Ok(())
}

fn list(url: &StoreUrl, files: &BTreeMap<String, ModelFile>) -> anyhow::Result<Listing> {
    Ok(match &url.destination {
        Destination::Directory(directory) => {
            Listing::local(directory, Settings::from_environment().digests())?
        }
        Destination::Bucket { .. } => Listing::known(url.to_string().parse()?, files)?,
    })
}

/// Two regions may reach one store by different mounts or names, and the only copy must not be deleted then. So this writes
/// the `config` from `directory` to the new place under another name, and looks for it in the old one.
async fn is_same_place(
    old: &StoreUrl,
    new: &StoreUrl,
    directory: &Path,
    config: &ModelFile,
) -> anyhow::Result<bool> {
    let connected = create(new)?;
    store::upload(&connected, PROBE, &directory.join(Adapter::CONFIG))
        .await
        .with_context(|| format!("cannot write to {new}"))?;
    let listing = list(old, &[(PROBE.to_owned(), *config)].into())?;
    let is_found = describe(&listing, &[PROBE.to_owned()], None).await.is_ok();
    store::delete(&connected, PROBE).await?;
    Ok(is_found)
}

fn create(url: &StoreUrl) -> anyhow::Result<store::Connected> {
    // The agents of a shared directory may run as other users.
    if let Destination::Directory(directory) = &url.destination {
        std::fs::create_dir_all(directory)?;
    }
    Ok(store::create_at(url)?)
}

fn store_of_sandbox(at: &ClusterOptions, region: &RegionName) -> Option<StoreUrl> {
    let paths = at.context.named().is_none().then(|| at.context.sandbox().ok())??;
    let directory = std::path::absolute(paths.stores().join(region.as_str())).ok()?;
    sandbox::kept_layout(&paths)
        .is_ok()
        .then_some(StoreUrl { destination: Destination::Directory(directory), location: None })
}

const NAMES: [&str; 2] = [Adapter::WEIGHTS, Adapter::CONFIG];
const PROBE: &str = "probe";
