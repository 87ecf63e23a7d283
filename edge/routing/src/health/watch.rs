//! Decides which nodes an edge watches: all of its own region, and of a large remote one only those that it needs.
//!
//! | A remote node is watched | Why |
//! |---|---|
//! | in the [sample](crate::sample) of a pool with requests | they go there, or would after a failure |
//! | as one of two sentinels of its region | they show the distance, and whether the region is there |
//! | while it has a request of this edge | its loss must be noticed |
//! | now and then, on [duty](crate::duty) for a region without edges | planner and operators need its state |
//! | while a server that it hosts is watched | one probe covers a host |

mod report;
mod table;

use crate::duty::Duty;
use crate::health::Health;
use crate::node::{NodeHealth, NodeState, Sight};
use crate::pool::{Member, Pool};
use crate::region::SPILL_FROM;
use crate::sample::{Moves, Standing};
use crate::signals::Readiness;
use crate::table::RoutingTable;
use std::collections::BTreeSet;
use std::time::Duration;
use types::briefing::{Briefing, Roster};
use types::{ModelVersion, Monotonic, NodeKey, RegionName};

/// The nodes that this edge probes, and why it does.
#[derive(Debug, Default)]
pub(crate) struct WatchedNodes {
    /// This edge. Without a name, it watches every node.
    edge: Option<NodeKey>,
    roster: Option<Roster>,
    duty: Duty,
    /// The nodes that are always watched.
    always: Vec<u32>,
    /// The others that are watched now.
    sampled: BTreeSet<u32>,
    /// The others that this edge is on duty for, and how many visits it has paid them.
    wards: Vec<u32>,
    visits: usize,
    /// The remote regions, the nearest first; empty if none is sampled.
    order: Vec<usize>,
    /// The edges of other regions watch only a sample of this one.
    is_home_large: bool,
    has_news: bool,
}

impl WatchedNodes {
    pub(crate) fn new(edge: NodeKey) -> Self {
        Self { edge: Some(edge), ..Self::default() }
    }

    pub(crate) fn slots(&self) -> impl Iterator<Item = u32> {
        self.always.iter().chain(&self.sampled).copied()
    }

    pub(crate) fn has_samples(&self) -> bool {
        !self.order.is_empty()
    }

    fn is_home(&self, region: &RegionName) -> bool {
        self.edge.as_ref().is_none_or(|edge| edge.region == *region)
    }
}

impl Health {
    /// The nodes to probe, if they have changed since the last call.
    pub fn take_watched(&mut self) -> Option<Vec<NodeKey>> {
        std::mem::take(&mut self.watch.has_news)
            .then(|| self.watched().map(|node| node.key.clone()).collect())
    }

    /// Whether [`Self::take_watched`] would return some. A decision can add nodes.
    pub fn has_watch_changed(&self) -> bool {
        self.watch.has_news
    }

    /// Whether the node has yet to respond since this edge began to watch it.
    pub fn is_unseen(&self, key: &NodeKey) -> bool {
        self.watch.has_samples() && self.node(key).is_some_and(NodeHealth::is_unseen)
    }

    pub fn watched(&self) -> impl Iterator<Item = &NodeHealth> {
        self.watch.slots().filter_map(|slot| self.slot(slot))
    }

    /// The time from one probe of a node to the next. Servers may count every request, so they get few.
    pub fn probe_interval(&self, key: &NodeKey, now: Monotonic) -> Duration {
        let Some(node) = self.node(key) else { return PROBE_IDLE };
        let is_missing = node.probes_missed > 0 && !node.is_down();
        // Among many nodes, one that starts is not awaited by all, and hundreds may start or be down together.
        let is_awaited = self.watch.always.len() <= FEW && node.should_serve && !node.serves_any(now);
        match node.serves_only {
            _ if is_missing && node.is_unseen() => PROBE_URGENT,
            Some(_) => PROBE_IDLE,
            None if is_missing || is_awaited && !node.is_sampled => PROBE_URGENT,
            None if node.in_flight > 0 => PROBE_IN_USE,
            None => PROBE_IDLE,
        }
    }

    /// Watches nodes that a request waits for, such as a replica on standby.
    pub fn await_nodes(&mut self, version: ModelVersion, keys: &[NodeKey], now: Monotonic) {
        self.catch_up(version, now);
        for key in keys {
            let node = self.node(key).filter(|it| it.is_sampled && it.kind.is_some());
            let Some((slot, region)) = self.find(key).zip(node.map(|it| it.region)) else { continue };
            let pool = &mut self.index.pools_mut(version)[region];
            pool.note_use(now);
            let joined = Vec::from_iter(pool.sample.pin(slot).then_some(slot));
            self.apply(version, Moves { joined, left: Vec::new(), is_presumed_bad: true }, now);
        }
    }

    /// Takes what a voter tells.
    pub fn briefed(&mut self, briefing: &Briefing, table: &RoutingTable, now: Monotonic) {
        self.told_reserved(&briefing.reserved, table, now);
        if briefing.roster.is_some() && briefing.roster != self.watch.roster {
            self.watch.roster.clone_from(&briefing.roster);
            self.assign_duties(table);
        }
        for slot in Vec::from_iter(briefing.suspects.iter().filter_map(|key| self.find(key))) {
            self.nodes[slot as usize].iter_mut().for_each(|node| node.was_well = false);
        }
        for load in &briefing.loads {
            let region = self.index.region(&load.region);
            if let Some(pool) = region.and_then(|region| self.index.pools_mut(load.version).get_mut(region)) {
                pool.told(load, now);
            }
        }
    }

    /// Whether this edge is one of a few that do a job for a region, such as asking its golden prompts.
    pub fn is_on_duty_for(&self, region: &RegionName, job: u64, edges: usize) -> bool {
        self.watch.roster.is_none() || self.watch.duty.has(region, job, edges)
    }

    /// Lets go of the nodes that are no longer needed, and replaces lost sentinels. Call it once a second.
    pub fn tend(&mut self, now: Monotonic) {
        if !self.watch.has_samples() {
            return;
        }
        self.index_last_change();
        self.survey();
        let mut needed = BTreeSet::new();
        for region in &mut self.index.regions {
            let standing = |slot: u32| self.nodes[slot as usize].as_ref().map_or(Standing::Bad, as_sentinel);
            region.sentinels.shrink(SENTINELS, standing);
            region.sentinels.grow(SENTINELS, standing, |_| false, now);
            needed.extend(region.sentinels.chosen());
        }
        for (version, moves) in self.index.narrow(&self.nodes, now) {
            self.apply(version, moves, now);
        }
        needed.extend(self.index.chosen());
        self.visit_wards(&mut needed);
        needed.extend(
            self.watch.sampled.iter().filter(|slot| self.slot(**slot).is_some_and(|it| it.in_flight > 0)),
        );
        let hosts = needed.iter().chain(&self.watch.always).filter_map(|slot| self.slot(*slot)?.host);
        needed.extend(Vec::from_iter(hosts));
        for slot in Vec::from_iter(self.watch.sampled.difference(&needed).copied()) {
            self.watch.sampled.remove(&slot);
            self.watch.has_news = true;
            if let Some(node) = &mut self.nodes[slot as usize] {
                node.unwatch();
                node.unwatched_at = now;
            }
        }
        needed.into_iter().for_each(|slot| self.start_watching(slot, false));
    }

    /// Makes sure that the nearest remote regions with room have nodes for a version: one to send to, and one more for when
    /// that fails. Only nodes that `fit` count, and no region that a request has given up.
    pub(crate) fn prepare(
        &mut self,
        version: ModelVersion,
        allowed: Option<&[RegionName]>,
        fits: impl Fn(&Member) -> bool,
        is_given_up: impl Fn(usize) -> bool,
        now: Monotonic,
    ) {
        let fits = |member: &Member| member.state == NodeState::Good && fits(member);
        let (mut with_room, mut dark) = (0, Vec::new());
        for at in 0..self.watch.order.len() {
            let region = self.watch.order[at];
            let there = &self.index.regions[region];
            if allowed.is_some_and(|allowed| !allowed.contains(&there.name)) {
                continue;
            }
            let is_dark = there.is_dark;
            let Some(pool) = self.index.pools_mut(version).get_mut(region) else { return };
            pool.note_use(now);
            pool.set_dark(is_dark, now);
            // Its sentinels search for a living node, so not every pool has to.
            if is_dark && !pool.sample.chosen().is_empty() {
                dark.push(region);
                continue;
            }
            self.widen(version, region, fits, now);
            let pool = &self.index.pools(version)[region];
            let is_usable = !is_given_up(region) && pool.members.iter().any(fits);
            with_room += usize::from(is_usable && pool.load_permille(now) < SPILL_FROM);
            if with_room == REGIONS_READY {
                return;
            }
        }
        if !dark.is_empty() && !self.pools_in(version, allowed).any(Pool::is_well) {
            dark.into_iter().for_each(|region| self.widen(version, region, fits, now));
        }
    }

    fn widen(
        &mut self,
        version: ModelVersion,
        region: usize,
        fits: impl Fn(&Member) -> bool,
        now: Monotonic,
    ) {
        // It may be watched for another reason.
        let is_known_bad = |slot: u32| {
            self.nodes[slot as usize].as_ref().is_some_and(|node| {
                let is_ready =
                    node.readiness(version, now) == Readiness::Ready && node.state() == NodeState::Good;
                node.is_down() || node.sight == Sight::Watched && !is_ready
            })
        };
        let moves = self.index.pools_mut(version)[region].widen(&self.nodes, fits, is_known_bad, now);
        self.apply(version, moves, now);
    }

    fn apply(&mut self, version: ModelVersion, moves: Moves, now: Monotonic) {
        moves.joined.iter().for_each(|slot| self.start_watching(*slot, moves.is_presumed_bad));
        for slot in moves.joined.into_iter().chain(moves.left) {
            if let Some(node) = &self.nodes[slot as usize] {
                self.index.refresh_version(slot, node, version, now);
            }
        }
    }

    fn start_watching(&mut self, slot: u32, is_presumed_bad: bool) {
        let Some(node) = self.nodes[slot as usize].as_mut().filter(|it| it.sight == Sight::Unwatched) else {
            return;
        };
        let region = &self.index.regions[node.region];
        node.sight = if is_presumed_bad || region.is_dark { Sight::Doubted } else { Sight::Presumed };
        node.rtt_us = node.rtt_us.or(region.measured_us);
        self.watch.sampled.insert(slot);
        self.watch.has_news = true;
        if let Some(host) = node.host {
            self.start_watching(host, is_presumed_bad);
        }
    }

    /// Concludes from the watched nodes of each region how far away it is, and whether it is there at all.
    fn survey(&mut self) {
        let mut seen = vec![(None::<u64>, false); self.index.regions.len()];
        for node in self.watched() {
            let (rtt_us, has_dead) = &mut seen[node.region];
            *has_dead |= node.is_down();
            if let Some(own) = node.rtt_us.filter(|_| !node.is_down() && node.sight == Sight::Watched) {
                *rtt_us = Some(rtt_us.map_or(own, |least| least.min(own)));
            }
        }
        for (region, (rtt_us, has_dead)) in self.index.regions.iter_mut().zip(seen) {
            (region.is_dark, region.measured_us) =
                (has_dead && rtt_us.is_none(), rtt_us.or(region.measured_us));
        }
        self.order_regions();
    }

    fn order_regions(&mut self) {
        let home = self.watch.edge.as_ref().and_then(|edge| self.index.region(&edge.region));
        let regions = &self.index.regions;
        let distance =
            |at: &usize| (regions[*at].measured_us.max(home.map(|it| regions[*at].rtt_us[it])), *at);
        self.watch.order.sort_unstable_by_key(distance);
    }

    /// Wards stay watched until they are found well, and get a visit now and then after that.
    fn visit_wards(&mut self, needed: &mut BTreeSet<u32>) {
        let WatchedNodes { wards, visits, .. } = &mut self.watch;
        let mut first_visits = FIRST_VISITS_MAX;
        for slot in wards.iter() {
            let Some(node) = self.nodes[*slot as usize].as_mut() else { continue };
            let is_needed = match node.sight {
                Sight::Unwatched if node.was_well || first_visits == 0 => false,
                Sight::Unwatched => {
                    first_visits -= 1;
                    true
                }
                Sight::Presumed | Sight::Doubted if !node.is_down() => true,
                _ => {
                    node.was_well = node.is_well();
                    !node.was_well
                }
            };
            needed.extend(is_needed.then_some(*slot));
        }
        for _ in 0..VISITS.min(wards.len()) {
            *visits += 1;
            needed.insert(wards[*visits % wards.len()]);
        }
    }
}

fn as_sentinel(node: &NodeHealth) -> Standing {
    match node.sight {
        _ if node.is_down() => Standing::Bad,
        Sight::Watched => Standing::Good,
        _ => Standing::Unverified,
    }
}

const PROBE_IDLE: Duration = Duration::from_secs(1);
/// Requests on the node wait until its failure is detected.
const PROBE_IN_USE: Duration = Duration::from_millis(500);
/// Requests are refused until a probe finds a replica, and go to a dead node until three have not.
const PROBE_URGENT: Duration = Duration::from_millis(250);
/// An edge that always watches no more nodes than this can afford to report all of them, and to probe them eagerly.
const FEW: usize = 64;
/// One node that dies must not make its region look dead.
const SENTINELS: usize = 2;
/// With two, the loss of an edge leaves no gap in what the planner sees.
const ON_DUTY: usize = 2;
const REGIONS_READY: usize = 2;
/// Visits each second to wards that were well. Those in use are watched by their users anyway.
const VISITS: usize = 2;
/// Each second. An edge that is cut off from the other regions takes all their nodes for wards.
const FIRST_VISITS_MAX: usize = 256;
