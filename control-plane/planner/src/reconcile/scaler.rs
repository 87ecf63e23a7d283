//! Keeps a pool in step with its scaler. The scaler says which replicas exist; the planner says how many should, and
//! names each one that is to go after it has drained.

use super::heal::NO_CAPACITY;
use super::{Reconciler, replica_name};
use crate::census::{Health, start_patience};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use types::NodeName;
use types::fleet::{ScalerReport, Unit};
use types::intent::{External, ReplicaState, Scaler};

impl Reconciler<'_, '_> {
    pub(super) fn follow_scaler(&mut self, at: usize) {
        let Some(scaler) = self.drafts[at].pool.scaler.clone() else { return };
        let trouble = match self.sites[at].report {
            None => format!("{scaler} has not been asked yet"),
            Some(Err(error)) => error.clone(),
            Some(Ok(report)) => {
                self.list_units(at, &scaler, report);
                let Some(rival) = &report.rival else { return self.follow_number(at, &scaler, report) };
                // Its number is taken over once the other writer has stopped.
                self.drafts[at].pool.wanted = None;
                format!(
                    "{rival} also sets the replicas of {scaler}, so Rhumb does not; remove one of the two"
                )
            }
        };
        let draft = &mut self.drafts[at];
        draft.problems.extend(self.sites[at].report.map(|_| trouble.clone()));
        (draft.barrier, draft.is_frozen) = (Some(trouble), true);
    }

    /// Makes the pool's replicas those that the scaler has.
    fn list_units(&mut self, at: usize, scaler: &Scaler, report: &ScalerReport) {
        let draft = &mut self.drafts[at];
        let added = self.model.servers.iter().filter(|server| server.key.region == draft.pool.key.region);
        let added: Vec<Unit> =
            added.map(|it| Unit { id: it.key.node.to_string(), ..Unit::default() }).collect();
        let units = if matches!(scaler, Scaler::Webhook(_)) { &added } else { &report.units };
        let by_id: BTreeMap<&str, (usize, &Unit)> =
            units.iter().enumerate().map(|(at, unit)| (unit.id.as_str(), (at, unit))).collect();
        let unit_of = |external: &Option<External>| by_id.get(external.as_ref()?.id.as_str()).copied();

        let gone = draft.pool.replicas.iter().filter(|replica| unit_of(&replica.external).is_none());
        self.gone_hosts.extend(gone.flat_map(|replica| &replica.nodes).map(|node| draft.pool.node(node)));
        draft.retain(|replica, _| unit_of(&replica.external).is_some());
        let known: BTreeSet<usize> =
            draft.pool.replicas.iter().filter_map(|it| Some(unit_of(&it.external)?.0)).collect();
        for Unit { id, .. } in
            units.iter().enumerate().filter(|(at, _)| !known.contains(at)).map(|(_, unit)| unit)
        {
            let (own, generated) = (id.parse::<NodeName>().ok(), replica_name(self.name, id));
            let (name, nodes) = match scaler {
                Scaler::Webhook(_) => (own.unwrap_or(generated), Vec::new()),
                Scaler::Aws(_) => (generated, Vec::from_iter(own)),
                Scaler::Kubernetes(_) | Scaler::Keda(_) => (generated, Vec::new()),
            };
            draft.add(name, ReplicaState::Active, nodes, Some(External { id: id.clone(), url: None }));
        }
        for replica in &mut draft.pool.replicas {
            let url = unit_of(&replica.external).and_then(|(_, unit)| unit.url.clone());
            replica.external.iter_mut().for_each(|external| external.url.clone_from(&url));
        }
        (draft.removes_last, draft.scaler_max) = (report.removes_last, report.max.unwrap_or(u32::MAX));
        if draft.removes_last {
            let mut all: Vec<_> = draft.pool.replicas.drain(..).zip(draft.members.drain(..)).collect();
            all.sort_by_key(|(replica, _)| unit_of(&replica.external).map(|(at, _)| at));
            (draft.pool.replicas, draft.members) = all.into_iter().unzip();
        }
    }

    fn follow_number(&mut self, at: usize, scaler: &Scaler, report: &ScalerReport) {
        let (now, drain_max) = (self.facts.now, Duration::from_secs(self.scaling.drain_seconds.into()));
        let memory = self.memory.sites.entry(self.sites[at].region.clone()).or_default();
        let draft = &mut self.drafts[at];
        let is_webhook = matches!(scaler, Scaler::Webhook(_));
        // More pods than the scaler is set to are those of a rolling update, which go by themselves.
        let set_to = report.replicas.filter(|_| !is_webhook).unwrap_or(draft.at_scaler());
        let wanted = draft.pool.wanted.unwrap_or(set_to).max(draft.at_scaler().min(set_to));
        draft.pool.wanted = Some(wanted);

        let mut is_last = true;
        for index in (0..draft.members.len()).rev() {
            let (replica, member) = (&draft.pool.replicas[index], &draft.members[index]);
            let has_drained = member.health == Health::Gone && member.age >= EDGES_FOLLOW_IN
                || member.health == Health::Lost
                || member.age > drain_max;
            match replica.state {
                ReplicaState::Draining if has_drained && (is_last || !draft.removes_last) => {
                    draft.set(index, ReplicaState::Stopping, Health::Draining);
                    draft.ask_for(-1);
                }
                ReplicaState::Stopping if member.age > REMOVAL_MAX => {
                    let id = replica.external.as_ref().map_or("", |external| &external.id);
                    draft.problems.push(format!("{scaler} was told to remove {id}, and has not"));
                }
                _ => {}
            }
            is_last &= draft.pool.replicas[index].state == ReplicaState::Stopping;
        }

        let unborn = if draft.is_opaque() { 0 } else { draft.unborn() };
        memory.short_since = memory.short_since.or(Some(now)).filter(|_| unborn > 0);
        // A receiver adds a node when its server runs. Pods and instances are listed as soon as they are created.
        let patience = if is_webhook { start_patience(self.model, memory) } else { CREATION_MAX };
        let waited = memory.short_since.map_or(Duration::ZERO, |since| now.since(since));
        let why = match &report.no_capacity {
            Some(why) if waited > EDGES_FOLLOW_IN => format!("{scaler} has no capacity: {why}"),
            _ if waited > patience => {
                let (has, seconds) = (draft.at_scaler(), waited.as_secs());
                format!("{scaler} accepted {wanted} replicas, and has {has} after {seconds} s")
            }
            _ => return,
        };
        memory.set_back(why, NO_CAPACITY, now);
        draft.pool.wanted = Some(draft.at_scaler());
    }
}

/// A change reaches all edges, and their next reports the planner.
const EDGES_FOLLOW_IN: Duration = Duration::from_secs(2);
const CREATION_MAX: Duration = Duration::from_secs(90);
const REMOVAL_MAX: Duration = Duration::from_secs(120);
