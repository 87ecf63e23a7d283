//! What edges see of the two versions of a rollout. It travels with their [`Demand`](crate::fleet::Demand).

use crate::{ModelName, NodeKey, RegionName, UnixMs};
use serde::{Deserialize, Serialize};

/// About one second at one edge. Each report repeats the last few, so that a voter misses none and counts none twice.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Batch {
    pub sequence: u64,
    pub trials: Vec<Trial>,
}

/// The requests of one rollout that belong to one region.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Trial {
    pub model: ModelName,
    pub started_unix_ms: UnixMs,
    pub region: RegionName,
    /// The chance with which each of them was drawn for the new version.
    pub percent: u8,
    pub rows: Vec<Row>,
    pub faults: Vec<Fault>,
    /// The edge keeps conversations away from the new version, because it fails.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_retreated: bool,
}

/// How far an edge is with the [evaluation](crate::intent::Evaluation) of a rollout.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Evaluated {
    pub model: ModelName,
    pub started_unix_ms: UnixMs,
    /// The cases to which both versions have responded.
    pub done: u32,
    pub missed_by_both: u32,
    pub missed_by_old: u32,
    /// The lines of the cases that only the new version has missed.
    pub missed_by_new: Vec<u32>,
    /// Why it does not get on.
    pub problem: Option<String>,
}

/// The attempts that have ended at one node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Row {
    pub node: NodeKey,
    pub arm: Arm,
    /// In the order of [`Measure::ALL`].
    pub counts: Vec<Count>,
    /// A connection to it was refused or has broken.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_lost: bool,
}

/// The attempts to which a measure applies, and the bad ones among them.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Count(pub u32, pub u32);

/// One bad attempt, by a measure that does not depend on the load.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Fault {
    /// Its index in the rows of the trial.
    pub row: u32,
    /// Its index in [`Measure::ALL`].
    pub measure: u8,
    /// A hash that is the same at all edges.
    pub conversation: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Arm {
    Old,
    New,
}

/// A way in which an attempt can be bad. New ones go last, because reports name them by their position.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Measure {
    /// An error or a timeout, before the first token or after it.
    Failed,
    /// A status of 4xx.
    Rejected,
    Empty,
    /// It has ended for its length, before the client's limit.
    Cut,
    FirstToken,
    /// The longest time between two tokens.
    Gap,
    /// The replica has turned it away, as with 429 or 503.
    NoRoom,
    /// It has missed a golden prompt that the other version has not.
    Golden,
    /// The mean time between two tokens of a stream.
    TokenTime,
    /// It has ended at the client's limit.
    Limit,
    /// It is ten times as long or as short as the old version's responses.
    Length,
    /// A replica has ended by itself. Agents count these.
    Crashed,
    /// Its embeddings differ from those of the old version.
    Vectors,
    /// A guard has blocked its response.
    Blocked,
}

crate::text_enum! { Measure {
    Failed: "failed",
    Rejected: "rejected",
    Empty: "empty",
    Cut: "cut",
    FirstToken: "first-token",
    Gap: "gap",
    NoRoom: "no-room",
    Golden: "golden",
    TokenTime: "token-time",
    Limit: "limit",
    Length: "length",
    Crashed: "crashed",
    Vectors: "vectors",
    Blocked: "blocked",
} }

impl Measure {
    /// For measures that depend on the load: the share of bad attempts that the old version could have had under its
    /// usual one. It keeps its replicas while it loses traffic, so what it shows is too good.
    pub fn share_under_load(self) -> Option<f64> {
        match self {
            Self::FirstToken | Self::Gap | Self::TokenTime => Some(0.05),
            Self::NoRoom => Some(0.25),
            _ => None,
        }
    }
}
