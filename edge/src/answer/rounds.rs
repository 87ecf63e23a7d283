//! Goes on with a response whose model can call hosted tools, after its first round.
//!
//! The first round is the client's own request. Each later one is a request too, with the same recipient.

use crate::Edge;
use crate::base::entrance::Entrance;
use crate::base::origin::hosted::HostedResponse;
use crate::base::refusal::stop::Stop;
use crate::features::tools::calls::{self, CallStep, EndedCall, ToolCalls};
use crate::steps::authorize::{Authorized, Credential};
use crate::steps::recipient::Recipient;
use crate::steps::record::Record;
use crate::steps::relay::keep_alive::KeepAlive;
use crate::steps::request::body_bytes::BodyBytes;
use crate::steps::request::{Kind, Request};
use bytes::Bytes;
use openai::hosted::CallResult;
use std::pin::pin;
use std::sync::Arc;
use tokio::time::{Instant, sleep};
use tools::rounds::Next;

struct Response<'a, 'r> {
    edge: &'a Arc<Edge>,
    /// As it was for the first round. Each later step is authorized again.
    caller: &'a Authorized,
    hosted: Arc<HostedResponse>,
    recipient: &'a mut Recipient<'r>,
    calls: ToolCalls,
    keep_alive: KeepAlive,
}

/// `record` is that of the first round, which has ended without an error.
pub(super) async fn after_first(
    edge: &Arc<Edge>,
    caller: &Authorized,
    recipient: &mut Recipient<'_>,
    record: &mut Record<'_>,
) -> Result<(), Stop> {
    let Some(hosted) = record.hosted.clone() else { return Ok(()) };
    finish(record, recipient);
    let is_streamed = recipient.rounds.as_ref().is_some_and(|rounds| rounds.is_streamed());
    let keep_alive = if is_streamed && recipient.client().is_some() {
        KeepAlive::for_stream(edge, record.request_id())
    } else {
        KeepAlive::for_whole()
    };
    let calls = ToolCalls::new(edge, caller.proof(), caller.origin.clone(), hosted.clone());
    let mut response = Response { edge, caller, hosted, recipient, calls, keep_alive };
    let outcome = response.until_end(record.request_id()).await;
    if let Err(Stop::ClientGone) = outcome {
        response.hosted.note_client_gone();
    }
    outcome
}

impl Response<'_, '_> {
    async fn until_end(&mut self, request_id: &str) -> Result<(), Stop> {
        let mut answer = None;
        loop {
            match self.recipient.advance_rounds(answer.take(), request_id).await? {
                Next::Round => self.round().await?,
                Next::Calls(calls) => {
                    self.calls.start(calls, self.chat());
                    answer = Some(self.next_result().await?);
                }
                Next::Wait => answer = Some(self.next_result().await?),
                Next::End => return Ok(()),
            }
        }
    }

    async fn next_result(&mut self) -> Result<(usize, CallResult), Stop> {
        loop {
            let step = self.keep_alive.during(self.recipient, pin!(self.calls.next())).await?;
            match step.ok_or(Stop::ClientGone)? {
                CallStep::Admitted(call) => {
                    self.recipient.has_effects |= !call.is_repeatable;
                    self.calls.send(call);
                }
                CallStep::Ended(EndedCall { number, result, bills }) => {
                    if let Some(line) = self.caller.origin.line() {
                        line.earlier_usage.lock().extend(bills);
                    }
                    return Ok((number, result));
                }
            }
        }
    }

    /// Waits a while where a client would retry, since that would repeat the calls.
    async fn round(&mut self) -> Result<(), Stop> {
        let number = self.recipient.rounds.as_ref().map_or(1, |rounds| rounds.number());
        if number > 1 {
            self.hosted.go_on(number, self.hosted.tried_version());
        }
        let began = Instant::now();
        loop {
            let outcome = self.try_round().await;
            let Err(Stop::Refused(refusal)) = &outcome else { return outcome };
            match calls::pause_after(refusal, began) {
                Some(pause) if self.recipient.restart_round() => {
                    self.keep_alive.during(self.recipient, pin!(sleep(pause))).await?;
                }
                Some(_) | None => return outcome,
            }
        }
    }

    async fn try_round(&mut self) -> Result<(), Stop> {
        let (edge, origin) = (self.edge, self.caller.origin.clone());
        if let Some(line) = origin.line() {
            line.set_usage_aside(&edge.usage_recorder.log);
        }
        let mut record = Record::begin(edge, Entrance::Round, origin.address());
        record.operation = Kind::Translated.operation();
        record.hosted = Some(self.hosted.clone());
        let outcome = async {
            let caller =
                edge.authorize(Credential::Proven(self.caller.proof()), origin, None, &mut record).await?;
            let chat = self.chat();
            let held = BodyBytes::whole(caller.entry.clone(), chat.len())?;
            let HostedResponse { session, user, .. } = *self.hosted;
            let mut request = Request { session, user, ..Request::new(Kind::Translated, chat, held) };
            edge.steps(&caller, &mut request, self.recipient, &mut record).await
        }
        .await;
        if let Err(stop) = &outcome {
            record.stopped(stop);
        }
        finish(&mut record, self.recipient);
        outcome
    }

    fn chat(&self) -> Bytes {
        self.recipient.rounds.as_ref().map(|rounds| rounds.chat().clone()).unwrap_or_default()
    }
}

fn finish(record: &mut Record<'_>, recipient: &Recipient<'_>) {
    if recipient.has_lost_round() {
        record.discard_round();
    }
    record.finish();
}
