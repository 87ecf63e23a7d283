//! Runs a background response: sends its chat, and stores the events that come back, with a checkpoint.
//!
//! Each try begins at the last checkpoint, so a lost engine is handled like a lost edge. The job translates the chat itself,
//! and only what it stores. So another one arrives at the same events, with the same numbers.

use super::journal::{Journal, retry_until_available};
use super::tries::{self, TOO_LARGE};
use super::{Job, Left};
use crate::Edge;
use crate::answer::Sender;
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
use batch::job::{Loss, Status};
use batch::names::{DATA, INPUT};
use batch::response::{Events, Input, Part, Terms};
use bytes::Bytes;
use futures_util::TryStreamExt;
use openai::ErrorObject;
use openai::error::code;
use openai::sse::write_event;
use openai::translate::Translation;
use parking_lot::Mutex;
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
    /// It has read all that is `stored`.
    translation: Arc<Mutex<Translation>>,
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
        let again = match &ended {
            Some(Err(Stop::Refused(refusal))) => tries::pause_after(refusal, &mut failures, is_outage, true),
            Some(Ok(Ended::Broken))
                if line.draft.as_ref().is_some_and(|draft| draft.lock().may_try_again()) =>
            {
                failures += 1;
                tries::pause_after_failures(failures)
            }
            _ => None,
        };
        match again.filter(|_| retention::clocks(edge).earlier < response.deadline) {
            Some(again) => pause = again,
            None => return response.end(&line, ended).await,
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
            let mut stored = Checkpoint::default();
            let is_whole = parts
                .into_iter()
                .all(|part| serde_json::from_value(part).map(|it| stored.append(it)).is_ok());
            let translated = input.filter(|_| is_whole).and_then(|input| {
                let mut translated = input.parse(&id).ok()?.request.translated;
                translated.translation.events(&stored.chat());
                Some((Continuable::new(translated.chat.as_ref(), can_start_over), translated))
            });
            (translated, stored)
        };
        let (translated, stored) = journal.beside(parse::in_turn(&item.owner.tenant, bytes, parse)).await?;
        let Some((continuable, translated)) = translated else {
            tracing::error!(job = %item.id, is_lost, "cannot read a background response from its store");
            // Otherwise a newer edge may be able to read it.
            if !is_lost && journal.state.status != Status::Cancelling && edge.clock.wall() < order.expires() {
                return Err(Left);
            }
            let part = terms.last_without_input(&journal.state, LOST);
            return journal.end_with(part, stored.bill).await.map(|()| None);
        };
        journal.state.events = journal.state.events.max(terms.opening.next());
        let deadline =
            if stored.head.is_some() { edge.clock.wall() + terms.pause_max() } else { order.expires() };
        Ok(Some(Self {
            edge,
            journal,
            terms,
            continuable,
            chat: translated.chat.into(),
            user: translated.user.map(|user| UserId::from_name(&item.owner.tenant, &user)),
            translation: Arc::new(Mutex::new(translated.translation)),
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
            async move {
                sleep(pause).await;
                let sender = Sender { user, ..tries::sender(&edge, &line, Kind::Background)? };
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
            let translation = self.translation.clone();
            let bytes = chat.len() * ENTRY_COST;
            self.counted.set(self.text_bytes() + bytes);
            let to_part = move || {
                let events = Events::new(first, &translation.lock().events(&chat));
                serde_json::to_value(&checkpoint)
                    .map(|value| (Part { events, checkpoint: value }, checkpoint))
            };
            let (part, checkpoint) =
                parse::work(&job.item.owner.tenant, bytes, to_part).await.map_err(|_| Left)?;
            self.journal.state.advance(Status::InProgress, edge.clock.wall());
            self.journal.commit_part(part, None).await?;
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

    /// Writes the last entry, which has the one bill.
    async fn end(self, line: &Line, ended: Option<Result<Ended, Stop>>) -> Result<(), Left> {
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
        let bill = tries::bill(self.edge, line);
        let text_bytes = self.text_bytes();
        let Self { journal, terms, translation, stored, mut counted, .. } = self;
        let Job { store, item, .. } = journal.job;
        let first = journal.state.events;
        // The last events repeat the whole response.
        let bytes = terms.bytes + stored.chat_bytes() + chat.len();
        let translate = move || {
            let mut translation = translation.lock();
            let mut events = translation.events(&chat);
            events.extend(translation.cancel());
            Events::new(first, &events)
        };
        let events = journal.beside(parse::work(&item.owner.tenant, bytes, translate)).await?;
        counted.set(text_bytes + 2 * events.bytes());
        journal
            .end_with(Part { events, checkpoint: serde_json::Value::Null }, stored.larger_bill(bill))
            .await?;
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
