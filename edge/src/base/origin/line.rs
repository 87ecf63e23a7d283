//! What a request shares with the job whose line it is: a batch, or a background response.

use crate::features::batches::draft::{Checkpoint, Draft};
use batch::names::Item;
use parking_lot::Mutex;
use std::sync::OnceLock;
use stock::Continuable;
use tokio::sync::OwnedSemaphorePermit;
use types::RequestId;
use usage::{Closed, Opened};

#[derive(Debug, Default)]
pub(crate) struct Line {
    /// Whether it has the class, the price and the limits of a batch.
    pub(crate) is_batch: bool,
    /// Whether the planner may add replicas for it.
    pub(crate) is_demand: bool,
    pub(crate) id: OnceLock<RequestId>,
    /// It is billed only once its result is in the store.
    pub(crate) usage: Mutex<Option<(Opened, Closed)>>,
    /// Set for a background response.
    pub(crate) draft: Option<Mutex<Draft>>,
    /// Set if it continues one that has stored events.
    pub(crate) stored: Option<Checkpoint>,
    /// Where a background response is stored.
    pub(crate) item: Option<Item>,
    pub(crate) continuable: Continuable,
    pub(crate) cache_control: Option<String>,
    turn: Mutex<Option<OwnedSemaphorePermit>>,
}

impl Line {
    pub(crate) fn for_batch(turn: OwnedSemaphorePermit, is_demand: bool) -> Self {
        Self { is_batch: true, is_demand, turn: Mutex::new(Some(turn)), ..Self::default() }
    }

    pub(crate) fn for_response(
        item: Item,
        terms: &batch::response::Terms,
        stored: &Checkpoint,
        continuable: Continuable,
        is_demand: bool,
    ) -> Self {
        let draft = Some(Mutex::new(Draft::new(stored, terms.is_streamed)));
        let stored = stored.head.is_some().then(|| stored.clone());
        let (is_batch, cache_control) = (terms.window.is_some(), terms.cache_control.clone());
        Self {
            is_batch,
            is_demand,
            draft,
            stored,
            item: Some(item),
            continuable,
            cache_control,
            ..Self::default()
        }
    }

    /// Dropping the result lets the next line wait for a slot.
    pub(crate) fn stop_waiting(&self) -> Option<OwnedSemaphorePermit> {
        self.turn.lock().take()
    }
}
