//! Explains each way in which a request can end. Pure.

#![deny(clippy::wildcard_enum_match_arm)]

use super::Status;
use crate::names::FEW;
use telemetry::cause::{Cause, ExactCause};
use telemetry::report::Errors;
use types::intent::DrainScope;

/// The cause as a clause, and what to do about it.
type Explanation = (String, String);

/// The parts of an explanation, with placeholders for what is not known.
struct Words {
    tenant: String,
    model: String,
    /// `its key`, with the id.
    key: String,
    /// The name of a guard, of an issuer, or of a store's region.
    dependency: String,
    examples: String,
    settings: String,
}

pub(super) fn explain(errors: &Errors, status: &Status) -> Explanation {
    let code = &*errors.code;
    let words = Words::new(errors);
    if let Some(exact) = ExactCause::ALL.into_iter().find(|it| it.as_str() == code) {
        return explain_exact(exact, words, status);
    }
    let (why, next) = match Cause::ALL.into_iter().find(|it| it.as_str() == code) {
        Some(cause) => explain_cause(cause, words),
        None => {
            ("edges of a newer release report a cause that this one does not know".into(), words.examples)
        }
    };
    (format!("{why} ({code})"), next)
}

/// Each ends with the code that clients see.
fn explain_exact(cause: ExactCause, words: Words, status: &Status) -> Explanation {
    let Words { tenant, model, key, examples, settings, .. } = words;
    let new_key =
        format!("`rhumb key create --tenant {tenant}` makes a new one, which its clients must then use");
    match cause {
        ExactCause::KeyExpired => (format!("{key} has expired (invalid_api_key)"), new_key),
        ExactCause::KeyRevoked => (format!("{key} was revoked (invalid_api_key)"), new_key),
        ExactCause::TokenExpired => (
            "its tokens have expired (token_expired)".into(),
            format!("its clients must renew them; {examples}"),
        ),
        ExactCause::TokenRejected => (
            "its tokens are rejected (invalid_api_key)".into(),
            format!("`rhumb issuer list` shows what they need, and {examples}"),
        ),
        ExactCause::NoServer => (
            "nothing serves it (model_not_found)".into(),
            "`rhumb node add --help` shows how to add a server, and `rhumb deployment set --help` how to deploy it".into(),
        ),
        ExactCause::NoPlace => (
            format!("no region that {tenant} may use serves {model} (model_not_found)"),
            format!("`rhumb model show {model}` says where it runs; {settings}"),
        ),
        ExactCause::ModelRemoved => (
            "it was removed (model_not_found)".into(),
            "tell its clients, or give them an alias; `rhumb tenant set --help` shows how".into(),
        ),
        ExactCause::Drained => ("all nodes that the requests may use are drained (no_capacity)".into(), end_a_drain(status)),
        ExactCause::GaveUp => ("clients give up before the first token".into(), examples),
        ExactCause::TooMuchInFlight => (
            "it has too many requests or bytes in flight at one edge (rate_limit_exceeded)".into(),
            "its clients must send less at once, or use more edges; no setting raises these bounds".into(),
        ),
        ExactCause::GuardBusy => (
            "it sends more text than its guard can check in time (rate_limit_exceeded)".into(),
            format!("add replicas of the guard's model; {examples}"),
        ),
        ExactCause::FilesNotAllowed => ("it may not keep files, or has no store in its regions (files_not_allowed)".into(), settings),
        ExactCause::StorageFull => (
            "it has stored as much as one tenant may (storage_full)".into(),
            "its clients must delete files or responses, or wait until some expire".into(),
        ),
    }
}

fn explain_cause(cause: Cause, words: Words) -> Explanation {
    let Words { tenant, model, key, dependency, examples, settings } = words;
    let at_edge = format!("{examples}, with their edge; `rhumb doctor` on its host says why");
    match cause {
        Cause::ClientGone => ("clients leave before their responses end".into(), examples),
        Cause::InvalidRequest => ("its requests are not valid".into(), examples),
        Cause::InvalidKey => (format!("{key} is not accepted"), examples),
        Cause::TenantSuspended => {
            ("it is suspended".into(), format!("`rhumb tenant unsuspend {tenant}` ends that"))
        }
        Cause::KeySuspended => (
            format!("{key} is suspended"),
            "`rhumb key unsuspend` with its ID ends that, or `rhumb tenant unsuspend --subject` for a token"
                .into(),
        ),
        Cause::AddressNotAllowed => (
            format!("{key} is used from outside of its networks"),
            format!("{examples}; `rhumb key set --help` shows how to change the networks"),
        ),
        Cause::NoMatchingRule => {
            ("its tokens match no rule".into(), format!("`rhumb issuer show {dependency}` lists the rules"))
        }
        Cause::IssuerUnavailable => (
            "edges cannot fetch the keys that sign its tokens".into(),
            format!("`rhumb issuer show {dependency}` says where they are"),
        ),
        Cause::ModelNotFound | Cause::ModelNotAllowed | Cause::NoAllowedRegion => {
            ("it asks for a model that does not exist, or that it may not use".into(), examples)
        }
        Cause::RejectedByServer => (
            "servers reject the requests".into(),
            format!("{examples}; `rhumb node test --help` shows how to test a server"),
        ),
        Cause::Blocked => {
            ("a guard blocks them".into(), format!("`rhumb request list --guard {dependency}` has examples"))
        }
        Cause::ToolUnavailable => {
            ("a tool does not list its functions".into(), format!("`rhumb tool test {dependency}` tries it"))
        }
        Cause::GuardUnavailable => {
            ("a guard gives no verdict".into(), format!("`rhumb guard show {dependency}` names its model"))
        }
        Cause::RateLimit => ("it is over a rate limit".into(), settings),
        Cause::Budget => ("its budget is used up".into(), settings),
        Cause::NoCapacity | Cause::NoSpareCapacity => (
            "no replica is ready or has room".into(),
            "`rhumb status` shows its nodes, and `rhumb deployment explain` what limits the replicas".into(),
        ),
        Cause::ModelStarting => (
            "its replicas are still starting".into(),
            format!("`rhumb deployment explain {model}` shows how far they are"),
        ),
        Cause::ServersLimited => (
            "servers are over their own limits".into(),
            "`rhumb node add --help` shows how to add a server".into(),
        ),
        Cause::UpstreamFailed | Cause::StreamInterrupted => (
            "engines fail".into(),
            format!("`rhumb status` names nodes that are not healthy, and {examples}"),
        ),
        Cause::StoreUnavailable => (
            "a store for files is down".into(),
            format!("`rhumb store list` shows where it is, and {examples}"),
        ),
        Cause::NotReady => ("an edge lacks something from the control plane".into(), at_edge),
        Cause::UsageLogFull => ("an edge cannot record usage".into(), at_edge),
        Cause::EdgeStopped => (
            "an edge has stopped before they ended".into(),
            "raise `drain_seconds` in edge.toml if responses take longer than that".into(),
        ),
        Cause::Panic => (
            "they meet a bug in Rhumb".into(),
            format!("{examples}; report the panic in the log of their edge"),
        ),
    }
}

fn end_a_drain(status: &Status) -> String {
    let ends = Vec::from_iter(status.drains.iter().flatten().take(FEW).map(|drain| match &drain.scope {
        DrainScope::Region(region) => format!("`rhumb region undrain {region}`"),
        DrainScope::Node(node) => format!("`rhumb node undrain {node}`"),
    }));
    if ends.is_empty() { "the drain has ended".into() } else { format!("end a drain: {}", ends.join(" or ")) }
}

impl Words {
    fn new(Errors { tenant, model, key, stopped_by, .. }: &Errors) -> Self {
        let examples = match (model, tenant) {
            (Some(model), _) => format!("`rhumb request list --model {model}` has examples"),
            (None, Some(tenant)) => format!("`rhumb request list --tenant {tenant}` has examples"),
            (None, None) => "`rhumb request list` has examples".to_owned(),
        };
        let tenant = tenant.as_ref().map_or("TENANT".into(), ToString::to_string);
        Self {
            settings: format!(
                "`rhumb get tenant/{tenant}` shows its settings, and `rhumb tenant set --help` how to change them"
            ),
            tenant,
            model: model.as_ref().map_or("a model".into(), ToString::to_string),
            key: key.map_or("its key".into(), |key| format!("its key {key}")),
            dependency: stopped_by.as_ref().map_or("NAME".into(), |it| it.name.clone()),
            examples,
        }
    }
}
