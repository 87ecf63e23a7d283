//! Chooses a node of a region: the one that probably has the start of the prompt cached, unless it is busier than the
//! others; otherwise the better of two random nodes.
//!
//! Each random choice hashes the node's name together with some value, and the greatest hash wins. So the order of
//! nodes and the history of signals have no influence, and edges with the same information find the same node for a
//! prompt.

use crate::affinity::{Recall, Shares};
use crate::hash::mix;
use crate::node::NodeState;
use crate::pool::{Member, Pool};
use crate::predict::{Load, RESPONSE_STEPS, Usual, predict};
use crate::request::{Family, HardwareId, Prediction, Reason};
use crate::reserved::Room;
use crate::slow_start::{self, NODE_RAMP, WHOLE};
use std::cell::LazyCell;
use types::Monotonic;

/// What the chosen node has to fulfil.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Criteria<'a> {
    pub(crate) prompt_tokens: u64,
    pub(crate) recall: Recall,
    pub(crate) shares: Shares<'a>,
    /// Nodes that this request was already sent to. Another replica there might work, but when a host fails, its
    /// engines die one after the other and would use up all attempts.
    pub(crate) tried: &'a [u32],
    /// For a resume: the nodes that can continue the response.
    pub(crate) family: Option<Family>,
    pub(crate) hardware: Option<HardwareId>,
    pub(crate) room: Option<Room>,
    /// Hashes of nodes that may be used although their breakers are open.
    pub(crate) readmitted: &'a [u64],
    pub(crate) random: u64,
    pub(crate) now: Monotonic,
}

/// The node with the greatest hash so far.
#[derive(Clone, Copy)]
struct Draw<'p> {
    score: u64,
    member: Option<&'p Member>,
}

impl<'p> Draw<'p> {
    const NONE: Self = Self { score: 0, member: None };

    #[inline]
    fn offer(&mut self, member: &'p Member, score: u64) {
        if self.member.is_none() || score > self.score {
            *self = Self { score, member: Some(member) };
        }
    }
}

/// Returns the chosen member, the prediction for it, and the reason.
pub(crate) fn pick<'p>(
    pool: &'p Pool,
    usual: &Usual,
    criteria: &Criteria<'_>,
) -> Option<(&'p Member, Prediction, Reason)> {
    let Criteria { recall, shares, .. } = criteria;
    let held =
        recall.holder.filter(|held| held.shared_by.is_none_or(|others| shares.may_join(held.slot, others)));
    let most_slots = LazyCell::new(|| pool.members.iter().map(|member| member.load.slots).fold(1, u64::max));
    let own_weight = |member: &Member| {
        let weight = if member.is_unverified {
            1
        } else {
            slow_start::weight(member.slow_since, NODE_RAMP, criteria.now)
        };
        match member.load.slots {
            // Kinds of hardware are drawn in proportion to their slots.
            slots @ 1.. if member.hardware.is_some() => (weight * slots / *most_slots).max(1),
            _ => weight,
        }
    };
    // Nodes that have started together have no older ones to leave their traffic to.
    let most_weight = LazyCell::new(|| {
        let eligible = pool.members.iter().filter(|member| is_eligible(member, criteria));
        eligible.map(own_weight).fold(1, u64::max)
    });
    let (mut holder, mut hashed, mut hashed_next) = (None, Draw::NONE, Draw::NONE);
    let (mut one, mut one_next, mut other) = (Draw::NONE, Draw::NONE, Draw::NONE);
    // Nodes that are still warming up and were skipped this time. They are better than none, and one with a free slot is
    // better than a queue.
    let (mut warming, mut warming_free) = (Draw::NONE, Draw::NONE);
    for member in &pool.members {
        if !is_eligible(member, criteria) {
            continue;
        }
        if held.is_some_and(|held| held.slot == member.slot) {
            holder = Some(member);
        }
        let weight = match own_weight(member) {
            WHOLE => WHOLE,
            weight => weight * WHOLE / *most_weight,
        };
        if let Some(seed) = recall.seed {
            let score = mix(member.hash, seed);
            // A node that warms up gets a growing share of these prompts.
            let is_warm = weight >= WHOLE || mix(score, 1) % WHOLE < weight;
            if score >= hashed_next.score && is_warm && shares.has_room(member.slot) {
                if hashed.member.is_none() || score > hashed.score {
                    hashed_next = hashed;
                    hashed = Draw { score, member: Some(member) };
                } else {
                    hashed_next.offer(member, score);
                }
            }
        }
        let score = mix(member.hash, criteria.random);
        if weight < WHOLE && mix(score, 3) % WHOLE >= weight {
            warming.offer(member, score);
            if member.load.outstanding(usual) < member.load.slots || member.is_unverified && member.own == 0 {
                warming_free.offer(member, score);
            }
            continue;
        }
        if one.member.is_none() || score > one.score {
            one_next = one;
            one = Draw { score, member: Some(member) };
        } else {
            one_next.offer(member, score);
        }
        other.offer(member, mix(score, 2));
    }
    let first = one.member.or(warming.member)?;
    // If both choices are the same node, the next best one is the second.
    let second = other.member.filter(|second| second.slot != first.slot).or(one_next.member);
    let predict_at = |member: &Member, load: &Load, held_tokens| {
        let rtt_us = member.rtt_us.map(|rtt| rtt.max(usual.rtt_us / 2));
        predict(load, usual, rtt_us, criteria.prompt_tokens, held_tokens)
    };
    let predicted = |member: &Member, held_tokens| predict_at(member, &member.load, held_tokens);
    // Prompts that a node has not reported may be cached there, so they do not drive a conversation away.
    let known_wait_us = |member: &Member| {
        predict_at(member, &Load { queued_tokens: member.load.reported_tokens, ..member.load }, 0).wait_us()
    };
    let mean = pool.sums.mean_outstanding();
    let better = match second {
        Some(second) => better_of(first, second, usual, mean, |member| predicted(member, 0)),
        None => first,
    };
    let better = warming_free.member.filter(|_| predicted(better, 0).slot_us > 0).unwrap_or(better);
    let balanced = predicted(better, 0);
    let holds = [holder, hashed.member, hashed_next.member];
    for (index, member) in holds.into_iter().enumerate() {
        let Some(member) = member else { continue };
        let held = held.filter(|_| index == 0);
        // Another edge may have sent the earlier turns to the node with the greatest hash.
        let is_home = held.map_or(index == 1 && recall.has_history, |held| held.shared_by.is_none());
        let slack = if is_home { 2 * AFFINITY_SLACK } else { AFFINITY_SLACK };
        let predicted = predicted(member, held.map_or(0, |held| held.tokens));
        let is_bounded = member.comparable_outstanding(usual) <= mean.max(usual.outstanding) * 5 / 4 + slack;
        let is_soon = predicted.wait_us() <= balanced.wait_us().saturating_add(AFFINITY_WAIT_US_MAX)
            || is_home
                && known_wait_us(member)
                    <= known_wait_us(better).saturating_mul(2).saturating_add(balanced.prefill_us);
        // Nor do they give the other node more than its share.
        let is_soon =
            is_soon || !shares.has_room(better.slot) && known_wait_us(member) <= known_wait_us(better);
        if is_bounded && is_soon || held.is_some() && predicted.total_us() <= balanced.total_us() {
            return Some((member, predicted, Reason::Affinity));
        }
    }
    Some((better, balanced, Reason::Balanced))
}

/// The rule of Prequal: a node with more requests than most loses to one with fewer, whatever the prediction says.
fn better_of<'p>(
    first: &'p Member,
    second: &'p Member,
    usual: &Usual,
    mean: u64,
    predicted: impl Fn(&Member) -> Prediction,
) -> &'p Member {
    let outstanding = |member: &Member| member.comparable_outstanding(usual);
    let is_hot = |member: &Member| outstanding(member) > mean * 5 / 4 + HOT_SLACK;
    let first_wins = match (is_hot(first), is_hot(second)) {
        (false, true) => true,
        (true, false) => false,
        (true, true) => outstanding(first) <= outstanding(second),
        (false, false) => {
            // Between kinds of hardware, the rest of the response matters more than its first token.
            let differ = first.hardware != second.hardware && first.load.step_us.min(second.load.step_us) > 0;
            let rest_us = |member: &Member| if differ { member.load.step_us * RESPONSE_STEPS } else { 0 };
            let key = |member: &Member| {
                (predicted(member).total_us().saturating_add(rest_us(member)), outstanding(member))
            };
            key(first) <= key(second)
        }
    };
    if first_wins { first } else { second }
}

pub(crate) fn is_eligible(member: &Member, criteria: &Criteria<'_>) -> bool {
    let is_well = match member.state {
        NodeState::Good => true,
        NodeState::Broken => criteria.readmitted.contains(&member.hash),
        NodeState::Recovering | NodeState::Silent => false,
    };
    is_well
        && member.lacks.allows(criteria.room)
        && criteria.family.is_none_or(|family| member.continues(family))
        && member.is_on(criteria.hardware)
        && !criteria.tried.contains(&member.slot)
}

/// A few extra requests matter less than a cached prompt. Twice as many are accepted for a conversation that is known
/// to be cached there: the load that it causes itself must not drive it away.
const AFFINITY_SLACK: u64 = 4;
/// If it is not certain that the prompt is cached, the detour has to be cheap.
const AFFINITY_WAIT_US_MAX: u64 = 100_000;
const HOT_SLACK: u64 = 1;
