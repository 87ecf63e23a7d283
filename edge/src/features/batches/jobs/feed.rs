//! Sends the lines of a job as requests of its tenant, as fast as they find free slots.
//!
//! Only a few lines wait for a slot at any time. So batches take turns, and the queues of an edge stay short.

use super::input::Input;
use super::tries::{self, TOO_LARGE, pause_after};
use super::{Done, Job, Left};
use crate::Edge;
use crate::answer::Sender;
use crate::base::entrance::Entrance;
use crate::base::memory::CountedBytes;
use crate::base::origin::line::Line;
use crate::base::parse;
use crate::base::random;
use crate::base::refusal::Refusal;
use crate::base::refusal::stop::Stop;
use crate::steps::recipient::{COLLECTED_BYTES_MAX, Collected, Destination};
use crate::steps::request::receive::{self, Target};
use batch::job::{Order, State};
use batch::lines::{self, Request};
use batch::names::Item;
use bytes::Bytes;
use parking_lot::Mutex;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};
use std::time::Duration;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tokio::task::JoinSet;
use tokio::time::Instant;
use types::RequestId;

pub(super) struct Feed {
    edge: Arc<Edge>,
    item: Arc<Item>,
    order: Arc<Order>,
    /// The size that the next result is expected to have. It follows a rise at once, and a fall slowly.
    result_bytes: AtomicUsize,
    /// A permit lets a line wait for a slot.
    turns: Arc<Semaphore>,
    /// While no results come, one line is demand, so that the planner wakes a replica. All are once it `needs_replicas`.
    demand: Semaphore,
    result_at: Mutex<Option<Instant>>,
    pub(super) needs_replicas: AtomicBool,
    pub(super) waits_for: Mutex<Option<String>>,
}

/// Why lines get a result without having run: a code and its message.
pub(super) type Reason = (&'static str, &'static str);

impl Feed {
    pub(super) fn new(edge: &Arc<Edge>, job: &Job) -> Arc<Self> {
        let (turns, demand) = (Arc::new(Semaphore::new(WAITING_MAX)), Semaphore::new(1));
        Arc::new(Self {
            edge: edge.clone(),
            item: job.item.clone(),
            order: job.order.clone(),
            result_bytes: AtomicUsize::new(0),
            turns,
            demand,
            result_at: Mutex::default(),
            needs_replicas: false.into(),
            waits_for: Mutex::default(),
        })
    }

    /// Gives each line a result that has none in `state`.
    pub(super) async fn send_lines(
        self: &Arc<Self>,
        job: &Job,
        state: &State,
        reason: Option<Reason>,
        results: mpsc::UnboundedSender<Done>,
    ) -> Result<(), Left> {
        let (mut input, mut running, room) =
            (Input::open(job).await?, JoinSet::new(), Arc::new(Semaphore::new(ROOM)));
        let entry = self.edge.tenants.entry(&job.item.owner.tenant);
        for line in 0..state.lines {
            let endpoint = (!state.is_done(line)).then(|| self.order.endpoint.clone());
            let parse = move |text: lines::Line<'_>| endpoint.map(|endpoint| text.parse(&endpoint));
            let Some(request) = input.next(parse).await?.ok_or(Left)? else { continue };
            let request = request.map_err(|_| Left)?;
            let size =
                if reason.is_some() { 1 } else { request.body.len().div_ceil(ROOM_BYTES).clamp(1, ROOM) };
            let permit = room.clone().acquire_many_owned(size as u32).await.map_err(|_| Left)?;
            let mut counted = CountedBytes::none(entry.clone());
            if let Some(reason) = reason {
                let text = lines::unrun(&request.custom_id, &new_id().to_string(), reason).into();
                let _ = results.send(Done {
                    line,
                    is_success: false,
                    text,
                    record: None,
                    _room: (permit, counted),
                });
                continue;
            }
            self.reserve_memory(&mut counted).await;
            let (feed, turn, results) = (self.clone(), self.turn().await, results.clone());
            let run = async move {
                let (is_success, text, record) = feed.run(request, turn, &mut counted).await;
                counted.set(text.len());
                let expected = feed.result_bytes.load(Relaxed);
                feed.result_bytes.store(text.len().max(expected - expected / 4), Relaxed);
                let _ = results.send(Done {
                    line,
                    is_success,
                    text: text.into(),
                    record,
                    _room: (permit, counted),
                });
            };
            running.spawn_on(run, self.edge.workers.by_turn(line as usize));
            while let Some(ended) = running.try_join_next() {
                ended.map_err(|_| Left)?;
            }
        }
        // After a panic, the line has no result, and the next runner tries it again.
        while running.join_next().await.transpose().map_err(|_| Left)?.is_some() {}
        Ok(())
    }

    /// Waits until the tenant can spare what a response and its result are expected to take. A line must not have a turn
    /// meanwhile, since those that wait for one hold memory.
    async fn reserve_memory(&self, counted: &mut CountedBytes) {
        counted.set(0);
        while !counted.grow_if_spare((2 * self.result_bytes.load(Relaxed)).min(COLLECTED_BYTES_MAX)) {
            *self.waits_for.lock() = Some(Refusal::TooManyBytes.to_string());
            tokio::time::sleep(MEMORY_CHECKED_EACH).await;
        }
    }

    async fn turn(&self) -> OwnedSemaphorePermit {
        self.turns.clone().acquire_owned().await.expect("it is never closed")
    }

    /// Sends a line until it has a result. Only that try is billed.
    async fn run(
        &self,
        Request { custom_id, body, .. }: Request,
        mut turn: OwnedSemaphorePermit,
        counted: &mut CountedBytes,
    ) -> (bool, Vec<u8>, Option<usage::Record>) {
        let (edge, body, mut failures) = (&self.edge, Bytes::from(body), 0);
        loop {
            let is_stalled = self.result_at.lock().is_none_or(|at| at.elapsed() > STALLED_AFTER);
            let demand = self.demand.try_acquire().ok().filter(|_| is_stalled);
            let is_demand = demand.is_some() || self.needs_replicas.load(Relaxed);
            let line = Arc::new(Line::for_batch(&self.item, &self.order, turn, counted.bytes(), is_demand));
            let mut response = Collected::default();
            let ended = match self.sender(&line) {
                Ok(sender) => {
                    edge.answer_without_client(
                        Entrance::BatchLine,
                        sender,
                        body.clone(),
                        Destination::Memory(&mut response),
                    )
                    .await
                }
                Err(refusal) => Err(refusal.into()),
            };
            let record = tries::bill(edge, &line);
            let id = line.id.get().copied().unwrap_or_else(new_id).to_string();
            let lacks_memory = matches!(ended, Err(Stop::Refused(Refusal::TooManyBytes)));
            let pause = match ended {
                Err(Stop::Refused(refusal)) => {
                    let is_outage = tries::is_outage(edge, record.as_ref());
                    pause_after(&refusal, &mut failures, is_outage).map(|pause| (pause, refusal.to_string()))
                }
                Err(Stop::ClientGone) => return (false, lines::unrun(&custom_id, &id, TOO_LARGE), record),
                Ok(_) | Err(Stop::Engine { .. }) => None,
            };
            let Some((pause, why)) = pause else {
                (*self.waits_for.lock(), *self.result_at.lock()) = (None, Some(Instant::now()));
                let version =
                    record.as_ref().and_then(|it| Some(edge.routing_table().ok()?.label(it.version)));
                let Collected { status, body } = response;
                let bytes = body.len();
                counted.set(2 * bytes);
                let write = move || lines::response(&custom_id, &id, status, version.as_deref(), &body);
                return (status < 400, parse::work(&self.item.owner.tenant, bytes, write).await, record);
            };
            *self.waits_for.lock() = Some(why);
            drop(response);
            let mut unused = line.stop_waiting();
            if lacks_memory {
                // Twice the reservation lets half as many lines run, so that they do not fail again and again.
                self.result_bytes.fetch_max(counted.bytes().max(LARGE_RESULT_BYTES), Relaxed);
                unused = None;
                self.reserve_memory(counted).await;
            }
            turn = match unused {
                Some(turn) => turn,
                None => self.turn().await,
            };
            tokio::time::sleep(pause).await;
        }
    }

    fn sender(&self, line: &Arc<Line>) -> Result<Sender<'static>, Refusal> {
        let Ok(Target::Post(kind)) = receive::target("POST", &self.order.endpoint) else {
            return Err(Refusal::NotReady { missing: "upgrade" });
        };
        tries::sender(&self.edge, line, kind)
    }
}

fn new_id() -> RequestId {
    RequestId::from_random(random::bytes())
}

/// Enough to fill free slots across an ocean.
const WAITING_MAX: usize = 16;
/// The lines of a job that run or are not yet stored. A long one counts once for each [`ROOM_BYTES`].
const ROOM: usize = 1024;
const ROOM_BYTES: usize = 16 << 10;
/// Results below this size cannot fill the memory of a tenant.
const LARGE_RESULT_BYTES: usize = 128 << 10;
const MEMORY_CHECKED_EACH: Duration = Duration::from_millis(50);
const STALLED_AFTER: Duration = Duration::from_secs(30);
