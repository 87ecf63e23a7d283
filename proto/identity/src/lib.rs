//! Certificates identify the processes of a cluster. This crate issues, stores and renews them, and builds mutual TLS
//! on them.
//!
//! In reading order:
//! - [`name`]: the name in a certificate
//! - [`authority`]: signs certificates
//! - [`files`]: stores an identity on disk
//! - [`renewal`]: requests and checks the next certificate
//! - [`trusted`]: which certificates a process accepts
//! - [`tls`]: client and server configurations
//! - [`live`]: configurations that follow each renewal
//! - [`refusal`]: why a certificate was refused
//! - [`server`]: the HTTP/2 server that voters and region agents run
//! - [`public`]: the certificate that HTTPS clients see
//! - [`bootstrap`]: connections of those who have no valid certificate yet

pub mod authority;
pub mod bootstrap;
pub mod files;
pub mod live;
pub mod name;
pub mod named;
pub mod public;
pub mod refusal;
pub mod renewal;
pub mod server;
pub mod tls;
pub mod trusted;

pub use authority::{Authority, AuthorityError, CERTIFICATE_LIFE, OPERATOR_LIFE, SignError};
pub use files::{Identity, LoadError, ends_soon};
pub use live::Live;
pub use name::{BadIdentityName, Name, Subject, region_and_name};
pub use renewal::{Renewal, RenewalError};
pub use tls::{PeerError, peer_name};
pub use trusted::{BadTrust, Trusted};
pub use types::access::Role;
