//! `rhumb key`: API keys. The secret is generated here and shown once; the control plane only gets its hash.

use crate::commands::change::{self, Confirmed, Removed};
use crate::commands::limits::{self, RemovedLimits};
use crate::commands::show::Columns;
use crate::commands::{ClusterOptions, names, pending};
use clap::{Args, Subcommand};
use operator::error::Conflict;
use operator::key::{self, KeyChange, NewKey, NewSecret, Row};
use operator::resources::all;
use operator::seed::Seed;
use operator::{Cluster, Error, moment};
use serde::Serialize;
use std::time::Duration;
use terminal::table::table;
use terminal::{duration, say, stdout};
use types::id::BadId;
use types::intent::{Kind, Limits, Model, ResourceId};
use types::{KeyId, KeyName, ModelName, Network, TenantName};

#[derive(Debug, Subcommand)]
pub enum Key {
    /// Create a key for a tenant and print it; it cannot be shown again
    ///
    /// The key's limits apply in addition to the tenant's and cannot be higher.
    Create(Box<Create>),
    /// Change a key's name, lifetime, models, limits and networks; options that are not given keep their value
    Set(Box<Set>),
    /// Give a key a new secret and print it; its ID, limits, spending, files and jobs stay
    ///
    /// A key has at most two secrets, so this ends an earlier overlap.
    Rotate {
        #[command(flatten)]
        key: One,
        /// How long the current secret goes on working; 0 if it has leaked
        #[arg(long, value_name = "TIME", default_value = "24h", value_parser = duration::parse_seconds)]
        overlap: u32,
    },
    /// Reject the requests of a key until it is unsuspended; running ones finish
    Suspend(One),
    /// End a suspension
    Unsuspend(One),
    /// List keys with their creators and last use, without their secrets
    List {
        /// Only keys of this tenant
        #[arg(long, value_name = "NAME")]
        tenant: Option<TenantName>,
        /// Only keys that may have leaked: within the last day, their networks, tokens or blocked requests have been
        /// five times their own weekly peak
        #[arg(long)]
        suspicious: bool,
        #[command(flatten)]
        at: ClusterOptions,
    },
    /// Show a key, without its secret
    Show(One),
    /// Revoke a key; connected edges reject it within two seconds, and others are named
    Revoke(One),
}

#[derive(Debug, Args)]
pub struct One {
    /// Key ID: the 16 characters after `rk_`
    #[arg(value_parser = parse_id)]
    id: KeyId,
    #[command(flatten)]
    at: ClusterOptions,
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
    /// Addresses and networks from which the key works, separated by commas, such as 203.0.113.0/24 [default: all]
    #[arg(long, alias = "from", value_name = "CIDR", value_delimiter = ',', value_parser = network)]
    networks: Option<Vec<Source>>,
    /// Give it no secret, and print its ID; only tokens can stand for it, after `rhumb issuer allow`
    #[arg(long)]
    no_secret: bool,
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
    /// Addresses and networks from which the key works, separated by commas, or all
    #[arg(long, alias = "from", value_name = "CIDR", value_delimiter = ',', value_parser = network)]
    networks: Option<Vec<Source>>,
    /// Make the secret from before `rhumb key rotate` stop working now
    #[arg(long)]
    end_overlap: bool,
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

/// `None` for `all`.
#[derive(Debug, Clone, Copy)]
struct Source(Option<Network>);

/// What `key create --json` prints.
#[derive(Debug, Serialize)]
struct Created {
    #[serde(skip_serializing_if = "Option::is_none")]
    key: Option<String>,
    id: KeyId,
}

impl Key {
    pub async fn run(self) -> anyhow::Result<()> {
        match self {
            Self::Create(create) => create.run().await,
            Self::Set(set) => set.run().await,
            Self::Rotate { key: One { id, at }, overlap } => rotate(id, overlap, &at).await,
            Self::Suspend(One { id, at }) => set(id, &suspension(true), &at).await,
            Self::Unsuspend(One { id, at }) => set(id, &suspension(false), &at).await,
            Self::List { tenant, suspicious: false, at } => {
                let rows = key::list(&at.connect().await?, tenant.as_ref()).await?;
                COLUMNS.list(&rows, &at)
            }
            Self::Show(One { id, at }) => {
                let cluster = at.connect().await?;
                // Only a list has the last use.
                let tenant = key::get(&cluster, id).await?.tenant;
                let rows = key::list(&cluster, Some(&tenant)).await?;
                COLUMNS.show(id, rows.iter().find(|row| row.id == id), &at)
            }
            Self::List { tenant, suspicious: true, at } => {
                let rows = key::list_suspicious(&at.connect().await?, tenant.as_ref()).await?;
                at.output.print(&rows, || render_suspicious(&rows))
            }
            Self::Revoke(One { id, at }) => {
                let (cluster, plan) = (at.connect().await?, key::plan_revoke(id, None));
                // It asks nothing, since the key may have leaked.
                let (stranded, row) = tokio::join!(change::review(&cluster, &plan), key::get(&cluster, id));
                let whose =
                    row.map(|row| format!("; it belonged to tenant {}", row.tenant)).unwrap_or_default();
                let revision = match change::write(&cluster, &plan).await {
                    Err(gone @ Error::Rejected(_)) => {
                        return change::removed_before(&at, &cluster, gone, ResourceId::Key(id)).await;
                    }
                    written => written?,
                };
                say!("revoked key/{id} at revision {revision}{whose}");
                let unconfirmed_edges = change::unconfirmed(&cluster, &plan, Some(revision)).await;
                let change = Removed { id: ResourceId::Key(id), revision: Some(revision) };
                let change = Confirmed { change, unconfirmed_edges };
                at.output.print(&change::Reviewed { change, stranded }, String::new)
            }
        }
    }
}

impl Create {
    async fn run(self) -> anyhow::Result<()> {
        let cluster = self.at.connect().await?;
        note_unknown_models(&cluster, self.models.iter().flatten()).await?;
        let limits = self.limits.change(&RemovedLimits::default()).apply_to(Limits::NONE);
        let networks = self.networks.as_deref().map(networks).transpose()?.flatten();
        let create = async |seed: &Seed| {
            let (tenant, models, key) = (self.tenant.clone(), self.models.clone(), key::from_seed(seed));
            let new = NewKey {
                tenant,
                name: self.name.clone(),
                expires_unix_ms: self.expires_in.map(|it| seed.now + it),
                models,
                limits,
                networks: networks.clone(),
                no_secret: self.no_secret,
            };
            // A script sends its first request immediately, so this waits for the edges.
            operator::review::apply(&cluster, &new.plan(&key)).await.map(|_| key)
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
        if self.no_secret {
            return self.at.output.print(&Created { key: None, id: key.id() }, || {
                say!("created a key without a secret; name its ID in `rhumb issuer allow`:");
                format!("{}\n", key.id())
            });
        }
        self.at.output.print(&Created { key: Some(key.reveal()), id: key.id() }, || {
            say!("created key/{}; save it, it cannot be shown again:", key.id());
            format!("{}\n", key.reveal())
        })
    }
}

impl Set {
    async fn run(self) -> anyhow::Result<()> {
        let name = self.name.map(|name| (!name.is_empty()).then(|| name.parse()).transpose()).transpose()?;
        let wanted = KeyChange {
            name,
            expires_unix_ms: self.expires_in.map(|Lifetime(lasts)| lasts.map(moment::from_now)),
            models: self.models.map(|models| names::unless("all", models)),
            limits: self.limits.change(&self.lifted),
            networks: self.networks.as_deref().map(networks).transpose()?,
            suspended: None,
            end_overlap: Some(self.end_overlap),
        };
        set(self.id, &wanted, &self.at).await
    }
}

async fn rotate(id: KeyId, overlap_seconds: u32, at: &ClusterOptions) -> anyhow::Result<()> {
    let cluster = at.connect().await?;
    let rotate = async |seed: &Seed| {
        let key = key::from_seed(seed).with_id(id);
        let known = cluster.read_ids(&[&ResourceId::Key(id)]).await?;
        let secret = NewSecret { overlap_seconds };
        // An approval is for one exact write, so the overlap counts from the first try.
        let until = secret.overlap_until(seed.now);
        if until.is_some_and(|until| until <= moment::now()) {
            let why = "the overlap has passed while the rotation waited; repeat it with a longer --overlap";
            return Err(Conflict::State(format!("key/{id}: {why}")).into());
        }
        let plan = secret.plan(&known, &key, seed.now)?;
        let revision = cluster.commit(&plan).await?;
        Ok((key, plan, revision, until))
    };
    let (key, plan, revision, until) = pending::approved_with(at, rotate).await?;
    let unconfirmed_edges = change::unconfirmed(&cluster, &plan, revision).await;
    let change = Created { key: Some(key.reveal()), id };
    at.output.print(&Confirmed { change, unconfirmed_edges }, || {
        match until {
            None => say!("the former secret of key/{id} has stopped working"),
            Some(until) => say!("the former secret of key/{id} works until {}", moment::shown(until)),
        }
        say!("save the new one, it cannot be shown again:");
        format!("{}\n", key.reveal())
    })
}

fn suspension(is_suspended: bool) -> KeyChange {
    KeyChange { suspended: Some(is_suspended), ..KeyChange::default() }
}

async fn set(id: KeyId, wanted: &KeyChange, at: &ClusterOptions) -> anyhow::Result<()> {
    let cluster = at.connect().await?;
    let plan = key::plan_change(&cluster, id, wanted, None).await?;
    let revision = change::set(&cluster, &plan, ResourceId::Key(id)).await?;
    note_unknown_models(&cluster, wanted.models.iter().flatten().flatten()).await?;
    let unconfirmed_edges = change::unconfirmed(&cluster, &plan, revision).await;
    if at.output.json {
        stdout::print_json(&Confirmed { change: key::get(&cluster, id).await?, unconfirmed_edges })?;
    }
    Ok(())
}

/// A model may be created later, but more often its name is misspelled.
pub async fn note_unknown_models(
    cluster: &Cluster,
    models: impl Iterator<Item = &ModelName>,
) -> operator::Result<()> {
    let ids = Vec::from_iter(models.cloned().map(ResourceId::Model));
    if !ids.is_empty() {
        let known = cluster.read(&[Kind::Model]).await?;
        for id in ids.iter().filter(|id| !known.contains_key(id)) {
            let is_alias =
                |model: &&Model| model.aliases.iter().any(|it| ResourceId::Model(it.clone()) == *id);
            match all::<Model>(&known).map(|(model, _)| model).find(is_alias) {
                Some(Model { name, .. }) => {
                    say!("note: {id} is an alias, which allows nothing; list {name} instead");
                }
                None => say!("note: {id} does not exist; the key can use it once it is created"),
            }
        }
    }
    Ok(())
}

fn lifetime(text: &str) -> Result<Lifetime, &'static str> {
    (text != "never").then(|| duration::parse_some(text)).transpose().map(Lifetime)
}

fn network(text: &str) -> Result<Source, types::BadNetwork> {
    (text != "all").then(|| text.trim().parse()).transpose().map(Source)
}

/// `None` for all addresses.
fn networks(given: &[Source]) -> anyhow::Result<Option<Vec<Network>>> {
    let networks: Option<Vec<_>> = given.iter().map(|source| source.0).collect();
    anyhow::ensure!(
        networks.is_some() || given.len() == 1,
        "--networks: `all` cannot be combined with networks"
    );
    Ok(networks)
}

/// Reads the id of a key, also out of the whole key: people copy what they have.
pub fn parse_id(text: &str) -> Result<KeyId, BadId> {
    let id = text.strip_prefix("rk_").unwrap_or(text);
    id.split_once('_').map_or(id, |(id, _secret)| id).parse()
}

pub const COLUMNS: Columns<Row, 11> = Columns {
    noun: "key",
    head: [
        "KEY",
        "TENANT",
        "NAME",
        "STATE",
        "NETWORKS",
        "MODELS",
        "EXPIRES",
        "CREATED",
        "BY",
        "LAST USED",
        "LIMITS",
    ],
    cells,
};

fn cells(row: &Row) -> [String; 11] {
    let now = moment::now();
    let expires = match row.expires_unix_ms {
        None => "never".to_owned(),
        Some(at) if at <= now => "expired".to_owned(),
        Some(at) => moment::shown(at),
    };
    [
        row.id.to_string(),
        row.tenant.to_string(),
        row.name.as_ref().map_or("-".to_owned(), ToString::to_string),
        state(row).to_owned(),
        names::render(
            "all",
            row.networks.as_ref().map(|all| Vec::from_iter(all.iter().map(Network::to_string))).as_deref(),
        ),
        names::render("all", row.models.as_deref()),
        expires,
        moment::shown(row.created_unix_ms),
        row.created_by.as_ref().map_or("-".to_owned(), ToString::to_string),
        row.last_used_unix_ms.map_or("-".to_owned(), moment::shown),
        limits::render(&row.limits),
    ]
}

fn render_suspicious(rows: &[Row]) -> String {
    let cells = |row: &Row| {
        let suspicion = row.suspicion.as_ref()?;
        Some([
            row.id.to_string(),
            row.tenant.to_string(),
            row.name.as_ref().map_or("-".to_owned(), ToString::to_string),
            state(row).to_owned(),
            moment::shown(suspicion.since_unix_ms),
            moment::shown(suspicion.last_unix_ms),
            suspicion.in_words(),
        ])
    };
    table(["KEY", "TENANT", "NAME", "STATE", "SINCE", "LAST", "WHY"], rows.iter().filter_map(cells))
}

fn state(row: &Row) -> &'static str {
    match row {
        Row { suspended: true, .. } => "suspended",
        Row { expires_unix_ms: Some(at), .. } if *at <= moment::now() => "expired",
        Row { suspicion: Some(_), .. } => "suspicious",
        Row { overlap_until_unix_ms: Some(until), .. } if *until > moment::now() => "rotating",
        _ => "active",
    }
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
