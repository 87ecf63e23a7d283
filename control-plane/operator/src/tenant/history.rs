//! What a new tenant inherits from a removed one of the same name: its usage, and what that has used up of limits.

use crate::{Cluster, Result};
use serde::Serialize;
use std::time::Duration;
use types::intent::{Removal, ResourceId};
use types::roll_up::Sums;
use types::usage::Question;
use types::{Money, TenantName, UnixMs};

/// A removed tenant of the same name.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct History {
    /// Null if the control plane does not remember it.
    pub removed_unix_ms: Option<UnixMs>,
    /// Null if the usage ledger did not respond.
    pub usage: Option<Inherited>,
}

/// Usage that counts for the new tenant.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
pub struct Inherited {
    pub requests: u64,
    pub cost: Money,
}

impl History {
    /// `None` if the name is new. Must be called before the tenant is created.
    pub async fn read(cluster: &Cluster, tenant: &TenantName) -> Result<Option<Self>> {
        let removals = cluster.removals(&[ResourceId::Tenant(tenant.clone())]).await?;
        let question = Question::everything_of(tenant);
        let usage = tokio::time::timeout(LEDGER_TIMEOUT, cluster.operator().usage(&question)).await;
        Ok(Self::new(removals.first(), usage.ok().and_then(Result::ok).map(|usage| usage.totals)))
    }

    fn new(removal: Option<&Removal>, usage: Option<Sums>) -> Option<Self> {
        // The control plane forgets removals at some point, and clusters of version 1 remember none.
        let has_existed = removal.is_some() || usage.is_some_and(|usage| usage.requests > 0);
        has_existed.then(|| Self {
            removed_unix_ms: removal.map(|removal| removal.removed_unix_ms),
            usage: usage.map(|usage| Inherited { requests: usage.requests, cost: Money(usage.cost_nanos) }),
        })
    }
}

/// Tenants can be created without the ledger.
const LEDGER_TIMEOUT: Duration = Duration::from_secs(2);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn usage_shows_a_tenant_whose_removal_is_forgotten() {
        let history = |requests| History::new(None, Some(Sums { requests, ..Sums::default() }));
        assert_eq!((history(0), History::new(None, None)), (None, None));
        assert_eq!(history(5).unwrap().usage.unwrap().requests, 5);
    }
}
