//! Relays pass-through responses to the client. The edge only reads their usage, and estimates one that is missing.

use super::fix_version;
use crate::Edge;
use crate::admitted::Admitted;
use crate::attempts::Attempts;
use crate::attempts::attempt::pass_through::{
    First, JSON, PassThroughRequest, PassThroughResponse, RESPONSE_TIMEOUT, has_type, next_part,
};
use crate::decision_log::Decision;
use crate::outcome::Ended;
use crate::parse;
use crate::recipient::Recipient;
use crate::refusal::stop::Stop;
use crate::relay::delivery::cut_off;
use crate::relay::keep_alive::KeepAlive;
use crate::request_record::Record;
use crate::response::progress::Delivered;
use bytes::Bytes;
use openai::reply::{Billed, Meter, Reader, UsageSearch};
use openai::sse::Event;
use rollout::tally::End;
use routing::Outcome;
use std::pin::pin;
use stock::response::{with_model, with_prompt_tokens};

/// Relays a pass-through response to the client.
pub(crate) async fn relay_pass_through(
    edge: &Edge,
    recipient: &mut Recipient<'_>,
    admitted: &Admitted,
    request: &PassThroughRequest,
    decision: &Decision,
    body: Bytes,
    record: &mut Record<'_>,
) -> Result<(), Stop> {
    let mut attempts = Attempts::new(edge, admitted, decision, body).within(RESPONSE_TIMEOUT);
    // No comments can be sent before a response of unknown format.
    let mut keep_alive = KeepAlive::for_whole();
    let begun = keep_alive.during(recipient, Box::pin(attempts.begin_pass_through(request))).await?;
    record.attempted(attempts.count(), attempts.node());
    let PassThroughResponse { mut lease, mut upstream, first } = begun?;
    let First { mut part, mut has_ended } = first;
    let (status, content_type) = (upstream.status(), upstream.header("content-type").map(str::to_owned));
    let mut length = upstream.header("content-length").and_then(|length| length.parse().ok());
    let (is_events, is_json) = (has_type(&upstream, "text/event-stream"), has_type(&upstream, JSON));
    let mut is_refusal = status >= 400;
    let mut usage = UsageSearch::new(Meter::new(admitted.usual_prompt, 0));
    let mut read = |part: &[u8]| {
        if is_events || is_json {
            usage.read(part);
        }
        usage.meter.clone()
    };

    let mut meter = read(&part);
    // Some servers send their errors with status 200.
    is_refusal |= has_ended && meter.is_prompt_estimated() && is_error(&part);
    if let Some(server) = lease.server.as_ref().filter(|_| is_refusal) {
        let mut error = Vec::from(part);
        server.redact(&mut error);
        part = error.into();
    }
    if !is_refusal && meter.is_prompt_estimated() && (has_ended || !is_json && !is_events) {
        let tokens = meter.billed().prompt;
        recipient.tell("rhumb-estimated-tokens", &tokens.to_string()).await?;
        if is_json && WITH_PROMPT_TOKENS.contains(&request.path) {
            let told = parse::read(&part, move |json| with_prompt_tokens(json, tokens)).await;
            part = told.map_or(part, Bytes::from);
            length = Some(part.len() as u64);
        }
    }

    let is_empty = lease.observed.is_some() && has_ended && has_no_results(&part);
    if admitted.plan.as_ref().is_some_and(|plan| plan.has_turned) && is_json && has_ended {
        let model = admitted.model.to_string();
        part = parse::read(&part, move |json| with_model(json, model)).await.map_or(part, Bytes::from);
        length = Some(part.len() as u64);
    }
    if admitted.plan.is_some() {
        fix_version(edge, recipient, admitted, record).await?;
    }
    match is_refusal {
        true => record.refused_by_engine(status),
        false => record.served_by(&lease.node.region),
    }
    recipient.begin(status, content_type.as_deref(), length, record.request_id()).await?;
    loop {
        // Recorded before the write, so that a client that never reads the last byte still pays for the response.
        if !is_refusal {
            record.delivered(delivered(&meter), Ended::ClientGone);
        }
        recipient.write(part, has_ended).await?;
        if has_ended {
            break;
        }
        match keep_alive.during(recipient, pin!(next_part(&mut upstream))).await? {
            Ok(next) => (has_ended, part) = (next.is_none(), next.unwrap_or_default()),
            Err(error) => {
                tracing::warn!(node = %lease.node, request = record.request_id(), %error, "response cut off");
                lease.end(Outcome::Failed);
                record.delivered(delivered(&meter), Ended::Broken);
                if is_events {
                    // The blank line ends an incomplete event.
                    recipient.end_events(b"\n\n".to_vec(), &cut_off().to_json()).await?;
                }
                // Other formats have no place for an error. The missing end shows the client that the response is
                // incomplete.
                return Ok(());
            }
        }
        meter = read(&part);
    }
    if !is_refusal {
        record.delivered(delivered(&meter), Ended::Complete);
        lease.completed(request.path);
    }
    lease.judge(match is_refusal {
        true => End::Rejected,
        false if is_empty => End::Empty,
        false => End::Good,
    });
    lease.served(upstream, None);
    Ok(())
}

fn is_error(json: &[u8]) -> bool {
    let event = Event { stray: Some(json).filter(|json| json.len() <= ERROR_BYTES_MAX), ..Event::default() };
    Reader::check(&event).is_err()
}

fn has_no_results(body: &[u8]) -> bool {
    let json: serde_json::Value =
        serde_json::from_slice(if body.len() <= ERROR_BYTES_MAX { body } else { &[] }).unwrap_or_default();
    body.is_empty() || ["data", "results"].iter().any(|name| json[name].as_array().is_some_and(Vec::is_empty))
}

fn delivered(meter: &Meter) -> Delivered {
    let Billed { prompt, cached, completion, .. } = meter.billed();
    Delivered {
        prompt_tokens: prompt,
        is_prompt_estimated: meter.is_prompt_estimated(),
        cached_tokens: cached,
        completion_tokens: completion,
        ..Delivered::default()
    }
}

/// A longer response is no error, and is not parsed.
const ERROR_BYTES_MAX: usize = 16 << 10;
/// The endpoints whose responses have a `usage` with `prompt_tokens`.
const WITH_PROMPT_TOKENS: [&str; 2] = ["/v1/embeddings", "/v1/rerank"];
