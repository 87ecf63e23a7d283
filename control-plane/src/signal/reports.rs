//! The latest load report of each node. Reports that are too old are left out, because their load is unknown, not zero.

use parking_lot::Mutex;
use proto::signal::NodeReport;
use proto::v1;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};
use types::NodeKey;

#[derive(Default)]
pub(super) struct Reports {
    tables: Mutex<Tables>,
}

#[derive(Default)]
struct Tables {
    /// Received from agents.
    own: Table,
    /// Received from other voters.
    others: Table,
}

#[derive(Default)]
struct Table(BTreeMap<NodeKey, Entry>);

struct Entry {
    report: NodeReport,
    made: Instant,
}

impl Reports {
    /// Adds a report from an agent. Returns false if there are too many nodes.
    pub(super) fn add(&self, report: NodeReport, now: Instant) -> bool {
        self.tables.lock().own.add(report, now)
    }

    /// Adds reports from another voter, which sets the age of each.
    pub(super) fn add_from_voter(&self, reports: Vec<NodeReport>, now: Instant) {
        let mut tables = self.tables.lock();
        for report in reports {
            if report.age > AGE_MAX {
                continue;
            }
            let made = now.checked_sub(report.age).unwrap_or(now);
            tables.others.add(report, made);
        }
    }

    /// Removes reports that are too old to send.
    pub(super) fn remove_old(&self, now: Instant) {
        let mut tables = self.tables.lock();
        let Tables { own, others } = &mut *tables;
        for table in [own, others] {
            table.0.retain(|_, entry| now.saturating_duration_since(entry.made) <= AGE_MAX);
        }
    }

    /// The reports that agents sent to this voter.
    pub(super) fn own(&self, now: Instant) -> Vec<v1::NodeReport> {
        self.tables.lock().own.0.values().filter_map(|entry| entry.to_wire(now)).collect()
    }

    /// The newest report of each node, from any voter.
    pub(super) fn all(&self, now: Instant) -> Vec<v1::NodeReport> {
        let tables = self.tables.lock();
        let mut newest: BTreeMap<&NodeKey, &Entry> = tables.own.0.iter().collect();
        for (node, entry) in &tables.others.0 {
            let own = newest.entry(node).or_insert(entry);
            if own.made < entry.made {
                *own = entry;
            }
        }
        newest.values().filter_map(|entry| entry.to_wire(now)).collect()
    }

    /// The number of nodes that report to this voter.
    pub(super) fn count(&self) -> usize {
        self.tables.lock().own.0.len()
    }
}

impl Table {
    /// Keeps the newer of two reports.
    fn add(&mut self, report: NodeReport, made: Instant) -> bool {
        let is_full = self.0.len() >= NODES_MAX;
        match self.0.get_mut(&report.node) {
            Some(before) if before.made <= made => *before = Entry { report, made },
            Some(_) => {}
            None if is_full => return false,
            None => {
                self.0.insert(report.node.clone(), Entry { report, made });
            }
        }
        true
    }
}

impl Entry {
    fn to_wire(&self, now: Instant) -> Option<v1::NodeReport> {
        let age = now.saturating_duration_since(self.made);
        let age_ms = u64::try_from(age.as_millis()).unwrap_or(u64::MAX);
        (age <= AGE_MAX).then(|| v1::NodeReport { age_ms, ..(&self.report).into() })
    }
}

/// The largest number of nodes in the intent.
const NODES_MAX: usize = 50_000;
/// An older report says nothing about the current load.
const AGE_MAX: Duration = Duration::from_secs(5);

#[cfg(test)]
mod tests {
    use super::*;

    fn report(node: &str, age_ms: u64) -> NodeReport {
        NodeReport { node: node.parse().unwrap(), loads: Vec::new(), age: Duration::from_millis(age_ms) }
    }

    fn to_wire(reports: &[v1::NodeReport]) -> Vec<(String, u64)> {
        reports.iter().map(|report| (format!("{}/{}", report.region, report.node), report.age_ms)).collect()
    }

    fn at(start: Instant, ms: u64) -> Instant {
        start + Duration::from_millis(ms)
    }

    #[test]
    fn the_newest_report_wins_and_old_ones_are_left_out() {
        let (reports, start) = (Reports::default(), Instant::now() + Duration::from_secs(60));
        // The age in a report from an agent is ignored.
        assert!(reports.add(report("us-east/n1", 4_000), start));
        reports.add_from_voter(vec![report("us-east/n1", 500), report("eu-west/n2", 100)], at(start, 1_000));
        let now = at(start, 2_000);
        assert_eq!(to_wire(&reports.own(now)), [("us-east/n1".to_owned(), 2_000)]);
        let all = [("eu-west/n2".to_owned(), 1_100), ("us-east/n1".to_owned(), 1_500)];
        assert_eq!(to_wire(&reports.all(now)), all);
        // An older report from another voter replaces nothing.
        reports.add_from_voter(vec![report("us-east/n1", 1_900)], now);
        assert_eq!(to_wire(&reports.all(now)), all);
        assert_eq!(to_wire(&reports.all(at(start, 5_600))), [("eu-west/n2".to_owned(), 4_700)]);
        reports.remove_old(at(start, 60_000));
        assert_eq!((reports.count(), reports.tables.lock().others.0.len()), (0, 0));
    }

    #[test]
    fn reports_that_arrive_too_old_are_ignored() {
        let reports = Reports::default();
        reports.add_from_voter(
            vec![report("us-east/n1", 5_001), report("us-east/n2", u64::MAX)],
            Instant::now(),
        );
        assert_eq!(reports.tables.lock().others.0.len(), 0);
    }

    #[test]
    fn the_number_of_nodes_is_bounded() {
        let (reports, now) = (Reports::default(), Instant::now());
        for number in 0..NODES_MAX {
            assert!(reports.add(report(&format!("us-east/n{number}"), 0), now));
        }
        assert!(!reports.add(report("us-east/one-more", 0), now));
        assert!(reports.add(report("us-east/n7", 0), now), "known nodes can still report");
    }
}
