//! The limits as operators configured them.

use super::Quota;
use ::quota::{LimitId, LimitSpec, Subject};
use raft::Raft;
use state::State;
use types::UnixMs;
use types::intent::{Kind, Limits, Resource, ResourceId};

impl Quota {
    /// What each limit allows on the day of `today`; `None` if it does not exist.
    pub(super) fn specs<'a>(
        &self,
        limits: impl Iterator<Item = &'a LimitId>,
        today: UnixMs,
    ) -> Vec<Option<LimitSpec>> {
        let state = self.0.intent.state();
        limits.map(|limit| spec(&state, limit, today)).collect()
    }
}

/// A time after which no tenant or key that exists now was created. The clock alone could be behind that of the voter
/// that created them, and the state alone behind the log.
pub(super) fn new_after(intent: &Raft<State>) -> UnixMs {
    let state = intent.state();
    let subjects = state.by_kind(Kind::Tenant).chain(state.by_kind(Kind::Key));
    subjects.map(|stored| stored.created_unix_ms).fold(raft::now(), UnixMs::max)
}

fn spec(state: &State, id: &LimitId, now: UnixMs) -> Option<LimitSpec> {
    let (limits, created) = configured_limits(state, id)?;
    Some(LimitSpec { created: Some(created), ..LimitSpec::from_limits(&limits, id.limit, now)? })
}

/// The limits of the same tenant, model or key, and when that tenant or key was created.
pub(crate) fn configured_limits(state: &State, id: &LimitId) -> Option<(Limits, UnixMs)> {
    let stored = state.get(&match &id.subject {
        Subject::Key(key) => ResourceId::Key(*key),
        Subject::Tenant | Subject::Model(_) => ResourceId::Tenant(id.tenant.clone()),
    })?;
    let limits = match (&stored.resource, &id.subject) {
        (Resource::Key(key), _) if key.tenant == id.tenant => *key.limits,
        (Resource::Tenant(tenant), Subject::Model(model)) => *tenant.model_limits.get(model)?,
        (Resource::Tenant(tenant), _) => *tenant.limits,
        _ => return None,
    };
    Some((limits, stored.created_unix_ms))
}
