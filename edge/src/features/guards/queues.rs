//! The queue of each model of a guard at this edge. [`Queue`] decides; this wakes the calls.

use crate::base::clock::Clock;
use guard::queue::{Call, CallEnd, CallId, Queue, WAIT_MAX};
use parking_lot::Mutex;
use routing::RoutingTable;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;
use tokio::sync::oneshot;
use types::briefing::{Briefing, DirectCalls};
use types::{ModelName, ModelVersion, Monotonic, RegionName};

#[derive(Default)]
pub(crate) struct GuardQueues {
    all: Mutex<BTreeMap<Servers, Arc<ModelQueue>>>,
    elsewhere: Mutex<OtherEdges>,
    /// A voter has said that there is no other edge.
    is_alone: AtomicBool,
}

/// What voters have told of the direct calls of other edges.
#[derive(Default)]
struct OtherEdges {
    calls: DirectCalls,
    holds_until: Monotonic,
    count: usize,
    /// The calls at the time when an edge was lost, and until when the model may still work on them.
    orphaned: (DirectCalls, Monotonic),
}

/// A model, and those of its regions that a call may not use. So servers that hang hold up no tenant that never uses them.
type Servers = (ModelName, Vec<RegionName>);

pub(crate) struct ModelQueue {
    clock: Clock,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    queue: Queue,
    /// One that is dropped fails its call.
    wakers: BTreeMap<CallId, oneshot::Sender<()>>,
}

/// The place of a call in its queue, and then at the model, until this is dropped.
pub(crate) struct Ticket {
    queue: Arc<ModelQueue>,
    id: CallId,
    turn: oneshot::Receiver<()>,
    end: CallEnd,
}

/// The ticket of a client's own request for the model.
pub(crate) struct DirectCall(Option<Ticket>);

impl GuardQueues {
    /// `regions` are those that the call may use; `None` for all.
    pub(crate) fn get(
        &self,
        table: &RoutingTable,
        (model, version): (&ModelName, ModelVersion),
        regions: Option<&[RegionName]>,
        clock: Clock,
    ) -> Arc<ModelQueue> {
        let is_barred = |region: &&RegionName| {
            regions.is_some_and(|it| !it.contains(region))
                && table.placed.contains(&(version, (*region).clone()))
        };
        let servers = (model.clone(), table.regions.keys().filter(is_barred).cloned().collect());
        let new = || Arc::new(ModelQueue { clock, state: Mutex::default() });
        self.all.lock().entry(servers).or_insert_with(new).clone()
    }

    /// Those of this edge.
    pub(crate) fn direct_calls(&self, table: &RoutingTable) -> DirectCalls {
        let mut places = DirectCalls::new();
        for ((model, barred), queue) in &*self.all.lock() {
            if queue.state.lock().queue.has_direct_calls(queue.clock.now()) {
                let regions = table.regions.keys().filter(|region| !barred.contains(region));
                places.extend(regions.map(|region| (model.clone(), region.clone())));
            }
        }
        places
    }

    pub(crate) fn briefed(&self, briefing: &Briefing, now: Monotonic) {
        // That voter has not heard all edges yet.
        let Some(roster) = &briefing.roster else { return };
        self.is_alone.store(roster.regions.len() <= 1 && roster.peers.len() <= 1, Relaxed);
        let mut others = self.elsewhere.lock();
        let before = std::mem::replace(&mut others.calls, briefing.direct_calls.clone());
        let count = briefing.stores.as_ref().map_or(others.count, |it| it.edges);
        if count < std::mem::replace(&mut others.count, count) && !before.is_empty() {
            others.orphaned = (before, now + WAIT_MAX);
        }
        others.holds_until = now + BRIEFING_HOLDS_FOR;
    }

    pub(crate) fn is_alone(&self) -> bool {
        self.is_alone.load(Relaxed)
    }

    /// Whether there may be other edges, and no voter tells of them.
    pub(crate) fn may_miss_direct_calls(&self, now: Monotonic) -> bool {
        !self.is_alone() && now >= self.elsewhere.lock().holds_until
    }

    pub(crate) fn direct_calls_elsewhere(&self, now: Monotonic) -> DirectCalls {
        let OtherEdges { calls, holds_until, orphaned, .. } = &*self.elsewhere.lock();
        let both = [(calls, *holds_until), (&orphaned.0, orphaned.1)];
        both.into_iter().filter(|(_, until)| now < *until).flat_map(|(calls, _)| calls).cloned().collect()
    }

    /// Forgets the idle queues of other models.
    pub(crate) fn keep_only(&self, is_of_guard: impl Fn(&ModelName) -> bool) {
        self.all.lock().retain(|(model, _), queue| is_of_guard(model) || Arc::strong_count(queue) > 1);
    }
}

impl ModelQueue {
    pub(crate) fn join(self: &Arc<Self>, call: Call) -> Ticket {
        let (waker, turn) = oneshot::channel();
        let mut state = self.state.lock();
        let id = state.queue.join(call);
        state.wakers.insert(id, waker);
        state.wake(self.clock);
        Ticket { queue: self.clone(), id, turn, end: CallEnd::Withdrawn }
    }

    /// Returns how long a direct call of this size must wait, so that other edges hear of it.
    pub(crate) fn announce(&self, bytes: usize) -> Duration {
        self.state.lock().queue.announce(bytes, self.clock.now())
    }

    pub(crate) fn note_answer(&self) {
        self.state.lock().queue.note_answer(self.clock.now());
    }

    /// How many calls the model has answered.
    pub(crate) fn answers(&self) -> u64 {
        self.state.lock().queue.answers()
    }
}

impl State {
    fn wake(&mut self, clock: Clock) {
        while let Some(id) = self.queue.start_next(clock.now()) {
            if let Some(waker) = self.wakers.remove(&id) {
                // A ticket leaves the queue before its receiver is dropped.
                let _ = waker.send(());
            }
        }
    }
}

impl Ticket {
    /// Whether it is sent at once, to a model that answers quickly.
    pub(crate) fn is_quick(&self) -> bool {
        !self.turn.is_empty() && self.queue.state.lock().queue.is_quick()
    }

    /// Returns false if it fails with a call that was late.
    pub(crate) async fn wait_for_turn(&mut self) -> bool {
        (&mut self.turn).await.is_ok()
    }

    pub(crate) async fn until_late(&self) {
        self.until(|queue| queue.deadline(self.id)).await;
    }

    pub(crate) async fn until_second_call(&self) {
        self.until(|queue| queue.second_call_at(self.id)).await;
    }

    async fn until(&self, deadline: impl Fn(&Queue) -> Option<Monotonic>) {
        loop {
            let deadline = deadline(&self.queue.state.lock().queue);
            let now = self.queue.clock.now();
            let Some(deadline) = deadline.filter(|deadline| now < *deadline) else { return };
            tokio::time::sleep(deadline.since(now).min(DEADLINE_READ_EVERY)).await;
        }
    }

    pub(crate) fn is_from_load(&self, end: CallEnd) -> bool {
        self.queue.state.lock().queue.is_from_load(self.id, end, self.queue.clock.now())
    }

    pub(crate) fn is_crowded(&self) -> bool {
        self.queue.state.lock().queue.is_crowded(self.id)
    }

    pub(crate) fn end(mut self, end: CallEnd) {
        self.end = end;
    }
}

impl Drop for Ticket {
    fn drop(&mut self) {
        let ModelQueue { clock, state } = &*self.queue;
        let mut state = state.lock();
        for id in state.queue.end(self.id, self.end, clock.now()).into_iter().chain([self.id]) {
            state.wakers.remove(&id);
        }
        state.wake(*clock);
    }
}

impl DirectCall {
    pub(crate) fn new(ticket: Ticket) -> Self {
        Self(Some(ticket))
    }

    pub(crate) fn end(mut self, end: CallEnd) {
        if let Some(ticket) = self.0.take() {
            ticket.end(end);
        }
    }
}

/// Its client has left, and the model may still be working. Leaving must not be a way around the window.
impl Drop for DirectCall {
    fn drop(&mut self) {
        if let Some(ticket) = self.0.take()
            && let Ok(runtime) = tokio::runtime::Handle::try_current()
        {
            runtime.spawn(async move {
                tokio::time::sleep(ABANDONED_FOR).await;
                ticket.end(CallEnd::Abandoned);
            });
        }
    }
}

/// A deadline comes nearer when a direct call ends.
const DEADLINE_READ_EVERY: Duration = Duration::from_millis(200);
const ABANDONED_FOR: Duration = Duration::from_secs(2);
/// As long as a large direct call waits to be heard of.
const BRIEFING_HOLDS_FOR: Duration = Duration::from_secs(3);
