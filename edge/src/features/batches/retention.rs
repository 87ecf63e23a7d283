//! What the intent says about stored items now. [`batch::retention`] decides from that.

use crate::Edge;
use crate::base::random;
use batch::names::{Item, Kind};
use batch::retention::{Clocks, ErasedBefore, Rule, Standing};
use std::ops::Deref;
use std::time::Duration;
use types::intent::Policy;
use types::{Owner, RegionName, StoredId};

pub(crate) fn clocks(edge: &Edge) -> Clocks {
    edge.stores.clocks(edge.clock.wall())
}

/// An id has its time of creation, from which its lifetime counts. A clock that is behind must not shorten that.
pub(crate) fn new_id(edge: &Edge, region: &RegionName) -> StoredId {
    StoredId::new(region.clone(), clocks(edge).later, random::bytes())
}

/// The policy of the tenant that has the data of this owner now.
pub(crate) fn policy(edge: &Edge, owner: &Owner) -> Option<impl Deref<Target = Policy> + use<>> {
    let heir = edge.stores.orders().heir(owner);
    edge.tenants.policy_of_owner(&heir)
}

/// How long the tenant of an item may keep it in its store. `None` if the item is hidden for that reason.
pub(crate) fn keep(edge: &Edge, item: &Item) -> Option<Duration> {
    standing(edge, &item.owner, &item.id.region).rule?.keeps(item.kind)
}

pub(crate) fn standing(edge: &Edge, owner: &Owner, region: &RegionName) -> Standing {
    let heir = edge.stores.orders().heir(owner);
    let rule = edge.tenants.revision_of_owner(&heir).map(|revision| {
        let policy = edge.tenants.policy_of_owner(&heir).filter(|_| edge.stores.has_region(region));
        let is_allowed = policy.as_ref().is_none_or(|policy| policy.allows(region));
        Rule {
            keep: policy.as_ref().and_then(|policy| policy.keeps_files_in(region)),
            keep_transcripts: policy.as_ref().and_then(|policy| policy.keeps_transcripts_in(region)),
            is_outside: !edge.stores.has_region(region) || !is_allowed,
            revision,
        }
    });
    // Until the cluster can store orders, a tenant that is gone has been deleted.
    let deleted = edge.stores.lacks_orders().then(Rule::default);
    let before = |kind| edge.stores.erased_before(owner, kind, region);
    let erased_before = ErasedBefore {
        files: before(Kind::File),
        transcripts: before(Kind::Transcripts),
        jobs: before(Kind::GpuJob),
    };
    Standing { rule: rule.or(deleted), erased_before }
}
