//! What the console needs from the process that serves it.

use crate::Person;
use async_trait::async_trait;
use operator::Cluster;
use operator::explain::Response;
use operator::hosts::Hosts;
use operator::status::Firsthand;
use serde::Serialize;
use std::sync::LazyLock;
use types::NodeKey;

#[async_trait]
pub trait Site: Send + Sync {
    /// The cluster as this person may use it. What all visitors share is read without one.
    fn cluster(&self, person: Option<&Person>) -> Cluster;

    /// A page of each edge's admin port.
    async fn ask_edges(&self, path: &str) -> Vec<(NodeKey, Response)>;

    /// Where to try a model; `None` if no edge is known.
    fn endpoint(&self, hosts: &Hosts) -> Option<Endpoint>;

    async fn firsthand(&self) -> Firsthand {
        Firsthand::default()
    }

    /// What a command needs at its end to mean this cluster, with a space before it.
    fn options(&self) -> String {
        String::new()
    }
}

/// The drills that are built in. The caller lists them, so that an edit to one does not recompile the console.
pub type Drills = &'static LazyLock<Vec<Drill>>;

#[derive(Serialize)]
pub struct Drill {
    pub name: &'static str,
    pub title: String,
    pub promise: String,
    pub hypothesis: String,
}

pub struct Endpoint {
    /// Ends in `/v1`.
    pub url: String,
    /// For visitors who enter none.
    pub key: Option<String>,
    /// In PEM. It is trusted besides the CAs of this host.
    pub authority: Option<String>,
}
