//! The places at which requests begin.
//!
//! No request runs without a record, and no record begins without an [`Entrance`]. So a new way in has to add one here,
//! and `promises.rs` then asks for its rows in the table of promises.

/// Where a request begins. Each is named in exactly one place.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Entrance {
    /// An HTTP request for one of the paths in `steps/request/receive.rs`.
    Http,
    /// The request that opens a WebSocket. A realtime session is that one request.
    WebSocket,
    /// A turn of the Responses API on an open WebSocket.
    Turn,
    BatchLine,
    /// The job that runs a background response.
    BackgroundJob,
    /// A round after the first, of a response with hosted tools whose client waits.
    Round,
    /// The embedding of some chunks of a file.
    Indexing,
    /// The embedding of the query of a search, or the reranking of its results.
    SearchModel,
    /// A call of [`Handle`](crate::Handle), by the program that runs the edge.
    Handle,
    /// A key asks for its own usage.
    UsageQuery,
    ShadowCopy,
    GuardCall,
    /// The call of a search replica.
    SearchReplica,
    /// A golden prompt of a rollout, or its comparison of embeddings.
    GoldenPrompt,
    EvaluationCase,
    /// The first request of an adapter that was just added.
    AdapterTrial,
}

types::text_enum! { Entrance {
    Http: "http",
    WebSocket: "websocket",
    Turn: "turn",
    BatchLine: "batch-line",
    BackgroundJob: "background-job",
    Round: "round",
    Indexing: "indexing",
    SearchModel: "search-model",
    Handle: "handle",
    UsageQuery: "usage-query",
    ShadowCopy: "shadow-copy",
    GuardCall: "guard-call",
    SearchReplica: "search-replica",
    GoldenPrompt: "golden-prompt",
    EvaluationCase: "evaluation-case",
    AdapterTrial: "adapter-trial",
} }

impl Entrance {
    pub(crate) fn is_for_vector_store(self) -> bool {
        matches!(self, Self::Indexing | Self::SearchModel)
    }

    /// True if its requests count as the edge's own, which are not billed, counted or logged.
    pub(crate) fn is_own(self) -> bool {
        match self {
            Self::Http
            | Self::WebSocket
            | Self::Turn
            | Self::BatchLine
            | Self::BackgroundJob
            | Self::Round
            | Self::Indexing
            | Self::SearchModel
            | Self::Handle => false,
            Self::ShadowCopy
            | Self::GuardCall
            | Self::SearchReplica
            | Self::GoldenPrompt
            | Self::EvaluationCase
            | Self::AdapterTrial => true,
            // A query depends on the control plane, so it counts in no objective.
            Self::UsageQuery => true,
        }
    }
}
