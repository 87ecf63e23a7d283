//! What each edit asks for, and the write that follows from its form.

use super::form::Form;
use operator::error::Invalid;
use operator::key::{self, KeyChange, NewKey, NewSecret};
use operator::resources::require;
use operator::tenant::history::History;
use operator::tenant::{self, NewTenant, TenantChange};
use operator::{Cluster, Plan, Result, api_token, moment};
use serde::Deserialize;
use terminal::duration;
use types::intent::{Limits, ResourceId, Revision};
use types::{ApiKey, KeyId, Priority, TenantName, UnixMs};

/// `?suspend=acme`
#[derive(Debug, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Edit {
    /// With the name that the form suggests, which may be empty.
    NewTenant(String),
    Tenant(TenantName),
    Suspend(TenantName),
    Unsuspend(TenantName),
    Delete(TenantName),
    NewKey(TenantName),
    Key(KeyId),
    RotateKey(KeyId),
    SuspendKey(KeyId),
    UnsuspendKey(KeyId),
}

pub(super) struct Draft {
    /// `None` while a new one has no valid name.
    pub(super) tenant: Option<TenantName>,
    /// The revision of what is changed; 0 if it is new.
    pub(super) revision: Revision,
    /// Without the options that the form adds.
    pub(super) command: String,
    /// What the operator should know before confirming.
    pub(super) effect: String,
    write: Write,
}

enum Write {
    NewTenant(TenantChange),
    Tenant(TenantChange),
    Removal,
    NewKey(NewKey, ApiKey),
    Key(KeyId, KeyChange),
    /// With the time from which the overlap counts.
    Rotation(NewSecret, ApiKey, UnixMs),
}

impl Edit {
    pub(super) fn title(&self) -> String {
        match self {
            Self::NewTenant(_) => "Create a tenant".to_owned(),
            Self::Tenant(name) => format!("Change tenant {name}"),
            Self::Suspend(name) => format!("Suspend tenant {name}"),
            Self::Unsuspend(name) => format!("Unsuspend tenant {name}"),
            Self::Delete(name) => format!("Delete tenant {name}"),
            Self::NewKey(name) => format!("Create a key for {name}"),
            Self::Key(id) => format!("Change key {id}"),
            Self::RotateKey(id) => format!("Rotate key {id}"),
            Self::SuspendKey(id) => format!("Suspend key {id}"),
            Self::UnsuspendKey(id) => format!("Unsuspend key {id}"),
        }
    }

    /// Adds its inputs to the form. `key` is the one to create, and lifetimes count from `opened`.
    pub(super) async fn draft(
        &self,
        cluster: &Cluster,
        form: &mut Form,
        opened: UnixMs,
        key: ApiKey,
    ) -> Result<Draft> {
        let suspension =
            |is_on| Write::Tenant(TenantChange { suspended: Some(is_on), ..TenantChange::default() });
        let key_suspension = |is_on| KeyChange { suspended: Some(is_on), ..KeyChange::default() };
        let (name, verb, effect, write) = match self {
            Self::NewTenant(suggested) => return new_tenant(cluster, form, suggested).await,
            Self::NewKey(tenant) => return new_key(cluster, form, tenant, opened, key).await,
            Self::Key(id) => {
                return changed_key(cluster, *id, "set", "", |row| key_inputs(form, Some(row), opened)).await;
            }
            Self::RotateKey(id) => return rotated_key(cluster, form, opened, key.with_id(*id)).await,
            Self::SuspendKey(id) => {
                return changed_key(cluster, *id, "suspend", KEY_SUSPENDED, |_| key_suspension(true)).await;
            }
            Self::UnsuspendKey(id) => {
                return changed_key(cluster, *id, "unsuspend", "It works again.", |_| key_suspension(false))
                    .await;
            }
            Self::Tenant(name) => (name, "set", String::new(), None),
            Self::Suspend(name) => (name, "suspend", SUSPENDED.to_owned(), Some(suspension(true))),
            Self::Unsuspend(name) => {
                (name, "unsuspend", "Its keys work again.".to_owned(), Some(suspension(false)))
            }
            Self::Delete(name) => {
                (name, "remove", removal_effect(cluster, name).await?, Some(Write::Removal))
            }
        };
        let row = tenant::get(cluster, name).await?;
        let write = write.unwrap_or_else(|| Write::Tenant(tenant_inputs(form, Some(&row))));
        let command = format!("tenant {verb} {name}");
        Ok(Draft { tenant: Some(row.name), revision: row.last_revision, command, effect, write })
    }
}

impl Draft {
    pub(super) async fn plan(&self, cluster: &Cluster) -> Result<Plan> {
        let name =
            self.tenant.as_ref().ok_or_else(|| Invalid::Request("a tenant needs a name".to_owned()))?;
        let expected = Some(self.revision);
        match &self.write {
            Write::NewTenant(settings) => {
                Ok(NewTenant { name: name.clone(), settings: settings.clone() }.plan())
            }
            Write::Tenant(change) => tenant::plan_change(cluster, name, change, expected).await,
            Write::Removal => tenant::plan_remove(cluster, name, expected).await,
            Write::NewKey(new, key) => Ok(new.plan(key)),
            Write::Key(id, change) => key::plan_change(cluster, *id, change, expected).await,
            Write::Rotation(secret, key, opened) => {
                secret.plan(&cluster.read_ids(&[&ResourceId::Key(key.id())]).await?, key, *opened)
            }
        }
    }

    pub(super) fn new_key(&self) -> Option<&ApiKey> {
        if let Write::NewKey(_, key) | Write::Rotation(_, key, _) = &self.write { Some(key) } else { None }
    }
}

async fn new_tenant(cluster: &Cluster, form: &mut Form, suggested: &str) -> Result<Draft> {
    let tenant: Option<TenantName> =
        form.argument("name", "Name", "Letters, digits, dots, dashes and underscores.", suggested);
    let write = Write::NewTenant(tenant_inputs(form, None));
    let (command, effect) = match &tenant {
        Some(name) if History::read(cluster, name).await?.is_some() => {
            (format!("tenant create {name}"), INHERITS)
        }
        Some(name) => (format!("tenant create {name}"), ""),
        None => Default::default(),
    };
    Ok(Draft { tenant, revision: Revision(0), command, effect: effect.to_owned(), write })
}

async fn new_key(
    cluster: &Cluster,
    form: &mut Form,
    tenant: &TenantName,
    opened: UnixMs,
    key: ApiKey,
) -> Result<Draft> {
    let tenant = tenant::get(cluster, tenant).await?;
    let KeyChange { name, expires_unix_ms, models, limits, networks, .. } = key_inputs(form, None, opened);
    let new = NewKey {
        tenant: tenant.name.clone(),
        name: name.flatten(),
        expires_unix_ms: expires_unix_ms.flatten(),
        models: models.flatten(),
        limits: limits.apply_to(Limits::NONE),
        networks: networks.flatten(),
        no_secret: false,
    };
    let suspended = if tenant.suspended { " It does not work while its tenant is suspended." } else { "" };
    Ok(Draft {
        command: format!("key create --tenant {}", tenant.name),
        effect: format!("The key is shown once, on the next page.{suspended}"),
        tenant: Some(tenant.name),
        revision: Revision(0),
        write: Write::NewKey(new, key),
    })
}

async fn changed_key(
    cluster: &Cluster,
    id: KeyId,
    verb: &str,
    effect: &str,
    change: impl FnOnce(&key::Row) -> KeyChange,
) -> Result<Draft> {
    let resource = ResourceId::Key(id);
    let row = key::Row::new(require(&cluster.read_ids(&[&resource]).await?, &resource)?);
    let write = Write::Key(id, change(&row));
    Ok(Draft {
        tenant: Some(row.tenant),
        revision: row.revision,
        command: format!("key {verb} {id}"),
        effect: effect.to_owned(),
        write,
    })
}

async fn rotated_key(cluster: &Cluster, form: &mut Form, opened: UnixMs, key: ApiKey) -> Result<Draft> {
    let hint = "How long the current secret goes on working. 0 if it has leaked.";
    let current = duration::shown_seconds(OVERLAP_SECONDS);
    let typed = form.text("overlap", "Overlap", hint, &current, "--overlap=0", duration::parse_seconds);
    let overlap_seconds = typed.map_or(OVERLAP_SECONDS, Option::unwrap_or_default);
    let draft = changed_key(cluster, key.id(), "rotate", KEY_ROTATED, |_| KeyChange::default()).await?;
    Ok(Draft { write: Write::Rotation(NewSecret { overlap_seconds }, key, opened), ..draft })
}

async fn removal_effect(cluster: &Cluster, name: &TenantName) -> Result<String> {
    let tokens = api_token::for_tenant(cluster, name).await?;
    let tokens = Vec::from_iter(tokens.iter().map(|token| token.name.to_string())).join(", ");
    let ends = operator::cluster_version::current(cluster).await? >= types::ClusterVersion::GOVERNS_TENANTS;
    Ok(match (tokens.is_empty(), ends) {
        (true, _) => "Its usage stays in the ledger.".to_owned(),
        (false, true) => format!("Its usage stays in the ledger. These API tokens end for it: {tokens}."),
        (false, false) => {
            format!("Its usage stays in the ledger. Revoke these API tokens, which stay valid: {tokens}.")
        }
    })
}

/// `now` is `None` for a new tenant.
fn tenant_inputs(form: &mut Form, now: Option<&tenant::Row>) -> TenantChange {
    let private = now.map(|it| &it.private_models[..]);
    TenantChange {
        models: form.list("models", "Models", "all", now.and_then(|it| it.models.as_deref())),
        private_models: form
            .list("private-models", "Private models", "none", private)
            .map(Option::unwrap_or_default),
        guards: form
            .list("guards", "Guards", "none", now.map(|it| &it.guards[..]))
            .map(Option::unwrap_or_default),
        tools: form
            .list("tools", "Hosted tools", "none", now.map(|it| &it.tools[..]))
            .map(Option::unwrap_or_default),
        regions: form.list("regions", "Regions", "all", now.and_then(|it| it.regions.as_deref())),
        priority: form.choice(
            "priority",
            "Priority",
            "When capacity is short.",
            &Priority::ALL,
            now.map(|it| it.priority).unwrap_or_default(),
        ),
        share_usage: form.choice(
            "share-usage",
            "Share usage",
            "Whether each key can read the usage of the whole tenant.",
            &[false, true],
            now.is_some_and(|it| it.share_usage),
        ),
        suspend_suspicious_keys: form.choice(
            "suspend-suspicious-keys",
            "Suspend suspicious keys",
            "Whether a key is suspended when its use is suddenly five times its own peak.",
            &[false, true],
            now.is_some_and(|it| it.suspend_suspicious_keys),
        ),
        limits: form.limits(now.map_or(Limits::NONE, |it| it.limits)),
        ..TenantChange::default()
    }
}

/// `now` is `None` for a new key.
fn key_inputs(form: &mut Form, now: Option<&key::Row>, opened: UnixMs) -> KeyChange {
    let name = now.and_then(|it| it.name.as_ref()).map(ToString::to_string).unwrap_or_default();
    // As a date, it stays unless the operator types a lifetime over it.
    let expiry = now.and_then(|it| it.expires_unix_ms).map(moment::shown).unwrap_or_default();
    let lifetime = |text: &str| duration::parse_some(text).map(|lasts| opened + lasts);
    KeyChange {
        name: form.text(
            "name",
            "Name",
            "Any text by which people know the key.",
            &name,
            "--name=",
            str::parse,
        ),
        expires_unix_ms: form.text(
            "expires-in",
            "Expiry",
            "A lifetime from now on, such as 30d. Empty: never.",
            &expiry,
            "--expires-in=never",
            lifetime,
        ),
        models: form.list("models", "Models", "all", now.and_then(|it| it.models.as_deref())),
        networks: form.list("networks", "Networks", "all", now.and_then(|it| it.networks.as_deref())),
        limits: form.limits(now.map_or(Limits::NONE, |it| it.limits)),
        suspended: None,
        end_overlap: None,
    }
}

const SUSPENDED: &str = "All of its requests get 403 `tenant_suspended`, with any key; running ones finish. Its API tokens \
    can only read, and revoke keys.";
const KEY_SUSPENDED: &str = "Its requests get 403 `key_suspended`; running ones finish.";
const KEY_ROTATED: &str =
    "The new secret is shown once, on the next page. The key's ID, limits, spending, files and jobs stay.";
/// As in `rhumb key rotate`.
const OVERLAP_SECONDS: u32 = 24 * 3_600;
const INHERITS: &str =
    "A tenant of this name existed before. Its usage counts for the new one, also towards limits.";
