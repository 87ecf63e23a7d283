//! What a new tenant inherits from a removed one of the same name: its usage, and what that has used up of limits.

use crate::commands::cluster::Cluster;
use crate::moment;
use serde::Serialize;
use std::fmt;
use types::intent::{Removal, ResourceId};
use types::roll_up::Sums;
use types::{Money, TenantName, UnixMs};

/// What `tenant create --json` prints of the earlier tenant.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct History {
    /// Null if the control plane does not remember it.
    removed_unix_ms: Option<UnixMs>,
    /// Null if the usage ledger did not answer.
    usage: Option<Inherited>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
struct Inherited {
    requests: u64,
    cost: Money,
}

impl History {
    /// `None` if the name is new. Must be called before the tenant is created.
    pub fn of(cluster: &Cluster, tenant: &TenantName) -> anyhow::Result<Option<Self>> {
        let removals = cluster.removals(&[ResourceId::Tenant(tenant.clone())])?;
        Ok(Self::new(removals.first(), cluster.past_usage(tenant)))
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

impl fmt::Display for History {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("note: a tenant with this name existed before")?;
        if let Some(at) = self.removed_unix_ms {
            write!(f, ", until {}", moment::shown(at))?;
        }
        match self.usage {
            Some(Inherited { requests: 0, .. }) => return f.write_str("; it has no usage"),
            Some(Inherited { requests, cost }) => {
                write!(f, "; its usage counts for the new one: {requests} requests, cost {cost}")?;
            }
            None => f.write_str("; its usage counts for the new one")?,
        }
        f.write_str(
            "\nnote: what it has spent of a budget or daily limit stays spent until the month or day ends, even after \
             `rhumb usage erase`; only a higher limit allows more",
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use types::intent::Revision;

    fn history(is_remembered: bool, requests: Option<u64>) -> Option<String> {
        let removal = Removal {
            id: "tenant/acme".parse().unwrap(),
            revision: Revision(7),
            removed_unix_ms: UnixMs(1_800_000_000_000),
            expires_unix_ms: None,
        };
        let usage = requests.map(|requests| Sums { requests, cost_nanos: 50_000_000, ..Sums::default() });
        History::new(is_remembered.then_some(&removal), usage).map(|history| history.to_string())
    }

    #[test]
    fn inherited_usage_is_named_with_what_frees_a_budget() {
        assert_eq!(history(false, Some(0)), None);
        assert_eq!(history(false, None), None);
        let unused =
            "note: a tenant with this name existed before, until 2027-01-15 08:00 UTC; it has no usage";
        assert_eq!(history(true, Some(0)).unwrap(), unused);
        let used = history(false, Some(5)).unwrap();
        let first = "note: a tenant with this name existed before; its usage counts for the new one: 5 requests, cost 0.05\n";
        assert!(used.starts_with(first) && used.contains("only a higher limit allows more"), "{used}");
    }
}
