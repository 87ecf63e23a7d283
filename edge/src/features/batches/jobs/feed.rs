//! Starts the lines of a batch, as fast as they find free slots.
//!
//! Only a few lines wait for a slot at any time. So batches take turns, and the queues of an edge stay short. A batch
//! without a [place](batch::places) sends one line at a time.

use super::input::{Input, InputLost};
use super::send::{LineSender, new_id};
use super::{Done, Job, Jobs, LineResult};
use crate::base::memory::CountedBytes;
use batch::job::State;
use batch::lines::{self, Reason};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;
use tokio::sync::{Notify, Semaphore, mpsc};
use tokio::task::JoinSet;
use tokio::time::timeout;

pub(super) struct Feed<'a> {
    jobs: &'a Jobs,
    job: &'a Job,
    pub(super) sender: Arc<LineSender>,
    /// A line holds permits until its result is stored.
    room: Arc<Semaphore>,
    /// It may have room or a place that it has not had before.
    opened: Notify,
    /// It may have several lines in memory.
    has_had_place: AtomicBool,
}

/// Why some lines get no result.
pub(super) enum Unfed {
    InputLost,
    /// The next runner tries them again.
    Panic,
}

impl From<InputLost> for Unfed {
    fn from(_: InputLost) -> Self {
        Self::InputLost
    }
}

impl<'a> Feed<'a> {
    pub(super) fn new(jobs: &'a Jobs, job: &'a Job, sender: Arc<LineSender>) -> Self {
        let room = Arc::new(Semaphore::new(ROOM));
        Self { jobs, job, sender, room, opened: Notify::new(), has_had_place: false.into() }
    }

    /// Gives each line a result that has none in `state`.
    pub(super) async fn send_lines(
        &self,
        state: &State,
        reason: Option<Reason>,
        results: mpsc::UnboundedSender<Done>,
    ) -> Result<(), Unfed> {
        let edge = &self.jobs.edge;
        let mut input = Input::open(edge, self.job).await?;
        let mut running = JoinSet::new();
        let entry = edge.tenants.entry(&self.job.item.owner.tenant);
        self.sender.has_unsent.store(true, Relaxed);
        for line in 0..state.lines {
            let endpoint = (!state.is_done(line)).then(|| self.job.order.endpoint.clone());
            if endpoint.is_some()
                && reason.is_none()
                && timeout(READ_AHEAD_KEPT, self.until_open()).await.is_err()
            {
                input.shrink();
                self.until_open().await;
            }
            let parse = move |text: lines::Line<'_>| endpoint.map(|endpoint| text.parse(&endpoint));
            let Some(request) = input.next(parse).await?.ok_or(InputLost)? else { continue };
            let request = request.map_err(|_| InputLost)?;
            let size =
                if reason.is_some() { 1 } else { request.body.len().div_ceil(ROOM_BYTES).clamp(1, ROOM) };
            let permit = self.room.clone().acquire_many_owned(size as u32).await.map_err(|_| Unfed::Panic)?;
            let mut counted = CountedBytes::none(entry.clone());
            if let Some(why) = reason {
                let text = lines::unrun(&request.custom_id, &new_id().to_string(), why).into();
                let result = LineResult { text, reason, ..LineResult::default() };
                let _ = results.send(Done { line, result, _room: (permit, counted) });
                continue;
            }
            // Its only line must not wait for the memory that the inputs of other batches hold.
            if self.room.available_permits() + size < ROOM {
                self.sender.reserve_memory(&mut counted).await;
            }
            let sender = self.sender.clone();
            let turn = sender.turn().await;
            let results = results.clone();
            let run = async move {
                let result = sender.until_result(request, turn, &mut counted).await;
                let _ = results.send(Done { line, result, _room: (permit, counted) });
            };
            running.spawn_on(run, edge.workers.by_turn(line as usize));
            while let Some(ended) = running.try_join_next() {
                ended.map_err(|_| Unfed::Panic)?;
            }
        }
        drop(input);
        self.sender.has_unsent.store(false, Relaxed);
        while running.join_next().await.transpose().map_err(|_| Unfed::Panic)?.is_some() {}
        Ok(())
    }

    /// Asks for a place or gives it up, every second. Returns what the batch waits for.
    pub(super) fn schedule(&self) -> Option<String> {
        let is_waiting = self.sender.is_waiting();
        self.jobs.set_waiting(self.job, is_waiting);
        let now = self.jobs.edge.clock.uptime();
        let mut places = self.jobs.places.lock();
        if is_waiting {
            places.leave(&self.job.item, now);
        } else {
            places.want(&self.job.item, now);
        }
        let usual = match (is_waiting, places.has(&self.job.item)) {
            (true, _) => Some("a free slot at a server"),
            (false, false) => Some("a place at its edge; until then it sends one line at a time"),
            (false, true) => None,
        };
        self.sender.waits_for().or(usual.map(str::to_owned))
    }

    /// Its results have been stored.
    pub(super) fn note_commit(&self) {
        self.opened.notify_one();
    }

    /// Whether it waits with many lines in memory. It should begin again then, with one.
    pub(super) fn holds_too_much(&self) -> bool {
        self.sender.is_waiting()
            && self.has_had_place.load(Relaxed)
            && ROOM - self.room.available_permits() > WAITING_ROOM
    }

    async fn until_open(&self) {
        drop(self.sender.turn().await);
        while self.room.available_permits() < ROOM {
            if self.jobs.places.lock().has(&self.job.item) && !self.sender.is_paused() {
                self.has_had_place.store(true, Relaxed);
                return;
            }
            self.opened.notified().await;
        }
    }
}

/// The lines of a job that run or are not yet stored. A long one counts once for each [`ROOM_BYTES`].
const ROOM: usize = 1024;
const ROOM_BYTES: usize = 16 << 10;
/// What a batch may keep of that while it waits.
const WAITING_ROOM: usize = 64;
const READ_AHEAD_KEPT: Duration = Duration::from_secs(3);
