//! Commands that read and change a cluster through its control plane.
//!
//! [`context`] says which cluster, and [`cluster`] reads and writes its resources. One file per noun: [`tenant`],
//! [`key`], [`model`] with [`price`], [`deployment`], [`region`] and [`node`] with [`drain`], [`usage`],
//! [`cluster_version`], [`member`], [`status`], [`backup`], [`restore`]. [`limits`] are the same for tenants and keys, and
//! [`history`] is what a new tenant inherits.
//! Hosts and people: [`invite`], [`hosts`], [`logs`], [`upgrade`]; [`operators`], [`login`], [`approval`], [`audit`],
//! [`certificate`].
//! [`get`] and [`apply`] use files: [`document`] reads and writes them, [`difference`] compares them with the cluster.
//! [`confirm`] asks before a change, and [`unconfirmed`] names the edges that do not use it yet.

pub mod apply;
pub mod approval;
pub mod audit;
pub mod backup;
pub mod certificate;
pub mod cluster;
pub mod cluster_version;
pub mod confirm;
pub mod context;
pub mod deployment;
pub mod drain;
pub mod get;
pub mod hints;
pub mod history;
pub mod hosts;
pub mod invite;
pub mod key;
pub mod limits;
pub mod login;
pub mod logs;
pub mod member;
pub mod model;
pub mod node;
pub mod operators;
pub mod price;
pub mod region;
pub mod restore;
pub mod status;
pub mod tenant;
pub mod unconfirmed;
pub mod upgrade;
pub mod usage;

pub use context::ClusterOptions;
use operator::difference;

mod document {
    pub use operator::document::{Document, write};

    #[cfg(test)]
    pub mod tests {
        pub fn known(text: &str) -> operator::Resources {
            let (revision, created_unix_ms) = (types::intent::Revision(7), types::UnixMs(1));
            let stored = |resource| types::intent::Stored { resource, revision, created_unix_ms };
            let resources = super::Document::parse(text).unwrap().resources;
            resources.into_iter().map(|(id, resource)| (id, stored(resource))).collect()
        }
    }
}
