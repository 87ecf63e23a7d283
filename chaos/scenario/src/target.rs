//! What a fault hits: processes, or links between regions.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::str::FromStr;
use types::{NodeName, RegionName};

/// Processes as ROLE/REGION or ROLE/REGION/HOST, or links as `A <-> B` or `A -> B`. ROLE is edge, region-agent,
/// engine, control-plane, dns or `*`. A region is a name, `*`, `leader` (that of the leading voter) or `any` (one that
/// the seed picks).
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(try_from = "String", into = "String")]
pub enum Target {
    Processes { role: Option<Role>, regions: Regions, host: Option<NodeName> },
    Links { from: Regions, to: Regions, is_one_way: bool },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Role {
    Edge,
    Engine,
    RegionAgent,
    ControlPlane,
    Dns,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Regions {
    All,
    Leader,
    Any,
    Named(RegionName),
}

/// A process that targets can match. The engines of a host count as one.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Process {
    pub role: Role,
    pub region: RegionName,
    pub host: NodeName,
}

/// One of the things that a target has matched.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(untagged)]
pub enum Victim {
    Process(Process),
    /// One direction.
    Link {
        from: RegionName,
        to: RegionName,
    },
}

/// What exists when a fault begins.
#[derive(Debug, Clone)]
pub struct Inventory {
    pub processes: Vec<Process>,
    /// `None` while no voter leads.
    pub leader: Option<RegionName>,
    /// What `any` stands for.
    pub any: RegionName,
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum BadTarget {
    #[error("a target is ROLE/REGION, ROLE/REGION/HOST, `A <-> B` or `A -> B`")]
    Shape,
    #[error("the role of a target is edge, region-agent, engine, control-plane, dns or *")]
    Role,
    #[error(transparent)]
    Name(#[from] types::BadName),
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("the target `{0}` matches nothing")]
pub struct NoMatch(pub Target);

types::text_enum! { Role {
    Edge: "edge",
    Engine: "engine",
    RegionAgent: "region-agent",
    ControlPlane: "control-plane",
    Dns: "dns",
} }

impl Inventory {
    pub fn regions(&self) -> Vec<RegionName> {
        let mut regions: Vec<RegionName> = self.processes.iter().map(|it| it.region.clone()).collect();
        regions.sort();
        regions.dedup();
        regions
    }

    /// Each victim once. Every target must match something.
    pub fn resolve(&self, targets: &[Target]) -> Result<Vec<Victim>, NoMatch> {
        let mut victims = Vec::new();
        for target in targets {
            let matched = self.matches(target);
            if matched.is_empty() {
                return Err(NoMatch(target.clone()));
            }
            victims.extend(matched);
        }
        victims.sort();
        victims.dedup();
        Ok(victims)
    }

    fn matches(&self, target: &Target) -> Vec<Victim> {
        match target {
            Target::Processes { role, regions, host } => {
                let is_meant = |process: &&Process| {
                    role.is_none_or(|role| role == process.role)
                        && self.is_among(&process.region, regions)
                        && host.as_ref().is_none_or(|host| *host == process.host)
                };
                self.processes.iter().filter(is_meant).cloned().map(Victim::Process).collect()
            }
            Target::Links { from: these, to: those, is_one_way } => {
                let all = self.regions();
                let leads = |from, to| self.is_among(from, these) && self.is_among(to, those);
                let pairs = all.iter().flat_map(|from| all.iter().map(move |to| (from, to)));
                pairs
                    .filter(|(from, to)| from != to && (leads(from, to) || !is_one_way && leads(to, from)))
                    .map(|(from, to)| Victim::Link { from: from.clone(), to: to.clone() })
                    .collect()
            }
        }
    }

    fn is_among(&self, region: &RegionName, regions: &Regions) -> bool {
        match regions {
            Regions::All => true,
            Regions::Leader => self.leader.as_ref() == Some(region),
            Regions::Any => self.any == *region,
            Regions::Named(name) => name == region,
        }
    }
}

impl Target {
    pub fn regions(&self) -> Vec<&Regions> {
        match self {
            Self::Processes { regions, .. } => vec![regions],
            Self::Links { from, to, .. } => vec![from, to],
        }
    }

    /// Whether both can have the same victim. The leader, and what a seed picks, can be any region.
    pub(crate) fn may_meet(&self, other: &Self) -> bool {
        fn agree<T: PartialEq>(a: Option<T>, b: Option<T>) -> bool {
            a.zip(b).is_none_or(|(a, b)| a == b)
        }
        match (self, other) {
            (
                Self::Processes { role, regions, host },
                Self::Processes { role: its_role, regions: its_regions, host: its_host },
            ) => {
                agree(*role, *its_role)
                    && agree(regions.name(), its_regions.name())
                    && agree(host.as_ref(), its_host.as_ref())
            }
            (
                Self::Links { from, to, is_one_way },
                Self::Links { from: a, to: b, is_one_way: is_it_one_way },
            ) => {
                let [from, to, a, b] = [from, to, a, b].map(Regions::name);
                let meets = |a, b| {
                    let is_loop = from.or(a).is_some_and(|from| Some(from) == to.or(b));
                    agree(from, a) && agree(to, b) && !is_loop
                };
                meets(a, b) || !(*is_one_way && *is_it_one_way) && meets(b, a)
            }
            _ => false,
        }
    }

    /// Whether its victims are known only when the fault begins.
    pub fn is_open(&self) -> bool {
        self.regions().iter().any(|it| matches!(it, Regions::Leader | Regions::Any))
    }

    pub(crate) fn regions_mut(&mut self) -> Vec<&mut Regions> {
        match self {
            Self::Processes { regions, .. } => vec![regions],
            Self::Links { from, to, .. } => vec![from, to],
        }
    }
}

impl Regions {
    fn name(&self) -> Option<&RegionName> {
        match self {
            Self::Named(name) => Some(name),
            Self::All | Self::Leader | Self::Any => None,
        }
    }
}

impl Victim {
    pub fn process(&self) -> Option<&Process> {
        match self {
            Self::Process(process) => Some(process),
            Self::Link { .. } => None,
        }
    }
}

impl FromStr for Target {
    type Err = BadTarget;

    fn from_str(text: &str) -> Result<Self, BadTarget> {
        for (arrow, is_one_way) in [("<->", false), ("->", true)] {
            if let Some((from, to)) = text.split_once(arrow) {
                return Ok(Self::Links { from: from.trim().parse()?, to: to.trim().parse()?, is_one_way });
            }
        }
        let (role, regions, host) = match text.split('/').collect::<Vec<_>>()[..] {
            [role, regions] => (role, regions, None),
            [role, regions, host] => (role, regions, Some(host.parse()?)),
            _ => return Err(BadTarget::Shape),
        };
        let known = || Role::ALL.into_iter().find(|it| it.as_str() == role).ok_or(BadTarget::Role);
        Ok(Self::Processes { role: (role != "*").then(known).transpose()?, regions: regions.parse()?, host })
    }
}

impl FromStr for Regions {
    type Err = types::BadName;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        Ok(match text {
            "*" => Self::All,
            "leader" => Self::Leader,
            "any" => Self::Any,
            name => Self::Named(name.parse()?),
        })
    }
}

impl TryFrom<String> for Target {
    type Error = BadTarget;

    fn try_from(text: String) -> Result<Self, BadTarget> {
        text.parse()
    }
}

impl From<Target> for String {
    fn from(target: Target) -> Self {
        target.to_string()
    }
}

impl fmt::Display for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Processes { role, regions, host } => {
                write!(f, "{}/{regions}", role.map_or("*", Role::as_str))?;
                host.iter().try_for_each(|host| write!(f, "/{host}"))
            }
            Self::Links { from, to, is_one_way: true } => write!(f, "{from} -> {to}"),
            Self::Links { from, to, is_one_way: false } => write!(f, "{from} <-> {to}"),
        }
    }
}

impl fmt::Display for Regions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::All => "*",
            Self::Leader => "leader",
            Self::Any => "any",
            Self::Named(name) => name.as_str(),
        })
    }
}

impl fmt::Display for Victim {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Process(Process { role, region, host }) => write!(f, "{role}/{region}/{host}"),
            Self::Link { from, to } => write!(f, "{from} -> {to}"),
        }
    }
}
