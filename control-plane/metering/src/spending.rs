//! What the fleet has cost, by day. Each moment counts once, whichever leader reports it.

mod meter;

pub use meter::{SLICE_MS, SpendingMeter};

use crate::Record;
use crate::command::Changes;
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;
use types::spending::{Account, ReservationRecord, Spending, Spent, SpentLine};
use types::{ModelName, TenantName, UnixMs};

/// A day since 1970, and an account.
pub type SpentId = (u32, Account);

/// How far the ledger has counted.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct SpentUntil {
    pub at: UnixMs,
    /// There were replicas then.
    pub is_spending: bool,
}

/// By day. If a snapshot shares the rows of a day, they are copied before they change.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SpentRows(BTreeMap<u32, Arc<BTreeMap<Account, Spent>>>);

impl SpentUntil {
    /// A clock that was far ahead must not stop the counting until that time has come.
    #[must_use]
    pub fn seen_at(self, now: UnixMs) -> Self {
        if self.at > now + AHEAD_MAX { Self::default() } else { self }
    }
}

impl SpentRows {
    /// Rows before the day `kept_from` are deleted, and the oldest ones if there are too many.
    pub(crate) fn count(&mut self, spending: &Spending, kept_from: u32, changes: &mut Changes) {
        changes.put.extend(spending.lines.iter().map(|line| self.add(line.clone())));
        let rows: usize = self.0.values().map(|day| day.len()).sum();
        if let Some(oldest) =
            self.0.first_entry().filter(|oldest| rows > ROWS_MAX || *oldest.key() < kept_from)
        {
            let (day, rows) = oldest.remove_entry();
            changes.deleted_spent.extend(rows.keys().map(|account| (day, account.clone())));
        }
    }

    pub(crate) fn add(&mut self, SpentLine { day, account, spent }: SpentLine) -> Record {
        let sum = Arc::make_mut(self.0.entry(day).or_default()).entry(account.clone()).or_default();
        sum.add(spent);
        Record::Spent(Box::new(SpentLine { day, account, spent: *sum }))
    }

    /// What was spent for its reservations stays, as the cost of all tenants. Returns the number of its rows.
    pub(crate) fn erase(&mut self, tenant: &TenantName, changes: &mut Changes) -> u64 {
        let mut own = Vec::new();
        for (&day, rows) in &self.0 {
            let rows = rows.iter().filter(|(account, _)| account.tenant.as_ref() == Some(tenant));
            own.extend(rows.map(|(account, &spent)| SpentLine { day, account: account.clone(), spent }));
        }
        for SpentLine { day, account, spent } in &own {
            if account.region.is_some() {
                let account = Account { tenant: None, ..account.clone() };
                changes.put.push(self.add(SpentLine { day: *day, account, spent: *spent }));
            }
            if let Some(rows) = self.0.get_mut(day) {
                Arc::make_mut(rows).remove(account);
            }
            changes.deleted_spent.push((*day, account.clone()));
        }
        self.0.retain(|_, rows| !rows.is_empty());
        own.len() as u64
    }

    /// As they are now. They are made while the iterator advances.
    pub fn lines(&self, days: Range<u32>) -> impl Iterator<Item = SpentLine> + Send + use<> {
        let days = self.0.iter().filter(|(day, _)| days.contains(day));
        Vec::from_iter(days.map(|(day, rows)| (*day, rows.clone()))).into_iter().flat_map(|(day, rows)| {
            Arc::unwrap_or_clone(rows).into_iter().map(move |(account, spent)| SpentLine {
                day,
                account,
                spent,
            })
        })
    }

    pub(crate) fn reservations(&self, tenant: &TenantName, days: Range<u32>) -> Vec<ReservationRecord> {
        let mut sums = BTreeMap::<&ModelName, Spent>::new();
        for (account, spent) in
            self.0.iter().filter(|(day, _)| days.contains(day)).flat_map(|(_, rows)| rows.iter())
        {
            if spent.reserved_ms > 0 && account.tenant.as_ref() == Some(tenant) {
                sums.entry(&account.model).or_default().add(*spent);
            }
        }
        let record = |(model, spent): (&ModelName, Spent)| ReservationRecord {
            model: model.clone(),
            reserved_seconds: spent.reserved_ms.div_ceil(1_000),
            met_seconds: spent.met_ms.div_ceil(1_000),
        };
        sums.into_iter().map(record).collect()
    }
}

/// More than the clocks of voters differ.
const AHEAD_MAX: Duration = Duration::from_secs(300);
/// Each takes about 300 bytes. That is a year for 200 models in three regions, on two kinds of hardware.
const ROWS_MAX: usize = 500_000;
