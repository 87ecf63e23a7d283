//! The pages that only read. Each collects what its template needs; what they share is here.

pub(crate) mod batches;
pub(crate) mod costs;
pub(crate) mod dependencies;
pub(crate) mod edges;
mod events;
pub(crate) mod history;
pub(crate) mod jobs;
pub(crate) mod models;
pub(crate) mod overview;
pub(crate) mod past;
pub(crate) mod region;
pub(crate) mod requests;
pub(crate) mod rollouts;
mod situation;
pub(crate) mod tenants;

use crate::Console;
use crate::latest::Staleness;
use crate::login::Visitor;
use axum::extract::State;
use axum::response::{IntoResponse, Response};
use http::StatusCode;
use minijinja::value::Serde;
use minijinja::{Value, context};
use operator::moment;
use serde::{Deserialize, Deserializer, Serialize};
use std::sync::Arc;
use std::time::Duration;
use types::access::Level;

/// What a visitor wants of a long list.
#[derive(Deserialize, Default)]
#[serde(default)]
pub(crate) struct Search {
    #[serde(deserialize_with = "id_if_key")]
    q: String,
    /// Counts from 0.
    page: usize,
}

#[derive(Serialize)]
pub(crate) struct Paged<T> {
    rows: Vec<T>,
    q: String,
    page: usize,
    first: usize,
    total: usize,
}

impl Console {
    /// `sources` has the staleness of each value that the page shows.
    pub(crate) fn page(
        &self,
        name: &str,
        visitor: &Visitor,
        sources: &[&Option<Staleness>],
        content: Value,
    ) -> Response {
        let person = visitor.person.as_ref();
        let may_change = person.is_none_or(|person| person.level >= Level::Operator);
        let (staleness, now) = (sources.iter().find_map(|staleness| staleness.as_ref()), moment::now().0);
        let shared =
            context! { person => Serde(person), may_change, doubt => Serde(staleness), now, ..content };
        self.templates.render(name, shared)
    }

    pub(crate) fn missing(&self, visitor: &Visitor, problem: String) -> Response {
        with_status(StatusCode::NOT_FOUND, self.page("missing.html", visitor, &[], context! { problem }))
    }
}

pub(crate) async fn not_found(State(console): State<Arc<Console>>, visitor: Visitor) -> Response {
    console.missing(&visitor, "the console has no such page".to_owned())
}

/// Unless the page could not be rendered.
pub(crate) fn with_status(status: StatusCode, page: Response) -> Response {
    if page.status().is_success() { (status, page).into_response() } else { page }
}

impl Search {
    fn matches(&self, text: &str) -> bool {
        self.q.is_empty() || text.to_lowercase().contains(&self.q.trim().to_lowercase())
    }

    /// A page beyond the end is the last one.
    fn paged<T, R>(&self, all: Vec<T>, row: impl FnMut(T) -> R) -> Paged<R> {
        let (total, page) = (all.len(), self.page.min(all.len().saturating_sub(1) / ROWS_MAX));
        let rows = all.into_iter().skip(page * ROWS_MAX).take(ROWS_MAX).map(row).collect();
        Paged { rows, q: self.q.clone(), page, first: page * ROWS_MAX, total }
    }
}

/// A pasted API key is found by its id.
fn id_if_key<'de, D: Deserializer<'de>>(from: D) -> Result<String, D::Error> {
    let text = String::deserialize(from)?;
    let mut words = text.split(|letter: char| !letter.is_ascii_alphanumeric() && letter != '_');
    let id = words.find_map(|word| Some(word.strip_prefix("rk_")?.split_once('_')?.0.to_owned()));
    Ok(id.unwrap_or(text))
}

/// How long a page waits for what it shows. After that it shows what it has, and updates itself.
pub(crate) const READ_TIMEOUT: Duration = Duration::from_secs(1);
const ROWS_MAX: usize = 100;
