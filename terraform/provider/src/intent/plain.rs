//! Kinds whose attributes are exactly their fields.

use super::{Kind, fields};
use crate::protocol::{Diagnostic, Result, Schema, Value};
use operator::resources::{Fields, find};
use operator::{Plan, Resources};
use types::intent::{self, Guard, Issuer, Model, Policy, Resource, ResourceId, Tenant, Tool};
use types::{GuardName, ModelVersion};

impl Kind for Tenant {
    const KIND: intent::Kind = intent::Kind::Tenant;

    fn schema() -> Schema {
        fields::schema_for::<Self>()
            .replaced_by(&["name"])
            .adopting(&[SUSPENDED, GUARDS])
            .without(&BY_COMMANDS)
    }

    /// An apply that says nothing about a suspension or guards must not lift them.
    fn changes(value: &Value, known: &Resources) -> Result<Plan> {
        let mut tenant: Self = fields::parse(fields::without(value, &[SUSPENDED, GUARDS]))?;
        let stored = find::<Self>(known, &ResourceId::Tenant(tenant.name.clone()));
        tenant.suspended = match value[SUSPENDED] {
            Value::Bool(is_suspended) => is_suspended,
            _ => stored.is_some_and(|stored| stored.suspended),
        };
        tenant.guards = guards(value, stored.map(|it| &it.guards[..]))?.into();
        tenant.cache_generation = stored.map_or(0, |stored| stored.cache_generation);
        tenant.cancelled_batches = stored.map(|stored| stored.cancelled_batches.clone()).unwrap_or_default();
        tenant.suspended_subjects =
            stored.map(|stored| stored.suspended_subjects.clone()).unwrap_or_default();
        Ok(Plan::put(known, [Resource::Tenant(tenant)]))
    }

    fn attributes(resource: &Resource, _: &Resources) -> Value {
        let mut value =
            Value::from(fields::without(&operator::difference::inner(resource).into(), &BY_COMMANDS));
        value.set(SUSPENDED, Value::Bool(Self::from_resource(resource).is_some_and(|it| it.suspended)));
        let named = Self::from_resource(resource).into_iter().flat_map(|it| it.guards.iter());
        value.set(GUARDS, Value::from_iter(named.map(GuardName::as_str)));
        value
    }
}

impl Kind for Policy {
    const KIND: intent::Kind = intent::Kind::Policy;

    fn schema() -> Schema {
        fields::schema_for::<Self>().replaced_by(&["name"])
    }

    fn changes(value: &Value, known: &Resources) -> Result<Plan> {
        Ok(Plan::put(known, [Resource::Policy(fields::parse(value.to_json())?)]))
    }
}

impl Kind for Guard {
    const KIND: intent::Kind = intent::Kind::Guard;

    fn schema() -> Schema {
        fields::schema_for::<Self>().replaced_by(&["name"])
    }

    fn changes(value: &Value, known: &Resources) -> Result<Plan> {
        Ok(Plan::put(known, [Resource::Guard(fields::parse(value.to_json())?)]))
    }
}

impl Kind for Issuer {
    const KIND: intent::Kind = intent::Kind::Issuer;

    fn schema() -> Schema {
        fields::schema_for::<Self>().replaced_by(&["name"])
    }

    fn changes(value: &Value, known: &Resources) -> Result<Plan> {
        Ok(Plan::put(known, [Resource::Issuer(fields::parse(value.to_json())?)]))
    }
}

impl Kind for Tool {
    const KIND: intent::Kind = intent::Kind::Tool;

    fn schema() -> Schema {
        fields::schema_for::<Self>().replaced_by(&["name"])
    }

    fn changes(value: &Value, known: &Resources) -> Result<Plan> {
        Ok(Plan::put(known, [Resource::Tool(fields::parse(value.to_json())?)]))
    }
}

impl Kind for Model {
    const KIND: intent::Kind = intent::Kind::Model;
    const CONTEXT: &[intent::Kind] = &[intent::Kind::Version];

    fn schema() -> Schema {
        fields::schema_for::<Self>().replaced_by(&["name"])
    }

    fn changes(value: &Value, known: &Resources) -> Result<Plan> {
        Ok(Plan::put(known, [Resource::Model(fields::parse(value.to_json())?)]))
    }

    /// A rollout or a price adds a version for the servers that state none, and no configuration has that.
    fn removal(id: &ResourceId, known: &Resources) -> Plan {
        let ResourceId::Model(name) = id else { return Plan::default() };
        let unnamed = ResourceId::Version(ModelVersion::for_servers(name));
        Plan::remove(known.get(&unnamed).into_iter().chain(known.get(id)))
    }
}

/// The guards of a tenant or region: those of its attributes, or else those that it has.
pub(super) fn guards(value: &Value, stored: Option<&[GuardName]>) -> Result<Vec<GuardName>> {
    match value[GUARDS].to_json() {
        serde_json::Value::Null => Ok(stored.unwrap_or_default().to_vec()),
        named => serde_json::from_value(named).map_err(|why| Diagnostic::invalid(GUARDS, why)),
    }
}

pub(super) const GUARDS: &str = "guards";
/// Commands write these fields of a tenant, which configure nothing.
const BY_COMMANDS: [&str; 3] = ["cache_generation", "cancelled_batches", "suspended_subjects"];
pub(super) const SUSPENDED: &str = "suspended";
