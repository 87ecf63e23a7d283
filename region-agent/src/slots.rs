//! Hands out the slots of engines as [`crate::dispatch`] decides, and takes them back however a request ends.
//!
//! A slot belongs to an [`engine`], and a connection to that engine holds the slot, so the two are one module.

pub mod engine;

use crate::dispatch::{Action, Decision, Dispatch, QueueStatus, Refused, SlotRequest, Ticket};
use engine::Engine;
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Instant;
use tokio::sync::oneshot;
use tokio_util::sync::CancellationToken;
use tokio_util::task::task_tracker::TaskTrackerToken;
use types::{LoadFrame, ModelVersion, Monotonic, ReplicaId};

/// The slots of all engines on this node.
pub struct Slots {
    state: Mutex<State>,
    epoch: Instant,
}

struct State {
    dispatch: Dispatch,
    waiting: HashMap<Ticket, Waiter>,
    engines: BTreeMap<ReplicaId, Arc<Engine>>,
    /// Cancelled to preempt running requests.
    preempt: HashMap<Ticket, CancellationToken>,
    readings: u64,
}

/// One slot of one engine. Dropping it gives the slot to the next request.
pub struct Slot {
    pub(crate) slots: Arc<Slots>,
    pub(crate) engine: Arc<Engine>,
    pub(crate) ticket: Ticket,
    /// Cancelled when a request of a higher class needs the slot.
    pub(crate) preempted: CancellationToken,
    _taken: TaskTrackerToken,
    /// False once the slot was taken back without [`Drop`].
    is_held: bool,
}

/// What the load frame of one version is computed from.
pub struct VersionLoad {
    pub status: QueueStatus,
    pub engines: BTreeMap<ReplicaId, LoadFrame>,
    /// The node drains, or the version should no longer run on it.
    pub is_draining: bool,
    /// Grows with every reading.
    pub sequence: u64,
}

impl Slots {
    pub fn new(waiting_max: usize) -> Arc<Self> {
        let state = State {
            dispatch: Dispatch::new(waiting_max),
            waiting: HashMap::new(),
            engines: BTreeMap::new(),
            preempt: HashMap::new(),
            readings: 0,
        };
        Arc::new(Self { state: Mutex::new(state), epoch: Instant::now() })
    }

    /// Waits for a slot. Dropping the future leaves the queue.
    pub async fn take(self: &Arc<Self>, request: SlotRequest) -> Result<Slot, Refused> {
        let version = request.version;
        let (entry, results) = {
            let mut state = self.state.lock();
            let (decision, actions) = state.dispatch.request(request, self.now());
            let entry = match decision {
                Decision::Refused(refused) => Entry::Decided(Err(refused)),
                Decision::Start(ticket, replica) => Entry::Decided(Ok(state.slot(self, ticket, &replica))),
                Decision::Wait(ticket, _) => {
                    let (waiter, result) = oneshot::channel();
                    state.waiting.insert(ticket, waiter);
                    Entry::Queued(ticket, result)
                }
            };
            (entry, state.carry_out(self, actions))
        };
        self.deliver(results);
        let (ticket, result) = match entry {
            Entry::Decided(result) => return result,
            Entry::Queued(ticket, result) => (ticket, result),
        };
        let _cancel = CancelOnDrop { slots: self, version, ticket };
        result.await.expect("the sender is kept until it has sent, unless this request is cancelled")
    }

    /// Sets the versions that should run on this node.
    pub fn set_versions(self: &Arc<Self>, versions: &BTreeSet<ModelVersion>) {
        self.change(|state, now| state.dispatch.set_versions(versions, now));
    }

    /// An engine became ready, or answered a probe after a connection to it broke.
    pub fn engine_ready(self: &Arc<Self>, engine: &Arc<Engine>) {
        self.change(|state, now| {
            state.engines.insert(engine.replica.clone(), engine.clone());
            state.dispatch.replica_ready(engine.version, &engine.replica, engine.capacity(), now)
        });
    }

    /// A connection to the engine broke. It gets no requests until its supervisor, which probes it at once, finds it
    /// well.
    pub fn suspect(self: &Arc<Self>, engine: &Engine) {
        self.suspend(engine);
        engine.probe_now.notify_one();
    }

    /// Gives the engine no more requests; those that run continue.
    pub fn suspend(self: &Arc<Self>, engine: &Engine) {
        self.change(|state, now| state.dispatch.suspend(engine.version, &engine.replica, now));
    }

    pub fn engine_gone(self: &Arc<Self>, engine: &Engine) {
        self.change(|state, now| {
            state.engines.remove(&engine.replica);
            state.dispatch.replica_gone(engine.version, &engine.replica, now)
        });
    }

    pub fn drain(self: &Arc<Self>) {
        self.change(|state, now| state.dispatch.drain(now));
    }

    /// The engine reported its load.
    pub fn load_reported(self: &Arc<Self>, engine: &Engine, frame: LoadFrame) {
        if engine.observe(frame) {
            self.change(|state, now| {
                let kv_tokens = engine.capacity().kv_tokens;
                state.dispatch.set_kv_tokens(engine.version, &engine.replica, kv_tokens, now)
            });
        }
    }

    /// The engine has counted the prompt of a running request: 0 if it refused the request or was lost.
    pub fn prompt_counted(self: &Arc<Self>, version: ModelVersion, ticket: Ticket, prompt_tokens: u64) {
        self.change(|state, now| state.dispatch.prompt_counted(version, ticket, prompt_tokens, now));
    }

    /// `tokens` more of a response were relayed.
    pub fn tokens_relayed(self: &Arc<Self>, version: ModelVersion, ticket: Ticket, tokens: u64) {
        self.change(|state, now| state.dispatch.tokens_relayed(version, ticket, tokens, now));
    }

    pub fn is_draining(&self) -> bool {
        self.state.lock().dispatch.is_draining()
    }

    pub fn status(&self) -> BTreeMap<ModelVersion, QueueStatus> {
        self.state.lock().dispatch.status()
    }

    /// The queue of one version and the latest load of its engines, at one moment.
    pub fn load(&self, version: ModelVersion) -> Option<VersionLoad> {
        let mut state = self.state.lock();
        let status = state.dispatch.status_of(version)?;
        state.readings += 1;
        let load = |replica: &ReplicaId| Some((replica.clone(), state.engines.get(replica)?.load()?));
        let engines = status.replicas.keys().filter_map(load).collect();
        let is_draining = state.dispatch.is_draining() || !status.is_deployed;
        Some(VersionLoad { status, engines, is_draining, sequence: state.readings })
    }

    /// Changes the state and delivers the results to waiting requests.
    fn change(self: &Arc<Self>, change: impl FnOnce(&mut State, Monotonic) -> Vec<Action>) {
        let results = {
            let mut state = self.state.lock();
            let actions = change(&mut state, self.now());
            state.carry_out(self, actions)
        };
        self.deliver(results);
    }

    /// A request that was cancelled at this moment does not take its slot, which then goes to the next one. This is a
    /// loop and not a recursion through [`Slot::drop`], because a whole queue can be cancelled at once.
    fn deliver(self: &Arc<Self>, mut results: Vec<(Option<Waiter>, SlotResult)>) {
        while let Some((waiter, result)) = results.pop() {
            let undelivered = match waiter {
                Some(waiter) => waiter.send(result).err(),
                None => Some(result),
            };
            let Some(Ok(mut slot)) = undelivered else { continue };
            slot.is_held = false;
            let mut state = self.state.lock();
            state.preempt.remove(&slot.ticket);
            let actions = state.dispatch.release(slot.engine.version, slot.ticket, self.now());
            results.extend(state.carry_out(self, actions));
        }
    }

    /// Called under the lock, so that time never goes backwards for the dispatch.
    fn now(&self) -> Monotonic {
        Monotonic::from_micros(u64::try_from(self.epoch.elapsed().as_micros()).unwrap_or(u64::MAX))
    }
}

impl State {
    /// Under the lock of the decision, so that an engine that drains later does not count as idle before.
    fn slot(&mut self, slots: &Arc<Slots>, ticket: Ticket, replica: &ReplicaId) -> Slot {
        let engine = self.engines.get(replica).expect("only engines that serve have slots").clone();
        let preempted = self.preempt.entry(ticket).or_default().clone();
        Slot { slots: slots.clone(), preempted, _taken: engine.take_slot(), engine, ticket, is_held: true }
    }

    /// Under the lock of the decision, while the engines that it names are still known.
    fn carry_out(&mut self, slots: &Arc<Slots>, actions: Vec<Action>) -> Vec<(Option<Waiter>, SlotResult)> {
        let result = |action| match action {
            Action::Refuse { ticket, refused } => Some((self.waiting.remove(&ticket), Err(refused))),
            Action::Start { ticket, replica } => {
                let slot = self.slot(slots, ticket, &replica);
                Some((self.waiting.remove(&ticket), Ok(slot)))
            }
            Action::Preempt { ticket } => {
                if let Some(preempt) = self.preempt.get(&ticket) {
                    preempt.cancel();
                }
                None
            }
        };
        actions.into_iter().filter_map(result).collect()
    }
}

enum Entry {
    Decided(SlotResult),
    Queued(Ticket, oneshot::Receiver<SlotResult>),
}

type SlotResult = Result<Slot, Refused>;
type Waiter = oneshot::Sender<SlotResult>;

impl Drop for Slot {
    fn drop(&mut self) {
        if self.is_held {
            self.slots.change(|state, now| {
                state.preempt.remove(&self.ticket);
                state.dispatch.release(self.engine.version, self.ticket, now)
            });
        }
    }
}

/// Removes a request from the queue, unless it has its result.
struct CancelOnDrop<'a> {
    slots: &'a Arc<Slots>,
    version: ModelVersion,
    ticket: Ticket,
}

impl Drop for CancelOnDrop<'_> {
    fn drop(&mut self) {
        self.slots.change(|state, now| {
            state.waiting.remove(&self.ticket);
            state.dispatch.cancel(self.version, self.ticket, now)
        });
    }
}
