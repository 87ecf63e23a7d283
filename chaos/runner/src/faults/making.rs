//! What the function of each fault works with: its order, its time, and how to take its changes back.

use crate::order::Order;
use crate::site::Site;
use futures_util::future::LocalBoxFuture;
use scenario::target::{Process, Victim};
use std::cell::RefCell;
use std::time::Duration;
use tokio::time::{Instant, sleep, sleep_until};
use tokio_util::sync::CancellationToken;

/// A fault while it is made.
pub struct Making<'a> {
    pub site: &'a Site,
    pub order: &'a Order,
    pub deadline: Instant,
    pub end: &'a CancellationToken,
    pub undo: RefCell<Vec<LocalBoxFuture<'a, anyhow::Result<()>>>>,
    pub violation: RefCell<Option<String>>,
}

/// How the fault is known to have had an effect.
pub type Bite = anyhow::Result<Option<String>>;

impl<'a> Making<'a> {
    pub fn processes(&self) -> impl Iterator<Item = &'a Process> + use<'a> {
        self.order.victims.iter().filter_map(Victim::process)
    }

    /// The last one runs first.
    pub fn undo(&self, undo: impl Future<Output = anyhow::Result<()>> + 'a) {
        self.undo.borrow_mut().push(Box::pin(undo));
    }

    /// Waits for the end of the fault.
    pub async fn hold(&self) {
        self.end.run_until_cancelled(sleep_until(self.deadline)).await;
    }

    /// Waits, and returns whether the fault still lasts.
    pub async fn lasts_after(&self, wait: Duration) -> bool {
        tokio::select! {
            biased;
            () = self.hold() => false,
            () = sleep(wait) => true,
        }
    }
}

/// The bite of a fault that has affected `count` things, such as "killed 3 processes".
pub fn counted(verb: &str, count: impl TryInto<u64>, (one, many): (&str, &str)) -> Bite {
    let count = count.try_into().unwrap_or(0);
    Ok((count > 0).then(|| format!("{verb} {count} {}", if count == 1 { one } else { many })))
}

pub const PROCESSES: (&str, &str) = ("process", "processes");
