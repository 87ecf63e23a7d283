//! Runs a background response: sends its chat, and stores the events that come back, with a checkpoint.
//!
//! Each try begins at the last checkpoint, so a lost engine is handled like a lost edge. The job translates the chat itself,
//! and only what it stores. So another one arrives at the same events, with the same numbers.
//!
//! With hosted tools, it does that for each round, and makes the [`calls`] between them.

mod calls;
mod replay;

use super::journal::{Journal, retry_until_available};
use super::tries::{self, TOO_LARGE};
use super::{Job, Left};
use crate::Edge;
use crate::base::entrance::Entrance;
use crate::base::memory::CountedBytes;
use crate::base::origin::line::Line;
use crate::base::outcome::Ended;
use crate::base::parse;
use crate::base::refusal::stop::Stop;
use crate::base::refusal::{self, cut_off};
use crate::features::batches::draft::Checkpoint;
use crate::features::batches::retention;
use crate::features::batches::stores::items::unless_damaged;
use crate::steps::recipient::Destination;
use crate::steps::request::Kind;
use crate::steps::sender::Sender;
use batch::job::{Loss, Status};
use batch::names::{DATA, INPUT};
use batch::response::{Events, Input, Part, Terms};
use bytes::Bytes;
use futures_util::TryStreamExt;
use openai::ErrorObject;
use openai::error::code;
use openai::sse::write_event;
use parking_lot::Mutex;
use replay::Replay;
use std::ops::ControlFlow;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use stock::Continuable;
use tokio::time::{sleep, timeout};
use tokio_util::task::AbortOnDropHandle;
use types::{UnixMs, UserId};

struct Response<'a, 'j> {
    edge: &'a Arc<Edge>,
    journal: &'a mut Journal<'j>,
    terms: &'a Terms,
    chat: Bytes,
    user: Option<UserId>,
    continuable: Continuable,
    /// It has read all that is stored.
    replay: Arc<Mutex<Replay>>,
    /// Set if its model can call hosted tools.
    tools: Option<calls::Tools>,
    /// Of the current round.
    stored: Checkpoint,
    counted: CountedBytes,
    /// After this, it waits for no further engine.
    deadline: UnixMs,
}

pub(super) async fn run(edge: &Arc<Edge>, journal: &mut Journal<'_>, terms: &Terms) -> Result<(), Left> {
    let job = journal.job;
    let Some(mut response) = Response::restore(edge, journal, terms).await? else { return Ok(()) };
    let (mut pause, mut failures, mut is_outage) = (Duration::ZERO, 0, false);
    loop {
        if response.tools.is_some() && response.make_calls().await?.is_break() {
            return Ok(());
        }
        // With a completion window it takes only idle slots, but it wakes a model from zero.
        let is_demand = terms.window.is_none() || is_outage;
        let line = Arc::new(Line::for_response(
            &job.item,
            &job.order,
            &response.stored,
            response.continuable,
            is_demand,
        ));
        let ended = response.send(&line, pause).await?;
        is_outage = tries::is_outage(edge, tries::bill(edge, &line).as_ref());
        if response.tools.is_some() {
            match response.end_round(&line, ended.as_ref()).await? {
                Some(ControlFlow::Break(())) => return Ok(()),
                Some(ControlFlow::Continue(())) => {
                    pause = Duration::ZERO;
                    failures = 0;
                    continue;
                }
                None => {}
            }
        }
        // A round of which nothing is stored can simply be asked again.
        let is_unstored = response.tools.is_some() && response.stored.head.is_none();
        let again = match &ended {
            Some(Err(Stop::Refused(refusal))) => tries::pause_after(refusal, &mut failures, is_outage, true),
            Some(Ok(Ended::Broken))
                if is_unstored || line.draft.as_ref().is_some_and(|draft| draft.lock().may_try_again()) =>
            {
                failures += 1;
                tries::pause_after_failures(failures)
            }
            _ => None,
        };
        match again.filter(|_| retention::clocks(edge).earlier < response.deadline) {
            Some(again) => pause = again,
            None => return response.end(&line, ended, Vec::new()).await,
        }
    }
}

impl<'a, 'j> Response<'a, 'j> {
    /// Ends the response and returns `None` if its store has lost what it needs.
    async fn restore(
        edge: &'a Arc<Edge>,
        journal: &'a mut Journal<'j>,
        terms: &'a Terms,
    ) -> Result<Option<Self>, Left> {
        let (Job { store, item, order, .. }, latest) = (journal.job, journal.state.clone());
        let read = || async {
            let mut parts = Vec::new();
            let read_parts = async {
                let mut entries = pin!(store.entries_from(item, terms.opening.next(), &latest).await?);
                while let Some(entry) = entries.try_next().await? {
                    parts.extend(entry.part.map(|part| Arc::unwrap_or_clone(part).checkpoint));
                }
                Ok(())
            };
            // Its client may have read events that are lost, so no others may take their place.
            if unless_damaged(read_parts.await)?.is_none() || latest.has_lost(Loss::Progress) {
                return Ok((None, parts));
            }
            let input = unless_damaged(store.read::<Input>(item, &item.name(INPUT)).await)?;
            Ok((input.flatten(), parts))
        };
        let ((input, parts), id) = (journal.beside(retry_until_available(read)).await?, item.id.clone());
        let is_lost = input.is_none();
        let bytes = input.as_ref().map_or(0, Input::bytes);
        let can_start_over = !terms.is_streamed;
        let parse = move || {
            let (replay, stored) = Replay::restore(input, &id, parts);
            (replay.map(|replay| (Continuable::new(&replay.chat(), can_start_over), replay)), stored)
        };
        let (restored, stored) = journal.beside(parse::in_turn(&item.owner.tenant, bytes, parse)).await?;
        let Some((continuable, replay)) = restored else {
            tracing::error!(job = %item.id, is_lost, "cannot read a background response from its store");
            // Otherwise a newer edge may be able to read it.
            if !is_lost && journal.state.status != Status::Cancelling && edge.clock.wall() < order.expires() {
                return Err(Left);
            }
            let part = terms.last_without_input(&journal.state, LOST);
            return journal.end_with(part, stored.bill.as_slice()).await.map(|()| None);
        };
        journal.state.events = journal.state.events.max(terms.opening.next());
        let has_begun = stored.head.is_some() || replay.round() > 1;
        let deadline = if has_begun { edge.clock.wall() + terms.pause_max() } else { order.expires() };
        let user = replay.user.as_ref().map(|user| UserId::from_name(&item.owner.tenant, user));
        Ok(Some(Self {
            edge,
            tools: replay.has_rounds().then(|| calls::Tools::new(edge, journal.job, user)),
            journal,
            terms,
            continuable,
            chat: replay.chat(),
            user,
            replay: Arc::new(Mutex::new(replay)),
            stored,
            counted: CountedBytes::none(edge.tenants.entry(&item.owner.tenant)),
            deadline,
        }))
    }

    /// Makes one try, after a pause. Returns `None` if the response is cancelled.
    async fn send(&mut self, line: &Arc<Line>, pause: Duration) -> Result<Option<Result<Ended, Stop>>, Left> {
        let (edge, job) = (self.edge, self.journal.job);
        let request = {
            let edge = edge.clone();
            let chat = self.chat.clone();
            let line = line.clone();
            let user = self.user;
            let hosted = self.tools.as_ref().map(|tools| tools.response.clone());
            async move {
                sleep(pause).await;
                let sender = Sender { user, hosted, ..tries::sender(&edge, &line, Kind::Translated)? };
                let draft = Destination::Draft(line.draft.as_ref().ok_or(Stop::ClientGone)?);
                edge.answer_without_client(Entrance::BackgroundJob, sender, chat, draft).await
            }
        };
        // In a task of its own, so that a slow store does not hold up its stream.
        let mut request = AbortOnDropHandle::new(tokio::spawn(request));
        loop {
            if job.is_cancelled(edge) && job.may_run(edge) {
                self.journal.state.advance(Status::Cancelling, edge.clock.wall());
            }
            if self.journal.state.status == Status::Cancelling {
                request.abort();
                // Its usage is known once it has been dropped.
                return Ok(request.await.ok());
            }
            if let Ok(ended) = timeout(COMMIT_EACH, &mut request).await {
                let panicked = |_| Err(Stop::Engine { status: 500, body: cut_off().to_json().into() });
                return Ok(Some(ended.unwrap_or_else(panicked)));
            }
            self.commit(line).await?;
        }
    }

    async fn commit(&mut self, line: &Line) -> Result<(), Left> {
        let (edge, job) = (self.edge, self.journal.job);
        let (taken, is_resumable) =
            line.draft.as_ref().map(|it| it.lock()).map(|mut it| (it.take(), it.is_resumable)).ok_or(Left)?;
        let is_leaving = is_resumable && !job.may_run(edge);
        self.journal.jobs.set_waiting(job, !line.has_slot());
        self.journal.state.runner.take_if(|_| is_leaving);
        if let Some((chat, checkpoint)) = taken {
            let checkpoint = Checkpoint { bill: tries::bill(edge, line), ..checkpoint };
            let first = self.journal.state.events;
            let replay = self.replay.clone();
            let bytes = chat.len() * ENTRY_COST;
            self.counted.set(self.text_bytes() + bytes);
            let to_part = move || {
                let events = Events::new(first, &replay.lock().translation.events(&chat));
                serde_json::to_value(&checkpoint)
                    .map(|value| (Part { events, checkpoint: value }, checkpoint))
            };
            let (part, checkpoint) =
                parse::work(&job.item.owner.tenant, bytes, to_part).await.map_err(|_| Left)?;
            self.journal.state.advance(Status::InProgress, edge.clock.wall());
            self.journal.commit_part(part, &[]).await?;
            self.stored.append(checkpoint);
            self.counted.set(self.text_bytes());
            self.deadline = edge.clock.wall() + self.terms.pause_max();
        } else if is_leaving || line.has_slot() && self.journal.state.status < Status::InProgress {
            // A server may send nothing before its whole response.
            if line.has_slot() {
                self.journal.state.advance(Status::InProgress, edge.clock.wall());
            }
            self.journal.commit(Vec::new()).await?;
        } else {
            self.journal.keep_alive(COMMIT_EACH).await?;
        }
        if is_leaving { Err(Left) } else { Ok(()) }
    }

    /// What it holds between entries: its input and the stored events, and each again in the translation.
    fn text_bytes(&self) -> usize {
        2 * (self.chat.len() + self.stored.chat_bytes())
    }

    /// Writes the last entry, which has the bill of its last round besides `bills`.
    async fn end(
        &mut self,
        line: &Line,
        ended: Option<Result<Ended, Stop>>,
        mut bills: Vec<usage::Record>,
    ) -> Result<(), Left> {
        let mut chat = line.draft.as_ref().map(|draft| draft.lock().take_rest()).unwrap_or_default();
        let error = match ended {
            Some(Err(Stop::Refused(refusal))) => Some(refusal.to_client().1.to_json()),
            Some(Err(Stop::Engine { body, .. })) => Some(refusal::in_band(&body)),
            Some(Err(Stop::ClientGone)) => {
                Some(ErrorObject::new(TOO_LARGE.1, "server_error", code::STREAM_INTERRUPTED).to_json())
            }
            Some(Ok(_)) | None => None,
        };
        error.iter().for_each(|error| write_event(&mut chat, None, error.as_bytes()));
        bills.extend(self.stored.larger_bill(tries::bill(self.edge, line)));
        let text_bytes = self.text_bytes();
        let Self { journal, terms, replay, stored, counted, .. } = self;
        let Job { store, item, .. } = journal.job;
        let first = journal.state.events;
        // The last events repeat the whole response.
        let bytes = terms.bytes + stored.chat_bytes() + chat.len();
        let replay = replay.clone();
        let translate = move || Events::new(first, &replay.lock().end_with(&chat));
        let events = journal.beside(parse::work(&item.owner.tenant, bytes, translate)).await?;
        counted.set(text_bytes + 2 * events.bytes());
        journal.end_with(Part { events, checkpoint: serde_json::Value::Null }, &bills).await?;
        // Nothing can continue it, and a guard may have blocked its prompt.
        if error.is_some() {
            let _ = store.delete(&item.name(DATA)).await;
        }
        Ok(())
    }
}

const LOST: (&str, &str) = ("server_error", "its input or its events can no longer be read from the store");
/// An entry has its events as chunks and translated, and each of those is written as JSON.
const ENTRY_COST: usize = 4;
const COMMIT_EACH: Duration = Duration::from_millis(250);
