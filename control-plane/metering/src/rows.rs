//! The usage of one tenant by hour and, for older usage, by day or month.
//!
//! Rows are in sorted lists. Each takes 72 bytes, and its series takes about 200 bytes once, in however many rows it
//! appears. New rows nearly always belong to the current hour, which is near the end of the list, so adding one moves
//! little.

use crate::detail::{Detail, Grain, HOURS_A_DAY};
use crate::series::Series;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;
use types::roll_up::Sums;
use types::{KeyId, Subject, TenantName};

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Rows {
    months: Vec<Row>,
    days: Vec<Row>,
    hours: Vec<Row>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct Row {
    /// Days or hours since 1970. For a month, its first day.
    at: u32,
    of: Arc<Series>,
    sums: Sums,
}

/// Identifies a row in the whole ledger.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct RowId {
    pub tenant: TenantName,
    pub grain: Grain,
    /// Days or hours since 1970. For a month, its first day.
    pub at: u32,
    pub of: Arc<Series>,
}

impl Rows {
    pub fn has(&self, grain: Grain, at: u32, of: &Series) -> bool {
        find(self.list(grain), at, of).is_ok()
    }

    /// Adds to a row. Returns its new sums, and whether it is new.
    pub fn add(&mut self, grain: Grain, at: u32, of: &Arc<Series>, sums: &Sums) -> (Sums, bool) {
        let list = self.list_mut(grain);
        match find(list, at, of) {
            Ok(found) => {
                list[found].sums.add(sums);
                (list[found].sums, false)
            }
            Err(place) => {
                list.insert(place, Row { at, of: of.clone(), sums: *sums });
                (*sums, true)
            }
        }
    }

    /// Whether [`Self::fold`] would change anything.
    pub fn has_older(&self, detail: &Detail) -> bool {
        let is_older =
            |grain| self.list(grain).first().is_some_and(|row| row.at < detail.unchanged_from(grain));
        FINEST_FIRST.into_iter().any(is_older)
    }

    /// Sums up or deletes up to `most` rows that are older than `detail` allows. Calls `gone` for each row that is
    /// deleted and `put` for each that has changed. Returns how many rows were folded.
    pub fn fold(
        &mut self,
        detail: &Detail,
        most: usize,
        mut gone: impl FnMut(Grain, u32, Arc<Series>),
        mut put: impl FnMut(Grain, u32, Arc<Series>, Sums),
    ) -> usize {
        let mut left = most;
        for grain in FINEST_FIRST {
            let list = self.list_mut(grain);
            let old = list.partition_point(|row| row.at < detail.unchanged_from(grain)).min(left);
            left -= old;
            let folded: Vec<Row> = list.drain(..old).collect();
            list.shrink_to(2 * list.len());
            for row in folded {
                let hour = if grain == Grain::Hour { row.at } else { first_hour(row.at) };
                if grain != Grain::Month && hour >= first_hour(detail.kept_from) {
                    let (grain, at) = detail.row_for(hour);
                    let (sums, _) = self.add(grain, at, &row.of, &row.sums);
                    put(grain, at, row.of.clone(), sums);
                }
                gone(grain, row.at, row.of);
            }
        }
        most - left
    }

    /// Removes up to `most` rows, and returns them.
    pub fn remove(&mut self, most: usize) -> Vec<(Grain, u32, Arc<Series>)> {
        let mut out = Vec::new();
        for grain in FINEST_FIRST {
            let list = self.list_mut(grain);
            let stay = list.len().saturating_sub(most - out.len());
            out.extend(list.drain(stay..).map(|row| (grain, row.at, row.of)));
        }
        out
    }

    pub fn len(&self) -> usize {
        self.months.len() + self.days.len() + self.hours.len()
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// All rows, for the given tenant.
    pub fn all(self: &Arc<Self>, tenant: &TenantName) -> impl Iterator<Item = (RowId, Sums)> + use<> {
        let (rows, tenant) = (self.clone(), tenant.clone());
        let (days, hours) = (rows.months.len(), rows.months.len() + rows.days.len());
        (0..rows.len()).map(move |at| {
            let (grain, row) = match at {
                _ if at < days => (Grain::Month, &rows.months[at]),
                _ if at < hours => (Grain::Day, &rows.days[at - days]),
                _ => (Grain::Hour, &rows.hours[at - hours]),
            };
            (RowId { tenant: tenant.clone(), grain, at: row.at, of: row.of.clone() }, row.sums)
        })
    }

    /// The rows of these hours. A day or month is included if its first hour is.
    pub fn during(&self, hours: Range<u32>) -> impl Iterator<Item = (Grain, u32, &Series, &Sums)> {
        let days = hours.start.div_ceil(HOURS_A_DAY)..hours.end.div_ceil(HOURS_A_DAY);
        let of = |grain, times| {
            within(self.list(grain), times).iter().map(move |row| (grain, row.at, &*row.of, &row.sums))
        };
        of(Grain::Month, days.clone()).chain(of(Grain::Day, days)).chain(of(Grain::Hour, hours))
    }

    /// The usage from an hour on that counts towards a limit.
    pub fn sums(&self, subject: &Subject, since_hour: u32) -> Sums {
        let counts = |of: &Series| match subject {
            Subject::Tenant => true,
            Subject::Model(model) => of.model == *model,
            Subject::Key(key) => of.key == *key,
        };
        let mut sums = Sums::default();
        let rows = self.during(since_hour..u32::MAX).filter(|(_, _, of, _)| counts(of));
        rows.for_each(|(_, _, _, more)| sums.add(more));
        sums
    }

    /// The last hour in which each of these keys has usage. A day or month counts as its first hour.
    pub fn last_hours(&self, mut keys: BTreeSet<KeyId>) -> BTreeMap<KeyId, u32> {
        let mut found = BTreeMap::new();
        for grain in FINEST_FIRST {
            for row in self.list(grain).iter().rev() {
                if keys.is_empty() {
                    return found;
                }
                if keys.remove(&row.of.key) {
                    found.insert(row.of.key, if grain == Grain::Hour { row.at } else { first_hour(row.at) });
                }
            }
        }
        found
    }

    fn list(&self, grain: Grain) -> &[Row] {
        match grain {
            Grain::Month => &self.months,
            Grain::Day => &self.days,
            Grain::Hour => &self.hours,
        }
    }

    fn list_mut(&mut self, grain: Grain) -> &mut Vec<Row> {
        match grain {
            Grain::Month => &mut self.months,
            Grain::Day => &mut self.days,
            Grain::Hour => &mut self.hours,
        }
    }
}

fn find(list: &[Row], at: u32, of: &Series) -> Result<usize, usize> {
    list.binary_search_by(|row| row.at.cmp(&at).then_with(|| (*row.of).cmp(of)))
}

fn within(list: &[Row], times: Range<u32>) -> &[Row] {
    let begin = list.partition_point(|row| row.at < times.start);
    let end = list.partition_point(|row| row.at < times.end);
    list.get(begin..end).unwrap_or_default()
}

fn first_hour(day: u32) -> u32 {
    day.saturating_mul(HOURS_A_DAY)
}

/// Folded hours become days or months, so those come after them.
const FINEST_FIRST: [Grain; 3] = [Grain::Hour, Grain::Day, Grain::Month];

const _: () = assert!(size_of::<Row>() == 72, "the comment at the top states the size of a row");
