//! Durations in buckets that grow by 15 %. Unlike percentiles, these can be added up over edges, regions and time.

use serde::{Deserialize, Serialize};
use std::time::Duration;

/// Only the buckets from the first to the last one in use are kept, which are a few dozen.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Histogram {
    pub(crate) first: u8,
    pub(crate) counts: Vec<u64>,
}

impl Histogram {
    pub fn observe(&mut self, duration: Duration) {
        let bucket = (duration.as_secs_f64() * 1e3 / SHORTEST_MS).ln() / GROWTH.ln();
        self.add_run((bucket as usize).min(BUCKETS - 1), &[1]);
    }

    pub fn is_empty(&self) -> bool {
        self.counts.is_empty()
    }

    /// The time in which this share of the observations has ended, in milliseconds. `None` without any.
    pub fn quantile_ms(&self, share: f64) -> Option<f64> {
        let mut rank = share * self.counts.iter().map(|count| *count as f64).sum::<f64>();
        for (bucket, count) in (usize::from(self.first)..).zip(&self.counts).filter(|(_, count)| **count > 0)
        {
            if rank <= *count as f64 {
                return Some(SHORTEST_MS * GROWTH.powf(bucket as f64 + rank / *count as f64));
            }
            rank -= *count as f64;
        }
        None
    }

    /// Appends the first bucket, the number of counts, and the counts. Durations that are spread widely take most of the
    /// disk, and hardly change between neighbours. So their buckets are stored in pairs, and [`PAIRED`] says so.
    pub(crate) fn pack(&self, numbers: &mut Vec<u64>) {
        let (width, mark) = if self.counts.len() > UNPAIRED_MAX { (2, PAIRED) } else { (1, 0) };
        let counts = self.counts.chunks(width).map(|pair| pair.iter().copied().fold(0, u64::saturating_add));
        numbers.extend([u64::from(self.first) + mark as u64, counts.len() as u64].into_iter().chain(counts));
    }

    /// Adds what [`Self::pack`] has written.
    pub(crate) fn add_packed(&mut self, first: usize, counts: &[u64]) {
        let Some(first) = first.checked_sub(PAIRED) else { return self.add_run(first, counts) };
        let mut halves = [0; BUCKETS];
        for (pair, count) in halves.chunks_mut(2).zip(counts) {
            pair.copy_from_slice(&[count - count / 2, count / 2]);
        }
        self.add_run(first, &halves[..BUCKETS.min(2 * counts.len())]);
    }

    /// Adds the counts of consecutive buckets. Those beyond the last bucket can only come from a faulty edge or disk.
    fn add_run(&mut self, first: usize, counts: &[u64]) {
        let counts = &counts[..counts.len().min(BUCKETS.saturating_sub(first))];
        if counts.is_empty() {
            return;
        }
        if self.counts.is_empty() {
            self.first = first as u8;
        } else if first < self.first.into() {
            self.counts.splice(..0, std::iter::repeat_n(0, usize::from(self.first) - first));
            self.first = first as u8;
        }
        let start = first - usize::from(self.first);
        if self.counts.len() < start + counts.len() {
            self.counts.resize(start + counts.len(), 0);
        }
        for (sum, count) in self.counts[start..].iter_mut().zip(counts) {
            *sum = sum.saturating_add(*count);
        }
    }
}

const SHORTEST_MS: f64 = 0.1;
const GROWTH: f64 = 1.15;
/// The last one begins at 85 minutes.
const BUCKETS: usize = 128;
const PAIRED: usize = BUCKETS;
/// The longest of these durations is five times the shortest.
const UNPAIRED_MAX: usize = 12;

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn percentiles_of_a_sum_are_within_a_bucket_and_within_two_once_stored(mut micros in prop::collection::vec(100..3_600_000_000_u64, 1..200)) {
            let mut parts = [Histogram::default(), Histogram::default()];
            micros.iter().for_each(|it| parts[*it as usize % 2].observe(Duration::from_micros(*it)));
            let [mut sum, other] = parts;
            sum.add_run(other.first.into(), &other.counts);
            let (mut numbers, mut stored) = (Vec::new(), Histogram::default());
            sum.pack(&mut numbers);
            stored.add_packed(numbers[0] as usize, &numbers[2..]);
            micros.sort_unstable();
            for share in [0.5, 0.9, 0.99] {
                let exact = micros[(share * micros.len() as f64).ceil() as usize - 1] as f64 / 1e3;
                let ratio = sum.quantile_ms(share).unwrap() / exact;
                prop_assert!((1.0 / 1.151..1.151).contains(&ratio), "{share}: {ratio}");
                let ratio = stored.quantile_ms(share).unwrap() / exact;
                prop_assert!((1.0 / 1.324..1.324).contains(&ratio), "{share}, stored: {ratio}");
            }
        }
    }
}
