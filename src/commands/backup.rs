//! `rhumb cluster backup`: an encrypted backup of the control plane.

use crate::commands::ClusterOptions;
use clap::Args;
use std::path::PathBuf;

#[derive(Debug, Args)]
pub struct Backup {
    /// The backup to write: a file, or BUCKET/PREFIX/NAME in s3://, gs:// or az://. It appears once it is complete and was read back
    #[arg(long, value_name = "FILE|URL")]
    to: String,
    /// Public key that the backup is encrypted for, from `age-keygen`; can be repeated
    #[arg(long = "recipient", value_name = "KEY", required_unless_present = "passphrase_file")]
    recipients: Vec<String>,
    /// File with a passphrase to encrypt with, instead of keys
    #[arg(long, value_name = "FILE", conflicts_with = "recipients")]
    passphrase_file: Option<PathBuf>,
    #[command(flatten)]
    at: ClusterOptions,
}

#[cfg(not(feature = "backup"))]
impl Backup {
    pub fn run(self) -> anyhow::Result<()> {
        anyhow::bail!("this build cannot take backups; build rhumb with `--features backup`")
    }
}

#[cfg(feature = "backup")]
mod make {
    use super::Backup;
    use crate::commands::context;
    use client::Operator;
    use control_plane::backup::seal::Seal;
    use control_plane::backup::store::{Place, Store};
    use serde::Serialize;
    use std::io;
    use terminal::failure::WrongUsage;

    /// What `--json` prints.
    #[derive(Debug, Serialize)]
    struct Made {
        backup: String,
        cluster: String,
        incarnation: u64,
        revision: u64,
    }

    impl Backup {
        pub fn run(self) -> anyhow::Result<()> {
            let place: Place = self.to.parse().map_err(|error| WrongUsage(format!("--to: {error}")))?;
            let seal = match &self.passphrase_file {
                Some(file) => Seal::by_passphrase_in(file)?,
                None => Seal::for_keys(&self.recipients)
                    .map_err(|error| WrongUsage(format!("--recipient: {error}")))?,
            };
            let (dialer, voters) = context::dial(&self.at.context.file()?)?;
            let runtime =
                tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build()?;
            let store = Store::create(&place.within, runtime.handle().clone())?;
            let operator = Operator::new(dialer, voters);
            let mut parts = runtime.block_on(operator.backup()).map_err(operator::Error::from)?;
            let saved = store.save(&place.name, &seal, |to| {
                while let Some(part) = runtime.block_on(parts.message()).map_err(io::Error::other)? {
                    to.write_all(&part.bytes)?;
                }
                Ok(())
            })?;
            let made = Made {
                backup: place.to_string(),
                cluster: saved.cluster,
                incarnation: saved.position.incarnation.0,
                revision: saved.position.revision.0,
            };
            self.at.output.print(&made, || {
                let Made { backup, cluster, revision, .. } = &made;
                format!("{backup}: backup of {cluster} at revision {revision}, read back and complete\n")
            })
        }
    }
}
