//! Shows everything that a routing decision is based on, for `rhumb request route`. It runs the same code as
//! [`route`](crate::route()).

use crate::health::Health;
use crate::predict::predict;
use crate::region::{SPILL_FROM, View};
use crate::request::{Choice, NoRoute, Prediction, RouteRequest, Veto};
use crate::route::{Context, decide, veto};
use crate::slow_start::WHOLE;
use crate::table::RoutingTable;
use types::{Monotonic, NodeKey, RegionName};

/// The node that would be chosen, and what it would be chosen from.
#[derive(Debug, Clone, PartialEq)]
pub struct Explanation {
    pub outcome: Result<Choice, NoRoute>,
    /// Fewer than half of the allowed nodes look healthy.
    pub is_panic: bool,
    /// Allowed regions with at least one candidate, in the order of preference.
    pub regions: Vec<RegionSeen>,
    /// Every node that passes the hard filters, by region, the fastest first.
    pub candidates: Vec<Candidate>,
    /// Why nodes were filtered out or avoided.
    pub vetoes: Vec<(NodeKey, Veto)>,
}

/// One region, as the decision sees it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RegionSeen {
    pub region: RegionName,
    /// Predicted time to the first token on an idle region, and what other requests add to it.
    pub near_us: u64,
    pub wait_us: u64,
    pub load_percent: u64,
    /// The share of its normal traffic that it gets while it recovers.
    pub weight_percent: u64,
    pub nodes_good: u64,
    pub nodes: u64,
    /// For people to read.
    pub state: &'static str,
}

/// One node that could get the request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Candidate {
    pub node: NodeKey,
    pub predicted: Prediction,
    /// Requests of this edge that are running there.
    pub in_flight: u32,
    pub forgets_after_seconds: Option<u32>,
    /// Attempts of this request that went there.
    pub tries: usize,
    /// Why it is avoided while there are better nodes.
    pub veto: Option<Veto>,
    /// For people to read.
    pub state: &'static str,
}

/// Explains one attempt. The choice is the same as that of the next [`route`](crate::route()) with the same `random`,
/// and later decisions are only affected by the nodes that it begins to watch.
pub fn explain(
    table: &RoutingTable,
    health: &mut Health,
    here: &RegionName,
    request: RouteRequest<'_>,
    now: Monotonic,
    random: u64,
) -> Explanation {
    let context = Context::new(health, here, request, now);
    let outcome = decide(table, health, &context, request, now, random).map(|decided| decided.choice);
    let pools = health.index.pools(request.version);
    let seen = |view: &View| RegionSeen {
        region: health.index.regions[view.region].name.clone(),
        near_us: view.near_us,
        wait_us: view.wait_us,
        load_percent: view.load_permille / 10,
        weight_percent: view.weight / 10,
        nodes_good: pools[view.region].sums.good,
        nodes: pools[view.region].sums.members,
        state: state_of(view),
    };
    let vetoes: Vec<(NodeKey, Veto)> = table
        .nodes
        .keys()
        .filter_map(|key| Some((key.clone(), veto(health, key, table, &request, now)?)))
        .collect();
    let mut candidates = Vec::new();
    for view in &context.views {
        let first = candidates.len();
        for member in &pools[view.region].members {
            let Some(node) = health.slot(member.slot) else { continue };
            let veto = vetoes.iter().find(|(key, _)| *key == node.key).map(|(_, veto)| *veto);
            candidates.push(Candidate {
                node: node.key.clone(),
                predicted: predict(&member.load, &view.usual, member.rtt_us, request.prompt_tokens, 0),
                in_flight: node.in_flight,
                forgets_after_seconds: node.retention.forgets_after_seconds(),
                tries: request.tried.iter().filter(|tried| **tried == node.key).count(),
                veto,
                state: veto.map_or("eligible", Veto::as_str),
            });
        }
        candidates[first..].sort_by(|left, right| {
            let key = |seen: &Candidate| (seen.veto.is_some(), seen.predicted.total_us());
            key(left).cmp(&key(right)).then_with(|| left.node.cmp(&right.node))
        });
    }
    let regions = context.views.iter().map(seen).collect();
    Explanation { outcome, is_panic: context.is_panic, regions, candidates, vetoes }
}

fn state_of(view: &View) -> &'static str {
    if view.good == 0 {
        "no healthy untried node"
    } else if view.tries > 0 {
        "failed this request twice"
    } else if view.weight < WHOLE {
        "recovering"
    } else if view.load_permille >= SPILL_FROM {
        "near or over its capacity"
    } else if !view.may_receive {
        "at its limit for traffic from other regions"
    } else {
        "has capacity"
    }
}

impl Veto {
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Residency => "region not allowed by the tenant's policy",
            Self::Drained => "drained",
            Self::Unwatched => "not among the nodes of its region that this edge uses",
            Self::Prefill => "a prefill server, which gets no requests of its own",
            Self::NotReady => "no ready replica of this version",
            Self::Draining => "shutting down",
            Self::Full => "at its request limit",
            Self::Down => "down or recovering",
            Self::BreakerOpen { .. } => "circuit breaker open, or hung",
            Self::Tried => "already tried",
        }
    }
}
