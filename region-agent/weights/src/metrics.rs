//! What an agent's fetches and its cache add to its metrics.

use prometheus::{
    IntCounter, IntCounterVec, IntGauge, Registry, register_int_counter_vec_with_registry,
    register_int_gauge_with_registry,
};

/// Cheap to clone.
#[derive(Clone)]
pub struct Metrics {
    fetched: IntCounterVec,
    failures: IntCounterVec,
    pub(crate) cache: IntGauge,
    pub(crate) limit: IntGauge,
}

/// The kind of a source.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Via {
    Peer,
    Hub,
    Bucket,
    Upload,
}

types::text_enum! { Via {
    Peer: "peer",
    Hub: "hub",
    Bucket: "bucket",
    Upload: "upload",
} }

impl Metrics {
    pub fn new(registry: &Registry) -> Self {
        let counters = |name: &str, help: &str, labels: &[&str]| {
            register_int_counter_vec_with_registry!(name, help, labels, registry).expect(UNIQUE)
        };
        let gauge =
            |name: &str, help: &str| register_int_gauge_with_registry!(name, help, registry).expect(UNIQUE);
        let metrics = Self {
            fetched: counters(
                "rhumb_agent_fetched_bytes_total",
                "Bytes of model files that were received, by source: peer, hub, bucket or upload.",
                &["source"],
            ),
            failures: counters(
                "rhumb_agent_fetch_failures_total",
                "Transfers of model files that failed, by source and reason: digest, source or disk.",
                &["source", "reason"],
            ),
            cache: gauge(
                "rhumb_agent_weights_cache_bytes",
                "Size of the model files in the cache, including partial ones.",
            ),
            limit: gauge(
                "rhumb_agent_weights_cache_limit_bytes",
                "The most that the cache of model files may hold.",
            ),
        };
        // `rate` misses the first event of a series that begins with it.
        for via in Via::ALL {
            metrics.fetched(via);
            for reason in ["digest", "source", "disk"] {
                metrics.failures.with_label_values(&[via.as_str(), reason]);
            }
        }
        metrics
    }

    pub(crate) fn fetched(&self, via: Via) -> IntCounter {
        self.fetched.with_label_values(&[via.as_str()])
    }

    pub(crate) fn count_failure(&self, via: Via, reason: &'static str) {
        self.failures.with_label_values(&[via.as_str(), reason]).inc();
    }
}

const UNIQUE: &str = "the names of metrics are valid and differ";
