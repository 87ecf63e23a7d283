//! `rhumb model adapter`: the LoRA adapters of tenants.

pub mod files;

use crate::commands::ClusterOptions;
use crate::commands::change::{self, Confirmed};
use crate::commands::job;
use crate::commands::model::files::{Place, describe, url};
use crate::commands::show::Columns;
use anyhow::{Context, bail, ensure};
use clap::{Args, Subcommand};
use models::Settings;
use operator::adapter::{self, NewAdapter, Row};
use operator::{Cluster, Resources, gpu_job, model};
use serde::Serialize;
use std::collections::BTreeMap;
use std::fs::File;
use std::io::Read;
use std::path::{Path, PathBuf};
use tempfile::TempDir;
use terminal::say;
use terminal::table::printable;
use types::admin::adapters::AdapterState;
use types::destination::StoreUrl;
use types::intent::Adapter as Lora;
use types::intent::{ModelFile, ResourceId, Version};
use types::{ModelName, TenantName, VersionName};
use weights::listing::Listing;

#[derive(Debug, Subcommand)]
pub enum Adapter {
    /// Add a LoRA adapter for one tenant, and print the name of its model
    ///
    /// The replicas of its base load it on demand. They need vLLM or SGLang with --enable-lora, under region agents.
    Add(Box<Add>),
    /// List adapters, with their state
    List {
        /// Only those of this tenant
        #[arg(long, value_name = "NAME")]
        tenant: Option<TenantName>,
        /// Only those of this base model
        #[arg(long, value_name = "MODEL")]
        base: Option<ModelName>,
        #[command(flatten)]
        at: ClusterOptions,
    },
    /// Show an adapter, with its state
    Show {
        /// Name of its model, such as ft:qwen:acme:otter:7c1e40b2
        name: ModelName,
        #[command(flatten)]
        at: ClusterOptions,
    },
    /// Move the files of adapters out of the stores of regions that their tenants have lost
    Move {
        /// Only those of this tenant
        #[arg(long, value_name = "NAME")]
        tenant: Option<TenantName>,
        #[command(flatten)]
        at: ClusterOptions,
    },
    /// Remove an adapter, and its files if they were copied to a store
    Remove {
        /// Name of its model, such as ft:qwen:acme:otter:7c1e40b2
        name: ModelName,
        /// Do not ask for confirmation
        #[arg(long)]
        yes: bool,
        #[command(flatten)]
        at: ClusterOptions,
    },
}

#[derive(Debug, Args)]
pub struct Add {
    /// A short name, which becomes a part of the model's
    name: VersionName,
    /// A directory, job://NAME for the result of a job, OWNER/NAME on Hugging Face, or a URL with s3://, gs:// or az://
    source: PathBuf,
    /// The model that it was trained on
    #[arg(long, value_name = "MODEL")]
    base: ModelName,
    /// The tenant that may use it
    #[arg(long, value_name = "NAME")]
    tenant: TenantName,
    /// Nodes read the directory under the same path; otherwise it is copied to the store of one of the tenant's regions
    #[arg(long)]
    in_place: bool,
    /// Accept it although its configuration names other weights than those of the base
    #[arg(long)]
    trust_base: bool,
    #[command(flatten)]
    at: ClusterOptions,
}

#[derive(Serialize)]
struct Listed {
    #[serde(flatten)]
    row: Row,
    /// Null if no edge tells.
    state: Option<AdapterState>,
    detail: String,
}

impl Adapter {
    pub async fn run(self) -> anyhow::Result<()> {
        match self {
            Self::Add(add) => add.run().await,
            Self::List { tenant, base, at } => {
                let is_chosen = |Row { adapter, .. }: &Row| {
                    tenant.as_ref().is_none_or(|it| *it == adapter.tenant)
                        && base.as_ref().is_none_or(|it| *it == adapter.base)
                };
                COLUMNS.list(&list(&at, is_chosen).await?, &at)
            }
            Self::Show { name, at } => {
                COLUMNS.show(&name, list(&at, |row| row.name == name).await?.first(), &at)
            }
            Self::Move { tenant, at } => {
                let moved = files::move_stranded(&at, &at.connect().await?, tenant.as_ref()).await?;
                if moved.is_empty() {
                    say!("nothing to do: no store has files that must move");
                }
                at.output.print(&moved, String::new)
            }
            Self::Remove { name, yes, at } => remove(name, yes, &at).await,
        }
    }
}

impl Add {
    async fn run(mut self) -> anyhow::Result<()> {
        let cluster = self.at.connect().await?;
        let known = cluster.read(adapter::KINDS).await?;
        let result = self.fetch_result(&cluster, &known).await?;
        let place = Place::parse(result.as_ref().map_or(&self.source, TempDir::path))?;
        let shown = if result.is_some() { self.source.display().to_string() } else { place.to_string() };
        let context = format!("cannot use the adapter {shown}");
        let (listing, config, files) = read(place).await.context(context.clone())?;
        let (name, base, tenant) = (self.name.clone(), self.base.clone(), self.tenant.clone());
        let new = NewAdapter { name, base, tenant, trusts_base: self.trust_base };
        let mut version =
            new.version(&known, &config, files).map_err(operator::Error::from).context(context)?;
        let copy = self.locate(&cluster, &known, &listing, &mut version).await?;
        let (name, plan) = (version.model.clone(), adapter::plan_add(&known, version));
        if let Some((directory, url)) = copy {
            // Voters know whether the base can serve it.
            cluster.check(&plan).await?;
            files::upload(directory, &url).await?;
        }
        let revision = change::approved(|| cluster.commit(&plan)).await?;
        match revision {
            Some(revision) => say!("added {name} at revision {revision}"),
            None => say!("nothing to do: {name} exists"),
        }
        let unconfirmed_edges = change::unconfirmed(&cluster, &plan, revision).await;
        let added = Confirmed { change: adapter::get(&cluster, &name).await?, unconfirmed_edges };
        self.at.output.print(&added, || format!("{name}\n"))
    }

    /// Copies the result of a job to a temporary directory, if the source names one.
    async fn fetch_result(
        &mut self,
        cluster: &Cluster,
        known: &Resources,
    ) -> anyhow::Result<Option<TempDir>> {
        let Some(name) = self.source.to_str().and_then(|it| it.strip_prefix("job://")) else {
            return Ok(None);
        };
        ensure!(!self.in_place, "--in-place is for a directory, not for the result of a job");
        let row = gpu_job::get(cluster, &name.parse()?).await?;
        if let Some(owner) = row.job.owner.as_ref().filter(|owner| owner.tenant != self.tenant) {
            bail!(
                "job/{name} is of tenant {}, so its result is not for tenant {}",
                owner.tenant,
                self.tenant
            );
        }
        // Its configuration names a path on the node that has trained it.
        self.trust_base |= row
            .job
            .base
            .as_ref()
            .is_some_and(|it| it.version == operator::version::current(known, &self.base));
        let directory = tempfile::tempdir()?;
        job::files::fetch(cluster, &row, false, directory.path()).await?;
        Ok(Some(directory))
    }

    /// Says where the files of a new version are. Returns what has to be copied for that.
    async fn locate<'a>(
        &self,
        cluster: &Cluster,
        known: &Resources,
        listing: &'a Listing,
        version: &mut Version,
    ) -> anyhow::Result<Option<(&'a Path, StoreUrl)>> {
        let is_new = version.origin.is_none() && version.source.is_empty();
        match (listing.directory(), version.adapter.as_ref().filter(|_| is_new)) {
            (_, None) => {}
            (None, _) => version.origin = Some(listing.origin.to_string()),
            (Some(directory), _) if self.in_place => version.source = url(directory)?,
            (Some(directory), Some(_)) => {
                let url = files::place(&self.at, cluster, known, version).await?;
                return Ok(Some((directory, url)));
            }
        }
        Ok(None)
    }
}

/// Returns the content of its configuration too.
async fn read(place: Place) -> anyhow::Result<(Listing, Vec<u8>, BTreeMap<String, ModelFile>)> {
    let (listing, copy) = (place.list(&Settings::from_environment()).await?, tempfile::tempdir()?);
    adapter::check_names(&listing.names).map_err(operator::Error::from)?;
    let mut files = describe(&listing, &[Lora::CONFIG.to_owned()], Some(copy.path())).await?;
    let directory = listing.directory().unwrap_or(copy.path());
    let mut config = Vec::new();
    File::open(directory.join(Lora::CONFIG))
        .and_then(|file| file.take(CONFIG_BYTES_MAX).read_to_end(&mut config))
        .with_context(|| format!("cannot read its {}", Lora::CONFIG))?;
    let weights = [Lora::WEIGHTS.to_owned()];
    files.extend(describe(&listing, &weights, None).await?);
    if files[Lora::WEIGHTS].bytes <= DOWNLOADED_BYTES_MAX || listing.directory().is_some() {
        if listing.directory().is_none() {
            describe(&listing, &weights, Some(copy.path())).await?;
        }
        weights::lora::check(directory).await?;
    }
    Ok((listing, config, files))
}

async fn remove(name: ModelName, yes: bool, at: &ClusterOptions) -> anyhow::Result<()> {
    let (cluster, id) = (at.connect().await?, ResourceId::Model(name.clone()));
    let row = match adapter::get(&cluster, &name).await {
        Err(gone @ operator::Error::NotFound(_)) => {
            return change::removed_before(at, &cluster, gone, id).await;
        }
        row => row?,
    };
    change::remove_unless_gone(at, &cluster, model::plan_remove(&cluster, &name).await, id, yes).await?;
    // The operator may have declined.
    let is_gone = matches!(adapter::get(&cluster, &name).await, Err(operator::Error::NotFound(_)));
    let Some(url) = row.in_store().filter(|_| is_gone) else { return Ok(()) };
    files::delete(&url)
        .await
        .with_context(|| format!("the adapter is removed, but its files are still in {url}"))
}

async fn list(at: &ClusterOptions, is_chosen: impl Fn(&Row) -> bool) -> anyhow::Result<Vec<Listed>> {
    let cluster = at.connect().await?;
    let mut rows = adapter::list(&cluster).await?;
    rows.retain(is_chosen);
    match adapter::stranded_now(&cluster, &rows).await {
        Ok(stranded) => stranded.iter().for_each(|it| say!("warning: {}", it.warning())),
        // A tenant's own token may not read regions.
        Err(operator::Error::PermissionDenied(_)) => {}
        Err(why) => {
            say!("note: cannot tell whether their files are in their tenants' regions: {why}");
        }
    }
    let mut states = adapter::states::read(&cluster).await;
    Ok(Vec::from_iter(rows.into_iter().map(|row| {
        let status = states.as_mut().map(|all| all.remove(&row.name).unwrap_or_default());
        Listed { row, state: status.as_ref().map(|it| it.state), detail: status.unwrap_or_default().detail }
    })))
}

const COLUMNS: Columns<Listed, 7> = Columns {
    noun: "model adapter",
    head: ["ADAPTER", "BASE", "TENANT", "RANK", "FILES", "STATE", "DETAIL"],
    cells,
};

fn cells(Listed { row, state, detail }: &Listed) -> [String; 7] {
    let Row { name, adapter: Lora { base, tenant, rank }, location, .. } = row;
    let state = state.map_or("unknown", AdapterState::as_str).to_owned();
    [
        name.to_string(),
        base.to_string(),
        tenant.to_string(),
        rank.to_string(),
        printable(location),
        state,
        printable(detail),
    ]
}

/// No configuration is longer.
const CONFIG_BYTES_MAX: u64 = 1 << 20;
/// Larger remote weights are checked only by agents. The directory for temporary files is often in memory.
const DOWNLOADED_BYTES_MAX: u64 = 256 << 20;
