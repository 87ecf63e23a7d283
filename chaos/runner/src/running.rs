//! The state of a drill while its load runs.

use crate::clients::Clients;
use crate::history::History;
use crate::live::Live;
use crate::stage::Stage;
use scenario::Drill;
use scenario::checks::{self, Class};
use scenario::observation::{Applied, Request};
use std::cell::{OnceCell, RefCell};
use std::time::Duration;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

/// What all parts of a running drill share. They run on one thread.
pub struct Running<'a> {
    pub drill: &'a Drill,
    pub stage: &'a Stage,
    pub clients: &'a Clients,
    pub history: Option<&'a History>,
    pub seed: u64,
    pub began: Instant,
    pub live: Live,
    pub requests: RefCell<Vec<Request>>,
    /// Faults that have not ended yet end in the far future.
    pub faults: RefCell<Vec<Applied>>,
    /// Ends all faults early.
    pub abort: CancellationToken,
    /// Ends the load.
    pub over: CancellationToken,
    pub why_aborted: OnceCell<String>,
}

impl<'a> Running<'a> {
    pub fn new(
        drill: &'a Drill,
        stage: &'a Stage,
        clients: &'a Clients,
        history: Option<&'a History>,
        seed: u64,
        stop: &CancellationToken,
    ) -> Self {
        let (requests, faults, over, why_aborted) = Default::default();
        let (began, live, abort) = (Instant::now(), Live::new(drill), stop.child_token());
        Self { drill, stage, clients, history, seed, began, live, requests, faults, abort, over, why_aborted }
    }

    pub fn now(&self) -> Duration {
        self.began.elapsed()
    }

    pub fn tell(&self, what: &str) {
        self.live.tell(self.now(), what);
    }

    pub fn give_up(&self, why: String) {
        if !self.abort.is_cancelled() {
            self.tell(&format!("aborting: {why}"));
            self.why_aborted.get_or_init(|| why);
            self.abort.cancel();
        }
    }

    pub fn class(&self, request: &Request) -> Class {
        checks::class(self.drill, &self.faults.borrow(), request)
    }
}
