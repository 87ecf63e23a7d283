//! What a request shares with the job whose line it is: a batch, or a background response.

use crate::base::decision_log::Event;
use crate::features::batches::draft::{Checkpoint, Draft};
use batch::job::Order;
use batch::names::Item;
use parking_lot::Mutex;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};
use stock::Continuable;
use tokio::sync::OwnedSemaphorePermit;
use types::RequestId;
use usage::{Closed, Opened, Record, UsageLog};

#[derive(Debug)]
pub(crate) struct Line {
    /// Its job.
    pub(crate) item: Arc<Item>,
    pub(crate) order: Arc<Order>,
    /// Whether it has the class, the price and the limits of a batch.
    pub(crate) is_batch: bool,
    /// Whether the planner may add replicas for it.
    pub(crate) is_demand: bool,
    /// What its job has counted of the tenant's memory for its response.
    pub(crate) reserved_bytes: usize,
    pub(crate) id: OnceLock<RequestId>,
    /// It is billed only once its result is in the store.
    pub(crate) usage: Mutex<Option<(Opened, Closed)>>,
    /// The same for the earlier rounds and the calls of a batch's line with hosted tools.
    pub(crate) earlier_usage: Mutex<Vec<Record>>,
    /// Set for a background response.
    pub(crate) draft: Option<Mutex<Draft>>,
    /// Set if it continues one that has stored events.
    pub(crate) stored: Option<Checkpoint>,
    pub(crate) continuable: Continuable,
    /// For the line of a batch: the crashes at which it has been in earlier tries, and in this one.
    pub(crate) earlier_crashes: usize,
    pub(crate) crashes: AtomicUsize,
    is_control: bool,
    has_slot: AtomicBool,
    turn: Mutex<Option<OwnedSemaphorePermit>>,
}

/// The fields of a [`Line`] that its batch chooses for each try.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct BatchTry {
    pub(crate) reserved_bytes: usize,
    pub(crate) is_demand: bool,
    pub(crate) earlier_crashes: usize,
    /// It has succeeded before, and only tests the servers.
    pub(crate) is_control: bool,
}

impl Line {
    pub(crate) fn new(item: &Arc<Item>, order: &Arc<Order>, is_demand: bool) -> Self {
        Self {
            item: item.clone(),
            order: order.clone(),
            is_batch: order.response.as_ref().is_none_or(|terms| terms.window.is_some()),
            is_demand,
            reserved_bytes: 0,
            id: OnceLock::new(),
            usage: Mutex::default(),
            earlier_usage: Mutex::default(),
            draft: None,
            stored: None,
            continuable: Continuable::default(),
            earlier_crashes: 0,
            crashes: AtomicUsize::new(0),
            is_control: false,
            has_slot: AtomicBool::new(false),
            turn: Mutex::default(),
        }
    }

    pub(crate) fn for_batch(
        item: &Arc<Item>,
        order: &Arc<Order>,
        turn: OwnedSemaphorePermit,
        BatchTry { reserved_bytes, is_demand, earlier_crashes, is_control }: BatchTry,
    ) -> Self {
        Self {
            turn: Mutex::new(Some(turn)),
            reserved_bytes,
            earlier_crashes,
            is_control,
            ..Self::new(item, order, is_demand)
        }
    }

    pub(crate) fn for_response(
        item: &Arc<Item>,
        order: &Arc<Order>,
        stored: &Checkpoint,
        continuable: Continuable,
        is_demand: bool,
    ) -> Self {
        let is_streamed = order.response.as_ref().is_some_and(|terms| terms.is_streamed);
        Self {
            draft: Some(Mutex::new(Draft::new(stored, is_streamed))),
            stored: stored.head.is_some().then(|| stored.clone()),
            continuable,
            ..Self::new(item, order, is_demand)
        }
    }

    /// The header of the request that has created a background response.
    pub(crate) fn cache_control(&self) -> Option<&str> {
        if self.is_control {
            return Some("no-cache, no-store");
        }
        self.order.response.as_ref()?.cache_control.as_deref()
    }

    /// What `rhumb request explain` says about its job.
    pub(crate) fn event(&self) -> Event {
        let arrival = self.order.arrival.as_ref();
        Event::Job {
            job: self.item.public_id(),
            created_by: arrival.map(|arrival| arrival.request.to_string()),
            region: arrival.map(|arrival| arrival.region.clone()),
        }
    }

    /// The usage of its latest request so far.
    pub(crate) fn bill(&self, log: &UsageLog) -> Option<Record> {
        let (opened, closed) = self.usage.lock().clone()?;
        Some(log.closed_record(self.is_batch.then_some(self.item.id.digits), opened, closed))
    }

    /// Makes room for the usage of its next round.
    pub(crate) fn set_usage_aside(&self, log: &UsageLog) {
        self.earlier_usage.lock().extend(self.bill(log));
        self.usage.lock().take();
    }

    pub(crate) fn note_slot(&self) {
        self.has_slot.store(true, Relaxed);
        self.stop_waiting();
    }

    pub(crate) fn has_slot(&self) -> bool {
        self.has_slot.load(Relaxed)
    }

    /// Dropping the result lets the next line wait for a slot.
    pub(crate) fn stop_waiting(&self) -> Option<OwnedSemaphorePermit> {
        self.turn.lock().take()
    }
}
