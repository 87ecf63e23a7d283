//! Watches the use of API keys, keeps their peaks on disk, and suspends suspicious ones where a policy asks for that.

use super::{History, Shared, observer};
use crate::cluster::Cluster;
use crate::jobs::{Done, Job, JobError};
use state::State;
use std::time::Duration;
use telemetry::abuse::{KeyFacts, Suspicion};
use telemetry::report::Slice;
use types::access::Action;
use types::intent::{Change, Expect, Key, Operation, Resource, ResourceId};
use types::{KeyId, UnixMs};

#[derive(Clone)]
pub(crate) struct KeySuspension {
    pub(crate) cluster: Cluster,
    pub(crate) history: History,
}

impl History {
    pub(crate) fn suspicions(&self) -> Vec<Suspicion> {
        self.0.keys.lock().suspicions()
    }
}

impl Shared {
    pub(super) fn watch_keys(&self, slices: &[&Slice], now: UnixMs) {
        let known = |id| {
            let state = self.raft.state();
            let stored = state.get(&ResourceId::Key(id))?;
            let Resource::Key(Key { tenant, suspended, .. }) = &stored.resource else { return None };
            Some(KeyFacts {
                tenant: tenant.clone(),
                created: stored.created_unix_ms,
                is_suspended: *suspended,
            })
        };
        let mut watch = self.keys.lock();
        let decided = |all: Vec<Suspicion>| (all.len(), all.iter().filter(|it| it.was_suspended).count());
        let before = decided(watch.suspicions());
        watch.round(now, known);
        slices
            .iter()
            .flat_map(|slice| &slice.keys)
            .for_each(|(key, activity)| watch.add(*key, activity, known));
        let has_changed = decided(watch.suspicions()) != before;
        drop(watch);
        if has_changed || self.keys_saved.lock().elapsed() > SAVE_EVERY {
            self.save_keys();
        }
    }

    pub(super) fn load_keys(&self) {
        *self.keys.lock() = observer::load(&self.directory, FILE);
    }

    pub(super) fn save_keys(&self) {
        *self.keys_saved.lock() = std::time::Instant::now();
        observer::save(&self.directory, FILE, &self.keys);
    }
}

impl Job for KeySuspension {
    const NAME: &'static str = "key-suspension";
    const PERIOD: Duration = Duration::from_secs(2);

    async fn run(&mut self) -> Result<Done, JobError> {
        let (Cluster { raft, access_control, dialer, .. }, mut suspended) = (&self.cluster, 0);
        for suspicion in self.history.suspicions().iter().filter(|it| it.calls_for_suspension(raft::now())) {
            let Some(change) = suspension(&raft.state(), suspicion.key) else { continue };
            let (key, why) = (suspicion.key, suspicion.in_words());
            let note = Action::Note(format!("suspend key/{key}: {why}"));
            access_control
                .commit(dialer.identity().current().name().holder(), note, vec![change], None)
                .await?;
            tracing::warn!(%key, tenant = %suspicion.tenant, why, "suspicious key suspended");
            suspended += 1;
        }
        Ok(Done::new(if suspended == 0 { String::new() } else { format!("keys suspended: {suspended}") }))
    }
}

/// `None` unless the key is active, and its tenant's policy asks for a suspension.
fn suspension(state: &State, id: KeyId) -> Option<Change> {
    let stored = state.get(&ResourceId::Key(id))?;
    let Resource::Key(key) = &stored.resource else { return None };
    let Resource::Tenant(tenant) = &state.get(&ResourceId::Tenant(key.tenant.clone()))?.resource else {
        return None;
    };
    let Resource::Policy(policy) = &state.get(&ResourceId::Policy(tenant.policy.clone()?))?.resource else {
        return None;
    };
    (policy.suspend_suspicious_keys && !key.suspended).then(|| Change {
        expect: Expect::Revision(stored.revision),
        operation: Operation::Put(Resource::Key(Key { suspended: true, ..key.clone() })),
    })
}

const FILE: &str = "keys.json";
/// After a crash, a voter lacks the peaks of this time.
const SAVE_EVERY: Duration = Duration::from_secs(600);
