//! The input of a routing decision, and its result.

use crate::prefix::Prefix;
use crate::reserved::{ReservedAccess, Room};
use crate::retention::Recalled;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::num::NonZeroU32;
use std::time::Duration;
use types::{HardwareName, ModelVersion, Monotonic, NodeKey, Priority, RegionName};

/// What routing has to know about one attempt of a request.
#[derive(Debug, Clone, Copy)]
pub struct RouteRequest<'a> {
    pub version: ModelVersion,
    /// Regions that the tenant's policy allows; `None` allows all.
    pub regions: Option<&'a [RegionName]>,
    pub priority: Priority,
    /// Counted by a node, or estimated from the length of the body.
    pub prompt_tokens: u64,
    pub prefix: &'a Prefix,
    /// Nodes that earlier attempts of this request were sent to.
    pub tried: &'a [NodeKey],
    pub purpose: Purpose,
    /// For a resume: the nodes that can continue the response.
    pub family: Family,
    /// Only replicas on this hardware may get it.
    pub hardware: Option<HardwareId>,
    pub reserved: ReservedAccess,
}

/// Stands for one kind of hardware of a deployment that has several.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct HardwareId(NonZeroU32);

impl HardwareId {
    /// `None` is the deployment's own settings. All versions of a model get the same id for the same kind.
    pub fn new(name: Option<&HardwareName>) -> Self {
        let mut hasher = DefaultHasher::new();
        name.hash(&mut hasher);
        Self(NonZeroU32::MIN | hasher.finish() as u32)
    }
}

/// Nodes that can continue each other's responses.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Family {
    #[default]
    Agents,
    /// Servers without an agent whose engine and weights have this hash.
    Servers(u64),
}

impl From<HardwareId> for u32 {
    fn from(id: HardwareId) -> Self {
        id.0.get()
    }
}

impl RouteRequest<'_> {
    /// The free slot that a node must have for the attempt. A second attempt does not wait for
    /// [room for batch requests](crate::batch), because the first one may hang.
    pub(crate) fn room(&self) -> Option<Room> {
        match (self.reserved, self.priority == Priority::Batch && self.purpose != Purpose::Hedge) {
            (ReservedAccess::Borrow, true) => Some(Room::Borrowed),
            (_, true) => Some(Room::Batch),
            (ReservedAccess::Denied | ReservedAccess::Borrow, false) => Some(Room::Unreserved),
            (ReservedAccess::Granted, false) => Some(Room::Reserved),
            (ReservedAccess::Missed | ReservedAccess::Exempt, false) => None,
        }
    }

    /// Whether a node of this family may get the attempt. `None` is a node that cannot continue any response.
    pub(crate) fn accepts(&self, family: Option<Family>) -> bool {
        self.purpose != Purpose::Resume || family == Some(self.family)
    }
}

/// What an attempt is for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Purpose {
    #[default]
    First,
    /// The attempt before this one failed before its first token.
    Retry,
    /// A second attempt while the first one still runs. It never goes to a node that looks unhealthy.
    Hedge,
    /// Continues a response whose stream was lost.
    Resume,
}

/// What one attempt costs the node that gets it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Cost {
    pub version: ModelVersion,
    pub class: Priority,
    /// Assumes that the node has no part of the prompt cached.
    pub prefill_tokens: u64,
    /// The part of them that it probably has cached.
    pub cached_tokens: u64,
    /// Set if it has had the start of the prompt before.
    pub recalled: Option<Recalled>,
    pub reserved: ReservedAccess,
}

impl Cost {
    pub const fn uncached(version: ModelVersion, class: Priority, prefill_tokens: u64) -> Self {
        Self {
            version,
            class,
            prefill_tokens,
            cached_tokens: 0,
            recalled: None,
            reserved: ReservedAccess::Denied,
        }
    }

    pub fn uncached_tokens(&self) -> u64 {
        self.prefill_tokens.saturating_sub(self.cached_tokens)
    }
}

/// The node that was chosen for one attempt, and why.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Choice {
    pub node: NodeKey,
    /// What the attempt costs the node. Pass it to [`crate::Health::begin`].
    pub cost: Cost,
    pub predicted: Prediction,
    pub reason: Reason,
    /// True if a nearer region could serve the request but is too busy.
    pub spilled: bool,
}

/// Why a node was chosen.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Reason {
    /// It probably has the start of the prompt cached.
    Affinity,
    /// The better of two random nodes.
    Balanced,
    /// Its circuit breaker lets one request through as a test.
    Trial,
    /// Fewer than half of the nodes look healthy, so the health signals themselves are suspect.
    Panic,
    /// It looks unhealthy, but no better node is left.
    LastResort,
}

types::text_enum! { Reason {
    Affinity: "affinity",
    Balanced: "balanced",
    Trial: "trial",
    Panic: "panic",
    LastResort: "last-resort",
} }

impl Reason {
    /// True if the node was chosen although it looks unhealthy.
    pub fn is_unhealthy_choice(self) -> bool {
        matches!(self, Self::Panic | Self::LastResort)
    }
}

/// The predicted time to the first token, by cause.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Prediction {
    pub rtt_us: u64,
    /// To prefill the prompts that are queued at the node.
    pub queue_us: u64,
    /// To wait for a free slot.
    pub slot_us: u64,
    /// To prefill this prompt, without the part that is probably cached.
    pub prefill_us: u64,
    /// A penalty for nodes that are short of memory.
    pub memory_us: u64,
}

impl Prediction {
    pub fn total_us(&self) -> u64 {
        self.wait_us().saturating_add(self.rtt_us).saturating_add(self.prefill_us)
    }

    /// The part that is caused by other requests.
    pub fn wait_us(&self) -> u64 {
        self.queue_us.saturating_add(self.slot_us).saturating_add(self.memory_us)
    }
}

/// Why a node cannot, or should not, get a request. In the order of the filters.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Veto {
    /// The tenant's policy does not allow the region.
    Residency,
    /// An operator drains the node or its region. Requests that already run there continue.
    Drained,
    /// It is one of many in a remote region, and this edge uses others.
    Unwatched,
    /// It only computes prompts for decode servers.
    Prefill,
    /// No replica of this version is ready on the node.
    NotReady,
    /// The node reports that it is shutting down and takes no new requests.
    Draining,
    /// A server without an agent already has as many requests from this edge as its `slots` allow, has no room for
    /// a batch request, or has asked for a pause. Or the free slots of a replica are reserved.
    Full,
    /// The node does not answer probes, or has only just started to answer again.
    Down,
    /// Its circuit breaker is open, or it hangs.
    BreakerOpen { until: Monotonic },
    /// An earlier attempt of this request went there.
    Tried,
}

/// Why no node can serve a request.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum NoRoute {
    #[error("the routing table has no nodes")]
    NoNodes,
    #[error("there are no nodes in the regions that the tenant's policy allows")]
    Residency,
    #[error("operators have drained all eligible nodes or their regions")]
    Drained,
    #[error("no replica of this model version is ready in any allowed region")]
    NotReady,
    #[error("all eligible nodes are shutting down")]
    Draining,
    #[error("all eligible nodes are at their request limit")]
    Full,
    /// The request should wait at the edge: it is a batch request, such requests are in its way, or the free slots are reserved.
    #[error("all eligible servers are busy")]
    Busy,
    #[error("all servers of this model are at their rate limit; try again later")]
    RateLimited { wait: Duration },
    /// Only hedges get this error: other attempts use an unhealthy node rather than none.
    #[error("all eligible nodes are down")]
    Down,
    /// Only hedges get this error.
    #[error("circuit breakers are open on all eligible nodes; retry in {} ms", wait.as_millis())]
    BreakersOpen { wait: Duration },
    /// Only hedges get this error.
    #[error("all eligible nodes have already been tried")]
    Tried,
    #[error("no capacity for {class} requests right now")]
    Shed { class: Priority, retry_after: Duration },
}
