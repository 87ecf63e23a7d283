//! What clients and operators saw during a drill. All times count from the start of the load.

use crate::fault::Fault;
use crate::report::Check;
use crate::starvation::CpuSample;
use crate::target::Victim;
use std::collections::BTreeMap;
use std::time::Duration;
use types::RegionName;

/// What a drill has observed, or why this run cannot observe it.
pub type IfObserved<T> = Result<T, String>;

#[derive(Debug, Clone)]
pub struct Observation {
    pub requests: Vec<Request>,
    pub batches: Vec<Batch>,
    pub faults: Vec<Applied>,
    /// Why responses cannot be compared with undisturbed ones, if they cannot.
    pub comparison: IfObserved<()>,
    /// For each tenant of the drill, in their order.
    pub ledger: IfObserved<Vec<Billed>>,
    pub lookups: IfObserved<Lookups>,
    /// The logs that contain a key or a prompt.
    pub leaks: IfObserved<Vec<String>>,
    /// When all was first healthy after the last fault; `None` if it never was.
    pub healthy_at: Option<Duration>,
    /// For each second, the requests that each region's nodes got.
    pub work: Vec<BTreeMap<RegionName, u64>>,
    /// The streams that edges have resumed; `None` if no edge tells.
    pub resumed: Option<u64>,
    /// Checks that only the runner can make, and that no lack of CPU time excuses.
    pub more_checks: Vec<Check>,
    /// The drill's expectations, and the runner's other checks that have a deadline.
    pub timed_checks: Vec<Check>,
    /// Empty in a cluster, whose hosts the runner does not measure, and in the simulator.
    pub cpu: Vec<CpuSample>,
    pub aborted: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Request {
    /// Its position in the drill.
    pub tenant: usize,
    /// The region of its edge; `None` through anycast.
    pub edge: Option<RegionName>,
    pub sent: Duration,
    pub first_token: Option<Duration>,
    pub ended: Duration,
    /// The longest time between two events.
    pub pause: Duration,
    /// When the second of these two came.
    pub pause_ended: Duration,
    pub end: End,
    /// It was served, with other text or usage than without faults.
    pub differs: bool,
    /// What the edge called it.
    pub id: Option<String>,
    pub prompt_tokens: u64,
    pub tokens: Tokens,
}

/// The texts are status and error code.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum End {
    Served,
    /// Its tenant's limit was used up.
    Limited,
    /// An error in place of the response, or at its end.
    Error(String),
    /// No response in time, or a connection that failed or ended without saying why.
    Lost(String),
}

/// Output tokens that the client has received. Some tokens have no text, so only a complete stream gives an exact
/// number.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Tokens {
    pub least: u64,
    pub most: u64,
    /// At least this many came so long before the end that an edge has them on disk.
    pub durable: u64,
}

/// The batch of a tenant with `batch_lines`, or the work of one with `tool_responses` or `searches`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Batch {
    /// Its position in the drill.
    pub tenant: usize,
    /// When its client had the output, or gave up.
    pub ended: Duration,
    /// Its output file, or why it has not completed.
    pub output: IfObserved<Vec<BatchLine>>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BatchLine {
    /// The position of its request in the input file, from 0.
    pub custom_id: String,
    /// Its records in the ledger: more than one if it has called a tool.
    pub requests: u64,
    pub prompt_tokens: u64,
    pub tokens: u64,
}

/// One occurrence of a fault.
#[derive(Debug, Clone, PartialEq)]
pub struct Applied {
    pub fault: Fault,
    pub victims: Vec<Victim>,
    pub began: Duration,
    /// When it was reverted, and processes were ready again.
    pub ended: Duration,
    pub outcome: Outcome,
}

/// What a fault reports after its end.
#[derive(Debug, Clone, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct Outcome {
    /// How it is known to have had an effect, such as "broke 12 responses". `None`: it never bit.
    pub bite: Option<String>,
    /// Rhumb did what it must not, such as accept a command, or serve from a drained region.
    pub violation: Option<String>,
    /// What is left of it.
    pub not_reverted: Option<String>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Billed {
    pub requests: u64,
    pub prompt_tokens: u64,
    pub tokens: u64,
    /// The regions that served the tenant.
    pub regions: Vec<RegionName>,
}

/// Queries for the global name.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Lookups {
    pub answered: u64,
    /// Answers without an address.
    pub empty: u64,
    /// Queries without a response, although no fault had hit a name server.
    pub lost: u64,
}

impl Tokens {
    pub fn exactly(tokens: u64) -> Self {
        Self { least: tokens, most: tokens, durable: tokens }
    }
}

impl End {
    pub fn cause(&self) -> Option<&str> {
        match self {
            Self::Served | Self::Limited => None,
            Self::Error(cause) | Self::Lost(cause) => Some(cause),
        }
    }
}
