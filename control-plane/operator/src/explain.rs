//! Asks edges why they choose a node, and what happened to a request.

use crate::error::{Invalid, Unknown};
use crate::{Cluster, Error, Result, member};
use client::operator::processes::Process;
use futures_util::future::join_all;
use serde::de::DeserializeOwned;
use serde_json::Value;
use std::collections::BTreeSet;
use std::marker::PhantomData;
use std::time::Duration;
use types::admin::request::{Event, ID_BYTES_MAX, RequestTrace, is_plain_id};
use types::admin::route::{Route, RouteQuery};
use types::{NodeKey, RegionName};

/// A question for an admin endpoint of edges, whose response is a `T`.
pub struct Question<T> {
    path: String,
    response: PhantomData<fn() -> T>,
}

/// The HTTP status and body of an edge's response, or why there is none.
pub type Response = Result<(u32, Vec<u8>), String>;

/// Where an edge would send such a request now, and why.
pub fn route(query: &RouteQuery) -> Question<Route> {
    let query = serde_urlencoded::to_string(query).expect("names and numbers always serialise");
    Question { path: format!("/route?{query}"), response: PhantomData }
}

/// How a request was routed, and how it ended. `id` is that of its response, or its `x-request-id` header.
pub fn request(id: &str) -> Result<Question<RequestTrace>> {
    if !is_plain_id(id) {
        return Err(Invalid::RequestId(id.chars().take(ID_BYTES_MAX).collect()).into());
    }
    Ok(Question { path: format!("/requests/{id}"), response: PhantomData })
}

/// A page of the admin port of each edge that reaches a voter, or of those in one region.
pub async fn ask_edges(cluster: &Cluster, path: &str, from: Option<&RegionName>) -> Vec<(NodeKey, Response)> {
    ask_some_edges(cluster, path, |edge| from.is_none_or(|from| edge.region == *from), Duration::MAX).await
}

/// The same for the edges that are `wanted`, each of which has this long to respond.
pub(crate) async fn ask_some_edges(
    cluster: &Cluster,
    path: &str,
    is_wanted: impl Fn(&NodeKey) -> bool,
    within: Duration,
) -> Vec<(NodeKey, Response)> {
    let mut edges = cluster.edges().await;
    edges.retain(|it| is_wanted(&it.host));
    let ask = |edge: Process| async move {
        let page = match tokio::time::timeout(within, edge.page(path)).await {
            Ok(page) => page.map_err(|error| Error::from(error).to_string()),
            Err(_) => Err("it has not responded in time".to_owned()),
        };
        (edge.host, page.map(|page| (page.status, page.body.into())))
    };
    join_all(edges.into_iter().map(ask)).await
}

/// `None` unless the edge has sent the page, in a form that this release reads.
pub fn page<T: DeserializeOwned>(response: &Response) -> Option<T> {
    let Ok((200, body)) = response else { return None };
    serde_json::from_slice(body).ok()
}

impl<T: DeserializeOwned> Question<T> {
    /// Asks the edges of one region, or all edges, through the voters.
    pub async fn ask(&self, cluster: &Cluster, from: Option<&RegionName>) -> Result<T> {
        let responses = ask_edges(cluster, &self.path, from).await;
        if responses.is_empty() {
            // If no voter responds, this says why.
            member::list(cluster).await?;
            return Err(Unknown::Edge.into());
        }
        self.first(responses.into_iter().map(|(_, response)| response))
    }

    /// With the query, for callers that reach admin ports themselves.
    pub fn path(&self) -> &str {
        &self.path
    }

    /// The first response that answers the question. If none does, the error lists what the edges said.
    pub fn first(&self, responses: impl IntoIterator<Item = Response>) -> Result<T> {
        let (mut messages, mut is_unknown) = (BTreeSet::new(), true);
        for response in responses {
            is_unknown &= matches!(response, Ok((404, _)));
            messages.insert(match response {
                Ok((200, body)) => match serde_json::from_slice(&body) {
                    Ok(parsed) => return Ok(parsed),
                    Err(error) => format!("invalid response ({error}); {OTHER_RELEASE}"),
                },
                Ok((status, body)) => {
                    let body: Value = serde_json::from_slice(&body).unwrap_or_default();
                    let message = body["error"]["message"].as_str();
                    message.map_or_else(|| format!("status {status}; {OTHER_RELEASE}"), str::to_owned)
                }
                Err(why) => why,
            });
        }
        let messages = format!("no edge could explain it: {}", Vec::from_iter(messages).join("; "));
        Err(if is_unknown { Unknown::AtEdges(messages).into() } else { Error::unavailable(messages) })
    }
}

/// The name of an event, and its details.
pub fn in_words(event: &Event) -> (String, String) {
    // Most events need no words of their own, and those of newer edges cannot have any.
    let mut json = serde_json::json!(event);
    json.sort_all_objects();
    let plain = |value: &Value| value.as_str().map_or_else(|| value.to_string(), str::to_owned);
    let details = match event {
        Event::Sent { attempt, node, purpose, reason, predicted } => {
            let expected = millis(predicted.total_us);
            format!("attempt {attempt} to {node} ({purpose}, {reason}), first token expected in {expected}")
        }
        Event::Began { attempt, queue_us: Some(queue_us) } => {
            format!("attempt {attempt}, after {} in the queue", millis(*queue_us))
        }
        Event::Prefill { attempt, node, took_us, why, .. } => match why.as_str() {
            "" => format!("attempt {attempt}: {node} computed the prompt in {}", millis(*took_us)),
            why => format!("attempt {attempt}: {node} failed after {}: {why}", millis(*took_us)),
        },
        Event::Resumed { position, exactness, gap_ms } => {
            format!("{exactness}, after token {position}, {gap_ms} ms gap")
        }
        Event::Cached { saved_tokens, age_seconds } => {
            format!("saved {saved_tokens} tokens, with a response from {age_seconds} s ago")
        }
        Event::Round { number, request } => format!("round {number} is request {request}"),
        Event::ToolCall { tool, function, outcome, took_ms, why } => {
            let why = if why.is_empty() { String::new() } else { format!(": {why}") };
            format!("{function} of tool {tool}: {outcome} after {took_ms} ms{why}")
        }
        Event::Searched { step, node, request } => {
            let node = node.as_ref().map_or_else(|| "no node".to_owned(), ToString::to_string);
            let request = request.as_ref().map(|id| format!(", as request {id}")).unwrap_or_default();
            format!("{step} by {node}{request}")
        }
        Event::Queued { job } => format!("as {job}; that id explains where it ran"),
        Event::Job { job, created_by: Some(request), region: Some(region) } => {
            format!("{job}, created by request {request} in {region}")
        }
        Event::Job { job, .. } => job.clone(),
        Event::Guarded { guard, of, outcome, why, rule, role, place } => match &**outcome {
            "blocked" | "masked" | "flagged" => {
                let rule = rule.as_deref().filter(|rule| *rule != types::intent::GuardRule::MODEL);
                let cause = rule.map_or_else(|| why.clone(), |rule| format!("rule {rule}"));
                let place = place.as_ref().map(|place| format!(", in {place}")).unwrap_or_default();
                let role = role.map(|role| format!(" ({role})")).unwrap_or_default();
                format!("guard {guard} {outcome} the {of}: {cause}{place}{role}")
            }
            _ => format!("guard {guard} gave no verdict on the {of} ({outcome}): {why}"),
        },
        _ => {
            let fields = json.as_object().into_iter().flatten().filter(|(name, _)| *name != "what");
            let said = |(name, value): (&String, _)| {
                if name == "why" { plain(value) } else { format!("{name} {}", plain(value)) }
            };
            fields.map(said).collect::<Vec<_>>().join(", ")
        }
    };
    (plain(&json["what"]), details)
}

/// Microseconds, as milliseconds.
pub fn millis(us: u64) -> String {
    format!("{:.1} ms", us as f64 / 1000.0)
}

const OTHER_RELEASE: &str = "the edge may run another release of Rhumb";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nothing_that_a_user_types_changes_the_path() {
        let model = "org/llama:8b".parse().unwrap();
        let query = RouteQuery { model, tenant: None, priority: None, prompt_tokens: Some(9) };
        assert_eq!(route(&query).path(), "/route?model=org%2Fllama%3A8b&prompt_tokens=9");
        for id in ["", "../metrics", "0f?only_here=true", &"0".repeat(ID_BYTES_MAX + 1)] {
            assert!(matches!(request(id), Err(Error::Invalid(_))), "{id}");
        }
    }

    #[test]
    fn a_guard_is_named_with_its_category_or_its_failure() {
        for (outcome, why, expected) in [
            ("blocked", "insult", "guard g blocked the output: insult"),
            ("failed", "timeout", "guard g gave no verdict on the output (failed): timeout"),
        ] {
            let event = Event::Guarded {
                guard: "g".into(),
                of: "output".into(),
                outcome: outcome.into(),
                why: why.into(),
                rule: None,
                role: None,
                place: None,
            };
            assert_eq!(in_words(&event), ("guarded".to_owned(), expected.to_owned()));
        }
    }

    #[test]
    fn a_request_is_only_not_found_if_all_edges_say_so() {
        let unknown = || Ok((404, br#"{"error":{"message":"no record"}}"#.to_vec()));
        let first = |other| request("0f").unwrap().first([unknown(), other]).unwrap_err();
        assert!(
            matches!(first(unknown()), Error::Unknown(why) if why.to_string() == "no edge could explain it: no record")
        );
        for other in [Err("timeout".to_owned()), Ok((200, b"<html>".to_vec())), Ok((502, Vec::new()))] {
            assert!(matches!(first(other), Error::Unavailable { .. }));
        }
    }
}
