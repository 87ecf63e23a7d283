//! Relays pass-through responses to the client. The edge only reads their usage, and estimates one that is missing.

use super::fix_version;
use super::screen::{self, MaybeScreen};
use crate::base::memory::CountedBytes;
use crate::base::network::upstream::Upstream;
use crate::base::outcome::Ended;
use crate::base::parse;
use crate::base::refusal::stop::Stop;
use crate::base::refusal::{Refusal, cut_off};
use crate::steps::attempts::Attempts;
use crate::steps::attempts::attempt::pass_through::{
    First, JSON, PassThroughRequest, PassThroughResponse, RESPONSE_TIMEOUT, has_type, next_part,
};
use crate::steps::recipient::Recipient;
use crate::steps::record::Record;
use crate::steps::relay::keep_alive::KeepAlive;
use crate::steps::response::progress::Delivered;
use bytes::Bytes;
use openai::reply::{Billed, Meter, UsageSearch};
use rollout::tally::End;
use routing::Outcome;
use std::pin::pin;
use stock::response::{with_model, with_prompt_tokens};

/// Relays a pass-through response to the client.
pub(super) async fn relay_pass_through(
    recipient: &mut Recipient<'_>,
    attempts: &mut Attempts<'_>,
    request: &PassThroughRequest,
    mut screen: MaybeScreen<'_>,
    record: &mut Record<'_>,
) -> Result<(), Stop> {
    let Attempts { edge, admitted, .. } = *attempts;
    attempts.allow(RESPONSE_TIMEOUT);
    // No comments can be sent before a response of unknown format.
    let mut keep_alive = KeepAlive::for_whole();
    let begun = keep_alive
        .during(
            recipient,
            screen::beside(screen.as_deref_mut(), admitted, Box::pin(attempts.begin_pass_through(request))),
        )
        .await;
    record.attempted(attempts.count(), attempts.node());
    if begun.is_err() && attempts.is_worked_on() {
        record.left_at_engine(admitted.usual_prompt, attempts.node());
    }
    let PassThroughResponse { mut lease, mut upstream, first } = begun??;
    let First { mut part, mut has_ended, mut counted } = first;
    let (status, content_type) = (upstream.status(), upstream.header("content-type").map(str::to_owned));
    let mut length = upstream.header("content-length").and_then(|length| length.parse().ok());
    let (is_events, is_json) = (has_type(&upstream, "text/event-stream"), has_type(&upstream, JSON));
    let is_refusal = status >= 400;
    if is_events || is_json {
        attempts.decision.response_began(&part);
    }
    let mut usage = UsageSearch::new(Meter::new(admitted.usual_prompt, 0));
    // Engines count the tokens of audio only in some formats, among which the client could choose its bill.
    let is_engine = lease.server.as_ref().and_then(|server| server.run()?.listing.engine).is_some();
    let mut read = |part: &[u8]| {
        if is_events || is_json {
            usage.read(part);
        }
        let work = request.work.filter(|_| is_engine || usage.meter.is_prompt_estimated());
        work.map_or_else(|| metered(&usage.meter), |work| measured(work.tokens(&usage.measures)))
    };

    let has_text = (is_json || is_events) && request.path.starts_with("/v1/images/");
    let mut screen = screen.filter(|screen| has_text && screen.is_about_output());
    if screen.is_some() {
        let rest = Box::pin(with_rest(attempts, &mut upstream, (part, has_ended), is_events));
        First { part, has_ended, counted } = keep_alive.during(recipient, rest).await??;
        if has_ended {
            lease.completed(request.path);
            lease.free_slot(Outcome::Served);
        }
    }
    let mut delivered = read(&part);
    if let Some(screen) = &mut screen {
        let checked = keep_alive.during(recipient, screen.check_images(admitted, part)).await?;
        part = checked.inspect_err(|_| record.undelivered(delivered))?;
        length = has_ended.then_some(part.len() as u64);
    }
    if !is_refusal && delivered.is_prompt_estimated && (has_ended || !is_json && !is_events) {
        let tokens = delivered.prompt_tokens + delivered.completion_tokens;
        recipient.tell("rhumb-estimated-tokens", &tokens.to_string()).await?;
        if is_json && WITH_PROMPT_TOKENS.contains(&request.path) {
            let told =
                parse::read(&admitted.tenant, &part, move |json| with_prompt_tokens(json, tokens)).await;
            part = told.map_or(part, Bytes::from);
            length = Some(part.len() as u64);
        }
    }

    if admitted.plan.as_ref().is_some_and(|plan| plan.has_turned) && is_json && has_ended {
        let model = admitted.model.to_string();
        part = parse::read(&admitted.tenant, &part, move |json| with_model(json, model))
            .await
            .map_or(part, Bytes::from);
        length = Some(part.len() as u64);
    }
    let mut size = part.len();
    let expected = length.and_then(|length| usize::try_from(length).ok()).unwrap_or(size);
    recipient.make_room_for_copies(expected).inspect_err(|_| record.undelivered(delivered))?;
    if admitted.plan.is_some() {
        fix_version(edge, recipient, admitted, record).await?;
    }
    if is_refusal {
        record.refused_by_engine(status);
    } else {
        record.served_by(&lease.node.region);
    }
    recipient.begin(status, content_type.as_deref(), length, record.request_id()).await?;
    loop {
        // Recorded before the write, so that a client that never reads the last byte still pays for the response.
        if !is_refusal {
            record.delivered(delivered, Ended::ClientGone);
        }
        if has_ended || length == Some(size as u64) {
            admitted.free_reserved();
        }
        recipient.write(part, has_ended).await?;
        if has_ended {
            break;
        }
        drop(counted.take());
        match keep_alive.during(recipient, pin!(next_part(&mut upstream))).await? {
            Ok(next) => (has_ended, part) = (next.is_none(), next.unwrap_or_default()),
            Err(error) => {
                tracing::warn!(node = %lease.node, request = record.request_id(), %error, "response cut off");
                lease.end(Outcome::Failed);
                record.delivered(delivered, Ended::Broken);
                if is_events {
                    // The blank line ends an incomplete event.
                    recipient.end_events(b"\n\n".to_vec(), &cut_off().to_json()).await?;
                }
                // Other formats have no place for an error. The missing end shows the client that the response is
                // incomplete.
                return Ok(());
            }
        }
        if let Some(screen) = &mut screen {
            let rest = Box::pin(with_rest(attempts, &mut upstream, (part, has_ended), is_events));
            First { part, has_ended, counted } = keep_alive.during(recipient, rest).await??;
            part = keep_alive.during(recipient, screen.check_images(admitted, part)).await??;
        }
        delivered = read(&part);
        size += part.len();
        if size > expected {
            recipient.make_room_for_copies(size).inspect_err(|_| record.undelivered(delivered))?;
        }
    }
    if !is_refusal {
        record.delivered(delivered, Ended::Complete);
        lease.completed(request.path);
    }
    lease.judge(if is_refusal { End::Rejected } else { End::Good });
    lease.served(upstream, None);
    Ok(())
}

/// Reads on to the end of the response, or to that of an event, so that a guard gets whole strings.
async fn with_rest(
    attempts: &Attempts<'_>,
    upstream: &mut Upstream,
    (part, mut has_ended): (Bytes, bool),
    is_events: bool,
) -> Result<First, Refusal> {
    let mut counted = CountedBytes::none(attempts.edge.tenants.entry(&attempts.admitted.tenant));
    let mut part = Vec::from(part);
    counted.set(part.capacity());
    let cut_off = |_| Refusal::AttemptsFailed { attempts: attempts.count(), retry_after: None, said: None };
    while !(has_ended || is_events && part.ends_with(b"\n")) {
        let more = next_part(upstream).await.map_err(cut_off)?;
        has_ended = more.is_none();
        part.extend_from_slice(&more.unwrap_or_default());
        counted.grow(part.capacity())?;
        parse::yield_unless_quick(part.len()).await;
    }
    Ok(First { part: part.into(), has_ended, counted: Some(counted) })
}

fn measured((prompt_tokens, completion_tokens): (u64, u64)) -> Delivered {
    Delivered { prompt_tokens, is_prompt_estimated: true, completion_tokens, ..Delivered::default() }
}

fn metered(meter: &Meter) -> Delivered {
    let Billed { prompt, cached, completion, .. } = meter.billed();
    Delivered {
        prompt_tokens: prompt,
        is_prompt_estimated: meter.is_prompt_estimated(),
        cached_tokens: cached,
        completion_tokens: completion,
        ..Delivered::default()
    }
}

/// The endpoints whose responses have a `usage` with `prompt_tokens`.
const WITH_PROMPT_TOKENS: [&str; 7] =
    ["/v1/embeddings", "/v1/rerank", "/v2/rerank", "/v1/score", "/v1/classify", "/classify", "/pooling"];
