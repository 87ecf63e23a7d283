//! Turns the steps of a request into spans. Pure.
//!
//! ```text
//! chat MODEL          the request at the edge
//!   attempt           one for each node that was tried; the parent of a stock engine's own spans
//!     queue, engine   by the time that an agent reports
//! ```
//!
//! Only names and numbers that Rhumb or its operators have chosen are copied, and nothing that a client has written.

use crate::base::metrics::Finished;
use crate::base::metrics::gen_ai::{Operation, PROVIDER};
use crate::base::outcome::Cause;
use crate::base::trace_context::{Context, Part};
use opentelemetry_proto::tonic::common::v1::{AnyValue, KeyValue, any_value};
use opentelemetry_proto::tonic::trace::v1::span::{self, SpanKind};
use opentelemetry_proto::tonic::trace::v1::status::StatusCode;
use opentelemetry_proto::tonic::trace::v1::{Span, Status};
use types::Failure;
use types::admin::request::{Event, RequestTrace, Step};

struct Trace<'a> {
    context: Context,
    record: &'a RequestTrace,
    request: &'a Finished,
}

/// What happened to an attempt after it was sent. Times are microseconds since the request began.
#[derive(Default)]
struct AttemptOutcome<'a> {
    first_token_at: Option<u64>,
    queue_us: Option<u64>,
    /// `None` if it lasted as long as the request.
    end: Option<(u64, &'static str)>,
    error: Option<&'a str>,
}

pub(super) fn from_record(context: Context, record: &RequestTrace, request: &Finished) -> Vec<Span> {
    let trace = Trace { context, record, request };
    [trace.root()].into_iter().chain((0..record.steps.len()).flat_map(|step| trace.attempt(step))).collect()
}

impl Trace<'_> {
    fn root(&self) -> Span {
        let Self { record, request, .. } = self;
        let operation = request.operation.map_or("request", Operation::as_str);
        let name =
            request.model.as_ref().map_or(operation.to_owned(), |model| format!("{operation} {model}"));
        let always = [
            text("gen_ai.provider.name", PROVIDER),
            number("gen_ai.usage.input_tokens", request.prompt_tokens),
            number("gen_ai.usage.cache_read.input_tokens", request.cached_tokens),
            number("gen_ai.usage.output_tokens", request.completion_tokens),
            text("rhumb.request.id", &record.id),
        ];
        let if_known = [
            record.tenant.as_ref().map(|it| text("rhumb.tenant", it)),
            request.operation.map(|it| text("gen_ai.operation.name", it)),
            request.model.as_ref().map(|it| text("gen_ai.request.model", it)),
            record.version.as_ref().map(|it| text("rhumb.model.version", it)),
            record
                .ended
                .as_ref()
                .and_then(|it| it.status)
                .map(|it| number("http.response.status_code", it.into())),
            request.first_token.map(|it| number("rhumb.first_token_ms", it.as_millis() as u64)),
            request.is_slow.map(|it| attribute("rhumb.slow", any_value::Value::BoolValue(it))),
            request.cause.map(|it| text("error.type", it)),
            request.cause.map(|it| text("rhumb.fault", it.fault())),
        ];
        Span {
            parent_span_id: self.context.parent.map(Vec::from).unwrap_or_default(),
            kind: SpanKind::Server.into(),
            attributes: always.into_iter().chain(if_known.into_iter().flatten()).collect(),
            events: record.steps.iter().filter_map(|step| self.event_of(step)).collect(),
            dropped_events_count: record.steps_left_out,
            status: request.cause.filter(|it| it.fault().is_operators()).map(|it| error(it.as_str())),
            ..self.span(&name, self.context.root_id(), 0, self.end())
        }
    }

    /// Empty unless an attempt was sent in this step.
    fn attempt(&self, step: usize) -> Vec<Span> {
        let Step { at_us: sent, event: Event::Sent { attempt, node, purpose, reason, predicted } } =
            &self.record.steps[step]
        else {
            return Vec::new();
        };
        let (id, attempt_outcome) = (
            |part| self.context.span_id(step, part),
            attempt_outcome(*attempt, &self.record.steps[step + 1..]),
        );
        let last = match self.request.cause {
            None => "served",
            Some(Cause::ClientGone | Cause::EdgeStopped) => "cancelled",
            Some(Cause::StreamInterrupted) => "broke",
            Some(_) => "failed",
        };
        let (end, outcome) = attempt_outcome.end.unwrap_or((self.end().max(*sent), last));
        let mut spans = vec![Span {
            parent_span_id: self.context.root_id().into(),
            kind: SpanKind::Client.into(),
            attributes: vec![
                number("rhumb.attempt", (*attempt).into()),
                text("rhumb.region", &node.region),
                text("rhumb.node", node),
                text("rhumb.purpose", purpose),
                text("rhumb.reason", reason),
                text("rhumb.outcome", outcome),
                number("rhumb.predicted_first_token_ms", predicted.total_us / 1_000),
            ],
            events: Vec::from_iter(
                attempt_outcome.first_token_at.map(|at| self.event("first-token", at, Vec::new())),
            ),
            status: attempt_outcome.error.map(error),
            ..self.span("attempt", id(Part::Attempt), *sent, end)
        }];
        if let Some((first_token, queue_us)) = attempt_outcome.first_token_at.zip(attempt_outcome.queue_us) {
            // The clocks of hosts differ, so agents report only a duration.
            let started = (sent + predicted.rtt_us / 2).saturating_add(queue_us).min(first_token);
            let arrived = started.saturating_sub(queue_us).max(*sent);
            for (name, part, from, to) in
                [("queue", Part::Queue, arrived, started), ("engine", Part::Engine, started, end)]
            {
                spans.push(Span {
                    parent_span_id: id(Part::Attempt).into(),
                    ..self.span(name, id(part), from, to)
                });
            }
        }
        spans
    }

    fn event_of(&self, Step { at_us, event }: &Step) -> Option<span::Event> {
        let (name, attributes) = match event {
            Event::Held => ("held", vec![]),
            Event::Turned { model, why, .. } => ("turned", vec![text("model", model), text("why", why)]),
            Event::AskedAgain { status, .. } => ("asked-again", vec![number("status", (*status).into())]),
            Event::Prefill { node, outcome, took_us, .. } => {
                ("prefill", vec![text("node", node), text("outcome", outcome), number("took_us", *took_us)])
            }
            Event::LoadsAdapter { .. } => ("loads-adapter", vec![]),
            Event::Refused { why } => ("refused", vec![text("why", why)]),
            Event::Suspected { why, .. } => ("suspected", vec![text("why", why)]),
            Event::FalseAlarm => ("false-alarm", vec![]),
            Event::Paced { wait_ms } => ("paced", vec![number("wait_ms", *wait_ms)]),
            Event::Resumed { position, exactness, gap_ms } => (
                "resumed",
                vec![number("position", *position), text("exactness", exactness), number("gap_ms", *gap_ms)],
            ),
            Event::Lost { why } => ("lost", vec![text("why", why)]),
            Event::Cached { saved_tokens, age_seconds } => {
                ("cached", vec![number("saved_tokens", *saved_tokens), number("age_seconds", *age_seconds)])
            }
            Event::Guarded { guard, of, outcome, why, rule, role, place } => {
                let mut all =
                    vec![text("guard", guard), text("of", of), text("outcome", outcome), text("why", why)];
                all.extend(rule.iter().map(|rule| text("rule", rule)));
                all.extend(role.iter().map(|role| text("role", role.as_str())));
                all.extend(place.iter().map(|place| text("place", place)));
                ("guarded", all)
            }
            _ => return None,
        };
        Some(self.event(name, *at_us, attributes))
    }

    fn event(&self, name: &str, at_us: u64, attributes: Vec<KeyValue>) -> span::Event {
        span::Event {
            time_unix_nano: self.unix_nano(at_us),
            name: name.to_owned(),
            attributes,
            dropped_attributes_count: 0,
        }
    }

    fn span(&self, name: &str, id: [u8; 8], from_us: u64, to_us: u64) -> Span {
        Span {
            trace_id: self.context.trace_id.into(),
            span_id: id.into(),
            name: name.to_owned(),
            kind: SpanKind::Internal.into(),
            start_time_unix_nano: self.unix_nano(from_us),
            end_time_unix_nano: self.unix_nano(to_us),
            ..Span::default()
        }
    }

    fn end(&self) -> u64 {
        self.request.duration.as_micros() as u64
    }

    fn unix_nano(&self, at_us: u64) -> u64 {
        self.record.began_unix_ms.0.saturating_mul(1_000).saturating_add(at_us).saturating_mul(1_000)
    }
}

/// Only one attempt carries the response at a time. The others that are open race against it, or against each other.
fn attempt_outcome(own: u32, later: &[Step]) -> AttemptOutcome<'_> {
    let mut attempt_outcome = AttemptOutcome::default();
    for Step { at_us, event } in later {
        let (outcome, error) = match (event, attempt_outcome.first_token_at.is_some()) {
            (Event::Began { attempt, queue_us }, _) if *attempt == own => {
                (attempt_outcome.first_token_at, attempt_outcome.queue_us) = (Some(*at_us), *queue_us);
                continue;
            }
            (Event::Failed { attempt, why }, _) if *attempt == own => ("failed", Some(why.as_str())),
            (Event::Broke { why, .. } | Event::Lost { why }, true) => ("broke", Some(why.as_str())),
            (Event::Began { .. } | Event::Turned { .. }, _) | (Event::FalseAlarm, false) => {
                ("abandoned", None)
            }
            _ => continue,
        };
        if error.is_some_and(|why| why.ends_with(Failure::Preempted.as_str())) {
            return AttemptOutcome { end: Some((*at_us, "preempted")), ..attempt_outcome };
        }
        return AttemptOutcome { end: Some((*at_us, outcome)), error, ..attempt_outcome };
    }
    attempt_outcome
}

fn error(message: &str) -> Status {
    Status { message: message.to_owned(), code: StatusCode::Error.into() }
}

pub(super) fn text(key: &str, value: impl ToString) -> KeyValue {
    attribute(key, any_value::Value::StringValue(value.to_string()))
}

fn number(key: &str, value: u64) -> KeyValue {
    attribute(key, any_value::Value::IntValue(value.try_into().unwrap_or(i64::MAX)))
}

fn attribute(key: &str, value: any_value::Value) -> KeyValue {
    KeyValue { key: key.to_owned(), value: Some(AnyValue { value: Some(value) }), ..KeyValue::default() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_attempt_ends_with_its_own_failure_or_when_another_wins() {
        let began = |attempt| Event::Began { attempt, queue_us: None };
        let failed = |attempt| Event::Failed { attempt, why: String::new() };
        let broke = || Event::Broke { position: 1, why: String::new() };
        let preempted = crate::steps::response::stream::StreamError::Reported(Failure::Preempted).to_string();
        for (story, later, end) in [
            ("a hedge that wins", vec![failed(1), began(2)], None),
            ("a hedge that loses", vec![began(1)], Some((0, "abandoned"))),
            ("a retry that fails", vec![failed(1), failed(2)], Some((1, "failed"))),
            ("a resume beside a silent stream", vec![broke(), began(2), broke()], Some((2, "broke"))),
            (
                "a batch stream",
                vec![began(2), Event::Broke { position: 1, why: preempted }],
                Some((1, "preempted")),
            ),
            ("a needless resume", vec![Event::FalseAlarm], Some((0, "abandoned"))),
            ("a silent stream", vec![began(2), Event::FalseAlarm, began(4)], Some((2, "abandoned"))),
        ] {
            let later = Vec::from_iter((0..).zip(later).map(|(at_us, event)| Step { at_us, event }));
            assert_eq!(attempt_outcome(2, &later).end, end, "{story}");
        }
    }
}
