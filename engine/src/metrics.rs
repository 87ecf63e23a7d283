//! What operators see of one engine.
//!
//! The `vllm:` names are aliases, so that dashboards and gateways made for vLLM work unchanged.

use crate::queue::Queue;
use openai::FinishReason;
use prometheus::{
    Gauge, Histogram, HistogramOpts, IntCounter, IntCounterVec, IntGauge, Opts, Registry, TextEncoder,
    register_gauge_with_registry, register_histogram_with_registry, register_int_counter_vec_with_registry,
    register_int_counter_with_registry, register_int_gauge_with_registry,
};

#[derive(Debug)]
pub struct Metrics {
    registry: Registry,
    kv_tokens: usize,
    running: [IntGauge; 2],
    queued: [IntGauge; 2],
    kv_free_tokens: IntGauge,
    kv_used_share: Gauge,
    prompt_tokens: [IntCounter; 2],
    cached_tokens: IntCounter,
    completion_tokens: [IntCounter; 2],
    preemptions: [IntCounter; 2],
    requests: IntCounterVec,
    step_seconds: Histogram,
    first_token_seconds: Histogram,
}

/// How a request ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Outcome {
    Finished(FinishReason),
    Cancelled,
    Failed,
    /// No room, or draining.
    TurnedAway,
    /// The client's mistake.
    Refused,
}

impl Metrics {
    pub fn new(model: &str, kv_tokens: usize) -> Self {
        let registry = Registry::new();
        let label = |name, help| Opts::new(name, help).const_label("model_name", model);
        let seconds = |name, help, buckets: &[f64]| {
            let opts = HistogramOpts::from(label(name, help)).buckets(buckets.to_vec());
            register_histogram_with_registry!(opts, registry).expect(UNIQUE)
        };
        let gauge =
            |name, help| register_int_gauge_with_registry!(label(name, help), registry).expect(UNIQUE);
        let counter =
            |name, help| register_int_counter_with_registry!(label(name, help), registry).expect(UNIQUE);
        gauge(
            "rhumb_engine_arithmetic",
            "Version of the arithmetic; resumes are exact only between equal ones",
        )
        .set(crate::ARITHMETIC.into());
        let metrics = Self {
            kv_tokens,
            running: [
                gauge("rhumb_engine_requests_running", "Requests that run now"),
                gauge("vllm:num_requests_running", "Alias of rhumb_engine_requests_running"),
            ],
            queued: [
                gauge("rhumb_engine_requests_queued", "Requests that wait to run"),
                gauge("vllm:num_requests_waiting", "Alias of rhumb_engine_requests_queued"),
            ],
            kv_free_tokens: gauge("rhumb_engine_kv_free_tokens", "Tokens that still fit into the KV cache"),
            kv_used_share: register_gauge_with_registry!(
                label("vllm:kv_cache_usage_perc", "Used share of the KV cache, 0 to 1"),
                registry
            )
            .expect(UNIQUE),
            prompt_tokens: [
                counter(
                    "rhumb_engine_prompt_tokens_total",
                    "Prompt tokens of requests that have a first token",
                ),
                counter("vllm:prompt_tokens_total", "Alias of rhumb_engine_prompt_tokens_total"),
            ],
            cached_tokens: counter(
                "rhumb_engine_cached_tokens_total",
                "Prompt tokens that were found in the prefix cache",
            ),
            completion_tokens: [
                counter("rhumb_engine_completion_tokens_total", "Generated tokens"),
                counter("vllm:generation_tokens_total", "Alias of rhumb_engine_completion_tokens_total"),
            ],
            preemptions: [
                counter(
                    "rhumb_engine_preemptions_total",
                    "Times that a sequence lost its place in the KV cache to an older one",
                ),
                counter("vllm:num_preemptions_total", "Alias of rhumb_engine_preemptions_total"),
            ],
            requests: register_int_counter_vec_with_registry!(
                label("rhumb_engine_requests_total", "Ended requests by outcome"),
                &["outcome"],
                registry
            )
            .expect(UNIQUE),
            step_seconds: seconds(
                "rhumb_engine_step_seconds",
                "Duration of a step, including the wait for the minimum step time",
                &STEP_BUCKETS,
            ),
            first_token_seconds: seconds(
                "rhumb_engine_first_token_seconds",
                "Time from the arrival of a request to its first token",
                &FIRST_TOKEN_BUCKETS,
            ),
            registry,
        };
        // `rate` misses the first event of a series that begins with it.
        for outcome in Outcome::ALL {
            metrics.requests.with_label_values(&[outcome.label()]).reset();
        }
        metrics
    }

    pub fn stepped(&self, seconds: f64, drawn: usize, preempted: usize) {
        self.step_seconds.observe(seconds);
        self.completion_tokens.iter().for_each(|counter| counter.inc_by(drawn as u64));
        self.preemptions.iter().for_each(|counter| counter.inc_by(preempted as u64));
    }

    pub fn first_token(&self, seconds: f64, prompt_tokens: usize, cached_tokens: usize) {
        self.cached_tokens.inc_by(cached_tokens as u64);
        self.first_token_seconds.observe(seconds);
        self.prompt_tokens.iter().for_each(|counter| counter.inc_by(prompt_tokens as u64));
    }

    pub fn ended(&self, outcome: Outcome) {
        self.requests.with_label_values(&[outcome.label()]).inc();
    }

    /// The page, with gauges as they stand now.
    pub fn page(&self, queue: &Queue) -> String {
        let running = queue.running();
        let free = queue.load().kv_free_tokens();
        self.running.iter().for_each(|gauge| gauge.set(running as i64));
        let queued = queue.accepted().saturating_sub(running);
        self.queued.iter().for_each(|gauge| gauge.set(queued as i64));
        self.kv_free_tokens.set(free as i64);
        self.kv_used_share.set((self.kv_tokens - free) as f64 / self.kv_tokens.max(1) as f64);
        TextEncoder::new().encode_to_string(&self.registry.gather()).expect("our own metrics always encode")
    }
}

impl Outcome {
    /// One for each label.
    const ALL: [Self; 6] = [
        Self::Finished(FinishReason::Length),
        Self::Finished(FinishReason::Stop),
        Self::Cancelled,
        Self::Failed,
        Self::TurnedAway,
        Self::Refused,
    ];

    fn label(self) -> &'static str {
        match self {
            Self::Finished(FinishReason::Length) => "length",
            Self::Finished(_) => "stop",
            Self::Cancelled => "cancelled",
            Self::Failed => "failed",
            Self::TurnedAway => "turned-away",
            Self::Refused => "refused",
        }
    }
}

const UNIQUE: &str = "each name is used once in this file";
const STEP_BUCKETS: [f64; 12] = [0.0005, 0.001, 0.002, 0.005, 0.01, 0.02, 0.03, 0.05, 0.1, 0.2, 0.5, 1.0];
const FIRST_TOKEN_BUCKETS: [f64; 12] = [0.005, 0.01, 0.02, 0.05, 0.1, 0.2, 0.5, 1.0, 2.0, 5.0, 10.0, 30.0];
