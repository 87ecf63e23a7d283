//! `rhumb leave`: takes this host out of its cluster, and deletes its files.

use super::layout::Layout;
use super::units;
use crate::commands::confirm::confirm;
use anyhow::Context;
use clap::Args;
use client::{Dialer, Operator, VoterList};
use identity::{Identity, Live, Role};
use std::io::ErrorKind;
use terminal::say;

#[derive(Debug, Args)]
pub struct Leave {
    /// Do not tell the cluster: for a copy of another host, and for a host that was removed
    #[arg(long)]
    local: bool,
    /// Do not ask for confirmation
    #[arg(long)]
    yes: bool,
    #[command(flatten)]
    layout: Layout,
}

impl Leave {
    #[tokio::main(flavor = "current_thread")]
    pub async fn run(self) -> anyhow::Result<()> {
        let (layout, roles) = (&self.layout, self.layout.roles());
        layout.require_rights()?;
        let member = match (self.local, roles.last()) {
            (true, _) => None,
            (false, None) => {
                anyhow::bail!("this host is not set up: {} has no configuration", layout.etc().display())
            }
            (false, Some(role)) => Some(layout.configured(*role)?),
        };
        if let Some(member) = member.as_ref().filter(|_| roles.contains(&Role::ControlPlane)) {
            anyhow::bail!(
                "this host has a voter; run `rhumb host remove {}` as an admin, then `rhumb leave --local` here",
                member.host
            );
        }
        let removes = member
            .as_ref()
            .map(|member| format!("Take {} out of its cluster? ", member.host))
            .unwrap_or_default();
        let keys =
            if layout.authority().exists() { ", with the data of its voter and the CA's key" } else { "" };
        if !confirm(&format!("{removes}Stop all roles and delete their files{keys}?"), self.yes)? {
            return Ok(());
        }
        // First, so that requests finish and their usage reaches the ledger.
        units::stop(layout, &roles)?;
        if let Some(member) = member {
            let dialer = Dialer::new(Live::new(Identity::load(&member.identity)?)).through(member.dial_map);
            let left = Operator::new(dialer, VoterList::open(member.voters, &member.data)).leave().await;
            left.map_err(operator::Error::from).context(
                "the roles are stopped, but the host has not left; if `rhumb host list` no longer has it, add --local",
            )?;
            say!("{} has left its cluster", member.host);
        }
        let files =
            Role::OF_HOSTS.map(|role| layout.config(role)).into_iter().chain([layout.clients_authority()]);
        let dirs = Role::OF_HOSTS.map(|role| layout.home(role)).into_iter().chain([layout.staging()]);
        for path in files.chain(dirs) {
            match if path.is_dir() { std::fs::remove_dir_all(&path) } else { std::fs::remove_file(&path) } {
                // The home of a role may be a disk of its own, which is empty now.
                Err(error) if ![ErrorKind::NotFound, ErrorKind::ResourceBusy].contains(&error.kind()) => {
                    return Err(error).with_context(|| format!("cannot delete {}", path.display()));
                }
                _ => {}
            }
        }
        say!("the files of all roles are deleted");
        Ok(())
    }
}
