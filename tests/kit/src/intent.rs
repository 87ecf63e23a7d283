//! Resources with plain values, so that a new field changes one place in the tests.

use std::net::SocketAddr;
use types::intent::{
    Agent, Deployment, Incarnation, Model, Node, NodeKind, Placement, Position, Resource, Revision, Stored,
    Version,
};
use types::{ModelVersion, UnixMs};

pub const INCARNATION: u64 = 7;
/// When every resource was created. It is not a whole second, so that rounding shows.
pub const CREATED: UnixMs = UnixMs(1_700_000_000_999);

pub fn position(revision: u64) -> Position {
    Position { incarnation: Incarnation(INCARNATION), revision: Revision(revision) }
}

pub fn stored(resource: Resource, revision: u64) -> Stored {
    Stored { resource, revision: Revision(revision), created_unix_ms: CREATED }
}

/// A node with an agent, in zone `a`. Whatever its name, edges expect the certificate of `n1`.
pub fn node(region: &str, name: &str, ingress: SocketAddr) -> Resource {
    let server_name = format!("n1.region-agent.{region}.rhumb.internal");
    Resource::Node(Box::new(Node {
        key: format!("{region}/{name}").parse().unwrap(),
        zone: "a".parse().unwrap(),
        kind: NodeKind::Agent(Agent::at(ingress, server_name)),
    }))
}

pub fn model(name: &str) -> Resource {
    Resource::Model(Model::named(name.parse().unwrap()).into())
}

pub fn digest(number: u32) -> ModelVersion {
    format!("sha256:{number:064x}").parse().unwrap()
}

pub fn version(model: &str, number: u32, source: &str) -> Resource {
    let (model, source) = (model.parse().unwrap(), source.to_owned());
    Resource::Version(Box::new(Version::new(digest(number), model, source)))
}

/// One replica on each node of these regions.
pub fn deployment(model: &str, number: u32, regions: &[&str]) -> Resource {
    let place = |region: &&str| Placement::per_node(region.parse().unwrap(), 1);
    Resource::Deployment(Box::new(Deployment::new(
        model.parse().unwrap(),
        digest(number),
        regions.iter().map(place).collect(),
    )))
}
