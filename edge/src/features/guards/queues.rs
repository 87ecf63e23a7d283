//! The queue of each model of a guard at this edge. [`Queue`] decides; this wakes the calls.

use crate::base::clock::Clock;
use guard::queue::{Call, CallEnd, CallId, Queue};
use parking_lot::Mutex;
use routing::RoutingTable;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot;
use types::{ModelName, ModelVersion, Monotonic, RegionName};

#[derive(Default)]
pub(crate) struct GuardQueues(Mutex<BTreeMap<Servers, Arc<ModelQueue>>>);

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
        self.0.lock().entry(servers).or_insert_with(new).clone()
    }

    /// Forgets the idle queues of other models.
    pub(crate) fn keep_only(&self, is_of_guard: impl Fn(&ModelName) -> bool) {
        self.0.lock().retain(|(model, _), queue| is_of_guard(model) || Arc::strong_count(queue) > 1);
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

    pub(crate) async fn until_late(&self, passes_if_late: bool) {
        self.until(|queue| queue.deadline(self.id, passes_if_late)).await;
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

    pub(crate) fn is_beside_direct_call(&self) -> bool {
        self.queue.state.lock().queue.has_direct_call(self.queue.clock.now())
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
