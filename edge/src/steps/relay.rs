//! Relays the response from the nodes to the recipient.

pub(crate) mod delivery;
mod held_calls;
pub(crate) mod keep_alive;
pub(crate) mod own;
pub(crate) mod pass_through;
pub(crate) mod protocol;
pub(crate) mod realtime;
pub(crate) mod screen;

use crate::Edge;
use crate::base::outcome::{Cause, Ended};
use crate::base::parse;
use crate::base::refusal::Refusal;
use crate::base::refusal::stop::Stop;
use crate::steps::admitted::Admitted;
use crate::steps::attempts::Attempts;
use crate::steps::attempts::attempt::Answering;
use crate::steps::recipient::Recipient;
use crate::steps::record::Record;
use crate::steps::relay::delivery::{Delivery, Lost};
use crate::steps::relay::keep_alive::KeepAlive;
use crate::steps::relay::screen::{MaybeScreen, WholeResponse};
use openai::BrokenResponse;
use rollout::tally::End;
use std::pin::pin;

/// Makes attempts until one begins a response, and relays that. Starts over if a whole response is lost on the way.
async fn relay_chat(
    recipient: &mut Recipient<'_>,
    attempts: &mut Attempts<'_>,
    mut screen: MaybeScreen<'_>,
    record: &mut Record<'_>,
) -> Result<(), Stop> {
    let mut keep_alive =
        KeepAlive::for_response(attempts.edge, attempts.admitted, recipient, record.request_id());
    loop {
        // Boxed until the response begins, because this future is several times larger than what a stream needs later.
        let begun = keep_alive
            .during(
                recipient,
                screen::beside(screen.as_deref_mut(), attempts.admitted, Box::pin(attempts.begin())),
            )
            .await;
        record.attempted(attempts.count(), attempts.node());
        if recipient.has_begun() {
            record.kept_alive();
        }
        if begun.is_err() && attempts.is_worked_on() {
            record.left_at_engine(attempts.admitted.usual_prompt, attempts.node());
        }
        let answering = begun??;
        // If the last attempt was a hedge that lost, the response comes from another node.
        record.attempted(attempts.count(), Some(&answering.lease.node));
        record.first_token(
            answering.prompt_tokens,
            attempts.admitted.stream || answering.lease.server.is_none(),
        );
        record.served_by(&answering.lease.node.region);
        recipient.expect_prompt(answering.prompt_tokens);
        // It may have taken its reservation while it waited.
        recipient.tier = attempts.admitted.served_tier();
        if let Some(adjusted) = recipient.with_left_out(&answering.adjusted) {
            Box::pin(recipient.tell(ADJUSTED, &adjusted)).await?;
        }
        let watching = screen.as_deref_mut().filter(|screen| screen.is_about_output());
        if attempts.admitted.stream {
            return relay_events(recipient, attempts, keep_alive, answering, watching, record).await;
        }
        // The client has received nothing yet, so a whole response that is lost can be started over. Boxed, so that
        // streams do not reserve space for it.
        match Box::pin(relay_whole(recipient, attempts, &mut keep_alive, answering, watching, record)).await?
        {
            Ok(()) => return Ok(()),
            // The edge's own requests test a version, and a second try would hide that it has failed.
            Err(lost) => attempts.restart(lost.may_restart() && !attempts.admitted.origin.is_edge())?,
        }
    }
}

/// Fixes model and version, because the response is about to begin, and tells them to the client.
pub(crate) async fn fix_version(
    edge: &Edge,
    recipient: &mut Recipient<'_>,
    admitted: &Admitted,
    record: &mut Record<'_>,
) -> Result<(), Stop> {
    record.open_usage().await?;
    let version = edge.routing_table()?.label(admitted.billed_version());
    recipient.tell("rhumb-model", admitted.name().as_str()).await?;
    Ok(recipient.tell("rhumb-version", &version).await?)
}

async fn relay_events<'a>(
    recipient: &mut Recipient<'_>,
    attempts: &mut Attempts<'a>,
    mut keep_alive: KeepAlive,
    answering: Box<Answering<'a>>,
    screen: MaybeScreen<'_>,
    record: &mut Record<'_>,
) -> Result<(), Stop> {
    if attempts.admitted.plan.is_some() {
        Box::pin(fix_version(attempts.edge, recipient, attempts.admitted, record)).await?;
    }
    recipient.begin_events(record.request_id()).await?;
    let admitted = attempts.admitted;
    let mut delivery = match Delivery::begin(attempts, answering) {
        Ok(delivery) => delivery,
        Err(lost) => return Box::pin(end_broken(recipient, Vec::new(), (&lost, None), record)).await,
    };
    if let Some(screen) = screen {
        return screen.relay_events(admitted, delivery, keep_alive, recipient, record).await;
    }
    loop {
        let progress = delivery.progress();
        let (events, is_complete) = (progress.take_events(), progress.is_complete());
        let delivered = progress.delivered();
        if is_complete {
            delivery.free_slot();
        }
        let sent_before = recipient.bytes_sent();
        recipient.write(events.into(), is_complete).await?;
        let ended = if is_complete { Ended::Complete } else { Ended::ClientGone };
        let joins = record.joins();
        record.delivered(delivered, ended);
        if delivered.joins.count > joins {
            record.served_by(&delivery.node().region);
        }
        if is_complete {
            delivery.tap_usage(recipient);
            let node = delivery.node().clone();
            delivery.served();
            record.attempted(attempts.count(), Some(&node));
            return Ok(());
        }
        if recipient.bytes_sent() > sent_before {
            keep_alive.sent();
        }
        let advanced = keep_alive.during(recipient, pin!(delivery.advance())).await?;
        if let Err(lost) = advanced {
            let delivered = delivery.progress().delivered();
            let events = delivery.progress().take_events();
            let node = delivery.node().clone();
            delivery.failed();
            record.attempted(attempts.count(), Some(&node));
            Box::pin(end_broken(recipient, events, (&lost, None), record)).await?;
            record.delivered(delivered, Ended::Broken);
            return Ok(());
        }
    }
}

pub(crate) async fn end_broken(
    recipient: &mut Recipient<'_>,
    events: Vec<u8>,
    (lost, error_instead): (&Lost, Option<String>),
    record: &mut Record<'_>,
) -> Result<(), Stop> {
    if !record.is_own() {
        tracing::warn!(request = record.request_id(), reason = %lost, "response cut off");
    }
    record.broken(if matches!(lost, Lost::Rejected(_)) {
        Cause::RejectedByServer
    } else {
        Cause::StreamInterrupted
    });
    recipient.end_events(events, &error_instead.unwrap_or_else(|| lost.to_client())).await?;
    Ok(())
}

/// Returns [`Lost`] if the response was lost before the client received any of it, so that another attempt may follow.
async fn relay_whole<'a>(
    recipient: &mut Recipient<'_>,
    attempts: &mut Attempts<'a>,
    keep_alive: &mut KeepAlive,
    answering: Box<Answering<'a>>,
    screen: MaybeScreen<'_>,
    record: &mut Record<'_>,
) -> Result<Result<(), Lost>, Stop> {
    let mut delivery = match Delivery::begin(attempts, answering) {
        Ok(delivery) => delivery,
        Err(lost) => return Ok(Err(lost)),
    };
    loop {
        let progress = delivery.progress();
        if let Err(refusal) = recipient.make_room(progress.whole_bytes()) {
            record.undelivered(progress.delivered());
            return Err(refusal.into());
        }
        if progress.is_complete() {
            break;
        }
        let advanced = keep_alive.during(recipient, pin!(delivery.advance())).await?;
        if let Err(lost) = advanced {
            delivery.failed();
            return Ok(Err(lost));
        }
    }
    let node = delivery.node().clone();
    let evidence = if screen.is_some() { delivery.take_evidence() } else { None };
    let progress = delivery.served();
    record.attempted(attempts.count(), Some(&node));
    let delivered = progress.delivered();
    let tenant = &attempts.admitted.tenant;
    let json = match parse::work(tenant, progress.whole_bytes(), || progress.into_whole()).await {
        Ok(json) => json,
        Err(unfit) => return Ok(Err(unfit.into())),
    };
    let mut response = WholeResponse { json: json.into(), delivered, ended: Ended::Complete };
    if let Some(screen) = screen {
        response = screen.check_whole(attempts.admitted, response, record).await?;
        if let Some(mut evidence) = evidence {
            if response.ended == Ended::Blocked {
                evidence.attempt.end = Some(End::Blocked);
            }
            evidence.report(attempts.edge, &node);
        }
    }
    let WholeResponse { json, delivered, ended } = response;
    if attempts.admitted.plan.is_some() {
        Box::pin(fix_version(attempts.edge, recipient, attempts.admitted, record)).await?;
    }
    let json = recipient.translated(tenant, json).await.map_err(|error| {
        tracing::warn!(request = record.request_id(), "cannot translate the response for the client's API");
        let said = matches!(error, BrokenResponse::UnknownEnd(_)).then(|| error.to_string());
        Refusal::AttemptsFailed { attempts: attempts.count(), retry_after: None, said }
    })?;
    let resumed = delivered.joins.exactness.map(|exactness| ("rhumb-resume", exactness.as_str()));
    // Recorded before the write, so that a client that never reads the last byte still pays for the response.
    record.delivered(delivered, Ended::ClientGone);
    recipient.write_json(200, record.request_id(), resumed.as_slice(), json).await?;
    record.delivered(delivered, ended);
    Ok(Ok(()))
}

/// Names what of the request was lowered or left out.
pub(crate) const ADJUSTED: &str = "rhumb-adjusted";
