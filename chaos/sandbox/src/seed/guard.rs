//! The guard of `rhumb up --guard`.

use super::{Batch, Seed, put, replace, tenant};
use operator::Resources;
use operator::resources::find;
use types::GuardName;
use types::intent::{Expect, Guard, Resource, ResourceId, Tenant};

impl Seed {
    /// The guard, and the sandbox's tenant with it, if it was asked for.
    pub(super) fn guarded(&self, mut tenant: Tenant) -> (Option<Resource>, Resource) {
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
        (guard.map(|guard| Resource::Guard(guard.into())), Resource::Tenant(tenant))
    }

    /// Without its model, the guard would fail every request, so the tenant then loses it.
    pub(super) fn guard_that_differs(&self, current: &Resources, batch: &mut Batch) {
        let Some(mut tenant) = find::<Tenant>(current, &ResourceId::Tenant(tenant())).cloned() else {
            return;
        };
        let model = find::<Guard>(current, &ResourceId::Guard(name())).and_then(|guard| guard.model.as_ref());
        if model.is_some_and(|model| self.served.retired.contains(model)) {
            tenant.guards = Vec::from_iter(tenant.guards.iter().filter(|it| **it != name()).cloned()).into();
        }
        let (guard, tenant) = self.guarded(tenant);
        match guard {
            Some(guard) if current.contains_key(&guard.id()) => replace(current, batch, guard),
            // `--guard` asks for it, also if it was removed since the last start.
            Some(guard) => batch.push(put(guard, Expect::AbsentOrRemoved)),
            None => {}
        }
        replace(current, batch, tenant);
    }
}

fn name() -> GuardName {
    "standard".parse().expect("the name fits its pattern")
}

pub const MODEL: &str = "unitary/toxic-bert";
const LABELS: [&str; 6] = ["toxic", "severe_toxic", "obscene", "threat", "insult", "identity_hate"];
