//! The audit log, and drills: those that have run, as it records them, and those that are built in.

use super::{READ_TIMEOUT, Search};
use crate::Console;
use crate::cluster_cache::AUDITED_MAX;
use crate::login::Visitor;
use axum::extract::{Query, State};
use axum::response::Response;
use minijinja::context;
use minijinja::value::Serde;
use operator::audit::in_words;
use std::sync::Arc;
use types::access::AuditEntry;

pub(crate) async fn audit(
    State(console): State<Arc<Console>>,
    visitor: Visitor,
    Query(search): Query<Search>,
) -> Response {
    let audit = console.cluster_cache.audit(READ_TIMEOUT).await;
    let entries = audit.rows().iter().rev().map(|entry| (entry, in_words(entry)));
    let entries =
        entries.filter(|(entry, words)| search.matches(&format!("{} {words} {}", entry.by, entry.what)));
    let row = |(entry, what): (&AuditEntry, String)| context! { unix_ms => entry.unix_ms.0, by => entry.by.to_string(), what };
    let content = context! { entries => Serde(search.paged(entries.collect(), row)), kept => AUDITED_MAX };
    console.page("audit.html", &visitor, &[&audit.staleness], content)
}

pub(crate) async fn drills(State(console): State<Arc<Console>>, visitor: Visitor) -> Response {
    let runs = console.cluster_cache.drills(READ_TIMEOUT).await;
    let content = context! { library => Serde(console.drills.as_slice()), runs => Serde(runs.rows()) };
    console.page("drills.html", &visitor, &[&runs.staleness], content)
}
