//! Ids of resources: `<kind>/<name>`, for example `tenant/acme` or `node/us-east/n1`.

use super::storage::ErasureKey;
use crate::domain_name::DomainName;
use crate::id::{KeyId, Owner};
use crate::name::{
    GuardName, IssuerName, JobName, ModelName, NodeName, PolicyName, RegionName, TenantName, ToolName,
    ZoneName,
};
use crate::text::text_form;
use crate::version::ModelVersion;
use schemars::JsonSchema;
use std::fmt;
use std::str::FromStr;

/// The kinds of resources.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, serde::Serialize, serde::Deserialize, JsonSchema,
)]
#[serde(rename_all = "lowercase")]
pub enum Kind {
    Region,
    Zone,
    Node,
    Policy,
    Tenant,
    Key,
    Model,
    Version,
    Deployment,
    Drain,
    Pool,
    Split,
    Rollout,
    Freeze,
    Domain,
    Frontend,
    DnsKey,
    Certificate,
    Acme,
    Guard,
    Issuer,
    Tool,
    FormerStore,
    Erasure,
    Adoption,
    #[serde(rename = "job")]
    GpuJob,
}

/// Names one resource.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, serde::Serialize, serde::Deserialize)]
#[serde(try_from = "String", into = "String")]
pub enum ResourceId {
    Region(RegionName),
    Zone(RegionName, ZoneName),
    Node(NodeKey),
    Policy(PolicyName),
    Tenant(TenantName),
    Key(KeyId),
    Model(ModelName),
    Version(ModelVersion),
    /// Each model has at most one deployment.
    Deployment(ModelName),
    Drain(DrainScope),
    Pool(PoolKey),
    Split(ModelName),
    Rollout(ModelName),
    /// There is only `freeze/cluster`.
    Freeze,
    Domain(DomainName),
    Frontend(NodeKey),
    /// With its key tag.
    DnsKey(DomainName, u16),
    Certificate(DomainName),
    Acme(DomainName),
    Guard(GuardName),
    Issuer(IssuerName),
    Tool(ToolName),
    /// With the revision at which it was replaced.
    FormerStore(RegionName, u64),
    Erasure(Box<ErasureKey>),
    Adoption(Owner),
    GpuJob(JobName),
}

/// The replicas of one model in one region: `<region>/<model>`, with `~<track>` unless that is 0.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, serde::Serialize, serde::Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct PoolKey {
    pub region: RegionName,
    pub model: ModelName,
    /// Versions that run side by side each have one. A version keeps its number when it is promoted. Its prefill
    /// replicas have that number plus [`Self::PREFILL`]. A pool on a named kind of hardware adds a multiple of
    /// [`Self::HARDWARE_STEP`], so that older agents and edges can read its key.
    pub track: u8,
}

impl PoolKey {
    pub const PREFILL: u8 = 128;
    pub const HARDWARE_STEP: u8 = 16;

    pub fn is_prefill(&self) -> bool {
        self.track >= Self::PREFILL
    }
}

/// Node names are unique within a region only.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, serde::Serialize, serde::Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct NodeKey {
    pub region: RegionName,
    pub node: NodeName,
}

/// What a drain applies to: `<region>` or `<region>/<node>`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, serde::Serialize, serde::Deserialize)]
#[serde(try_from = "String", into = "String")]
pub enum DrainScope {
    Region(RegionName),
    Node(NodeKey),
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{text:?} is not {shape}")]
pub struct BadResourceId {
    pub text: String,
    pub shape: &'static str,
}

crate::text_enum! { Kind {
    Region: "region",
    Zone: "zone",
    Node: "node",
    Policy: "policy",
    Tenant: "tenant",
    Key: "key",
    Model: "model",
    Version: "version",
    Deployment: "deployment",
    Drain: "drain",
    Pool: "pool",
    Split: "split",
    Rollout: "rollout",
    Freeze: "freeze",
    Domain: "domain",
    Frontend: "frontend",
    DnsKey: "dnskey",
    Certificate: "certificate",
    Acme: "acme",
    Guard: "guard",
    Issuer: "issuer",
    Tool: "tool",
    FormerStore: "formerstore",
    Erasure: "erasure",
    Adoption: "adoption",
    GpuJob: "job",
} }

impl Kind {
    /// The kind in `<kind>` or `<kind>/<name>`, if this release knows it.
    pub fn at_start_of(text: &str) -> Option<Self> {
        let name = text.split_once('/').map_or(text, |(kind, _)| kind);
        Self::ALL.into_iter().find(|kind| kind.as_str() == name)
    }
}

impl ResourceId {
    pub fn kind(&self) -> Kind {
        match self {
            Self::Region(_) => Kind::Region,
            Self::Zone(..) => Kind::Zone,
            Self::Node(_) => Kind::Node,
            Self::Policy(_) => Kind::Policy,
            Self::Tenant(_) => Kind::Tenant,
            Self::Key(_) => Kind::Key,
            Self::Model(_) => Kind::Model,
            Self::Version(_) => Kind::Version,
            Self::Deployment(_) => Kind::Deployment,
            Self::Drain(_) => Kind::Drain,
            Self::Pool(_) => Kind::Pool,
            Self::Split(_) => Kind::Split,
            Self::Rollout(_) => Kind::Rollout,
            Self::Freeze => Kind::Freeze,
            Self::Domain(_) => Kind::Domain,
            Self::Frontend(_) => Kind::Frontend,
            Self::DnsKey(..) => Kind::DnsKey,
            Self::Certificate(_) => Kind::Certificate,
            Self::Acme(_) => Kind::Acme,
            Self::Guard(_) => Kind::Guard,
            Self::Issuer(_) => Kind::Issuer,
            Self::Tool(_) => Kind::Tool,
            Self::FormerStore(..) => Kind::FormerStore,
            Self::Erasure(_) => Kind::Erasure,
            Self::Adoption(_) => Kind::Adoption,
            Self::GpuJob(_) => Kind::GpuJob,
        }
    }
}

impl fmt::Display for ResourceId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/", self.kind())?;
        match self {
            Self::Region(name) => name.fmt(f),
            Self::Zone(region, zone) => write!(f, "{region}/{zone}"),
            Self::Node(key) | Self::Frontend(key) => key.fmt(f),
            Self::Policy(name) => name.fmt(f),
            Self::Tenant(name) => name.fmt(f),
            Self::Guard(name) => name.fmt(f),
            Self::Issuer(name) => name.fmt(f),
            Self::Tool(name) => name.fmt(f),
            Self::FormerStore(region, replaced) => write!(f, "{region}/{replaced}"),
            Self::Erasure(key) => key.fmt(f),
            Self::Adoption(owner) => owner.fmt(f),
            Self::GpuJob(name) => name.fmt(f),
            Self::Key(id) => id.fmt(f),
            Self::Model(name) | Self::Deployment(name) | Self::Split(name) | Self::Rollout(name) => {
                name.fmt(f)
            }
            Self::Version(version) => version.fmt(f),
            Self::Drain(scope) => scope.fmt(f),
            Self::Pool(key) => key.fmt(f),
            Self::Freeze => f.write_str(WHOLE_CLUSTER),
            Self::Domain(name) | Self::Certificate(name) | Self::Acme(name) => name.fmt(f),
            Self::DnsKey(domain, tag) => write!(f, "{domain}/{tag}"),
        }
    }
}

impl FromStr for ResourceId {
    type Err = BadResourceId;

    fn from_str(text: &str) -> Result<Self, BadResourceId> {
        let bad = |_| bad(text, "<kind>/<name>");
        let (kind, name) = text.split_once('/').ok_or(()).map_err(bad)?;
        let kind = Kind::ALL.into_iter().find(|known| known.as_str() == kind).ok_or(()).map_err(bad)?;
        fn parse<T: FromStr>(name: &str) -> Result<T, ()> {
            name.parse().map_err(|_| ())
        }
        let id = match kind {
            Kind::Region => parse(name).map(Self::Region),
            Kind::Zone => name
                .split_once('/')
                .ok_or(())
                .and_then(|(region, zone)| Ok(Self::Zone(parse(region)?, parse(zone)?))),
            Kind::Node => parse(name).map(Self::Node),
            Kind::Policy => parse(name).map(Self::Policy),
            Kind::Tenant => parse(name).map(Self::Tenant),
            Kind::Key => parse(name).map(Self::Key),
            Kind::Model => parse(name).map(Self::Model),
            Kind::Version => parse(name).map(Self::Version),
            Kind::Deployment => parse(name).map(Self::Deployment),
            Kind::Drain => parse(name).map(Self::Drain),
            Kind::Pool => parse(name).map(Self::Pool),
            Kind::Split => parse(name).map(Self::Split),
            Kind::Rollout => parse(name).map(Self::Rollout),
            Kind::Freeze => (name == WHOLE_CLUSTER).then_some(Self::Freeze).ok_or(()),
            Kind::Domain => parse(name).map(Self::Domain),
            Kind::Frontend => parse(name).map(Self::Frontend),
            Kind::DnsKey => name
                .split_once('/')
                .ok_or(())
                .and_then(|(domain, tag)| Ok(Self::DnsKey(parse(domain)?, parse(tag)?))),
            Kind::Certificate => parse(name).map(Self::Certificate),
            Kind::Acme => parse(name).map(Self::Acme),
            Kind::Guard => parse(name).map(Self::Guard),
            Kind::Issuer => parse(name).map(Self::Issuer),
            Kind::Tool => parse(name).map(Self::Tool),
            Kind::FormerStore => name
                .split_once('/')
                .ok_or(())
                .and_then(|(region, replaced)| Ok(Self::FormerStore(parse(region)?, parse(replaced)?))),
            Kind::Erasure => parse(name).map(|key| Self::Erasure(Box::new(key))),
            Kind::Adoption => parse(name).map(Self::Adoption),
            Kind::GpuJob => parse(name).map(Self::GpuJob),
        };
        id.map_err(bad)
    }
}

impl fmt::Display for NodeKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.region, self.node)
    }
}

impl FromStr for NodeKey {
    type Err = BadResourceId;

    fn from_str(text: &str) -> Result<Self, BadResourceId> {
        let parse = || {
            let (region, node) = text.split_once('/')?;
            Some(Self { region: region.parse().ok()?, node: node.parse().ok()? })
        };
        parse().ok_or_else(|| bad(text, "<region>/<node>"))
    }
}

impl fmt::Display for PoolKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.region, self.model)?;
        if self.track > 0 { write!(f, "~{}", self.track) } else { Ok(()) }
    }
}

impl FromStr for PoolKey {
    type Err = BadResourceId;

    fn from_str(text: &str) -> Result<Self, BadResourceId> {
        let parse = || {
            let (region, model) = text.split_once('/')?;
            let (model, track) = model.split_once('~').unwrap_or((model, "0"));
            Some(Self {
                region: region.parse().ok()?,
                model: model.parse().ok()?,
                track: track.parse().ok()?,
            })
        };
        parse().ok_or_else(|| bad(text, "<region>/<model>"))
    }
}

impl DrainScope {
    pub fn region(&self) -> &RegionName {
        match self {
            Self::Region(region) => region,
            Self::Node(key) => &key.region,
        }
    }
}

impl fmt::Display for DrainScope {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Region(region) => region.fmt(f),
            Self::Node(key) => key.fmt(f),
        }
    }
}

impl FromStr for DrainScope {
    type Err = BadResourceId;

    fn from_str(text: &str) -> Result<Self, BadResourceId> {
        match text.parse() {
            Ok(region) => Ok(Self::Region(region)),
            Err(_) => text.parse().map(Self::Node).map_err(|_| bad(text, "<region> or <region>/<node>")),
        }
    }
}

text_form! { ResourceId NodeKey PoolKey DrainScope }

fn bad(text: &str, shape: &'static str) -> BadResourceId {
    BadResourceId { text: text.chars().take(TEXT_SHOWN_MAX).collect(), shape }
}

const WHOLE_CLUSTER: &str = "cluster";
/// Error messages quote at most this much of the input.
const TEXT_SHOWN_MAX: usize = 160;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_of_every_kind_round_trip() {
        let digest = format!("version/sha256:{}", "0f".repeat(32));
        let texts = [
            "region/us-east",
            "zone/us-east/a",
            "node/us-east/n1",
            "policy/gold",
            "tenant/acme",
            "key/aaaaaaaaaaaaaaaa",
            "model/meta/llama:8b",
            &digest,
            "deployment/meta/llama:8b",
            "drain/us-east",
            "drain/us-east/n1",
            "pool/us-east/meta/llama:8b",
            "pool/us-east/meta/llama:8b~2",
            "split/meta/llama:8b",
            "rollout/meta/llama:8b",
            "freeze/cluster",
            "domain/api.example.com",
            "frontend/us-east/h1",
            "dnskey/api.example.com/65535",
            "certificate/api.example.com",
            "acme/api.example.com",
            "guard/standard",
            "issuer/standard",
            "tool/search",
            "formerstore/us-east/7",
            "erasure/acme.1/all/7",
            "adoption/acme.1",
            "job/otter",
        ];
        for text in texts {
            let id: ResourceId = text.parse().unwrap();
            assert_eq!(id.to_string(), text);
            assert!(text.starts_with(id.kind().as_str()));
        }
        for kind in Kind::ALL {
            assert!(texts.iter().any(|text| Kind::at_start_of(text) == Some(kind)), "{kind} has no id here");
        }
        for bad in
            ["", "tenant", "tenant/", "tenant/-", "boss/acme", "node/n1", "zone/us-east", "drain/a/b/c"]
        {
            assert!(bad.parse::<ResourceId>().is_err(), "{bad}");
        }
    }
}
