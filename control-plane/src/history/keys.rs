//! Watches the use of API keys and subjects, keeps their peaks on disk, and suspends suspicious ones where a policy asks for that.

use super::{History, Shared, observer};
use crate::cluster::Cluster;
use crate::jobs::{Done, Job, JobError};
use parking_lot::Mutex;
use state::State;
use std::cmp::Reverse;
use std::time::Duration;
use telemetry::abuse::excuses::{EXCUSED_FOR, Excuses};
use telemetry::abuse::{AbuseDetector, KeyFacts, Suspicion};
use telemetry::activity::Activity;
use telemetry::graph::{self, Link};
use telemetry::report::Slice;
use types::access::Action;
use types::intent::{Change, Expect, Key, Kind, Operation, Resource, ResourceId, Stored, Tenant};
use types::{ClusterVersion, KeyId, Principal, UnixMs};

#[derive(Clone)]
pub(crate) struct KeySuspension {
    pub(crate) cluster: Cluster,
    pub(crate) history: History,
}

impl History {
    pub(crate) fn suspicions(&self) -> Vec<Suspicion> {
        let mut all = self.0.keys.lock().suspicions();
        all.extend(self.0.subjects.lock().suspicions());
        all.sort_by_key(|suspicion| Reverse(suspicion.last_unix_ms));
        all
    }
}

impl Shared {
    pub(super) fn watch_keys(&self, slices: &[&Slice], now: UnixMs) {
        self.note_excuses(now);
        let keys_changed = self.watch(&self.keys, slices.iter().flat_map(|slice| &slice.keys), now);
        let subjects_changed =
            self.watch(&self.subjects, slices.iter().flat_map(|slice| &slice.subjects), now);
        if keys_changed || subjects_changed || self.keys_saved.lock().elapsed() > SAVE_EVERY {
            self.save_keys();
        }
    }

    fn note_excuses(&self, now: UnixMs) {
        let (excuses, last) = &mut *self.excuses.lock();
        let state = self.raft.state();
        let unread = state.access().audit_after(*last).rev();
        unread.take_while(|it| now < it.unix_ms + EXCUSED_FOR).for_each(|entry| excuses.note(entry));
        *last = state.access().audit_after(0).next_back().map_or(0, |entry| entry.number);
        excuses.forget(now);
    }

    /// Returns whether a suspicion has come or gone, or has led to a suspension.
    fn watch<'a>(
        &self,
        detector: &Mutex<AbuseDetector>,
        activities: impl Iterator<Item = (&'a Principal, &'a Activity)>,
        now: UnixMs,
    ) -> bool {
        let (excuses, _) = &*self.excuses.lock();
        let known = |sender| facts(&self.raft.state(), excuses, sender);
        let decided = |all: Vec<Suspicion>| (all.len(), all.iter().filter(|it| it.was_suspended).count());
        let mut detector = detector.lock();
        let before = decided(detector.suspicions());
        detector.round(now, known);
        activities.for_each(|(sender, activity)| detector.add(*sender, activity, known));
        decided(detector.suspicions()) != before
    }

    pub(super) fn load_keys(&self) {
        *self.keys.lock() = observer::load(&self.directory, KEYS_FILE);
        *self.subjects.lock() = observer::load(&self.directory, SUBJECTS_FILE);
    }

    pub(super) fn save_keys(&self) {
        *self.keys_saved.lock() = std::time::Instant::now();
        observer::save(&self.directory, KEYS_FILE, &self.keys);
        observer::save(&self.directory, SUBJECTS_FILE, &self.subjects);
    }
}

impl Job for KeySuspension {
    const NAME: &'static str = "key-suspension";
    const PERIOD: Duration = Duration::from_secs(2);

    async fn run(&mut self) -> Result<Done, JobError> {
        let (Cluster { raft, access_control, dialer, .. }, mut suspended) = (&self.cluster, 0);
        for suspicion in self.history.suspicions().iter().filter(|it| it.calls_for_suspension(raft::now())) {
            let Some(change) = suspension(&raft.state(), suspicion) else { continue };
            let key = suspicion.key;
            let why = suspicion.in_words();
            let whose = if suspicion.subject.is_some() { "a subject of " } else { "" };
            let note = Action::Note(format!("suspend {whose}key/{key}: {why}"));
            access_control
                .commit(dialer.identity().current().name().holder(), note, vec![change], None)
                .await?;
            tracing::warn!(%key, tenant = %suspicion.tenant, why, "suspicious key suspended");
            suspended += 1;
        }
        Ok(Done::new(if suspended == 0 { String::new() } else { format!("keys suspended: {suspended}") }))
    }
}

fn facts(state: &State, excuses: &Excuses, Principal { key, subject }: Principal) -> Option<KeyFacts> {
    let (key, stored) = key_in(state, key)?;
    let is_suspended = match subject {
        Some(subject) => key.suspended || tenant_of(state, key)?.0.suspended_subjects.contains(&subject),
        None => key.suspended,
    };
    let guarded_regions = state
        .by_kind(Kind::Region)
        .map(AsRef::as_ref)
        .filter(|it: &&Stored| !it.resource.guards().is_empty());
    let links =
        guarded_regions.chain([stored, tenant_of(state, key)?.1]).flat_map(|it| graph::links(&it.resource));
    let entities = Vec::from_iter(links.flat_map(|Link(from, _, to)| [from, to]));
    let created = stored.created_unix_ms;
    Some(KeyFacts {
        tenant: key.tenant.clone(),
        created,
        is_suspended,
        is_excused: excuses.for_key(created, &entities),
    })
}

/// `None` unless the key or its subject is active, and its tenant's policy asks for a suspension.
fn suspension(state: &State, suspicion: &Suspicion) -> Option<Change> {
    let (key, stored_key) = key_in(state, suspicion.key)?;
    let (tenant, stored_tenant) = tenant_of(state, key)?;
    let Resource::Policy(policy) = &state.get(&ResourceId::Policy(tenant.policy.clone()?))?.resource else {
        return None;
    };
    if !policy.suspend_suspicious_keys || key.suspended {
        return None;
    }
    let subjects = &tenant.suspended_subjects;
    let can_name_subject =
        subjects.len() < SUSPENDED_SUBJECTS_MAX && state.version() >= ClusterVersion::GOVERNS_SUBJECTS;
    let (suspended, before) = match suspicion.subject {
        Some(subject) if subjects.contains(&subject) => return None,
        Some(subject) if can_name_subject => {
            let suspended_subjects = [&subjects[..], &[subject]].concat().into();
            (Resource::Tenant(Tenant { suspended_subjects, ..tenant.clone() }), stored_tenant)
        }
        Some(_) | None => (Resource::Key(Key { suspended: true, ..key.clone() }), stored_key),
    };
    Some(Change { expect: Expect::Revision(before.revision), operation: Operation::Put(suspended) })
}

fn key_in(state: &State, id: KeyId) -> Option<(&Key, &Stored)> {
    let stored = state.get(&ResourceId::Key(id))?;
    let Resource::Key(key) = &stored.resource else { return None };
    Some((key, stored))
}

fn tenant_of<'a>(state: &'a State, key: &Key) -> Option<(&'a Tenant, &'a Stored)> {
    let stored = state.get(&ResourceId::Tenant(key.tenant.clone()))?;
    let Resource::Tenant(tenant) = &stored.resource else { return None };
    Some((tenant, stored))
}

const KEYS_FILE: &str = "keys.json";
/// Earlier releases could not read subjects in the file of keys.
const SUBJECTS_FILE: &str = "subjects.json";
/// Beyond these, the leader suspends the key, and leaves the rest of a tenant's list to operators.
const SUSPENDED_SUBJECTS_MAX: usize = 200;
/// After a crash, a voter lacks the peaks of this time.
const SAVE_EVERY: Duration = Duration::from_secs(600);
