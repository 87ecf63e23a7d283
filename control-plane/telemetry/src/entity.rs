//! What requests, findings and changes are about.

#![deny(clippy::wildcard_enum_match_arm)]

use crate::FindingKind;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::fmt::{self, Display};
use std::str::FromStr;
use types::intent::{DrainScope, ResourceId};
use types::{HardwareName, ModelName, RegionName};

/// A tenant, or something that its requests depend on, as `KIND/NAME`: for example `guard/standard` or `store/eu-west`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
pub struct Entity(String);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum EntityKind {
    /// With its limits.
    Tenant,
    /// With its limits.
    Key,
    Policy,
    Issuer,
    Guard,
    Tool,
    /// Also an adapter.
    Model,
    /// Those of one model.
    Fallbacks,
    /// One kind of hardware of a model in a region: `REGION/MODEL/KIND`, or `REGION/MODEL` for the model's own settings.
    Hardware,
    Node,
    /// Those of one region, as are the next three.
    Agents,
    Edges,
    Store,
    /// The search in its vector stores.
    Search,
    Region,
    /// A job on idle GPUs. No request depends on one.
    Job,
}

types::text_enum! { EntityKind {
    Tenant: "tenant",
    Key: "key",
    Policy: "policy",
    Issuer: "issuer",
    Guard: "guard",
    Tool: "tool",
    Model: "model",
    Fallbacks: "fallbacks",
    Hardware: "hardware",
    Node: "node",
    Agents: "agents",
    Edges: "edges",
    Store: "store",
    Search: "search",
    Region: "region",
    Job: "job",
} or BadEntity }

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(
    "must be KIND/NAME, with a kind such as tenant, key, issuer, guard, tool, model, node, store or region"
)]
pub struct BadEntity;

impl EntityKind {
    pub fn named(self, name: impl Display) -> Entity {
        Entity(format!("{self}/{name}"))
    }

    /// How its health is known: the findings that say that it has stopped working, the most exact first. Such a finding
    /// explains those about all that cannot do without it.
    pub fn outages(self) -> &'static [FindingKind] {
        match self {
            Self::Tenant | Self::Key | Self::Policy => &[FindingKind::TenantOutage],
            Self::Issuer => &[FindingKind::IssuerKeys, FindingKind::TokensRejected],
            Self::Guard => &[FindingKind::GuardFails],
            Self::Tool => &[FindingKind::ToolFails],
            Self::Model | Self::Fallbacks => &[FindingKind::Adapter, FindingKind::ModelOutage],
            Self::Node | Self::Agents => {
                &[FindingKind::Server, FindingKind::Agent, FindingKind::Unreachable, FindingKind::Role]
            }
            // It works while one of its replicas does.
            Self::Hardware => &[],
            Self::Edges => &[FindingKind::Edges],
            Self::Store => &[FindingKind::StoreFails],
            Self::Search => &[FindingKind::SearchFails],
            Self::Region => &[FindingKind::Region],
            Self::Job => &[FindingKind::GpuJob],
        }
    }
}

impl Entity {
    /// `None` for a kind of a newer release.
    pub fn kind(&self) -> Option<EntityKind> {
        self.0.split_once('/')?.0.parse().ok()
    }

    pub fn name(&self) -> &str {
        self.0.split_once('/').map_or("", |(_, name)| name)
    }

    pub fn is(&self, kind: EntityKind) -> bool {
        self.kind() == Some(kind)
    }

    /// The region that it is a part of.
    pub fn region(&self) -> Option<Self> {
        use EntityKind::{Agents, Edges, Hardware, Node, Region, Search, Store};
        let name = self.name().split('/').next()?;
        matches!(self.kind()?, Hardware | Node | Agents | Edges | Store | Search | Region)
            .then(|| Region.named(name))
    }

    pub fn from_hardware(region: &RegionName, model: &ModelName, kind: Option<&HardwareName>) -> Self {
        let kind = kind.map(|kind| format!("/{kind}")).unwrap_or_default();
        EntityKind::Hardware.named(format!("{region}/{model}{kind}"))
    }

    pub fn from_drain(scope: &DrainScope) -> Self {
        match scope {
            DrainScope::Region(region) => EntityKind::Region.named(region),
            DrainScope::Node(node) => EntityKind::Node.named(node),
        }
    }

    /// What a change of a resource is about. `fields` are those that have changed, as far as that is known.
    pub fn changed_with(id: &ResourceId, fields: &[String]) -> Vec<Self> {
        let entity = match id {
            ResourceId::Region(region) if fields.is_empty() => EntityKind::Region.named(region),
            ResourceId::Region(region) => {
                let part = |field: &String| match field.as_str() {
                    "guards" => EntityKind::Edges.named(region),
                    "store" | "grace_seconds" => EntityKind::Store.named(region),
                    _ => EntityKind::Region.named(region),
                };
                return fields.iter().map(part).collect();
            }
            ResourceId::Drain(scope) => Self::from_drain(scope),
            ResourceId::Node(node) => EntityKind::Node.named(node),
            ResourceId::Policy(policy) => EntityKind::Policy.named(policy),
            ResourceId::Tenant(tenant) => EntityKind::Tenant.named(tenant),
            ResourceId::Erasure(erasure) => EntityKind::Tenant.named(&erasure.owner.tenant),
            ResourceId::Adoption(owner) => EntityKind::Tenant.named(&owner.tenant),
            ResourceId::GpuJob(job) => EntityKind::Job.named(job),
            ResourceId::Key(key) => EntityKind::Key.named(key),
            ResourceId::Model(model)
            | ResourceId::Deployment(model)
            | ResourceId::Split(model)
            | ResourceId::Rollout(model) => EntityKind::Model.named(model),
            ResourceId::Pool(pool) => EntityKind::Model.named(&pool.model),
            ResourceId::Guard(guard) => EntityKind::Guard.named(guard),
            ResourceId::Issuer(issuer) => EntityKind::Issuer.named(issuer),
            ResourceId::Tool(tool) => EntityKind::Tool.named(tool),
            ResourceId::FormerStore(region, _) => EntityKind::Store.named(region),
            // A version serves nothing until a change of its model, or of a node, says so.
            ResourceId::Version(_) | ResourceId::Zone(..) | ResourceId::Freeze => return Vec::new(),
            // A request that fails because of these reaches no edge.
            ResourceId::Domain(_)
            | ResourceId::Frontend(_)
            | ResourceId::DnsKey(..)
            | ResourceId::Certificate(_)
            | ResourceId::Acme(_) => return Vec::new(),
        };
        vec![entity]
    }
}

impl Display for Entity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl FromStr for Entity {
    type Err = BadEntity;

    fn from_str(text: &str) -> Result<Self, BadEntity> {
        let (kind, name) = text.split_once('/').filter(|(_, name)| !name.is_empty()).ok_or(BadEntity)?;
        Ok(kind.parse::<EntityKind>()?.named(name))
    }
}
