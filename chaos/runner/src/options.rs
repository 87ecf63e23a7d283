//! The options of `rhumb drill run`.

use crate::results::Results;
use crate::site::Site;
use clap::Args;
use std::path::PathBuf;
use types::{ModelName, RegionName};

#[derive(Debug, Args)]
pub struct Options {
    /// Names of built-in drills, files, `incidents` or `all`
    #[arg(required = true, value_name = "DRILL")]
    pub(crate) drills: Vec<String>,
    /// Use the running sandbox in this directory
    #[arg(long, value_name = "DIR")]
    data: Option<PathBuf>,
    /// Use the real cluster of this context file; RHUMB_CONTEXT and the saved context never count
    #[arg(long, value_name = "FILE", conflicts_with_all = ["data", "sabotage"], requires = "model", help_heading = CLUSTER)]
    pub(crate) context: Option<PathBuf>,
    /// Allow faults in several regions concurrently, or at a majority of voters, if the hosts do
    #[arg(long, requires = "context", help_heading = CLUSTER)]
    pub(crate) wide: bool,
    /// Send the load to this base URL [default: to each edge, at the address of its host]
    #[arg(long, value_name = "URL", requires = "context", help_heading = CLUSTER)]
    pub(crate) url: Option<String>,
    /// PEM file of CAs to trust for the load, besides this host's [default: the cluster's own]
    #[arg(long, value_name = "FILE", requires = "context", help_heading = CLUSTER)]
    pub(crate) cacert: Option<PathBuf>,
    /// Do not ask for confirmation
    #[arg(long, help_heading = CLUSTER)]
    pub(crate) yes: bool,
    /// Regions in place of those that the drill names, in their order
    #[arg(long, value_name = "NAMES", value_delimiter = ',')]
    pub(crate) regions: Vec<RegionName>,
    /// Model to request [default: the sandbox's]
    #[arg(long, value_name = "NAME")]
    pub(crate) model: Option<ModelName>,
    /// Requests per second [default: the drill's]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=1_000))]
    pub(crate) rate: Option<u32>,
    /// For drills with `shuffle`: draw faults for this long [default: each fault once]
    #[arg(long, value_name = "TIME", value_parser = terminal::duration::parse_some)]
    pub(crate) duration: Option<std::time::Duration>,
    /// Repeat the arrivals and choices of an earlier run
    #[arg(long, value_name = "N")]
    pub(crate) seed: Option<u64>,
    /// Run a drill up to this often while it is invalid, with the same seed; one that fails is never repeated
    #[arg(long, value_name = "N", default_value_t = 1, conflicts_with = "context", value_parser = clap::value_parser!(u32).range(1..=10))]
    pub(crate) attempts: u32,
    /// Show what each fault would hit, and change nothing
    #[arg(long, conflicts_with_all = ["json", "html", "junit"])]
    pub(crate) dry_run: bool,
    /// Switch off the safeguard that each drill names, and succeed only if all of them fail; needs a development build
    #[arg(long, hide = true, conflicts_with_all = ["data", "dry_run"])]
    pub(crate) sabotage: bool,
    #[command(flatten)]
    pub(crate) results: Results,
}

impl Options {
    /// `None` for a new sandbox.
    pub(crate) fn site(&self) -> anyhow::Result<Option<Site>> {
        if let Some(context) = self.context.clone() {
            return Ok(Some(Site::Cluster { context }));
        }
        let existing = self.data.as_deref().map(sandbox::existing).transpose()?;
        Ok(existing.map(|paths| Site::Sandbox { data: paths.data().to_owned() }))
    }
}

const CLUSTER: &str = "Cluster";
