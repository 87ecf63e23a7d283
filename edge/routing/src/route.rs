//! Chooses the node for one attempt of a request.
//!
//! Hard filters exclude nodes without exception, for example by the tenant's policy; each says which nodes it
//! excluded. Among the rest, the region is chosen first ([`crate::region`]), then a node in it ([`crate::pick`]).
//! Health is a soft criterion: a node that fails or does not answer probes is avoided while there are others, but
//! used before a request is rejected.

use crate::affinity::Recall;
use crate::breaker::Breaker;
use crate::ejection;
use crate::hash::{mix, permille};
use crate::health::Health;
use crate::node::{NodeHealth, NodeState};
use crate::pick::{Criteria, is_eligible, pick};
use crate::pool::{Member, Pool};
use crate::predict::predict;
use crate::region::{self, RegionChoice, View};
use crate::request::{Choice, Cost, Family, NoRoute, Prediction, Purpose, Reason, RouteRequest, Veto};
use crate::reserved::{ReservedAccess, Room};
use crate::signals::Readiness;
use crate::table::RoutingTable;
use std::time::Duration;
use types::{Monotonic, NodeKey, Priority, RegionName};

/// Chooses the node for one attempt of a request at an edge in the region `here`. `health` must follow the same
/// `table`.
pub fn route(
    table: &RoutingTable,
    health: &mut Health,
    here: &RegionName,
    request: RouteRequest<'_>,
    now: Monotonic,
    random: u64,
) -> Result<Choice, NoRoute> {
    if request.purpose == Purpose::Resume
        && let Some(choice) = on_same_hardware(table, health, here, request, now, random)
    {
        return Ok(choice);
    }
    let context = Context::new(health, here, request, now);
    let mut decided = match decide(table, health, &context, request, now, random) {
        Err(NoRoute::Busy) if request.reserved == ReservedAccess::Granted => {
            return route(
                table,
                health,
                here,
                RouteRequest { reserved: ReservedAccess::Missed, ..request },
                now,
                random,
            );
        }
        decided => decided?,
    };
    // Engines of one host often hang together, and each resume that finds that out adds seconds to the client's pause.
    let is_mute = || health.slot(decided.slot).is_some_and(|node| node.liveness.is_mute());
    if request.purpose == Purpose::Resume && is_mute() {
        let tried = [request.tried, std::slice::from_ref(&decided.choice.node)].concat();
        let request = RouteRequest { tried: &tried, ..request };
        let context = Context::new(health, here, request, now);
        let other = decide(table, health, &context, request, now, random).ok();
        decided = other.filter(|other| !tried.contains(&other.choice.node)).unwrap_or(decided);
    }
    if decided.spilled
        && request.purpose == Purpose::First
        && let Some(pool) = health.index.pools_mut(request.version).get_mut(decided.region)
    {
        pool.shift.moved(request.prompt_tokens, now);
    }
    if request.purpose != Purpose::Hedge {
        health.affinity.remember(
            &request,
            &context.recall,
            decided.slot,
            (decided.region, decided.nodes),
            now,
        );
    }
    decided.choice.cost.reserved = request.reserved;
    Ok(decided.choice)
}

/// A healthy node for a resume, on the hardware of the one that broke. Other kernels may generate other tokens, and the
/// response could then not be replayed.
#[cold]
fn on_same_hardware(
    table: &RoutingTable,
    health: &mut Health,
    here: &RegionName,
    request: RouteRequest<'_>,
    now: Monotonic,
    random: u64,
) -> Option<Choice> {
    if request.hardware.is_some() {
        return None;
    }
    let hardware = Some(health.node(request.tried.first()?)?.hardware?);
    let choice = route(table, health, here, RouteRequest { hardware, ..request }, now, random).ok()?;
    let is_mute = health.node(&choice.node).is_some_and(|node| node.liveness.is_mute());
    (!choice.reason.is_unhealthy_choice() && !is_mute && !request.tried.contains(&choice.node))
        .then_some(choice)
}

/// Whether another healthy node than the last one tried could take the request, be it after a wait for room. For a request
/// that would otherwise be lost, a node with an open breaker will do, unless it is known not to work.
pub fn is_elsewhere(
    table: &RoutingTable,
    health: &mut Health,
    here: &RegionName,
    request: RouteRequest<'_>,
    now: Monotonic,
    random: u64,
) -> bool {
    let context = Context::new(health, here, request, now);
    let choice = decide(table, health, &context, request, now, random).map(|decided| decided.choice);
    match choice {
        Ok(choice) if request.tried.last() == Some(&choice.node) => false,
        Ok(choice) if choice.reason.is_unhealthy_choice() => {
            let may_work = |key| health.node(key).is_some_and(NodeHealth::may_work);
            let is_lost =
                request.purpose == Purpose::Resume || request.tried.last().is_some_and(|it| !may_work(it));
            is_lost && may_work(&choice.node)
        }
        Ok(_) => true,
        Err(NoRoute::Busy) if request.room().is_some() => is_elsewhere(
            table,
            health,
            here,
            RouteRequest { priority: Priority::Standard, reserved: ReservedAccess::Exempt, ..request },
            now,
            random,
        ),
        Err(_) => false,
    }
}

/// Everything that one decision is based on.
pub(crate) struct Context {
    /// The eligible regions, in the order of preference.
    pub(crate) views: Vec<View>,
    pub(crate) tried: Vec<u32>,
    recall: Recall,
    /// Fewer than half of the allowed nodes look healthy.
    pub(crate) is_panic: bool,
    /// Some allowed region has failed, or has recovered only recently.
    pub(crate) is_lost: bool,
}

pub(crate) struct Decided {
    pub(crate) choice: Choice,
    region: usize,
    slot: u32,
    /// The healthy nodes that it was chosen from.
    nodes: u64,
    spilled: bool,
}

impl Context {
    /// Updates the signals and looks at every allowed region.
    pub(crate) fn new(
        health: &mut Health,
        here: &RegionName,
        request: RouteRequest<'_>,
        now: Monotonic,
    ) -> Self {
        health.catch_up(request.version, now);
        let home = health.index.region(here);
        let tried: Vec<u32> = request.tried.iter().filter_map(|key| health.find(key)).collect();
        if health.watch.has_samples() {
            let regions = Vec::from_iter(tried.iter().filter_map(|slot| Some(health.slot(*slot)?.region)));
            let is_given_up =
                |region: usize| regions.iter().filter(|it| **it == region).count() > REGION_TRIES_FREE;
            let is_new = |member: &Member| fits(&request, member) && !tried.contains(&member.slot);
            health.prepare(request.version, request.regions, is_new, is_given_up, now);
        }
        let mut views = Vec::with_capacity(health.index.regions.len());
        let (mut good, mut members, mut is_lost) = (0, 0, false);
        for (region, pool) in health.index.pools(request.version).iter().enumerate() {
            let there = &health.index.regions[region];
            if request.regions.is_some_and(|regions| !regions.contains(&there.name)) {
                continue;
            }
            is_lost |= pool.is_lost_or_recovering(now);
            if pool.members.is_empty() {
                continue;
            }
            let sums = pool.estimate(now);
            (good, members) = (good + sums.good, members + sums.members);
            let at_home = Some(region) == home;
            let rtt_us = match home {
                Some(home) => there.rtt_us[home],
                None => there.rtt_us.iter().copied().max().unwrap_or(0),
            };
            let mut view = View::new(region, at_home, pool, rtt_us, &request, now);
            let is_barred = request.purpose == Purpose::Resume
                && (pool.sums.servers > 0 || request.family != Family::Agents);
            let is_barred = is_barred || request.hardware.is_some() || pool.sums.some_lack(request.room());
            if !request.tried.is_empty() || is_barred {
                let tries = request.tried.iter().filter(|key| key.region == there.name).count();
                view.tries = tries.saturating_sub(REGION_TRIES_FREE);
                view.good = untried_good(health, pool, region, &tried, is_barred.then_some(&request));
            }
            views.push(view);
        }
        // The prefill rate is measured on real requests, so an idle region shows less than it could do. The order by
        // distance must not depend on that, or a quiet home region would seem further away than the other side of the
        // world.
        let fastest = views.iter().map(|view| view.usual.prefill_rate).max().unwrap_or(1);
        for view in &mut views {
            view.near_us =
                view.usual.rtt_us.saturating_add(region::prefill_us(request.prompt_tokens, fastest));
        }
        views.sort_unstable_by_key(View::order);
        let is_panic = good * 2 < members;
        Self { views, tried, recall: health.recall(&request, now), is_panic, is_lost: is_lost || is_panic }
    }
}

/// Healthy nodes of a region that the request has not tried. `barred` is set if some of them may be unable to continue
/// its response, or have no room for it.
fn untried_good(
    health: &Health,
    pool: &Pool,
    region: usize,
    tried: &[u32],
    barred: Option<&RouteRequest<'_>>,
) -> u64 {
    if let Some(request) = barred {
        let is_good = |member: &&Member| {
            member.state == NodeState::Good && fits(request, member) && !tried.contains(&member.slot)
        };
        return pool.members.iter().filter(is_good).count() as u64;
    }
    let was_good = |(index, slot): &(usize, &u32)| {
        let node = health.slot(**slot).filter(|node| node.region == region);
        let member = node.and_then(|node| pool.member(node.position)).filter(|member| member.slot == **slot);
        !tried[..*index].contains(*slot) && member.is_some_and(|member| member.state == NodeState::Good)
    };
    pool.sums.good - tried.iter().enumerate().filter(was_good).count() as u64
}

fn fits(request: &RouteRequest<'_>, member: &Member) -> bool {
    (request.purpose != Purpose::Resume || member.continues(request.family))
        && member.lacks.allows(request.room())
        && member.is_on(request.hardware)
}

/// The decision itself. It changes nothing.
pub(crate) fn decide(
    table: &RoutingTable,
    health: &Health,
    context: &Context,
    request: RouteRequest<'_>,
    now: Monotonic,
    random: u64,
) -> Result<Decided, NoRoute> {
    let no_node = || refusal(table, health, request, now);
    let chosen = region::choose(&context.views, context.is_lost, request.purpose, random);
    if request.purpose == Purpose::First
        && let Some(decided) = trial(health, context, chosen, request, now)
    {
        return Ok(decided);
    }
    let (view, spilled) = match chosen {
        RegionChoice::To { view, spilled } => (view, spilled),
        RegionChoice::Crowded { view } => {
            if context.is_panic
                && request.purpose == Purpose::First
                && permille(random, u64::MAX) < PANIC_PERMILLE
                && let Some(decided) = last_resort(health, context, request, now, random, Reason::Panic)
            {
                return Ok(decided);
            }
            match check_wait(&context.views[view], request, context.is_lost) {
                Ok(()) => (view, false),
                Err(shed) if request.purpose == Purpose::Hedge => return Err(shed),
                Err(shed) => return doubtful(health, context, request, now, random).ok_or(shed),
            }
        }
        RegionChoice::NoneHealthy if request.purpose == Purpose::Hedge => return Err(no_node()),
        RegionChoice::NoneHealthy => {
            // Waiting for a healthy server is better than trying a doubtful one.
            let pools = health.index.pools(request.version);
            if context.views.iter().any(|view| pools[view.region].sums.some_lack(request.room())) {
                return Err(NoRoute::Busy);
            }
            let decided = last_resort(health, context, request, now, random, Reason::LastResort);
            return decided.ok_or_else(no_node);
        }
    };
    let view = &context.views[view];
    let pool = &health.index.pools(request.version)[view.region];
    let readmitted = readmitted(health, pool, now);
    let criteria = Criteria {
        prompt_tokens: request.prompt_tokens,
        recall: context.recall,
        shares: health.affinity.shares(&context.recall, view.region, view.good),
        tried: &context.tried,
        family: (request.purpose == Purpose::Resume).then_some(request.family),
        hardware: request.hardware,
        room: request.room(),
        readmitted: &readmitted,
        random: mix(random, 3),
        now,
    };
    let picked = pick(pool, &view.usual, &criteria);
    let (member, predicted, reason) = picked.ok_or_else(no_node)?;
    let picked = match cached_elsewhere(health, context, view, &criteria, request) {
        Some((view, member, there)) if there.total_us() < predicted.total_us() => {
            decided(health, view, member, there, Reason::Affinity, false, request)
        }
        _ => decided(health, view, member, predicted, reason, spilled, request),
    };
    let mut picked = picked.ok_or_else(no_node)?;
    picked.choice.cost = context.recall.cost_at(picked.slot, &request);
    Ok(picked)
}

/// The node of a conversation, if it is in another allowed region than the `chosen` one. Regions spill a random part of
/// their requests, and each turn that moves pays for the whole prompt again.
fn cached_elsewhere<'a>(
    health: &'a Health,
    context: &'a Context,
    chosen: &View,
    criteria: &Criteria<'_>,
    request: RouteRequest<'_>,
) -> Option<(&'a View, &'a Member, Prediction)> {
    let holder = context.recall.holder.filter(|holder| holder.shared_by.is_none())?;
    let node = health.slot(holder.slot).filter(|node| node.region != chosen.region)?;
    let view = context.views.iter().find(|view| view.region == node.region && view.tries == 0)?;
    let member = health.index.pools(request.version)[view.region].member(node.position)?;
    let predicted = predict(&member.load, &view.usual, None, request.prompt_tokens, holder.tokens);
    (member.slot == holder.slot && is_eligible(member, criteria)).then_some((view, member, predicted))
}

fn decided(
    health: &Health,
    view: &View,
    member: &Member,
    predicted: Prediction,
    reason: Reason,
    spilled: bool,
    request: RouteRequest<'_>,
) -> Option<Decided> {
    let node = health.slot(member.slot)?.key.clone();
    let cost = Cost::uncached(request.version, request.priority, request.prompt_tokens);
    let choice = Choice { node, cost, predicted, reason, spilled };
    Some(Decided { choice, region: view.region, slot: member.slot, nodes: view.good, spilled })
}

/// Sends one test request to a node whose ejection is over. The node must be no further away than the chosen region,
/// unless that region is busy. Otherwise a region in which all breakers are open would never get a request again.
fn trial(
    health: &Health,
    context: &Context,
    chosen: RegionChoice,
    request: RouteRequest<'_>,
    now: Monotonic,
) -> Option<Decided> {
    let (RegionChoice::To { view: last, .. } | RegionChoice::Crowded { view: last }) = chosen else {
        return None;
    };
    let pools = health.index.pools(request.version);
    let is_crowded = matches!(chosen, RegionChoice::Crowded { .. })
        || context.views[last].load_permille >= region::SPILL_FROM;
    let within = if is_crowded { &context.views[..] } else { &context.views[..=last] };
    let near = within.iter().filter(|view| pools[view.region].sums.broken > 0);
    for view in near {
        let admits = |member: &&Member| {
            member.state == NodeState::Broken
                && member.is_on(request.hardware)
                && health.slot(member.slot).is_some_and(|node| node.would_admit(now).is_ok())
                && !context.tried.contains(&member.slot)
        };
        let broken = pools[view.region].members.iter().filter(admits);
        if let Some(member) = broken.min_by_key(|member| member.hash) {
            let predicted = predict(&member.load, &view.usual, member.rtt_us, request.prompt_tokens, 0);
            return decided(health, view, member, predicted, Reason::Trial, false, request);
        }
    }
    None
}

/// The nodes that stay in use although their breakers are open, because too many are open.
fn readmitted(health: &Health, pool: &Pool, now: Monotonic) -> Vec<u64> {
    if pool.sums.broken as usize <= ejection::ejected_max(pool.members.len() + pool.sample.reserve()) {
        return Vec::new();
    }
    let breakers = pool.members.iter().map(|member| {
        let breaker: Option<&Breaker> = health.slot(member.slot).map(|node| &node.breaker);
        (member.hash, breaker)
    });
    let ejected = ejection::ejected(breakers, now);
    // A node that fails often may still serve some requests, but one that hangs or fails the edge's own serves none.
    let may_work =
        |member: &Member| health.slot(member.slot).is_some_and(|it| it.may_work() && !it.is_held_for_test());
    let broken = pool.members.iter().filter(|member| member.state == NodeState::Broken && may_work(member));
    broken.map(|member| member.hash).filter(|hash| !ejected.contains(hash)).collect()
}

/// Chooses the best of the nodes that look unhealthy or were tried, if no healthy one is left or all of them are
/// overloaded.
fn last_resort(
    health: &Health,
    context: &Context,
    request: RouteRequest<'_>,
    now: Monotonic,
    random: u64,
    reason: Reason,
) -> Option<Decided> {
    let pools = health.index.pools(request.version);
    // Kind of problem, attempts at the node, attempts in its region, seconds of waiting, order of the region, random.
    type Order = (u8, usize, usize, u64, usize, u64);
    let mut best: Option<(Order, &View, &Member, Prediction)> = None;
    for (place, view) in context.views.iter().enumerate() {
        for member in &pools[view.region].members {
            let tries = context.tried.iter().filter(|slot| **slot == member.slot).count();
            if !fits(&request, member) {
                continue;
            }
            if reason == Reason::Panic && (member.state == NodeState::Good || tries > 0) {
                continue;
            }
            let Some(node) = health.slot(member.slot) else { continue };
            if reason == Reason::Panic && node.is_held_for_test() {
                continue;
            }
            let predicted = predict(&member.load, &view.usual, member.rtt_us, request.prompt_tokens, 0);
            // Only whole seconds count, so that idle nodes still share the requests.
            let seconds = Duration::from_micros(predicted.wait_us()).as_secs();
            let problem = rank(node, tries, request, now);
            let order = (problem, tries, view.tries, seconds, place, mix(member.hash, random));
            if best.as_ref().is_none_or(|(least, ..)| order < *least) {
                best = Some((order, view, member, predicted));
            }
        }
    }
    let (_, view, member, predicted) = best?;
    // It is healthy and was only tried before.
    let reason = if member.state == NodeState::Good { Reason::Balanced } else { reason };
    decided(health, view, member, predicted, reason, false, request)
}

/// Orders the nodes of a last resort, the most promising first. `tries` are the request's attempts at the node.
fn rank(node: &NodeHealth, tries: usize, request: RouteRequest<'_>, now: Monotonic) -> u8 {
    // A node looks well until its failures have added up, and so does a server that is just losing the stream.
    let is_resume_on_server = request.purpose == Purpose::Resume && request.family != Family::Agents;
    let has_let_down = tries > usize::from(!is_resume_on_server);
    match (node.state(), tries) {
        // It was down before this edge saw it, and may have nothing to do with the model.
        _ if node.is_down() && !node.was_seen_with(request.version) => 8,
        (NodeState::Recovering, 0) => 0,
        (NodeState::Broken, 0) if node.would_admit(now).is_ok() => 1,
        (NodeState::Good, _) if !has_let_down => 2,
        (NodeState::Broken, 0) if node.may_work() => 3,
        (NodeState::Good, _) => 4,
        (NodeState::Broken, 0) => 5,
        (_, 0) => 6,
        _ => 7,
    }
}

/// A node that has only just come back or has failed lately, if the request would not wait too long there. That is
/// better than to shed it.
fn doubtful(
    health: &Health,
    context: &Context,
    request: RouteRequest<'_>,
    now: Monotonic,
    random: u64,
) -> Option<Decided> {
    let decided = last_resort(health, context, request, now, random, Reason::Panic)?;
    let wait = Duration::from_micros(decided.choice.predicted.total_us());
    let is_worth_it = wait <= region::tolerated_wait(request.priority, true);
    (is_worth_it && health.slot(decided.slot)?.may_work()).then_some(decided)
}

/// Rejects a request that would wait longer than its class may. Only reported load counts.
fn check_wait(view: &View, request: RouteRequest<'_>, is_lost: bool) -> Result<(), NoRoute> {
    // The client is already reading this response, so it is not rejected early.
    let is_lost = is_lost && request.purpose != Purpose::Resume;
    let wait = Duration::from_micros(view.measured_wait_us);
    match wait.checked_sub(region::tolerated_wait(request.priority, is_lost)) {
        Some(too_long) if !too_long.is_zero() => {
            let retry_after = too_long.clamp(RETRY_AFTER_MIN, RETRY_AFTER_MAX);
            Err(NoRoute::Shed { class: request.priority, retry_after })
        }
        _ => Ok(()),
    }
}

/// Why a node of the table is excluded or avoided.
pub(crate) fn veto(
    health: &Health,
    key: &NodeKey,
    table: &RoutingTable,
    request: &RouteRequest<'_>,
    now: Monotonic,
) -> Option<Veto> {
    if request.regions.is_some_and(|regions| !regions.contains(&key.region)) {
        return Some(Veto::Residency);
    }
    if table.is_drained(key) {
        return Some(Veto::Drained);
    }
    let slot = health.find(key)?;
    let node = health.slot(slot)?;
    let pool = health.index.pools(request.version).get(node.region);
    if node.is_sampled && !pool.is_some_and(|pool| pool.sample.chosen().contains(&slot)) {
        return Some(Veto::Unwatched);
    }
    match health.readiness(slot, request.version, now) {
        Readiness::NotReady if table.prefill_servers.binary_search(key).is_ok() => {
            return Some(Veto::Prefill);
        }
        Readiness::NotReady => return Some(Veto::NotReady),
        Readiness::Draining => return Some(Veto::Draining),
        Readiness::Ready | Readiness::Unknown => {}
    }
    if !request.accepts(node.family(request.version)) {
        return Some(Veto::NotReady);
    }
    if node.is_full(request.version, now) || !node.lacks(request.version, now).allows(request.room()) {
        return Some(Veto::Full);
    }
    match node.state() {
        NodeState::Silent | NodeState::Recovering => return Some(Veto::Down),
        NodeState::Broken => {
            let until = node.would_admit(now).err().map_or(now, |refused| refused.until);
            return Some(Veto::BreakerOpen { until });
        }
        NodeState::Good => {}
    }
    request.tried.contains(key).then_some(Veto::Tried)
}

/// The error names the last filter that excluded a node.
fn refusal(table: &RoutingTable, health: &Health, request: RouteRequest<'_>, now: Monotonic) -> NoRoute {
    let vetoes: Vec<Veto> =
        table.nodes.keys().filter_map(|key| veto(health, key, table, &request, now)).collect();
    let breakers = vetoes.iter().filter_map(|veto| match veto {
        Veto::BreakerOpen { until } => Some(until.since(now)),
        _ => None,
    });
    match vetoes.iter().max() {
        None => NoRoute::NoNodes,
        Some(Veto::Residency) => NoRoute::Residency,
        Some(Veto::Drained) => NoRoute::Drained,
        Some(Veto::Unwatched | Veto::Prefill | Veto::NotReady) => NoRoute::NotReady,
        Some(Veto::Draining) => NoRoute::Draining,
        Some(Veto::Full) => {
            let full =
                table.nodes.keys().filter(|key| veto(health, key, table, &request, now) == Some(Veto::Full));
            let full: Vec<&NodeHealth> = full.filter_map(|key| health.node(key)).collect();
            // `None` is the least: one node that is only busy makes it a lack of capacity.
            match full.iter().map(|node| node.rate_limited_for(request.version, now)).min().flatten() {
                Some(wait) => NoRoute::RateLimited { wait },
                None if request.room().is_some_and(Room::is_for_batch)
                    || full.iter().any(|node| node.classes.has_batch()) =>
                {
                    NoRoute::Busy
                }
                None => NoRoute::Full,
            }
        }
        Some(Veto::Down) => NoRoute::Down,
        Some(Veto::BreakerOpen { .. }) => NoRoute::BreakersOpen { wait: breakers.min().unwrap_or_default() },
        Some(Veto::Tried) => NoRoute::Tried,
    }
}

/// One node may fail alone, and the next one is near. Two failures suggest a fault of the region, which would
/// probably affect a third node there too. After that, the remaining attempts are spread over the regions.
const REGION_TRIES_FREE: usize = 1;
/// If the healthy nodes are overloaded and fewer than half look healthy, the health signals may be wrong. One request
/// in four finds out.
const PANIC_PERMILLE: u64 = 250;
const RETRY_AFTER_MIN: Duration = Duration::from_secs(1);
const RETRY_AFTER_MAX: Duration = Duration::from_secs(30);
