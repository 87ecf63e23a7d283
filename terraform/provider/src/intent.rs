//! The resources that operators write.
//!
//! A [`Kind`] says which changes make the cluster match some attributes. The rest follows from that, in [`lifecycle`]:
//! a state has drifted exactly if it would cause a change, however its values are spelled.
//!
//! - [`fields`]: attributes from the types of the intent; [`drift`]: the state that is true; [`store`]: reads and writes
//! - [`rules`]: the values that no cluster accepts
//! - [`plain`], [`key`], [`region`], [`node`], [`version`], [`deployment`], [`domain`]: the kinds

mod deployment;
mod domain;
mod drift;
mod fields;
mod key;
mod lifecycle;
mod node;
mod plain;
mod region;
mod rules;
mod store;
mod version;

use crate::protocol::{Catalog, Diagnostic, Plan, Result, Schema, Value};
use crate::provider::Provider;
use async_trait::async_trait;
use lifecycle::{Lookup, Managed};
use operator::Resources;
use types::intent::{self, Fault, Resource, ResourceId};

pub fn add_to(catalog: Catalog) -> Catalog {
    fn add<K: Kind>(catalog: Catalog, name: &'static str) -> Catalog {
        catalog.resource(name, Managed::<K>::new()).data_source(name, Lookup(Managed::<K>::new()))
    }
    let catalog = intent::Kind::ALL.into_iter().fold(catalog, |catalog, kind| match kind {
        intent::Kind::Tenant => add::<intent::Tenant>(catalog, "rhumb_tenant"),
        intent::Kind::Policy => add::<intent::Policy>(catalog, "rhumb_policy"),
        intent::Kind::Guard => add::<intent::Guard>(catalog, "rhumb_guard"),
        intent::Kind::Issuer => add::<intent::Issuer>(catalog, "rhumb_issuer"),
        intent::Kind::Tool => add::<intent::Tool>(catalog, "rhumb_tool"),
        intent::Kind::Key => add::<intent::Key>(catalog, "rhumb_key"),
        intent::Kind::Region => add::<intent::Region>(catalog, "rhumb_region"),
        intent::Kind::Node => add::<intent::Node>(catalog, "rhumb_node"),
        intent::Kind::Model => add::<intent::Model>(catalog, "rhumb_model"),
        intent::Kind::Version => add::<intent::Version>(catalog, "rhumb_model_version"),
        intent::Kind::Deployment => add::<intent::Deployment>(catalog, "rhumb_deployment"),
        intent::Kind::Domain => add::<intent::Domain>(catalog, "rhumb_domain"),
        // These come with another resource, or only commands and the leader write them.
        intent::Kind::Zone
        | intent::Kind::Drain
        | intent::Kind::Pool
        | intent::Kind::Split
        | intent::Kind::Rollout
        | intent::Kind::Freeze
        | intent::Kind::Frontend
        | intent::Kind::DnsKey
        | intent::Kind::Certificate
        | intent::Kind::Acme
        | intent::Kind::FormerStore
        | intent::Kind::Erasure
        | intent::Kind::GpuJob
        | intent::Kind::Adoption => catalog,
    });
    catalog.ephemeral("rhumb_key", key::FullKey)
}

/// In each method, `known` has the resource itself if it exists, and all of the kinds in `CONTEXT`.
#[async_trait]
trait Kind: Send + Sync + 'static {
    const KIND: intent::Kind;
    const CONTEXT: &[intent::Kind] = &[];
    /// The attributes by which a data source finds it. The first is the name in its id.
    const NAMED_BY: &[&str] = &["name"];
    /// The attributes that only tell the provider what to do. A data source lacks them.
    const SETTINGS: &[&str] = &[];

    fn schema() -> Schema;

    /// The write that makes the cluster match the attributes; empty if it does.
    fn changes(value: &Value, known: &Resources) -> Result<operator::Plan>;

    /// The attributes of what exists, with the computed ones.
    fn attributes(resource: &Resource, _known: &Resources) -> Value {
        operator::difference::inner(resource).into()
    }

    fn id(value: &Value, _known: &Resources) -> Result<ResourceId> {
        id(Self::KIND, Self::NAMED_BY[0], value)
    }

    /// The attributes that the id of an import stands for.
    fn import(id: &str) -> Value {
        Value::object([(Self::NAMED_BY[0], id.into())])
    }

    /// Checks a configuration whose values are all known, apart from what needs the cluster.
    fn validate(config: &Value) -> Result<()> {
        Self::changes(config, &Resources::new()).map(drop)
    }

    /// The faults that the configuration has in any cluster, whatever else the plan does.
    fn faults(_prior: &Value, config: &Value) -> Result<Vec<Fault>> {
        Self::changes(config, &Resources::new()).map(|plan| rules::faults(&plan))
    }

    async fn plan(_provider: &Provider, _plan: &mut Plan) -> Result<()> {
        Ok(())
    }

    /// Waits until a write has had its effect, and keeps `known` current.
    async fn settle(_provider: &Provider, _value: &Value, _known: &mut Resources) -> Result<()> {
        Ok(())
    }

    /// The write that removes it, with all that cannot exist without it.
    fn removal(id: &ResourceId, known: &Resources) -> operator::Plan {
        operator::Plan::remove(known.get(id))
    }

    async fn before_removal(_provider: &Provider, _state: &Value) -> Result<()> {
        Ok(())
    }
}

fn id(kind: intent::Kind, attribute: &str, value: &Value) -> Result<ResourceId> {
    let name = value[attribute].as_str().unwrap_or_default();
    format!("{kind}/{name}").parse().map_err(|error| Diagnostic::invalid(attribute, error))
}

impl From<operator::Error> for Diagnostic {
    fn from(error: operator::Error) -> Self {
        Self::new("the cluster does not allow this change", error)
    }
}
