//! `rhumb cluster`: the version that the voters of a cluster use, and the confirmation of a restore.

use crate::commands::ClusterOptions;
use crate::commands::change::approved;
use clap::Subcommand;
use operator::cluster_version::{Raised, confirm_restore, raise};
use terminal::say;

#[derive(Debug, Subcommand)]
pub enum Cluster {
    /// Use what newer releases add, once all voters run one of them
    ///
    /// Until then, each voter can roll back to the previous release. Afterwards that release rejects its data.
    RaiseVersion {
        #[command(flatten)]
        at: ClusterOptions,
    },
    /// Let edges and agents follow this cluster after it was restored from a backup
    ///
    /// Until then they keep the state from before. Check with `rhumb get` that the restored one is what you want.
    ConfirmRestore {
        /// Only say which files and batches it would hide or cancel
        #[arg(long)]
        dry_run: bool,
        #[command(flatten)]
        at: ClusterOptions,
    },
}

impl Cluster {
    pub async fn run(self) -> anyhow::Result<()> {
        match self {
            Self::RaiseVersion { at } => {
                let cluster = at.connect().await?;
                let raised = approved(|| raise(&cluster)).await?;
                at.output.print(&raised, || text(&raised))?;
                // For scripts that wait for it.
                anyhow::ensure!(raised.held_back_by.is_empty(), "not all voters support the newest version");
                Ok(())
            }
            Self::ConfirmRestore { dry_run, at } => {
                let cluster = at.connect().await?;
                let effects = operator::review::effects_of_restore(&cluster).await.unwrap_or_default();
                for effect in &effects {
                    say!("warning: {}", effect.text);
                }
                if dry_run {
                    return at.output.print(&effects, || "dry run: nothing was changed\n".to_owned());
                }
                let restored = approved(|| confirm_restore(&cluster)).await?;
                for it in operator::access::operators(&cluster).await.unwrap_or_default() {
                    say!(
                        "operator/{} is {}, as in the backup; `rhumb access operator remove` ends that",
                        it.name,
                        it.level
                    );
                }
                at.output.print(&restored, || CONFIRMED.to_owned())
            }
        }
    }
}

fn text(raised: &Raised) -> String {
    let Raised { before, now, held_back_by } = raised;
    let mut text = if before < now {
        format!("the cluster uses version {now} now; it was {before}\n")
    } else {
        format!("the cluster uses version {now} already\n")
    };
    if !held_back_by.is_empty() {
        let voters = held_back_by.join(", ");
        text += &format!("a newer release runs on other voters; update {voters} and run this again\n");
    }
    text
}

const CONFIRMED: &str = "edges and agents follow this cluster now\n\
    edges keep what was revoked or restricted after the backup, and log it as a warning: revoke it here too\n\
    files and batches of tenants that the backup lacks are hidden, and `rhumb store list` shows them\n\
    all tokens and API tokens from before the restore are void\n";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn voters_that_hold_back_are_named() {
        let raised = Raised { before: 1, now: 1, held_back_by: vec!["c1".to_owned(), "c2".to_owned()] };
        assert_eq!(
            text(&raised),
            "the cluster uses version 1 already\n\
             a newer release runs on other voters; update c1, c2 and run this again\n"
        );
    }
}
