//! Chooses requests for a list. Each edge does that with its own, and the reader again with those of all edges.

use super::{Ending, Event, RequestTrace, Step};
use crate::{
    GuardName, GuardRuleName, IssuerName, KeyId, ModelName, Network, NodeKey, RegionName, TenantName,
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::cmp::Reverse;
use std::collections::BTreeMap;

/// A request must match all that is given.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "RequestFilter")]
pub struct Filter {
    pub tenant: Option<TenantName>,
    pub key: Option<KeyId>,
    /// The `sub` of its token, or the hash that requests show in its place.
    #[schemars(length(max = Filter::TEXT_BYTES_MAX))]
    pub subject: Option<String>,
    pub issuer: Option<IssuerName>,
    /// The address of its client, or a network around that.
    pub address: Option<Network>,
    /// The `id` of its response, or its header `x-request-id`.
    #[schemars(length(max = Filter::TEXT_BYTES_MAX))]
    pub id: Option<String>,
    /// It began at this time or later.
    pub from_unix_ms: Option<u64>,
    /// It began before this time.
    pub until_unix_ms: Option<u64>,
    pub model: Option<ModelName>,
    /// A guard that has blocked, masked or flagged it, or has failed to check it.
    pub guard: Option<GuardName>,
    /// A rule of a guard that has matched, or `model`.
    pub rule: Option<GuardRuleName>,
    /// The region of its edge, or of a node that got an attempt.
    pub region: Option<RegionName>,
    /// A node that got an attempt.
    pub node: Option<NodeKey>,
    /// The HTTP status.
    pub status: Option<u16>,
    /// Why it was not served, such as `no_capacity`.
    #[schemars(length(max = Filter::CODE_BYTES_MAX))]
    pub code: Option<String>,
    pub only: Option<Only>,
    /// 50 if absent, and at most 500.
    pub limit: Option<u16>,
}

/// A kind of trouble.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
#[schemars(rename = "Trouble")]
pub enum Only {
    /// It was rejected with any status, or its stream broke.
    Failed,
    /// It waited longer for its first token than the edge's objective.
    Slow,
    /// It failed, was slow or needed another attempt.
    Troubled,
}

crate::text_enum! { Only {
    Failed: "failed",
    Slow: "slow",
    Troubled: "troubled",
} or BadOnly }

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("must be failed, slow or troubled")]
pub struct BadOnly;

impl Filter {
    pub const CODE_BYTES_MAX: usize = 64;
    /// OpenID Connect allows a `sub` of 255 characters.
    pub const TEXT_BYTES_MAX: usize = 512;
    pub const LIMIT_MAX: u16 = 500;
    pub const LIMIT: u16 = 50;

    /// The requests that match, newest first. If they are too many, each tenant and error code gets an equal share of the
    /// list, so that a flood of one kind hides no other.
    pub fn select(&self, all: impl IntoIterator<Item = RequestTrace>) -> Vec<RequestTrace> {
        let mut found = Vec::from_iter(all.into_iter().filter(|request| self.matches(request)));
        found.sort_by_key(|request| Reverse(request.began_unix_ms));
        let mut counts = BTreeMap::new();
        let place_in_kind = |request: &RequestTrace| {
            let code = request.ended.as_ref().and_then(|end| end.code.clone());
            *counts.entry((request.tenant.clone(), code)).and_modify(|count| *count += 1).or_insert(0_usize)
        };
        let places = Vec::from_iter(found.iter().map(place_in_kind));
        let mut found = Vec::from_iter(places.into_iter().zip(found));
        found.sort_by_key(|(place, _)| *place);
        found.truncate(self.limit.unwrap_or(Self::LIMIT).min(Self::LIMIT_MAX).into());
        found.sort_by_key(|(place, request)| (Reverse(request.began_unix_ms), *place));
        found.into_iter().map(|(_, request)| request).collect()
    }

    fn matches(&self, request: &RequestTrace) -> bool {
        let ended = |holds: &dyn Fn(&Ending) -> bool| request.ended.as_ref().is_some_and(holds);
        let is_in = |region: &RegionName| {
            request.edge.split('/').next() == Some(region.as_str())
                || request.nodes.iter().any(|node| node.region == *region)
        };
        let has_id = |id: &String| id.ends_with(&request.id) || request.response_id.as_ref() == Some(id);
        self.matches_sender(request)
            && self.id.as_ref().is_none_or(has_id)
            && self.from_unix_ms.is_none_or(|from| from <= request.began_unix_ms.0)
            && self.until_unix_ms.is_none_or(|until| request.began_unix_ms.0 < until)
            && self.matches_guard(request)
            && (self.model.is_none() || self.model == request.model)
            && self.region.as_ref().is_none_or(is_in)
            && self.node.as_ref().is_none_or(|node| request.nodes.contains(node))
            && self.status.is_none_or(|status| ended(&|end| end.status == Some(status)))
            && self.code.as_deref().is_none_or(|code| ended(&|end| end.code.as_deref() == Some(code)))
            && self.only.is_none_or(|only| {
                ended(&|end| only.matches(end) || only == Only::Troubled && request.nodes.len() > 1)
            })
    }

    fn matches_guard(&self, request: &RequestTrace) -> bool {
        let is_meant = |step: &Step| {
            let Event::Guarded { guard, rule, .. } = &step.event else { return false };
            self.guard.as_ref().is_none_or(|name| name.as_str() == guard)
                && self.rule.as_ref().is_none_or(|name| Some(name.as_str()) == rule.as_deref())
        };
        self.guard.is_none() && self.rule.is_none() || request.steps.iter().any(is_meant)
    }

    fn matches_sender(&self, request: &RequestTrace) -> bool {
        (self.tenant.is_none() || self.tenant == request.tenant)
            && (self.key.is_none() || self.key == request.key)
            && (self.issuer.is_none() || self.issuer == request.issuer)
            // Only the edge can tell which one, since the hash of a subject depends on its issuer.
            && (self.subject.is_none() || request.subject.is_some())
            && self.address.is_none_or(|network| request.address.is_some_and(|it| network.contains(it)))
    }
}

impl Only {
    pub fn matches(self, end: &Ending) -> bool {
        // A client that leaves has got no error.
        let has_failed = end.code.as_deref().is_some_and(|code| code != "client_gone");
        match self {
            Self::Failed => has_failed,
            Self::Slow => end.is_slow,
            Self::Troubled => has_failed || end.is_slow || end.attempts > 1,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, from_value, json};

    fn request(at: u64, tenant: Option<&str>, status: u16, code: Option<&str>) -> RequestTrace {
        let ended =
            Ending { status: Some(status), code: code.map(|it| it.to_owned().into()), ..Ending::default() };
        let nodes: &[&str] = if status == 200 { &["eu/n1"] } else { &[] };
        from_value(json!({
            "id": at.to_string(), "edge": "us/e1", "tenant": tenant, "model": tenant.and(Some("m")), "version": null,
            "began_unix_ms": at, "nodes": nodes, "steps": [], "steps_left_out": 0, "ended": ended,
            "address": format!("10.0.0.{at}"), "response_id": format!("cmpl-{at}x"),
        }))
        .unwrap()
    }

    fn ids(filter: Value, all: &[RequestTrace]) -> String {
        let selected = from_value::<Filter>(filter).unwrap().select(all.to_vec());
        Vec::from_iter(selected.into_iter().map(|it| it.id)).join(" ")
    }

    #[test]
    fn each_filter_finds_its_requests() {
        let all = [
            request(1, Some("acme"), 200, None),
            request(2, Some("globex"), 429, Some("rate_limit_exceeded")),
            request(3, None, 401, Some("invalid_api_key")),
            request(4, Some("acme"), 200, Some("client_gone")),
        ];
        for (filter, expected) in [
            (json!({}), "4 3 2 1"),
            (json!({"tenant": "acme"}), "4 1"),
            (json!({"model": "m", "only": "failed"}), "2"),
            (json!({"region": "eu"}), "4 1"),
            (json!({"region": "us", "status": 401}), "3"),
            (json!({"node": "eu/n1", "code": "client_gone"}), "4"),
            (json!({"only": "troubled"}), "3 2"),
            (json!({"only": "slow"}), ""),
            (json!({"address": "10.0.0.2/31"}), "3 2"),
            (json!({"from_unix_ms": 2, "until_unix_ms": 4}), "3 2"),
            (json!({"id": "cmpl-2x"}), "2"),
            (json!({"id": "resp_3"}), "3"),
            (json!({"key": "aaaaaaaaaaaaaaaa"}), ""),
        ] {
            assert_eq!(ids(filter.clone(), &all), expected, "{filter}");
        }
    }

    #[test]
    fn a_flood_leaves_room_in_the_list() {
        let flood = (2..100).map(|at| request(at, None, 401, Some("invalid_api_key")));
        let all = Vec::from_iter(flood.chain([request(1, Some("acme"), 503, Some("no_capacity"))]));
        assert_eq!(ids(json!({"limit": 3}), &all), "99 98 1");
    }
}
