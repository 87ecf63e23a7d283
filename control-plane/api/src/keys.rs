//! API keys of tenants.

use super::caller::{Caller, ChangeKeys, ReadTenants};
use super::error::{Code, Result, not_found};
use super::input::{Body, IfMatch, Path, Query, in_future};
use super::once::Create;
use super::output::{Changed, Created, Page, PageSize, Versioned};
use axum::Json;
use operator::key::{self, KeyChange, NewKey, NewSecret, Row, Suspicion};
use operator::resources::{Fields, require};
use operator::{Applied, Resources};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use state::State;
use std::collections::BTreeMap;
use std::slice::from_mut;
use std::sync::Arc;
use types::access::Holder;
use types::intent::{Key, Kind, ResourceId, Stored};
use types::{ClusterVersion, KeyId, TenantName};

#[derive(Deserialize, JsonSchema)]
pub(super) struct Id {
    id: KeyId,
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct Selection {
    /// Only the keys of this tenant.
    tenant: Option<TenantName>,
    /// Only the keys whose use has been far above their own peak within the last day.
    #[serde(default)]
    suspicious: bool,
    /// `next` of the previous page.
    after: Option<KeyId>,
    #[serde(default)]
    limit: PageSize,
}

/// A key with its new secret.
#[derive(Serialize, JsonSchema)]
pub(super) struct KeyWithSecret {
    /// The whole key, for the tenant. Only a repetition of this request returns it again. Empty with `no_secret`.
    key: String,
    #[serde(flatten)]
    row: Row,
}

pub(super) async fn list(
    caller: Caller<ReadTenants>,
    Query(selection): Query<Selection>,
) -> Result<Json<Page<Row>>> {
    let Selection { tenant, suspicious, after, limit } = selection;
    if let Some(tenant) = &tenant {
        caller.check_tenant(tenant)?;
        let id = ResourceId::Tenant(tenant.clone());
        caller.read(|state| state.get(&id).map(drop)).ok_or_else(|| not_found(id))?;
    }
    let tenants = tenant.map(|tenant| [tenant].into()).or_else(|| caller.token.permissions.tenants.clone());
    let row = |stored: &Arc<Stored>| {
        Key::from_resource(&stored.resource).map(|key| (key.id, Row::new((key, stored))))
    };
    let suspicions = if suspicious { key::suspicions(&caller.cluster()).await? } else { BTreeMap::new() };
    let mut page = caller.read(|state| match tenants {
        tenants if suspicious => {
            let is_selected = |it: &Suspicion| {
                Some(it.key) > after && tenants.as_ref().is_none_or(|all| all.contains(&it.tenant))
            };
            let keys = suspicions
                .into_values()
                .filter(is_selected)
                .filter_map(|it| state.get(&ResourceId::Key(it.key)));
            Page::new(keys.filter_map(row), limit)
        }
        None => Page::new(
            state.by_kind_after(Kind::Key, after.map(ResourceId::Key).as_ref()).filter_map(row),
            limit,
        ),
        Some(tenants) => {
            let for_tenant = |tenant| {
                let keys = state.referring_to(&ResourceId::Tenant(tenant), after.map(ResourceId::Key));
                keys.filter_map(row).take(limit.get() + 1)
            };
            let mut rows: Vec<_> = tenants.into_iter().flat_map(for_tenant).collect();
            rows.sort_by_key(|(id, _)| *id);
            Page::new(rows.into_iter(), limit)
        }
    });
    key::add_histories(&caller.cluster(), page.items_mut()).await?;
    Ok(Json(page))
}

pub(super) async fn get(caller: Caller<ReadTenants>, Path(Id { id }): Path<Id>) -> Result<Versioned<Row>> {
    let mut row = row(&caller.read(|state| known(&caller, state, id)), id)?;
    key::add_histories(&caller.cluster(), from_mut(&mut row)).await?;
    Ok(Versioned(row.revision, row))
}

pub(super) async fn create(
    caller: Caller<ChangeKeys>,
    Create(new, once): Create<NewKey>,
) -> Result<Created<Changed<KeyWithSecret>>> {
    caller.check_change(&new.tenant)?;
    if !once.is_repeatable && caller.read(|state| state.access().needs_approval(Kind::Key)) {
        let why = "keys need approval, which is for one exact key; send an Idempotency-Key, and repeat it afterwards";
        return Err(Code::InvalidRequest.because(why));
    }
    if !once.is_repetition(&caller) {
        in_future("expires_unix_ms", new.expires_unix_ms)?;
    }
    let key = once.api_key(&caller);
    let plan = new.plan(&key);
    let written = once.write(&caller, &plan).await?;
    let has_origin = caller.read(|state| state.version() >= ClusterVersion::GOVERNS_TENANTS);
    let created_by = has_origin.then(|| Holder::Operator(caller.token.name.operator().clone()));
    let row = Row { created_by, ..row(&written.resources(&plan), key.id())? };
    let key = if new.no_secret { String::new() } else { key.reveal() };
    Ok(written.confirmed(&caller, &plan, KeyWithSecret { key, row }).await)
}

pub(super) async fn change(
    caller: Caller<ChangeKeys>,
    Path(Id { id }): Path<Id>,
    IfMatch(expected): IfMatch,
    Body(change): Body<KeyChange>,
) -> Result<Versioned<Changed<Row>>> {
    in_future("expires_unix_ms", change.expires_unix_ms.flatten())?;
    let plan = |known: &Resources| {
        let (key, _) = require::<Key>(known, &ResourceId::Key(id))?;
        check_terms(&caller, key, change.loosens(key))?;
        Ok(change.plan(known, id, expected)?)
    };
    let (after, applied) = caller.change(|state| known(&caller, state, id), plan).await?;
    let mut result = row(&after, id)?;
    // The change is made, so this must not fail the request.
    let _ = key::add_histories(&caller.cluster(), from_mut(&mut result)).await;
    Ok(Versioned(result.revision, Changed::new(result, applied)))
}

pub(super) async fn rotate(
    caller: Caller<ChangeKeys>,
    Path(Id { id }): Path<Id>,
    Create(secret, once): Create<NewSecret>,
) -> Result<Created<Changed<KeyWithSecret>>> {
    let known = caller.read(|state| known(&caller, state, id));
    let (kept, stored) = require::<Key>(&known, &ResourceId::Key(id))?;
    // Otherwise the token of a tenant could take over a key whose terms it cannot set.
    check_terms(&caller, kept, Some("hash"))?;
    if caller.read(|state| state.access().needs_approval(Kind::Key)) {
        let why = "keys need approval, which is for one exact change; use `rhumb key rotate`";
        return Err(Code::InvalidRequest.because(why));
    }
    let key = once.api_key(&caller).with_id(id);
    let plan = secret.plan(&known, &key, raft::now())?;
    // A repetition finds the secret in place, and its receipt.
    let unchanged = || operator::Plan::put(&Resources::new(), [stored.resource.clone()]);
    let plan = if plan.is_empty() { unchanged() } else { plan };
    let written = once.write(&caller, &plan).await?;
    let row = Row { created_unix_ms: stored.created_unix_ms, ..row(&written.resources(&plan), id)? };
    Ok(written.confirmed(&caller, &plan, KeyWithSecret { key: key.reveal(), row }).await)
}

pub(super) async fn revoke(
    caller: Caller<ChangeKeys>,
    Path(Id { id }): Path<Id>,
    IfMatch(expected): IfMatch,
) -> Result<Json<Applied>> {
    row(&caller.read(|state| known(&caller, state, id)), id)?;
    Ok(Json(operator::review::apply(&caller.cluster(), &key::plan_revoke(id, expected)).await?))
}

/// What an operator has set on a key, the token of a tenant can only tighten.
fn check_terms<P>(caller: &Caller<P>, key: &Key, loosened: Option<&str>) -> Result<()> {
    caller.check_change(&key.tenant)?;
    // Older clusters do not know whose key it is.
    let is_operators = |state: &State| {
        state.version() >= ClusterVersion::GOVERNS_TENANTS
            && !state.access().key_origin(key.id).is_some_and(|it| it.is_self_managed)
    };
    match loosened.filter(|_| caller.is_tenants() && caller.read(is_operators)) {
        Some(field) => Err(caller.deny(&format!(
            "{field}: an operator has set the terms of key/{}; a token that is limited to some tenants can only tighten them",
            key.id
        ))),
        None => Ok(()),
    }
}

/// Keys of other tenants than the token's do not exist for it.
fn known<P>(caller: &Caller<P>, state: &State, id: KeyId) -> Resources {
    let is_visible = |stored: &&Arc<Stored>| {
        Key::from_resource(&stored.resource).is_some_and(|key| caller.may_see(&key.tenant))
    };
    let id = ResourceId::Key(id);
    state.get(&id).filter(is_visible).map(|stored| (id, Stored::clone(stored))).into_iter().collect()
}

fn row(known: &Resources, id: KeyId) -> Result<Row> {
    Ok(Row::new(require(known, &ResourceId::Key(id))?))
}
