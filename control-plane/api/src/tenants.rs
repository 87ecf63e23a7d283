//! Tenants, each with the settings of its policy.

use super::caller::{Caller, ChangeTenants, ReadTenants};
use super::error::Result;
use super::input::{Body, IfMatch, Path, Query};
use super::once::Create;
use super::output::{Changed, Created, Page, PageSize, Versioned};
use axum::Json;
use operator::resources::{Fields, require};
use operator::tenant::{self, NewTenant, Row, TenantChange};
use operator::{Applied, Resources};
use schemars::JsonSchema;
use serde::{Deserialize, Deserializer, de};
use serde_json::{Map, Value};
use state::State;
use types::intent::{
    Fault, Guard, Kind, Model, OnFailure, Reason, Region, Resource, ResourceId, Stored, Tenant,
};
use types::{ModelName, TenantName};

#[derive(Deserialize, JsonSchema)]
pub(super) struct Name {
    pub(super) name: TenantName,
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct Selection {
    /// `next` of the previous page.
    after: Option<TenantName>,
    #[serde(default)]
    limit: PageSize,
}

#[derive(JsonSchema)]
#[schemars(transparent)]
pub(super) struct New(NewTenant);

pub(super) async fn list(
    caller: Caller<ReadTenants>,
    Query(selection): Query<Selection>,
) -> Result<Json<Page<Row>>> {
    let after = selection.after.map(ResourceId::Tenant);
    Ok(Json(caller.read(|state| {
        let rows =
            state.by_kind_after(Kind::Tenant, after.as_ref()).filter_map(|stored| match &stored.resource {
                Resource::Tenant(tenant) if caller.may_see(&tenant.name) => {
                    row(&known(state, &tenant.name), &tenant.name).ok()
                }
                _ => None,
            });
        Page::new(rows.map(|row| (row.name.clone(), row)), selection.limit)
    })))
}

pub(super) async fn get(
    caller: Caller<ReadTenants>,
    Path(Name { name }): Path<Name>,
) -> Result<Versioned<Row>> {
    caller.check_tenant(&name)?;
    let row = row(&caller.read(|state| known(state, &name)), &name)?;
    Ok(Versioned(row.revision, row))
}

pub(super) async fn create(
    caller: Caller<ChangeTenants>,
    Create(New(new), once): Create<New>,
) -> Result<Created<Row>> {
    check(&caller, &new.name, &new.settings)?;
    let (plan, id) = (new.plan(), ResourceId::Tenant(new.name.clone()));
    let written = once.write(&caller, &plan).await.map_err(|error| error.while_creating(&id))?;
    let mut known = written.resources(&plan);
    known.extend(caller.read(|state| chosen_policy(state, &new.settings)));
    // Also in a repetition, after that policy has changed.
    Ok(written.created(Row { revision: written.receipt.revision, ..row(&known, &new.name)? }))
}

pub(super) async fn change(
    caller: Caller<ChangeTenants>,
    Path(Name { name }): Path<Name>,
    IfMatch(expected): IfMatch,
    Body(change): Body<TenantChange>,
) -> Result<Versioned<Changed<Row>>> {
    check(&caller, &name, &change)?;
    let read = |state: &State| known(state, &name).into_iter().chain(chosen_policy(state, &change)).collect();
    let version = caller.read(State::version);
    let (after, applied) =
        caller.change(read, |known| Ok(change.plan(known, &name, expected, version)?)).await?;
    let result = row(&after, &name)?;
    Ok(Versioned(result.revision, Changed::new(result, applied)))
}

pub(super) async fn delete(
    caller: Caller<ChangeTenants>,
    Path(Name { name }): Path<Name>,
    IfMatch(expected): IfMatch,
) -> Result<Json<Applied>> {
    caller.check_change(&name)?;
    let version = caller.read(State::version);
    let plan = |known: &Resources| Ok(tenant::removal(known, &name, expected, version)?);
    Ok(Json(caller.change(|state| known(state, &name), plan).await?.1))
}

fn check<P>(caller: &Caller<P>, name: &TenantName, change: &TenantChange) -> Result<()> {
    caller.check_change(name)?;
    if caller.is_tenants() {
        let evades = change.regions.is_some() && caller.read(|state| has_guard_that_fails_open(state, name));
        if let Some(field) =
            change.operators_field().or(evades.then_some("regions while a guard allows what it cannot check"))
        {
            return Err(
                caller.deny(&format!("a token that is limited to some tenants cannot choose their {field}"))
            );
        }
        if let Some(fault) = caller.read(|state| unknown_model(state, name, change)) {
            return Err(operator::Error::Rejected(vec![fault]).into());
        }
    }
    Ok(change.check()?)
}

/// The tenant could evade such a guard, by leaving out the regions of its model.
fn has_guard_that_fails_open(state: &State, name: &TenantName) -> bool {
    let tenant =
        state.get(&ResourceId::Tenant(name.clone())).and_then(|it| Tenant::from_resource(&it.resource));
    let regions = state.by_kind(Kind::Region).filter_map(|it| Region::from_resource(&it.resource));
    let named =
        regions.map(|it| &it.guards).chain(tenant.map(|it| &it.guards)).flat_map(|guards| guards.iter());
    named
        .filter_map(|name| Guard::from_resource(&state.get(&ResourceId::Guard(name.clone()))?.resource))
        .any(|guard| guard.model.is_some() && guard.on_failure == OnFailure::Allow)
}

/// Rejects a missing model and a private one of others alike, so that the difference reveals nothing.
fn unknown_model(state: &State, name: &TenantName, change: &TenantChange) -> Option<Fault> {
    let id = ResourceId::Tenant(name.clone());
    let tenant = state.get(&id).and_then(|stored| Tenant::from_resource(&stored.resource));
    let is_known = |model: &ModelName| {
        let found =
            state.get(&ResourceId::Model(model.clone())).and_then(|it| Model::from_resource(&it.resource));
        found.is_some_and(|it| {
            !it.private || tenant.is_some_and(|tenant| tenant.private_models.contains(model))
        })
    };
    let aliases = change.aliases.iter().flatten().flatten();
    let aliases = aliases.filter_map(|(alias, model)| Some((format!("aliases.{alias}"), model.as_ref()?)));
    let limited = change.model_limits.iter().flatten().flatten().filter(|(_, limits)| limits.is_some());
    let limited = limited.map(|(model, _)| (format!("model_limits.{model}"), model));
    let (field, model) = aliases.chain(limited).find(|(_, model)| !is_known(model))?;
    let reason = Reason::Unknown { id: ResourceId::Model(model.clone()).to_string() };
    Some(Fault { subject: id.to_string(), field, reason })
}

fn chosen_policy(state: &State, change: &TenantChange) -> Option<(ResourceId, Stored)> {
    let id = ResourceId::Policy(change.policy.clone()??);
    Some((id.clone(), Stored::clone(state.get(&id)?)))
}

/// A tenant, its policy or that of its name, and enough users of that to tell whether it is shared.
fn known(state: &State, name: &TenantName) -> Resources {
    let tenant = state.get(&ResourceId::Tenant(name.clone()));
    let used = tenant.and_then(|stored| match &stored.resource {
        Resource::Tenant(tenant) => tenant.policy.clone(),
        _ => None,
    });
    let policy =
        used.or_else(|| name.as_str().parse().ok()).and_then(|name| state.get(&ResourceId::Policy(name)));
    let users = policy.into_iter().flat_map(|policy| state.referring_to(&policy.resource.id(), None).take(2));
    tenant
        .into_iter()
        .chain(policy)
        .chain(users)
        .map(|stored| (stored.resource.id(), Stored::clone(stored)))
        .collect()
}

/// Tenant and policy are one object here, so they have one revision.
fn row(known: &Resources, name: &TenantName) -> Result<Row> {
    let row = Row::new(known, require(known, &ResourceId::Tenant(name.clone()))?);
    Ok(Row { revision: row.last_revision, ..row })
}

// Not derived, because errors in a flattened struct do not name their field.
impl<'de> Deserialize<'de> for New {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> std::result::Result<Self, D::Error> {
        let mut fields = Map::deserialize(deserializer)?;
        let name = fields.remove("name").ok_or_else(|| de::Error::missing_field("name"))?;
        let name =
            TenantName::deserialize(name).map_err(|bad| de::Error::custom(format_args!("name: {bad}")))?;
        let settings = serde_path_to_error::deserialize(Value::Object(fields)).map_err(de::Error::custom)?;
        Ok(Self(NewTenant { name, settings }))
    }
}
