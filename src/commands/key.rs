//! `rhumb key`: API keys. The secret is generated here and shown once; the control plane only gets its hash.

use crate::commands::change::{self, Confirmed, Removed};
use crate::commands::limits::{self, RemovedLimits};
use crate::commands::{ClusterOptions, pending};
use clap::{Args, Subcommand};
use operator::key::{self, KeyChange, NewKey, Row};
use operator::seed::Seed;
use operator::{Error, moment};
use serde::Serialize;
use std::time::Duration;
use terminal::table::table;
use terminal::{duration, say, stdout};
use types::id::BadId;
use types::intent::{Limits, ResourceId};
use types::{KeyId, ModelName, TenantName};

#[derive(Debug, Subcommand)]
pub enum Key {
    /// Create a key for a tenant and print it; it cannot be shown again
    ///
    /// The key's limits apply in addition to the tenant's and cannot be higher.
    Create(Box<Create>),
    /// Change a key's limits; options that are not given keep their value
    Set(Box<Set>),
    /// List keys, without their secrets
    List {
        /// Only keys of this tenant
        #[arg(long, value_name = "NAME")]
        tenant: Option<TenantName>,
        #[command(flatten)]
        at: ClusterOptions,
    },
    /// Revoke a key; connected edges reject it within two seconds, and others are named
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
    #[command(flatten)]
    limits: limits::LimitOptions,
    #[command(flatten)]
    lifted: RemovedLimits,
    #[command(flatten)]
    at: ClusterOptions,
}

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
        // The model may be created later, but more often its name is misspelled.
        if let Some(models) = &self.models {
            let known = cluster.read(&["model"]).await?;
            for model in
                models.iter().filter(|model| !known.contains_key(&ResourceId::Model((*model).clone())))
            {
                say!("note: model/{model} does not exist; the key can use it once it is created");
            }
        }
        let limits = self.limits.change(&RemovedLimits::default()).apply_to(Limits::NONE);
        let create = async |seed: &Seed| {
            let (tenant, models, key) = (self.tenant.clone(), self.models.clone(), key::from_seed(seed));
            let new =
                NewKey { tenant, expires_unix_ms: self.expires_in.map(|it| seed.now + it), models, limits };
            cluster.commit(&new.plan(&key)).await.map(|_| key)
        };
        let key = pending::approved_with(&self.at, create).await?;
        self.at.output.print(&Created { key: key.reveal(), id: key.id() }, || {
            say!("created key/{}; save it, it cannot be shown again:", key.id());
            format!("{}\n", key.reveal())
        })
    }
}

impl Set {
    async fn run(self) -> anyhow::Result<()> {
        let cluster = self.at.connect().await?;
        let wanted = KeyChange { limits: self.limits.change(&self.lifted), ..KeyChange::default() };
        let plan = key::plan_change(&cluster, self.id, &wanted, None).await?;
        let revision = change::set(&cluster, &plan, ResourceId::Key(self.id)).await?;
        let unconfirmed_edges = change::unconfirmed(&cluster, &plan, revision).await;
        if self.at.output.json {
            stdout::print_json(&Confirmed { change: key::get(&cluster, self.id).await?, unconfirmed_edges })?;
        }
        Ok(())
    }
}

/// Reads the id of a key, also out of the whole key: people copy what they have.
pub fn parse_id(text: &str) -> Result<KeyId, BadId> {
    let id = text.strip_prefix("rk_").unwrap_or(text);
    id.split_once('_').map_or(id, |(id, _secret)| id).parse()
}

pub fn render(rows: &[Row]) -> String {
    let head = ["KEY", "TENANT", "MODELS", "EXPIRES", "CREATED", "LIMITS"];
    let now = moment::now();
    let cells = |row: &Row| {
        let models = row
            .models
            .as_ref()
            .map(|models| models.iter().map(ModelName::as_str).collect::<Vec<_>>().join(","));
        let expires = match row.expires_unix_ms {
            None => "never".to_owned(),
            Some(at) if at <= now => "expired".to_owned(),
            Some(at) => moment::shown(at),
        };
        [
            row.id.to_string(),
            row.tenant.to_string(),
            models.unwrap_or("all".to_owned()),
            expires,
            moment::shown(row.created_unix_ms),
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
