//! `rhumb key`: API keys. The secret is made here and shown once; the control plane only gets its hash.

use crate::commands::cluster::{Cluster, Removed, Resources, not_there};
use crate::commands::unconfirmed::{self, Confirmed};
use crate::commands::{ClusterOptions, difference, limits};
use crate::say::say;
use crate::table::table;
use crate::{duration, moment, stdout};
use anyhow::Context;
use clap::{Args, Subcommand};
use serde::Serialize;
use std::time::Duration;
use types::id::BadId;
use types::intent::{Change, Expect, Kind, Limits, Operation, Resource, ResourceId};
use types::{ApiKey, KeyId, ModelName, TenantName, UnixMs};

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
    lifted: limits::RemovedLimits,
    #[command(flatten)]
    at: ClusterOptions,
}

/// What `key create --json` prints.
#[derive(Debug, Serialize)]
struct Created {
    key: String,
    id: KeyId,
}

/// What `--json` prints of a key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Row {
    pub id: KeyId,
    pub tenant: TenantName,
    /// Null = never.
    pub expires_unix_ms: Option<UnixMs>,
    /// Null = all.
    pub models: Option<Vec<ModelName>>,
    /// Missing limits do not apply.
    pub limits: Limits,
    pub created_unix_ms: UnixMs,
    pub revision: u64,
}

impl Key {
    pub fn run(self) -> anyhow::Result<()> {
        match self {
            Self::Create(create) => create.run(),
            Self::Set(set) => set.run(),
            Self::List { tenant, at } => {
                let known = Cluster::open(&at)?.read(&["tenant", "key"])?;
                if let Some(id) = tenant.clone().map(ResourceId::Tenant)
                    && !known.contains_key(&id)
                {
                    return Err(not_there(&id));
                }
                let mut rows = rows(&known);
                rows.retain(|row| tenant.as_ref().is_none_or(|tenant| row.tenant == *tenant));
                at.output.print(&rows, || shown(&rows))
            }
            Self::Revoke { id, at } => {
                let operation = Operation::Delete(ResourceId::Key(id));
                let cluster = Cluster::open(&at)?;
                // One key that was named is never a mistake in size.
                let revision = cluster.write(vec![Change { expect: Expect::Anything, operation }], true)?;
                say!("revoked key/{id} at revision {revision}");
                let unconfirmed_edges =
                    unconfirmed::named(&cluster, revision, &[Kind::Key], unconfirmed::REJECTS_KEY);
                if at.output.json {
                    let change = Removed { id: ResourceId::Key(id), revision: Some(revision.0) };
                    stdout::print_json(&Confirmed { change, unconfirmed_edges })?;
                }
                Ok(())
            }
        }
    }
}

impl Create {
    fn run(self) -> anyhow::Result<()> {
        let cluster = Cluster::open(&self.at)?;
        // The model may be created later, but more often its name is misspelled.
        if let Some(models) = &self.models {
            let known = cluster.read(&["model"])?;
            for model in
                models.iter().filter(|model| !known.contains_key(&ResourceId::Model((*model).clone())))
            {
                say!("note: model/{model} does not exist; the key can use it once it is created");
            }
        }
        let key = draw()?;
        let resource = Resource::Key(types::intent::Key {
            id: key.id(),
            tenant: self.tenant,
            hash: key.hash(),
            expires_unix_ms: self.expires_in.map(moment::from_now),
            models: self.models.into(),
            limits: self.limits.over(Limits::NONE).into(),
        });
        cluster.write(vec![Change { expect: Expect::Absent, operation: Operation::Put(resource) }], false)?;
        if self.at.output.json {
            stdout::print_json(&Created { key: key.reveal(), id: key.id() })?;
        } else {
            say!("created key/{}; save it, it cannot be shown again:", key.id());
            stdout::print(&format!("{}\n", key.reveal()))?;
        }
        Ok(())
    }
}

impl Set {
    fn run(self) -> anyhow::Result<()> {
        let cluster = Cluster::open(&self.at)?;
        let known = cluster.read(&["key"])?;
        let id = ResourceId::Key(self.id);
        let Some(Resource::Key(kept)) = known.get(&id).map(|stored| &stored.resource) else {
            return Err(not_there(&id));
        };
        let limits = self.limits.over(self.lifted.from(*kept.limits)).into();
        let mut unconfirmed_edges = Vec::new();
        match difference::of_one(&known, &Resource::Key(types::intent::Key { limits, ..kept.clone() })) {
            None => say!("nothing to do: {id} is up to date"),
            Some(difference) => {
                say!("{difference}");
                let revision = cluster.write(vec![difference.into_change()], false)?;
                say!("changed at revision {revision}");
                unconfirmed_edges =
                    unconfirmed::named(&cluster, revision, &[Kind::Key], unconfirmed::FOLLOWS);
            }
        }
        if self.at.output.json {
            let rows = rows(&cluster.read(&["key"])?);
            let change = rows.into_iter().find(|row| row.id == self.id);
            stdout::print_json(&Confirmed { change, unconfirmed_edges })?;
        }
        Ok(())
    }
}

/// Reads the id of a key, also out of the whole key: people copy what they have.
pub fn parse_id(text: &str) -> Result<KeyId, BadId> {
    let id = text.strip_prefix("rk_").unwrap_or(text);
    id.split_once('_').map_or(id, |(id, _secret)| id).parse()
}

/// A new random key.
pub fn draw() -> anyhow::Result<ApiKey> {
    let (mut id, mut secret) = ([0; 10], [0; 32]);
    getrandom::fill(&mut id)
        .and_then(|()| getrandom::fill(&mut secret))
        .context("cannot get random bytes from the operating system")?;
    Ok(ApiKey::from_random(id, secret))
}

pub fn rows(known: &Resources) -> Vec<Row> {
    let row = |stored: &types::intent::Stored| {
        let Resource::Key(key) = &stored.resource else { return None };
        Some(Row {
            id: key.id,
            tenant: key.tenant.clone(),
            expires_unix_ms: key.expires_unix_ms,
            models: (*key.models).clone(),
            limits: *key.limits,
            created_unix_ms: stored.created_unix_ms,
            revision: stored.revision.0,
        })
    };
    known.values().filter_map(row).collect()
}

pub fn shown(rows: &[Row]) -> String {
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
            limits::shown(&row.limits),
        ]
    };
    table(head.map(str::to_owned), rows.iter().map(cells))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_id_is_found_in_a_whole_key() {
        let key = ApiKey::from_random([3; 10], [9; 32]);
        let id = key.id().to_string();
        for text in [key.reveal(), format!("rk_{id}"), id, key.reveal()[3..].to_owned()] {
            assert_eq!(parse_id(&text), Ok(key.id()), "{text}");
        }
        for bad in ["", "rk_", "acme", "rk_acme_"] {
            assert!(parse_id(bad).is_err(), "{bad}");
        }
    }
}
