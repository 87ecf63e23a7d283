//! `GET /limits` of an edge: the limits by which it has just rejected requests.

use super::Word;
use crate::{KeyId, ModelName, TenantName};
use serde::{Deserialize, Serialize};

/// A limit of a tenant, or of one of its models or keys.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct LimitMet {
    pub tenant: TenantName,
    pub model: Option<ModelName>,
    pub key: Option<KeyId>,
    /// The name of its field, such as `budget_per_month`.
    pub limit: Word,
    /// The time since it last rejected a request.
    pub ago_seconds: u64,
}

pub const LIMITS_PATH: &str = "/limits";
