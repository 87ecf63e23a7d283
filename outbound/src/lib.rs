//! Outbound HTTP, except on the request path.
//!
//! - [`client`]: `reqwest`, for services outside the cluster. It uses the [`Proxies`] of the environment.
//! - `buckets`: the same for object stores.
//! - [`probe`]: one request to a role, an engine or a server, on a direct connection to a [`Server`].
//! - [`Trust`]: the CAs for every TLS connection outside the cluster's mutual TLS, on the request path too.
//!
//! Nothing here follows a redirect, so credentials reach only the host that the caller has named.

#[cfg(feature = "buckets")]
pub mod buckets;
mod client;
pub mod probe;
mod server;
mod trust;

pub use client::{BadProxy, Proxies, client};
pub use server::{ConnectError, Server};
pub use trust::{Trust, TrustError};
