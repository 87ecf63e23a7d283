//! One pool while a round changes it.

use super::Obstacle;
use crate::allocate::total_size;
use crate::census::{Health, Member, Site};
use crate::facts::{Facts, Model};
use crate::hardware::is_current;
use crate::memory::{Memory, SiteMemory};
use crate::rollouts::Orders;
use crate::tracks::{Track, price_in};
use types::access::Digest;
use types::intent::{
    Change, Expect, Learned, Operation, Pool, PoolKey, Replica, ReplicaSpec, ReplicaState, Resource,
    ResourceId, Scaler,
};
use types::{ModelName, Monotonic, NodeName};

pub(crate) struct Draft<'a> {
    pub(crate) site: &'a Site<'a>,
    pub(crate) model: &'a Model,
    pub(super) now: Monotonic,
    pub(crate) memory: SiteMemory,
    /// Without its replicas, which are in `members`.
    pub(crate) pool: Pool,
    pub(crate) members: Vec<Member>,
    /// The price of a replica, in nanos per hour.
    pub(crate) price: u64,
    /// The load that a replica carries: 1 for the model's kind of hardware with the fewest slots.
    pub(crate) weight: f64,
    /// How many times as long a token takes as on the model's fastest kind, if that is clearly longer. Otherwise 1.
    pub(crate) slowness: f64,
    /// How many times its price counts when kinds are compared.
    pub(super) price_factor: f64,
    /// Even an idle replica of its kind misses a target.
    pub(crate) misses_targets: bool,
    /// It keeps one replica until the cost of its kind within the targets is known.
    pub(crate) is_being_measured: bool,
    /// The fewest replicas that operators or a rollout want here.
    pub(super) min: u32,
    /// With kinds of hardware: the size that a rollout wants in its region.
    pub(super) region_min: u32,
    /// Its target includes one replica that is to show whether a setback is over.
    pub(crate) has_trial: bool,
    /// The most replicas that operators allow here, and that the scaler does.
    pub(crate) max: u32,
    pub(crate) scaler_max: u32,
    pub(crate) scaler_min: u32,
    /// Its number in the allocation.
    pub(crate) target: u32,
    /// Why no replica may be tried here.
    pub(crate) barrier: Option<String>,
    /// Why its nodes cannot take all replicas that were to start.
    pub(crate) no_room: Option<String>,
    /// Only the replicas of other models take the room that it lacks.
    pub(crate) is_contended: bool,
    /// What keeps it below its target.
    pub(crate) obstacle: Option<Obstacle>,
    pub(crate) problems: Vec<String>,
    /// Its scaler cannot be told anything now.
    pub(super) is_frozen: bool,
    /// The number that another writer has replaced.
    pub(super) disputed: Option<u32>,
    pub(super) removes_last: bool,
    /// The members that were healthy when this round began to drain them.
    pub(super) retired: Vec<usize>,
    /// The id of the spec for new replicas.
    pub(super) spec: u32,
}

impl<'a> Draft<'a> {
    pub(super) fn new(
        track: &Track,
        model: &'a Model,
        facts: &Facts<'_>,
        (site, weight): (&'a Site<'a>, f64),
        mut memory: SiteMemory,
    ) -> Self {
        let region = &site.key.region;
        let key = PoolKey { region: region.clone(), model: track.model.clone(), track: site.track };
        let mut pool = Pool {
            version: (!model.is_alone).then_some(model.version),
            hardware: site.key.hardware.clone(),
            version_track: Some(track.number).filter(|number| *number != site.track),
            ..Pool::new(key, None)
        };
        memory.has_fallback = site.region.len() > 1;
        if let Some(placement) = model.placement(&site.key) {
            memory.price = placement.price_per_hour;
        }
        if let Some(Pool { scaler, wanted, tenants, is_blocked, learned, specs, .. }) = site.pool() {
            (pool.wanted, pool.is_blocked, pool.learned) = (*wanted, *is_blocked, *learned);
            (pool.scaler, pool.tenants, pool.specs) = (scaler.clone(), tenants.clone(), specs.clone());
        }
        if let Some(placement) = site.placement {
            pool.scaler.clone_from(&placement.scaler);
            pool.tenants.clone_from(&placement.tenants);
        }
        let (spec, mut members) = (current_spec(&mut pool.specs, site.spec), site.members.clone());
        if let Some(spec) = spec {
            members
                .iter_mut()
                .filter(|it| it.replica.nodes.is_empty())
                .for_each(|pod| pod.replica.spec = spec);
        }
        let (max, barrier) = match site.placement {
            None => (0, Some("its placement was removed, or has another scaler")),
            Some(_) if facts.intent.is_region_drained(region) => (0, Some("the region is drained")),
            Some(placement) => (placement.max.unwrap_or(u32::MAX), None),
        };
        Self {
            site,
            model,
            now: facts.now,
            memory,
            pool,
            members,
            price: model.deployment().and_then(|it| price_in(it, &site.key)).unwrap_or_default().0,
            min: site.placement.filter(|_| max > 0).map_or(0, |placement| placement.min),
            weight,
            slowness: 1.0,
            price_factor: 1.0,
            misses_targets: false,
            is_being_measured: false,
            region_min: model
                .region_mins
                .get(region)
                .copied()
                .filter(|_| !facts.intent.is_region_drained(region))
                .unwrap_or(0),
            has_trial: false,
            max,
            scaler_max: u32::MAX,
            scaler_min: 0,
            target: 0,
            barrier: barrier.map(str::to_owned),
            no_room: None,
            is_contended: false,
            obstacle: None,
            problems: Vec::new(),
            is_frozen: false,
            disputed: None,
            removes_last: false,
            retired: Vec::new(),
            spec: spec.unwrap_or_default(),
        }
    }

    pub(super) fn follow(&mut self, orders: &Orders) {
        if orders.has_new_room && self.memory.lacks_capacity() {
            self.memory.retry_now();
        }
        match orders.min.get(&self.site.key.region) {
            Some(min) if self.model.has_kinds() => {
                self.region_min = *min;
                self.min = self.min.min(*min);
            }
            Some(min) if self.site.placement.is_some() => {
                self.min = self.max.min(min.saturating_sub(self.site.unmanaged));
            }
            _ => {}
        }
        if let Some(max) = orders.max.get(&self.site.key) {
            (self.min, self.max) = (self.min.min(*max), self.max.min(*max));
            self.barrier.get_or_insert_with(|| "it gives way to the new version".to_owned());
        }
    }

    /// Whether only the budget, the GPUs or its scaler's capacity keep it below its minimum.
    pub(super) fn lacks_room(&self) -> bool {
        self.capacity() < self.min && self.is_stuck()
    }

    /// Whether no replica is about to come or go, and none is kept back by a failed start or by an order.
    pub(super) fn is_stuck(&self) -> bool {
        (self.barrier.is_none() || self.memory.lacks_capacity())
            && self.count_of(&[Health::Draining, Health::Gone]) + self.starting() == 0
    }

    /// The size that it would have with this many replicas.
    pub(super) fn size_with(&self, replicas: u32) -> u32 {
        total_size(replicas, self.model.size(&self.site.key))
    }

    pub(crate) fn count(&self, matches: impl Fn(&Member) -> bool) -> u32 {
        self.members.iter().filter(|member| matches(member)).count() as u32
    }

    pub(crate) fn count_of(&self, healths: &[Health]) -> u32 {
        self.count(|member| healths.contains(&member.health))
    }

    pub(super) fn indexes(&self, matches: impl Fn(&Member) -> bool) -> Vec<usize> {
        (0..self.members.len()).filter(|index| matches(&self.members[*index])).collect()
    }

    /// Replicas that serve or soon will.
    pub(crate) fn capacity(&self) -> u32 {
        (self.count(Member::is_capacity) + self.unborn()).saturating_sub(self.surge())
    }

    /// The part of the capacity that is to be replaced.
    pub(super) fn outdated(&self) -> u32 {
        self.count(|member| member.is_capacity() && member.is_outdated)
    }

    pub(super) fn up_to_date(&self) -> u32 {
        self.capacity().saturating_sub(self.outdated())
    }

    pub(crate) fn missing(&self) -> u32 {
        self.target.saturating_sub(self.up_to_date())
    }

    pub(crate) fn serving(&self) -> u32 {
        let assumed = if self.is_assumed_to_serve() { self.unborn() } else { 0 };
        self.count(|member| member.is(ReplicaState::Active, Health::Serving)) + assumed
    }

    pub(crate) fn starting(&self) -> u32 {
        self.count_of(&[Health::Starting]) + if self.is_assumed_to_serve() { 0 } else { self.unborn() }
    }

    /// The replicas that run, well or not, and are not on their way out.
    pub(super) fn staying(&self) -> u32 {
        let is_unwell = |member: &Member| {
            member.replica.state == ReplicaState::Active
                && !member.is_capacity()
                && member.health != Health::Lost
        };
        self.capacity() + self.count(is_unwell)
    }

    /// All replicas, whatever their state is.
    pub(super) fn size(&self) -> u32 {
        self.members.len() as u32 + self.unborn()
    }

    pub(super) fn alive(&self) -> u32 {
        self.size() - self.count_of(&[Health::Lost])
    }

    /// KEDA does not tell what it has.
    pub(crate) fn is_opaque(&self) -> bool {
        matches!(self.pool.scaler, Some(Scaler::Keda(_)))
    }

    /// Whether all that KEDA was asked for count as serving. If another kind could stand in, its Service must respond.
    pub(super) fn is_assumed_to_serve(&self) -> bool {
        self.is_opaque() && (self.site.assumed > 0 || !self.memory.has_fallback)
    }

    pub(super) fn new_member(&self, name: NodeName, state: ReplicaState, nodes: Vec<NodeName>) -> Member {
        let health = if state == ReplicaState::Standby { Health::Standby } else { Health::Starting };
        Member::new(
            Replica { name, state, spec: self.spec, nodes, external: None, gpus_from: Vec::new() },
            health,
        )
    }

    /// Returns false if it is leaving already, or its scaler could not remove just this one.
    pub(super) fn drain(&mut self, index: usize) -> bool {
        let is_leaving = |member: &Member| member.replica.state.is_leaving();
        let is_removable = !self.removes_last || self.members[index + 1..].iter().all(is_leaving);
        let is_possible = is_removable && !self.is_frozen && !is_leaving(&self.members[index]);
        if is_possible {
            self.members[index].set(ReplicaState::Draining, Health::Draining);
        }
        is_possible
    }

    /// What to write, if the pool differs from the stored one.
    pub(super) fn change(&mut self, is_blocked: bool, memory: &Memory) -> Option<Change> {
        let stored = self.site.stored;
        let expect = stored.map_or(Expect::Absent, |(_, revision)| Expect::Revision(*revision));
        if self.is_finished() {
            let operation = Operation::Delete(ResourceId::Pool(self.pool.key.clone()));
            return stored.map(|_| Change { expect, operation });
        }
        let replicas: Vec<Replica> = self.members.drain(..).map(|member| member.replica).collect();
        self.pool.specs.retain(|spec| replicas.iter().any(|replica| replica.spec == spec.id));
        let wanted = self.pool.wanted.or(self.disputed);
        let pool = Pool { wanted, is_blocked, learned: self.learned(memory), replicas, ..self.pool.clone() };
        let is_changed = self.site.pool() != Some(&pool);
        is_changed.then(|| Change { expect, operation: Operation::Put(Resource::Pool(Box::new(pool))) })
    }

    fn learned(&self, memory: &Memory) -> Learned {
        let measured_slots = memory.learned_slots(&self.site.key);
        let Learned { start_ms, request_ms, slots, targets: _ } = self.pool.learned;
        Learned {
            start_ms: updated(start_ms, self.memory.starts.usual().map(|start| start.as_millis() as f64)),
            request_ms: updated(request_ms, memory.rates.request_seconds().map(|seconds| seconds * 1000.0)),
            // What was measured with other settings is forgotten.
            slots: measured_slots.and(updated(slots, measured_slots)),
            targets: memory.target_fit(&self.site.key),
        }
    }
}

/// Such as `qwen3-8b-7f21c90a4e`. The first part only helps people.
pub(crate) fn replica_name(model: &ModelName, unique: &str) -> NodeName {
    let last = model.as_str().rsplit('/').find(|part| !part.is_empty()).unwrap_or_default();
    let letters = last.chars().skip_while(|letter| !letter.is_ascii_alphabetic()).take(NAME_LETTERS_MAX);
    let slug: String =
        letters.map(|it| if it.is_ascii_alphanumeric() { it.to_ascii_lowercase() } else { '-' }).collect();
    let slug = if slug.is_empty() { "model" } else { &slug };
    let digits = Digest::from_content(unique.as_bytes()).short();
    let name = format!("{slug}-{}", &digits[..NAME_DIGITS]);
    name.parse().expect("it has only the letters of a name, and not too many")
}

/// The id of the deployment's settings among `specs`, to which they are added if they are new.
fn current_spec(specs: &mut Vec<ReplicaSpec>, current: Option<&ReplicaSpec>) -> Option<u32> {
    if let Some(spec) = specs.iter().find(|spec| is_current(spec, current)) {
        return Some(spec.id);
    }
    let id = specs.iter().map(|spec| spec.id + 1).max().unwrap_or(0);
    specs.push(ReplicaSpec { id, ..current?.clone() });
    Some(id)
}

/// Each write makes every edge build its routing table again, so only a clear change is stored.
fn updated(stored: Option<u32>, measured: Option<f64>) -> Option<u32> {
    let differs =
        |new: &f64| stored.is_none_or(|old| (new - f64::from(old)).abs() > f64::from(old) / 4.0 + 0.5);
    measured.filter(differs).map(|new| new.round() as u32).or(stored)
}

const NAME_LETTERS_MAX: usize = 21;
/// Names of 10,000 replicas of one pool collide with a chance of 1 in 20,000.
const NAME_DIGITS: usize = 10;
