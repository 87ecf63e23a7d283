//! Sends the lines of one batch as requests of its tenant, each until it has a result that is its own.
//!
//! A line waits while its error belongs to the moment: [`tries`] knows the edge's own, and [`batch::alike`] finds out
//! about those of servers.

use super::tries::{self, TOO_LARGE, pause_after, pause_after_failures};
use super::{Job, LineResult, TenantTurns};
use crate::Edge;
use crate::base::entrance::Entrance;
use crate::base::memory::{CountedBytes, SMALL_BYTES};
use crate::base::origin::line::{BatchTry, Line};
use crate::base::parse;
use crate::base::random;
use crate::base::refusal::Refusal;
use crate::base::refusal::stop::Stop;
use crate::steps::recipient::{COLLECTED_BYTES_MAX, Collected, Destination};
use crate::steps::request::receive::{self, Target};
use batch::alike::{Evidence, Others, Step, Verdict};
use batch::job::Order;
use batch::lines::{self, Request};
use batch::names::Item;
use bytes::Bytes;
use openai::ErrorObject;
use openai::error::code;
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::sync::{OwnedSemaphorePermit, RwLock, Semaphore, watch};
use tokio::time::sleep;
use types::RequestId;

/// Its times are those of the edge's uptime.
pub(super) struct LineSender {
    edge: Arc<Edge>,
    item: Arc<Item>,
    order: Arc<Order>,
    tenant_turns: Arc<TenantTurns>,
    has_known_models: bool,
    /// The size that the next result is expected to have. It follows a rise at once, and a fall slowly.
    result_bytes: AtomicUsize,
    /// A permit lets a line wait for a slot.
    turns: Arc<Semaphore>,
    /// While no results come, one line is demand, so that the planner wakes a replica. All are once it `needs_replicas`.
    demand: Semaphore,
    /// When the last line got its result.
    result_at: watch::Sender<Option<Duration>>,
    /// When a line was last seen at a server.
    served_at: Mutex<Duration>,
    tries: Mutex<Vec<Weak<Line>>>,
    /// While no results come, lines take turns with this to try again.
    retry: tokio::sync::Mutex<()>,
    /// A line that was at a crash has it for itself.
    engines: RwLock<()>,
    /// For each model, the shortest line that has succeeded.
    controls: Mutex<BTreeMap<String, (Bytes, Evidence)>>,
    /// The adapters that have not loaded in all tries of a line. Later lines get one try, until one of them succeeds.
    unusable: Mutex<BTreeSet<String>>,
    waits_for: Mutex<Option<String>>,
    pub(super) needs_replicas: AtomicBool,
    pub(super) has_unsent: AtomicBool,
}

/// One request for a line, after its end.
struct Try {
    id: Option<RequestId>,
    sent: Duration,
    /// Its turn, if it has never had a slot.
    unused_turn: Option<OwnedSemaphorePermit>,
    crashes: usize,
    stop: Option<Stop>,
    response: Collected,
    record: Option<usage::Record>,
    earlier_records: Vec<usage::Record>,
}

/// What a line has been through.
#[derive(Default)]
struct History {
    failures: u32,
    crashes: usize,
    was_rejected: bool,
}

impl LineSender {
    pub(super) fn new(
        edge: &Arc<Edge>,
        job: &Job,
        tenant_turns: Arc<TenantTurns>,
        has_known_models: bool,
    ) -> Arc<Self> {
        Arc::new(Self {
            edge: edge.clone(),
            item: job.item.clone(),
            order: job.order.clone(),
            tenant_turns,
            has_known_models,
            result_bytes: AtomicUsize::new(0),
            turns: Arc::new(Semaphore::new(WAITING_MAX)),
            demand: Semaphore::new(1),
            result_at: watch::Sender::new(None),
            served_at: Mutex::new(edge.clock.uptime()),
            tries: Mutex::default(),
            retry: Default::default(),
            engines: RwLock::new(()),
            controls: Mutex::default(),
            unusable: Mutex::default(),
            waits_for: Mutex::default(),
            needs_replicas: false.into(),
            has_unsent: true.into(),
        })
    }

    /// Whether no line has been at a server or got a result for some seconds.
    pub(super) fn is_waiting(&self) -> bool {
        let mut served_at = self.served_at.lock();
        if self.lines_in_flight().iter().any(|line| line.has_slot()) && !self.is_paused() {
            *served_at = self.now();
        }
        self.result_at.borrow().unwrap_or_default().max(*served_at) + WAITING_AFTER < self.now()
    }

    /// A batch whose results wait for a slow store does not wait for a server.
    pub(super) fn note_progress(&self) {
        *self.served_at.lock() = self.now();
    }

    pub(super) fn is_paused(&self) -> bool {
        self.controls.lock().values().any(|(_, evidence)| evidence.is_paused())
    }

    pub(super) fn waits_for(&self) -> Option<String> {
        self.waits_for.lock().clone()
    }

    /// Waits until the tenant can spare what a response and its result are expected to take. A line must not have a turn
    /// meanwhile, since those that wait for one hold memory.
    pub(super) async fn reserve_memory(&self, counted: &mut CountedBytes) {
        counted.set(0);
        while !counted.grow_if_spare((2 * self.result_bytes.load(Relaxed)).min(COLLECTED_BYTES_MAX)) {
            *self.waits_for.lock() = Some(Refusal::TooManyBytes.to_string());
            sleep(MEMORY_CHECKED_EACH).await;
        }
    }

    pub(super) async fn turn(&self) -> OwnedSemaphorePermit {
        self.turns.clone().acquire_owned().await.expect("it is never closed")
    }

    /// Only its last try is billed.
    pub(super) async fn until_result(
        &self,
        Request { custom_id, model, body }: Request,
        mut turn: OwnedSemaphorePermit,
        counted: &mut CountedBytes,
    ) -> LineResult {
        let body = Bytes::from(body);
        let mut history = History::default();
        loop {
            let tried = self.try_once(&body, turn, counted.bytes(), history.crashes).await;
            let lacks_memory = matches!(tried.stop, Some(Stop::Refused(Refusal::TooManyBytes)));
            // While it waits, its body is in no request, which would count it.
            let mut waiting_body = CountedBytes::none(counted.tenant.clone());
            waiting_body.set(body.len());
            let Some(pause) = self.pause_after(&tried, &model, &body, &mut history).await else {
                return self.result_of(tried, custom_id, counted).await;
            };
            let Try { sent, unused_turn: mut unused, response, .. } = tried;
            drop(response);
            if lacks_memory {
                // Twice the reservation lets half as many lines run, so that they do not fail again and again.
                self.result_bytes.fetch_max(counted.bytes().max(LARGE_RESULT_BYTES), Relaxed);
                unused = None;
                waiting_body.set(0);
                self.reserve_memory(counted).await;
            }
            turn = match unused {
                Some(turn) => turn,
                None => self.turn().await,
            };
            if history.failures > 0 || history.crashes > 0 || pause.is_zero() {
                sleep(pause).await;
            } else {
                self.wait_in_turn(pause, sent).await;
            }
        }
    }

    /// One line finds out for all when the batch can go on.
    async fn wait_in_turn(&self, pause: Duration, since: Duration) {
        let in_turn = async {
            let _turn = self.retry.lock().await;
            sleep(pause).await;
        };
        let after_result = async {
            sleep(pause).await;
            let _ = self.result_at.subscribe().wait_for(|at| *at > Some(since)).await;
        };
        tokio::select! {
            () = in_turn => {}
            () = after_result => {}
        }
    }

    /// `None` if this try is the result of the line.
    async fn pause_after(
        &self,
        tried: &Try,
        model: &str,
        body: &Bytes,
        history: &mut History,
    ) -> Option<Duration> {
        let is_outage = tries::is_outage(&self.edge, tried.record.as_ref());
        history.crashes += tried.crashes;
        let why = match &tried.stop {
            None if tried.response.status < 400 => {
                self.note_success(model, body, tried);
                return None;
            }
            None | Some(Stop::ClientGone) => return None,
            Some(Stop::Refused(_)) if tried.crashes > 0 && history.crashes == 1 => {
                *self.waits_for.lock() =
                    Some("lines that were at a crash, which run again one at a time".to_owned());
                return Some(Duration::ZERO);
            }
            Some(Stop::Refused(refusal @ Refusal::AttemptsFailed { .. })) if !is_outage => {
                refusal.to_string()
            }
            Some(Stop::Refused(refusal)) => {
                let pause = pause_after(refusal, &mut history.failures, is_outage, self.has_known_models);
                if matches!(refusal, Refusal::UnusableAdapter) {
                    let mut unusable = self.unusable.lock();
                    if pause.is_none() || unusable.contains(model) {
                        unusable.insert(model.to_owned());
                        return None;
                    }
                }
                let pause = pause?;
                *self.waits_for.lock() = Some(refusal.to_string());
                return Some(pause);
            }
            Some(Stop::Engine { status, body }) => {
                let error = ErrorObject::from_engine(body);
                if error.is_context_exceeded() {
                    return None;
                }
                // Servers have failed with it, and the edge has taken that for the fault of the request.
                if error.code.as_deref() != Some(code::REJECTED_BY_SERVER) {
                    let is_again = match self.judge(model).await {
                        Verdict::OwnFault => false,
                        Verdict::Unclear => !std::mem::replace(&mut history.was_rejected, true),
                        Verdict::BadMoment => true,
                    };
                    return is_again.then_some(Duration::ZERO);
                }
                format!("servers have failed with a line, which then got the status {status}")
            }
        };
        if self.judge(model).await == Verdict::BadMoment {
            return Some(Duration::ZERO);
        }
        history.failures += 1;
        *self.waits_for.lock() = Some(why);
        pause_after_failures(history.failures)
    }

    fn note_success(&self, model: &str, body: &Bytes, tried: &Try) {
        // A line from the cache says nothing about servers.
        if tried.unused_turn.is_some() {
            return;
        }
        self.unusable.lock().remove(model);
        let mut controls = self.controls.lock();
        if !controls.contains_key(model) && controls.len() < CONTROLS_MAX && body.len() <= CONTROL_BYTES_MAX {
            controls.insert(model.to_owned(), (body.clone(), Evidence::default()));
        }
        if let Some((control, evidence)) = controls.get_mut(model) {
            evidence.note_success(tried.sent);
            if body.len() < control.len() {
                control.clone_from(body);
            }
        }
    }

    /// Whose fault the error is that a server has just given.
    async fn judge(&self, model: &str) -> Verdict {
        let failed = self.now();
        self.with_evidence(model, |_, evidence| evidence.note_failure());
        loop {
            let others = if !self.lines_in_flight().is_empty() {
                Others::Running
            } else if self.has_unsent.load(Relaxed) {
                Others::Unsent
            } else {
                Others::None
            };
            let step = self.with_evidence(model, |control, it| {
                (control.clone(), it.next_step(failed, others, self.now()))
            });
            match step {
                None => return Verdict::OwnFault,
                Some((_, Step::Decided(verdict))) => return verdict,
                Some((_, Step::Wait)) => sleep(JUDGED_EACH).await,
                Some((control, Step::SendControl)) => self.send_control(model, &control).await,
            }
        }
    }

    async fn send_control(&self, model: &str, body: &Bytes) {
        let mut outcome = ControlOutcome { sender: self, model, sent: self.now(), is_served: None };
        let turn = Arc::new(Semaphore::new(1)).try_acquire_owned().expect("it has a permit");
        let terms = BatchTry { is_demand: true, is_control: true, ..BatchTry::default() };
        let why = match self.send(body, turn, terms).await.stop {
            None => None,
            Some(Stop::Engine { status, .. }) => Some(format!("servers reject it with the status {status}")),
            Some(Stop::Refused(refusal)) if pause_after(&refusal, &mut 0, false, true).is_some() => {
                Some(refusal.to_string())
            }
            // It can never run again, for example because the budget is used up.
            Some(Stop::Refused(_) | Stop::ClientGone) => return drop(self.controls.lock().remove(model)),
        };
        outcome.is_served = Some(why.is_none());
        let paused = |why| {
            format!("lines have begun to fail alike, and one that has succeeded before fails too: {why}")
        };
        *self.waits_for.lock() = why.map(paused);
    }

    async fn try_once(
        &self,
        body: &Bytes,
        turn: OwnedSemaphorePermit,
        reserved_bytes: usize,
        crashes: usize,
    ) -> Try {
        let is_stalled = self.result_at.borrow().is_none_or(|at| at + STALLED_AFTER < self.now());
        let demand = if is_stalled { self.demand.try_acquire().ok() } else { None };
        let is_demand = demand.is_some() || self.needs_replicas.load(Relaxed);
        let terms = BatchTry { reserved_bytes, is_demand, earlier_crashes: crashes, is_control: false };
        if crashes == 0 {
            let _shared = self.engines.read().await;
            return self.send(body, turn, terms).await;
        }
        let _alone = self.engines.write().await;
        let _only_suspect = self.tenant_turns.suspect.lock().await;
        self.send(body, turn, terms).await
    }

    async fn send(&self, body: &Bytes, turn: OwnedSemaphorePermit, terms: BatchTry) -> Try {
        let line = Arc::new(Line::for_batch(&self.item, &self.order, turn, terms));
        {
            let mut tries = self.tries.lock();
            tries.retain(|line| line.strong_count() > 0);
            tries.push(Arc::downgrade(&line));
        }
        let sent = self.now();
        let mut response = Collected::default();
        let answer = async {
            let Ok(Target::Post(kind)) = receive::target("POST", &self.order.endpoint) else {
                return Err(Refusal::NotReady { missing: "upgrade" }.into());
            };
            let sender = tries::sender(&self.edge, &line, kind)?;
            let destination = Destination::Memory(&mut response);
            self.edge.answer_without_client(Entrance::BatchLine, sender, body.clone(), destination).await
        };
        let stop = answer.await.err();
        Try {
            id: line.id.get().copied(),
            sent,
            unused_turn: line.stop_waiting(),
            crashes: line.crashes.load(Relaxed),
            stop,
            response,
            record: tries::bill(&self.edge, &line),
            earlier_records: std::mem::take(&mut line.earlier_usage.lock()),
        }
    }

    async fn result_of(&self, tried: Try, custom_id: String, counted: &mut CountedBytes) -> LineResult {
        let Try { id, stop, response: Collected { status, body }, record, earlier_records, .. } = tried;
        if !self.is_paused() {
            *self.waits_for.lock() = None;
        }
        self.result_at.send_replace(Some(self.now()));
        let id = id.unwrap_or_else(new_id).to_string();
        if matches!(stop, Some(Stop::ClientGone)) {
            let text = lines::unrun(&custom_id, &id, TOO_LARGE).into();
            return LineResult { text, record, earlier_records, ..LineResult::default() };
        }
        let version = record.as_ref().and_then(|it| Some(self.edge.routing_table().ok()?.label(it.version)));
        let bytes = body.len();
        counted.set(2 * bytes);
        let write = move || {
            (
                lines::response(&custom_id, &id, status, version.as_deref(), &body),
                lines::reasoning_tokens(&body),
            )
        };
        let (text, reasoning_tokens) = parse::work(&self.item.owner.tenant, bytes, write).await;
        counted.set(text.len());
        let expected = self.result_bytes.load(Relaxed);
        self.result_bytes.store(text.len().max(expected - expected / 4), Relaxed);
        LineResult {
            is_success: status < 400,
            text: text.into(),
            record,
            earlier_records,
            reasoning_tokens,
            reason: None,
        }
    }

    fn with_evidence<T>(&self, model: &str, read: impl FnOnce(&Bytes, &mut Evidence) -> T) -> Option<T> {
        self.controls.lock().get_mut(model).map(|(control, evidence)| read(control, evidence))
    }

    fn lines_in_flight(&self) -> Vec<Arc<Line>> {
        self.tries.lock().iter().filter_map(Weak::upgrade).collect()
    }

    fn now(&self) -> Duration {
        self.edge.clock.uptime()
    }
}

/// Notes how a control has ended, also if its line is dropped meanwhile. Otherwise no other would ever be sent.
struct ControlOutcome<'a> {
    sender: &'a LineSender,
    model: &'a str,
    sent: Duration,
    is_served: Option<bool>,
}

impl Drop for ControlOutcome<'_> {
    fn drop(&mut self) {
        let now = self.sender.now();
        self.sender
            .with_evidence(self.model, |_, evidence| evidence.note_control(self.sent, self.is_served, now));
    }
}

pub(super) fn new_id() -> RequestId {
    RequestId::from_random(random::bytes())
}

/// Enough to fill free slots across an ocean.
const WAITING_MAX: usize = 16;
/// Results below this size cannot fill the memory of a tenant.
const LARGE_RESULT_BYTES: usize = 128 << 10;
const MEMORY_CHECKED_EACH: Duration = Duration::from_millis(50);
const STALLED_AFTER: Duration = Duration::from_secs(30);
const WAITING_AFTER: Duration = Duration::from_secs(2);
const JUDGED_EACH: Duration = Duration::from_millis(200);
const CONTROLS_MAX: usize = 4;
const CONTROL_BYTES_MAX: usize = 4 * SMALL_BYTES;
