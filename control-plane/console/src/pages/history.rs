//! The audit log, and drills: those that have run, as it records them, and those that are built in.

use super::{PATIENCE, Search};
use crate::Console;
use crate::knowledge::AUDITED_MAX;
use crate::login::Visitor;
use axum::extract::{Query, State};
use axum::response::Response;
use minijinja::value::Serde;
use minijinja::{Value, context};
use scenario::{BUILT_IN, Drill};
use std::sync::{Arc, LazyLock};

pub(crate) async fn audit(
    State(console): State<Arc<Console>>,
    visitor: Visitor,
    Query(search): Query<Search>,
) -> Response {
    let audit = console.knowledge.audit(PATIENCE).await;
    let entries =
        audit.rows().iter().rev().filter(|entry| search.matches(&format!("{} {}", entry.by, entry.what)));
    let content =
        context! { entries => Serde(search.paged(entries.collect(), |entry| entry)), kept => AUDITED_MAX };
    console.page("audit.html", &visitor, &[&audit.doubt], content)
}

pub(crate) async fn drills(State(console): State<Arc<Console>>, visitor: Visitor) -> Response {
    static LIBRARY: LazyLock<Value> = LazyLock::new(|| {
        let drill = |(name, text): &(&str, &str)| {
            let Drill { title, promise, hypothesis, .. } = Drill::parse(text).ok()?;
            Some(context! { name => *name, title, promise => Serde(promise), hypothesis })
        };
        Vec::from_iter(BUILT_IN.iter().filter_map(drill)).into()
    });
    let audit = console.knowledge.audit(PATIENCE).await;
    let runs = audit.rows().iter().rev().filter(|entry| entry.what.starts_with("drill ")).take(RUNS_MAX);
    let content = context! { library => LIBRARY.clone(), runs => Serde(Vec::from_iter(runs)) };
    console.page("drills.html", &visitor, &[&audit.doubt], content)
}

const RUNS_MAX: usize = 30;
