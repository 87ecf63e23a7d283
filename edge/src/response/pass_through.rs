//! Relays pass-through answers to the client as they arrive. The edge only reads the usage that they report.

use crate::Edge;
use crate::attempts::Attempts;
use crate::attempts::attempt::pass_through::{ANSWER_MAX, PassThroughAnswer, PassThroughRequest};
use crate::decision_log::Decision;
use crate::network::client::Client;
use crate::network::upstream::UpstreamError;
use crate::request::admit::Admitted;
use crate::request::stop::Stop;
use crate::request_record::{Ended, Record};
use crate::response::keep_alive::KeepAlive;
use crate::response::progress::Delivered;
use crate::response::relay::cut_off;
use bytes::Bytes;
use openai::reply::{Billed, UsageSearch};
use routing::Outcome;
use std::pin::pin;
use std::time::Duration;

/// Relays a pass-through answer to the client.
pub(crate) async fn relay_pass_through(
    edge: &Edge,
    client: &mut Client,
    admitted: &Admitted,
    request: &PassThroughRequest,
    decision: &Decision,
    body: Bytes,
    record: &mut Record<'_>,
) -> Result<(), Stop> {
    let mut attempts = Attempts::new(edge, admitted, decision, body).within(ANSWER_MAX);
    // No comments can be sent before an answer of unknown format.
    let mut keep_alive = KeepAlive::of_whole(record.request_id());
    let begun = keep_alive.during(client, Box::pin(attempts.begin_pass_through(request))).await?;
    record.attempted(attempts.count(), attempts.node());
    let PassThroughAnswer { lease, mut upstream, first } = begun?;
    let content_type = upstream.header("content-type").map(str::to_owned);
    let length = upstream.header("content-length").and_then(|length| length.parse().ok());
    let is_refusal = upstream.status() >= 400;
    if !is_refusal {
        record.served_by(&lease.node.region);
    }
    client.begin(upstream.status(), content_type.as_deref(), length, record.request_id()).await?;
    if is_refusal {
        record.refused(upstream.status());
    }
    let has_type = |kind| content_type.as_deref().is_some_and(|content_type| is(content_type, kind));
    let is_events = has_type("text/event-stream");
    let may_have_usage = is_events || has_type("application/json");
    let mut usage = UsageSearch::default();
    let mut part = first;
    while let Some(bytes) = part {
        if may_have_usage {
            usage.read(&bytes);
        }
        // Recorded before the write, so that a client that never reads the last byte still pays for the answer.
        if !is_refusal {
            record.delivered(delivered(&usage), Ended::ClientGone);
        }
        client.write(bytes, false).await?;
        let next = pin!(tokio::time::timeout(STALL_MAX, upstream.read_part()));
        let next = keep_alive.during(client, next).await?;
        part = match next.unwrap_or(Err(UpstreamError::Stalled(STALL_MAX))) {
            Ok(part) => part,
            Err(error) => {
                tracing::warn!(node = %lease.node, request = record.request_id(), %error, "answer cut off");
                lease.end(Outcome::Failed);
                record.delivered(delivered(&usage), Ended::Broken);
                if is_events {
                    // The blank line ends an incomplete event.
                    client.end_events(b"\n\n".to_vec(), &cut_off().to_json()).await?;
                }
                // Other formats have no place for an error. The missing end shows the client that the answer is
                // incomplete.
                return Ok(());
            }
        };
    }
    client.write(Bytes::new(), true).await?;
    if !is_refusal {
        record.delivered(delivered(&usage), Ended::Complete);
    }
    lease.served(upstream, None).await;
    Ok(())
}

fn delivered(usage: &UsageSearch) -> Delivered {
    let Billed { prompt, completion, .. } = usage.meter.billed();
    Delivered { prompt_tokens: prompt, completion_tokens: completion, ..Delivered::default() }
}

fn is(content_type: &str, kind: &str) -> bool {
    content_type.split(';').next().is_some_and(|essence| essence.trim().eq_ignore_ascii_case(kind))
}

/// The longest pause between two parts of an answer. Audio and images arrive in one piece or steadily.
const STALL_MAX: Duration = Duration::from_secs(60);
