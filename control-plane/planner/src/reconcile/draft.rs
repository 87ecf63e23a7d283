//! One pool while a round changes it.

use crate::census::{Health, Member, Site};
use crate::facts::Model;
use std::time::Duration;
use types::fleet::Occupancy;
use types::intent::{
    Change, Expect, External, Learned, Operation, Pool, PoolKey, Replica, ReplicaSpec, ReplicaState,
    Resource, ResourceId, Scaler,
};
use types::{ModelName, NodeName};

pub(crate) struct Draft {
    pub(crate) pool: Pool,
    /// One for each replica of the pool, in its order.
    pub(crate) members: Vec<Member>,
    /// Of a replica, in nanos per hour.
    pub(crate) price: u64,
    /// Why no further replica can start here.
    pub(crate) barrier: Option<String>,
    /// That is so only because the nodes are full.
    pub(crate) has_no_room: bool,
    /// Its scaler cannot be told anything now.
    pub(crate) is_frozen: bool,
    pub(crate) problems: Vec<String>,
    /// Replicas that were healthy when this round began to drain them.
    pub(super) retired: Vec<NodeName>,
    pub(crate) scaler_max: u32,
    pub(super) removes_last: bool,
    /// The id of the spec for new replicas.
    spec: u32,
}

impl Draft {
    pub(super) fn new(name: &ModelName, model: &Model, site: &Site<'_>) -> Self {
        let key = PoolKey { region: site.region.clone(), model: name.clone() };
        let mut pool = site.pool().cloned().unwrap_or_else(|| Pool::new(key, None));
        if let Some(placement) = site.placement {
            pool.scaler.clone_from(&placement.scaler);
        }
        let current = pool.specs.iter().find(|spec| model.is_current(spec)).map(|spec| spec.id);
        let spec = current.unwrap_or_else(|| pool.specs.iter().map(|spec| spec.id + 1).max().unwrap_or(0));
        pool.specs.extend(
            model.spec.iter().filter(|_| current.is_none()).map(|it| ReplicaSpec { id: spec, ..it.clone() }),
        );
        if model.spec.is_some() {
            pool.replicas.iter_mut().filter(|it| it.nodes.is_empty()).for_each(|replica| replica.spec = spec);
        }
        let placements = || model.deployment().into_iter().flat_map(|deployment| &deployment.placements);
        // The price of a region that was taken out is no longer known, so its replicas count as the dearest.
        let own = placements().find(|placement| placement.region == *site.region);
        let price =
            own.map_or_else(|| placements().filter_map(|it| it.price_per_hour).max(), |it| it.price_per_hour);
        Self {
            pool,
            members: site.members.clone(),
            price: price.unwrap_or_default().0,
            barrier: None,
            has_no_room: false,
            is_frozen: false,
            problems: Vec::new(),
            retired: Vec::new(),
            scaler_max: u32::MAX,
            removes_last: false,
            spec,
        }
    }

    pub(crate) fn iter(&self) -> impl DoubleEndedIterator<Item = (&Replica, &Member)> + ExactSizeIterator {
        self.pool.replicas.iter().zip(&self.members)
    }

    pub(super) fn indexes(&self, matches: impl Fn(&Replica, &Member) -> bool) -> Vec<usize> {
        self.iter()
            .enumerate()
            .filter(|(_, (replica, member))| matches(replica, member))
            .map(|(at, _)| at)
            .collect()
    }

    pub(crate) fn count(&self, healths: &[Health]) -> u32 {
        self.members.iter().filter(|member| healths.contains(&member.health)).count() as u32
    }

    /// Active replicas with the current settings that serve or soon will.
    pub(crate) fn usable(&self) -> u32 {
        self.active(|member| !member.is_outdated && is_capacity(member.health)) + self.unborn()
    }

    /// The same with earlier settings.
    pub(super) fn outdated(&self) -> u32 {
        self.active(|member| member.is_outdated && is_capacity(member.health))
    }

    pub(crate) fn serving(&self) -> u32 {
        // KEDA does not tell what it has.
        let assumed = if self.is_opaque() { self.unborn() } else { 0 };
        self.active(|member| member.health == Health::Serving) + assumed
    }

    pub(crate) fn starting(&self) -> u32 {
        self.count(&[Health::Starting]) + if self.is_opaque() { 0 } else { self.unborn() }
    }

    pub(super) fn is_opaque(&self) -> bool {
        matches!(self.pool.scaler, Some(Scaler::Keda(_)))
    }

    fn active(&self, matches: impl Fn(&Member) -> bool) -> u32 {
        self.iter()
            .filter(|(replica, member)| replica.state == ReplicaState::Active && matches(member))
            .count() as u32
    }

    /// Replicas that the scaler was asked for and does not have yet.
    pub(super) fn unborn(&self) -> u32 {
        self.pool.wanted.map_or(0, |wanted| wanted.saturating_sub(self.at_scaler()))
    }

    /// The replicas that count towards the scaler's number.
    pub(super) fn at_scaler(&self) -> u32 {
        self.pool.replicas.iter().filter(|replica| replica.state != ReplicaState::Stopping).count() as u32
    }

    pub(super) fn size(&self) -> u32 {
        self.members.len() as u32 + self.unborn()
    }

    pub(super) fn scaler_room(&self) -> u32 {
        self.scaler_max.saturating_sub(self.pool.wanted.unwrap_or(0))
    }

    pub(super) fn ask_for(&mut self, more: i32) {
        self.pool.wanted = self.pool.wanted.map(|wanted| wanted.saturating_add_signed(more));
    }

    pub(super) fn add(
        &mut self,
        name: NodeName,
        state: ReplicaState,
        nodes: Vec<NodeName>,
        external: Option<External>,
    ) {
        let health = if state == ReplicaState::Standby { Health::Standby } else { Health::Starting };
        self.pool.replicas.push(Replica { name, state, spec: self.spec, nodes, external });
        let (detail, load, age) = (String::new(), Occupancy::default(), Duration::ZERO);
        self.members.push(Member { health, detail, load, is_outdated: false, is_woken: false, age });
    }

    pub(super) fn set(&mut self, index: usize, state: ReplicaState, health: Health) {
        (self.pool.replicas[index].state, self.members[index].health) = (state, health);
    }

    /// Whether its scaler could remove just this one.
    pub(super) fn can_drain(&self, index: usize) -> bool {
        let is_last = || self.pool.replicas[index + 1..].iter().all(|later| later.state.is_leaving());
        !self.is_frozen && !self.pool.replicas[index].state.is_leaving() && (!self.removes_last || is_last())
    }

    /// Returns false if that is not possible.
    pub(super) fn drain(&mut self, index: usize) -> bool {
        let is_possible = self.can_drain(index);
        if is_possible {
            self.set(index, ReplicaState::Draining, Health::Draining);
        }
        is_possible
    }

    pub(super) fn retain(&mut self, mut keeps: impl FnMut(&Replica, &Member) -> bool) {
        let all = std::mem::take(&mut self.pool.replicas).into_iter().zip(std::mem::take(&mut self.members));
        (self.pool.replicas, self.members) = all.filter(|(replica, member)| keeps(replica, member)).unzip();
    }

    /// What to write, if the pool differs from the stored one.
    pub(super) fn change(
        &self,
        site: &Site<'_>,
        is_blocked: bool,
        start_seconds: Option<f64>,
        request_seconds: Option<f64>,
        slots: Option<f64>,
    ) -> Option<Change> {
        let expect = site.stored.map_or(Expect::Absent, |(_, revision)| Expect::Revision(*revision));
        // A scaler that cannot be reached keeps what it has. Nothing more can be done about that.
        let is_told = self.is_frozen || site.pool().is_none_or(|stored| stored.wanted.unwrap_or(0) == 0);
        if site.placement.is_none()
            && (self.size() == 0 && is_told || self.is_frozen && self.members.iter().all(is_given_up))
        {
            let operation = Operation::Delete(ResourceId::Pool(self.pool.key.clone()));
            return site.stored.map(|_| Change { expect, operation });
        }
        let mut pool = Pool { is_blocked, ..self.pool.clone() };
        pool.specs.retain(|spec| self.pool.replicas.iter().any(|replica| replica.spec == spec.id));
        let Learned { start_ms, request_ms, slots: stored_slots } = pool.learned;
        pool.learned = Learned {
            start_ms: updated(start_ms, start_seconds.map(|seconds| seconds * 1000.0)),
            request_ms: updated(request_ms, request_seconds.map(|seconds| seconds * 1000.0)),
            slots: slots.and(updated(stored_slots, slots)),
        };
        (site.pool() != Some(&pool))
            .then(|| Change { expect, operation: Operation::Put(Resource::Pool(Box::new(pool))) })
    }
}

fn is_capacity(health: Health) -> bool {
    matches!(health, Health::Serving | Health::Starting | Health::Unknown)
}

fn is_given_up(member: &Member) -> bool {
    member.load == Occupancy::default() && member.age > super::heal::GIVEN_UP_AFTER
}

/// Each write makes every edge build its routing table again, so only a clear change is stored.
fn updated(stored: Option<u32>, measured: Option<f64>) -> Option<u32> {
    let differs =
        |new: &f64| stored.is_none_or(|old| (new - f64::from(old)).abs() > f64::from(old) / 4.0 + 0.5);
    measured.filter(differs).map(|new| new.round() as u32).or(stored)
}
