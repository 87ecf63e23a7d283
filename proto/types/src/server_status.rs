//! The state of a server without an agent, as edges report it to operators.

use crate::intent::NodeKey;
use schemars::JsonSchema;
use serde::Serialize;
use std::collections::{BTreeMap, BTreeSet};

/// Numbers are `None` if the server does not report them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, JsonSchema)]
pub struct ServerStatus {
    #[serde(rename = "name")]
    pub node: NodeKey,
    pub state: Condition,
    /// What shows that it does not serve; empty if it does.
    pub detail: String,
    /// The edge that saw this, as `region/name`.
    pub edge: String,
    pub engine: Option<String>,
    pub running: Option<u32>,
    pub queued: Option<u32>,
    pub kv_used_percent: Option<u32>,
    pub prefix_hit_percent: Option<u32>,
    /// What edges have learned to leave out of requests or to lower, because it rejects that.
    pub losses: Vec<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum Condition {
    Serving,
    Loading,
    Hung,
    Draining,
    OutOfMemory,
    Unpaid,
    WrongKey,
    WrongModel,
    WrongUrl,
    Failing,
    Down,
    /// Its agent cannot start it, or it has exited.
    Stopped,
    /// Its agent does not answer.
    AgentDown,
    /// No edge has probed it yet.
    Unknown,
}

crate::text_enum! { Condition {
    Serving: "serving",
    Loading: "loading",
    Hung: "hung",
    Draining: "draining",
    OutOfMemory: "out-of-memory",
    Unpaid: "unpaid",
    WrongKey: "wrong-key",
    WrongModel: "wrong-model",
    WrongUrl: "wrong-url",
    Failing: "failing",
    Down: "down",
    Stopped: "stopped",
    AgentDown: "agent-down",
    Unknown: "unknown",
} or UnknownCondition }

/// A newer peer may know more.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("not a state of a server")]
pub struct UnknownCondition;

impl ServerStatus {
    /// A provider may have hundreds of models.
    pub const LOSSES_MAX: usize = 16;

    pub fn unknown(node: NodeKey) -> Self {
        Self {
            node,
            state: Condition::Unknown,
            detail: String::new(),
            edge: String::new(),
            engine: None,
            running: None,
            queued: None,
            kv_used_percent: None,
            prefix_hit_percent: None,
            losses: Vec::new(),
        }
    }

    /// Keeps one report for each server. A fault counts even if only one edge sees it, because that edge may lack the key
    /// or a route.
    pub fn merge<'a>(reports: impl IntoIterator<Item = &'a Self>) -> Vec<Self> {
        let rank = |report: &Self| {
            let is_near = report.edge.split('/').next() == Some(report.node.region.as_str());
            (report.state.is_fault(), report.state != Condition::Unknown, is_near)
        };
        let mut merged = BTreeMap::new();
        for report in reports {
            let (kept, losses) = merged.entry(&report.node).or_insert((report, BTreeSet::new()));
            losses.extend(&report.losses);
            if rank(report) > rank(kept) {
                *kept = report;
            }
        }
        let with_all_losses = |(kept, losses): (&Self, BTreeSet<&String>)| Self {
            losses: losses.into_iter().take(Self::LOSSES_MAX).cloned().collect(),
            ..kept.clone()
        };
        merged.into_values().map(with_all_losses).collect()
    }

    /// What is wrong and what to do about it, in one line.
    pub fn problem(&self) -> Option<String> {
        Some(format!("{} ({}); {}", self.state, self.detail, self.state.advice()?))
    }
}

impl Condition {
    pub fn is_fault(self) -> bool {
        !matches!(self, Self::Serving | Self::Unknown)
    }

    /// What an operator can do.
    pub fn advice(self) -> Option<&'static str> {
        Some(match self {
            Self::Serving | Self::Unknown => return None,
            Self::Loading => "wait until it has loaded its model",
            Self::Hung => "check its accelerator and restart it",
            Self::Draining => "start it again after it has stopped",
            Self::OutOfMemory => "restart it with a shorter context or fewer concurrent sequences",
            Self::Unpaid => "add credit to the account at its provider",
            Self::WrongKey => {
                "set the key with `rhumb node add --key-file FILE`, or check the node's `secret`"
            }
            Self::WrongModel => "correct the node's `models`, or give the server's name as `served_as`",
            Self::WrongUrl => "correct the node's `base_url`, which usually ends with /v1",
            Self::Failing => "read the server's log",
            Self::Down => {
                "start it or correct the node's `base_url`; vLLM also refuses connections while it loads"
            }
            Self::Stopped => "read the engine's log on its host, and check the node's `args` or `address`",
            Self::AgentDown => "start the region agent that the node names as `agent`, or update it",
        })
    }
}
