//! A batch, a background response or an indexing as edges run it: its [`Order`], which never changes, and its [`State`].
//!
//! A job is a numbered series of entries in a store, each of which has the whole state. An entry can only be created, never
//! replaced. So of two edges that write the same number, one learns that it has lost, without Raft or equal clocks.
//!
//! ```text
//! validating ──▶ in_progress ──▶ finalizing ──▶ completed or expired
//!   │   └──────────────┴───────▶ cancelling ──▶ cancelled
//!   └──▶ failed
//! ```

use crate::file::{self, ExpiresAfter};
use crate::lines::Fault;
use crate::names::Item;
use crate::response::{Part, Terms};
use openai::BadRequest;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use types::admin::batches::Batch;
use types::intent::{Revision, RuleName};
use types::{KeyId, RegionName, RequestId, StoredId, SubjectId, TenantName, UnixMs};

/// The stored form, like [`State`]. Fields may be added.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Order {
    pub id: StoredId,
    pub key: KeyId,
    /// An edge whose intent is older may not know the key yet, and would take it for revoked.
    pub revision: Revision,
    /// The subject of the token that stood for the key, and its tokens per day.
    pub subject: Option<(SubjectId, Option<u64>)>,
    /// `None` if an earlier release has created the job, or has ended it.
    pub arrival: Option<Arrival>,
    pub endpoint: String,
    pub input: StoredId,
    pub metadata: Option<BTreeMap<String, String>>,
    pub output_lifetime: Option<Duration>,
    /// Set for a background response, whose input has its own id.
    pub response: Option<Terms>,
    /// The last entry, once the job has ended. It spares readers the search for that.
    pub end: Option<State>,
    /// The expiry in its first marker. `None` if an earlier release has written this.
    pub until: Option<UnixMs>,
    /// Set for a Message Batch, whose requests are counted and checked when it is created.
    pub lines: Option<u32>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub indexing: Option<Indexing>,
}

/// The files that a job indexes, and for what. The catalog of the vector store has its progress.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Indexing {
    pub vector_store: Item,
    pub files: Vec<Item>,
}

/// Where a job was admitted, and by what right.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Arrival {
    /// The guards of this region apply, wherever the job runs.
    pub region: RegionName,
    /// The request that has created the job.
    pub request: RequestId,
    /// The rule that has let its token in. The job is cancelled when that is removed.
    pub rule: Option<RuleName>,
}

/// What a client sends.
#[derive(Debug, Deserialize)]
#[serde(expecting = "an object")]
pub struct NewBatch {
    pub input_file_id: String,
    endpoint: String,
    completion_window: String,
    metadata: Option<BTreeMap<String, String>>,
    output_expires_after: Option<ExpiresAfter>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Status {
    #[default]
    Validating,
    InProgress,
    Finalizing,
    Cancelling,
    Failed,
    Completed,
    Expired,
    Cancelled,
}

types::text_enum! { Status {
    Validating: "validating",
    InProgress: "in_progress",
    Finalizing: "finalizing",
    Cancelling: "cancelling",
    Failed: "failed",
    Completed: "completed",
    Expired: "expired",
    Cancelled: "cancelled",
} }

/// A random number for each time that an edge takes a job over or cancels it.
pub type Author = u64;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct State {
    pub number: u64,
    pub status: Status,
    /// When it reached each status.
    pub times: BTreeMap<Status, UnixMs>,
    /// `None` while any edge may take it at once.
    pub runner: Option<Author>,
    pub edge: Option<String>,
    pub takeovers: u32,
    /// The number from which on each author has written the entries.
    pub authors: Vec<(u64, Author)>,
    pub lines: u32,
    pub model: Option<String>,
    pub faults: Vec<Fault>,
    /// Its models existed when it was validated. So one that is missing later is no fault of a line.
    pub has_known_models: bool,
    /// The lines that have a result, as sorted ranges that do not touch.
    pub done: Vec<[u32; 2]>,
    pub completed: u32,
    pub failed: u32,
    /// Of the failed ones, those that have not run for these two reasons.
    pub cancelled: u32,
    pub expired: u32,
    /// Some of them have not run, because the window has ended.
    pub is_expired: bool,
    /// Input, cached input and output.
    pub tokens: [u64; 3],
    pub reasoning_tokens: u64,
    pub result_bytes: u64,
    pub waits_for: Option<String>,
    pub expected_end: Option<UnixMs>,
    /// The ids for the file of outputs and that of errors, once all lines have a result.
    pub files: Option<[StoredId; 2]>,
    /// For a background response, the `sequence_number` after its last stored event.
    pub events: u64,
    /// Unlike all other fields, this is not copied to the next entry.
    pub part: Option<Arc<Part>>,
    /// For an indexing, the files whose bills it has written last. The catalog may not have them yet.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub indexed: Vec<(StoredId, vectors::catalog::Status)>,
}

/// What a store has lost of a job. The job then ends with what it has.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Loss {
    Input,
    /// Its last entry. Nothing says which lines that has billed, so none may run again.
    Progress,
    Results,
}

types::text_enum! { Loss {
    Input: "input_lost",
    Progress: "progress_lost",
    Results: "results_lost",
} }

impl Loss {
    pub fn fault(self) -> Fault {
        let message = match self {
            Self::Input => {
                "the store has lost the input of this batch; lines without a result have not been billed"
            }
            Self::Progress => {
                "the store has lost the progress of this batch; lines without a result have not been billed"
            }
            Self::Results => "the store has lost results of this batch",
        };
        Fault { code: self.as_str().to_owned(), message: message.to_owned(), param: None, line: None }
    }
}

impl NewBatch {
    /// The order has the id of its input, until the caller has one for it.
    pub fn into_order(self, input: StoredId, key: KeyId) -> Result<Order, BadRequest> {
        let Self { endpoint, completion_window, metadata, output_expires_after, .. } = self;
        let fits =
            |(name, value): (&String, &String)| name.chars().count() <= 64 && value.chars().count() <= 512;
        for (holds, param, expected) in [
            (
                ENDPOINTS.contains(&endpoint.as_str()),
                "endpoint",
                "/v1/chat/completions, /v1/completions, /v1/responses or /v1/embeddings",
            ),
            (completion_window == "24h", "completion_window", "24h"),
            (
                metadata.iter().all(|it| it.len() <= 16 && it.iter().all(fits)),
                "metadata",
                "at most 16 pairs, with keys of up to 64 characters and values of up to 512",
            ),
        ] {
            holds.then_some(()).ok_or(BadRequest::OutOfRange { param, expected })?;
        }
        let output_lifetime =
            output_expires_after.map(|it| it.lifetime("output_expires_after")).transpose()?;
        Ok(Order { metadata, output_lifetime, ..Order::new(input, key, endpoint) })
    }
}

impl Order {
    /// Its id is also that of its input. Its revision is set when it is stored.
    pub fn new(id: StoredId, key: KeyId, endpoint: String) -> Self {
        Self {
            input: id.clone(),
            id,
            key,
            revision: Revision::default(),
            subject: None,
            arrival: None,
            endpoint,
            metadata: None,
            output_lifetime: None,
            response: None,
            end: None,
            until: None,
            lines: None,
            indexing: None,
        }
    }

    pub fn for_response(id: StoredId, key: KeyId, terms: Terms) -> Self {
        Self { response: Some(terms), ..Self::new(id, key, "/v1/responses".to_owned()) }
    }

    pub fn is_message_batch(&self) -> bool {
        self.endpoint == crate::messages::ENDPOINT
    }

    /// The size of the events that it has with this state. They can repeat a whole prompt.
    pub fn event_bytes(&self, state: &State) -> usize {
        self.response.as_ref().map_or(0, |terms| terms.opening.bytes()) + state.event_bytes()
    }

    pub fn expires(&self) -> UnixMs {
        self.id.created() + self.response.as_ref().map_or(WINDOW, Terms::wait_max)
    }

    pub fn for_client(&self, state: &State) -> Value {
        if let Some(terms) = &self.response {
            return terms.for_client(state);
        }
        let file = |id: &StoredId| format!("{}{id}", file::PREFIX);
        let files = state.files.as_ref().filter(|_| state.status.has_ended());
        let [input, cached, output] = state.tokens;
        let mut batch = json!({
            "id": format!("{PREFIX}{}", self.id),
            "object": "batch",
            "endpoint": self.endpoint,
            "model": state.model,
            "errors": (!state.faults.is_empty()).then(|| json!({"object": "list", "data": state.faults})),
            "input_file_id": file(&self.input),
            "completion_window": "24h",
            "status": state.status,
            "output_file_id": files.filter(|_| state.completed > 0).map(|[id, _]| file(id)),
            "error_file_id": files.filter(|_| state.failed > 0).map(|[_, id]| file(id)),
            "created_at": self.id.created().0 / 1000,
            "expires_at": self.expires().0 / 1000,
            "request_counts": {"total": state.lines, "completed": state.completed, "failed": state.failed},
            "usage": {
                "input_tokens": input,
                "input_tokens_details": {"cached_tokens": cached},
                "output_tokens": output,
                "output_tokens_details": {"reasoning_tokens": state.reasoning_tokens},
                "total_tokens": input.saturating_add(output),
            },
            "metadata": self.metadata,
        });
        for status in &Status::ALL[1..] {
            batch[format!("{status}_at")] = json!(state.times.get(status).map(|at| at.0 / 1000));
        }
        batch
    }

    pub fn for_operator(&self, tenant: TenantName, state: State) -> Batch {
        let is_running = state.status == Status::InProgress;
        let waits_for = match state.status {
            status if status.has_ended() => None,
            _ if state.runner.is_none() => Some("an edge in its tenant's regions".to_owned()),
            Status::InProgress => state.waits_for,
            _ => None,
        };
        Batch {
            id: self.id.clone(),
            tenant,
            endpoint: self.endpoint.clone(),
            model: state.model,
            status: state.status.as_str().into(),
            lines: state.lines,
            completed: state.completed,
            failed: state.failed,
            input_tokens: state.tokens[0],
            output_tokens: state.tokens[2],
            edge: state.edge,
            takeovers: state.takeovers,
            waits_for,
            expected_end_unix_ms: state.expected_end.filter(|_| is_running),
            expires_unix_ms: self.expires(),
        }
    }
}

impl Status {
    pub fn has_ended(self) -> bool {
        self >= Self::Failed
    }
}

impl State {
    /// Goes on to this status, unless it is past that. So a cancellation cannot be undone by the runner.
    pub fn advance(&mut self, status: Status, now: UnixMs) {
        let can_be_cancelled = self.status < Status::Finalizing || status != Status::Cancelling;
        if self.status < status && !self.status.has_ended() && can_be_cancelled {
            self.status = status;
            self.times.insert(status, now);
        }
    }

    /// How it ends once its files are written.
    pub fn ending(&self) -> Status {
        match self.status {
            Status::Cancelling => Status::Cancelled,
            _ if self.results() == 0 && self.has_lost(Loss::Progress) => Status::Failed,
            _ if self.is_expired => Status::Expired,
            _ => Status::Completed,
        }
    }

    pub fn has_lost(&self, loss: Loss) -> bool {
        self.faults.iter().any(|fault| fault.code == loss.as_str())
    }

    /// Stands in for a later entry that is damaged, as if the runner had written that.
    #[must_use]
    pub fn in_place_of(mut self, number: u64) -> Self {
        if self.status != Status::Finalizing && !self.has_lost(Loss::Progress) {
            self.faults.push(Loss::Progress.fault());
        }
        if let Some(runner) = self.runner {
            self.sign(runner);
        }
        Self { number, part: None, ..self }
    }

    /// The same entry, written and run by no edge.
    #[must_use]
    pub fn disowned(mut self) -> Self {
        self.authors.push((self.number, Author::default()));
        Self { runner: None, ..self }
    }

    /// Whether it would end too close to its deadline, or after it.
    pub fn is_late(&self, order: &Order) -> bool {
        self.expected_end.is_some_and(|end| end + MARGIN > order.expires())
    }

    /// Makes it the entry after the one that it is.
    pub fn sign(&mut self, author: Author) {
        self.number += 1;
        if self.author_of(self.number) != Some(author) {
            self.authors.push((self.number, author));
        }
    }

    pub fn author_of(&self, number: u64) -> Option<Author> {
        self.authors[..self.authors.partition_point(|(from, _)| *from <= number)]
            .last()
            .map(|(_, author)| *author)
    }

    /// Goes on from an entry that another edge has written first, which can only have cancelled the job.
    pub fn follow(&mut self, theirs: &Self) {
        (self.number, self.authors) = (theirs.number, theirs.authors.clone());
        if let Some(at) = theirs.times.get(&Status::Cancelling).filter(|_| !self.status.has_ended()) {
            self.status = Status::Cancelling;
            self.times.insert(Status::Cancelling, *at);
        }
    }

    pub fn is_done(&self, line: u32) -> bool {
        self.done
            .get(self.done.partition_point(|[_, end]| *end <= line))
            .is_some_and(|[start, _]| *start <= line)
    }

    /// Notes the result of a line that has had none.
    pub fn add(&mut self, line: u32, is_success: bool, bytes: usize) {
        *if is_success { &mut self.completed } else { &mut self.failed } += 1;
        self.result_bytes += bytes as u64;
        let at = self.done.partition_point(|[start, _]| *start < line);
        let end = if self.done.get(at).is_some_and(|[start, _]| *start == line + 1) {
            self.done.remove(at)[1]
        } else {
            line + 1
        };
        match self.done[..at].last_mut() {
            Some([_, before]) if *before == line => *before = end,
            _ => self.done.insert(at, [line, end]),
        }
    }

    pub fn event_bytes(&self) -> usize {
        self.part.as_ref().map_or(0, |part| part.events.bytes())
    }

    pub fn results(&self) -> u32 {
        self.completed + self.failed
    }

    /// Estimates the end from the results of the last `elapsed`.
    pub fn estimate(&mut self, results: u32, elapsed: Duration, now: UnixMs) {
        let left = (results > 0).then(|| elapsed * self.lines.saturating_sub(self.results()) / results);
        self.expected_end = left.map(|left| now + left);
    }
}

pub fn parse_id(text: &str) -> Option<StoredId> {
    text.strip_prefix(PREFIX)?.parse().ok()
}

pub const PREFIX: &str = "batch_";
pub const WINDOW: Duration = Duration::from_secs(24 * 3600);
/// The batches of a tenant in one store that have not ended.
pub const ACTIVE_MAX: usize = 100;
/// Time for new replicas to start, and for the next peak of interactive requests.
const MARGIN: Duration = Duration::from_secs(2 * 3600);
/// The paths that the lines of a batch can have.
pub const ENDPOINTS: [&str; 4] =
    ["/v1/chat/completions", "/v1/completions", "/v1/responses", "/v1/embeddings"];
