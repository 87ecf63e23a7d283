//! Usage by the `user` of requests, for each month, key and model.
//!
//! Clients choose that field, so it can have any number of values. These rows therefore only repeat a part of the billed
//! ones, and have their own limits. What finds no room here is still billed, and reported without a user.

use crate::Record;
use crate::command::Changes;
use crate::detail::{Detail, HOURS_A_DAY, narrow};
use crate::rows::{RowId, Rows};
use crate::series::Series;
use std::collections::BTreeMap;
use std::sync::Arc;
use types::roll_up::{Sums, UsageLine};
use types::{Month, TenantName};

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Users {
    /// By the first day of the month. No map is empty, and no list of rows.
    months: BTreeMap<u32, BTreeMap<TenantName, Arc<Rows>>>,
    rows: usize,
}

impl Users {
    /// Counts a line, if it has a user and there is room for it. `now` is the ledger's hour.
    pub fn count(&mut self, line: &UsageLine, now: u32) -> Option<Record> {
        let user = Some(line.user?);
        let (grain, at) = Detail::month_of(line.hour);
        let of = Series { key: line.key, model: line.model.clone(), user, ..Series::unknown() };
        let rows = self.months.get(&at).and_then(|tenants| tenants.get(&line.tenant));
        let has_room = self.rows < ROWS_MAX && rows.is_none_or(|rows| rows.len() < ROWS_OF_TENANT_MAX);
        let is_known = rows.is_some_and(|rows| rows.has(grain, at, &of));
        if at < kept_from(now) || !has_room && !is_known {
            return None;
        }
        let id = RowId { tenant: line.tenant.clone(), grain, at, of: Arc::new(of) };
        let sums = self.add_row(&id, &line.sums);
        Some(Record::Row(id, sums))
    }

    /// Returns the new sums of the row.
    pub fn add_row(&mut self, id: &RowId, sums: &Sums) -> Sums {
        let rows = self.months.entry(id.at).or_default().entry(id.tenant.clone()).or_default();
        let (sums, is_new) = Arc::make_mut(rows).add(id.grain, id.at, &id.of, sums);
        self.rows += usize::from(is_new);
        sums
    }

    /// Deletes some rows of months that are no longer kept.
    pub fn forget_old(&mut self, now: u32, changes: &mut Changes) {
        let mut left = FORGOTTEN_MAX;
        while left > 0
            && let Some((month, tenants)) = self.months.range(..kept_from(now)).next()
            && let Some(tenant) = tenants.keys().next()
        {
            let gone = self.remove(*month, &tenant.clone(), left);
            left -= gone.len();
            changes.deleted_rows.extend(gone);
        }
    }

    /// Deletes up to `most` rows of a tenant, and returns them.
    pub fn erase(&mut self, tenant: &TenantName, most: usize) -> Vec<RowId> {
        let mut gone = Vec::new();
        for month in Vec::from_iter(self.months.keys().copied()) {
            gone.extend(self.remove(month, tenant, most - gone.len()));
        }
        gone
    }

    /// The rows of one tenant or of all, sorted by tenant. A tenant appears once for each month.
    pub fn share(&self, tenant: Option<&TenantName>) -> Vec<(TenantName, Arc<Rows>)> {
        let mut shared = Vec::new();
        for tenants in self.months.values() {
            match tenant {
                Some(tenant) => shared.extend(tenants.get(tenant).map(|rows| (tenant.clone(), rows.clone()))),
                None => shared.extend(tenants.clone()),
            }
        }
        shared.sort_by(|(one, _), (other, _)| one.cmp(other));
        shared
    }

    pub fn rows(&self) -> usize {
        self.rows
    }

    fn remove(&mut self, month: u32, tenant: &TenantName, most: usize) -> Vec<RowId> {
        let Some(tenants) = self.months.get_mut(&month) else { return Vec::new() };
        let Some(rows) = tenants.get_mut(tenant) else { return Vec::new() };
        let gone = Arc::make_mut(rows).remove(most);
        if rows.is_empty() {
            tenants.remove(tenant);
        }
        if tenants.is_empty() {
            self.months.remove(&month);
        }
        self.rows -= gone.len();
        gone.into_iter().map(|(grain, at, of)| RowId { tenant: tenant.clone(), grain, at, of }).collect()
    }
}

/// The first day of the oldest month that is kept.
fn kept_from(now: u32) -> u32 {
    let Month(current) = Month::containing((now / HOURS_A_DAY).into());
    let oldest = Month(current.saturating_sub(EARLIER_MONTHS));
    narrow(oldest.first_day())
}

/// In one month. All months of a tenant together fit into one report.
pub const ROWS_OF_TENANT_MAX: usize = 20_000;
/// About 150 megabytes.
const ROWS_MAX: usize = 500_000;
/// So the last month can be billed during the whole of this one, and compared with the one before.
const EARLIER_MONTHS: u32 = 2;
/// For each command. That is as many as a command can add.
const FORGOTTEN_MAX: usize = crate::ledger::LINES_MAX;
