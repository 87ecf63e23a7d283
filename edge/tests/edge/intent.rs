//! The intent of the test world: two regions with a node each, two models and a few tenants.

use crate::node::Node;
use client::Snapshot;
use kit::intent::{deployment, model, node, position, stored, version};
use types::intent::{self, Drain, Kind, Model, Policy, Region, Resource, Resume, Revision, Tenant, Zone};
use types::{ApiKey, Place, Priority};

pub const VERSION: &str = "sha256:0000000000000000000000000000000000000000000000000000000000000001";

pub fn models(resources: &mut [Resource]) -> impl Iterator<Item = &mut Model> {
    resources.iter_mut().filter_map(|resource| match resource {
        Resource::Model(model) => Some(&mut **model),
        _ => None,
    })
}

/// The API key of this tenant.
pub fn key(tenant: &str) -> ApiKey {
    ApiKey::from_random([tenant.len() as u8; 10], [7; 32])
}

/// The key as a resource of the control plane.
pub fn key_of(tenant: &str) -> intent::Key {
    intent::Key::new(&key(tenant), tenant.parse().unwrap())
}

pub fn tenant(name: &str, policy: &str) -> Resource {
    Resource::Tenant(Tenant { policy: Some(policy.parse().unwrap()), ..Tenant::named(name.parse().unwrap()) })
}

pub fn drain(scope: &str) -> Resource {
    Resource::Drain(Drain {
        scope: scope.parse().unwrap(),
        reason: "a test".to_owned(),
        until_unix_ms: None,
        pod: false,
    })
}

/// The tenant `anyone` may use all regions and `european` only eu-west; `approximate` and `off` are named after how their
/// streams are resumed.
pub fn world(near: &Node, far: &Node) -> Vec<Resource> {
    let region = |name: &str, latitude, longitude| {
        Resource::Region(Region::at(name.parse().unwrap(), Place { latitude, longitude }))
    };
    let zone =
        |region: &str| Resource::Zone(Zone { region: region.parse().unwrap(), name: "a".parse().unwrap() });
    let policy = |name: &str, region: Option<&str>, resume| {
        Resource::Policy(Policy {
            regions: region.map(|region| vec![region.parse().unwrap()]).into(),
            priority: Priority::Batch,
            resume,
            ..Policy::named(name.parse().unwrap())
        })
    };
    let mut resources = vec![
        region("us-east", 39.0, -77.5),
        // On the other side of the Earth, so that the near node is preferred even if a busy machine delays its first
        // responses.
        region("eu-west", -39.0, 102.5),
        zone("us-east"),
        zone("eu-west"),
        node("us-east", "n1", near.address),
        node("eu-west", "n1", far.address),
        policy("anywhere", None, Resume::Exact),
        policy("europe", Some("eu-west"), Resume::Exact),
        policy("lenient", None, Resume::Approximate),
        policy("strict", None, Resume::Off),
        tenant("anyone", "anywhere"),
        tenant("european", "europe"),
        tenant("approximate", "lenient"),
        tenant("off", "strict"),
        Resource::Key(key_of("anyone")),
        Resource::Key(key_of("european")),
        Resource::Key(key_of("approximate")),
        Resource::Key(key_of("off")),
    ];
    for (number, name) in (1..).zip(["m", "another"]) {
        let regions = ["us-east", "eu-west"];
        resources.extend([
            model(name),
            version(name, number, "file:///models"),
            deployment(name, number, &regions),
        ]);
    }
    resources
}

/// A snapshot of some kinds of resources, as an edge keeps it on disk.
pub fn snapshot(resources: &[Resource], kinds: &[Kind]) -> Snapshot {
    let selected = resources.iter().filter(|resource| kinds.contains(&resource.kind()));
    Snapshot::new(position(1), Revision(0), selected.map(|resource| stored(resource.clone(), 1)))
}

pub const ROUTING: [Kind; 7] =
    [Kind::Region, Kind::Zone, Kind::Node, Kind::Model, Kind::Version, Kind::Deployment, Kind::Drain];
pub const TENANTS: [Kind; 4] = [Kind::Policy, Kind::Tenant, Kind::Key, Kind::Model];
