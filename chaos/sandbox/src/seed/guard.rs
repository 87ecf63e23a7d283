//! The guard of `rhumb up --guard`.

use super::{Batch, Seed, put, replace};
use operator::Resources;
use operator::resources::find;
use types::GuardName;
use types::intent::{Expect, Guard, Resource, ResourceId, Tenant};

impl Seed {
    /// The guard, if it was asked for. The sandbox's tenant gets it.
    pub(super) fn requested_guard(&self, tenant: &mut Tenant) -> Option<Resource> {
        let guard = self.served.guard.clone().map(|model| Guard {
            model: Some(model),
            labels: LABELS.map(str::to_owned).into(),
            // All regions share the cores of one machine.
            timeout_ms: Some(10_000),
            ..Guard::named(name())
        });
        if guard.is_some() && !tenant.guards.contains(&name()) {
            tenant.guards = [&tenant.guards[..], &[name()]].concat().into();
        }
        guard.map(|guard| Resource::Guard(guard.into()))
    }

    /// Without its model, the guard would fail every request, so the tenant then loses it.
    pub(super) fn guard_that_differs(&self, current: &Resources, tenant: &mut Tenant, batch: &mut Batch) {
        let model = find::<Guard>(current, &ResourceId::Guard(name())).and_then(|guard| guard.model.as_ref());
        if model.is_some_and(|model| self.served.retired.contains(model)) {
            tenant.guards = Vec::from_iter(tenant.guards.iter().filter(|it| **it != name()).cloned()).into();
        }
        match self.requested_guard(tenant) {
            Some(guard) if current.contains_key(&guard.id()) => replace(current, batch, guard),
            // `--guard` asks for it, also if it was removed since the last start.
            Some(guard) => batch.push(put(guard, Expect::AbsentOrRemoved)),
            None => {}
        }
    }
}

fn name() -> GuardName {
    "standard".parse().expect("the name fits its pattern")
}

pub const MODEL: &str = "unitary/toxic-bert";
const LABELS: [&str; 6] = ["toxic", "severe_toxic", "obscene", "threat", "insult", "identity_hate"];
