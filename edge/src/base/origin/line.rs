//! What a request shares with the job whose line it is: a batch, or a background response.

use crate::base::decision_log::Event;
use crate::features::batches::draft::{Checkpoint, Draft};
use batch::job::Order;
use batch::names::Item;
use parking_lot::Mutex;
use std::sync::{Arc, OnceLock};
use stock::Continuable;
use tokio::sync::OwnedSemaphorePermit;
use types::RequestId;
use usage::{Closed, Opened};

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
    /// Set for a background response.
    pub(crate) draft: Option<Mutex<Draft>>,
    /// Set if it continues one that has stored events.
    pub(crate) stored: Option<Checkpoint>,
    pub(crate) continuable: Continuable,
    turn: Mutex<Option<OwnedSemaphorePermit>>,
}

impl Line {
    fn new(item: &Arc<Item>, order: &Arc<Order>, is_demand: bool) -> Self {
        Self {
            item: item.clone(),
            order: order.clone(),
            is_batch: order.response.as_ref().is_none_or(|terms| terms.window.is_some()),
            is_demand,
            reserved_bytes: 0,
            id: OnceLock::new(),
            usage: Mutex::default(),
            draft: None,
            stored: None,
            continuable: Continuable::default(),
            turn: Mutex::default(),
        }
    }

    pub(crate) fn for_batch(
        item: &Arc<Item>,
        order: &Arc<Order>,
        turn: OwnedSemaphorePermit,
        reserved_bytes: usize,
        is_demand: bool,
    ) -> Self {
        Self { turn: Mutex::new(Some(turn)), reserved_bytes, ..Self::new(item, order, is_demand) }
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

    /// Dropping the result lets the next line wait for a slot.
    pub(crate) fn stop_waiting(&self) -> Option<OwnedSemaphorePermit> {
        self.turn.lock().take()
    }
}
