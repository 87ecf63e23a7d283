//! All faults, and their places on a drill's timeline.

use crate::drill::Command;
use crate::target::{Inventory, NoMatch, Process, Role, Target, Victim};
use crate::time::Time;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::time::Duration;

/// A fault on the timeline.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
// Flattening drops `deny_unknown_fields` from the schema of `Fault`.
#[schemars(extend("unevaluatedProperties" = false))]
pub struct Step {
    #[serde(flatten)]
    pub fault: Fault,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub targets: Vec<Target>,
    /// When it begins, counted from the start of the load. Required, unless the drill has `shuffle`.
    #[serde(default)]
    pub at: Time,
    /// When it is reverted, counted from its begin.
    #[serde(rename = "for")]
    pub lasts: Time,
    /// Makes it come and go.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub repeat: Option<Repeat>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Repeat {
    /// From one begin to the next.
    pub every: Time,
    /// Including the first.
    pub times: u32,
}

// Variants without fields have braces, because serde would ignore misspelt fields otherwise.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(tag = "kind", rename_all = "kebab-case", deny_unknown_fields)]
pub enum Fault {
    /// SIGKILL. The process is started again at the end; agents restart their engines earlier.
    Kill {
        /// Only this many engines of each host.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        engines: Option<u32>,
        /// Only engines with this role.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        role: Option<types::intent::Role>,
        /// Only the engines of this model.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        model: Option<String>,
    },
    /// SIGTERM. The process is started again at the end.
    Terminate {},
    /// SIGSTOP, and SIGCONT at the end.
    Pause {},
    /// The process is started and killed, over and over.
    CrashLoop {},
    /// The process is killed, and its successor gets next to no CPU time.
    SlowStart {},
    /// The process runs only for this share of the time.
    CpuLimit { percent: u8 },
    /// The kernel kills the process if it needs more memory. Needs root.
    MemoryLimit { mib: u32 },

    /// Nothing passes the link; connections that are still open at the end continue.
    Partition {},
    /// Nothing passes the link, and its connections are lost, which both ends learn only at the end.
    BlackHole {},
    /// Open and new connections over the link are reset.
    Reset {},
    /// The link takes longer, in each direction.
    Delay { by: Time },
    /// The link loses this share of its packets.
    Loss { percent: u8 },
    /// The process cannot look up any host name. The sandbox then knows its voters by name. Needs a C compiler.
    ResolverOutage {
        /// Lookups time out after 10 s, instead of finding that the name does not exist.
        #[serde(default)]
        hangs: bool,
    },

    /// The wall clock jumps. Needs libfaketime.
    Clock {
        by: Time,
        #[serde(default)]
        back: bool,
    },
    /// Writes fail for lack of space. Faults of disks need a C compiler.
    DiskFull {},
    /// Each sync takes longer.
    DiskSlow { by: Time },
    /// Syncs fail with an I/O error.
    DiskFailing {},
    /// The process is killed, and its disk loses what was not synced.
    PowerLoss {},
    /// A file of the process is damaged, and restored at the end.
    Damage { file: File, how: Damage },

    /// The voter is killed, and its data directory is swapped.
    SwapData { with: Data },
    /// The voter loses its disk, and a new member takes its place.
    ReplaceMember {},
    /// The voter that leads is told to hand over to another one.
    MoveLead {},

    /// The engines misbehave.
    Engine {
        does: Misbehaviour,
        /// The share of requests that it affects.
        #[serde(default = "all")]
        percent: u8,
        /// Only replicas of the version with this name.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        version: Option<String>,
    },
    /// The first GPU of the agent fails, through a fake NVML. Needs a C compiler.
    Gpu { problem: GpuProblem },
    /// The cloud of these agents' region rejects all requests for replicas. In a sandbox, it is a webhook at `{cloud}`
    /// with the secret RHUMB_SECRET_DRILL.
    NoCapacity {},
    /// The Redis that edges share stops responding. Needs redis-server.
    RedisOutage {},
    /// That Redis loses all its data, once a second.
    RedisWipe {},
    /// The store for usage records rejects all writes.
    ObjectStoreOutage {},
    /// The stores for files and batches fail all reads and writes.
    FileStoreOutage {},
    /// Edges cannot reach the issuer of the tenants with `jwt`. Clients still have tokens.
    IssuerOutage {},
    /// That issuer publishes a new key, which signs half of the tokens while this lasts, and all of them afterwards.
    IssuerRotation {},
    /// The tool of the tenants with `tool_responses` never responds to the calls that it has while this lasts.
    ToolHangs {},

    /// An operator drains the regions of these agents.
    Drain {},
    /// An operator runs a command, and `undo` at the end.
    Command {
        run: Command,
        /// For its standard input.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        input: Option<String>,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        undo: Option<Command>,
        /// The drill fails unless Rhumb rejects the command with these words.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        rejected: Option<String>,
    },
    /// Far more than usual, at the targets.
    Flood {
        of: Flood,
        /// Per second.
        rate: u32,
        /// For requests: the tenant of this drill that sends them.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        tenant: Option<String>,
    },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum File {
    /// The configuration that an edge, an agent or a name server has saved.
    Snapshot,
    /// The certificate that an edge shows to clients.
    PublicCertificate,
    /// The certificate that a process shows to the cluster.
    Certificate,
    /// The weights of the sandbox's model, which all its agents share.
    Weights,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum Damage {
    Emptied,
    Halved,
    Doubled,
    Garbled,
}

/// With less than a copy, all other voters are killed too, so that only a voter that rejects its directory saves the
/// latest writes. It then gets its own directory back.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum Data {
    /// A copy that was made after the voter last ran.
    Copy,
    /// A copy from before the latest writes.
    Older,
    /// A new directory.
    Empty,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum Misbehaviour {
    /// Resets the connection instead of responding.
    Reset,
    /// Responds with status 500.
    Error,
    /// Sends the headers, and resets the connection.
    HeadersOnly,
    /// Sends five events, and resets the connection.
    Cut,
    /// Sends five events and half of the next, and resets the connection.
    HalfEvent,
    /// Sends five events, and then nothing.
    Hang,
    /// Sends five events, and then bytes that are not JSON.
    Garbage,
    /// Takes 200 ms longer for each token.
    SlowTokens,
    /// Sends other tokens than its version would.
    WrongWeights,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum GpuProblem {
    /// It falls off the bus (Xid 79).
    Lost,
    /// Its memory has an error that cannot be corrected.
    Ecc,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum Flood {
    /// Chats, at edges.
    Requests,
    /// Connections to edges that never complete their headers.
    Connections,
    /// Reads of all resources, at voters.
    Reads,
    /// Changes of resources, at voters.
    Writes,
    /// Queries, at name servers.
    Queries,
}

/// What the targets of a fault must be.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Hits {
    Processes(&'static [Role]),
    Links,
    /// It has no targets.
    Nothing,
}

impl Step {
    /// Its begins.
    pub fn begins(&self) -> impl Iterator<Item = Duration> + use<> {
        let (at, Repeat { every, times }) =
            (self.at.0, self.repeat.unwrap_or(Repeat { every: Time::default(), times: 1 }));
        (0..times).map(move |turn| at.saturating_add(every.0.saturating_mul(turn)))
    }

    /// With `*` as its role, a target matches only the roles that the fault can hit.
    pub fn victims(&self, inventory: &Inventory) -> Result<Vec<Victim>, NoMatch> {
        let mut victims = inventory.resolve(&self.targets)?;
        if let Hits::Processes(roles) = self.fault.hits() {
            victims.retain(|victim| victim.process().is_some_and(|it| roles.contains(&it.role)));
        }
        Ok(victims)
    }

    /// Its victims with any leader and any seed.
    pub fn possible_victims(&self, processes: &[Process]) -> Result<Vec<Victim>, NoMatch> {
        let (mut possible, mut problem) = (BTreeSet::new(), None);
        let regions = BTreeSet::from_iter(processes.iter().map(|it| &it.region));
        for (leader, any) in regions.iter().flat_map(|leader| regions.iter().map(move |any| (*leader, *any)))
        {
            let (leader, any) = (Some(leader.clone()), any.clone());
            match self.victims(&Inventory { processes: processes.to_vec(), leader, any }) {
                Ok(victims) => possible.extend(victims),
                Err(unmatched) => problem = Some(unmatched),
            }
        }
        problem.filter(|_| possible.is_empty()).map_or(Ok(Vec::from_iter(possible)), Err)
    }

    /// The end of its last repetition.
    pub fn end(&self) -> Duration {
        let later = self.repeat.map(|it| it.every.0.saturating_mul(it.times.saturating_sub(1)));
        (self.at.0 + self.lasts.0).saturating_add(later.unwrap_or_default())
    }
}

impl Fault {
    /// As in files.
    pub fn kind(&self) -> String {
        let fields = serde_json::to_value(self).expect("a fault is plain data");
        fields["kind"].as_str().unwrap_or_default().to_owned()
    }

    /// The kind with its settings, such as `delay by=300ms`.
    pub fn describe(&self) -> String {
        let mut fields = serde_json::to_value(self).expect("a fault is plain data");
        fields.sort_all_objects();
        let settings = fields.as_object().into_iter().flatten();
        let shown =
            settings.filter(|(name, value)| !["kind", "input"].contains(&name.as_str()) && **value != false);
        shown.fold(self.kind(), |text, (name, value)| match value.as_str() {
            Some(word) if !word.contains(' ') => format!("{text} {name}={word}"),
            _ => format!("{text} {name}={value}"),
        })
    }

    pub fn hits(&self) -> Hits {
        use Role::{ControlPlane, Dns, Edge, Engine, RegionAgent};
        const SERVICES: &[Role] = &[Edge, RegionAgent, ControlPlane, Dns];
        Hits::Processes(match self {
            Self::Partition {} | Self::BlackHole {} | Self::Reset {} => return Hits::Links,
            Self::Delay { .. } | Self::Loss { .. } => return Hits::Links,
            Self::RedisOutage {} | Self::RedisWipe {} | Self::ObjectStoreOutage {} => return Hits::Nothing,
            Self::FileStoreOutage {} | Self::Command { .. } => return Hits::Nothing,
            Self::IssuerOutage {} | Self::IssuerRotation {} | Self::ToolHangs {} => return Hits::Nothing,
            Self::Kill { engines: Some(_), .. } | Self::Kill { role: Some(_), .. } => &[Engine],
            Self::Kill { .. } | Self::Terminate {} | Self::Pause {} | Self::CrashLoop {} => &Role::ALL,
            Self::CpuLimit { .. } | Self::MemoryLimit { .. } => &Role::ALL,
            Self::SlowStart {} | Self::Clock { .. } | Self::PowerLoss {} => SERVICES,
            Self::ResolverOutage { .. } => SERVICES,
            Self::DiskFull {} | Self::DiskSlow { .. } | Self::DiskFailing {} => SERVICES,
            Self::Damage { file: File::Certificate, .. } => SERVICES,
            Self::Damage { file: File::Snapshot, .. } => &[Edge, RegionAgent, Dns],
            Self::Damage { file: File::PublicCertificate, .. } => &[Edge],
            Self::Engine { .. } | Self::Damage { file: File::Weights, .. } => &[Engine],
            Self::Gpu { .. } | Self::NoCapacity {} | Self::Drain {} => &[RegionAgent],
            Self::Flood { of: Flood::Requests | Flood::Connections, .. } => &[Edge],
            Self::Flood { of: Flood::Reads | Flood::Writes, .. } => &[ControlPlane],
            Self::SwapData { .. } | Self::ReplaceMember {} | Self::MoveLead {} => &[ControlPlane],
            Self::Flood { of: Flood::Queries, .. } => &[Dns],
        })
    }

    /// Whether its victims die without warning, so that the clients of an edge lose their connections.
    pub fn is_fatal(&self) -> bool {
        matches!(
            self,
            Self::Kill { .. }
                | Self::CrashLoop {}
                | Self::SlowStart {}
                | Self::MemoryLimit { .. }
                | Self::PowerLoss {}
                | Self::SwapData { .. }
                | Self::ReplaceMember {}
        )
    }

    /// Whether its victims cannot respond while it lasts.
    pub fn interrupts(&self) -> bool {
        self.is_fatal() || matches!(self, Self::Terminate {} | Self::Pause {})
    }

    /// Faults of one group cannot have the same victim at the same time, since the end of one would end the other.
    pub(crate) fn group(&self) -> Option<String> {
        Some(match self {
            Self::Command { .. } | Self::Flood { .. } => return None,
            _ if self.is_fatal() => "process".to_owned(),
            Self::Terminate {} | Self::Pause {} | Self::CpuLimit { .. } => "process".to_owned(),
            _ if self.hits() == Hits::Links => "link".to_owned(),
            Self::DiskFull {} | Self::DiskSlow { .. } | Self::DiskFailing {} => "disk".to_owned(),
            Self::RedisOutage {} | Self::RedisWipe {} => "redis".to_owned(),
            Self::Damage { file, .. } => format!("{file:?}"),
            _ => self.kind(),
        })
    }
}

fn all() -> u8 {
    100
}
