//! The destinations of exported usage records, and a task for each log and destination.

use crate::base::config::Config;
use crate::base::metrics::UsageMetrics;
use std::sync::Arc;
use tokio::sync::watch;
use tokio_util::task::AbortOnDropHandle;
use usage::export::{Exported, Exporter, Files, Sink, Store, StoreError};
use usage::{EdgeId, UsageLog};

/// All configured destinations.
pub(crate) struct Destinations {
    files: Option<Store>,
    #[cfg(feature = "kafka")]
    kafka: Option<usage::Topic>,
}

/// The export of one log to one destination. Dropping it stops its task.
pub(crate) struct Export {
    to: &'static str,
    exported: watch::Receiver<Exported>,
    /// What the metrics have counted already.
    measured: Exported,
    task: AbortOnDropHandle<()>,
}

impl Destinations {
    /// Creates the directory if it does not exist. Blocks.
    pub(crate) fn open(config: &Config) -> Result<Self, StoreError> {
        Ok(Self {
            files: config.export.as_ref().map(Store::create).transpose()?,
            #[cfg(feature = "kafka")]
            kafka: config.kafka.clone(),
        })
    }

    /// Starts an export to each destination. They run until `last`, and then until every record is stored.
    pub(crate) fn start(
        &self,
        log: &Arc<UsageLog>,
        edge: &EdgeId,
        last: impl Future<Output = ()> + Clone + Send + 'static,
    ) -> Vec<Export> {
        let mut exports = Vec::new();
        if let Some(store) = &self.files {
            let files = Files::new(store.clone(), edge.clone(), log.options().bytes_max);
            exports.push(Export::start("files", log, files, last.clone()));
        }
        #[cfg(feature = "kafka")]
        if let Some(topic) = &self.kafka {
            let kafka = usage::export::Kafka::new(topic.clone(), log.id());
            exports.push(Export::start("kafka", log, kafka, last));
        }
        exports
    }
}

impl Export {
    fn start(
        to: &'static str,
        log: &Arc<UsageLog>,
        sink: impl Sink,
        last: impl Future<Output = ()> + Send + 'static,
    ) -> Self {
        let exporter = Exporter::new(log.clone(), sink);
        let exported = exporter.exported();
        let measured = *exported.borrow();
        Self { to, exported, measured, task: AbortOnDropHandle::new(tokio::spawn(exporter.run(last))) }
    }

    /// The destination, as a label of metrics.
    pub(crate) fn to(&self) -> &'static str {
        self.to
    }

    /// All records up to this sequence are stored.
    pub(crate) fn durable(&self) -> u64 {
        self.exported.borrow().durable
    }

    /// Adds what was exported since the last call.
    pub(crate) fn measure(&mut self, metrics: &UsageMetrics) {
        let now = *self.exported.borrow();
        let (rows, failures) = (now.rows - self.measured.rows, now.failures - self.measured.failures);
        metrics.exported.with_label_values(&[self.to]).inc_by(rows);
        metrics.export_failures.with_label_values(&[self.to]).inc_by(failures);
        self.measured = now;
    }

    /// Returns once every record is stored and the task has released the log.
    pub(crate) async fn ended(&mut self) {
        // A panic in the task was already logged.
        let _ = (&mut self.task).await;
    }
}
