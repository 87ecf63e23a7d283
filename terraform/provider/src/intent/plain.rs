//! Kinds whose attributes are exactly their fields.

use super::{Kind, fields};
use crate::protocol::{Result, Schema, Value};
use operator::resources::{Fields, find};
use operator::{Plan, Resources};
use types::ModelVersion;
use types::intent::{self, Model, Policy, Resource, ResourceId, Tenant};

impl Kind for Tenant {
    const KIND: intent::Kind = intent::Kind::Tenant;

    fn schema() -> Schema {
        fields::schema_for::<Self>().replaced_by(&["name"]).adopting(&[SUSPENDED])
    }

    /// An apply that says nothing about a suspension must not lift it.
    fn changes(value: &Value, known: &Resources) -> Result<Plan> {
        let mut tenant: Self = fields::parse(fields::without(value, &[SUSPENDED]))?;
        let stored = find::<Self>(known, &ResourceId::Tenant(tenant.name.clone()));
        tenant.suspended = match value[SUSPENDED] {
            Value::Bool(is_suspended) => is_suspended,
            _ => stored.is_some_and(|stored| stored.suspended),
        };
        Ok(Plan::put(known, [Resource::Tenant(tenant)]))
    }

    fn attributes(resource: &Resource, _: &Resources) -> Value {
        let mut value = Value::from(operator::difference::inner(resource));
        value.set(SUSPENDED, Value::Bool(Self::from_resource(resource).is_some_and(|it| it.suspended)));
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

const SUSPENDED: &str = "suspended";
