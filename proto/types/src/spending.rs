//! What the fleet costs its operator: the time of replicas and its price, by what they were doing.
//!
//! The ledger stores these types as JSON, so their fields are never renamed.

use crate::intent::is_default;
use crate::{HardwareName, ModelName, Price, RegionName, TenantName, UnixMs};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// What something was spent on.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Account {
    pub model: ModelName,
    /// `None` only for how often a reservation was met.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub region: Option<RegionName>,
    pub supplier: Supplier,
    /// The tenant whose reservation it has kept. Otherwise all tenants share it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tenant: Option<TenantName>,
}

/// What serves a model in a region.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Supplier {
    /// Those of the planner, on one kind of hardware.
    Replicas(Option<HardwareName>),
    /// Added servers, with the price of their provider if they have one.
    Servers(Option<Price>),
}

/// The time of replicas, and what it has cost.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Part {
    pub ms: u64,
    pub nanos: u64,
}

/// Each moment of a replica is in exactly one of the parts. Zeros are left out, since one command of the ledger has all
/// lines, and at most 2 MiB.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Spent {
    /// The share of its slots that had a request.
    #[serde(skip_serializing_if = "is_default")]
    pub serving: Part,
    #[serde(skip_serializing_if = "is_default")]
    pub idle: Part,
    #[serde(skip_serializing_if = "is_default")]
    pub headroom: Part,
    #[serde(skip_serializing_if = "is_default")]
    pub starting: Part,
    /// Nothing is known of what it did.
    #[serde(skip_serializing_if = "is_default")]
    pub unreported: Part,
    /// The time in those parts that has no price.
    #[serde(skip_serializing_if = "is_default")]
    pub unpriced_ms: u64,
    #[serde(skip_serializing_if = "is_default")]
    pub millijoules: u64,
    /// The time in those parts for which no power was reported.
    #[serde(skip_serializing_if = "is_default")]
    pub unmetered_ms: u64,
    /// Thousandths of the requests that it has completed. The tokens of a region are divided by it.
    #[serde(skip_serializing_if = "is_default")]
    pub millirequests: u64,
    /// For how long a reservation was in effect, and for how long it was met.
    #[serde(skip_serializing_if = "is_default")]
    pub reserved_ms: u64,
    #[serde(skip_serializing_if = "is_default")]
    pub met_ms: u64,
}

/// What was spent in some time.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Spending {
    pub from: UnixMs,
    pub until: UnixMs,
    pub lines: Vec<SpentLine>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SpentLine {
    /// Days since 1970.
    pub day: u32,
    pub account: Account,
    pub spent: Spent,
}

/// What is being spent now, for each hour.
pub type SpendingRates = BTreeMap<Account, Spent>;

/// How often one reservation was met.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, schemars::JsonSchema)]
pub struct ReservationRecord {
    pub model: ModelName,
    /// For how long it was in effect.
    pub reserved_seconds: u64,
    /// For how long its slots were there, and its requests found one.
    pub met_seconds: u64,
}

pub const MS_AN_HOUR: u64 = 3_600_000;
pub const MS_A_DAY: u64 = 24 * MS_AN_HOUR;

impl Spent {
    pub fn parts(&self) -> [Part; 5] {
        [self.serving, self.idle, self.headroom, self.starting, self.unreported]
    }

    pub fn total(&self) -> Part {
        self.parts().into_iter().fold(Part::default(), |sum, part| Part {
            ms: sum.ms.saturating_add(part.ms),
            nanos: sum.nanos.saturating_add(part.nanos),
        })
    }

    pub fn add(&mut self, mut other: Self) {
        for (sum, more) in self.numbers().into_iter().zip(other.numbers()) {
            *sum = sum.saturating_add(*more);
        }
    }

    /// What is not zero stays so, since it may say that something is unknown.
    #[must_use]
    pub fn times(mut self, factor: f64) -> Self {
        for number in self.numbers() {
            let exact = *number as f64 * factor;
            *number = (exact.round() as u64).max((exact > 0.0).into());
        }
        self
    }

    /// The same replicas at the same prices, in a time of which nothing else is known.
    #[must_use]
    pub fn without_reports(self) -> Self {
        let unreported = self.total();
        Self { unreported, unpriced_ms: self.unpriced_ms, unmetered_ms: unreported.ms, ..Self::default() }
    }

    fn numbers(&mut self) -> [&mut u64; 16] {
        let Self {
            serving,
            idle,
            headroom,
            starting,
            unreported,
            unpriced_ms,
            millijoules,
            unmetered_ms,
            millirequests,
            reserved_ms,
            met_ms,
        } = self;
        [
            &mut serving.ms,
            &mut serving.nanos,
            &mut idle.ms,
            &mut idle.nanos,
            &mut headroom.ms,
            &mut headroom.nanos,
            &mut starting.ms,
            &mut starting.nanos,
            &mut unreported.ms,
            &mut unreported.nanos,
            unpriced_ms,
            millijoules,
            unmetered_ms,
            millirequests,
            reserved_ms,
            met_ms,
        ]
    }
}
