//! Counts what the rules of guards find, by tenant. There can be a million tenants, so only the first ones are named.

use parking_lot::Mutex;
use prometheus::IntCounterVec;
use std::collections::HashSet;
use types::TenantName;

pub(crate) struct GuardFindings {
    counters: IntCounterVec,
    /// The labels of each series that names its tenant.
    named: Mutex<HashSet<String>>,
}

impl GuardFindings {
    pub(super) fn new(counters: IntCounterVec) -> Self {
        Self { counters, named: Mutex::default() }
    }

    pub(crate) fn count(&self, [guard, rule, of, outcome]: [&str; 4], tenant: &TenantName) {
        let mut labels = [guard, rule, of, outcome, tenant.as_str()];
        let series = labels.join(" ");
        let mut named = self.named.lock();
        if named.len() < NAMED_MAX {
            named.insert(series);
        } else if !named.contains(&series) {
            labels[4] = "(others)";
        }
        self.counters.with_label_values(&labels).inc();
    }
}

const NAMED_MAX: usize = 1_000;
