//! Publishes the edges of a domain to Route 53 and to webhooks, for a name that stays with another DNS provider.
//!
//! Each call carries the whole [`Snapshot`] and keeps no state. So it can be cancelled at any point, and another leader
//! can repeat it.

mod check;
mod error;
#[cfg(test)]
mod mock;
mod picture;
#[cfg_attr(not(feature = "aws"), path = "without_aws.rs")]
mod route53;
mod webhook;

pub use check::check_edges;
pub use error::Error;
pub use picture::{Edge, Name, Region, Snapshot};
pub use route53::Route53;
pub use webhook::to_webhook;
