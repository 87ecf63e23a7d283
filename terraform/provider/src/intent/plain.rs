//! Kinds whose attributes are exactly their fields.

use super::{Kind, fields};
use crate::protocol::{Result, Schema, Value};
use operator::{Plan, Resources};
use types::intent::{self, Policy, Resource, Tenant};

impl Kind for Tenant {
    const KIND: intent::Kind = intent::Kind::Tenant;

    fn schema() -> Schema {
        fields::of::<Self>().replaced_by(&["name"])
    }

    fn changes(value: &Value, known: &Resources) -> Result<Plan> {
        Ok(Plan::put(known, [Resource::Tenant(fields::parse(value.to_json())?)]))
    }
}

impl Kind for Policy {
    const KIND: intent::Kind = intent::Kind::Policy;

    fn schema() -> Schema {
        fields::of::<Self>().replaced_by(&["name"])
    }

    fn changes(value: &Value, known: &Resources) -> Result<Plan> {
        Ok(Plan::put(known, [Resource::Policy(fields::parse(value.to_json())?)]))
    }
}
