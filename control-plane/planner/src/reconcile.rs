//! Turns the need of one model into changes of its pools. Each step edits [`Draft`]s of them.
//!
//! **Invariants.** No replica is added while all that exist, draining ones included, would then exceed `max` or the
//! budget. A replica that serves is removed only if the others that *serve* are enough, unless a limit forces it.

mod draft;
mod heal;
mod scaler;
mod shrink;
mod standby;
mod target;

pub(crate) use draft::Draft;
pub(crate) use target::Bound;

use crate::allocate::{Allocation, Limit};
use crate::census::{Health, Site};
use crate::explain;
use crate::facts::{Facts, Model};
use crate::memory::{Memory, SiteMemory};
use crate::room::Rooms;
use types::access::Digest;
use types::admin::fleet::ModelPlan;
use types::intent::{Change, ReplicaState, Scaling};
use types::{ModelName, NodeKey, NodeName};

pub(crate) struct Reconciler<'r, 'a> {
    pub(crate) name: &'a ModelName,
    pub(crate) model: &'a Model,
    pub(crate) facts: &'r Facts<'a>,
    pub(crate) sites: &'r [Site<'a>],
    pub(crate) memory: &'r mut Memory,
    rooms: &'r mut Rooms<'a>,
    /// With `min` and `max` as they apply now.
    pub(crate) scaling: Scaling,
    /// One for each site.
    pub(crate) drafts: Vec<Draft>,
    pub(crate) allocation: Allocation,
    pub(crate) bound: Bound,
    /// What keeps a replica of the allocation from starting before another has gone.
    pub(crate) waits_for: Option<Limit>,
    gone_hosts: Vec<NodeKey>,
}

pub(crate) struct Outcome {
    pub(crate) changes: Vec<Change>,
    pub(crate) gone_hosts: Vec<NodeKey>,
    pub(crate) plan: ModelPlan,
}

impl<'r, 'a> Reconciler<'r, 'a> {
    pub(crate) fn new(
        name: &'a ModelName,
        model: &'a Model,
        facts: &'r Facts<'a>,
        sites: &'r [Site<'a>],
        memory: &'r mut Memory,
        rooms: &'r mut Rooms<'a>,
    ) -> Self {
        let mut scaling = model.scaling().unwrap_or(Scaling::up_to(0));
        scaling.fixed = scaling.fixed.filter(|fixed| facts.wall < fixed.until_unix_ms);
        if let Some(fixed) = scaling.fixed {
            (scaling.min, scaling.max) = (fixed.replicas, fixed.replicas);
        }
        let drafts = sites.iter().map(|site| Draft::new(name, model, site)).collect();
        let (allocation, bound, gone_hosts) = Default::default();
        Self {
            name,
            model,
            facts,
            sites,
            memory,
            rooms,
            scaling,
            drafts,
            allocation,
            bound,
            waits_for: None,
            gone_hosts,
        }
    }

    pub(crate) fn run(mut self) -> Outcome {
        for at in 0..self.sites.len() {
            self.follow_scaler(at);
            self.settle(at);
        }
        if self.scaling.paused {
            self.keep_numbers();
        } else {
            self.remove_failed();
            self.allocate();
            self.evict_from_faulty_gpus();
            self.grow();
            self.shrink();
            self.keep_standbys();
        }
        let plan = explain::plan(&self);
        let changes = (0..self.sites.len()).filter_map(|at| self.finish(at)).collect();
        Outcome { changes, gone_hosts: self.gone_hosts, plan }
    }

    /// Adds one replica to each region in turn, so that a limit is shared.
    fn grow(&mut self) {
        let mut missing: Vec<u32> = self
            .drafts
            .iter()
            .zip(&self.allocation.targets)
            .map(|(it, target)| target.saturating_sub(it.usable()))
            .collect();
        let (mut count, mut cost) = self.committed();
        for (at, missing) in missing.iter_mut().enumerate() {
            *missing -= self.reactivate(at, *missing);
        }
        let mut found: Vec<_> =
            (0..self.sites.len()).map(|at| self.places(at, missing[at]).into_iter()).collect();
        while missing.iter().any(|missing| *missing > 0) {
            for at in 0..self.sites.len() {
                let Some(left) = missing[at].checked_sub(1) else { continue };
                let limit = self.limit_on(count + 1, cost + self.drafts[at].price);
                match (found[at].next(), limit) {
                    (Some(nodes), None) => self.add(at, nodes, ReplicaState::Active),
                    (nodes, limit) => {
                        // After a setback, nothing that serves may be given up for another try.
                        let has_no_room = self.drafts[at].has_no_room.then_some(Limit::Regions);
                        self.waits_for = self.waits_for.or(if nodes.is_some() { limit } else { has_no_room });
                        missing[at] = 0;
                        continue;
                    }
                }
                (missing[at], count, cost) = (left, count + 1, cost + self.drafts[at].price);
            }
        }
    }

    /// Uses replicas that are paid for already. Returns how many.
    fn reactivate(&mut self, at: usize, most: u32) -> u32 {
        let (mut count, region) = (0, self.sites[at].region);
        let draft = &mut self.drafts[at];
        for index in 0..draft.members.len() {
            let (replica, member) = (&draft.pool.replicas[index], &draft.members[index]);
            let Some(spec) = self.model.spec.as_ref().filter(|_| count < most && !member.is_outdated) else {
                continue;
            };
            let is_usable = match (replica.state, member.health) {
                (ReplicaState::Warming, Health::Serving | Health::Starting) => true,
                (ReplicaState::Standby, Health::Standby | Health::Asleep) => {
                    let fits = self.rooms.fits(region, &replica.nodes, spec);
                    fits.then(|| self.rooms.take(region, &replica.nodes, &spec.needs)).is_some()
                }
                // Only edges have stopped using it.
                (ReplicaState::Draining, Health::Draining) => {
                    replica.nodes.is_empty() && draft.barrier.is_none()
                }
                _ => false,
            };
            if is_usable {
                draft.set(index, ReplicaState::Active, Health::Starting);
                count += 1;
            }
        }
        count
    }

    /// The nodes for up to `count` new replicas. A scaler chooses its own.
    fn places(&mut self, at: usize, count: u32) -> Vec<Vec<NodeName>> {
        let draft = &mut self.drafts[at];
        let Some(spec) = self.model.spec.as_ref().filter(|_| count > 0) else { return Vec::new() };
        if draft.barrier.is_some() && !draft.has_no_room {
            return Vec::new();
        }
        if draft.pool.scaler.is_some() {
            return vec![Vec::new(); count.min(draft.scaler_room()) as usize];
        }
        let (found, why) =
            self.rooms.find(&draft.pool, spec, &self.memory.sites[self.sites[at].region], count);
        if let Some(why) = why {
            (draft.barrier, draft.has_no_room) = (Some(why), true);
        }
        found
    }

    fn add(&mut self, at: usize, nodes: Vec<NodeName>, state: ReplicaState) {
        let (draft, Some(spec)) = (&mut self.drafts[at], &self.model.spec) else { return };
        if nodes.is_empty() {
            return draft.ask_for(1);
        }
        if state != ReplicaState::Standby {
            self.rooms.take(&draft.pool.key.region, &nodes, &spec.needs);
        }
        let unique = format!("{} {}", self.facts.intent.revision, draft.members.len());
        let name = replica_name(self.name, &format!("{} {unique}", draft.pool.key));
        draft.add(name, state, nodes, None);
    }

    /// The replicas that count towards `max`, and the cost of all that may be running.
    pub(crate) fn committed(&self) -> (u32, u64) {
        let count = self.drafts.iter().map(|it| it.size() - it.count(&[Health::Lost])).sum();
        (count, self.drafts.iter().map(|it| u64::from(it.size()) * it.price).sum())
    }

    fn limit_on(&self, count: u32, cost: u64) -> Option<Limit> {
        let is_too_dear = self.scaling.budget_per_hour.is_some_and(|budget| cost > budget.0);
        (count > self.scaling.max).then_some(Limit::Max).or(is_too_dear.then_some(Limit::Budget))
    }

    fn site_memory(&mut self, at: usize) -> &mut SiteMemory {
        self.memory.sites.entry(self.sites[at].region.clone()).or_default()
    }

    /// The change of one pool, if it has any.
    fn finish(&mut self, at: usize) -> Option<Change> {
        let (site, draft) = (&self.sites[at], &self.drafts[at]);
        let is_short = self.allocation.shortfall.is_some_and(|shortfall| shortfall.regions.contains(at));
        let is_blocked =
            self.allocation.targets[at] == 0 && (is_short || self.scaling.paused || self.scaling.max == 0);
        let start = self.memory.sites[site.region].starts.usual();
        let (request, slots) = (self.memory.rates.request_seconds(), self.memory.rates.slots());
        draft.change(site, is_blocked, start.map(|it| it.as_secs_f64()), request, slots)
    }
}

/// Such as `qwen3-8b-7f21c90a4e`. The first part only helps people.
fn replica_name(model: &ModelName, unique: &str) -> NodeName {
    let last = model.as_str().rsplit('/').find(|part| !part.is_empty()).unwrap_or_default();
    let letters = last.chars().skip_while(|letter| !letter.is_ascii_alphabetic()).take(NAME_LETTERS_MAX);
    let slug: String =
        letters.map(|it| if it.is_ascii_alphanumeric() { it.to_ascii_lowercase() } else { '-' }).collect();
    let name = format!(
        "{}-{}",
        if slug.is_empty() { "model" } else { &slug },
        &Digest::of(unique.as_bytes()).short()[..NAME_DIGITS]
    );
    name.parse().expect("it has only the letters of a name, and not too many")
}

const NAME_LETTERS_MAX: usize = 21;
/// Names of 10,000 replicas of one pool collide with a chance of 1 in 20,000.
const NAME_DIGITS: usize = 10;
