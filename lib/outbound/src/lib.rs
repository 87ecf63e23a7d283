//! Outbound HTTP, except on the request path.
//!
//! - [`client`]: `reqwest`, for services outside the cluster. It uses the [`Proxies`] of the environment.
//! - `buckets`: the same for object stores.
//! - [`store`]: opens a [`Destination`], which is a directory or a bucket.
//! - `aws`: signed requests to the APIs of AWS.
//! - [`oidc`]: the endpoints and keys of identity providers.
//! - [`webhook`]: signed messages to the operator's own services.
//! - [`response`]: bodies, excerpts and `retry-after` of what such services respond.
//! - [`probe`]: one request to a role, an engine or a server, on a direct connection to a [`Server`].
//! - [`preflight`]: tries such services and stores for `rhumb doctor`.
//! - [`Trust`]: the CAs for every TLS connection outside the cluster's mutual TLS, on the request path too.
//!
//! Nothing here follows a redirect, so credentials reach only the host that the caller has named.

#[cfg(feature = "aws")]
pub mod aws;
#[cfg(feature = "buckets")]
mod aws_profile;
#[cfg(feature = "buckets")]
pub mod buckets;
mod client;
pub mod oidc;
pub mod preflight;
pub mod probe;
pub mod response;
mod server;
pub mod store;
mod trust;
mod unverified;
pub mod webhook;

pub use client::{BadProxy, Proxies, client};
pub use server::{ConnectError, Server};
pub use trust::{Trust, TrustError, crypto_provider};
pub use types::destination::{BadDestination, Cloud, Destination};
pub use unverified::{Shown, Witness};

/// An environment variable. As in the clouds' SDKs, an empty one counts as not set.
pub fn variable(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|value| !value.is_empty())
}
