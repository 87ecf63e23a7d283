//! What resources, data sources and ephemeral resources implement.
//!
//! Terraform enforces three rules: a plan keeps each configured value as it is spelled, an apply keeps each value that
//! was known in the plan, and no value is unknown after it.

use super::{Diagnostic, Result, Schema, Value};
use crate::provider::Provider;
use async_trait::async_trait;
use std::collections::BTreeMap;

/// Everything that the provider offers, by type name.
#[derive(Default)]
pub struct Catalog {
    pub(super) resources: BTreeMap<&'static str, (Schema, Box<dyn Resource>)>,
    pub(super) data_sources: BTreeMap<&'static str, (Schema, Box<dyn Source>)>,
    pub(super) ephemerals: BTreeMap<&'static str, (Schema, Box<dyn Source>)>,
}

#[async_trait]
pub trait Resource: Send + Sync {
    fn schema(&self) -> Schema;

    /// Checks a configuration without a cluster. Any part of it may be unknown.
    fn validate(&self, _config: &Value) -> Result<()> {
        Ok(())
    }

    /// Amends or rejects the plan of a create, an update or a destroy. Terraform plans again during the apply, with
    /// the values that are known by then.
    async fn plan(&self, _provider: &Provider, _plan: &mut Plan) -> Result<()> {
        Ok(())
    }

    /// The current state, or null if the resource is gone. Not called while the provider's settings are unknown.
    async fn read(&self, provider: &Provider, state: &Value) -> Result<Value>;

    /// If true, a read that fails is a warning and keeps the state, so that a plan can repair a cluster that is down.
    fn outlasts_the_cluster(&self) -> bool {
        false
    }

    async fn create(&self, provider: &Provider, change: &mut Change) -> Result<()>;

    async fn update(&self, provider: &Provider, change: &mut Change) -> Result<()>;

    async fn delete(&self, provider: &Provider, change: &mut Change) -> Result<()>;

    /// Enough of a state for [`read`](Self::read) to find the rest.
    fn import(&self, _id: &str) -> Result<Value> {
        Err(Diagnostic::new("this resource cannot be imported", ""))
    }
}

/// A data source or an ephemeral resource.
#[async_trait]
pub trait Source: Send + Sync {
    fn schema(&self) -> Schema;

    /// Returns the configuration with its computed attributes.
    async fn read(&self, provider: &Provider, config: &Value) -> Result<Value>;
}

pub struct Plan {
    /// Null for a create.
    pub prior: Value,
    /// With write-only attributes. Null for a destroy.
    pub config: Value,
    /// The configuration with computed attributes. Only those may be changed. Null for a destroy.
    pub planned: Value,
    /// Attributes whose change replaces the resource. It starts with those that the schema marks.
    pub replaced_by: Vec<String>,
    pub warnings: Vec<Diagnostic>,
}

pub struct Change {
    /// Null for a create.
    pub prior: Value,
    /// With write-only attributes. Null for a delete.
    pub config: Value,
    /// Becomes the state after a success. Set its unknown attributes.
    pub planned: Value,
    /// Becomes the state after an error. It starts as `prior`; set it after each step that is followed by another.
    pub reached: Value,
    pub warnings: Vec<Diagnostic>,
}

impl Catalog {
    #[must_use]
    pub fn resource(mut self, name: &'static str, resource: impl Resource + 'static) -> Self {
        self.resources.insert(name, (resource.schema(), Box::new(resource)));
        self
    }

    #[must_use]
    pub fn data_source(mut self, name: &'static str, source: impl Source + 'static) -> Self {
        self.data_sources.insert(name, (source.schema(), Box::new(source)));
        self
    }

    /// Like a data source, but in neither plan nor state. Terraform reads it again for each plan and each apply.
    #[must_use]
    pub fn ephemeral(mut self, name: &'static str, source: impl Source + 'static) -> Self {
        self.ephemerals.insert(name, (source.schema(), Box::new(source)));
        self
    }
}
