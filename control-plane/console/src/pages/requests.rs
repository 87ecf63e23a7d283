//! The latest requests with filters, and one request explained.

use super::{READ_TIMEOUT, with_status};
use crate::Console;
use crate::login::Visitor;
use axum::extract::{Query, State};
use axum::response::Response;
use http::StatusCode;
use minijinja::value::Serde;
use minijinja::{Value, context};
use operator::explain;
use serde::{Deserialize, Serialize};
use std::fmt::Display;
use std::str::FromStr;
use std::sync::Arc;
use terminal::text::quoted;
use types::admin::request::{Filter, Only, RequestTrace, Step};

/// The fields of both forms, as they were typed. An empty one chooses nothing.
#[derive(Default, Deserialize, Serialize)]
#[serde(default)]
pub(crate) struct Chosen {
    #[serde(skip_serializing)]
    id: String,
    tenant: String,
    #[serde(deserialize_with = "super::id_if_key")]
    key: String,
    subject: String,
    issuer: String,
    address: String,
    /// How far to look back, such as `10m`.
    since: String,
    guard: String,
    rule: String,
    model: String,
    region: String,
    node: String,
    /// A status or an error code.
    outcome: String,
    /// `all`, or a kind of trouble; any trouble if it is empty.
    only: String,
}

pub(crate) async fn show(
    State(console): State<Arc<Console>>,
    visitor: Visitor,
    Query(chosen): Query<Chosen>,
) -> Response {
    let id = chosen.id.trim();
    if id.is_empty() {
        return list(&console, &visitor, &chosen).await;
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

async fn list(console: &Console, visitor: &Visitor, chosen: &Chosen) -> Response {
    match chosen.filter() {
        Ok(filter) => {
            let command = command(&filter, chosen.since.trim());
            let list = console.cluster_cache.requests(filter, READ_TIMEOUT).await;
            let content =
                context! { id => "", chosen => Serde(chosen), command, list => Serde(list.value()) };
            console.page("requests.html", visitor, &[&list.staleness], content)
        }
        Err(problem) => {
            let content = context! { id => "", chosen => Serde(Chosen::default()), problem };
            with_status(StatusCode::BAD_REQUEST, console.page("requests.html", visitor, &[], content))
        }
    }
}

impl Chosen {
    fn filter(&self) -> Result<Filter, String> {
        let Self {
            id: _,
            tenant,
            key,
            subject,
            issuer,
            address,
            since,
            guard,
            rule,
            model,
            region,
            node,
            outcome,
            only,
        } = self;
        if [tenant, issuer, address, since, guard, rule, model, region, node, outcome]
            .iter()
            .any(|text| text.contains("rk_"))
            || subject.trim().starts_with("rk_")
        {
            return Err("requests cannot be found by their API key; give its ID in the field Key".to_owned());
        }
        let since =
            parsed::<String>("since", since)?.map(|text| terminal::duration::parse(&text)).transpose();
        let since = since.map_err(|bad| format!("the filter `since` is not valid: {bad}"))?;
        let status = outcome.trim().parse().ok();
        Ok(Filter {
            tenant: parsed("tenant", tenant)?,
            key: parsed("key", key)?,
            subject: parsed("subject", subject)?,
            issuer: parsed("issuer", issuer)?,
            address: parsed("address", address)?,
            id: None,
            from_unix_ms: since.map(|time| operator::moment::ago(time).0),
            until_unix_ms: None,
            guard: parsed("guard", guard)?,
            rule: parsed("rule", rule)?,
            model: parsed("model", model)?,
            region: parsed("region", region)?,
            node: parsed("node", node)?,
            status,
            code: parsed("outcome", outcome)?.filter(|_| status.is_none()),
            only: if only == "all" { None } else { parsed("only", only)?.or(Some(Only::Troubled)) },
            limit: None,
        })
    }
}

fn parsed<T: FromStr<Err: Display>>(field: &str, text: &str) -> Result<Option<T>, String> {
    let given = Some(text.trim()).filter(|text| !text.is_empty());
    given.map(str::parse).transpose().map_err(|bad| format!("the filter `{field}` is not valid: {bad}"))
}

/// The command that lists the same.
fn command(filter: &Filter, since: &str) -> String {
    fn option(name: &str, value: Option<impl ToString>) -> String {
        value.map(|value| format!(" --{name} {}", quoted(&value.to_string()))).unwrap_or_default()
    }
    let Filter {
        tenant,
        key,
        subject,
        issuer,
        address,
        guard,
        rule,
        model,
        region,
        node,
        status,
        code,
        only,
        ..
    } = filter;
    [
        "rhumb request list".to_owned(),
        option("tenant", tenant.as_ref()),
        option("key", *key),
        option("subject", subject.as_ref()),
        option("issuer", issuer.as_ref()),
        option("address", *address),
        option("since", (!since.is_empty()).then_some(since)),
        option("guard", guard.as_ref()),
        option("rule", rule.as_ref()),
        option("model", model.as_ref()),
        option("region", region.as_ref()),
        option("node", node.as_ref()),
        option("status", *status),
        option("code", code.as_ref()),
        option("only", *only),
    ]
    .concat()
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
