//! Why a request was not served, and whose fault that is. Objectives count only the operator's faults.

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fault {
    None,
    Client,
    /// The tenant's limits or its class.
    Limit,
    Capacity,
    Engine,
    Edge,
}

/// A closed set, unlike the codes of errors, some of which come from engines.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Cause {
    ClientGone,
    InvalidRequest,
    InvalidKey,
    TenantSuspended,
    KeySuspended,
    AddressNotAllowed,
    NoMatchingRule,
    /// Anybody can make up a token that gets it, so it must not count against objectives.
    IssuerUnavailable,
    ModelNotFound,
    ModelNotAllowed,
    NoAllowedRegion,
    RejectedByServer,
    Blocked,
    RateLimit,
    Budget,
    /// Batch requests get only what others leave.
    NoSpareCapacity,
    NoCapacity,
    ModelStarting,
    ServersLimited,
    UpstreamFailed,
    StreamInterrupted,
    GuardUnavailable,
    ToolUnavailable,
    StoreUnavailable,
    NotReady,
    UsageLogFull,
    /// It was still running when the drain of its edge ended.
    EdgeStopped,
    Panic,
}

/// What voters get in place of a [`Cause`] that would not tell an operator what to do.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ExactCause {
    KeyExpired,
    KeyRevoked,
    TokenExpired,
    /// The token is a customer's, and its claims are not those that its issuer's settings expect.
    TokenRejected,
    /// The model exists, and runs nowhere.
    NoServer,
    /// The model runs only in regions that the tenant may not use.
    NoPlace,
    /// The edge has served the model, which no longer exists.
    ModelRemoved,
    Drained,
    GaveUp,
    TooMuchInFlight,
    GuardBusy,
    FilesNotAllowed,
    StorageFull,
}

types::text_enum! { ExactCause {
    KeyExpired: "key_expired",
    KeyRevoked: "key_revoked",
    TokenExpired: "token_expired",
    TokenRejected: "token_rejected",
    NoServer: "no_server",
    NoPlace: "no_place",
    ModelRemoved: "model_removed",
    Drained: "drained",
    GaveUp: "client_gave_up",
    TooMuchInFlight: "too_much_in_flight",
    GuardBusy: "guard_busy",
    FilesNotAllowed: "files_not_allowed",
    StorageFull: "storage_full",
} }

types::text_enum! { Fault {
    None: "none",
    Client: "client",
    Limit: "limit",
    Capacity: "capacity",
    Engine: "engine",
    Edge: "edge",
} }

types::text_enum! { Cause {
    ClientGone: "client_gone",
    InvalidRequest: "invalid_request",
    InvalidKey: "invalid_api_key",
    TenantSuspended: "tenant_suspended",
    KeySuspended: "key_suspended",
    AddressNotAllowed: "ip_not_authorized",
    NoMatchingRule: "no_matching_rule",
    IssuerUnavailable: "issuer_unavailable",
    ModelNotFound: "model_not_found",
    ModelNotAllowed: "model_not_allowed",
    NoAllowedRegion: "no_allowed_region",
    RejectedByServer: "rejected_by_server",
    Blocked: "content_policy_violation",
    RateLimit: "rate_limit_exceeded",
    Budget: "insufficient_quota",
    NoSpareCapacity: "no_spare_capacity",
    NoCapacity: "no_capacity",
    ModelStarting: "model_starting",
    ServersLimited: "upstream_rate_limited",
    UpstreamFailed: "upstream_failed",
    StreamInterrupted: "stream_interrupted",
    GuardUnavailable: "guard_unavailable",
    ToolUnavailable: "tool_unavailable",
    StoreUnavailable: "store_unavailable",
    NotReady: "not_ready",
    UsageLogFull: "usage_log_full",
    EdgeStopped: "edge_stopped",
    Panic: "panic",
} }

impl Fault {
    pub fn is_operators(self) -> bool {
        matches!(self, Self::Capacity | Self::Engine | Self::Edge)
    }
}

impl Cause {
    pub fn fault(self) -> Fault {
        match self {
            Self::ClientGone
            | Self::InvalidRequest
            | Self::InvalidKey
            | Self::TenantSuspended
            | Self::KeySuspended
            | Self::AddressNotAllowed
            | Self::NoMatchingRule
            | Self::IssuerUnavailable
            | Self::ModelNotFound
            | Self::ModelNotAllowed
            | Self::NoAllowedRegion
            | Self::RejectedByServer
            | Self::Blocked => Fault::Client,
            Self::RateLimit | Self::Budget | Self::NoSpareCapacity => Fault::Limit,
            Self::NoCapacity | Self::ModelStarting | Self::ServersLimited => Fault::Capacity,
            Self::UpstreamFailed
            | Self::StreamInterrupted
            | Self::GuardUnavailable
            | Self::ToolUnavailable => Fault::Engine,
            Self::StoreUnavailable
            | Self::NotReady
            | Self::UsageLogFull
            | Self::EdgeStopped
            | Self::Panic => Fault::Edge,
        }
    }
}
