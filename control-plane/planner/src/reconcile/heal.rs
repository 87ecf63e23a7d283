//! Follows what has happened to replicas, and removes those that are broken.

use super::Reconciler;
use crate::census::{Health, start_timeout};
use std::time::Duration;
use types::Backoff;
use types::intent::ReplicaState;

impl Reconciler<'_, '_> {
    /// Completes what earlier rounds and edges have begun. That happens even during a pause.
    pub(super) fn settle(&mut self, at: usize) {
        let draft = &mut self.drafts[at];
        draft.retain(|replica, member| member.health != Health::Gone || replica.external.is_some());
        for index in 0..draft.members.len() {
            let (state, member) = (draft.pool.replicas[index].state, &draft.members[index]);
            if member.is_woken {
                draft.set(index, ReplicaState::Active, member.health);
                self.memory.woken_at = Some(self.facts.now);
            } else if state == ReplicaState::Warming
                && member.health == Health::Serving
                && self.memory.waiting == 0
            {
                draft.set(index, ReplicaState::Standby, Health::Standby);
            }
        }
    }

    pub(super) fn remove_failed(&mut self) {
        let (now, timeout) = (self.facts.now, start_timeout(self.model));
        for at in 0..self.drafts.len() {
            let has_failed =
                |health, age| health == Health::Failed || health == Health::Stalled && age > timeout;
            for index in self.drafts[at].indexes(|_, member| has_failed(member.health, member.age)) {
                let (why, nodes) =
                    (self.trouble(at, index), self.drafts[at].pool.replicas[index].nodes.clone());
                let is_outdated = self.drafts[at].members[index].is_outdated;
                if self.drafts[at].drain(index) && !is_outdated {
                    self.site_memory(at).set_back(why, FAILED, now);
                    self.site_memory(at).failed_on(&nodes);
                }
            }
        }
    }

    /// The brake: a false alarm for all GPUs must not empty a pool. Replacements start at once, and a replica goes
    /// before they serve only while two thirds of the pool stay.
    pub(super) fn evict_from_faulty_gpus(&mut self) {
        for draft in &mut self.drafts {
            let faulty = draft.indexes(|_, member| member.health == Health::FaultyGpu);
            let mut serving = draft.serving() + faulty.len() as u32;
            let Some(memory) = self.memory.sites.get_mut(&draft.pool.key.region) else { continue };
            let kept =
                (memory.size_before_evictions(serving, !faulty.is_empty(), self.facts.now) * 2 / 3).max(1);
            for index in faulty {
                let problem = format!("{}: {}", draft.pool.replicas[index].name, draft.members[index].detail);
                if serving > kept && draft.drain(index) {
                    serving -= 1;
                } else {
                    draft.problems.push(format!("{problem}; it stays until a replacement serves"));
                }
            }
        }
    }

    /// What is wrong with a replica, for operators.
    pub(crate) fn trouble(&self, at: usize, index: usize) -> String {
        let (replica, member) = (&self.drafts[at].pool.replicas[index], &self.drafts[at].members[index]);
        let name = replica.external.as_ref().map_or(replica.name.as_str(), |external| &external.id);
        let on = replica.nodes.first().filter(|_| replica.external.is_none()).map(|it| format!(" on {it}"));
        let what = match member.health {
            Health::Failed => "failed".to_owned(),
            Health::Lost => format!("is lost for {} s", member.age.as_secs()),
            _ => format!("does not serve after {} s", member.age.as_secs()),
        };
        let detail = if member.detail.is_empty() { String::new() } else { format!(": {}", member.detail) };
        format!("{name}{} {what}{detail}", on.unwrap_or_default())
    }
}

/// The fault may be that of one node, so the first retry comes soon.
const FAILED: Backoff = Backoff { first: Duration::from_secs(5), max: Duration::from_secs(600) };
/// A cloud that has no GPUs now rarely has them a minute later.
pub(super) const NO_CAPACITY: Backoff =
    Backoff { first: Duration::from_secs(300), max: Duration::from_secs(3600) };
/// A host that reboots is back sooner.
pub(super) const GIVEN_UP_AFTER: Duration = Duration::from_secs(600);
