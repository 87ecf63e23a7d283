//! Stops rollouts and scale-down for a time.

use crate::{Cluster, Plan, Result};
use types::intent::{Expect, Freeze, Kind, Operation, Resource, ResourceId};

/// It replaces the one that there is.
pub fn plan_begin(freeze: Freeze) -> Plan {
    Plan::single(Expect::Anything, Operation::Put(Resource::Freeze(freeze)))
}

pub async fn plan_lift(cluster: &Cluster) -> Result<Plan> {
    Ok(Plan::remove(cluster.read(&[Kind::Freeze]).await?.get(&ResourceId::Freeze)))
}
