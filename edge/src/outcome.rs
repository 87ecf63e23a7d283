//! Whose fault it is that a request was not served. Objectives count only the operator's.

use crate::refusal::Refusal;
use routing::NoRoute;
use types::intent::Limit;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Fault {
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
pub(crate) enum Cause {
    ClientGone,
    InvalidRequest,
    InvalidKey,
    ModelNotFound,
    ModelNotAllowed,
    NoAllowedRegion,
    RejectedByServer,
    RateLimit,
    Budget,
    /// Batch requests get only what others leave.
    NoSpareCapacity,
    NoCapacity,
    ModelStarting,
    ServersLimited,
    UpstreamFailed,
    StreamInterrupted,
    NotReady,
    UsageLogFull,
    /// It was still running when the drain of its edge ended.
    EdgeStopped,
    Panic,
}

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
    ModelNotFound: "model_not_found",
    ModelNotAllowed: "model_not_allowed",
    NoAllowedRegion: "no_allowed_region",
    RejectedByServer: "rejected_by_server",
    RateLimit: "rate_limit_exceeded",
    Budget: "insufficient_quota",
    NoSpareCapacity: "no_spare_capacity",
    NoCapacity: "no_capacity",
    ModelStarting: "model_starting",
    ServersLimited: "upstream_rate_limited",
    UpstreamFailed: "upstream_failed",
    StreamInterrupted: "stream_interrupted",
    NotReady: "not_ready",
    UsageLogFull: "usage_log_full",
    EdgeStopped: "edge_stopped",
    Panic: "panic",
} }

impl Fault {
    pub(crate) fn is_operators(self) -> bool {
        matches!(self, Self::Capacity | Self::Engine | Self::Edge)
    }
}

impl Cause {
    pub(crate) fn of_refusal(refusal: &Refusal, status: u16) -> Self {
        match (refusal, status) {
            (Refusal::UnknownModel { .. }, _) => Self::ModelNotFound,
            (Refusal::ModelNotAllowed { .. }, _) => Self::ModelNotAllowed,
            (Refusal::NoRoute(NoRoute::Residency), _) => Self::NoAllowedRegion,
            (Refusal::ServersLimited { .. } | Refusal::NoRoute(NoRoute::RateLimited { .. }), _) => {
                Self::ServersLimited
            }
            (Refusal::NoRoute(_), _) => Self::NoCapacity,
            (Refusal::Starting { .. }, _) => Self::ModelStarting,
            (Refusal::AttemptsFailed { .. }, _) => Self::UpstreamFailed,
            (Refusal::UsageLogFull, _) => Self::UsageLogFull,
            (Refusal::OverLimit(over), _) if over.limit == Limit::BudgetPerMonth && over.wait.is_none() => {
                Self::Budget
            }
            (_, 401) => Self::InvalidKey,
            (_, 429) => Self::RateLimit,
            (_, 500..) => Self::NotReady,
            _ => Self::InvalidRequest,
        }
    }

    /// For an engine's error that is passed on.
    pub(crate) fn of_engine(status: u16) -> Self {
        match status {
            400..500 => Self::RejectedByServer,
            _ => Self::UpstreamFailed,
        }
    }

    pub(crate) fn fault(self) -> Fault {
        match self {
            Self::ClientGone
            | Self::InvalidRequest
            | Self::InvalidKey
            | Self::ModelNotFound
            | Self::ModelNotAllowed
            | Self::NoAllowedRegion
            | Self::RejectedByServer => Fault::Client,
            Self::RateLimit | Self::Budget | Self::NoSpareCapacity => Fault::Limit,
            Self::NoCapacity | Self::ModelStarting | Self::ServersLimited => Fault::Capacity,
            Self::UpstreamFailed | Self::StreamInterrupted => Fault::Engine,
            Self::NotReady | Self::UsageLogFull | Self::EdgeStopped | Self::Panic => Fault::Edge,
        }
    }
}
