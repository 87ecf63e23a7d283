//! The bucket that the edges of a region share, as one edge knows it.
//!
//! All of these edges see the same credit. So that allocators count it once, each edge reports only a part of it, in
//! proportion to its part of the demand.

use crate::Credit;
use std::time::Duration;

/// A shared bucket, as this edge knows it.
#[derive(Debug, Clone, Default)]
pub struct SharedBucket {
    reading: Option<Reading>,
    /// What requests needed since the last weighing: those of this edge, and those of all edges.
    own: Credit,
    all: Credit,
    own_weight: Credit,
    all_weight: Credit,
    weighed_at: Duration,
    read_at: Duration,
}

/// What the store answers about a shared bucket.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Reading {
    pub level: Credit,
    /// The sum of what requests of all edges ever needed, whether they got it or not. It restarts when the bucket does.
    pub requested: Credit,
}

impl SharedBucket {
    pub(crate) fn request(&mut self, need: Credit) {
        self.own = self.own.saturating_add(need);
    }

    pub(crate) fn update(&mut self, reading: Reading, now: Duration) {
        if let Some(before) = self.reading {
            let requested = reading.requested - before.requested;
            self.all = self.all.saturating_add(requested.max(0));
        }
        (self.reading, self.read_at) = (Some(reading), now);
        if now.saturating_sub(self.weighed_at) >= WEIGHED_EACH {
            let decayed = |weight: Credit| weight - (weight + 3) / 4;
            self.own_weight = decayed(self.own_weight).saturating_add(self.own);
            self.all_weight = decayed(self.all_weight).saturating_add(self.all.max(self.own));
            (self.own, self.all, self.weighed_at) = (0, 0, now);
        }
    }

    /// The credit in the bucket.
    pub(crate) fn level(&self) -> Credit {
        self.reading.map_or(0, |reading| reading.level)
    }

    /// The part of the credit that this edge reports. Without any demand it is all of it, so that it gets returned.
    pub(crate) fn own_part(&self) -> Credit {
        if self.all_weight == 0 {
            return self.level();
        }
        let part = i128::from(self.level()) * i128::from(self.own_weight) / i128::from(self.all_weight);
        Credit::try_from(part).unwrap_or(0)
    }

    /// Whether the bucket was ever reached.
    pub(crate) fn is_used(&self) -> bool {
        self.reading.is_some()
    }

    /// Whether the reading is recent.
    pub(crate) fn is_fresh(&self, now: Duration) -> bool {
        self.reading.is_some() && now.saturating_sub(self.read_at) < READ_EACH
    }
}

/// The most that a shared bucket holds. A store may count in floating point, where the sum of two of these is exact.
pub const SHARED_BUCKET_MAX: Credit = 1 << 52;
const WEIGHED_EACH: Duration = Duration::from_millis(100);
const READ_EACH: Duration = Duration::from_millis(200);

#[cfg(test)]
mod tests {
    use super::*;
    use crate::units;

    #[test]
    fn edges_report_all_of_a_shared_bucket_in_proportion_to_their_demand() {
        let (mut busy, mut calm, mut gone) =
            (SharedBucket::default(), SharedBucket::default(), SharedBucket::default());
        let mut requested = 0;
        for tick in 1..=100_u32 {
            let now = Duration::from_millis(100) * tick;
            busy.request(units(3));
            calm.request(units(1));
            requested += units(4);
            for shared in [&mut busy, &mut calm, &mut gone] {
                shared.update(Reading { level: units(8), requested }, now);
            }
        }
        let parts = [busy.own_part(), calm.own_part(), gone.own_part()];
        let off = |part: Credit, expected: u64| (part - units(expected)).abs();
        assert!(off(parts[0], 6) < 100 && off(parts[1], 2) < 100 && parts[2] == 0, "{parts:?}");
        // A store that was emptied starts its count again, which is not demand.
        busy.update(Reading { level: 0, requested: 0 }, Duration::from_secs(11));
        assert_eq!(busy.own_part(), 0);
        // Without any demand, each edge that still looks reports all of it.
        for tick in 0..200_u32 {
            calm.update(
                Reading { level: units(8), requested },
                Duration::from_secs(12) + Duration::from_millis(100) * tick,
            );
        }
        assert_eq!(calm.own_part(), units(8));
    }
}
