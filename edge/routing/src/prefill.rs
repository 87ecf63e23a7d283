//! Chooses the prefill server for a request that goes to a decode server: one in the same zone, with the same version,
//! weights and hardware. So residency and rollouts hold, and no KV cache crosses a zone.

use crate::Prediction;
use crate::health::Health;
use crate::node::{NodeHealth, NodeState};
use crate::pick::{Criteria, is_eligible, pick};
use crate::pool::{Member, PREFILL_TOKENS_PER_S, Pool};
use crate::predict::predict;
use crate::request::{Choice, Cost, Family, NoRoute, RouteRequest};
use crate::route::route;
use crate::table::RoutingTable;
use types::{Monotonic, NodeKey, RegionName};

/// A decode server that wants a prompt computed.
#[derive(Debug, Clone, Copy)]
pub struct Decode<'a> {
    pub node: &'a NodeKey,
    /// It cannot compute the prompt itself, so a doubtful prefill server is better than none.
    pub is_dependent: bool,
    /// Its predicted time for the prompt if it computes that itself, behind those that it has. Like all predictions for
    /// stock engines, it assumes the default rate.
    pub alone_us: u64,
}

/// Why a prompt gets no prefill server.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NoPrefill {
    NoServer,
    /// Behind the queue of the best one, the first token would come later than without it.
    Slower,
}

/// `request.tried` are the prefill servers that have failed it. Pass the cost to [`Health::begin`].
pub fn choose(
    table: &RoutingTable,
    health: &mut Health,
    decode: Decode<'_>,
    request: RouteRequest<'_>,
    now: Monotonic,
    random: u64,
) -> Result<(NodeKey, Cost), NoPrefill> {
    let (region, usable) = usable(table, health, decode.node, request, now).ok_or(NoPrefill::NoServer)?;
    let decode_rate = decode_rate(health, decode.node, health.index.pools(request.version).get(region), now);
    let request = RouteRequest { version: request.version.for_prefill(), ..request };
    let pool = health.index.pools(request.version).get(region).ok_or(NoPrefill::NoServer)?;
    let recall = health.recall(&request, now);
    let (own, others): (Vec<&Member>, Vec<_>) = pool.members.iter().partition(|it| usable.contains(&it.slot));
    let is = |member: &Member, test: &dyn Fn(&NodeHealth) -> bool| health.slot(member.slot).is_some_and(test);
    let criteria = Criteria {
        prompt_tokens: request.prompt_tokens,
        recall,
        shares: health.affinity.shares(&recall, region, own.len() as u64),
        tried: &Vec::from_iter(others.iter().map(|member| member.slot)),
        family: None,
        hardware: None,
        room: None,
        readmitted: &[],
        random,
        now,
    };
    // Nothing else would close its circuit breaker. One that hangs gets the edge's own requests instead.
    let is_due = |node: &NodeHealth| node.may_work() && node.would_admit(now).is_ok();
    let on_trial = own.iter().find(|it| it.state == NodeState::Broken && is(it, &is_due)).copied();
    let picked = pick_by_speed(health, pool, &criteria);
    if on_trial.is_none()
        && !decode.is_dependent
        && picked
            .is_some_and(|(member, predicted)| is_slower(health, member, predicted, decode, decode_rate, now))
    {
        return Err(NoPrefill::Slower);
    }
    let doubtful = || own.iter().find(|it| decode.is_dependent && is(it, &NodeHealth::may_work)).copied();
    let slot = on_trial.or(picked.map(|it| it.0)).or_else(doubtful).ok_or(NoPrefill::NoServer)?.slot;
    let nodes = own.len() as u64;
    health.affinity.remember(&request, &recall, slot, (region, nodes), now);
    Ok((health.slot(slot).ok_or(NoPrefill::NoServer)?.key.clone(), recall.cost_at(slot, &request)))
}

/// Like [`pick`], which takes all servers for equally fast, unless measured rates show that another is done sooner.
fn pick_by_speed<'a>(
    health: &Health,
    pool: &'a Pool,
    criteria: &Criteria<'_>,
) -> Option<(&'a Member, Prediction)> {
    let usual = pool.sums.usual(0);
    let (member, predicted, _) = pick(pool, &usual, criteria)?;
    let time_at =
        |member: &Member, predicted| measured_us(health.slot(member.slot)?, predicted, criteria.now);
    let Some(picked_us) = time_at(member, predicted) else { return Some((member, predicted)) };
    let eligible = pool.members.iter().filter(|other| is_eligible(other, criteria));
    let measured = eligible.filter_map(|other| {
        let predicted = predict(&other.load, &usual, None, criteria.prompt_tokens, 0);
        Some((time_at(other, predicted)?, (other, predicted)))
    });
    match measured.min_by_key(|(time_us, _)| *time_us) {
        Some((time_us, soonest)) if is_later(picked_us, time_us) => Some(soonest),
        _ => Some((member, predicted)),
    }
}

/// Whether the first token would come later with this prefill server, by the measured rates of both servers.
///
/// An idle one is used anyway if that spares streams a pause, or while a rate is unknown. No queue forms at an unknown rate,
/// so the next prompt goes to the decode server, and measures that.
fn is_slower(
    health: &Health,
    prefill: &Member,
    predicted: Prediction,
    decode: Decode<'_>,
    decode_rate: Option<u64>,
    now: Monotonic,
) -> bool {
    let is_idle = predicted.queue_us.max(predicted.slot_us) == 0;
    let paired_us = health.slot(prefill.slot).and_then(|node| measured_us(node, predicted, now));
    let (Some(paired_us), Some(decode_rate)) = (paired_us, decode_rate) else { return !is_idle };
    if is_idle && health.node(decode.node).is_some_and(NodeHealth::has_streams) {
        return false;
    }
    is_later(paired_us, at_rate(decode.alone_us, decode_rate))
}

/// The measured rate of a decode server, or else the best in its `pool`. One whose prompts are all handed over has none.
fn decode_rate(health: &Health, key: &NodeKey, pool: Option<&Pool>, now: Monotonic) -> Option<u64> {
    let rate = |node: Option<&NodeHealth>| node?.prompt_rate.tokens_per_s(now);
    rate(health.node(key)).or_else(|| pool?.members.iter().filter_map(|it| rate(health.slot(it.slot))).max())
}

/// The time until a prefill server is done with the prompt. `None` if its rate is unknown.
fn measured_us(node: &NodeHealth, predicted: Prediction, now: Monotonic) -> Option<u64> {
    let rate = node.prompt_rate.tokens_per_s(now)?;
    let wait_us = at_rate(predicted.queue_us, rate).max(predicted.slot_us);
    Some(wait_us.saturating_add(at_rate(predicted.prefill_us, rate)))
}

/// Corrects a time that was predicted with the default rate.
fn at_rate(time_us: u64, tokens_per_s: u64) -> u64 {
    time_us.saturating_mul(PREFILL_TOKENS_PER_S) / tokens_per_s
}

/// Whether a client would notice the difference.
fn is_later(time_us: u64, than_us: u64) -> bool {
    time_us.saturating_sub(than_us) > (than_us / 10).max(UNNOTICED_US)
}

/// Like [`route()`], but it passes over the servers that depend on a prefill server and have none.
pub fn route_in_pairs(
    table: &RoutingTable,
    health: &mut Health,
    here: &RegionName,
    request: RouteRequest<'_>,
    is_dependent: impl Fn(&NodeKey) -> bool,
    (now, random): (Monotonic, u64),
) -> Result<Choice, NoRoute> {
    let mut avoided = request.tried.to_vec();
    for _ in 0..ZONES_TRIED_MAX {
        let choice = route(table, health, here, RouteRequest { tried: &avoided, ..request }, now, random)?;
        if !is_dependent(&choice.node) {
            return Ok(choice);
        }
        let found = usable(table, health, &choice.node, RouteRequest { tried: &[], ..request }, now);
        let may_work = |slot: &u32| health.slot(*slot).is_some_and(NodeHealth::may_work);
        if found.is_some_and(|(_, slots)| slots.iter().any(may_work)) {
            return Ok(choice);
        }
        // The servers of other zones may have one.
        let alike =
            table.nodes.keys().filter(|key| table.are_neighbours(key, &choice.node) && is_dependent(key));
        avoided.extend(alike.cloned());
    }
    Err(NoRoute::NotReady)
}

/// The region of a decode server, and the slots of the prefill servers that fit it, well or not.
fn usable(
    table: &RoutingTable,
    health: &mut Health,
    decode: &NodeKey,
    request: RouteRequest<'_>,
    now: Monotonic,
) -> Option<(usize, Vec<u32>)> {
    let (version, node) = (request.version.for_prefill(), health.node(decode)?);
    let (region, family) = (node.region, node.family(request.version));
    let is_near = |key: &NodeKey| table.are_neighbours(key, decode) && !request.tried.contains(key);
    let near = Vec::from_iter(
        table.prefill_servers.iter().filter(|key| is_near(key)).filter_map(|key| health.find(key)),
    );
    // The edge compares the weights again before it sends anything, so unknown ones are worth a try.
    let fits = |member: &Member| {
        near.contains(&member.slot) && family.is_none_or(|family: Family| member.continues(family))
    };
    health.catch_up(version, now);
    health.prepare(version, Some(std::slice::from_ref(&decode.region)), fits, |_| false, now);
    let members = health.index.pools(version).get(region)?.members.iter();
    Some((region, members.filter(|member| fits(member)).map(|member| member.slot).collect()))
}

const ZONES_TRIED_MAX: usize = 8;
/// A delay of the first token that does not count. Measured times vary by as much.
const UNNOTICED_US: u64 = 50_000;
