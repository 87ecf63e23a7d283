//! `GET /batches` of an edge: batches, as it finds them in the stores that it reaches.

use super::Word;
use crate::{StoredId, TenantName, UnixMs};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Without a field, it selects the batches that have not ended.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
#[schemars(rename = "BatchSelection")]
pub struct Selection {
    /// Its latest batches, ended or not.
    pub tenant: Option<TenantName>,
    pub id: Option<StoredId>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Batches {
    pub items: Vec<Batch>,
    /// Why a store could not be read.
    pub problems: Vec<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Batch {
    /// Clients see it after `batch_`.
    pub id: StoredId,
    pub tenant: TenantName,
    pub endpoint: String,
    /// The model of its first line.
    pub model: Option<String>,
    /// As in OpenAI's API.
    pub status: Word,
    pub lines: u32,
    pub completed: u32,
    pub failed: u32,
    pub input_tokens: u64,
    pub output_tokens: u64,
    /// The edge that runs it, or that ran it last.
    pub edge: Option<String>,
    pub takeovers: u32,
    /// What its lines wait for, unless that is a free slot.
    pub waits_for: Option<String>,
    /// At the pace that it has had at that edge.
    pub expected_end_unix_ms: Option<UnixMs>,
    pub expires_unix_ms: UnixMs,
}

pub const BATCHES_PATH: &str = "/batches";
