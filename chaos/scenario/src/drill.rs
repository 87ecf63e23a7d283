//! A drill file. The comments of its fields are what editors show.

use crate::fault::{Fault, Step};
use crate::target::Regions;
use crate::time::Time;
use crate::validate;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::time::Duration;
use types::{Priority, RegionName};

/// A drill of Rhumb: load, faults on a timeline, and what must hold.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Drill {
    pub title: String,
    /// The promise that it tests.
    pub promise: Promise,
    /// How Rhumb must behave.
    pub hypothesis: String,
    /// The regions that this file names.
    #[serde(default = "three_regions")]
    pub regions: Vec<RegionName>,
    /// How many of the first regions have a voter in a new sandbox: 1, 3 or 5. The default is 3 if there is room.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub voters: Option<u8>,
    /// Between any two regions of a new sandbox. The default depends on their distance.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub round_trip: Option<Time>,
    /// The lifetime of the certificates of a new sandbox. The default is 7 days.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub certificate_life: Option<Time>,
    /// The faults have no `at`. They come one after the other, in an order that the seed draws, and last from a quarter
    /// of their `for` to all of it. Each comes once, unless `rhumb drill run` gets a `--duration`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub shuffle: bool,
    /// Commands that prepare a new sandbox.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub setup: Vec<Command>,
    /// The safeguard without which this drill must fail. `rhumb drill run --sabotage` of a development build checks that.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fails_without: Option<String>,
    /// The public incident whose mechanism it replays.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub incident: Option<Incident>,
    #[serde(default)]
    pub load: Load,
    /// Who sends the load. The default is one tenant without limits.
    #[serde(rename = "tenant", default = "one_tenant")]
    pub tenants: Vec<Tenant>,
    #[serde(rename = "fault")]
    pub steps: Vec<Step>,
    #[serde(default)]
    pub abort: Abort,
    #[serde(default)]
    pub objectives: Objectives,
    /// What operators must see.
    #[serde(rename = "expect", default, skip_serializing_if = "Vec::is_empty")]
    pub expectations: Vec<Expectation>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum Promise {
    /// Requests behind a living edge go on when an engine, a node or a region dies.
    NoStreamLost,
    /// Edges, agents and name servers serve without the control plane, Redis, the usage store and issuers.
    StaticStability,
    /// A limit holds over all regions together.
    OneLimit,
    /// Each request has one record in the ledger.
    OneRecord,
    /// A bad change is rejected, or stops at one region.
    BadChangeStops,
    /// No request leaves its tenant's regions.
    Residency,
    /// The control plane forgets nothing that it has acknowledged.
    NoWriteLost,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Incident {
    pub company: String,
    /// As YYYY-MM-DD, in quotes.
    pub date: String,
    /// The URL of its postmortem.
    pub source: String,
    /// What happened there.
    pub mechanism: String,
}

/// Streamed chats that arrive at random times, whatever happens to earlier ones.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct Load {
    /// Requests per second, of all tenants together.
    pub rate: u32,
    /// The output tokens of each response.
    pub tokens: u32,
    pub through: Entrance,
    /// In a sandbox, use HTTPS.
    pub tls: bool,
    /// Send them as turns of the Responses API, over WebSockets that later turns use again.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub websocket: bool,
    /// Each tenant gets this LoRA adapter of the model, and sends all requests to it. A source as for `rhumb model adapter add`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub adapter: Option<String>,
    /// Other clients write, read and subscribe at the voters, and all that they see must be linearizable. Needs a new
    /// sandbox.
    pub history: bool,
    /// How long it goes on after the last fault, at least.
    pub then: Time,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum Entrance {
    /// Each client keeps to the edge of one region.
    EveryEdge,
    /// One address that leads to the nearest edge that is ready. Clients are in the first region.
    Anycast,
}

/// A tenant that is created for the drill, and removed after it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Tenant {
    pub name: String,
    /// Its part of the load, relative to the others. With 0, it only sends floods, its batch, its background responses or its searches.
    #[serde(default = "one")]
    pub weight: u32,
    #[serde(default)]
    pub priority: Priority,
    /// The only regions that may serve it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub regions: Vec<RegionName>,
    /// With a burst of five seconds' worth.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub requests_per_minute: Option<u32>,
    /// While a fault lasts, its requests may fail, if they say so with an error.
    #[serde(default)]
    pub may_fail: bool,
    /// Each of its requests has a new token from the drill's own issuer, in place of a key. Needs a new sandbox.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub jwt: bool,
    /// When the load begins, it creates a batch of this many chats in the first region. That must complete within
    /// `recovery` after the last fault. Needs a new sandbox.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub batch_lines: Option<u32>,
    /// When the load begins, it creates this many background responses in the first region. Each calls the drill's own
    /// tool once, which takes 5 s. They must complete within `recovery` after the last fault. Needs a new sandbox.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tool_responses: Option<u32>,
    /// When the load begins, it fills a vector store in the first region, and then searches that this many times, ten a
    /// second. Each search must find its own page. Needs a new sandbox.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub searches: Option<u32>,
}

/// Ends the drill early, and reverts all faults.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct Abort {
    /// As soon as more requests have failed than this. The default is no limit in a sandbox, and 10 in a cluster.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub failed: Option<u64>,
    /// As soon as no request has been served for this long.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub unserved: Option<Time>,
}

/// What must hold beyond the checks of every drill.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct Objectives {
    /// The number of requests that may fail behind living edges.
    pub failed: u64,
    /// How much longer than usual a request waits for its first token, at the 99th percentile of those that are sent in
    /// the first two seconds of a fault.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub failover: Option<Time>,
    /// The longest wait for a first token, of the tenants that may not fail.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub wait: Option<Time>,
    /// The longest pause in a stream.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub pause: Option<Time>,
    /// The longest time in which no request gets its first token.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub unserved: Option<Time>,
    /// From the end of the last fault until all is back to normal.
    pub recovery: Time,
}

/// A command is repeated until its output has some words.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Expectation {
    pub run: Command,
    /// Any white space in the output counts as one space.
    pub shows: String,
    /// The first try, counted from the start of the load.
    pub from: Time,
    /// The last try.
    pub until: Time,
}

/// Arguments of `rhumb`, separated by spaces. No shell is involved. `{model}` is the model of the load, and `{NAME}`
/// the real name of a tenant or a region of this file. In a new sandbox, `{other_weights}` has a second version.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(transparent)]
pub struct Command(pub String);

#[derive(Debug, thiserror::Error)]
pub enum BadDrill {
    #[error(transparent)]
    Syntax(#[from] toml::de::Error),
    #[error("{}", .0.join("\n"))]
    Problems(Vec<String>),
}

types::text_enum! { Promise {
    NoStreamLost: "no-stream-lost",
    StaticStability: "static-stability",
    OneLimit: "one-limit",
    OneRecord: "one-record",
    BadChangeStops: "bad-change-stops",
    Residency: "residency",
    NoWriteLost: "no-write-lost",
} }

impl Drill {
    pub fn parse(text: &str) -> Result<Self, BadDrill> {
        let drill: Self = toml::from_str(text)?;
        let problems = validate::problems(&drill);
        if problems.is_empty() { Ok(drill) } else { Err(BadDrill::Problems(problems)) }
    }

    /// When the last fault is reverted. With `shuffle`, that of a typical run.
    pub fn faults_end(&self) -> Duration {
        self.drawn(0, None).steps.iter().map(Step::end).max().unwrap_or_default()
    }

    /// How long the load runs, unless recovery takes longer.
    pub fn lasts(&self) -> Duration {
        self.faults_end() + self.load.then.0
    }

    pub fn has_issuer(&self) -> bool {
        self.tenants.iter().any(|tenant| tenant.jwt)
    }

    pub fn has_batches(&self) -> bool {
        self.tenants.iter().any(|tenant| tenant.batch_lines.is_some())
    }

    pub fn has_searches(&self) -> bool {
        self.tenants.iter().any(|tenant| tenant.searches.is_some())
    }

    /// Its agents then get GPUs, and the program `count`.
    pub fn has_jobs(&self) -> bool {
        self.setup.iter().any(|command| command.0.split_whitespace().take(2).eq(["job", "run"]))
    }

    pub fn has_tool(&self) -> bool {
        self.tenants.iter().any(|tenant| tenant.tool_responses.is_some())
    }

    pub fn commands(&self) -> impl Iterator<Item = &Command> {
        let fault_commands = self.steps.iter().flat_map(|step| match &step.fault {
            Fault::Command { run, undo, .. } => [Some(run), undo.as_ref()],
            _ => [None, None],
        });
        self.setup.iter().chain(fault_commands.flatten()).chain(self.expectations.iter().map(|it| &it.run))
    }

    /// Puts other regions in the place of those of the file, in their order.
    pub fn move_to(&mut self, regions: &[RegionName]) {
        let own = std::mem::replace(&mut self.regions, regions.to_vec());
        let moved = |name: &mut RegionName| {
            if let Some((_, new)) = own.iter().zip(regions).find(|(old, _)| *old == name) {
                *name = new.clone();
            }
        };
        self.tenants.iter_mut().flat_map(|tenant| &mut tenant.regions).for_each(moved);
        let targets = self.steps.iter_mut().flat_map(|step| &mut step.targets);
        for regions in targets.flat_map(|target| target.regions_mut()) {
            if let Regions::Named(name) = regions {
                moved(name);
            }
        }
    }
}

impl Tenant {
    pub const BURST_SECONDS: u32 = 5;
}

impl Command {
    pub fn words(&self) -> impl Iterator<Item = &str> {
        self.0.split_whitespace()
    }
}

impl fmt::Display for Command {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "rhumb {}", self.0)
    }
}

impl Default for Load {
    fn default() -> Self {
        Self {
            rate: 18,
            tokens: 16,
            through: Entrance::EveryEdge,
            tls: false,
            websocket: false,
            adapter: None,
            history: false,
            then: Time::seconds(2),
        }
    }
}

impl Default for Objectives {
    fn default() -> Self {
        Self {
            failed: 0,
            failover: None,
            wait: None,
            pause: None,
            unserved: None,
            recovery: Time::seconds(120),
        }
    }
}

fn three_regions() -> Vec<RegionName> {
    ["us-east", "eu-west", "ap-south"].map(|name| name.parse().expect("the name fits its pattern")).into()
}

fn one_tenant() -> Vec<Tenant> {
    let (name, priority) = ("clients".to_owned(), Priority::default());
    vec![Tenant {
        name,
        weight: 1,
        priority,
        regions: Vec::new(),
        requests_per_minute: None,
        may_fail: false,
        jwt: false,
        batch_lines: None,
        tool_responses: None,
        searches: None,
    }]
}

fn one() -> u32 {
    1
}
