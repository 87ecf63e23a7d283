//! The latest requests that were in trouble, and one request explained.

use super::{READ_TIMEOUT, with_status};
use crate::Console;
use crate::login::Visitor;
use axum::extract::{Query, State};
use axum::response::Response;
use http::StatusCode;
use minijinja::value::Serde;
use minijinja::{Value, context};
use operator::explain;
use serde::Deserialize;
use std::sync::Arc;
use types::admin::request::{RequestTrace, Step};

#[derive(Deserialize)]
pub(crate) struct Chosen {
    #[serde(default)]
    id: String,
}

pub(crate) async fn show(
    State(console): State<Arc<Console>>,
    visitor: Visitor,
    Query(Chosen { id }): Query<Chosen>,
) -> Response {
    let id = id.trim();
    if id.is_empty() {
        let troubled = console.knowledge.troubled(READ_TIMEOUT).await;
        return console.page(
            "requests.html",
            &visitor,
            &[&troubled.staleness],
            context! { id, troubled => Serde(troubled.rows()) },
        );
    }
    match explained(&console, id).await {
        Ok(request) => {
            let content =
                context! { id => request.id.as_str(), steps => steps(&request), request => Serde(&request) };
            console.page("requests.html", &visitor, &[], content)
        }
        // What was pasted may be a key, so the page does not repeat it.
        Err(problem) => with_status(
            StatusCode::NOT_FOUND,
            console.page("requests.html", &visitor, &[], context! { id => "", problem }),
        ),
    }
}

async fn explained(console: &Console, id: &str) -> Result<RequestTrace, String> {
    let question = explain::request(id)
        .map_err(|_| "a request ID looks like chatcmpl-0123456789abcdef0123456789abcdef")?;
    // All edges are asked, so none needs to ask the others.
    let responses = console.site.ask_edges(&format!("{}?only_here=true", question.path())).await;
    if responses.is_empty() {
        return Err("no edge can be reached".to_owned());
    }
    question.first(responses.into_iter().map(|(_, response)| response)).map_err(|error| error.to_string())
}

/// Each with the part of the request's time, in percent, that passed until the next.
fn steps(RequestTrace { steps, ended, .. }: &RequestTrace) -> Vec<Value> {
    let last = steps.last().map_or(0, |step| step.at_us);
    let end = ended.as_ref().map_or(0, |end| end.duration_ms.saturating_mul(1000)).max(last).max(1);
    let percent = |us: u64| (us as f64 * 1e3 / end as f64).round() / 10.0;
    let step = |(Step { at_us, event }, until): (&Step, u64)| {
        let ((what, details), lasts) = (explain::in_words(event), until.saturating_sub(*at_us));
        context! { what, details, at => explain::millis(*at_us), start => percent(*at_us), width => percent(lasts).max(0.5) }
    };
    steps.iter().zip(steps.iter().skip(1).map(|next| next.at_us).chain([end])).map(step).collect()
}
