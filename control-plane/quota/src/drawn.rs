//! What was drawn from limits of days and months, as voters tell it to all edges. An edge needs that once it is alone.
//!
//! The list stays short and changes seldom: it has only limits that have lost more than a quarter, and what is left of
//! each is rounded down by up to a quarter.

use crate::Credit;
use crate::limit::{Kind, LimitId, LimitSpec};
use std::collections::BTreeMap;

/// At most this much was drawn in one day or month.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Drawn {
    pub window: u32,
    pub amount: Credit,
}

/// A voter's list.
#[derive(Debug, Default)]
pub struct DrawnList {
    numbers: BTreeMap<LimitId, u64>,
    /// In the order of their last change.
    entries: BTreeMap<u64, (LimitId, Drawn)>,
    last_number: u64,
    /// Until the voter has read the whole ledger once, a missing limit says nothing.
    is_complete: bool,
}

/// How much of a list one edge has been sent.
#[derive(Debug, Clone, Copy, Default)]
pub struct DrawnCursor {
    /// `None` before the first page.
    number: Option<u64>,
    has_all: bool,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct DrawnPage {
    pub limits: Vec<(LimitId, Drawn)>,
    /// The list begins again with this page.
    pub is_first: bool,
    /// With this page, the edge has the whole list.
    pub is_last: bool,
}

impl DrawnList {
    /// Notes what the ledger has for a limit. Other windows than that of `spec` are of no interest.
    pub fn note(&mut self, limit: LimitId, spec: &LimitSpec, Drawn { window, amount }: Drawn) {
        if spec.kind != (Kind::Period { window }) {
            return;
        }
        let left = rounded_down(spec.capacity - amount, spec.capacity);
        let drawn = Drawn { window, amount: spec.capacity - left };
        match self.numbers.get(&limit) {
            None if left == step_down(spec.capacity) => return,
            None => {}
            Some(number) if self.entries.get(number).is_some_and(|(_, listed)| *listed == drawn) => return,
            Some(number) => drop(self.entries.remove(number)),
        }
        self.last_number += 1;
        self.numbers.insert(limit.clone(), self.last_number);
        self.entries.insert(self.last_number, (limit, drawn));
    }

    /// All limits of the ledger have been noted.
    pub fn complete(&mut self) {
        self.is_complete = true;
    }

    /// Forgets the days and months that are over.
    pub fn retain(&mut self, is_current: impl Fn(&LimitId, u32) -> bool) {
        self.entries.retain(|_, (limit, drawn)| is_current(limit, drawn.window));
        self.numbers.retain(|_, number| self.entries.contains_key(number));
    }

    /// What an edge lacks, or the next part of that.
    pub fn page(&self, cursor: &mut DrawnCursor) -> Option<DrawnPage> {
        let mut unsent = self.entries.range(cursor.number.unwrap_or(0) + 1..).peekable();
        if !self.is_complete || cursor.has_all && unsent.peek().is_none() {
            return None;
        }
        let mut page = DrawnPage { is_first: cursor.number.is_none(), ..DrawnPage::default() };
        let sent = cursor.number.get_or_insert(0);
        for (number, entry) in unsent.by_ref().take(PAGE_MAX) {
            page.limits.push(entry.clone());
            *sent = *number;
        }
        page.is_last = unsent.next().is_none();
        cursor.has_all = page.is_last;
        Some(page)
    }
}

/// What is left at least of a limit, by its entry in a complete list.
pub(crate) fn left(spec: &LimitSpec, listed: Option<&Drawn>) -> Credit {
    match listed {
        Some(&Drawn { window, amount }) if spec.kind == (Kind::Period { window }) => {
            (spec.capacity - amount).max(0)
        }
        Some(_) | None => step_down(spec.capacity),
    }
}

/// The highest step that is not above `left`.
fn rounded_down(left: Credit, capacity: Credit) -> Credit {
    let steps = std::iter::successors(Some(step_down(capacity)), |step| Some(step_down(*step)));
    steps.take(STEPS).find(|step| *step <= left).unwrap_or(0)
}

pub(crate) fn step_down(amount: Credit) -> Credit {
    amount / 4 * 3
}

/// The last one is a thousandth of the limit.
const STEPS: usize = 24;
/// About 25 KB. An edge gets up to ten pages a second.
const PAGE_MAX: usize = 500;
