//! The metrics of OpenTelemetry's semantic conventions for generative AI, v0.1.0, with their buckets.

use super::series::Series;
use super::{FIRST_TOKEN_SECONDS, Finished};
use crate::base::outcome::Cause;
use prometheus::{Histogram, IntCounter};

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Operation {
    Chat,
    TextCompletion,
    Embeddings,
    /// The conventions have no name for it, as for reranking.
    Other,
}

types::text_enum! { Operation {
    Chat: "chat",
    TextCompletion: "text_completion",
    Embeddings: "embeddings",
    Other: "other",
} }

/// The metrics of one operation of one model.
pub(super) struct GenAi {
    duration: Histogram,
    input_tokens: IntCounter,
    cached_tokens: IntCounter,
    output_tokens: IntCounter,
    /// To the first token, and per further one; `None` if the operation generates none.
    pace: Option<(Histogram, Histogram)>,
}

impl GenAi {
    pub(super) fn new(series: &mut Series, model: &str, operation: Operation) -> Self {
        let labels = labels(model, operation);
        // Engines do not count the tokens of images and audio apart.
        let token_labels = [&labels[..], &[("gen_ai_token_modality", "unknown")]].concat();
        let generates = matches!(operation, Operation::Chat | Operation::TextCompletion);
        Self {
            duration: duration(series, model, operation, None),
            input_tokens: series.counter(
                "gen_ai_client_inference_usage_input_tokens_total",
                "Billed prompt tokens, including cached ones.",
                &token_labels,
            ),
            cached_tokens: series.counter(
                "gen_ai_client_inference_usage_cache_read_input_tokens_total",
                "Prompt tokens that an engine had in its cache.",
                &token_labels,
            ),
            output_tokens: series.counter(
                "gen_ai_client_inference_usage_output_tokens_total",
                "Billed output tokens.",
                &token_labels,
            ),
            pace: generates.then(|| {
                (
                    series.seconds(
                        "gen_ai_server_time_to_first_token_seconds",
                        "Time to the first token of complete responses, where the edge sees it.",
                        &labels,
                        &FIRST_TOKEN_SECONDS,
                    ),
                    series.seconds(
                        "gen_ai_server_time_per_output_token_seconds",
                        "Mean time per token after the first, once for each complete response.",
                        &labels,
                        &PER_TOKEN_SECONDS,
                    ),
                )
            }),
        }
    }

    pub(super) fn count(&self, request: &Finished) {
        self.input_tokens.inc_by(request.prompt_tokens);
        self.cached_tokens.inc_by(request.cached_tokens);
        self.output_tokens.inc_by(request.completion_tokens);
        if request.cause.is_some() {
            return;
        }
        self.duration.observe(request.duration.as_secs_f64());
        if let (Some((to_first, per_token)), Some(first)) = (&self.pace, request.first_token) {
            to_first.observe(first.as_secs_f64());
            if request.completion_tokens > 1 {
                let rest = request.duration.saturating_sub(first);
                per_token.observe(rest.as_secs_f64() / (request.completion_tokens - 1) as f64);
            }
        }
    }
}

pub(super) fn duration(
    series: &mut Series,
    model: &str,
    operation: Operation,
    cause: Option<Cause>,
) -> Histogram {
    let error = cause.map(|cause| ("error_type", cause.as_str()));
    let labels = Vec::from_iter(labels(model, operation).into_iter().chain(error));
    series.seconds(
        "gen_ai_server_request_duration_seconds",
        "Time from the headers of a request to the end of its response.",
        &labels,
        &DURATION_SECONDS,
    )
}

fn labels(model: &str, operation: Operation) -> [(&str, &str); 3] {
    [
        ("gen_ai_operation_name", operation.as_str()),
        ("gen_ai_provider_name", PROVIDER),
        ("gen_ai_request_model", model),
    ]
}

pub(crate) const PROVIDER: &str = "rhumb";
const DURATION_SECONDS: [f64; 14] =
    [0.01, 0.02, 0.04, 0.08, 0.16, 0.32, 0.64, 1.28, 2.56, 5.12, 10.24, 20.48, 40.96, 81.92];
const PER_TOKEN_SECONDS: [f64; 13] =
    [0.01, 0.025, 0.05, 0.075, 0.1, 0.15, 0.2, 0.3, 0.4, 0.5, 0.75, 1.0, 2.5];
