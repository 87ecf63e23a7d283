//! The few policies and tenants that the planner needs. There may be a million of each.

use state::State;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};
use types::intent::{Kind, Resource, ResourceId, Revision, Stored};

#[derive(Default)]
pub(super) struct Customers {
    /// One for each set of regions that tenants are limited to, and those of the tenants with reservations.
    pub(super) policies: Vec<Arc<Stored>>,
    /// Two of those that have each private model, which tells whether it has exactly one. And those with reservations.
    pub(super) tenants: Vec<Arc<Stored>>,
    /// At which revision, and when, all policies were last read.
    read: Option<(Revision, Instant)>,
}

impl Customers {
    /// Returns whether it has read all policies again. The more there are, the longer it waits with that.
    pub(super) fn refresh(&mut self, state: &State, now: Instant) -> bool {
        let revision = state.position().revision;
        let pause = Duration::from_secs(
            state.count(Kind::Policy).max(state.count(Kind::Tenant)) as u64 / READ_PER_SECOND,
        );
        if self.read.is_some_and(|(known, at)| known == revision || now < at + pause) {
            return false;
        }
        let mut by_regions = BTreeMap::new();
        for stored in state.by_kind(Kind::Policy) {
            if let Resource::Policy(policy) = &stored.resource {
                by_regions.insert(&*policy.regions, stored);
            }
        }
        (self.policies, self.read) = (by_regions.into_values().cloned().collect(), Some((revision, now)));
        self.tenants = with_private_models(state);
        self.add_reserving(state);
        true
    }

    fn add_reserving(&mut self, state: &State) {
        let mut names = BTreeSet::new();
        for stored in state.by_kind(Kind::Deployment) {
            if let Resource::Deployment(deployment) = &stored.resource {
                names.extend(deployment.reservations.iter().map(|it| ResourceId::Tenant(it.tenant.clone())));
            }
        }
        self.tenants.retain(|known| !names.contains(&known.resource.id()));
        for stored in names.iter().filter_map(|name| state.get(name)) {
            let Resource::Tenant(tenant) = &stored.resource else { continue };
            let policy = tenant.policy.clone().and_then(|name| state.get(&ResourceId::Policy(name)));
            self.policies.extend(policy.cloned());
            self.tenants.push(stored.clone());
        }
    }
}

fn with_private_models(state: &State) -> Vec<Arc<Stored>> {
    let mut counts = BTreeMap::<_, u8>::new();
    let mut tenants = Vec::new();
    for stored in state.by_kind(Kind::Tenant) {
        let Resource::Tenant(tenant) = &stored.resource else { continue };
        if tenant.private_models.iter().any(|model| counts.get(model).is_none_or(|count| *count < 2)) {
            tenants.push(stored.clone());
            for model in tenant.private_models.iter() {
                counts.entry(model).and_modify(|count| *count = 2).or_insert(1);
            }
        }
    }
    tenants
}

/// That takes a few milliseconds.
const READ_PER_SECOND: u64 = 10_000;

#[cfg(test)]
mod tests {
    use super::*;
    use kit::intent::stored;
    use state::{Head, Record};
    use types::intent::Policy;

    #[test]
    fn many_policies_are_read_less_often_but_no_change_is_missed() {
        let state = |count: u64| {
            let policy = |number: u64| {
                let region = if number < READ_PER_SECOND { "us-east" } else { "eu-west" };
                let named = Policy::named(format!("p{number}").parse().unwrap());
                let policy = Policy { regions: Some(vec![region.parse().unwrap()]).into(), ..named };
                Record::Resource(stored(Resource::Policy(policy), 1).into())
            };
            State::restore(Head { revision: Revision(count), ..Head::default() }, (0..count).map(policy))
        };
        let (mut customers, began) = (Customers::default(), Instant::now());
        let mut after = |seconds, count| {
            let is_read = customers.refresh(&state(count), began + Duration::from_secs(seconds));
            (is_read, customers.policies.len())
        };
        assert_eq!([after(0, 1), after(0, 2)], [(true, 1); 2]);
        let many = READ_PER_SECOND + 1;
        assert_eq!([after(0, many), after(1, many), after(9, many)], [(false, 1), (true, 2), (false, 2)]);
    }
}
