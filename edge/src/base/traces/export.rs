//! Sends kept traces to the collector in batches, one batch at a time.

use super::collector::{Collector, NotSent};
use super::{QueuedTrace, spans};
use crate::base::metrics::Metrics;
use bytes::Bytes;
use opentelemetry_proto::tonic::collector::trace::v1::ExportTraceServiceRequest;
use opentelemetry_proto::tonic::common::v1::InstrumentationScope;
use opentelemetry_proto::tonic::resource::v1::Resource;
use opentelemetry_proto::tonic::trace::v1::{ResourceSpans, ScopeSpans};
use prost::Message;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc::UnboundedReceiver;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;
use types::{Backoff, NodeKey};

pub(super) async fn run(
    mut kept: UnboundedReceiver<QueuedTrace>,
    collector: Collector,
    edge: NodeKey,
    metrics: Arc<Metrics>,
    emptied: CancellationToken,
) {
    let mut is_failing = false;
    while let Some(first) =
        emptied.run_until_cancelled(kept.recv()).await.flatten().or_else(|| kept.try_recv().ok())
    {
        if kept.len() < BATCH_TRACES {
            emptied.run_until_cancelled(sleep(BATCH_WAIT)).await;
        }
        let waiting = [first].into_iter().chain(std::iter::from_fn(|| kept.try_recv().ok()));
        let (traces, body) = batch(waiting, &edge);
        let sent = send(&collector, body).await;
        metrics.traces.with_label_values(&[if sent.is_ok() { "exported" } else { "failed" }]).inc_by(traces);
        match (&sent, std::mem::replace(&mut is_failing, sent.is_err())) {
            (Err(error), false) => {
                tracing::warn!(error = error.why, "cannot export traces; check `traces` and the collector");
            }
            (Ok(()), true) => tracing::info!("traces are exported again"),
            _ => {}
        }
    }
}

/// Takes as many traces as fit, and returns their number and the message.
fn batch(mut waiting: impl Iterator<Item = QueuedTrace>, edge: &NodeKey) -> (u64, Bytes) {
    let (mut traces, mut spans) = (0, Vec::new());
    while spans.len() < BATCH_SPANS
        && let Some(QueuedTrace { context, decision, request, .. }) = waiting.next()
    {
        spans.extend(spans::from_record(context, &decision.explained(""), &request));
        traces += 1;
    }
    let attributes = vec![
        spans::text("service.name", "rhumb-edge"),
        spans::text("service.version", daemon::package::release()),
        spans::text("service.instance.id", edge),
        spans::text("cloud.region", &edge.region),
    ];
    let scope = Some(InstrumentationScope { name: "rhumb".to_owned(), ..InstrumentationScope::default() });
    let resource_spans = vec![ResourceSpans {
        resource: Some(Resource { attributes, ..Resource::default() }),
        scope_spans: vec![ScopeSpans { scope, spans, ..ScopeSpans::default() }],
        ..ResourceSpans::default()
    }];
    (traces, ExportTraceServiceRequest { resource_spans }.encode_to_vec().into())
}

async fn send(collector: &Collector, body: Bytes) -> Result<(), NotSent> {
    for retry in 0..RETRIES {
        match collector.send(body.clone()).await {
            Err(error) if error.may_pass => sleep(BACKOFF.delay(retry)).await,
            result => return result,
        }
    }
    collector.send(body).await
}

/// About 400 kB, far below the 4 MB that collectors accept.
const BATCH_SPANS: usize = 1_024;
/// With fewer than this, a batch waits for more.
const BATCH_TRACES: usize = 128;
const BATCH_WAIT: Duration = Duration::from_millis(500);
/// They outlast the restart of a collector.
const RETRIES: u32 = 5;
const BACKOFF: Backoff = Backoff { first: Duration::from_millis(500), max: Duration::from_secs(8) };
