//! Erases what is due in one store, at the one edge that has this duty, and reports to the voters how far it is.
//!
//! [`sweep`] reads the whole index for what has expired or is hidden. [`erasures`] carries out the orders of operators,
//! and [`persons`] those that take only some transcripts.
//! Neither acts without a voter: this edge may have missed that a change was undone, and has only its own clock.

mod erasures;
mod persons;
mod sweep;

use crate::Edge;
use crate::features::batches::stores::erase::Resisting;
use crate::features::batches::stores::store::{Store, Unavailable};
use batch::names::Marker;
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Duration;
use types::Owner;
use types::admin::stores::{StoreContent, SweptStore};
use types::intent::Revision;

/// It is reported for as long as this exists.
struct Upkeep {
    edge: Arc<Edge>,
    store: Arc<Store>,
    /// Why the last erasure has failed, and why the last sweep has.
    problems: Mutex<[Option<String>; 2]>,
    /// Held alone while an object is rewritten. Otherwise that could bring it back after its erasure, without a marker.
    rewriting: tokio::sync::RwLock<()>,
}

/// Never returns.
pub(crate) async fn keep_up(edge: Arc<Edge>, store: Arc<Store>) {
    *store.swept.lock() = Some(SweptStore {
        region: store.region.clone(),
        url: store.named.clone(),
        content: StoreContent::default(),
        tried_through: Revision::default(),
        erasing: Vec::new(),
    });
    let upkeep = Upkeep { edge, store, problems: Mutex::default(), rewriting: Default::default() };
    tokio::join!(erasures::keep_erasing(&upkeep), sweep::keep_sweeping(&upkeep));
}

impl Upkeep {
    fn has_voter(&self) -> bool {
        self.edge.stores.follower_state().is_current
    }

    /// False for a default directory that has never had a file. A directory that an operator has named is created while it
    /// is the current store. So if it is missing later, it may only lack its mount, and must not count as empty.
    fn may_have_items(&self) -> Result<bool, Unavailable> {
        match &self.store.named {
            Some(url) if self.store.is_missing() && self.edge.stores.is_former(&self.store) => {
                Err(Unavailable::new(format!("{url} is missing at the edge that sweeps it")))
            }
            named => Ok(named.is_some() || self.store.exists()),
        }
    }

    async fn erase_all(
        &self,
        owner: &Owner,
        markers: &[Marker],
        total: usize,
    ) -> Result<Resisting, Unavailable> {
        let _shared = self.rewriting.read().await;
        self.store.erase_all(owner, markers, total).await
    }

    fn report(&self, change: impl FnOnce(&mut SweptStore)) {
        if let Some(swept) = &mut *self.store.swept.lock() {
            change(swept);
            let problem = self.problems.lock().iter().flatten().next().cloned();
            swept.content.problem = problem.map(|why| why.chars().take(PROBLEM_CHARS_MAX).collect());
        }
    }
}

impl Drop for Upkeep {
    fn drop(&mut self) {
        *self.store.swept.lock() = None;
    }
}

const TICK: Duration = Duration::from_secs(1);
const PROBLEM_CHARS_MAX: usize = 500;
