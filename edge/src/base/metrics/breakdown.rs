//! Requests by model, region, tenant and cause of failure.
//!
//! Label values come from the routing table and the configuration, never from a request. So a misspelled model adds no
//! series, and each series exists with 0 before its first event, which `rate` would otherwise miss.

use super::gen_ai::{self, GenAi, Operation};
use super::series::Series;
use super::{Finished, GAP_SECONDS};
use crate::base::outcome::{Cause, Fault};
use arc_swap::ArcSwap;
use parking_lot::Mutex;
use prometheus::core::{Collector, Desc};
use prometheus::proto::MetricFamily;
use prometheus::{Counter, Histogram, IntCounter};
use routing::{Reason, RoutingTable};
use std::collections::BTreeMap;
use std::sync::Arc;
use types::admin::traffic::{Attempts, Traffic};
use types::{ModelName, Money, RegionName, TenantName};

pub(crate) struct Breakdown {
    models: ArcSwap<BTreeMap<ModelName, Arc<Model>>>,
    /// For requests without a known model, and for models beyond [`MODELS_MAX`].
    other: Arc<Model>,
    regions: ArcSwap<BTreeMap<RegionName, Arc<Region>>>,
    tenants: BTreeMap<TenantName, Tenant>,
    failures: [IntCounter; Cause::ALL.len()],
    /// Only these begin with their first event: all combinations would be 1,200 series a model.
    error_durations: Mutex<BTreeMap<ErrorLabels, (Histogram, Series)>>,
    series: Series,
}

/// Shows a breakdown in a registry.
pub(super) struct Registered(pub(super) Arc<Breakdown>);

type ErrorLabels = (Option<ModelName>, Operation, Cause);

struct Model {
    requests: [IntCounter; Fault::ALL.len()],
    /// In time, and slow.
    first_tokens: [IntCounter; 2],
    token_gaps: Histogram,
    cost: Counter,
    operations: [GenAi; Operation::ALL.len()],
    series: Series,
}

struct Region {
    routed: [IntCounter; Reason::ALL.len()],
    failed: IntCounter,
    series: Series,
}

struct Tenant {
    requests: [IntCounter; Fault::ALL.len()],
    /// Input and output.
    tokens: [IntCounter; 2],
    cost: Counter,
}

impl Breakdown {
    pub(super) fn new(tenants: &[TenantName]) -> Self {
        let mut series = Series::default();
        let failures = Cause::ALL.map(|cause| {
            series.counter(
                "rhumb_edge_failures_total",
                "Requests that were not served, by whose fault and why.",
                &[("fault", cause.fault().as_str()), ("code", cause.as_str())],
            )
        });
        let tenants =
            tenants.iter().map(|name| (name.clone(), Tenant::new(&mut series, name.as_str()))).collect();
        let (models, regions, error_durations) = Default::default();
        Self {
            models,
            other: Arc::new(Model::new(OTHER)),
            regions,
            tenants,
            failures,
            error_durations,
            series,
        }
    }

    pub(crate) fn follow(&self, table: &RoutingTable) {
        let names = table
            .models
            .keys()
            .chain(table.adapters.keys())
            .filter(|name| name.as_str() != OTHER)
            .take(MODELS_MAX);
        follow(&self.models, names, |name| Model::new(name.as_str()));
        follow(&self.regions, table.regions.keys(), |name| Region::new(name.as_str()));
        self.error_durations.lock().retain(|(model, ..), _| {
            model.as_ref().is_none_or(|it| table.models.contains_key(it) || table.adapters.contains_key(it))
        });
    }

    pub(crate) fn count(&self, request: &Finished) {
        // Clients that poll the list of models must not make the share of failures look smaller.
        if request.operation.is_none() && request.cause.is_none() {
            return;
        }
        let (models, fault) = (self.models.load(), request.fault() as usize);
        let known = request.model.as_ref().and_then(|name| models.get_key_value(name));
        let model = known.map_or(&self.other, |(_, model)| model);
        let cost = request.cost.0 as f64 / Money::UNIT.0 as f64;
        model.requests[fault].inc();
        model.cost.inc_by(cost);
        if let Some(is_slow) = request.is_slow {
            model.first_tokens[usize::from(is_slow)].inc();
        }
        if let Some(operation) = request.operation {
            model.operations[operation as usize].count(request);
        }
        if let Some(cause) = request.cause {
            self.failures[cause as usize].inc();
            if let Some(operation) = request.operation {
                self.time_error((known.map(|(name, _)| name.clone()), operation, cause), request);
            }
        }
        if let Some(Tenant { requests, tokens: [input, output], cost: spent }) =
            request.tenant.as_ref().and_then(|name| self.tenants.get(name))
        {
            requests[fault].inc();
            input.inc_by(request.prompt_tokens);
            output.inc_by(request.completion_tokens);
            spent.inc_by(cost);
        }
    }

    pub(crate) fn count_attempt(&self, to: &RegionName, reason: Reason) {
        if let Some(region) = self.regions.load().get(to) {
            region.routed[reason as usize].inc();
        }
    }

    pub(crate) fn count_failed_attempt(&self, to: &RegionName) {
        if let Some(region) = self.regions.load().get(to) {
            region.failed.inc();
        }
    }

    pub(crate) fn token_gaps(&self, model: &ModelName) -> Histogram {
        self.models.load().get(model).unwrap_or(&self.other).token_gaps.clone()
    }

    /// The fields of [`Traffic`] that are counted here.
    pub(super) fn traffic(&self) -> Traffic {
        let count = |cause: Cause| self.failures[cause as usize].get();
        let models = self.models.load();
        let first_tokens =
            |at: usize| models.values().chain([&self.other]).map(|model| model.first_tokens[at].get()).sum();
        let attempts = |(name, region): (&RegionName, &Arc<Region>)| {
            let sent = region.routed.iter().map(IntCounter::get).sum();
            (name.clone(), Attempts { sent, failed: region.failed.get() })
        };
        let ours = Cause::ALL.into_iter().filter(|cause| cause.fault().is_operators());
        Traffic {
            failures: ours.map(|cause| (cause.as_str().into(), count(cause))).collect(),
            limited: count(Cause::RateLimit) + count(Cause::Budget),
            in_time: first_tokens(0),
            slow: first_tokens(1),
            attempts: self.regions.load().iter().map(attempts).collect(),
            ..Traffic::default()
        }
    }

    fn time_error(&self, mut labels: ErrorLabels, request: &Finished) {
        let mut all = self.error_durations.lock();
        if all.len() >= ERROR_DURATIONS_MAX && !all.contains_key(&labels) {
            labels.0 = None;
        }
        let (histogram, _) = all.entry(labels).or_insert_with_key(|(model, operation, cause)| {
            let (mut series, model) = (Series::default(), model.as_ref().map_or(OTHER, ModelName::as_str));
            (gen_ai::duration(&mut series, model, *operation, Some(*cause)), series)
        });
        histogram.observe(request.duration.as_secs_f64());
    }
}

impl Collector for Registered {
    fn desc(&self) -> Vec<&Desc> {
        Vec::new()
    }

    fn collect(&self) -> Vec<MetricFamily> {
        let Breakdown { models, other, regions, error_durations, series, .. } = &*self.0;
        let mut all = Vec::from_iter(series.collect());
        all.extend(models.load().values().chain([other]).flat_map(|model| model.series.collect()));
        all.extend(regions.load().values().flat_map(|region| region.series.collect()));
        all.extend(error_durations.lock().values().flat_map(|(_, series)| series.collect()));
        all
    }
}

impl Model {
    fn new(name: &str) -> Self {
        let mut series = Series::default();
        Self {
            requests: Fault::ALL.map(|fault| {
                series.counter("rhumb_edge_model_requests_total", "Requests by model, and by whose fault they were not served.", &[("model", name), ("fault", fault.as_str())])
            }),
            first_tokens: ["met", "missed"].map(|objective| {
                series.counter("rhumb_edge_first_tokens_total", "Requests that waited at most `slow_first_token_ms` for a token, or longer. Batch requests do not count.", &[("model", name), ("objective", objective)])
            }),
            token_gaps: series.seconds("rhumb_edge_token_gap_seconds", "Time that the edge waited for the next tokens of a response, including resumes.", &[("model", name)], &GAP_SECONDS),
            cost: series.float_counter("rhumb_edge_cost_total", "What tenants were billed, in the cluster's currency.", &[("model", name)]),
            operations: Operation::ALL.map(|operation| GenAi::new(&mut series, name, operation)),
            series,
        }
    }
}

impl Region {
    fn new(name: &str) -> Self {
        let mut series = Series::default();
        Self {
            routed: Reason::ALL.map(|reason| {
                series.counter(
                    "rhumb_edge_routed_total",
                    "Attempts by the region that they went to, and by why their node was chosen.",
                    &[("to_region", name), ("reason", reason.as_str())],
                )
            }),
            failed: series.counter(
                "rhumb_edge_failed_attempts_total",
                "Attempts that failed or broke off at a node. Most are retried or resumed.",
                &[("to_region", name)],
            ),
            series,
        }
    }
}

impl Tenant {
    fn new(series: &mut Series, name: &str) -> Self {
        Self {
            requests: Fault::ALL.map(|fault| {
                series.counter(
                    "rhumb_edge_tenant_requests_total",
                    "Requests of the tenants in `metrics_tenants`, by whose fault they were not served.",
                    &[("tenant", name), ("fault", fault.as_str())],
                )
            }),
            tokens: ["input", "output"].map(|kind| {
                series.counter(
                    "rhumb_edge_tenant_tokens_total",
                    "Billed tokens of the tenants in `metrics_tenants`.",
                    &[("tenant", name), ("kind", kind)],
                )
            }),
            cost: series.float_counter(
                "rhumb_edge_tenant_cost_total",
                "What the tenants in `metrics_tenants` were billed.",
                &[("tenant", name)],
            ),
        }
    }
}

/// Keeps the metrics of the names that stay.
fn follow<'a, K: Ord + Clone + 'a, V>(
    all: &ArcSwap<BTreeMap<K, Arc<V>>>,
    names: impl Iterator<Item = &'a K>,
    new: impl Fn(&K) -> V,
) {
    let known = all.load_full();
    let entry = |name: &K| (name.clone(), known.get(name).cloned().unwrap_or_else(|| Arc::new(new(name))));
    all.store(Arc::new(names.map(entry).collect()));
}

const OTHER: &str = "other";
/// Each has about 170 series.
const MODELS_MAX: usize = 500;
/// Each has 17 series. Further errors count for the model `other`.
const ERROR_DURATIONS_MAX: usize = 100;
