//! Relays a response that guards check. Events are held after [`Delivery`], so a resume changes nothing here.

use super::GuardedRequest;
use super::read_ahead::{Arrived, ReadAhead};
use super::watch::OutputFilter;
use crate::base::memory::CountedBytes;
use crate::base::outcome::{Cause, Ended};
use crate::base::parse;
use crate::base::refusal::Refusal;
use crate::base::refusal::stop::Stop;
use crate::steps::admitted::Admitted;
use crate::steps::recipient::Recipient;
use crate::steps::record::Record;
use crate::steps::relay::delivery::{Delivery, Lost};
use crate::steps::relay::end_broken;
use crate::steps::relay::keep_alive::KeepAlive;
use crate::steps::relay::screen::{Screen, WholeResponse};
use crate::steps::response::progress::Delivered;
use bytes::Bytes;
use futures_util::future::BoxFuture;
use guard::images::RevisedPrompts;
use openai::Usage;
use serde_json::{Map, Value, json};
use std::pin::pin;
use std::sync::atomic::Ordering::Relaxed;
use types::TenantName;
use types::intent::GuardMode;

impl Screen for GuardedRequest {
    fn withdraw(&mut self, admitted: &Admitted) -> Stop {
        self.waits = true;
        admitted.is_stopped_by_guard.store(true, Relaxed);
        admitted.is_at_engine.store(false, Relaxed);
        Refusal::GuardBusy.into()
    }

    fn input_passed<'a>(&'a mut self, admitted: &'a Admitted) -> BoxFuture<'a, Result<(), Stop>> {
        Box::pin(self.verdict_on_input(admitted))
    }

    fn is_about_output(&self) -> bool {
        self.asked.is_some() || self.checker.guards.iter().any(|known| known.guard.output != GuardMode::Off)
    }

    fn relay_events<'a>(
        &'a mut self,
        admitted: &'a Admitted,
        delivery: Delivery<'_, 'a>,
        keep_alive: KeepAlive,
        recipient: &'a mut Recipient<'_>,
        record: &'a mut Record<'_>,
    ) -> BoxFuture<'a, Result<(), Stop>> {
        Box::pin(async move {
            let counted = CountedBytes::none(self.checker.edge.tenants.entry(&admitted.tenant));
            let watch = OutputFilter::new(self, admitted);
            if let Some(draft) = admitted.origin.draft()
                && watch.response.masks()
            {
                draft.lock().expect_masks();
            }
            let stream = Stream { recipient, record, keep_alive, watch, sent: Delivered::default() };
            let Some(lost) = stream.relay(delivery, admitted, counted).await? else { return Ok(()) };
            let instead = OutputFilter::check_error(self, admitted, lost.to_client().as_bytes()).await;
            end_broken(recipient, Vec::new(), (&lost, instead), record).await
        })
    }

    fn check_whole<'a>(
        &'a mut self,
        admitted: &'a Admitted,
        response: WholeResponse,
        record: &'a mut Record<'_>,
    ) -> BoxFuture<'a, Result<WholeResponse, Refusal>> {
        Box::pin(whole(OutputFilter::new(self, admitted), &admitted.tenant, response, record))
    }

    fn check_images<'a>(
        &'a mut self,
        admitted: &'a Admitted,
        part: Bytes,
    ) -> BoxFuture<'a, Result<Bytes, Refusal>> {
        Box::pin(async move {
            let find = |part: &[u8]| RevisedPrompts::find(part).map(|found| (found.to_json(part), found));
            let Some((json, found)) = parse::read(&admitted.tenant, &part, find).await else {
                return Ok(part);
            };
            let mut watch = OutputFilter::new(self, admitted);
            watch.push_whole(json.into()).await?;
            watch.check(true).await?;
            if watch.response.masked_by().is_empty() {
                return Ok(part);
            }
            let json = watch.response.whole.take().unwrap_or_default();
            let masked = parse::read(&admitted.tenant, &part, move |part| found.replace(part, &json)).await;
            masked.map(Bytes::from).ok_or(Refusal::GuardUnavailable)
        })
    }
}

/// One guarded stream.
struct Stream<'a, 'r, 'e> {
    recipient: &'a mut Recipient<'r>,
    record: &'a mut Record<'e>,
    keep_alive: KeepAlive,
    watch: OutputFilter<'a>,
    /// What the client has got, which is what it pays for.
    sent: Delivered,
}

impl Stream<'_, '_, '_> {
    /// Returns [`Lost`] if the stream has broken. Then the client gets nothing of what was held.
    async fn relay(
        mut self,
        mut delivery: Delivery<'_, '_>,
        admitted: &Admitted,
        counted: CountedBytes,
    ) -> Result<Option<Lost>, Stop> {
        self.sent = with_output(delivery.progress().delivered(), self.sent);
        self.record.delivered(self.sent, Ended::ClientGone);
        let relayed = self.until_complete(ReadAhead::new(&mut delivery, counted)).await;
        let (node, all) = (delivery.node().clone(), delivery.progress().delivered());
        self.record.attempted(delivery.attempts(), Some(&node));
        if all.joins.count > 0 {
            self.record.served_by(&node.region);
        }
        let (mut last, ended) = match relayed {
            Ok(Ok(())) => {
                delivery.tap_usage(self.recipient);
                delivery.served();
                (Vec::new(), Ended::Complete)
            }
            Ok(Err(lost)) => {
                delivery.failed();
                return Ok(Some(lost));
            }
            Err(Stop::Refused(Refusal::Blocked(_))) => {
                delivery.blocked();
                self.sent = with_output(all, self.sent);
                self.record.blocked(all.completion_tokens.saturating_sub(self.sent.completion_tokens));
                let mut chunks = self.watch.response.outgoing().filtered_chunks();
                if admitted.include_usage {
                    chunks.extend(self.watch.response.outgoing().chunk_with("usage", usage(self.sent)));
                }
                (chunks, Ended::Blocked)
            }
            Err(Stop::Refused(refusal)) => {
                admitted.is_stopped_by_guard.store(true, Relaxed);
                self.record.broken(Cause::GuardUnavailable);
                self.recipient.end_events(Vec::new(), &refusal.to_client().1.to_json()).await?;
                return Ok(None);
            }
            Err(stop) => return Err(stop),
        };
        if let Some(report) = self.keep_alive.during(self.recipient, Box::pin(self.watch.report())).await? {
            last.extend(self.watch.response.outgoing().chunk_with("moderation", report));
        }
        last.extend(DONE);
        self.recipient.write(last.into(), true).await?;
        self.record.delivered(self.sent, ended);
        Ok(None)
    }

    /// Sends all but `[DONE]`.
    async fn until_complete(&mut self, mut ahead: ReadAhead<'_>) -> Result<Result<(), Lost>, Stop> {
        loop {
            let overdue = self.watch.overdue();
            let next = async {
                tokio::select! {
                    biased;
                    arrived = ahead.next() => Some(arrived),
                    () = overdue => None,
                }
            };
            let next = self.keep_alive.during(self.recipient, pin!(next)).await?;
            let is_complete = match next {
                Some(Ok(Arrived { mut events, delivered, is_complete })) => {
                    events.truncate(events.strip_suffix(DONE).map_or(events.len(), <[u8]>::len));
                    self.watch.push(events, delivered).await?;
                    is_complete
                }
                Some(Err(lost)) => return Ok(Err(lost)),
                None => false,
            };
            self.keep_alive
                .during(self.recipient, Box::pin(ahead.during(self.watch.check(is_complete))))
                .await??;
            self.forward().await?;
            if is_complete {
                return Ok(Ok(()));
            }
        }
    }

    async fn forward(&mut self) -> Result<(), Stop> {
        let ((events, delivered), sent_before) = (self.watch.release(), self.recipient.bytes_sent());
        // An empty chunk would end the response.
        if !events.is_empty() {
            self.recipient.write(events.into(), false).await?;
        }
        self.sent = delivered.unwrap_or(self.sent);
        self.record.delivered(self.sent, Ended::ClientGone);
        if self.recipient.bytes_sent() > sent_before {
            self.keep_alive.sent();
        }
        Ok(())
    }
}

/// Checks a whole response. One that is blocked loses all of its text, and only its prompt is billed.
async fn whole(
    mut watch: OutputFilter<'_>,
    tenant: &TenantName,
    WholeResponse { mut json, mut delivered, mut ended }: WholeResponse,
    record: &mut Record<'_>,
) -> Result<WholeResponse, Refusal> {
    watch.push_whole(json).await?;
    match watch.check(true).await {
        Ok(()) => json = watch.response.whole.take().unwrap_or_default(),
        Err(Refusal::Blocked(_)) => {
            record.blocked(delivered.completion_tokens);
            (delivered, ended) = (with_output(delivered, Delivered::default()), Ended::Blocked);
            json = watch.response.outgoing().filtered_whole(usage(delivered)).into();
        }
        Err(refusal) => return Err(refusal),
    }
    if let Some(report) = watch.report().await {
        json = parse::read(tenant, &json, |json| with_report(json, report)).await.unwrap_or(json);
    }
    Ok(WholeResponse { json, delivered, ended })
}

fn with_report(json: &[u8], report: Value) -> Option<Bytes> {
    let mut response: Map<String, Value> = serde_json::from_slice(json).ok()?;
    response.insert("moderation".to_owned(), report);
    Some(Value::Object(response).to_string().into())
}

/// What is known of the prompt by now, with the output that was `sent`.
fn with_output(all: Delivered, sent: Delivered) -> Delivered {
    Delivered { completion_tokens: sent.completion_tokens, witness: sent.witness, ..all }
}

fn usage(billed: Delivered) -> Value {
    json!(Usage::new(billed.prompt_tokens, billed.completion_tokens).with_cached(billed.cached_tokens))
}

const DONE: &[u8] = b"data: [DONE]\n\n";
