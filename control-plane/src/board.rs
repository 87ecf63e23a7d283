//! The latest inventory of each agent, and the demand and traffic of each edge, whichever voter they were sent to.

use bytes::Bytes;
use parking_lot::Mutex;
use proto::{BadMessage, v1};
use serde::de::DeserializeOwned;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};
use telemetry::report::Report;
use types::NodeKey;
use types::fleet::{Demand, Inventory};

#[derive(Default)]
pub(crate) struct Boards {
    pub(crate) inventories: Board<Inventory>,
    pub(crate) demands: Board<Demand>,
    pub(crate) traffic: Board<Report>,
    /// From this voter's planner, for its briefings.
    pub(crate) speeds: Mutex<types::briefing::Speeds>,
}

#[derive(Default)]
pub(crate) struct Board<T>(Mutex<Entries<T>>);

#[derive(Default)]
struct Entries<T> {
    by_host: BTreeMap<NodeKey, Entry<T>>,
    bytes: usize,
}

struct Entry<T> {
    json: Bytes,
    report: Arc<T>,
    made: Instant,
    /// It came from its host, and not from another voter.
    is_own: bool,
}

impl<T: DeserializeOwned> Board<T> {
    pub(crate) fn add(&self, host: NodeKey, json: Bytes, now: Instant) -> Result<(), BadMessage> {
        self.insert(host, json, now, true)
    }

    /// An invalid report is left out, as if it had never arrived.
    pub(crate) fn add_from_voter(&self, reports: Vec<v1::FleetReport>, now: Instant) {
        for v1::FleetReport { json, host, age_ms, .. } in reports {
            if let (Ok(host), Some(made)) = (host.parse(), now.checked_sub(Duration::from_millis(age_ms))) {
                let _ = self.insert(host, json, made, false);
            }
        }
    }

    fn insert(&self, host: NodeKey, json: Bytes, made: Instant, is_own: bool) -> Result<(), BadMessage> {
        // Most nodes report the same each second.
        let same = self.0.lock().by_host.get(&host).filter(|it| it.json == json).map(|it| it.report.clone());
        let report = same.map_or_else(|| proto::json::parse("json", &json).map(Arc::new), Ok)?;
        let Entries { by_host, bytes } = &mut *self.0.lock();
        let before = by_host.get(&host);
        if before.is_some_and(|before| before.made > made) {
            return Ok(());
        }
        let after = *bytes + json.len() - before.map_or(0, |before| before.json.len());
        if after > BYTES_MAX {
            return Err(BadMessage::malformed("json", "the reports of all hosts together are too large"));
        }
        *bytes = after;
        // A copy, because a slice would keep the whole message of a voter alive.
        by_host.insert(host, Entry { json: Bytes::copy_from_slice(&json), report, made, is_own });
        Ok(())
    }

    /// Older reports are dropped: what they said is unknown now, and not zero.
    pub(crate) fn fresh(&self, now: Instant) -> BTreeMap<NodeKey, Arc<T>> {
        self.with_ages(now).into_iter().map(|(host, report, _)| (host, report)).collect()
    }

    pub(crate) fn with_ages(&self, now: Instant) -> Vec<(NodeKey, Arc<T>, Duration)> {
        let Entries { by_host, bytes } = &mut *self.0.lock();
        let old = by_host.extract_if(.., |_, entry| now.saturating_duration_since(entry.made) > AGE_MAX);
        *bytes -= old.map(|(_, entry)| entry.json.len()).sum::<usize>();
        let age = |entry: &Entry<T>| now.saturating_duration_since(entry.made);
        by_host.iter().map(|(host, entry)| (host.clone(), entry.report.clone(), age(entry))).collect()
    }

    /// For the other voters.
    pub(crate) fn own(&self, now: Instant) -> Vec<v1::FleetReport> {
        let wire = |(host, entry): (&NodeKey, &Entry<T>)| v1::FleetReport {
            json: entry.json.clone(),
            host: host.to_string(),
            age_ms: now.saturating_duration_since(entry.made).as_millis() as u64,
            traffic: Bytes::new(),
        };
        self.0.lock().by_host.iter().filter(|(_, entry)| entry.is_own).map(wire).collect()
    }
}

const AGE_MAX: Duration = Duration::from_secs(5);
/// Some 40,000 nodes with eight busy GPUs, or a thousand edges that use 500 servers each. All boards and the load
/// of nodes must fit into one message between voters.
const BYTES_MAX: usize = 64 << 20;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_newest_report_counts_until_it_is_old_and_only_own_ones_are_passed_on() {
        let (board, start) = (Board::<Inventory>::default(), Instant::now() + Duration::from_secs(60));
        let (json, at) = (
            |gib| Bytes::from(format!(r#"{{"memory_gib":{gib},"newer":1}}"#)),
            |s| start + Duration::from_secs(s),
        );
        let heard = |host: &str, json, age_ms| v1::FleetReport {
            json,
            host: host.to_owned(),
            age_ms,
            traffic: Bytes::new(),
        };
        let memory = |seconds| board.fresh(at(seconds)).values().map(|it| it.memory_gib).collect::<Vec<_>>();
        board.add("a/n1".parse().unwrap(), json(1), at(1)).unwrap();
        let others = [
            ("a/n1", json(2), 3_000),
            ("a/n2", json(3), 0),
            ("a/n3", "[".into(), 0),
            ("a/n4", json(4), u64::MAX),
        ];
        board.add_from_voter(others.map(|(host, json, age_ms)| heard(host, json, age_ms)).into(), at(3));
        assert_eq!((memory(3), board.own(at(3))), (vec![1, 3], vec![heard("a/n1", json(1), 2_000)]));
        let huge = format!(r#"{{"newer":"{}"}}"#, "x".repeat(BYTES_MAX));
        assert!(board.add("a/n5".parse().unwrap(), huge.into(), at(3)).is_err());
        assert_eq!((memory(7), memory(9), board.0.lock().bytes), (vec![3], vec![], 0));
    }
}
