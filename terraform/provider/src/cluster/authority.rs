//! `rhumb_authority`: the public halves of the CA and of the key that signs packages.

use super::Secret;
use crate::protocol::{Attribute, Change, Diagnostic, Plan, Resource, Result, Schema, Type, Value};
use crate::provider::Provider;
use async_trait::async_trait;
use time::OffsetDateTime;

pub(super) struct Authority;

#[async_trait]
impl Resource for Authority {
    fn schema(&self) -> Schema {
        Schema::new(
            "The CA of a cluster and the key of its packages, from the provider's secret. Needs no cluster.",
            [
                Attribute::computed("certificate", Type::String, "Of the CA, in PEM."),
                Attribute::computed("package_key", Type::String, "The OpenPGP public key for apt, armored."),
            ],
        )
    }

    async fn plan(&self, provider: &Provider, plan: &mut Plan) -> Result<()> {
        if plan.config.is_null() {
            return Ok(());
        }
        match (Secret::from_provider(provider)?, plan.prior["certificate"].as_str()) {
            (Some(secret), Some(certificate)) if !secret.owns(certificate) => Err(Diagnostic::new(
                "the provider's secret is not the one of this cluster",
                "The CA in the state was made from another secret, and hosts would reject all that follows from this \
                 one. Restore that secret. To change it deliberately, remove this resource with `terraform state rm`.",
            )),
            _ => Ok(()),
        }
    }

    async fn read(&self, _: &Provider, state: &Value) -> Result<Value> {
        Ok(state.clone())
    }

    async fn create(&self, provider: &Provider, change: &mut Change) -> Result<()> {
        let secret = Secret::known(Secret::from_provider(provider)?)?;
        change.planned.set("certificate", secret.certificate(OffsetDateTime::now_utc()));
        change.planned.set("package_key", secret.package_key().public());
        Ok(())
    }

    async fn update(&self, _: &Provider, _: &mut Change) -> Result<()> {
        Ok(())
    }

    async fn delete(&self, _: &Provider, _: &mut Change) -> Result<()> {
        Ok(())
    }
}
