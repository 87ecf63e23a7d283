//! Queries of operators to the usage ledger, and their results.

use crate::access::Holder;
use crate::id::{KeyId, UserId};
use crate::name::{ModelName, RegionName, TenantName};
use crate::roll_up::{Dimension, Mode, Sums};
use crate::spending::ReservationRecord;
use crate::version::ModelVersion;
use std::collections::BTreeSet;
use std::ops::Range;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Question {
    /// `None` for all tenants.
    pub tenant: Option<TenantName>,
    /// `None` for all keys.
    pub key: Option<KeyId>,
    /// Hours since 1970. For usage that is kept by day or month, the day or month is included if its first hour is.
    pub hours: Range<u32>,
    /// The dimensions to group by.
    pub by: BTreeSet<Dimension>,
}

impl Question {
    /// All usage that the ledger has of a tenant.
    pub fn everything_of(tenant: &TenantName) -> Self {
        Self { tenant: Some(tenant.clone()), hours: 0..u32::MAX, ..Self::default() }
    }
}

/// The result, read from one state of the ledger.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Usage {
    /// The last log entry that it includes.
    pub revision: u64,
    pub totals: Sums,
    /// Usage before this hour is kept by day.
    pub hourly_from: u32,
    /// Usage before this hour is kept by month.
    pub daily_from: u32,
    /// Usage before this hour has been deleted.
    pub kept_from: u32,
    /// Sorted by group.
    pub groups: Vec<(Group, Sums)>,
    /// Only for one tenant.
    pub reservations: Vec<ReservationRecord>,
}

/// One group of a result. Dimensions that were not requested are `None`.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Group {
    /// Days since 1970. For usage that is kept by month, the first day.
    pub day: Option<u32>,
    /// Hours since 1970. For usage that is kept by day or month, the first hour.
    pub hour: Option<u32>,
    pub tenant: Option<TenantName>,
    pub key: Option<KeyId>,
    pub model: Option<ModelName>,
    pub version: Option<ModelVersion>,
    pub region: Option<RegionName>,
    pub mode: Option<Mode>,
    /// Also `None` for the usage that is not known by user.
    pub user: Option<UserId>,
}

/// What voters know of an API key besides its fields.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct KeyHistory {
    /// `None` for a key from before cluster version 13.
    pub created_by: Option<Holder>,
    /// The last hour with usage, since 1970. For usage that is kept by day or month, the first hour of that.
    pub last_used_hour: Option<u32>,
}
