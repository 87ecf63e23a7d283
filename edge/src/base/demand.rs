//! Counts the requests for each model by the regions that they may use, for the planner.

use parking_lot::RwLock;
use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering::Relaxed};
use std::time::Duration;
use types::fleet;
use types::{ModelName, ModelVersion, Priority, RegionName};

pub(crate) struct Flows {
    pub(crate) boot: u64,
    by_model: RwLock<HashMap<ModelName, Vec<Arc<Flow>>>>,
}

/// A request, until it ends.
pub(crate) struct Counted {
    flow: Arc<Flow>,
    is_served: AtomicBool,
    is_invalid: AtomicBool,
    /// Another one counts its end.
    is_shared: bool,
}

/// A request, while it is no demand.
pub(crate) struct Paused(Arc<Flow>);

/// A request, while it waits at this edge.
pub(crate) struct Waiting(Arc<Flow>);

#[derive(Default)]
struct Flow {
    /// `None` for the deployed one.
    version: Option<ModelVersion>,
    /// In order.
    regions: Option<Vec<RegionName>>,
    priority: Priority,
    arrived: AtomicU64,
    served: AtomicU64,
    /// Arrivals that no replica would have served.
    invalid: AtomicU64,
    open: AtomicU32,
    held: AtomicU32,
    /// The arrivals at the last report that found a request, and its time. So requests need not read the clock.
    active: parking_lot::Mutex<(u64, Duration)>,
}

impl Flows {
    pub(crate) fn new(boot: u64) -> Self {
        Self { boot, by_model: RwLock::default() }
    }

    pub(crate) fn count(
        &self,
        model: &ModelName,
        version: Option<ModelVersion>,
        regions: Option<&[RegionName]>,
        priority: Priority,
    ) -> Counted {
        let find = |flows: &[Arc<Flow>]| {
            flows.iter().find(|flow| flow.version == version && flow.is(regions, priority)).cloned()
        };
        let known = self.by_model.read().get(model).and_then(|flows| find(flows));
        let flow = known.unwrap_or_else(|| {
            let mut by_model = self.by_model.write();
            let flows = by_model.entry(model.clone()).or_default();
            find(flows).unwrap_or_else(|| {
                let mut regions = regions.map(<[_]>::to_vec);
                regions.iter_mut().for_each(|regions| regions.sort_unstable());
                let flow = Arc::new(Flow { version, regions, priority, ..Flow::default() });
                flows.extend((flows.len() < FLOWS_MAX).then(|| flow.clone()));
                flow
            })
        });
        flow.arrived.fetch_add(1, Relaxed);
        flow.open.fetch_add(1, Relaxed);
        Counted {
            flow,
            is_served: AtomicBool::new(false),
            is_invalid: AtomicBool::new(false),
            is_shared: false,
        }
    }

    pub(crate) fn report(&self, uptime: Duration) -> Vec<fleet::Flow> {
        let mut reports = Vec::new();
        self.by_model.write().retain(|model, flows| {
            flows.retain(|flow| {
                let report = flow.report(model, uptime);
                let is_kept = Duration::from_millis(report.idle_ms) < IDLE_MAX;
                reports.push(report);
                is_kept
            });
            !flows.is_empty()
        });
        reports
    }
}

impl Flow {
    fn is(&self, regions: Option<&[RegionName]>, priority: Priority) -> bool {
        self.priority == priority
            && match (&self.regions, regions) {
                (Some(own), Some(other)) => {
                    own.len() == other.len() && other.iter().all(|it| own.contains(it))
                }
                (own, other) => own.is_none() && other.is_none(),
            }
    }

    fn report(&self, model: &ModelName, uptime: Duration) -> fleet::Flow {
        let (arrived, open, mut active) =
            (self.arrived.load(Relaxed), self.open.load(Relaxed), self.active.lock());
        if open > 0 || arrived != active.0 || arrived == 0 {
            *active = (arrived, uptime);
        }
        fleet::Flow {
            model: model.clone(),
            version: self.version,
            regions: self.regions.clone(),
            priority: self.priority,
            arrived: arrived.saturating_sub(self.invalid.load(Relaxed)),
            served: self.served.load(Relaxed),
            open,
            held: self.held.load(Relaxed),
            idle_ms: uptime.saturating_sub(active.1).as_millis() as u64,
        }
    }
}

impl Counted {
    /// An engine has worked on it.
    pub(crate) fn served(&self) {
        self.is_served.store(true, Relaxed);
    }

    /// Takes it out of the demand, unless an engine has worked on it.
    pub(crate) fn invalid(&self) {
        self.is_invalid.store(true, Relaxed);
    }

    /// For one of several attempts, which may have to wait for a replica.
    pub(crate) fn share(&self) -> Self {
        Self { flow: self.flow.clone(), is_served: false.into(), is_invalid: false.into(), is_shared: true }
    }

    /// Until the result is dropped, it has not arrived.
    pub(crate) fn pause(&self) -> Paused {
        self.flow.invalid.fetch_add(1, Relaxed);
        self.flow.open.fetch_sub(1, Relaxed);
        Paused(self.flow.clone())
    }

    pub(crate) fn waiting(&self) -> Waiting {
        self.flow.held.fetch_add(1, Relaxed);
        Waiting(self.flow.clone())
    }
}

impl Drop for Counted {
    fn drop(&mut self) {
        if self.is_shared {
            return;
        }
        if *self.is_served.get_mut() {
            self.flow.served.fetch_add(1, Relaxed);
        } else if *self.is_invalid.get_mut() {
            self.flow.invalid.fetch_add(1, Relaxed);
        }
        self.flow.open.fetch_sub(1, Relaxed);
    }
}

impl Drop for Paused {
    fn drop(&mut self) {
        self.0.open.fetch_add(1, Relaxed);
        self.0.invalid.fetch_sub(1, Relaxed);
    }
}

impl Drop for Waiting {
    fn drop(&mut self) {
        self.0.held.fetch_sub(1, Relaxed);
    }
}

/// The limit for one model. The planner sees further requests only in the queues of engines.
const FLOWS_MAX: usize = 192;
/// A new leader learns from it how long a model has been idle.
const IDLE_MAX: Duration = Duration::from_secs(24 * 3600);
