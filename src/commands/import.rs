//! `rhumb import`: turns the configuration of another gateway into a file for `rhumb apply`.

use clap::Subcommand;
use disk::files;
use std::collections::BTreeMap;
use std::path::PathBuf;
use terminal::options::Output;
use terminal::say;
use types::{RegionName, TenantName, ZoneName};

#[derive(Debug, Subcommand)]
pub enum Import {
    /// Print the models, fallbacks, limits and prices of a LiteLLM proxy as a file for `rhumb apply`
    ///
    /// Lists on standard error what it could not carry over. Keys become names of variables. It needs no cluster, and
    /// changes nothing.
    Litellm {
        /// LiteLLM's config.yaml; - reads standard input
        file: PathBuf,
        /// Region of the servers
        #[arg(long, default_value = "us-east")]
        region: RegionName,
        /// Zone of the servers
        #[arg(long, default_value = "a")]
        zone: ZoneName,
        /// Tenant that gets the limits, aliases and fallbacks
        #[arg(long, default_value = "litellm")]
        tenant: TenantName,
        #[command(flatten)]
        output: Output,
    },
}

impl Import {
    pub fn run(self) -> anyhow::Result<()> {
        let Self::Litellm { file, region, zone, tenant, output } = self;
        let options = litellm::Options { region, zone, tenant, environment: environment() };
        let imported = litellm::import(&file, |path| files::read_text(path, FILE_BYTES_MAX), &options)?;
        output.print(&imported, || imported.file.clone())?;
        say!("{}", imported.report().trim_end());
        Ok(())
    }
}

/// The variables that are valid UTF-8. `std::env::vars` would panic at any other.
fn environment() -> BTreeMap<String, String> {
    std::env::vars_os()
        .filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?)))
        .collect()
}

/// Limit for each file. A configuration with 10,000 deployments has half of it.
const FILE_BYTES_MAX: u64 = 4 << 20;
