//! What is wrong with this process itself. Its alerts read the same metrics, so they know no more than findings.

use crate::Edge;
use parking_lot::Mutex;
use std::time::{Duration, Instant};

/// For each counter, its value and when it last rose.
#[derive(Default)]
pub(crate) struct Problems(Mutex<[(u64, Option<Instant>); 2]>);

impl Problems {
    pub(crate) fn list(&self, edge: &Edge) -> Vec<String> {
        edge.usage_recorder.measure();
        let mut found = Vec::new();
        if edge.metrics.usage.full.get() > 0 {
            found.push("its usage log is full, so it cannot record usage".to_owned());
        }
        let counters = [
            (&edge.metrics.panics, "a request has panicked within the last hour, which is a bug in Rhumb"),
            (&edge.metrics.usage.too_old, "it has dropped usage that was too old for the ledger"),
        ];
        for ((counter, problem), (known, rose)) in counters.into_iter().zip(&mut *self.0.lock()) {
            if counter.get() > *known {
                *known = counter.get();
                *rose = Some(Instant::now());
            }
            if rose.is_some_and(|at| at.elapsed() < REPORTED_FOR) {
                found.push(problem.to_owned());
            }
        }
        found
    }
}

const REPORTED_FOR: Duration = Duration::from_hours(1);
