//! What operators see of transcripts and their exports. None of it has the text of a chat.

use crate::intent::{ExportName, ModelFile};
use crate::{ModelName, RegionName, TenantName, UnixMs};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::fmt;

/// The chats to export. They are all of one tenant.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct NewExport {
    pub tenant: TenantName,
    /// Only the chats that this model has served.
    #[serde(default)]
    pub model: Option<ModelName>,
    /// Only those that began at this time or later.
    #[serde(default)]
    pub from_unix_ms: Option<UnixMs>,
    /// Only those that began before this time.
    #[serde(default)]
    pub to_unix_ms: Option<UnixMs>,
    /// Also responses that were cut off by `max_tokens`.
    #[serde(default)]
    pub truncated: bool,
    /// The region whose store gets the export. A job on it runs there.
    #[serde(default)]
    pub region: Option<RegionName>,
}

/// An export that is complete. This is also its stored form, so fields are only added.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Export {
    pub name: ExportName,
    /// Null for all models.
    pub model: Option<ModelName>,
    pub chats: u64,
    pub bytes: u64,
    pub left_out: LeftOut,
    /// The regions without a shared store, whose transcripts the exporting edge could not reach.
    pub unread_regions: Vec<RegionName>,
    /// How many of its first chats an evaluation takes.
    pub cases: u32,
    /// The size and digest of those.
    pub cases_file: ModelFile,
    pub expires_unix_ms: UnixMs,
    /// Its directory in the store.
    pub location: String,
}

/// The transcripts that were selected, and are not in an export.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct LeftOut {
    /// The client has left, the stream has broken, or the response is empty or has an invalid tool call.
    pub incomplete: u64,
    /// The response was cut off by `max_tokens`.
    pub truncated: u64,
    /// They are damaged, or not UTF-8.
    pub unreadable: u64,
}

/// What one tenant has in the stores.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct TenantTranscripts {
    pub stores: Vec<StoredTranscripts>,
    /// The newest first.
    pub exports: Vec<Export>,
    /// Why something may be missing.
    pub problems: Vec<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct StoredTranscripts {
    pub region: RegionName,
    /// Each has many chats.
    pub objects: u64,
    pub bytes: u64,
    pub oldest_unix_ms: UnixMs,
    pub newest_unix_ms: UnixMs,
}

/// How far an export is, at the edge that has begun it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum ExportState {
    Running,
    Done(Box<Export>),
    Failed(String),
}

impl fmt::Display for NewExport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "export the transcripts of tenant/{}", self.tenant)?;
        self.model.iter().try_for_each(|model| write!(f, ", model/{model}"))?;
        self.from_unix_ms.iter().try_for_each(|from| write!(f, ", from {} ms", from.0))?;
        self.to_unix_ms.iter().try_for_each(|to| write!(f, ", before {} ms", to.0))
    }
}

/// Followed by `/TENANT` for [`TenantTranscripts`].
pub const TRANSCRIPTS_PATH: &str = "/transcripts";
/// Followed by `/OWNER/ID` for an [`ExportState`].
pub const EXPORTS_PATH: &str = "/exports";
