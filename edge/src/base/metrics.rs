//! The metrics of an edge. Label values come from fixed sets, so that the number of series is bounded.

mod breakdown;
pub(crate) mod gen_ai;
mod guard_findings;
mod series;

use crate::base::outcome::{AttemptEnd, Cause, Ended, Fault, NotResumable};
use breakdown::{Breakdown, Registered};
use gen_ai::Operation;
use guard_findings::GuardFindings;
use prometheus::{
    Histogram, IntCounter, IntCounterVec, IntGauge, IntGaugeVec, Registry, TextEncoder,
    register_histogram_with_registry, register_int_counter_vec_with_registry,
    register_int_counter_with_registry, register_int_gauge_vec_with_registry,
    register_int_gauge_with_registry,
};
use routing::RoutingTable;
use std::sync::Arc;
use std::time::Duration;
use types::admin::traffic::Traffic;
use types::intent::Limit;
use types::{ModelName, Money, TenantName};

pub(crate) struct Metrics {
    registry: Registry,
    pub(crate) breakdown: Arc<Breakdown>,
    pub(crate) requests: [IntCounter; Ended::ALL.len()],
    pub(crate) traces: IntCounterVec,
    pub(crate) requests_in_flight: Gauge,
    pub(crate) attempts: [IntCounter; AttemptEnd::ALL.len()],
    pub(crate) first_token_seconds: Histogram,
    pub(crate) prompt_tokens: IntCounter,
    pub(crate) completion_tokens: IntCounter,
    pub(crate) streams_broken: IntCounter,
    pub(crate) resumes: IntCounterVec,
    pub(crate) resume_gap_seconds: Histogram,
    pub(crate) resume_expected_seconds: Histogram,
    pub(crate) not_resumable: [IntCounter; NotResumable::ALL.len()],
    pub(crate) usage_estimated: IntCounter,
    pub(crate) asked_again: IntCounter,
    pub(crate) prefills: IntCounterVec,
    pub(crate) expected_cached_tokens: IntCounter,
    pub(crate) found_cached_tokens: IntCounter,
    pub(crate) kept_response_bytes: IntGauge,
    pub(crate) tenant_memory_bytes: IntGauge,
    pub(crate) working_copy_peak_bytes: IntGauge,
    pub(crate) responses_not_copied: IntCounter,
    pub(crate) held_requests: Gauge,
    pub(crate) preempted: IntCounter,
    pub(crate) suspicions: IntCounterVec,
    pub(crate) hedges: IntCounterVec,
    pub(crate) fallbacks: IntCounterVec,
    pub(crate) rollout_attempts: IntCounterVec,
    pub(crate) shadow_requests: IntCounterVec,
    pub(crate) cache_requests: IntCounterVec,
    pub(crate) cache_saved_tokens: IntCounter,
    pub(crate) cache_evictions: IntCounter,
    pub(crate) cache_bytes: IntGauge,
    pub(crate) issuer_fetches: IntCounterVec,
    pub(crate) websockets: Gauge,
    pub(crate) batches: Gauge,
    pub(crate) background_responses: Gauge,
    pub(crate) indexings: Gauge,
    pub(crate) batch_lines: IntCounterVec,
    pub(crate) batch_takeovers: IntCounter,
    pub(crate) store_requests: IntCounterVec,
    pub(crate) transcripts: IntCounterVec,
    pub(crate) tool_calls: IntCounterVec,
    pub(crate) guard_checks: IntCounterVec,
    pub(crate) guard_flags: IntCounterVec,
    pub(crate) guard_findings: GuardFindings,
    pub(crate) guard_queued_calls: Gauge,
    pub(crate) guard_bytes: IntCounterVec,
    pub(crate) guard_call_seconds: prometheus::HistogramVec,
    pub(crate) budget_refused: IntCounterVec,
    pub(crate) client_retries: IntCounter,
    pub(crate) quota_tenants: IntGauge,
    pub(crate) over_limit: IntCounterVec,
    pub(crate) degraded: IntCounterVec,
    pub(crate) paid_alone: IntCounter,
    pub(crate) connections: IntGauge,
    pub(crate) connections_refused: IntCounter,
    pub(crate) proxy_headers_refused: IntCounterVec,
    pub(crate) panics: IntCounter,
    pub(crate) intent_revision: IntGaugeVec,
    pub(crate) intent_live: IntGaugeVec,
    pub(crate) updates_rejected: IntCounterVec,
    pub(crate) keys: IntGauge,
    pub(crate) tenants: IntGauge,
    pub(crate) nodes: IntGauge,
    pub(crate) nodes_serving: IntGauge,
    pub(crate) certificate_expiry_seconds: IntGauge,
    /// Without labels, so that an edge without HTTPS does not have it.
    pub(crate) public_certificate_expiry_seconds: IntGaugeVec,
    pub(crate) named_certificate_expiry_seconds: IntGaugeVec,
    pub(crate) usage: UsageMetrics,
    quota_store: IntGaugeVec,
    #[cfg_attr(not(feature = "redis"), expect(dead_code, reason = "exported in every build"))]
    pub(crate) quota_store_failures: IntCounterVec,
    #[cfg_attr(not(feature = "redis"), expect(dead_code, reason = "exported in every build"))]
    pub(crate) quota_take_seconds: Histogram,
}

/// A request that has ended, for metrics and traces.
pub(crate) struct Finished {
    pub(crate) tenant: Option<TenantName>,
    pub(crate) model: Option<ModelName>,
    pub(crate) operation: Option<Operation>,
    /// `None` if it was served.
    pub(crate) cause: Option<Cause>,
    pub(crate) duration: Duration,
    /// `None` also if a server has sent the whole response in one piece.
    pub(crate) first_token: Option<Duration>,
    /// `None` if the objective for first tokens does not apply.
    pub(crate) is_slow: Option<bool>,
    /// As billed.
    pub(crate) prompt_tokens: u64,
    pub(crate) cached_tokens: u64,
    pub(crate) completion_tokens: u64,
    pub(crate) cost: Money,
}

/// The state of the usage log, and how much of it the ledger, the files and Kafka have received.
pub(crate) struct UsageMetrics {
    pub(crate) records: IntCounterVec,
    pub(crate) roll_ups: IntCounterVec,
    pub(crate) lag_seconds: Histogram,
    pub(crate) too_old: IntCounter,
    #[cfg_attr(not(feature = "export"), expect(dead_code, reason = "exported in every build"))]
    pub(crate) exported: IntCounterVec,
    #[cfg_attr(not(feature = "export"), expect(dead_code, reason = "exported in every build"))]
    pub(crate) export_failures: IntCounterVec,
    open: IntGauge,
    unshipped: IntGaugeVec,
    bytes: IntGauge,
    pub(crate) full: IntGauge,
    refused: IntCounter,
    tallied: IntCounter,
    syncs: IntCounter,
    read_bytes: IntCounter,
    sync_failures: IntCounter,
    damaged_frames: IntCounter,
}

/// A gauge that counts guards, so that it is lowered however a request ends.
pub(crate) struct Gauge(IntGauge);

pub(crate) struct GaugeGuard(IntGauge, i64);

impl Finished {
    pub(crate) fn fault(&self) -> Fault {
        self.cause.map_or(Fault::None, Cause::fault)
    }
}

impl Gauge {
    pub(crate) fn guard(&self) -> GaugeGuard {
        self.0.inc();
        GaugeGuard(self.0.clone(), 1)
    }

    /// Undoes a guard of the caller for a while.
    pub(crate) fn pause(&self) -> GaugeGuard {
        self.0.dec();
        GaugeGuard(self.0.clone(), -1)
    }

    pub(crate) fn get(&self) -> i64 {
        self.0.get()
    }
}

impl Drop for GaugeGuard {
    fn drop(&mut self) {
        self.0.sub(self.1);
    }
}

impl UsageMetrics {
    pub(crate) fn set_status(&self, status: &usage::Status) {
        self.open.set(signed(status.open));
        self.bytes.set(signed(status.bytes));
        self.full.set(status.full.is_some().into());
        for (counter, count) in [
            (&self.refused, status.refused),
            (&self.tallied, status.tallied),
            (&self.syncs, status.syncs),
            (&self.read_bytes, status.read_bytes),
            (&self.sync_failures, status.sync_failures),
            (&self.damaged_frames, status.damaged_frames),
        ] {
            counter.inc_by(count.saturating_sub(counter.get()));
        }
    }

    /// Sets the number of closed records that `destination` has not received yet.
    pub(crate) fn wait_for(&self, destination: &str, records: u64) {
        self.unshipped.with_label_values(&[destination]).set(signed(records));
    }
}

impl Metrics {
    pub(crate) fn new(tenants: &[TenantName]) -> Self {
        let (registry, breakdown) = (Registry::new(), Arc::new(Breakdown::new(tenants)));
        registry.register(Box::new(Registered(breakdown.clone()))).expect(UNIQUE);
        let counter =
            |name: &str, help: &str| register_int_counter_with_registry!(name, help, registry).expect(UNIQUE);
        let gauge =
            |name: &str, help: &str| register_int_gauge_with_registry!(name, help, registry).expect(UNIQUE);
        let counters_by = |name: &str, help: &str, labels: &[&str]| {
            register_int_counter_vec_with_registry!(name, help, labels, registry).expect(UNIQUE)
        };
        let counters = |name: &str, help: &str, label: &str| counters_by(name, help, &[label]);
        let gauges = |name: &str, help: &str, label: &str| {
            register_int_gauge_vec_with_registry!(name, help, &[label], registry).expect(UNIQUE)
        };
        let seconds = |name: &str, help: &str, buckets: &[f64]| {
            register_histogram_with_registry!(name, help, buckets.to_vec(), registry).expect(UNIQUE)
        };
        // Most requests count in these, so their series are looked up only once.
        let requests = counters("rhumb_edge_requests_total", "Requests by outcome.", "outcome");
        let attempts = counters(
            "rhumb_edge_attempts_total",
            "Attempts to serve a request on a node, by outcome.",
            "outcome",
        );
        let not_resumable = counters(
            "rhumb_edge_streams_not_resumable_total",
            "Streams that could no longer be resumed if they broke, by reason.",
            "reason",
        );
        let metrics = Self {
            breakdown,
            requests: Ended::ALL.map(|ended| requests.with_label_values(&[ended.as_str()])),
            traces: counters(
                "rhumb_edge_traces_total",
                "Kept traces that were exported, that the collector did not take, or that the full queue dropped.",
                "outcome",
            ),
            requests_in_flight: Gauge(gauge("rhumb_edge_requests_in_flight", "Requests in progress.")),
            attempts: AttemptEnd::ALL.map(|end| attempts.with_label_values(&[end.as_str()])),
            first_token_seconds: seconds(
                "rhumb_edge_first_token_seconds",
                "Time from receiving a request's headers to sending its first token.",
                &[&FIRST_TOKEN_SECONDS[..], &[20.0, 40.0, 80.0]].concat(),
            ),
            prompt_tokens: counter("rhumb_edge_prompt_tokens_total", "Prompt tokens of served requests."),
            completion_tokens: counter("rhumb_edge_completion_tokens_total", "Tokens sent to clients."),
            streams_broken: counter(
                "rhumb_edge_streams_broken_total",
                "Streams that broke and could not be resumed.",
            ),
            resumes: counters(
                "rhumb_edge_resumes_total",
                "Attempts to resume a broken stream on another replica, by outcome.",
                "outcome",
            ),
            resume_gap_seconds: seconds(
                "rhumb_edge_resume_gap_seconds",
                "Time that clients waited for the next event of a stream while it was resumed.",
                &GAP_SECONDS,
            ),
            resume_expected_seconds: seconds(
                "rhumb_edge_resume_expected_seconds",
                "Predicted queueing time of resumed streams, when they were sent to the new node.",
                &GAP_SECONDS,
            ),
            not_resumable: NotResumable::ALL.map(|why| not_resumable.with_label_values(&[why.as_str()])),
            tenant_memory_bytes: gauge(
                "rhumb_edge_tenant_memory_bytes",
                "Memory for the requests, responses and unstored results of all tenants. Each may have 256 MiB.",
            ),
            working_copy_peak_bytes: gauge(
                "rhumb_edge_working_copy_peak_bytes",
                "The most memory that was reserved to parse, search and translate large texts, since the last scrape. Each tenant may have 160 MiB.",
            ),
            kept_response_bytes: gauge(
                "rhumb_edge_kept_response_bytes",
                "Memory for responses that tenants keep.",
            ),
            responses_not_copied: counter(
                "rhumb_edge_responses_not_copied_total",
                "Stored responses that no voter confirmed in time; other edges may not find them.",
            ),
            asked_again: counter(
                "rhumb_edge_asked_again_total",
                "Requests sent to a server again, without something that it had rejected.",
            ),
            prefills: counters(
                "rhumb_edge_prefills_total",
                "Prompts for a prefill server, by whether it handed them over, failed, would have been slower, or there was none.",
                "outcome",
            ),
            expected_cached_tokens: counter(
                "rhumb_edge_affinity_expected_tokens_total",
                "Prompt tokens that nodes were expected to have cached, because they had had them before.",
            ),
            found_cached_tokens: counter(
                "rhumb_edge_affinity_found_tokens_total",
                "Prompt tokens that nodes reported as cached for the same requests.",
            ),
            usage_estimated: counter(
                "rhumb_edge_usage_estimated_total",
                "Responses whose tokens were estimated, because the server did not count them.",
            ),
            held_requests: Gauge(gauge(
                "rhumb_edge_held_requests",
                "Requests that wait for a free slot at a server, or for a replica to start.",
            )),
            preempted: counter(
                "rhumb_edge_preempted_total",
                "Batch requests that were preempted; they continue when a slot is free.",
            ),
            suspicions: counters(
                "rhumb_edge_silent_streams_total",
                "Streams that were silent for too long, by whether they recovered or were abandoned.",
                "outcome",
            ),
            fallbacks: counters(
                "rhumb_edge_fallbacks_total",
                "Requests that were turned to another version or model, by reason.",
                "reason",
            ),
            rollout_attempts: counters_by(
                "rhumb_edge_rollout_attempts_total",
                "First attempts of requests that take part in a rollout, by version (old or new) and outcome.",
                &["model", "version", "outcome"],
            ),
            shadow_requests: counters_by(
                "rhumb_edge_shadow_requests_total",
                "Copies of requests for a shadow version, by outcome.",
                &["model", "outcome"],
            ),
            cache_requests: counters(
                "rhumb_edge_cache_requests_total",
                "Chats and embeddings of tenants with a response cache, by outcome: hit, partial, miss or bypass.",
                "outcome",
            ),
            cache_saved_tokens: counter(
                "rhumb_edge_cache_saved_tokens_total",
                "Tokens of the prompts and responses that came from the response cache.",
            ),
            cache_evictions: counter(
                "rhumb_edge_cache_evictions_total",
                "Cached responses that were dropped before their time, for lack of memory.",
            ),
            cache_bytes: gauge("rhumb_edge_cache_bytes", "Size of the response cache."),
            issuer_fetches: counters_by(
                "rhumb_edge_issuer_fetches_total",
                "Requests for the public keys of an issuer, by outcome: fetched or failed.",
                &["issuer", "outcome"],
            ),
            websockets: Gauge(gauge("rhumb_edge_websockets", "Open WebSockets of clients.")),
            batches: Gauge(gauge("rhumb_edge_batches", "Batches that this edge runs.")),
            background_responses: Gauge(gauge(
                "rhumb_edge_background_responses",
                "Background responses that this edge runs.",
            )),
            indexings: Gauge(gauge(
                "rhumb_edge_indexings",
                "Jobs of this edge that index files for vector stores.",
            )),
            batch_lines: counters(
                "rhumb_edge_batch_lines_total",
                "Lines of batches whose result is stored, by outcome: completed or failed.",
                "outcome",
            ),
            batch_takeovers: counter(
                "rhumb_edge_batch_takeovers_total",
                "Batches that this edge has taken over from one that had fallen silent.",
            ),
            store_requests: counters_by(
                "rhumb_edge_store_requests_total",
                "Requests to the stores of files and batches, by region and outcome: ok or failed.",
                &["store", "outcome"],
            ),
            transcripts: counters_by(
                "rhumb_edge_transcripts_total",
                "Transcripts, by outcome: stored, or dropped as queue_full, too_large, unreadable, store_failed, store_full, no_store or withdrawn.",
                &["outcome"],
            ),
            tool_calls: counters_by(
                "rhumb_edge_tool_calls_total",
                "Calls of hosted tools, by outcome: succeeded, failed, unknown, refused or blocked.",
                &["tool", "outcome"],
            ),
            guard_checks: counters_by(
                "rhumb_edge_guard_checks_total",
                "Inputs and outputs by what a guard made of them: passed, flagged, blocked, failed, over-share or skipped.",
                &["guard", "of", "outcome"],
            ),
            guard_flags: counters_by(
                "rhumb_edge_guard_flags_total",
                "Inputs and outputs that a guard has flagged or blocked, by category.",
                &["guard", "of", "category"],
            ),
            guard_findings: GuardFindings::new(counters_by(
                "rhumb_edge_guard_findings_total",
                "Inputs and outputs that a rule or the model of a guard has blocked, masked or flagged. After 1,000 series, further tenants count as (others).",
                &["guard", "rule", "of", "outcome", "tenant"],
            )),
            guard_queued_calls: Gauge(gauge(
                "rhumb_edge_guard_queued_calls",
                "Calls that wait in the queues of the models of guards.",
            )),
            guard_bytes: counters(
                "rhumb_edge_guard_bytes_total",
                "Text that was sent to the model of a guard.",
                "guard",
            ),
            guard_call_seconds: prometheus::register_histogram_vec_with_registry!(
                "rhumb_edge_guard_call_seconds",
                "Duration of calls of the model of a guard.",
                &["guard"],
                FIRST_TOKEN_SECONDS.to_vec(),
                registry
            )
            .expect(UNIQUE),
            hedges: counters(
                "rhumb_edge_hedges_total",
                "Second attempts that were started because the first one was slow, by which of them won.",
                "winner",
            ),
            budget_refused: counters(
                "rhumb_edge_budget_refused_total",
                "Attempts that were not made because the budget was exhausted, by budget.",
                "budget",
            ),
            quota_tenants: gauge("rhumb_edge_quota_tenants", "Tenants whose limits this edge enforces now."),
            over_limit: counters("rhumb_edge_over_limit_total", "Requests rejected by a limit.", "limit"),
            degraded: counters(
                "rhumb_edge_degraded_total",
                "Requests near a limit that got a lower priority or a lower limit of output tokens.",
                "action",
            ),
            paid_alone: counter(
                "rhumb_edge_quota_alone_total",
                "Requests admitted while no voter was reachable for quota credit.",
            ),
            client_retries: counter(
                "rhumb_edge_client_retries_total",
                "Requests that the client marked as a retry.",
            ),
            connections: gauge("rhumb_edge_connections", "Open client connections."),
            connections_refused: counter(
                "rhumb_edge_connections_refused_total",
                "Client connections rejected at a limit: in total, for one address, or before a PROXY header.",
            ),
            proxy_headers_refused: counters(
                "rhumb_edge_proxy_headers_refused_total",
                "Connections from load balancers closed for a missing or malformed PROXY header, by reason.",
                "reason",
            ),
            panics: counter("rhumb_edge_panics_total", "Requests that panicked. Each one is a bug in Rhumb."),
            intent_revision: gauges(
                "rhumb_edge_intent_revision",
                "Revision of the intent in use; 0 = none.",
                "interest",
            ),
            intent_live: gauges(
                "rhumb_edge_intent_live",
                "1 while a voter sends updates; 0 = using the last saved snapshot.",
                "interest",
            ),
            updates_rejected: counters(
                "rhumb_edge_intent_refused_total",
                "Updates of the intent that this edge rejected.",
                "interest",
            ),
            keys: gauge("rhumb_edge_keys", "API keys in the tenant table."),
            tenants: gauge("rhumb_edge_tenants", "Tenants in the tenant table."),
            nodes: gauge("rhumb_edge_nodes", "Nodes in the routing table."),
            nodes_serving: gauge("rhumb_edge_nodes_serving", "Nodes that serve at least one model version."),
            certificate_expiry_seconds: gauge(
                "rhumb_edge_certificate_expiry_seconds",
                "Unix time at which this edge's own certificate expires.",
            ),
            public_certificate_expiry_seconds: register_int_gauge_vec_with_registry!(
                "rhumb_edge_public_certificate_expiry_seconds",
                "Unix time at which the certificate for HTTPS clients expires.",
                &[],
                registry
            )
            .expect(UNIQUE),
            named_certificate_expiry_seconds: register_int_gauge_vec_with_registry!(
                "rhumb_edge_named_certificate_expiry_seconds",
                "Unix time at which each certificate of `rhumb domain tls list` expires.",
                &["name"],
                registry
            )
            .expect(UNIQUE),
            usage: UsageMetrics {
                records: counters(
                    "rhumb_edge_usage_records_total",
                    "Usage records of finished requests, by outcome.",
                    "outcome",
                ),
                roll_ups: counters(
                    "rhumb_edge_usage_roll_ups_total",
                    "Usage roll-ups sent to the ledger, by its reply.",
                    "outcome",
                ),
                lag_seconds: seconds(
                    "rhumb_edge_usage_lag_seconds",
                    "Longest time per roll-up from the end of a request until the ledger counted it.",
                    &GAP_SECONDS,
                ),
                too_old: counter(
                    "rhumb_edge_usage_too_old_total",
                    "Requests missing from the ledger because it had already closed their hour.",
                ),
                open: gauge(
                    "rhumb_edge_usage_open",
                    "Usage records of requests whose end is not on disk yet.",
                ),
                unshipped: gauges(
                    "rhumb_edge_usage_unshipped",
                    "Finished usage records not yet sent to the ledger, to files or to Kafka.",
                    "to",
                ),
                exported: counters(
                    "rhumb_edge_usage_exported_total",
                    "Usage records exported to files or to Kafka.",
                    "to",
                ),
                export_failures: counters(
                    "rhumb_edge_usage_export_failures_total",
                    "Failed exports of usage records; each is retried.",
                    "to",
                ),
                bytes: gauge("rhumb_edge_usage_bytes", "Disk space used by the usage log."),
                full: gauge(
                    "rhumb_edge_usage_full",
                    "1 while the usage log takes no records: it is full, or its disk fails.",
                ),
                refused: counter(
                    "rhumb_edge_usage_refused_total",
                    "Requests for which the usage log had no room for a record.",
                ),
                tallied: counter(
                    "rhumb_edge_usage_tallied_total",
                    "Requests counted in sums, without a record of their own.",
                ),
                syncs: counter(
                    "rhumb_edge_usage_syncs_total",
                    "Times that the usage log was synced to disk.",
                ),
                read_bytes: counter(
                    "rhumb_edge_usage_read_bytes_total",
                    "Bytes read back from the usage log to send them on.",
                ),
                sync_failures: counter(
                    "rhumb_edge_usage_sync_failures_total",
                    "Failed syncs of the usage log.",
                ),
                damaged_frames: counter(
                    "rhumb_edge_usage_damaged_frames_total",
                    "Damaged places in the usage log that were skipped.",
                ),
            },
            quota_store: gauges(
                "rhumb_edge_quota_store",
                "1 for the quota store in use: embedded, redis, or local while Redis is unavailable.",
                "state",
            ),
            quota_store_failures: counters(
                "rhumb_edge_quota_store_failures_total",
                "Failures of the Redis server that the edges of a region share, by reason.",
                "reason",
            ),
            quota_take_seconds: seconds(
                "rhumb_edge_quota_take_seconds",
                "Duration of round trips to the Redis server that the edges of a region share.",
                &QUOTA_TAKE_SECONDS,
            ),
            registry,
        };
        // `rate` misses the first event of a series that begins with it.
        for (counters, labels) in [
            (&metrics.over_limit, &Limit::ALL.map(Limit::as_str)[..]),
            (&metrics.traces, &["exported", "failed", "dropped"]),
            (&metrics.resumes, &["exact", "approximate", "refused", "failed"]),
            (&metrics.suspicions, &["false-alarm", "left"]),
            (&metrics.hedges, &["first", "second", "none"]),
            (&metrics.fallbacks, &["other-version", "fallback", "long-context"]),
            (&metrics.budget_refused, &["retry", "hedge", "resume"]),
            (&metrics.proxy_headers_refused, &["absent", "too-long", "cut-short", "late", "malformed"]),
            (&metrics.updates_rejected, &["routing", "tenants"]),
            (&metrics.usage.records, &usage::Outcome::ALL.map(usage::Outcome::as_str)),
            (&metrics.degraded, &["lower-class", "cap-output"]),
            (&metrics.usage.roll_ups, &["applied", "repeated", "out-of-order", "refused", "unanswered"]),
        ] {
            labels.iter().for_each(|label| counters.with_label_values(&[label]).reset());
        }
        metrics
    }

    /// Begins the series of new models, regions and versions with 0.
    pub(crate) fn follow(&self, table: &RoutingTable) {
        self.breakdown.follow(table);
        for (model, traffic) in &table.traffic {
            for outcome in ["complete", "rejected", "no-capacity", "failed", "skipped"] {
                self.shadow_requests.with_label_values(&[model.as_str(), outcome]);
            }
            for version in ["old", "new"].into_iter().filter(|_| traffic.rollout.is_some()) {
                for outcome in ["given-up", "good", "failed", "rejected", "empty", "cut", "no-room"] {
                    self.rollout_attempts.with_label_values(&[model.as_str(), version, outcome]);
                }
            }
        }
    }

    /// Shows which quota store is in use now.
    pub(crate) fn quota_store_is(&self, state: &str) {
        for other in ["embedded", "redis", "local"] {
            self.quota_store.with_label_values(&[other]).set(i64::from(other == state));
        }
    }

    pub(crate) fn traffic(&self) -> Traffic {
        let ended = |how: Ended| self.requests[how as usize].get();
        Traffic {
            in_flight: self.requests_in_flight.get().try_into().unwrap_or(0),
            requests: Ended::ALL.into_iter().map(ended).sum(),
            unserved: ended(Ended::Refused) + ended(Ended::Broken),
            completion_tokens: self.completion_tokens.get(),
            ..self.breakdown.traffic()
        }
    }

    pub(crate) fn to_text(&self) -> String {
        TextEncoder::new().encode_to_string(&self.registry.gather()).expect("memory takes every write")
    }
}

fn signed(value: u64) -> i64 {
    i64::try_from(value).unwrap_or(i64::MAX)
}

const UNIQUE: &str = "each name is used once in this file";
/// The buckets of OpenTelemetry's gen_ai.server.time_to_first_token, so that dashboards agree.
const FIRST_TOKEN_SECONDS: [f64; 16] =
    [0.001, 0.005, 0.01, 0.02, 0.04, 0.06, 0.08, 0.1, 0.25, 0.5, 0.75, 1.0, 2.5, 5.0, 7.5, 10.0];
const GAP_SECONDS: [f64; 11] = [0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0, 30.0];
const QUOTA_TAKE_SECONDS: [f64; 10] = [0.0001, 0.00025, 0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1];
