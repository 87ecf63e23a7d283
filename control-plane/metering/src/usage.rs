//! Queries about usage.

use crate::detail::{Detail, Grain, HOURS_A_DAY};
use crate::rows::{RowId, Rows};
use crate::series::Series;
use crate::spending::SpentRows;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use types::roll_up::{Dimension, Sums};
use types::usage::{Group, Question, Usage};
use types::{KeyId, TenantName};

/// The usage of some tenants at one moment.
#[derive(Debug, Clone)]
pub struct Snapshot {
    pub(crate) revision: u64,
    pub(crate) detail: Detail,
    pub(crate) tenants: Vec<(TenantName, Arc<Rows>)>,
    /// Sorted by tenant too, but with an entry for each month.
    pub(crate) users: Vec<(TenantName, Arc<Rows>)>,
    pub(crate) spent: SpentRows,
}

/// The result would be too long.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the result has more than {GROUPS_MAX} rows; choose a shorter period or group by fewer fields")]
pub struct TooManyGroups;

impl Snapshot {
    pub fn usage(&self, question: &Question) -> Result<Usage, TooManyGroups> {
        let (usage, _) = self.page(question, None)?;
        if usage.groups.len() > GROUPS_MAX { Err(TooManyGroups) } else { Ok(usage) }
    }

    /// The usage of the tenants after this one, until it has more than [`GROUPS_MAX`] groups. Then it also returns the
    /// last tenant that it includes. So there is a second page only where voters that know no pages refuse to answer.
    pub fn page(
        &self,
        question: &Question,
        after: Option<&TenantName>,
    ) -> Result<(Usage, Option<TenantName>), TooManyGroups> {
        let mut groups: BTreeMap<Group, Sums> = BTreeMap::new();
        let (mut totals, mut last) = (Sums::default(), None);
        let is_selected = |name: &TenantName| question.tenant.as_ref().is_none_or(|tenant| name == tenant);
        let first = self.tenants.partition_point(|(name, _)| Some(name) <= after);
        for (tenant, rows) in self.tenants[first..].iter().filter(|(name, _)| is_selected(name)) {
            let before = groups.len();
            let is_asked = |of: &Series| question.key.is_none_or(|key| of.key == key);
            for (grain, at, of, sums) in rows.during(question.hours.clone()).filter(|row| is_asked(row.2)) {
                totals.add(sums);
                groups.entry(group(&question.by, tenant, grain, at, of)).or_default().add(sums);
                if groups.len() > before + GROUPS_MAX {
                    return Err(TooManyGroups);
                }
            }
            if question.by.contains(&Dimension::User) {
                self.split_by_user(question, tenant, &mut groups);
            }
            if groups.len() > GROUPS_MAX {
                last = Some(tenant.clone());
                break;
            }
        }
        let Detail { hourly_from, daily_from, kept_from } = self.detail;
        let days = question.hours.start.div_ceil(HOURS_A_DAY)..question.hours.end.div_ceil(HOURS_A_DAY);
        let usage = Usage {
            revision: self.revision,
            totals,
            hourly_from: hourly_from.saturating_mul(HOURS_A_DAY),
            daily_from: daily_from.saturating_mul(HOURS_A_DAY),
            kept_from: kept_from.saturating_mul(HOURS_A_DAY),
            groups: groups.into_iter().collect(),
            reservations: question
                .tenant
                .as_ref()
                .map(|tenant| self.spent.reservations(tenant, days))
                .unwrap_or_default(),
        };
        Ok((usage, last))
    }

    /// Moves the usage of a tenant's users out of its groups, into groups of their own. So the totals stay those of the bill.
    fn split_by_user(&self, question: &Question, tenant: &TenantName, groups: &mut BTreeMap<Group, Sums>) {
        let first = self.users.partition_point(|(name, _)| name < tenant);
        let months = self.users[first..].iter().take_while(|(name, _)| name == tenant);
        let rows = months.flat_map(|(_, rows)| rows.during(question.hours.clone()));
        for (grain, at, of, sums) in rows.filter(|row| question.key.is_none_or(|key| row.2.key == key)) {
            let of_user = group(&question.by, tenant, grain, at, of);
            let of_others = Group { user: None, ..of_user.clone() };
            // A full ledger may have dropped the month, or counted it without its key and model.
            let Some(others) = groups.get_mut(&of_others) else { continue };
            let moved = others.take(sums);
            if *others == Sums::default() {
                groups.remove(&of_others);
            }
            groups.entry(of_user).or_default().add(&moved);
        }
    }

    /// The last hour with usage of those of these keys that have any.
    pub fn last_hours(&self, keys: &BTreeSet<KeyId>) -> BTreeMap<KeyId, u32> {
        self.tenants.iter().flat_map(|(_, rows)| rows.last_hours(keys.clone())).collect()
    }

    pub(crate) fn into_rows(self) -> impl Iterator<Item = (RowId, Sums)> + Send {
        self.tenants.into_iter().chain(self.users).flat_map(|(tenant, rows)| rows.all(&tenant))
    }
}

fn group(by: &BTreeSet<Dimension>, tenant: &TenantName, grain: Grain, at: u32, of: &Series) -> Group {
    let mut group = Group::default();
    let (day, hour) = match grain {
        Grain::Day | Grain::Month => (at, at.saturating_mul(HOURS_A_DAY)),
        Grain::Hour => (at / HOURS_A_DAY, at),
    };
    for dimension in by {
        match dimension {
            Dimension::Tenant => group.tenant = Some(tenant.clone()),
            Dimension::Key => group.key = Some(of.key),
            Dimension::Model => group.model = Some(of.model.clone()),
            Dimension::Version => group.version = Some(of.version),
            Dimension::Region => group.region = Some(of.region.clone()),
            Dimension::Mode => group.mode = Some(of.mode),
            Dimension::User => group.user = of.user,
            Dimension::Day => group.day = Some(day),
            Dimension::Hour => group.hour = Some(hour),
        }
    }
    group
}

/// For one tenant, and roughly for one page: a few tens of megabytes. For more detail there are raw usage records.
pub const GROUPS_MAX: usize = 100_000;
