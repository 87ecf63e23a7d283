//! Metrics of one voter. Label values come from closed sets.

use identity::Identity;
use identity::server::Refused;
use metering::Ledger;
use parking_lot::Mutex;
use prometheus::{
    Histogram, IntCounter, IntCounterVec, IntGauge, IntGaugeVec, Registry, TextEncoder,
    register_histogram_with_registry, register_int_counter_vec_with_registry,
    register_int_counter_with_registry, register_int_gauge_vec_with_registry,
    register_int_gauge_with_registry,
};
use raft::{Member, Raft, Replicated};
use state::State;
use std::collections::BTreeSet;
use std::time::Duration;
use types::{ClusterVersion, UnixMs};

pub(crate) struct Metrics {
    registry: Registry,
    term: IntGauge,
    leader: IntGauge,
    revision: IntGauge,
    log_index: IntGaugeVec,
    voters: VoterMetrics,
    cluster_version: IntGauge,
    newest_cluster_version: IntGauge,
    certificate_expiry: IntGauge,
    authority_expiry: IntGauge,
    writes: IntCounterVec,
    write_seconds: Histogram,
    metering_term: IntGauge,
    metering_leader: IntGauge,
    metering_log_index: IntGaugeVec,
    metering_voters: VoterMetrics,
    metering_rows: IntGauge,
    metering_logs: IntGauge,
    metering_kept: IntGaugeVec,
    roll_ups: IntCounterVec,
    roll_up_lines: IntCounter,
    roll_up_seconds: Histogram,
    pub(crate) subscribers: IntGauge,
    pub(crate) subscribers_dropped: IntCounter,
    sent: IntCounterVec,
    pub(crate) acks: IntCounter,
    pub(crate) nacks: IntCounter,
    pub(crate) reports: IntCounter,
    pub(crate) nodes_heard: IntGauge,
    pub(crate) kept_response_bytes: IntGauge,
    pub(crate) kept_responses_evicted: IntCounter,
    pub(crate) quota_limits: IntGauge,
    pub(crate) quota_customers: IntGauge,
    pub(crate) quota_reserved_millionths: IntGauge,
    pub(crate) connections: IntGauge,
    connections_refused: IntCounterVec,
    pub(crate) job_failures: IntCounterVec,
    pub(crate) api_responses: IntCounterVec,
    /// Without a label, but absent while this voter makes no backups.
    backup_age: IntGaugeVec,
    newest_backup: Mutex<Option<UnixMs>>,
}

/// What the leader of a Raft group knows about each voter, by its region and name.
struct VoterMetrics {
    lag: IntGaugeVec,
    last_heard: IntGaugeVec,
    /// The voters that were exported last. Some may have left the group since.
    exported: Mutex<BTreeSet<String>>,
}

/// The result of a write.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum WriteOutcome {
    Done,
    Refused,
    Unavailable,
}

/// The result of a roll-up.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RollUpOutcome {
    Applied,
    Repeated,
    OutOfOrder,
    Refused,
    Unavailable,
}

/// The content of an update to a subscriber.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Sent {
    Snapshot,
    Delta,
    Bookmark,
}

types::text_enum! { WriteOutcome {
    Done: "done",
    Refused: "refused",
    Unavailable: "unavailable",
} }

types::text_enum! { RollUpOutcome {
    Applied: "applied",
    Repeated: "repeated",
    OutOfOrder: "out-of-order",
    Refused: "refused",
    Unavailable: "unavailable",
} }

types::text_enum! { Sent {
    Snapshot: "snapshot",
    Delta: "delta",
    Bookmark: "bookmark",
} }

impl Metrics {
    pub(crate) fn new() -> Self {
        let registry = Registry::new();
        let counter = |name: &str, help: &str| {
            register_int_counter_with_registry!(full(name), help, registry).expect(UNIQUE)
        };
        let gauge = |name: &str, help: &str| {
            register_int_gauge_with_registry!(full(name), help, registry).expect(UNIQUE)
        };
        let counters = |name: &str, help: &str, label: &str| {
            register_int_counter_vec_with_registry!(full(name), help, &[label], registry).expect(UNIQUE)
        };
        let gauges = |name: &str, help: &str, label: &str| {
            register_int_gauge_vec_with_registry!(full(name), help, &[label], registry).expect(UNIQUE)
        };
        let seconds = |name: &str, help: &str| {
            register_histogram_with_registry!(full(name), help, SECONDS.to_vec(), registry).expect(UNIQUE)
        };
        let metrics = Self {
            term: gauge("term", "Current Raft term of the intent group."),
            leader: gauge("leader", "1 if this voter leads the intent group."),
            revision: gauge("revision", "Newest intent revision that this voter has applied."),
            log_index: gauges("log_index", "Newest index of the intent log, by stage.", "of"),
            voters: VoterMetrics {
                lag: gauges(
                    "voter_lag_entries",
                    "Entries of the intent log that a voter lacks. Only from the leader.",
                    "voter",
                ),
                last_heard: gauges(
                    "voter_last_heard_seconds",
                    "Time since a voter last responded to the leader of the intent group. Only from the leader.",
                    "voter",
                ),
                exported: Mutex::default(),
            },
            cluster_version: gauge("cluster_version", "Version that the cluster uses."),
            newest_cluster_version: gauge(
                "newest_cluster_version",
                "Newest version of a cluster that this voter supports.",
            ),
            certificate_expiry: gauge(
                "certificate_expiry_seconds",
                "Unix time when this voter's certificate expires.",
            ),
            authority_expiry: gauge("authority_expiry_seconds", "Unix time when the CA expires."),
            writes: counters("writes_total", "Writes received by this voter, by outcome.", "outcome"),
            write_seconds: seconds("write_seconds", "Time from receiving a write to responding."),
            metering_term: gauge("metering_term", "Current Raft term of the metering group."),
            metering_leader: gauge("metering_leader", "1 if this voter leads the metering group."),
            metering_log_index: gauges(
                "metering_log_index",
                "Newest index of the metering log, by stage.",
                "of",
            ),
            metering_voters: VoterMetrics {
                lag: gauges(
                    "metering_voter_lag_entries",
                    "Entries of the metering log that a voter lacks. Only from the leader.",
                    "voter",
                ),
                last_heard: gauges(
                    "metering_voter_last_heard_seconds",
                    "Time since a voter last responded to the leader of the metering group. Only from the leader.",
                    "voter",
                ),
                exported: Mutex::default(),
            },
            metering_rows: gauge("metering_rows", "Rows in the usage ledger."),
            metering_logs: gauge("metering_logs", "Usage logs of edges that the usage ledger tracks."),
            metering_kept: gauges(
                "metering_kept_seconds",
                "How far back usage is available by hour, day or month.",
                "by",
            ),
            roll_ups: counters("roll_ups_total", "Roll-ups received from edges, by outcome.", "outcome"),
            roll_up_lines: counter("roll_up_lines_total", "Roll-up lines added to the usage ledger."),
            roll_up_seconds: seconds("roll_up_seconds", "Time from receiving a roll-up to responding."),
            subscribers: gauge("subscribers", "Open subscriptions to the intent."),
            subscribers_dropped: counter(
                "subscribers_dropped_total",
                "Subscribers disconnected because they did not read updates.",
            ),
            sent: counters(
                "updates_sent_total",
                "Updates sent to subscribers; a snapshot counts as one.",
                "content",
            ),
            acks: counter("acks_total", "Updates that subscribers accepted."),
            nacks: counter("nacks_total", "Updates that subscribers rejected."),
            reports: counter("reports_total", "Load reports received from agents."),
            nodes_heard: gauge("nodes_heard", "Nodes whose agents report to this voter."),
            kept_response_bytes: gauge("kept_response_bytes", "Memory for responses that tenants keep."),
            kept_responses_evicted: counter(
                "kept_responses_evicted_total",
                "Inputs and outputs of stored responses that were dropped early, to make room.",
            ),
            quota_limits: gauge("quota_limits", "Limits for which this voter tracks credit."),
            quota_customers: gauge("quota_customers", "Edges that get quota credit from this voter."),
            quota_reserved_millionths: gauge(
                "quota_reserved_millionths",
                "The part of budgets and daily limits that is left for silent edges, as far as this voter knows.",
            ),
            connections: gauge("connections", "Open connections."),
            api_responses: counters(
                "api_responses_total",
                "Responses of the admin API, by HTTP status.",
                "status",
            ),
            connections_refused: counters(
                "connections_refused_total",
                "Connections closed before their first request.",
                "reason",
            ),
            // Prometheus uses the label `job` itself.
            job_failures: counters("job_failures_total", "Failed runs of the leader's jobs.", "name"),
            backup_age: register_int_gauge_vec_with_registry!(
                full("backup_age_seconds"),
                "Age of the newest regular backup. Only from the leader.",
                &[],
                registry
            )
            .expect(UNIQUE),
            newest_backup: Mutex::new(None),
            registry,
        };
        // `rate` misses the first event of a series that begins with it.
        for (counters, labels) in [
            (&metrics.roll_ups, &RollUpOutcome::ALL.map(RollUpOutcome::as_str)[..]),
            (&metrics.writes, &WriteOutcome::ALL.map(WriteOutcome::as_str)),
            (&metrics.sent, &Sent::ALL.map(Sent::as_str)),
            (&metrics.connections_refused, &["too-many", "handshake", "not-of-this-cluster"]),
            (&metrics.api_responses, &["200", "401", "403", "500", "503"]),
        ] {
            labels.iter().for_each(|label| counters.with_label_values(&[label]).reset());
        }
        metrics
    }

    pub(crate) fn count_write(&self, outcome: WriteOutcome, took: Duration) {
        self.writes.with_label_values(&[outcome.as_str()]).inc();
        self.write_seconds.observe(took.as_secs_f64());
    }

    pub(crate) fn count_roll_up(&self, outcome: RollUpOutcome, lines: u64, took: Duration) {
        self.roll_ups.with_label_values(&[outcome.as_str()]).inc();
        self.roll_up_lines.inc_by(lines);
        self.roll_up_seconds.observe(took.as_secs_f64());
    }

    /// `None` if this voter does not make the backups.
    #[cfg(feature = "backup")]
    pub(crate) fn set_newest_backup(&self, at: Option<UnixMs>) {
        *self.newest_backup.lock() = at;
    }

    pub(crate) fn count_sent(&self, sent: Sent) {
        self.sent.with_label_values(&[sent.as_str()]).inc();
    }

    pub(crate) fn count_refused(&self, reason: Refused) {
        let reason = match reason {
            Refused::TooMany => "too-many",
            Refused::Handshake => "handshake",
            Refused::NotAllowed => "not-of-this-cluster",
        };
        self.connections_refused.with_label_values(&[reason]).inc();
    }

    /// All metrics in the Prometheus text format. Values that other parts own are read now.
    pub(crate) fn render(&self, raft: &Raft<State>, metering: &Raft<Ledger>, identity: &Identity) -> Vec<u8> {
        set_group(raft, &self.term, &self.leader, &self.log_index);
        self.revision.set(number(raft.state().position().revision.0));
        set_group(metering, &self.metering_term, &self.metering_leader, &self.metering_log_index);
        self.voters.set(raft);
        self.metering_voters.set(metering);
        self.cluster_version.set(raft.state().version().number().into());
        self.newest_cluster_version.set(ClusterVersion::NEWEST.number().into());
        let (rows, logs, head) = {
            let ledger = metering.state();
            (ledger.rows(), ledger.logs().len(), ledger.head())
        };
        for (by, days) in head.days_kept() {
            self.metering_kept.with_label_values(&[by]).set(number(u64::from(days) * SECONDS_A_DAY));
        }
        self.metering_rows.set(number(rows as u64));
        self.metering_logs.set(number(logs as u64));
        self.certificate_expiry.set(identity.not_after().unix_timestamp());
        self.authority_expiry.set(identity.trusted().ends().unix_timestamp());
        // Locked to the end, so that another reader does not reset the age meanwhile.
        let newest = self.newest_backup.lock();
        self.backup_age.reset();
        if let Some(newest) = *newest {
            let age_seconds = raft::now().0.saturating_sub(newest.0) / 1_000;
            self.backup_age.with_label_values::<&str>(&[]).set(number(age_seconds));
        }
        let text = TextEncoder::new().encode_to_string(&self.registry.gather());
        text.expect("metrics have names, and writing to memory does not fail").into_bytes()
    }
}

impl VoterMetrics {
    /// A voter that does not lead exports none of them, so that no value from its time as the leader remains.
    fn set<S: Replicated>(&self, raft: &Raft<S>) {
        let is_leader = raft.standing().borrow().is_leader;
        let (members, health) = (raft.members(), raft.health());
        let newest = health.iter().filter_map(|member| member.logged).max();
        let mut exported = self.exported.lock();
        let mut left = std::mem::take(&mut *exported);
        for health in health.iter().filter(|health| is_leader && members.is_voter(health.id)) {
            let Some(name) = members.all.get(&health.id).map(Member::full_name) else { continue };
            let lag = newest.zip(health.logged).map(|(newest, logged)| newest - logged);
            set_or_remove(&self.lag, &name, lag);
            set_or_remove(&self.last_heard, &name, Some(health.silent.as_secs()));
            left.remove(&name);
            exported.insert(name);
        }
        for name in left {
            set_or_remove(&self.lag, &name, None);
            set_or_remove(&self.last_heard, &name, None);
        }
    }
}

fn set_or_remove(gauges: &IntGaugeVec, label: &str, value: Option<u64>) {
    match value {
        Some(value) => gauges.with_label_values(&[label]).set(number(value)),
        // This fails if there is no such gauge, as intended.
        None => drop(gauges.remove_label_values(&[label])),
    }
}

/// Sets the metrics of one Raft group.
fn set_group<S: Replicated>(raft: &Raft<S>, term: &IntGauge, leader: &IntGauge, log_index: &IntGaugeVec) {
    let standing = raft.standing().borrow().clone();
    term.set(number(standing.term));
    leader.set(standing.is_leader.into());
    let progress = raft.progress();
    for (of, index) in [
        ("logged", progress.logged),
        ("applied", progress.applied),
        ("snapshot", progress.snapshot),
        ("purged", progress.purged),
    ] {
        log_index.with_label_values(&[of]).set(number(index));
    }
}

fn number(value: u64) -> i64 {
    i64::try_from(value).unwrap_or(i64::MAX)
}

fn full(name: &str) -> String {
    format!("rhumb_control_plane_{name}")
}

const UNIQUE: &str = "each name is used once in this file";
const SECONDS_A_DAY: u64 = 24 * 60 * 60;
/// From a write to a fast disk on a LAN, to a write during an election.
const SECONDS: [f64; 12] = [0.001, 0.0025, 0.005, 0.01, 0.02, 0.05, 0.1, 0.25, 0.5, 1.0, 4.0, 10.0];
