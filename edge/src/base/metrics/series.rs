//! Metrics with fixed labels. A request counts in them without hashing a label, and they leave the page when dropped.

use prometheus::core::Collector;
use prometheus::proto::MetricFamily;
use prometheus::{Counter, Histogram, HistogramOpts, IntCounter, Opts};

#[derive(Default)]
pub(super) struct Series(Vec<Box<dyn Collector>>);

type Labels<'a> = &'a [(&'a str, &'a str)];

impl Series {
    pub(super) fn counter(&mut self, name: &str, help: &str, labels: Labels<'_>) -> IntCounter {
        self.add(IntCounter::with_opts(options(name, help, labels)))
    }

    pub(super) fn float_counter(&mut self, name: &str, help: &str, labels: Labels<'_>) -> Counter {
        self.add(Counter::with_opts(options(name, help, labels)))
    }

    pub(super) fn seconds(
        &mut self,
        name: &str,
        help: &str,
        labels: Labels<'_>,
        buckets: &[f64],
    ) -> Histogram {
        self.add(Histogram::with_opts(
            HistogramOpts::from(options(name, help, labels)).buckets(buckets.to_vec()),
        ))
    }

    pub(super) fn collect(&self) -> impl Iterator<Item = MetricFamily> {
        self.0.iter().flat_map(|metric| metric.collect())
    }

    fn add<M: Collector + Clone + 'static>(&mut self, metric: prometheus::Result<M>) -> M {
        let metric = metric.expect("names are constants, and a label may have any value");
        self.0.push(Box::new(metric.clone()));
        metric
    }
}

fn options(name: &str, help: &str, labels: Labels<'_>) -> Opts {
    labels.iter().fold(Opts::new(name, help), |options, (label, value)| options.const_label(*label, *value))
}
