//! The errors that API clients get: one table of statuses, types, codes and messages, in the form that OpenAI SDKs
//! expect.

pub(crate) mod stop;

use crate::base::outcome::Cause;
use crate::base::quota::over_limit::OverLimit;
use batch::names::Kind;
use bytes::Bytes;
use openai::error::code;
use openai::reply::ServerError;
use openai::{BadRequest, ErrorObject};
use routing::NoRoute;
use routing::fatal::Quarantine;
use serde::{Deserialize, Serialize};
use std::net::IpAddr;
use std::time::Duration;
use types::crashes::SuspensionKind;
use types::intent::Limit;
use types::{KeyId, RegionName, TenantName, ToolName};

#[derive(Debug, Clone, PartialEq, thiserror::Error)]
pub(crate) enum Refusal {
    #[error("the `host` header is missing; HTTP/1.1 requires it")]
    NoHost,
    #[error("unknown path: {path}")]
    UnknownPath { path: String },
    #[error("method not allowed; this path accepts {allowed}")]
    WrongMethod { allowed: &'static str },
    #[error("only /v1/responses and /v1/realtime accept a WebSocket; send this request with POST")]
    WebSocket,
    #[error("this is no valid request for a WebSocket: {0}")]
    BadUpgrade(&'static str),
    #[error("this WebSocket is about to be closed, because {0}; open a new one")]
    ConnectionEnds(&'static str),
    #[error("anthropic-version must be a date, {} or later", openai::messages::OLDEST_VERSION)]
    AnthropicVersion,
    #[error("no API key was provided; send it as `Authorization: Bearer rk_…` or as `x-api-key`")]
    NoKey,
    #[error("the request has two headers for the API key with different values; send one")]
    TwoKeys,
    #[error("the API key is not valid")]
    BadKey,
    #[error(
        "the API key is not valid, and this address has sent too many invalid keys; valid keys still work"
    )]
    TooManyBadKeys { retry_after: Duration },
    #[error("the API key has expired; use a new one")]
    ExpiredKey(TenantName, KeyId),
    #[error("the API key is not valid")]
    RevokedKey(TenantName, KeyId),
    #[error("the token is not valid: {0}")]
    BadToken(String),
    #[error("the token has expired; get a new one")]
    ExpiredToken,
    #[error(
        "the token is not valid: no known key of its issuer has signed it; if that key is new, try again"
    )]
    UnknownSigner { retry_after: Duration },
    #[error("the token is valid, but its claims match no rule of this service; contact its operator")]
    NoMatchingRule,
    #[error("this edge lacks the key that has signed the token, and cannot reach its issuer; try again")]
    IssuerUnavailable,
    #[error("this tenant is suspended; contact the operator of this service")]
    Suspended,
    #[error("this API key is suspended; contact the operator of this service")]
    KeySuspended,
    #[error("the subject of this token is suspended; contact the operator of this service")]
    SubjectSuspended,
    #[error("this API key may not be used from {}", .0.map_or("here".to_owned(), |address| address.to_string()))]
    AddressNotAllowed(Option<IpAddr>),
    #[error(
        "usage cannot be read now, because this edge cannot reach the control plane; other requests are not affected"
    )]
    UsageUnreachable,
    #[error("usage is read too often; try again in a few seconds")]
    UsageReadTooOften { retry_after: Duration },
    #[error("this API key may not use the model {model:?}")]
    ModelNotAllowed { model: String },
    #[error("this edge has not received its {missing} from the control plane yet; try again later")]
    NotReady { missing: &'static str },
    #[error(
        "this edge cannot reach the stored responses right now; try again, or send the whole conversation"
    )]
    KeptResponsesUnreachable,
    #[error("the encoding {encoding:?} is not supported; send the request body without it")]
    Encoded { encoding: String },
    #[error("the `content-type` header is not valid")]
    ContentType,
    #[error("the request body is larger than {max} bytes")]
    BodyTooLarge { max: usize },
    #[error("the request body did not arrive within {} s", .0.as_secs())]
    BodyTooSlow(Duration),
    #[error("the request body stopped arriving before it was complete")]
    BodyStalled,
    #[error("the request body does not match its `content-length` or chunked encoding")]
    BodyMalformed,
    #[error("this tenant has too many requests in flight; try again later")]
    TooManyRequests,
    #[error(
        "the requests and responses that this tenant has in flight are too large in total; try again later"
    )]
    TooManyBytes,
    #[error(transparent)]
    OverLimit(#[from] Box<OverLimit>),
    #[error("this edge cannot record usage right now, so it rejects requests; try again later")]
    UsageLogFull,
    #[error(transparent)]
    Bad(#[from] BadRequest),
    #[error("the model {model:?} does not exist, or is not available to this tenant")]
    UnknownModel { model: String },
    #[error("the model {model:?} does not serve {path}")]
    NotServed { path: &'static str, model: String },
    #[error("all servers of this model are at their rate limit; try again later")]
    ServersLimited { retry_after: Option<Duration> },
    #[error(transparent)]
    NoRoute(#[from] NoRoute),
    #[error("the model is starting; try again in {} s", retry_after.as_secs_f64().ceil().max(1.0))]
    Starting { retry_after: Duration },
    #[error(
        "two engines crashed while they had this request, for example by running out of memory, so it is rejected for {} minutes; shorten or change it",
        Quarantine::TIME.as_secs() / 60
    )]
    CrashesEngines,
    #[error(
        "engines cannot load this adapter: its weights are invalid or do not fit its base model; your operator can see why"
    )]
    UnusableAdapter,
    #[error("engines have crashed with requests like this one, so {} for up to ten minutes; your operator can end that", .0.effect())]
    AfterCrashes(SuspensionKind),
    #[error("a guard has blocked this request, {0}")]
    Blocked(Box<Block>),
    #[error("a guard must check this text, and has given no verdict; try again")]
    GuardUnavailable,
    #[error("the tool {0} does not list its functions; try again")]
    ToolUnavailable(ToolName),
    #[error("the model of a guard has more text than it can check in time; try again later")]
    GuardBusy,
    #[error("the text is longer than {max} bytes, which is the most that a guard checks")]
    TooMuchText { max: usize },
    #[error("this tenant may not keep files; contact the operator of this service")]
    FilesNotAllowed,
    #[error("this edge has no store for files in the tenant's regions; contact the operator of this service")]
    NoStore,
    /// With the region of the store, unless only one object is the problem.
    #[error("this edge cannot reach the store for files and batches; try again")]
    StoreUnavailable(Option<RegionName>),
    #[error("there is no such {}; it may have expired", .0.noun())]
    NotFound(Kind),
    #[error("this tenant may not have vector stores; contact the operator of this service")]
    VectorStoresNotAllowed,
    #[error(
        "this vector store was indexed with another embedder than the one that this tenant has now; contact the operator of this service, or create a new vector store"
    )]
    EmbedderChanged,
    #[error("this vector store cannot be searched, because {why}; contact the operator of this service")]
    SearchUnavailable { region: RegionName, why: &'static str },
    #[error("a part of this vector store cannot be read; contact the operator of this service")]
    UnreadableVectorStore(RegionName),
    #[error("this tenant already has {0}")]
    StorageFull(&'static str),
    #[error("the batch cannot be cancelled, because its status is {0}")]
    NotCancellable(&'static str),
    /// The log has the edge's reasons. Clients do not get them, because they name regions; only what a server has `said`.
    #[error("no engine responded in {attempts} attempt(s); try again{}", last_error(said.as_deref()))]
    AttemptsFailed { attempts: u32, retry_after: Option<Duration>, said: Option<String> },
}

/// Why a guard has blocked a text. It never quotes that.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Block {
    pub(crate) category: String,
    /// `None` for the verdict of a model.
    pub(crate) rule: Option<String>,
    /// In the client's own request.
    pub(crate) place: Option<guard::source::Place>,
}

impl std::fmt::Display for Block {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "in the category {:?}", self.category)?;
        match (&self.rule, self.place) {
            (Some(rule), Some(place)) => write!(f, ": {place} matches the rule {rule:?}"),
            (Some(rule), None) => write!(f, ": a text matches the rule {rule:?}"),
            (None, Some(place)) => write!(f, ": {place} is flagged"),
            (None, None) => Ok(()),
        }
    }
}

impl Refusal {
    /// The status and the body of the error response.
    pub(crate) fn to_client(&self) -> (u16, ErrorObject) {
        const REQUEST: &str = "invalid_request_error";
        const SERVER: &str = "server_error";
        let (status, kind, code) = match self {
            Self::NoHost => (400, REQUEST, code::MISSING_HOST),
            Self::AnthropicVersion => (400, REQUEST, code::INVALID_VALUE),
            Self::TwoKeys | Self::BadUpgrade(_) => (400, REQUEST, code::INVALID_HTTP),
            Self::UnknownPath { .. } => (404, REQUEST, code::UNKNOWN_URL),
            Self::WrongMethod { .. } => (405, REQUEST, code::METHOD_NOT_ALLOWED),
            Self::WebSocket => (426, REQUEST, code::WEBSOCKET_NOT_SUPPORTED),
            Self::NoKey | Self::BadKey | Self::ExpiredKey(..) | Self::RevokedKey(..) => {
                (401, REQUEST, code::INVALID_API_KEY)
            }
            Self::ConnectionEnds(_) => (400, REQUEST, code::WEBSOCKET_CONNECTION_LIMIT_REACHED),
            Self::BadToken(_) | Self::UnknownSigner { .. } => (401, REQUEST, code::INVALID_API_KEY),
            Self::ExpiredToken => (401, REQUEST, code::TOKEN_EXPIRED),
            Self::NoMatchingRule => (403, REQUEST, code::NO_MATCHING_RULE),
            Self::IssuerUnavailable => (503, SERVER, code::ISSUER_UNAVAILABLE),
            Self::Suspended => (403, REQUEST, code::TENANT_SUSPENDED),
            Self::KeySuspended | Self::SubjectSuspended => (403, REQUEST, code::KEY_SUSPENDED),
            Self::AddressNotAllowed(_) => (403, REQUEST, code::IP_NOT_AUTHORIZED),
            Self::UsageUnreachable => (503, SERVER, code::USAGE_UNAVAILABLE),
            Self::ModelNotAllowed { .. } => (403, REQUEST, code::MODEL_NOT_ALLOWED),
            Self::NotReady { .. } | Self::KeptResponsesUnreachable => (503, SERVER, code::NOT_READY),
            Self::Encoded { .. } => (415, REQUEST, code::UNSUPPORTED_CONTENT_ENCODING),
            Self::ContentType => (415, REQUEST, code::UNSUPPORTED_CONTENT_TYPE),
            Self::BodyTooLarge { .. } | Self::TooMuchText { .. } => (413, REQUEST, code::REQUEST_TOO_LARGE),
            Self::BodyTooSlow(_) | Self::BodyStalled => (408, REQUEST, code::BODY_TIMEOUT),
            Self::BodyMalformed => (400, REQUEST, code::INVALID_BODY),
            Self::TooManyRequests
            | Self::TooManyBytes
            | Self::TooManyBadKeys { .. }
            | Self::GuardBusy
            | Self::UsageReadTooOften { .. }
            | Self::ServersLimited { .. }
            | Self::NoRoute(NoRoute::RateLimited { .. }) => (429, "requests", code::RATE_LIMIT_EXCEEDED),
            Self::OverLimit(over) => match over.limit {
                Limit::TokensPerMinute | Limit::TokensPerDay => (429, "tokens", code::RATE_LIMIT_EXCEEDED),
                // OpenAI uses this code where waiting does not help.
                Limit::BudgetPerMonth if over.wait.is_none() => {
                    (429, code::INSUFFICIENT_QUOTA, code::INSUFFICIENT_QUOTA)
                }
                Limit::RequestsPerMinute | Limit::ConcurrentRequests | Limit::BudgetPerMonth => {
                    (429, "requests", code::RATE_LIMIT_EXCEEDED)
                }
            },
            Self::Bad(bad) => return (bad.status(), bad.to_error()),
            Self::UnknownModel { .. } => (404, REQUEST, code::MODEL_NOT_FOUND),
            Self::NotServed { .. } => (404, REQUEST, code::UNSUPPORTED_ENDPOINT),
            Self::NoRoute(NoRoute::Residency) => (403, REQUEST, code::NO_ALLOWED_REGION),
            Self::NoRoute(_) => (503, SERVER, code::NO_CAPACITY),
            Self::Starting { .. } => (503, SERVER, code::MODEL_STARTING),
            Self::AttemptsFailed { .. } => (503, SERVER, code::UPSTREAM_FAILED),
            Self::CrashesEngines | Self::AfterCrashes(SuspensionKind::Tenant) => {
                (400, REQUEST, code::REQUEST_CRASHES_ENGINES)
            }
            Self::UnusableAdapter | Self::AfterCrashes(_) => (400, REQUEST, code::ADAPTER_UNUSABLE),
            Self::Blocked(_) => (400, REQUEST, code::CONTENT_POLICY_VIOLATION),
            Self::GuardUnavailable => (503, SERVER, code::GUARD_UNAVAILABLE),
            Self::ToolUnavailable(_) => (503, SERVER, code::TOOL_UNAVAILABLE),
            Self::FilesNotAllowed | Self::NoStore => (403, REQUEST, code::FILES_NOT_ALLOWED),
            Self::StoreUnavailable(_) | Self::UnreadableVectorStore(_) => {
                (503, SERVER, code::STORE_UNAVAILABLE)
            }
            Self::VectorStoresNotAllowed => (403, REQUEST, code::VECTOR_STORES_NOT_ALLOWED),
            Self::EmbedderChanged => (409, REQUEST, code::EMBEDDER_CHANGED),
            Self::SearchUnavailable { .. } => (503, SERVER, code::SEARCH_UNAVAILABLE),
            Self::NotFound(_) => (404, REQUEST, code::NOT_FOUND),
            Self::StorageFull(_) => (429, REQUEST, code::STORAGE_FULL),
            Self::NotCancellable(_) => (409, REQUEST, code::BATCH_NOT_CANCELLABLE),
            Self::UsageLogFull => (503, SERVER, code::USAGE_LOG_FULL),
        };
        let error = ErrorObject::new(self.to_string(), kind, code);
        if let Self::Blocked(block) = self {
            return (status, ErrorObject { param: block.place.map(|place| place.to_string()), ..error });
        }
        let about_model =
            matches!(self, Self::UnknownModel { .. } | Self::ModelNotAllowed { .. } | Self::NotServed { .. });
        (status, if about_model { error.about("model") } else { error })
    }

    #[deny(clippy::wildcard_enum_match_arm)]
    pub(crate) fn cause(&self) -> Cause {
        match self {
            Self::UnknownModel { .. } => Cause::ModelNotFound,
            Self::Suspended => Cause::TenantSuspended,
            Self::KeySuspended | Self::SubjectSuspended => Cause::KeySuspended,
            Self::AddressNotAllowed(_) => Cause::AddressNotAllowed,
            Self::NoMatchingRule => Cause::NoMatchingRule,
            Self::IssuerUnavailable => Cause::IssuerUnavailable,
            Self::ModelNotAllowed { .. } => Cause::ModelNotAllowed,
            Self::NoRoute(NoRoute::Residency) => Cause::NoAllowedRegion,
            Self::ServersLimited { .. } | Self::NoRoute(NoRoute::RateLimited { .. }) => Cause::ServersLimited,
            Self::NoRoute(_) => Cause::NoCapacity,
            Self::Starting { .. } => Cause::ModelStarting,
            Self::AttemptsFailed { .. } | Self::SearchUnavailable { .. } => Cause::UpstreamFailed,
            Self::CrashesEngines | Self::UnusableAdapter | Self::AfterCrashes(_) => Cause::RejectedByServer,
            Self::Blocked(_) => Cause::Blocked,
            Self::GuardUnavailable => Cause::GuardUnavailable,
            Self::ToolUnavailable(_) => Cause::ToolUnavailable,
            Self::StoreUnavailable(_) | Self::UnreadableVectorStore(_) => Cause::StoreUnavailable,
            Self::UsageLogFull => Cause::UsageLogFull,
            Self::OverLimit(over) if over.limit == Limit::BudgetPerMonth && over.wait.is_none() => {
                Cause::Budget
            }
            Self::OverLimit(_)
            | Self::TooManyRequests
            | Self::TooManyBytes
            | Self::GuardBusy
            | Self::UsageReadTooOften { .. }
            | Self::StorageFull(_) => Cause::RateLimit,
            Self::NoKey
            | Self::BadKey
            | Self::TooManyBadKeys { .. }
            | Self::ExpiredKey(..)
            | Self::RevokedKey(..)
            | Self::BadToken(_)
            | Self::ExpiredToken
            | Self::UnknownSigner { .. } => Cause::InvalidKey,
            Self::NotReady { .. } | Self::UsageUnreachable | Self::KeptResponsesUnreachable => {
                Cause::NotReady
            }
            Self::NoHost
            | Self::UnknownPath { .. }
            | Self::WrongMethod { .. }
            | Self::WebSocket
            | Self::BadUpgrade(_)
            | Self::ConnectionEnds(_)
            | Self::AnthropicVersion
            | Self::TwoKeys
            | Self::Encoded { .. }
            | Self::ContentType
            | Self::BodyTooLarge { .. }
            | Self::BodyTooSlow(_)
            | Self::BodyStalled
            | Self::BodyMalformed
            | Self::Bad(_)
            | Self::NotServed { .. }
            | Self::TooMuchText { .. }
            | Self::FilesNotAllowed
            | Self::VectorStoresNotAllowed
            | Self::EmbedderChanged
            | Self::NoStore
            | Self::NotFound(_)
            | Self::NotCancellable(_) => Cause::InvalidRequest,
        }
    }

    /// How long the client should wait before it tries again.
    pub(crate) fn retry_after(&self) -> Option<Duration> {
        let guessed = |wait: &Duration| RETRY_AFTER_MAX.min(*wait);
        let wait = match self {
            Self::TooManyRequests | Self::TooManyBytes => Duration::from_secs(1),
            Self::NoRoute(NoRoute::BreakersOpen { wait } | NoRoute::Shed { retry_after: wait, .. }) => {
                guessed(wait)
            }
            Self::NoRoute(NoRoute::RateLimited { wait }) => *wait,
            Self::Starting { retry_after }
            | Self::UsageReadTooOften { retry_after }
            | Self::UnknownSigner { retry_after }
            | Self::TooManyBadKeys { retry_after } => Duration::from_secs(1).max(*retry_after),
            Self::OverLimit(over) => over.wait?,
            Self::ServersLimited { retry_after } => retry_after.unwrap_or(Duration::from_secs(1)),
            Self::NoRoute(NoRoute::Residency) => return None,
            Self::NoRoute(_)
            | Self::NotReady { .. }
            | Self::KeptResponsesUnreachable
            | Self::UsageUnreachable
            | Self::IssuerUnavailable
            | Self::StoreUnavailable(_)
            | Self::UnreadableVectorStore(_)
            | Self::SearchUnavailable { .. }
            | Self::GuardUnavailable
            | Self::ToolUnavailable(_)
            | Self::GuardBusy
            | Self::UsageLogFull => Duration::from_secs(2),
            Self::AttemptsFailed { retry_after, .. } => {
                retry_after.as_ref().map_or(Duration::from_secs(1), guessed)
            }
            _ => return None,
        };
        Some(wait.max(RETRY_AFTER_MIN))
    }

    /// False if the same request would fail again. SDKs would otherwise retry 408 and 5xx.
    pub(crate) fn retry_helps(&self) -> bool {
        match self {
            Self::NoRoute(NoRoute::Residency)
            | Self::BodyTooSlow(_)
            | Self::BodyStalled
            | Self::StorageFull(_)
            | Self::NotCancellable(_)
            | Self::EmbedderChanged
            | Self::TooManyBadKeys { .. } => false,
            Self::OverLimit(over) if over.wait.is_none() => false,
            // Some SDKs ignore a longer wait, and retry at once.
            _ => self.retry_after().is_none_or(|wait| wait <= RETRY_AFTER_MAX),
        }
    }

    pub(crate) fn allowed_methods(&self) -> Option<&'static str> {
        match self {
            Self::WrongMethod { allowed } => Some(allowed),
            Self::WebSocket => Some("POST"),
            _ => None,
        }
    }
}

impl From<jwt::BadToken> for Refusal {
    fn from(bad: jwt::BadToken) -> Self {
        if bad == jwt::BadToken::Expired { Self::ExpiredToken } else { Self::BadToken(bad.to_string()) }
    }
}

pub(crate) fn cut_off() -> ErrorObject {
    ErrorObject::new("the response was cut off before its end", "server_error", code::STREAM_INTERRUPTED)
}

fn last_error(said: Option<&str>) -> String {
    said.map(|said| format!(". Last error: {said}")).unwrap_or_default()
}

/// The status for an error that is the request's fault. With the server's own, the client might suspect its key or its
/// model, or try again.
pub(crate) fn rejected_with(error: &ServerError) -> u16 {
    if matches!(error.status, 402..=404 | 408 | 409 | 424 | 425 | 429 | 500..) { 400 } else { error.status }
}

/// The body of an error that is the request's fault, even if the server has called it its own.
pub(crate) fn request_error_body(rejection: &ServerError) -> Vec<u8> {
    if rejection.status == rejected_with(rejection) {
        return rejection.body.clone();
    }
    let ErrorObject { message, param, code, .. } = rejection.error.clone();
    let code = code.filter(|_| rejection.error.is_context_exceeded() || rejection.is_filtered());
    let code = code.as_deref().unwrap_or(code::REJECTED_BY_SERVER);
    ErrorObject { param, ..ErrorObject::new(message, "invalid_request_error", code) }.to_json().into()
}

/// The body of an engine's refusal. It stays as it is, unless it is not a JSON object, for example from a proxy, or frameworks
/// need other words for it.
pub(crate) fn whole(refusal: Bytes) -> Bytes {
    let error = ErrorObject::from_engine(&refusal);
    let is_json = refusal.trim_ascii_start().starts_with(b"{")
        && serde_json::from_slice::<serde::de::IgnoredAny>(&refusal).is_ok();
    if is_json && !error.is_context_exceeded() { refusal } else { error.to_json().into() }
}

/// The error of an engine's refusal on one line, as the data of an event.
pub(crate) fn in_band(refusal: &[u8]) -> String {
    #[derive(Serialize, Deserialize)]
    struct Body {
        error: std::collections::BTreeMap<String, serde_json::Value>,
    }
    let error = ErrorObject::from_engine(refusal);
    let body = serde_json::from_slice(refusal).and_then(|body: Body| serde_json::to_string(&body));
    // Without `error` around it, SDKs would read it as a part of the response.
    body.ok().filter(|_| !error.is_context_exceeded()).unwrap_or_else(|| error.to_json())
}

/// SDKs wait this long by default. A shorter time would use up their retries too early.
const RETRY_AFTER_MIN: Duration = Duration::from_millis(500);
/// The longest time that SDKs wait.
const RETRY_AFTER_MAX: Duration = Duration::from_secs(120);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sdks_get_the_status_and_code_of_their_exceptions() {
        let seen = |refusal: Refusal| {
            let (status, error) = refusal.to_client();
            (status, error.code.unwrap())
        };
        assert_eq!(seen(Refusal::BadKey), (401, "invalid_api_key".into()));
        let expired = Refusal::ExpiredKey("t".parse().unwrap(), "a".repeat(16).parse().unwrap());
        assert_eq!(seen(expired), (401, "invalid_api_key".into()));
        assert_eq!(seen(Refusal::ModelNotAllowed { model: "x".into() }), (403, "model_not_allowed".into()));
        assert_eq!(seen(Refusal::UnknownModel { model: "x".into() }), (404, "model_not_found".into()));
        assert_eq!(seen(Refusal::BodyTooLarge { max: 1 }), (413, "request_too_large".into()));
        assert_eq!(seen(Refusal::NoRoute(NoRoute::Down)), (503, "no_capacity".into()));
        let forever = NoRoute::BreakersOpen { wait: Duration::from_secs(3600) };
        assert_eq!(Refusal::NoRoute(forever).retry_after(), Some(RETRY_AFTER_MAX));
        let now = NoRoute::BreakersOpen { wait: Duration::ZERO };
        assert_eq!(Refusal::NoRoute(now).retry_after(), Some(RETRY_AFTER_MIN));
        let tomorrow = Refusal::ServersLimited { retry_after: Some(Duration::from_secs(36_000)) };
        assert_eq!(
            (tomorrow.retry_after(), tomorrow.retry_helps()),
            (Some(Duration::from_secs(36_000)), false)
        );
    }

    #[test]
    fn any_refusal_of_an_engine_fits_into_one_event() {
        let pretty = b"{\n  \"error\": { \"message\": \"too\\nlong\",\n \"code\": 400 }, \"more\": 1\n}";
        assert_eq!(in_band(pretty), r#"{"error":{"code":400,"message":"too\nlong"}}"#);
        for foreign in [r#"{"object":"error"}"#, r#"{"error":"no"}"#, "<html>", ""] {
            assert!(in_band(foreign.as_bytes()).contains(r#""code":"invalid_request""#), "{foreign}");
        }
    }
}
