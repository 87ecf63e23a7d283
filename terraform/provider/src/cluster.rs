//! What founds and runs a cluster, with no secret in a plan or a state.
//!
//! In reading order:
//! - [`secret`]: the one secret, from which all others are derived
//! - [`authority`]: the CA; [`package_index`]: the apt source, with [`deb`] and [`openpgp`]
//! - [`holder`]: what a join token is for; [`credentials`]: what hosts get; [`join_token`]: what the cluster gets
//! - [`hosts`]: the resource that waits for the voters, with [`guard`], [`upgrade`] and [`wait`]

mod authority;
mod credentials;
mod deb;
mod guard;
mod holder;
mod hosts;
mod join_token;
mod openpgp;
mod package_index;
mod secret;
mod upgrade;
mod wait;

pub use secret::Secret;

use crate::protocol::{Catalog, Diagnostic, Result, Value};
use std::fmt::Display;
use std::time::Duration;

pub fn add_to(catalog: Catalog) -> Catalog {
    catalog
        .resource("rhumb_authority", authority::Authority)
        .resource("rhumb_package_index", package_index::PackageIndex)
        .resource("rhumb_join_token", join_token::JoinToken)
        .resource("rhumb_cluster", hosts::Cluster)
        .ephemeral("rhumb_join_token", credentials::JoinToken)
        .ephemeral("rhumb_founding", credentials::Founding)
}

/// An attribute that is a string. `None` if it is null or unknown.
fn parsed<T, E: Display>(
    object: &Value,
    name: &str,
    parse: fn(&str) -> std::result::Result<T, E>,
) -> Result<Option<T>> {
    object[name].as_str().map(parse).transpose().map_err(|why| Diagnostic::invalid(name, why))
}

/// Otherwise Terraform makes an ordinary plan first, which a provider cannot tell from any other.
const TO_DESTROY: &str = "To destroy everything instead, run `terraform destroy -refresh=false`.";
/// Certificates and signatures are dated back by this much, for hosts whose clock is behind that of Terraform.
const CLOCK_SKEW: Duration = Duration::from_secs(3_600);
