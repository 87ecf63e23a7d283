//! Publishes the edges of a domain to Route 53 and to webhooks, for a name that stays with another DNS provider.
//!
//! Each call carries the whole [`Snapshot`] and keeps no state. So it can be cancelled at any point, and another leader
//! can repeat it.

mod check;
mod error;
#[cfg(test)]
mod mock;
#[cfg_attr(not(feature = "aws"), path = "without_aws.rs")]
mod route53;
mod snapshot;
mod webhook;

pub use check::EdgeChecker;
pub use error::Error;
pub use route53::Route53;
pub use snapshot::{Edge, Name, Region, Snapshot};
pub use webhook::to_webhook;
