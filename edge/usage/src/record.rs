//! The usage record of a request. Numbers are integers with their unit in the name. Durations begin with the request.

mod wire;
mod write;

use types::roll_up::{EdgeId, Mode, Sums};
use types::{
    KeyId, ModelName, ModelVersion, Price, Priority, RegionName, RequestId, SubjectId, TenantName, UnixMs,
    UserId,
};

pub use wire::BadRecord;
pub(crate) use wire::{ClosedBody, RecordBody, ServedBody, TallyBody};
pub(crate) use write::Fields;

/// The usage of one request. Each admitted request has exactly one record, however it ended.
///
/// The field names are also those of the JSON form. They never change and are never reused.
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct Record {
    pub id: RequestId,
    pub tenant: TenantName,
    pub key: KeyId,
    /// The name that the client requested.
    pub model: ModelName,
    pub version: ModelVersion,
    pub edge: EdgeId,
    /// The last region that served the request. Absent if none did.
    pub region: Option<RegionName>,
    pub class: Priority,
    pub started_unix_ms: UnixMs,
    /// Until the first token was sent.
    pub first_token_ms: Option<u64>,
    /// Until the end. For records of a dead edge, until the last known progress.
    pub ended_ms: u64,
    pub prompt_tokens: u64,
    /// Prompt tokens that were in the engine's cache.
    pub cached_tokens: u64,
    /// Tokens that were delivered to the client.
    pub completion_tokens: u64,
    pub outcome: Outcome,
    /// How often another node continued the response.
    pub resumed: u32,
    /// The price when the request was admitted.
    pub price: Option<Price>,
    /// Completion tokens as counted by the region agent.
    pub witness: Option<u64>,
    /// Who sent it, if a token stood for the key.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub subject: Option<SubjectId>,
    /// The tokens of what came from the response cache. They are in no other count.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub saved_tokens: Option<u64>,
    /// The digits in the id of the batch that it is a line of, or of a background response with a completion window.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub batch: Option<RequestId>,
    /// The end user that the request names.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub user: Option<UserId>,
    /// The digits in the id of the response with hosted tools that it is a round or a call of.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub response: Option<RequestId>,
}

/// A request that was admitted.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Opened {
    pub id: RequestId,
    pub tenant: TenantName,
    pub key: KeyId,
    pub model: ModelName,
    pub version: ModelVersion,
    pub class: Priority,
    pub started_unix_ms: UnixMs,
    pub price: Option<Price>,
    pub subject: Option<SubjectId>,
    pub user: Option<UserId>,
    pub saved_tokens: Option<u64>,
    pub response: Option<RequestId>,
}

/// What is known once a node has begun to answer.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Served {
    pub region: Option<RegionName>,
    pub first_token_ms: Option<u64>,
    pub prompt_tokens: u64,
    pub cached_tokens: u64,
    pub resumed: u32,
}

/// The end of a request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Closed {
    pub outcome: Outcome,
    pub ended_ms: u64,
    pub completion_tokens: u64,
    /// Completion tokens as counted by the region agent.
    pub witness: Option<u64>,
    pub served: Served,
}

/// How a request ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Outcome {
    /// The client received the whole response.
    Complete,
    /// The response was interrupted and could not be resumed.
    CutOff,
    /// The client disconnected before the end.
    ClientGone,
    /// No engine accepted the request, or an engine rejected it as invalid.
    RefusedByEngine,
    /// An internal error.
    Failed,
    /// The edge died, and the record was closed with the last progress in its log. The region agent's newer count is
    /// not used, because it includes tokens that may not have reached the client.
    EdgeLost,
    /// A guard has blocked the prompt, or the rest of the response.
    Blocked,
}

types::text_enum! { Outcome {
    Complete: "complete",
    CutOff: "cut-off",
    ClientGone: "client-gone",
    RefusedByEngine: "refused-by-engine",
    Failed: "failed",
    EdgeLost: "edge-lost",
    Blocked: "blocked",
} }

impl Record {
    /// In billionths of the currency. `None` if the model had no price.
    pub fn cost_nanos(&self) -> Option<u64> {
        let price = self.price?;
        Some(price.cost(self.prompt_tokens, self.cached_tokens, self.completion_tokens).0)
    }

    /// What it adds to the ledger.
    pub fn sums(&self) -> Sums {
        let sums =
            Sums::for_request(self.price, self.prompt_tokens, self.cached_tokens, self.completion_tokens);
        Sums { saved_tokens: self.saved_tokens.unwrap_or(0), ..sums }
    }

    pub fn mode(&self) -> Mode {
        match (self.saved_tokens, self.prompt_tokens, self.batch) {
            (Some(_), 0, _) => Mode::Cached,
            (.., Some(_)) => Mode::Batch,
            (.., None) => Mode::Online,
        }
    }

    /// The hour in which the request ended, by the edge's clock, in hours since 1970. Usage is counted for this hour.
    pub fn ended_hour(&self) -> u32 {
        u32::try_from(self.started_unix_ms.0.saturating_add(self.ended_ms) / HOUR_MS).unwrap_or(u32::MAX)
    }

    /// The protobuf form, to which newer releases may add fields.
    pub fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        Fields(&mut bytes).record(self);
        bytes
    }

    /// # Errors If the bytes are not a valid record, or have a value that this release does not know.
    pub fn decode(bytes: &[u8]) -> Result<Self, BadRecord> {
        <RecordBody as prost::Message>::decode(bytes).map_err(BadRecord::Malformed)?.try_into()
    }
}

impl Served {
    pub(crate) fn from_record(record: &Record) -> Self {
        Self {
            region: record.region.clone(),
            first_token_ms: record.first_token_ms,
            prompt_tokens: record.prompt_tokens,
            cached_tokens: record.cached_tokens,
            resumed: record.resumed,
        }
    }

    pub(crate) fn write_to(self, record: &mut Record) {
        let Self { region, first_token_ms, prompt_tokens, cached_tokens, resumed } = self;
        record.region = region;
        record.first_token_ms = first_token_ms;
        record.prompt_tokens = prompt_tokens;
        record.cached_tokens = cached_tokens;
        record.resumed = resumed;
    }
}

impl Closed {
    pub(crate) fn write_to(self, record: &mut Record) {
        let Self { outcome, ended_ms, completion_tokens, witness, served } = self;
        served.write_to(record);
        record.outcome = outcome;
        record.ended_ms = ended_ms;
        record.completion_tokens = completion_tokens;
        record.witness = witness;
    }
}

const HOUR_MS: u64 = 3_600_000;

#[cfg(test)]
pub(crate) mod tests;
