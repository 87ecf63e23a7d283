//! Captures the access log, so that tests can read its line for a request.

use crate::world::SOON;
use kit::eventually_within;
use std::collections::HashMap;
use std::fmt::Debug;
use std::sync::{Mutex, OnceLock};
use tracing_subscriber::filter::filter_fn;
use tracing_subscriber::layer::{Context, Layer, SubscriberExt};
use tracing_subscriber::registry::LookupSpan;
use tracing_subscriber::util::SubscriberInitExt;

/// The fields of each line, by request id.
static LINES: OnceLock<Mutex<HashMap<String, Fields>>> = OnceLock::new();

type Fields = HashMap<&'static str, String>;

/// Starts capturing, for all tests of this process.
pub fn keep() {
    LINES.get_or_init(|| {
        let only_access = filter_fn(|line| line.target() == "rhumb::access");
        tracing_subscriber::registry().with(Kept.with_filter(only_access)).init();
        Mutex::default()
    });
}

/// The client address in the line of a request.
pub async fn client_of(request_id: &str) -> String {
    line_of(request_id).await["client"].clone()
}

/// Waits for the line of a request, which may be written a little after the response.
pub async fn line_of(request_id: &str) -> Fields {
    let line = async || LINES.get().unwrap().lock().unwrap().get(request_id).cloned();
    eventually_within("the access log has the line", SOON, line).await
}

struct Kept;

struct Visit(Fields);

impl<S: tracing::Subscriber + for<'a> LookupSpan<'a>> Layer<S> for Kept {
    fn on_event(&self, event: &tracing::Event<'_>, _: Context<'_, S>) {
        let mut visit = Visit(Fields::new());
        event.record(&mut visit);
        if let Some(request) = visit.0.get("request") {
            LINES.get().unwrap().lock().unwrap().insert(request.clone(), visit.0);
        }
    }
}

impl tracing::field::Visit for Visit {
    fn record_debug(&mut self, field: &tracing::field::Field, value: &dyn Debug) {
        self.0.insert(field.name(), format!("{value:?}"));
    }

    fn record_str(&mut self, field: &tracing::field::Field, value: &str) {
        self.0.insert(field.name(), value.to_owned());
    }
}
