//! Identifies a limit outside of its resource.

use crate::id::KeyId;
use crate::intent::Limit;
use crate::name::{ModelName, TenantName};
use serde::{Deserialize, Serialize};

/// Credit is counted in millionths of a token. Credit of budgets is counted in billionths of the currency instead.
pub const CREDIT_PER_TOKEN: u64 = 1_000_000;

/// A limit. All edges and voters use the same id for it.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct LimitId {
    pub tenant: TenantName,
    pub subject: Subject,
    pub limit: Limit,
}

/// Which requests a limit counts.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Subject {
    /// All of the tenant's requests.
    Tenant,
    /// Requests for one model.
    Model(ModelName),
    /// Requests with one key.
    Key(KeyId),
}

/// Takes part of a daily or monthly limit out of the ledger, permanently.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Draw {
    pub limit: LimitId,
    /// Days since 1970, or months since the year 0.
    pub window: u32,
    /// First hour of the day or month, since 1970. Usage recorded since then counts as drawn if nothing was drawn
    /// before.
    pub since_hour: u32,
    /// In the unit of the limit's credit.
    pub amount: u64,
    /// The whole limit for the day or month.
    pub most: u64,
}
