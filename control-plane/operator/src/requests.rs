//! Lists the latest requests of all edges.

use crate::error::{Invalid, Unknown};
use crate::explain::{self, Response};
use crate::{Cluster, Result, member};
use schemars::JsonSchema;
use serde::Serialize;
use types::admin::request::{Filter, REQUESTS_PATH, RequestTrace};

/// The latest requests that edges remember.
#[derive(Debug, Clone, Default, Serialize, JsonSchema)]
#[schemars(rename = "RequestList")]
pub struct List {
    /// Newest first, without their steps.
    pub items: Vec<RequestTrace>,
    /// Edges that have not sent theirs.
    pub silent_edges: Vec<String>,
}

pub async fn list(cluster: &Cluster, filter: &Filter) -> Result<List> {
    let responses = explain::ask_edges(cluster, &path(filter)?, None).await;
    if responses.is_empty() {
        // If no voter responds, this says why.
        member::list(cluster).await?;
        return Err(Unknown::Edge.into());
    }
    Ok(List::new(filter, responses))
}

/// The page of an edge's admin port, for callers that ask edges themselves.
pub fn path(filter: &Filter) -> Result<String> {
    if filter.code.as_ref().is_some_and(|code| code.len() > Filter::CODE_BYTES_MAX) {
        return Err(Invalid::Request("code: is longer than any error code".to_owned()).into());
    }
    for (field, text) in [("subject", &filter.subject), ("id", &filter.id)] {
        if text.as_ref().is_some_and(|text| text.len() > Filter::TEXT_BYTES_MAX) {
            return Err(Invalid::Request(format!(
                "{field}: is longer than {} bytes",
                Filter::TEXT_BYTES_MAX
            ))
            .into());
        }
    }
    // Without any query, an edge takes its reader for one of an earlier release.
    let filter = Filter { limit: filter.limit.or(Some(Filter::LIMIT)), ..filter.clone() };
    let query = serde_urlencoded::to_string(filter).expect("names and numbers always serialise");
    Ok(format!("{REQUESTS_PATH}?{query}"))
}

impl List {
    /// Joins the responses to [`path`], each with the name of its edge.
    pub fn new(filter: &Filter, responses: Vec<(impl ToString, Response)>) -> Self {
        let (mut all, mut silent_edges) = (Vec::new(), Vec::new());
        for (edge, response) in responses {
            match explain::page::<Vec<RequestTrace>>(&response) {
                Some(requests) => all.extend(requests),
                None => silent_edges.push(edge.to_string()),
            }
        }
        Self { items: filter.select(all), silent_edges }
    }
}
