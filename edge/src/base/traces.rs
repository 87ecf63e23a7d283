//! Traces of requests, in OTLP.
//!
//! Nothing is traced while a request runs. When it has ended, its entry in the decision log may be kept. So failures and
//! slow requests always have a trace, and the others cost next to nothing. One task turns what is kept into [`spans`],
//! and [`export`]s them to a [`collector`]. The [`Context`] joins them with those of the client and the engine.

mod collector;
mod export;
mod spans;

pub use collector::BadCollector;
pub(crate) use collector::Collector;

use crate::base::decision_log::Decision;
use crate::base::metrics::{Finished, Metrics};
use crate::base::trace_context::Context;
use parking_lot::Mutex;
use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tokio_util::sync::CancellationToken;
use types::{NodeKey, RequestId, TenantName, UnixMs};

pub(crate) struct Traces {
    sample_ratio: f64,
    allowances: Allowances,
    queue: mpsc::UnboundedSender<QueuedTrace>,
    /// Bounds the queue by the steps in it, since they take its memory.
    room: Arc<Semaphore>,
    metrics: Arc<Metrics>,
}

/// A finished request whose trace waits to be exported.
struct QueuedTrace {
    context: Context,
    decision: Arc<Decision>,
    request: Finished,
    _room: OwnedSemaphorePermit,
}

/// Limits the traces that a client can cause, by its sampled flag or by its own errors.
struct Allowances {
    hasher: RandomState,
    /// A period, and the traces in it. Tenants share a slot by chance, so that their number does not matter.
    slots: Vec<Mutex<(u64, u32)>>,
}

impl Traces {
    /// The future exports until `emptied`, and then what is left.
    pub(crate) fn new(
        collector: Collector,
        sample_ratio: f64,
        edge: NodeKey,
        metrics: Arc<Metrics>,
        emptied: CancellationToken,
    ) -> (Self, impl Future<Output = ()>) {
        let (queue, kept) = mpsc::unbounded_channel();
        let exporting = export::run(kept, collector, edge, metrics.clone(), emptied);
        let slots = std::iter::repeat_with(Mutex::default).take(ALLOWANCE_SLOTS).collect();
        let allowances = Allowances { hasher: RandomState::new(), slots };
        (
            Self { sample_ratio, allowances, queue, room: Arc::new(Semaphore::new(STEPS_MAX)), metrics },
            exporting,
        )
    }

    pub(crate) fn context(
        &self,
        id: RequestId,
        traceparent: Option<&str>,
        tenant: &TenantName,
        now: UnixMs,
    ) -> Context {
        let mut context = Context::new(id, traceparent);
        context.is_sampled =
            fastrand::f64() < self.sample_ratio || context.is_sampled && self.allowances.take(tenant, now);
        context
    }

    /// Keeps the trace of a request that has ended, or not. It never waits.
    pub(crate) fn offer(&self, decision: Arc<Decision>, is_notable: bool, request: Finished) {
        let (Some(context), Some(tenant)) = (decision.context, &decision.tenant) else { return };
        let is_allowed = || self.allowances.take(tenant, decision.began_unix_ms);
        if !(is_notable || context.is_sampled || request.cause.is_some() && is_allowed()) {
            return;
        }
        let has_room = is_notable || self.room.available_permits() > STEPS_MAX / 2;
        match self.room.clone().try_acquire_many_owned(decision.step_count() + STEPS_OF_ENTRY) {
            Ok(room) if has_room => {
                decision.traced();
                // The exporter ends after the last request.
                let _ = self.queue.send(QueuedTrace { context, decision, request, _room: room });
            }
            _ => self.metrics.traces.with_label_values(&["dropped"]).inc(),
        }
    }
}

impl Allowances {
    fn take(&self, tenant: &TenantName, now: UnixMs) -> bool {
        let (period, taken) =
            &mut *self.slots[self.hasher.hash_one(tenant) as usize % ALLOWANCE_SLOTS].lock();
        // A long request has begun in an earlier period.
        if now.0 / ALLOWANCE_MS > *period {
            (*period, *taken) = (now.0 / ALLOWANCE_MS, 0);
        }
        *taken = taken.saturating_add(1);
        *taken <= ALLOWANCE
    }
}

/// About 12 MB, or 4,000 resumed streams. Half of it is reserved for notable requests.
const STEPS_MAX: usize = 44_000;
/// An entry without its steps is as large as this many.
const STEPS_OF_ENTRY: u32 = 4;
const ALLOWANCE: u32 = 100;
const ALLOWANCE_MS: u64 = 10_000;
const ALLOWANCE_SLOTS: usize = 256;
