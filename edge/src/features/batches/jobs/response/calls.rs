//! Makes the calls of a background response, with an entry before and after each.
//!
//! A call is sent only once its first entry is this runner's. So an edge that finds only that entry knows that the call
//! may have run, and repeats it only if its tool is repeatable.

use super::replay::{OpenCall, SentCall};
use super::{COMMIT_EACH, ENTRY_COST, Response};
use crate::Edge;
use crate::base::decision_log::SentBy;
use crate::base::origin::Origin;
use crate::base::origin::hosted::HostedResponse;
use crate::base::origin::line::Line;
use crate::base::outcome::Ended;
use crate::base::parse;
use crate::base::refusal::Refusal;
use crate::base::refusal::stop::Stop;
use crate::features::batches::draft::{Checkpoint, Mark};
use crate::features::batches::jobs::{Job, Left, tries};
use crate::features::tools::calls::{CallStep, EndedCall, ToolCalls};
use batch::job::Status;
use batch::response::{Events, Part};
use daemon::sabotage;
use std::collections::BTreeSet;
use std::ops::ControlFlow::{self, Break, Continue};
use std::sync::Arc;
use stock::Continuable;
use tokio::time::timeout;
use types::{Principal, UserId};
use usage::{Outcome, Record};

pub(super) struct Tools {
    pub(super) response: Arc<HostedResponse>,
    calls: ToolCalls,
    /// Stands for the job outside of its rounds.
    line: Arc<Line>,
}

impl Tools {
    pub(super) fn new(edge: &Arc<Edge>, Job { item, order, .. }: &Job, user: Option<UserId>) -> Self {
        let line = Arc::new(Line::new(item, order, false));
        let principal = Principal { key: order.key, subject: order.subject.map(|(subject, _)| subject) };
        let sent_by = SentBy { principal: Some(principal), ..SentBy::default() };
        let id = item.id.digits;
        let decision = edge.decisions.begin(id, item.owner.tenant.clone(), sent_by, edge.clock.wall(), None);
        decision.add(line.event());
        let response = HostedResponse::new(id, decision, user, None, None);
        let calls =
            ToolCalls::new(edge, tries::proof(edge, order), Origin::Job(line.clone()), response.clone());
        Self { response, calls, line }
    }
}

/// `Break` says that the response has ended.
impl Response<'_, '_> {
    /// Stores the end of a round, or that it starts over. `None` if its try has done neither.
    pub(super) async fn end_round(
        &mut self,
        line: &Line,
        ended: Option<&Result<Ended, Stop>>,
    ) -> Result<Option<ControlFlow<()>>, Left> {
        match ended {
            Some(Ok(Ended::Complete | Ended::Blocked)) => {
                let rest = line.draft.as_ref().map(|draft| draft.lock().take_rest()).unwrap_or_default();
                let (model, version) = self.tools()?.response.tried_version().unzip();
                let mark =
                    Mark::RoundEnded { rest: String::from_utf8_lossy(&rest).into_owned(), model, version };
                let bill = self.stored.larger_bill(tries::bill(self.edge, line));
                self.commit_mark(mark, bill.as_slice()).await.map(Some)
            }
            // No engine could go on from what is stored.
            Some(Ok(Ended::Broken) | Err(Stop::Refused(Refusal::AttemptsFailed { .. })))
                if self.stored.head.is_some() && self.replay.lock().may_start_over() =>
            {
                self.commit_mark(Mark::StartedOver, &[]).await.map(Some)
            }
            _ => Ok(None),
        }
    }

    /// Gets a result for each call that lacks one, and prepares the next round.
    pub(super) async fn make_calls(&mut self) -> Result<ControlFlow<()>, Left> {
        let open = Vec::from_iter(self.replay.lock().open_calls.values().cloned());
        let chat = self.replay.lock().chat();
        let mut unsent = Vec::new();
        for OpenCall { call, sent } in open {
            let calls = &self.tools()?.calls;
            match sent {
                Some(SentCall { is_repeatable, bill }) if !(is_repeatable && calls.is_repeatable(&call)) => {
                    let result = calls.give_up(&call, "its edge was lost in the call");
                    if self
                        .commit_mark(Mark::Called { call: call.number, result }, &[*bill])
                        .await?
                        .is_break()
                    {
                        return Ok(Break(()));
                    }
                }
                Some(_) | None => unsent.push(call),
            }
        }
        if !unsent.is_empty() {
            self.tools()?.calls.start(unsent, chat);
            if self.until_results().await?.is_break() {
                return Ok(Break(()));
            }
        }
        self.prepare_round().await.map(Continue)
    }

    async fn until_results(&mut self) -> Result<ControlFlow<()>, Left> {
        let (edge, job) = (self.edge, self.journal.job);
        self.journal.jobs.set_waiting(job, false);
        let mut in_flight = BTreeSet::new();
        while !self.replay.lock().open_calls.is_empty() {
            if job.is_cancelled(edge) && job.may_run(edge) {
                self.journal.state.advance(Status::Cancelling, edge.clock.wall());
            }
            if self.journal.state.status == Status::Cancelling {
                return self.cancel_calls(&in_flight).await.map(Break);
            }
            // An edge that stops waits for the calls that it has sent, since no other could learn their results.
            if !job.may_run(edge) && in_flight.is_empty() {
                self.journal.state.runner = None;
                return self.journal.commit(Vec::new()).await.and(Err(Left));
            }
            match timeout(COMMIT_EACH, self.tools()?.calls.next()).await {
                Ok(Some(CallStep::Admitted(call))) if job.may_run(edge) => {
                    let number = call.number();
                    let earlier =
                        self.replay.lock().open_calls.get(&number).and_then(|open| open.sent.clone());
                    let mark = Mark::Calling {
                        call: number,
                        is_repeatable: call.is_repeatable,
                        bill: call.bill_if_lost().into(),
                    };
                    if !sabotage::is_off("call-entries") {
                        let _ = self.commit_mark(mark, earlier.map(|sent| *sent.bill).as_slice()).await?;
                    }
                    if self.journal.state.status != Status::Cancelling {
                        in_flight.insert(number);
                        self.tools()?.calls.send(call);
                    }
                }
                Ok(Some(CallStep::Ended(EndedCall { number, result, bills }))) => {
                    in_flight.remove(&number);
                    if self.commit_mark(Mark::Called { call: number, result }, &bills).await?.is_break() {
                        return Ok(Break(()));
                    }
                }
                Ok(None) if job.may_run(edge) => return Err(Left),
                // Another edge makes the calls that this one has not sent.
                Ok(Some(CallStep::Admitted(_)) | None) | Err(_) => {
                    self.journal.keep_alive(COMMIT_EACH).await?;
                }
            }
        }
        Ok(Continue(()))
    }

    /// Ends the response. As for a client that leaves, the calls in flight are billed.
    async fn cancel_calls(&mut self, in_flight: &BTreeSet<usize>) -> Result<(), Left> {
        let Tools { response, calls, line } = self.tools.take().ok_or(Left)?;
        let at_servers = calls.cancel();
        response.note_client_gone();
        let open = self.replay.lock().open_calls.clone();
        let bill = |number| {
            let prompt_tokens = u64::from(at_servers.contains(number));
            Some(Record {
                prompt_tokens,
                outcome: Outcome::ClientGone,
                ..*open.get(number)?.sent.clone()?.bill
            })
        };
        let bills = Vec::from_iter(in_flight.iter().filter_map(bill));
        self.end(&line, None, bills).await
    }

    async fn prepare_round(&mut self) -> Result<(), Left> {
        let (chat, round, version) = {
            let replay = self.replay.lock();
            (replay.chat(), replay.round(), replay.version.clone())
        };
        self.tools()?.response.go_on(round, version);
        if chat.len() != self.chat.len() {
            let can_start_over = !self.terms.is_streamed;
            let read = move |chat: &[u8]| Continuable::new(chat, can_start_over);
            self.continuable = parse::read(&self.journal.job.item.owner.tenant, &chat, read).await;
            self.chat = chat;
        }
        Ok(())
    }

    /// Writes an entry with the mark and its events. The bill counts if that entry does.
    async fn commit_mark(&mut self, mark: Mark, bills: &[Record]) -> Result<ControlFlow<()>, Left> {
        let (edge, first, replay) = (self.edge, self.journal.state.events, self.replay.clone());
        let bytes =
            self.text_bytes() + if let Mark::RoundEnded { rest, .. } = &mark { rest.len() } else { 0 };
        let apply = move || {
            let mut events = Vec::new();
            let has_ended = replay.lock().apply(&mark, &mut events);
            let stored = (!has_ended).then(|| Checkpoint { mark: Some(mark), ..Checkpoint::default() });
            let part = |checkpoint| (Part { events: Events::new(first, &events), checkpoint }, has_ended);
            serde_json::to_value(stored).map(part)
        };
        let applied = parse::work(&self.journal.job.item.owner.tenant, bytes, apply);
        let (part, has_ended) = applied.await.map_err(|_| Left)?;
        self.stored = Checkpoint::default();
        self.counted.set(self.text_bytes() + ENTRY_COST * part.events.bytes());
        self.journal.state.advance(Status::InProgress, edge.clock.wall());
        if has_ended {
            return self.journal.end_with(part, bills).await.map(Break);
        }
        self.journal.commit_part(part, bills).await?;
        self.deadline = edge.clock.wall() + self.terms.pause_max();
        Ok(Continue(()))
    }

    fn tools(&mut self) -> Result<&mut Tools, Left> {
        self.tools.as_mut().ok_or(Left)
    }
}
