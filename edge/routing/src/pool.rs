//! The nodes of one region that can serve one version, with sums over them.
//!
//! A decision looks at every region, but must not look at every node for that, so the sums are kept up to date. They
//! are integers, so that adding and subtracting leaves no rounding error. Of a large remote region, only a sample are
//! members, and the load of the rest is estimated.

use crate::node::{NodeHealth, NodeState};
use crate::predict::{Load, Usual, slot_us, slot_us_least};
use crate::request::{Family, HardwareId};
use crate::reserved::{Lacks, Room};
use crate::sample::{Moves, Sample, Standing};
use crate::shift::ShiftBudget;
use crate::signals::LOAD_AGE_MAX;
use crate::slow_start;
use crate::width::Width;
use std::borrow::Cow;
use std::collections::BTreeSet;
use types::Monotonic;
use types::briefing::PoolLoad;

#[derive(Debug, Default)]
pub(crate) struct Pool {
    /// Nodes that pass the hard filters. Decisions must not depend on their order.
    pub(crate) members: Vec<Member>,
    /// The index of each node of the region in `members`, if it is one.
    at: Vec<Option<u32>>,
    pub(crate) sums: Sums,
    /// Healthy nodes that are not members only because they are at their request limit.
    full: BTreeSet<usize>,
    /// Operators want this version in this region.
    is_wanted: bool,
    is_idle: bool,
    had_ready: bool,
    lost_at: Option<Monotonic>,
    pub(crate) returned_at: Option<Monotonic>,
    pub(crate) shift: ShiftBudget,
    pub(crate) sample: Sample,
    width: Width,
    /// No watched node of its region responds.
    is_dark: bool,
    /// The requests and queued tokens of an average node, as the region's own edges have told them, and when.
    told: Option<([u64; 2], Monotonic)>,
}

/// Whether a node belongs to a pool.
#[derive(Debug)]
pub(crate) enum Membership {
    Member(Member),
    /// It serves the version, but is at its request limit.
    Full,
    /// A hard filter excludes it.
    Excluded,
}

#[derive(Debug, Clone)]
pub(crate) struct Member {
    pub(crate) slot: u32,
    /// Its index among the nodes of its region.
    pub(crate) position: u32,
    /// A hash of the node's name, from which random choices are derived.
    pub(crate) hash: u64,
    pub(crate) state: NodeState,
    /// The nodes whose responses it can continue.
    pub(crate) family: Option<Family>,
    pub(crate) hardware: Option<HardwareId>,
    /// It has reported a ready replica.
    pub(crate) is_ready: bool,
    /// It has completed a request, if it is a server.
    pub(crate) is_proven: bool,
    /// This edge has only just begun to watch it.
    pub(crate) is_unverified: bool,
    pub(crate) lacks: Lacks,
    pub(crate) slow_since: Option<Monotonic>,
    pub(crate) rtt_us: Option<u64>,
    pub(crate) load: Load,
    /// This edge's requests there.
    pub(crate) own: u32,
}

/// The first six count all members, the rest only healthy ones.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Sums {
    pub(crate) members: u64,
    pub(crate) broken: u64,
    pub(crate) servers: u64,
    /// Members that have reported a ready replica and answer probes.
    pub(crate) ready: u64,
    pub(crate) proven: u64,
    own: u64,
    pub(crate) good: u64,
    /// By the kind of [`Room`].
    without_room: [u64; Room::ALL.len()],
    known: u64,
    known_outstanding: u64,
    known_own: u64,
    known_queued: u64,
    reported_queued: u64,
    /// This edge's own requests at nodes without a recent load report.
    unknown_outstanding: u64,
    unknown_queued: u64,
    slotted: u64,
    slots: u64,
    rated: u64,
    rate: u64,
    measured: u64,
    rtt_us: u64,
    step_us: u64,
    stepped: u64,
}

impl Pool {
    pub(crate) fn new(is_wanted: bool) -> Self {
        Self { is_wanted, ..Self::default() }
    }

    /// A new pool for a new list of nodes, with the history of this one. `in_use` is false if operators have drained
    /// or removed all its nodes, and `is_wanted` if they no longer want this version there. Neither counts as an
    /// outage.
    pub(crate) fn relisted(self, in_use: bool, is_wanted: bool) -> Self {
        let Self { had_ready, lost_at, returned_at, shift, sample, width, is_dark, told, .. } = self;
        // If the version is no longer wanted, agents may remove it before or after this edge learns of it. Neither is
        // an outage.
        let in_use = in_use && (is_wanted || !self.is_wanted);
        let lost_at = lost_at.filter(|_| in_use);
        let had_ready = had_ready && in_use;
        Self { had_ready, lost_at, returned_at, shift, sample, width, is_dark, told, ..Self::new(is_wanted) }
    }

    /// A pool that was scaled to zero is not lost, and does not recover when it grows again.
    pub(crate) fn idle(self, is_idle: bool) -> Self {
        if is_idle {
            Self { is_idle, had_ready: false, lost_at: None, returned_at: None, ..self }
        } else {
            self
        }
    }

    pub(crate) fn member(&self, position: usize) -> Option<&Member> {
        let index = self.at.get(position).copied().flatten()?;
        self.members.get(index as usize)
    }

    /// Adds a node, removes it, or updates it.
    pub(crate) fn set(&mut self, position: usize, membership: Membership) {
        let at = self.at.get(position).copied().flatten();
        match membership {
            Membership::Full => self.full.insert(position),
            Membership::Member(_) | Membership::Excluded => self.full.remove(&position),
        };
        let member = match membership {
            Membership::Member(member) => Some(member),
            Membership::Full | Membership::Excluded => None,
        };
        match (at, member) {
            (Some(index), Some(member)) => {
                let old = std::mem::replace(&mut self.members[index as usize], member);
                self.sums.count(&old, false);
                self.sums.count(&self.members[index as usize], true);
            }
            (None, Some(member)) => {
                self.sums.count(&member, true);
                self.at.resize(self.at.len().max(position + 1), None);
                self.at[position] = Some(self.members.len() as u32);
                self.members.push(member);
            }
            (Some(_), None) => self.take_out(position),
            (None, None) => {}
        }
    }

    fn take_out(&mut self, position: usize) {
        let Some(index) = self.at[position].take() else { return };
        let old = self.members.swap_remove(index as usize);
        self.sums.count(&old, false);
        if let Some(moved) = self.members.get(index as usize) {
            self.at[moved.position as usize] = Some(index);
        }
    }

    pub(crate) fn is_ready(&self) -> bool {
        self.sums.ready > 0 || !self.full.is_empty()
    }

    pub(crate) fn is_well(&self) -> bool {
        self.sums.good > 0 || !self.full.is_empty()
    }

    /// Only a pool that has served can be lost. Otherwise a starting edge or a new deployment would look like an
    /// outage until the first replica is ready.
    pub(crate) fn note_ready(&mut self) {
        self.had_ready |= !self.is_idle && self.is_ready();
    }

    /// Records when the pool loses its last healthy node, and when one returns.
    pub(crate) fn note_loss(&mut self, now: Monotonic) {
        self.note_ready();
        if !self.is_well() {
            // Two dead nodes of hundreds are no outage.
            let may_go_on = self.sample.has_candidates_left() && !self.is_dark;
            if self.had_ready && self.lost_at.is_none() && !may_go_on {
                self.lost_at = Some(now);
            }
        } else if self.is_ready() && self.lost_at.take().is_some() {
            self.returned_at = Some(now);
        }
    }

    /// True if the pool has served and no longer does, or has recovered only recently. A version that operators want
    /// there counts as lost until it is back. A version that they do not want, such as the previous one, counts as
    /// lost only for a while.
    pub(crate) fn is_lost_or_recovering(&self, now: Monotonic) -> bool {
        self.lost_at.is_some_and(|at| self.is_wanted || now.since(at) < slow_start::REGION_RAMP)
            || self.weight(now) < slow_start::WHOLE
    }

    pub(crate) fn weight(&self, now: Monotonic) -> u64 {
        slow_start::weight(self.returned_at, slow_start::REGION_RAMP, now)
    }

    pub(crate) fn note_use(&mut self, now: Monotonic) {
        self.width.note_use(now);
    }

    pub(crate) fn set_dark(&mut self, is_dark: bool, now: Monotonic) {
        if std::mem::replace(&mut self.is_dark, is_dark) != is_dark && !self.sample.chosen().is_empty() {
            self.note_loss(now);
        }
    }

    pub(crate) fn told(&mut self, load: &PoolLoad, now: Monotonic) {
        let mean = [load.outstanding, load.queued_tokens].map(|sum| (sum / load.nodes.max(1)).into());
        self.told = Some((mean, now));
    }

    /// The requests and queued tokens of a node outside of the sample. Unless the region's edges tell, it is as busy as the
    /// sample would be without this edge.
    fn usual_of_others(&self, now: Monotonic) -> [u64; 2] {
        let Sums { known, known_outstanding, known_own, reported_queued, .. } = self.sums;
        let others = known_outstanding.saturating_sub(known_own);
        let queued = reported_queued.saturating_mul(others) / known_outstanding.max(1);
        self.fresh_told(now).unwrap_or([others, queued].map(|sum| sum / known.max(1)))
    }

    fn fresh_told(&self, now: Monotonic) -> Option<[u64; 2]> {
        self.told.filter(|(_, at)| now.since(*at) <= LOAD_AGE_MAX).map(|(mean, _)| mean)
    }

    /// The sums as they would be with every node that the sample stands for.
    #[inline]
    pub(crate) fn estimate(&self, now: Monotonic) -> Cow<'_, Sums> {
        let (mut sums, rest) = (Cow::Borrowed(&self.sums), self.sample.reserve() as u64);
        if rest > 0 && self.sums.good > 0 {
            let ([outstanding, queued], sums) = (self.usual_of_others(now), sums.to_mut());
            (sums.members, sums.good, sums.known) =
                (sums.members + rest, sums.good + rest, sums.known + rest);
            sums.known_outstanding = sums.known_outstanding.saturating_add(outstanding.saturating_mul(rest));
            sums.known_queued = sums.known_queued.saturating_add(queued.saturating_mul(rest));
        }
        sums
    }

    pub(crate) fn load_permille(&self, now: Monotonic) -> u64 {
        let sums = self.estimate(now);
        sums.load_permille(&sums.usual(0))
    }

    /// Adds nodes to the sample until it is as wide as this edge's requests need, and one `fits` the next.
    pub(crate) fn widen(
        &mut self,
        nodes: &[Option<NodeHealth>],
        fits: impl Fn(&Member) -> bool,
        is_known_bad: impl Fn(u32) -> bool,
        now: Monotonic,
    ) -> Moves {
        if self.sample.chosen().len() + self.sample.reserve() == 0 {
            return Moves::default();
        }
        let ([others, _], Sums { own, good, .. }) = (self.usual_of_others(now), self.sums);
        let slots = self.sums.usual(0).slots;
        self.width.fit(own, others, slots, now);
        // The sample may just be unlucky, unless the region's edges say that the rest is as full.
        let queues = |member: &Member| member.load.slots > 0 && member.load.outstanding >= member.load.slots;
        if good > 0
            && self.members.iter().filter(|it| fits(it)).all(queues)
            && self.fresh_told(now).is_none_or(|[mean, _]| mean < slots)
        {
            self.width.look_further(now);
        }
        let lacks_fit = good < own + MISFITS_MAX && !self.members.iter().any(fits);
        let wanted = self.width.get().max(if lacks_fit { good as usize + 1 } else { 0 });
        if good as usize >= wanted || self.sample.reserve() == 0 {
            return Moves::default();
        }
        self.with_sample(nodes, |sample, standing| sample.grow(wanted, standing, is_known_bad, now))
    }

    /// Lets go of the nodes that this edge's requests no longer need.
    pub(crate) fn narrow(&mut self, nodes: &[Option<NodeHealth>], now: Monotonic) -> Option<Moves> {
        let has_requests = self.sums.own > 0 || !self.full.is_empty();
        let reviewed = self.sample.chosen().first().and_then(|_| self.width.review(has_requests, now));
        // A search finds more than it was after, such as when all replicas of a model start together.
        let is_after_search =
            self.sums.good > self.sums.own + self.width.get() as u64 && self.sample.has_settled(now);
        let wanted = reviewed.or(is_after_search.then(|| self.width.get()))?;
        if wanted == 0 {
            // What the edge stops looking at is not lost.
            (self.had_ready, self.lost_at, self.is_dark) = (false, None, false);
        }
        Some(self.with_sample(nodes, |sample, standing| sample.shrink(wanted, standing)))
    }

    fn with_sample(
        &mut self,
        nodes: &[Option<NodeHealth>],
        change: impl FnOnce(&mut Sample, &dyn Fn(u32) -> Standing) -> Moves,
    ) -> Moves {
        let mut sample = std::mem::take(&mut self.sample);
        let moves = change(&mut sample, &|slot| {
            let Some(node) = &nodes[slot as usize] else { return Standing::Bad };
            match self.member(node.position) {
                Some(member) if member.is_unverified && member.state <= NodeState::Recovering => {
                    Standing::Unverified
                }
                Some(member) if member.state == NodeState::Good => Standing::Good,
                None if self.full.contains(&node.position) => Standing::Full,
                _ => Standing::Bad,
            }
        });
        self.sample = sample;
        moves
    }
}

impl Member {
    pub(crate) fn is_on(&self, hardware: Option<HardwareId>) -> bool {
        hardware.is_none() || self.hardware == hardware
    }

    /// Its requests. Among kinds of hardware: as many as would fill an average replica to the same degree.
    pub(crate) fn comparable_outstanding(&self, usual: &Usual) -> u64 {
        let outstanding = self.load.outstanding(usual);
        match self.load.slots {
            slots @ 1.. if self.hardware.is_some() => outstanding.saturating_mul(usual.slots) / slots,
            _ => outstanding,
        }
    }

    /// A server whose weights are not known yet is worth a try, because a resume checks them anyway.
    pub(crate) fn continues(&self, family: Family) -> bool {
        self.family.map_or(self.is_unverified && family != Family::Agents, |own| own == family)
    }
}

impl Sums {
    fn count(&mut self, member: &Member, add: bool) {
        let sum = |total: &mut u64, value: u64| {
            *total = if add { total.saturating_add(value) } else { total.saturating_sub(value) };
        };
        sum(&mut self.members, 1);
        sum(&mut self.own, member.own.into());
        sum(&mut self.broken, u64::from(member.state == NodeState::Broken));
        sum(&mut self.servers, u64::from(member.family != Some(Family::Agents)));
        let is_ready = member.is_ready && member.state != NodeState::Silent;
        sum(&mut self.ready, u64::from(is_ready));
        sum(&mut self.proven, u64::from(is_ready && member.is_proven));
        if member.state != NodeState::Good {
            return;
        }
        let load = &member.load;
        sum(&mut self.good, 1);
        if !member.lacks.is_nothing() {
            for room in Room::ALL {
                sum(&mut self.without_room[room as usize], u64::from(!member.lacks.allows(Some(room))));
            }
        }
        if load.is_known {
            sum(&mut self.known, 1);
            sum(&mut self.known_outstanding, load.outstanding);
            sum(&mut self.known_own, member.own.into());
            sum(&mut self.known_queued, load.queued_tokens);
            sum(&mut self.reported_queued, load.reported_tokens);
        } else {
            sum(&mut self.unknown_outstanding, load.outstanding);
            sum(&mut self.unknown_queued, load.queued_tokens);
        }
        sum(&mut self.slotted, u64::from(load.slots > 0));
        sum(&mut self.slots, load.slots);
        sum(&mut self.rated, u64::from(load.prefill_rate > 0));
        sum(&mut self.rate, load.prefill_rate);
        sum(&mut self.stepped, u64::from(load.step_us > 0));
        sum(&mut self.step_us, load.step_us);
        sum(&mut self.measured, u64::from(member.rtt_us.is_some()));
        sum(&mut self.rtt_us, member.rtt_us.unwrap_or(0));
    }

    /// Whether a healthy member has no such slot.
    pub(crate) fn some_lack(&self, room: Option<Room>) -> bool {
        room.is_some_and(|room| self.without_room[room as usize] > 0)
    }

    /// The healthy members whose load is known, their requests, and their queued tokens.
    pub(crate) fn known(&self) -> [u64; 3] {
        [self.known, self.known_outstanding, self.known_queued]
    }

    /// The average healthy member. `rtt_us` is used if no probe has measured the round trip.
    pub(crate) fn usual(&self, rtt_us: u64) -> Usual {
        let mean = |sum: u64, count: u64, otherwise: u64| sum.checked_div(count).unwrap_or(otherwise);
        Usual {
            prefill_rate: mean(self.rate, self.rated, PREFILL_TOKENS_PER_S).max(1),
            slots: mean(self.slots, self.slotted, SLOTS).max(1),
            outstanding: mean(self.known_outstanding, self.known, 0),
            queued_tokens: mean(self.known_queued, self.known, 0),
            // The speed of light sets a minimum. A smaller measurement must have measured something else.
            rtt_us: mean(self.rtt_us, self.measured, rtt_us).max(rtt_us),
        }
    }

    /// The load in thousandths of the capacity. Above 1000, requests have to wait.
    pub(crate) fn load_permille(&self, usual: &Usual) -> u64 {
        let slots = usual.slots.saturating_mul(self.good).max(1);
        let by_slots = self.outstanding().saturating_mul(1000) / slots;
        by_slots.max(self.backlog_us(usual) / (BACKLOG_US_FULL / 1000))
    }

    /// The time to prefill everything that is queued.
    pub(crate) fn backlog_us(&self, usual: &Usual) -> u64 {
        let queued = self.known_queued.saturating_add(self.unknown_queued);
        queued.saturating_mul(1_000_000) / self.capacity(usual).max(1)
    }

    /// Prompt tokens per second, without cached prefixes.
    pub(crate) fn capacity(&self, usual: &Usual) -> u64 {
        usual.prefill_rate.saturating_mul(self.good)
    }

    /// How long a new request usually waits.
    pub(crate) fn wait_us(&self, usual: &Usual) -> u64 {
        let slots = usual.slots.saturating_mul(self.good);
        let step_us = self.step_us.checked_div(self.stepped).unwrap_or(0);
        self.backlog_us(usual).saturating_add(slot_us(self.outstanding(), slots.max(1), step_us))
    }

    /// The part of the wait that follows from reported values alone, because a guess must never reject a request.
    pub(crate) fn measured_wait_us(&self) -> u64 {
        let queue_us = self.reported_queued.saturating_mul(1_000_000).checked_div(self.rate).unwrap_or(0);
        let slot_us = match self.step_us.checked_div(self.stepped) {
            Some(step_us) if self.slots > 0 => {
                slot_us_least(self.known_outstanding, self.slots, step_us.max(1))
            }
            _ => 0,
        };
        queue_us.saturating_add(slot_us)
    }

    /// Nodes without reports count as busy as the others, or as busy as this edge keeps them.
    fn outstanding(&self) -> u64 {
        let unknown = self.good - self.known;
        let guessed = self.known_outstanding.checked_div(self.known).unwrap_or(0).saturating_mul(unknown);
        self.known_outstanding.saturating_add(self.unknown_outstanding.max(guessed))
    }

    pub(crate) fn mean_outstanding(&self) -> u64 {
        self.outstanding() / self.good.max(1)
    }
}

/// Requests that fit no node, such as the resume of a stream whose weights are gone, must not widen a sample without end.
const MISFITS_MAX: u64 = 16;
/// A mid-size model on one accelerator, until a rate was measured. It only affects how distance and prefill time are
/// weighed.
pub(crate) const PREFILL_TOKENS_PER_S: u64 = 4000;
/// Slots of a typical node, until one has reported them.
const SLOTS: u64 = 16;
/// A queue of one second counts as much as having all slots taken.
const BACKLOG_US_FULL: u64 = 1_000_000;
