//! `rhumb key`: API keys. The secret is generated here and shown once; the control plane only gets its hash.

use crate::commands::change::{self, Confirmed, Removed};
use crate::commands::limits::{self, RemovedLimits};
use crate::commands::{ClusterOptions, names, pending};
use clap::{Args, Subcommand};
use operator::key::{self, KeyChange, NewKey, Row};
use operator::seed::Seed;
use operator::{Cluster, Error, moment};
use serde::Serialize;
use std::time::Duration;
use terminal::table::table;
use terminal::{duration, say, stdout};
use types::id::BadId;
use types::intent::{Limits, ResourceId};
use types::{KeyId, KeyName, ModelName, TenantName};

#[derive(Debug, Subcommand)]
pub enum Key {
    /// Create a key for a tenant and print it; it cannot be shown again
    ///
    /// The key's limits apply in addition to the tenant's and cannot be higher.
    Create(Box<Create>),
    /// Change a key's name, lifetime, models and limits; options that are not given keep their value
    Set(Box<Set>),
    /// List keys with their creators and last use, without their secrets
    List {
        /// Only keys of this tenant
        #[arg(long, value_name = "NAME")]
        tenant: Option<TenantName>,
        #[command(flatten)]
        at: ClusterOptions,
    },
    /// Revoke a key; connected edges reject it within two seconds, and others are named
    #[command(aliases = ["remove", "delete"])]
    Revoke {
        /// Key ID: the 16 characters after `rk_`
        #[arg(value_parser = parse_id)]
        id: KeyId,
        #[command(flatten)]
        at: ClusterOptions,
    },
}

#[derive(Debug, Args)]
pub struct Create {
    /// Tenant to create the key for
    #[arg(long, value_name = "NAME")]
    tenant: TenantName,
    /// What people call the key
    #[arg(long, value_name = "TEXT", allow_hyphen_values = true)]
    name: Option<KeyName>,
    /// Lifetime, such as 30d [default: unlimited]
    #[arg(long, value_name = "TIME", value_parser = duration::parse_some)]
    expires_in: Option<Duration>,
    /// Models that the key can use, separated by commas [default: all]
    #[arg(long, value_name = "NAMES", value_delimiter = ',')]
    models: Option<Vec<ModelName>>,
    #[command(flatten)]
    limits: limits::LimitOptions,
    #[command(flatten)]
    at: ClusterOptions,
}

#[derive(Debug, Args)]
pub struct Set {
    /// Key ID: the 16 characters after `rk_`
    #[arg(value_parser = parse_id)]
    id: KeyId,
    /// What people call the key; an empty text removes the name
    #[arg(long, value_name = "TEXT", allow_hyphen_values = true)]
    name: Option<String>,
    /// Lifetime from now on, such as 30d, or never
    #[arg(long, value_name = "TIME", value_parser = lifetime)]
    expires_in: Option<Lifetime>,
    /// Models that the key can use, separated by commas, or all
    #[arg(long, value_name = "NAMES", value_delimiter = ',')]
    models: Option<Vec<ModelName>>,
    #[command(flatten)]
    limits: limits::LimitOptions,
    #[command(flatten)]
    lifted: RemovedLimits,
    #[command(flatten)]
    at: ClusterOptions,
}

/// `None` for `never`.
#[derive(Debug, Clone, Copy)]
struct Lifetime(Option<Duration>);

/// What `key create --json` prints.
#[derive(Debug, Serialize)]
struct Created {
    key: String,
    id: KeyId,
}

impl Key {
    pub async fn run(self) -> anyhow::Result<()> {
        match self {
            Self::Create(create) => create.run().await,
            Self::Set(set) => set.run().await,
            Self::List { tenant, at } => {
                let rows = key::list(&at.connect().await?, tenant.as_ref()).await?;
                at.output.print(&rows, || render(&rows))
            }
            Self::Revoke { id, at } => {
                let (cluster, plan) = (at.connect().await?, key::plan_revoke(id, None));
                let revision = match change::write(&cluster, &plan).await {
                    Err(gone @ Error::Rejected(_)) => {
                        return change::removed_before(&at, &cluster, gone, ResourceId::Key(id)).await;
                    }
                    written => written?,
                };
                say!("revoked key/{id} at revision {revision}");
                let unconfirmed_edges = change::unconfirmed(&cluster, &plan, Some(revision)).await;
                let change = Removed { id: ResourceId::Key(id), revision: Some(revision) };
                at.output.print(&Confirmed { change, unconfirmed_edges }, String::new)
            }
        }
    }
}

impl Create {
    async fn run(self) -> anyhow::Result<()> {
        let cluster = self.at.connect().await?;
        note_unknown_models(&cluster, self.models.iter().flatten()).await?;
        let limits = self.limits.change(&RemovedLimits::default()).apply_to(Limits::NONE);
        let create = async |seed: &Seed| {
            let (tenant, models, key) = (self.tenant.clone(), self.models.clone(), key::from_seed(seed));
            let new = NewKey {
                tenant,
                name: self.name.clone(),
                expires_unix_ms: self.expires_in.map(|it| seed.now + it),
                models,
                limits,
            };
            // A script sends its first request immediately, so this waits for the edges.
            cluster.apply(&new.plan(&key)).await.map(|_| key)
        };
        let key = pending::approved_with(&self.at, create).await?;
        if let Some(models) = &self.models
            && let Ok(operator::tenant::Row { models: Some(allowed), .. }) =
                operator::tenant::get(&cluster, &self.tenant).await
        {
            for model in models.iter().filter(|model| !allowed.contains(model)) {
                say!("note: tenant/{} may not use {model}, so the key cannot either", self.tenant);
            }
        }
        self.at.output.print(&Created { key: key.reveal(), id: key.id() }, || {
            say!("created key/{}; save it, it cannot be shown again:", key.id());
            format!("{}\n", key.reveal())
        })
    }
}

impl Set {
    async fn run(self) -> anyhow::Result<()> {
        let cluster = self.at.connect().await?;
        let name = self.name.map(|name| (!name.is_empty()).then(|| name.parse()).transpose()).transpose()?;
        let wanted = KeyChange {
            name,
            expires_unix_ms: self.expires_in.map(|Lifetime(lasts)| lasts.map(moment::from_now)),
            models: self.models.map(|models| names::unless("all", models)),
            limits: self.limits.change(&self.lifted),
        };
        let plan = key::plan_change(&cluster, self.id, &wanted, None).await?;
        let revision = change::set(&cluster, &plan, ResourceId::Key(self.id)).await?;
        let unconfirmed_edges = change::unconfirmed(&cluster, &plan, revision).await;
        if self.at.output.json {
            stdout::print_json(&Confirmed { change: key::get(&cluster, self.id).await?, unconfirmed_edges })?;
        }
        Ok(())
    }
}

/// A model may be created later, but more often its name is misspelled.
pub async fn note_unknown_models(
    cluster: &Cluster,
    models: impl Iterator<Item = &ModelName>,
) -> operator::Result<()> {
    let ids = Vec::from_iter(models.cloned().map(ResourceId::Model));
    if !ids.is_empty() {
        let known = cluster.read(&["model"]).await?;
        for id in ids.iter().filter(|id| !known.contains_key(id)) {
            say!("note: {id} does not exist; the key can use it once it is created");
        }
    }
    Ok(())
}

fn lifetime(text: &str) -> Result<Lifetime, &'static str> {
    (text != "never").then(|| duration::parse_some(text)).transpose().map(Lifetime)
}

/// Reads the id of a key, also out of the whole key: people copy what they have.
pub fn parse_id(text: &str) -> Result<KeyId, BadId> {
    let id = text.strip_prefix("rk_").unwrap_or(text);
    id.split_once('_').map_or(id, |(id, _secret)| id).parse()
}

pub fn render(rows: &[Row]) -> String {
    let head = ["KEY", "TENANT", "NAME", "MODELS", "EXPIRES", "CREATED", "BY", "LAST USED", "LIMITS"];
    let now = moment::now();
    let cells = |row: &Row| {
        let expires = match row.expires_unix_ms {
            None => "never".to_owned(),
            Some(at) if at <= now => "expired".to_owned(),
            Some(at) => moment::shown(at),
        };
        [
            row.id.to_string(),
            row.tenant.to_string(),
            row.name.as_ref().map_or("-".to_owned(), ToString::to_string),
            names::render("all", row.models.as_deref()),
            expires,
            moment::shown(row.created_unix_ms),
            row.created_by.as_ref().map_or("-".to_owned(), ToString::to_string),
            row.last_used_unix_ms.map_or("-".to_owned(), moment::shown),
            limits::render(&row.limits),
        ]
    };
    table(head, rows.iter().map(cells))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_id_is_found_in_a_whole_key() {
        let key = types::ApiKey::from_random([3; 10], [9; 32]);
        let id = key.id().to_string();
        for text in [key.reveal(), format!("rk_{id}"), id, key.reveal()[3..].to_owned()] {
            assert_eq!(parse_id(&text), Ok(key.id()), "{text}");
        }
        for bad in ["", "rk_", "acme", "rk_acme_"] {
            assert!(parse_id(bad).is_err(), "{bad}");
        }
    }
}
