//! `rhumb domain dnssec`: signs a domain's zone, and replaces its key.

use crate::commands::change;
use crate::commands::domain::{Ask, Target};
use clap::{Args, Subcommand};
use operator::domain::{self, Described, dnssec};
use operator::moment;
use serde_json::json;
use terminal::say;

#[derive(Debug, Subcommand)]
pub enum Dnssec {
    /// Sign the zone, and print the DS record for its parent
    Enable(Target),
    /// Begin a key rollover: sign with a second key too, and print its DS record
    Roll(Target),
    /// Finish the rollover: remove the old key, once the parent zone has only the new DS record
    Finish(Removal),
    /// Stop signing, once the parent zone has no DS record
    Disable(Removal),
}

#[derive(Debug, Args)]
pub struct Removal {
    #[command(flatten)]
    target: Target,
    /// Remove the key although resolvers may still need it, as after a leak
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    ask: Ask,
}

impl Dnssec {
    pub async fn run(self) -> anyhow::Result<()> {
        let (Target { name, at }, keys, removal) = match self {
            Self::Enable(target) => (target, 1, None),
            Self::Roll(target) => (target, 2, None),
            Self::Finish(Removal { target, force, ask }) => (target, 1, Some((force, ask))),
            Self::Disable(Removal { target, force, ask }) => (target, 0, Some((force, ask))),
        };
        let cluster = at.connect().await?;
        let known = domain::read(&cluster).await?;
        let domain = domain::select(&known, name.as_ref())?;
        let plan = match &removal {
            None if keys == 2 && dnssec::keys(&known, &domain.name).is_empty() => {
                anyhow::bail!(
                    "{} is not signed, so it has no key to replace; run `rhumb domain dnssec enable`",
                    domain.name
                )
            }
            None => dnssec::plan_add(&known, domain, keys)?,
            Some(_) => dnssec::plan_remove(&known, &domain.name, keys),
        };
        if let Some((false, ask)) = removal.as_ref().filter(|_| !plan.is_empty()) {
            let parent = Described::new(&known, domain).check(&ask.options()).await.parent_ds;
            dnssec::check_removal(&known, domain, keys, parent.as_ref(), moment::now())?;
        }
        change::set(&cluster, &plan, format!("DNSSEC of {}", domain.name)).await?;

        let known = domain::read(&cluster).await?;
        let keys = dnssec::keys(&known, &domain.name);
        if let Some((_, newest)) = keys.last().filter(|_| removal.is_none()) {
            let from = moment::shown(dnssec::spread_at(newest));
            match keys.len() {
                1 => say!(
                    "add this record to the parent zone; if the name is in use already, not before {from}:"
                ),
                _ => say!(
                    "not before {from}, replace the parent zone's DS record by this one; wait for the TTL of the old one, then run `rhumb domain dnssec finish`:"
                ),
            }
        }
        let ds = Vec::from_iter(keys.iter().map(|(key, _)| &key.ds));
        let text = || ds.last().map(|ds| format!("{}. IN DS {ds}\n", domain.name)).unwrap_or_default();
        at.output.print(&json!({"domain": domain.name, "ds": ds}), text)
    }
}
