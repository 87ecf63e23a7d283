//! The agent's metrics.

mod gpus;

use crate::dispatch::{CLASSES, QueueStatus};
use crate::replica_status::NodeStatus;
use crate::supervisor::life::Stage;
use client::FollowerState;
use parking_lot::Mutex;
use prometheus::{
    Histogram, IntCounter, IntCounterVec, IntGauge, IntGaugeVec, Registry, TextEncoder,
    register_histogram_with_registry, register_int_counter_vec_with_registry,
    register_int_counter_with_registry, register_int_gauge_vec_with_registry,
    register_int_gauge_with_registry,
};
use std::collections::{BTreeMap, BTreeSet};
use time::OffsetDateTime;
use types::{Failure, ModelVersion};

pub struct Metrics {
    registry: Registry,
    rendering: Mutex<()>,
    requests: IntCounterVec,
    pub queue_wait: Histogram,
    pub head: Histogram,
    pub completion_tokens: IntCounter,
    pub connections: IntGauge,
    connections_refused: IntCounterVec,
    pub engine_starts: IntCounter,
    pub engine_exits: IntCounter,
    pub probes_missed: IntCounter,
    pub(crate) adapter_loads: IntCounterVec,
    pub(crate) weights: weights::Metrics,
    waiting: IntGaugeVec,
    waiting_tenants: IntGaugeVec,
    running: IntGaugeVec,
    replicas: IntGaugeVec,
    places: IntGaugeVec,
    intent_revision: IntGauge,
    intent_live: IntGauge,
    certificate_expiry: IntGauge,
}

/// State of other parts, read for each page.
pub struct Current {
    pub queues: BTreeMap<ModelVersion, QueueStatus>,
    pub replicas: NodeStatus,
    pub follower_state: FollowerState,
    pub certificate_expires: OffsetDateTime,
    pub gpus: gpu::Reading,
    /// Set if GPUs are also exported as by dcgm-exporter.
    pub dcgm_hostname: Option<String>,
}

/// Whether a request is new.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    New,
    /// It continues a stream that broke on another replica.
    Resume,
}

types::text_enum! { Kind {
    New: "new",
    Resume: "resume",
} }

/// How a request ended at this node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Outcome {
    /// The engine's response was relayed completely.
    Served,
    /// The client made a mistake.
    ClientError,
    /// The engine broke off its response.
    Broken,
    /// The edge cancelled the request.
    Cancelled,
    TooLarge,
    /// Refused at once, because the estimated wait exceeded its deadline.
    TooLate,
    Failed(Failure),
}

impl Outcome {
    fn all() -> impl Iterator<Item = Self> {
        let plain =
            [Self::Served, Self::ClientError, Self::Broken, Self::Cancelled, Self::TooLarge, Self::TooLate];
        plain.into_iter().chain(Failure::ALL.map(Self::Failed))
    }

    fn as_str(self) -> &'static str {
        match self {
            Self::Served => "served",
            Self::ClientError => "client-error",
            Self::Broken => "broken",
            Self::Cancelled => "cancelled",
            Self::TooLarge => "too-large",
            Self::TooLate => "too-late",
            Self::Failed(failure) => failure.as_str(),
        }
    }
}

/// Why a connection to the ingress was closed before its first request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ConnectionRefused {
    TooMany,
    Handshake,
    NotAnEdge,
}

types::text_enum! { ConnectionRefused {
    TooMany: "too-many",
    Handshake: "handshake",
    NotAnEdge: "not-an-edge",
} }

impl Metrics {
    pub fn new() -> Self {
        let registry = Registry::new();
        let counter =
            |name: &str, help: &str| register_int_counter_with_registry!(name, help, registry).expect(UNIQUE);
        let counters = |name: &str, help: &str, labels: &[&str]| {
            register_int_counter_vec_with_registry!(name, help, labels, registry).expect(UNIQUE)
        };
        let gauge =
            |name: &str, help: &str| register_int_gauge_with_registry!(name, help, registry).expect(UNIQUE);
        let gauges = |name: &str, help: &str, labels: &[&str]| {
            register_int_gauge_vec_with_registry!(name, help, labels, registry).expect(UNIQUE)
        };
        let seconds = |name: &str, help: &str| {
            register_histogram_with_registry!(name, help, SECONDS.to_vec(), registry).expect(UNIQUE)
        };
        let metrics = Self {
            requests: counters(
                "rhumb_agent_requests_total",
                "Requests from edges, by kind (new or resume) and outcome.",
                &["kind", "outcome"],
            ),
            queue_wait: seconds("rhumb_agent_queue_wait_seconds", "Time that requests waited for a slot."),
            head: seconds(
                "rhumb_agent_head_seconds",
                "Time from sending a request to an engine until its response began.",
            ),
            completion_tokens: counter(
                "rhumb_agent_completion_tokens_total",
                "Generated tokens that were relayed to edges.",
            ),
            connections: gauge(
                "rhumb_agent_connections",
                "Open connections from edges, and from agents that copy files.",
            ),
            connections_refused: counters(
                "rhumb_agent_connections_refused_total",
                "Connections that were closed before their first request, by reason.",
                &["reason"],
            ),
            engine_starts: counter("rhumb_agent_engine_starts_total", "Engine processes started."),
            engine_exits: counter("rhumb_agent_engine_exits_total", "Engine processes that exited."),
            adapter_loads: counters(
                "rhumb_agent_adapter_loads_total",
                "Adapters that servers were asked to load, by outcome (loaded or failed).",
                &["outcome"],
            ),
            probes_missed: counter(
                "rhumb_agent_probes_missed_total",
                "Probes to which serving engines did not respond in time.",
            ),
            waiting: gauges(
                "rhumb_agent_waiting_requests",
                "Requests that wait for a slot.",
                &["version", "class"],
            ),
            waiting_tenants: gauges(
                "rhumb_agent_waiting_tenants",
                "Tenants whose requests wait for a slot.",
                &["version"],
            ),
            running: gauges("rhumb_agent_running_requests", "Requests that run on engines.", &["version"]),
            replicas: gauges("rhumb_agent_replicas", "Replicas by version and state.", &["version", "state"]),
            places: gauges(
                "rhumb_agent_places",
                "Replicas of this node: wanted by the intent, running a process, waiting for a free engine port.",
                &["state"],
            ),
            intent_revision: gauge(
                "rhumb_agent_intent_revision",
                "Revision of the intent in use; 0 before the first.",
            ),
            intent_live: gauge(
                "rhumb_agent_intent_live",
                "1 while connected to the control plane, 0 otherwise.",
            ),
            certificate_expiry: gauge(
                "rhumb_agent_certificate_expiry_seconds",
                "When this node's certificate expires, in seconds since 1970.",
            ),
            weights: weights::Metrics::new(&registry),
            registry,
            rendering: Mutex::new(()),
        };
        // `rate` misses the first event of a series that begins with it.
        for (kind, outcome) in Kind::ALL.into_iter().flat_map(|kind| Outcome::all().map(move |it| (kind, it)))
        {
            metrics.requests.with_label_values(&[kind.as_str(), outcome.as_str()]);
        }
        for reason in ConnectionRefused::ALL {
            metrics.connections_refused.with_label_values(&[reason.as_str()]);
        }
        metrics
    }

    pub fn count(&self, kind: Kind, outcome: Outcome) {
        self.requests.with_label_values(&[kind.as_str(), outcome.as_str()]).inc();
    }

    pub fn count_refused(&self, reason: ConnectionRefused) {
        self.connections_refused.with_label_values(&[reason.as_str()]).inc();
    }

    /// All metrics in the text format of Prometheus.
    pub fn render(&self, current: &Current) -> Vec<u8> {
        let _one_at_a_time = self.rendering.lock();
        // Otherwise versions that no longer run here would keep their last values.
        for gauges in [&self.waiting, &self.waiting_tenants, &self.running, &self.replicas] {
            gauges.reset();
        }
        for (version, queue) in &current.queues {
            let version = version.to_string();
            let running: u32 = queue.replicas.values().map(|replica| replica.running).sum();
            for (class, waiting) in CLASSES.into_iter().zip(queue.waiting_by_class) {
                self.waiting.with_label_values(&[version.as_str(), class.as_str()]).set(waiting.into());
            }
            self.waiting_tenants.with_label_values(&[&version]).set(queue.waiting_tenants.into());
            self.running.with_label_values(&[&version]).set(running.into());
        }
        let replicas = &current.replicas.by_number;
        let versions: BTreeSet<_> = replicas.values().map(|replica| replica.spec.version).collect();
        for version in versions {
            let with_version = || replicas.values().filter(|replica| replica.spec.version == version);
            for stage in Stage::ALL {
                let count = with_version().filter(|replica| replica.stage == stage).count();
                self.replicas
                    .with_label_values(&[version.to_string().as_str(), stage.as_str()])
                    .set(count as i64);
            }
        }
        let running = replicas.values().filter(|replica| replica.pid.is_some()).count();
        let wanted = current.replicas.wanted.into();
        for (state, count) in [
            ("wanted", wanted),
            ("running", running as i64),
            ("waiting", current.replicas.waiting_count().into()),
        ] {
            self.places.with_label_values(&[state]).set(count);
        }
        let revision = current.follower_state.position.map_or(0, |position| position.revision.0);
        self.intent_revision.set(i64::try_from(revision).unwrap_or(i64::MAX));
        self.intent_live.set(current.follower_state.is_live.into());
        self.certificate_expiry.set(current.certificate_expires.unix_timestamp());
        let gpus = gpus::registry(&current.gpus, current.dcgm_hostname.as_deref()).expect(UNIQUE);
        let text = TextEncoder::new().encode_to_string(&[self.registry.gather(), gpus.gather()].concat());
        text.expect("metrics have names, and writing to memory does not fail").into_bytes()
    }
}

const UNIQUE: &str = "each name is used once in this file";
/// From a free slot to a deadline of minutes.
const SECONDS: [f64; 14] =
    [0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 15.0, 60.0];
