//! Sums of usage for which there was no room in the log. Pure, with a limited number of rows.

use std::collections::BTreeMap;
use types::roll_up::Sums;
use types::{KeyId, ModelName, ModelVersion, TenantName, UnixMs};

/// Usage during one hour, without records of single requests.
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct Tally {
    /// `None` for the usage that did not fit into the other rows.
    pub of: Option<TallyOf>,
    /// Hours since 1970. If `of` is `None`, the latest hour.
    pub hour: u64,
    #[serde(flatten)]
    pub sums: Sums,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, serde::Serialize, serde::Deserialize)]
pub struct TallyOf {
    pub tenant: TenantName,
    pub key: KeyId,
    pub model: ModelName,
    pub version: ModelVersion,
}

#[derive(Debug, Default)]
pub(crate) struct Tallies {
    rows: BTreeMap<(TallyOf, u64), Sums>,
    everything_else: Option<(u64, Sums)>,
}

impl Tallies {
    pub(crate) fn is_empty(&self) -> bool {
        self.rows.is_empty() && self.everything_else.is_none()
    }

    pub(crate) fn rows(&self) -> usize {
        self.rows.len() + usize::from(self.everything_else.is_some())
    }

    pub(crate) fn count(&mut self, of: TallyOf, at: UnixMs, sums: Sums) {
        self.add(Some(of), at.0 / HOUR_MS, sums);
    }

    /// Adds tallies that could not be moved to the log, or that an earlier process has left.
    pub(crate) fn merge(&mut self, tallies: impl IntoIterator<Item = Tally>) {
        for tally in tallies {
            self.add(tally.of, tally.hour, tally.sums);
        }
    }

    pub(crate) fn list(&self) -> Vec<Tally> {
        let tally = |of, hour, sums| Tally { of, hour, sums };
        let named = self.rows.iter().map(|((of, hour), sums)| tally(Some(of.clone()), *hour, *sums));
        named.chain(self.everything_else.iter().map(|(hour, sums)| tally(None, *hour, *sums))).collect()
    }

    fn add(&mut self, of: Option<TallyOf>, hour: u64, sums: Sums) {
        if let Some(of) = of {
            let has_room = self.rows.len() < ROWS_MAX;
            let key = (of, hour);
            if has_room || self.rows.contains_key(&key) {
                return self.rows.entry(key).or_default().add(&sums);
            }
        }
        let (latest, sum) = self.everything_else.get_or_insert((hour, Sums::default()));
        *latest = hour.max(*latest);
        sum.add(&sums);
    }
}

/// Enough for the keys of a small edge over some hours. With the longest names, they fit into half of the reserve file.
pub(crate) const ROWS_MAX: usize = 384;

const HOUR_MS: u64 = 3_600_000;

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    pub(crate) fn subject(number: u64) -> TallyOf {
        TallyOf {
            tenant: format!("a{number:063}").parse().unwrap(),
            key: KeyId::from_random([3; 10]),
            model: "m".repeat(128).parse().unwrap(),
            version: ModelVersion::from_digest([0xff; 32]),
        }
    }

    #[test]
    fn usage_without_a_row_is_still_counted() {
        let mut tallies = Tallies::default();
        let price = types::Price { output: types::PerMillion::from_nanos(3), ..Default::default() };
        let one = Sums::for_request(Some(price), 0, 0, 10);
        for number in 0..ROWS_MAX as u64 + 5 {
            tallies.count(subject(number), UnixMs(7 * HOUR_MS + 1), one);
            tallies.count(subject(number), UnixMs(8 * HOUR_MS - 1), one);
        }
        assert_eq!(tallies.rows(), ROWS_MAX + 1);
        let list = tallies.list();
        let last = list.last().unwrap();
        assert_eq!(
            (&last.of, last.hour, last.sums.requests, last.sums.completion_tokens),
            (&None, 7, 10, 100)
        );
        assert_eq!((last.sums.cost_nanos, last.sums.unpriced_requests), (300, 0));
        assert_eq!(list.iter().map(|tally| tally.sums.requests).sum::<u64>(), 2 * (ROWS_MAX as u64 + 5));

        let mut again = Tallies::default();
        again.merge(list.clone());
        assert_eq!(again.list(), list);
    }
}
