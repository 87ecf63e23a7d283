//! Finds the state of each replica of a model, and the requests at its engines.

mod proof;
mod reports;

pub(crate) use reports::{Reports, unreachable, without};

use crate::facts::{Facts, Model};
use crate::hardware;
use crate::memory::{Memory, ReplicaMemory, SiteMemory};
use crate::peers::{Doubt, Totals};
use crate::sites::{SiteKey, SiteSet};
use crate::tracks::Track;
use reports::Sighting;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use types::attainment::Attainment;
use types::fleet::{Occupancy, Phase, ScalerReport, Unit};
use types::intent::{Placement, Pool, Replica, ReplicaSpec, ReplicaState, Revision, Scaler, Scaling};
use types::{ModelName, NodeName};

/// A model in one region, on one kind of hardware.
pub(crate) struct Site<'a> {
    pub(crate) key: SiteKey,
    /// The sites of its region, itself included.
    pub(crate) region: SiteSet,
    /// The number in the key of its pool.
    pub(crate) track: u8,
    /// What new replicas are started with.
    pub(crate) spec: Option<&'a ReplicaSpec>,
    /// `None` unless the planner is to run replicas here.
    pub(crate) placement: Option<&'a Placement>,
    pub(crate) stored: Option<&'a (Pool, Revision)>,
    pub(crate) report: Option<&'a Result<ScalerReport, String>>,
    pub(crate) members: Vec<Member>,
    /// Replicas that serve, and that the planner does not control.
    pub(crate) unmanaged: u32,
    pub(crate) waiting_others: WaitingOthers,
    /// The replicas that are taken to serve behind an operator's node, because KEDA does not tell.
    pub(crate) assumed: u32,
    /// The load of each replica that serves, and the sum over all.
    pub(crate) engines: Vec<Occupancy>,
    pub(crate) load: Occupancy,
    /// How the requests of the last minute have done against the targets, at each replica with the current settings.
    pub(crate) attainments: Vec<Attainment>,
    /// The requests that an engine is believed to have although no edge reports them.
    unconfirmed_max: u32,
}

/// Replicas that the planner does not control, and that do not serve.
#[derive(Default)]
pub(crate) struct WaitingOthers {
    pub(crate) starting: u32,
    pub(crate) is_fetching: bool,
    /// Starts in a row that have failed.
    pub(crate) failures: u32,
    pub(crate) detail: Option<String>,
}

/// A replica of a pool, and what is known of it.
#[derive(Debug, Clone)]
pub(crate) struct Member {
    pub(crate) replica: Replica,
    pub(crate) health: Health,
    /// Why it is not well.
    pub(crate) detail: String,
    pub(crate) load: Occupancy,
    /// The deployment no longer has its settings, or its placement. Or it has a `doubt`.
    pub(crate) is_outdated: bool,
    /// Why it is replaced although it serves.
    pub(crate) doubt: Option<Doubt>,
    /// Its node or region is drained, or its agent is stopping.
    pub(crate) is_displaced: bool,
    pub(crate) is_woken: bool,
    pub(crate) has_served: bool,
    /// No edge finds it serving.
    pub(crate) is_down: bool,
    /// Its scaler says why it does not start.
    pub(crate) is_held_up: bool,
    /// It is a pod without a node, and another kind of hardware can stand in for it.
    pub(crate) lacks_node: bool,
    pub(crate) is_fetching: bool,
    /// Its agent has no GPUs for it, and no replica has given way to it.
    pub(crate) waits_for_gpus: bool,
    /// A replica that has given way to it still drains.
    pub(crate) awaits_drain: bool,
    pub(crate) exceeds_share: bool,
    pub(crate) has_neighbours: bool,
    /// Its agent reports, but responds to no edge.
    pub(crate) is_unreachable: bool,
    /// The decode replicas of its zone have no other prefill replica.
    pub(crate) is_relied_on: bool,
    /// How long it has been like this.
    pub(crate) age: Duration,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Health {
    Serving,
    Starting,
    /// It should have started by now. It may yet, but it is no capacity.
    Stalled,
    Failed,
    /// Its process is up, but fails requests. It is no capacity.
    Failing,
    /// It serves, on a GPU with a fault.
    FaultyGpu,
    /// It gets no requests, because of a drain.
    Displaced,
    /// Its reports have just stopped. It counts as it did.
    Unknown,
    /// They have stopped a while ago. It is no capacity, but may still cost money.
    Lost,
    Standby,
    Asleep,
    Draining,
    /// It has drained, or its node was removed.
    Gone,
}

types::text_enum! { Health {
    Serving: "serving",
    Starting: "starting",
    Stalled: "stalled",
    Failed: "failed",
    Failing: "failing",
    FaultyGpu: "faulty-gpu",
    Displaced: "displaced",
    Unknown: "unknown",
    Lost: "lost",
    Standby: "standby",
    Asleep: "asleep",
    Draining: "draining",
    Gone: "draining",
} }

/// Judges the replicas of one pool.
struct Census<'a> {
    facts: &'a Facts<'a>,
    spec: Option<&'a ReplicaSpec>,
    pool: &'a Pool,
    has_placement: bool,
    is_scaler_unreachable: bool,
    /// Its region has other kinds of hardware.
    has_fallback: bool,
    /// What the scaler has, by id.
    units: BTreeMap<&'a str, &'a Unit>,
    stall_timeout: Duration,
}

impl<'a> Site<'a> {
    /// The sites at which a model runs or may run, in order.
    pub(crate) fn all(
        track: &Track,
        model: &'a Model,
        reports: &Reports<'a>,
        memory: &mut Memory,
    ) -> Vec<Self> {
        let runs = |it: &&Placement| it.replicas_per_node > 0 || model.scaling().is_some();
        let placed =
            model.deployment().into_iter().flat_map(|it| &it.placements).filter(runs).map(SiteKey::from);
        let with_servers = BTreeSet::from_iter(model.servers.iter().map(|server| &server.key.region));
        let with_servers = with_servers.into_iter().map(|region| hardware::site_of_servers(model, region));
        let mut keys = BTreeSet::new();
        for key in model.pools.keys().cloned().chain(placed).chain(with_servers) {
            if keys.len() < Scaling::REGIONS_MAX {
                keys.insert(key);
            }
        }
        let mut sites: Vec<Self> = Vec::new();
        for key in &keys {
            let mut site = Self::new(key.clone(), model, &reports.facts);
            site.region =
                (0..).zip(&keys).filter(|(_, it)| it.region == key.region).map(|(at, _)| at).collect();
            let earlier = site.region.iter().filter_map(|at| Some(sites.get(at)?.track));
            let taken = Vec::from_iter(model.pools_in(&key.region).map(|pool| pool.key.track).chain(earlier));
            match site
                .pool()
                .map(|pool| pool.key.track)
                .or_else(|| hardware::free_track(track.number, key, &taken))
            {
                Some(number) => site.track = number,
                // It waits until the pool of a removed kind has drained.
                None => site.placement = None,
            }
            // An edge that cannot report still sends requests. With this, the fleet doubles until they have room.
            site.unconfirmed_max = 2 * memory.slots(model, key.hardware.as_ref()) as u32;
            let is_first_round = memory.known_since == reports.facts.now;
            site.count_members(model, reports, memory.sites.entry(key.clone()).or_default(), is_first_round);
            site.compare_peers(reports, memory);
            if site.region.len() == 1 || *key == hardware::site_of_servers(model, &key.region) {
                site.count_others(&track.model, model, reports);
            }
            sites.push(site);
        }
        sites
    }

    /// After this time, a start is given up.
    pub(crate) fn start_timeout(&self) -> Duration {
        Duration::from_secs(self.spec.map_or(0, |spec| spec.engine.start_seconds()).into())
    }

    pub(crate) fn pool(&self) -> Option<&'a Pool> {
        self.stored.map(|(pool, _)| pool)
    }

    pub(crate) fn serving(&self) -> u32 {
        let serves = |member: &&Member| matches!(member.health, Health::Serving | Health::FaultyGpu);
        self.unmanaged + self.assumed + self.members.iter().filter(serves).count() as u32
    }

    /// Whether a replica starts in order to serve, or its scaler has been asked for one.
    pub(crate) fn is_starting(&self) -> bool {
        let starts = |it: &Member| it.is(ReplicaState::Active, Health::Starting) || it.is_woken;
        let wanted = self.pool().and_then(|pool| pool.wanted).unwrap_or(0);
        self.members.iter().any(starts) || wanted as usize > self.members.len()
    }

    pub(crate) fn is_reserved(&self) -> bool {
        self.placement.is_some_and(|placement| !placement.tenants.is_empty())
    }

    fn new(key: SiteKey, model: &'a Model, facts: &Facts<'a>) -> Self {
        let stored = model.pools.get(&key);
        // A pool keeps its scaler until that has removed its replicas. Only then does the new placement apply.
        let applies = |placement: &&Placement| {
            model.scaling().is_some()
                && stored.is_none_or(|(pool, _)| hardware::has_scaler_of(pool, placement))
        };
        Self {
            placement: model.placement(&key).filter(applies),
            spec: model.spec(&key),
            key,
            region: SiteSet::default(),
            track: 0,
            stored,
            report: stored.and_then(|(pool, _)| facts.scalers.get(&pool.key)),
            members: Vec::new(),
            unmanaged: 0,
            waiting_others: WaitingOthers::default(),
            assumed: 0,
            engines: Vec::new(),
            load: Occupancy::default(),
            attainments: Vec::new(),
            unconfirmed_max: 0,
        }
    }

    fn count_members(
        &mut self,
        model: &Model,
        reports: &Reports<'_>,
        memory: &mut SiteMemory,
        is_first_round: bool,
    ) {
        let Some(pool) = self.pool() else { return };
        memory.inherit(pool.learned);
        let units = self.report.into_iter().flatten().flat_map(|report| &report.units);
        let census = Census {
            facts: &reports.facts,
            spec: self.spec,
            pool,
            has_placement: self.placement.is_some(),
            is_scaler_unreachable: matches!(self.report, Some(Err(_))),
            has_fallback: self.region.len() > 1,
            units: units.map(|unit| (unit.id.as_str(), unit)).collect(),
            stall_timeout: memory.stall_timeout(self.start_timeout()),
        };
        let (now, mut before) = (reports.facts.now, std::mem::take(&mut memory.replicas));
        // Otherwise each replica that a false report buys on that node would buy more.
        let mut believed_nodes = BTreeSet::new();
        for replica in &pool.replicas {
            let mut past = before.remove(&replica.name).unwrap_or(ReplicaMemory::new(None, now));
            past.is_inherited |= is_first_round;
            let seen = reports.replica(model, pool, replica).map(|seen| seen.confirmed(&mut past, now));
            if past.follow(replica.state, seen.as_ref().map(|seen| seen.phase), now) {
                // An agent knows its engine's start exactly, but not the time that its instance took before.
                let took = match replica.external {
                    Some(_) => past.asked_at.take().map(|at| now.since(at)),
                    None => seen.as_ref().and_then(|seen| seen.start),
                };
                memory.started(took.map(|took| took.min(self.start_timeout())), &replica.nodes, now);
            }
            if let Some(seen) = &seen {
                let is_first = seen.is_confirmed()
                    || believed_nodes.insert(replica.nodes.first().unwrap_or(&replica.name));
                self.add_load(seen, true, if is_first { self.unconfirmed_max } else { 0 });
                // One in a round at most, whatever its agent claims.
                let has_crashed = past.crashes.replace(seen.crashes).is_some_and(|was| was < seen.crashes);
                // One that has stopped working is replaced before many requests can count against its version.
                let has_broken =
                    seen.is_failing && past.has_served && !std::mem::replace(&mut past.has_failed, true);
                memory.crashes += u32::from(has_crashed || has_broken);
            }
            if census.awaited_model(replica).is_some() || census.lacks_node(replica) {
                past.awaited_at = Some(now);
            }
            if census.absent_host(replica).is_some() {
                past.absent_at = Some(now);
            }
            self.members.push(census.member(replica, seen, &past, reports.is_unreachable(pool, replica)));
            memory.replicas.insert(replica.name.clone(), past);
        }
    }

    /// Learns the speed of the replicas, and marks the one that is to be replaced for how its requests go.
    fn compare_peers(&mut self, reports: &Reports<'_>, memory: &mut Memory) {
        let Some(pool) = self.pool() else { return };
        let others = memory.sites.iter().filter(|(key, _)| **key != self.key);
        let elsewhere = others.fold(Totals::default(), |sum, (_, site)| sum.plus(&site.totals));
        let memory = memory.sites.entry(self.key.clone()).or_default();
        let serving =
            self.members.iter().filter(|it| it.is(ReplicaState::Active, Health::Serving) && !it.is_outdated);
        let mut peers = Vec::from_iter(serving.clone().filter_map(|it| reports.peer(pool, &it.replica)));
        self.attainments =
            peers.iter_mut().filter_map(|peer| Some(*peer.results.attainment.take()?)).collect();
        memory.totals = Totals::from_peers(&peers);
        for peer in &peers {
            memory.speeds.learn(peer);
        }
        // Its scaler would remove the replacement instead.
        let removes_last = self.report.into_iter().flatten().any(|report| report.removes_last);
        if removes_last || reports.facts.is_frozen() {
            return;
        }
        let serves = |name: &NodeName| serving.clone().any(|it| it.replica.name == *name);
        if let Some((name, doubt)) =
            memory.renewals.follow(&peers, &elsewhere, serves, self.start_timeout(), reports.facts.now)
            && let Some(member) = self.members.iter_mut().find(|it| it.replica.name == name)
        {
            member.is_outdated = true;
            member.doubt = Some(doubt);
            member.detail = doubt.to_string();
            memory.failed_on(&member.replica.nodes);
        }
    }

    /// The nodes that operators have added, and the replicas of `replicas_per_node`.
    fn count_others(&mut self, name: &ModelName, model: &Model, reports: &Reports<'_>) {
        let region = &self.key.region.clone();
        let pool = self.pool();
        let scaler = pool.and_then(|pool| pool.scaler.as_ref());
        // A receiver's nodes are the members of its pool.
        let is_webhook = matches!(scaler, Some(Scaler::Webhook(_)));
        let behind_keda =
            pool.filter(|_| matches!(scaler, Some(Scaler::Keda(_)))).map(|it| it.wanted.unwrap_or(1));
        let servers = model.servers.iter().filter(|server| server.key.region == *region && !is_webhook);
        for seen in
            servers.filter_map(|server| reports.server(server)).chain(reports.per_node(name, model, region))
        {
            self.add_load(&seen, behind_keda.is_none_or(|replicas| replicas == 1), self.unconfirmed_max);
            if seen.phase == Phase::Serving && !seen.is_displaced {
                match behind_keda {
                    Some(replicas) => self.assumed = replicas,
                    None => self.unmanaged += 1,
                }
            }
            self.waiting_others.add(seen);
        }
    }

    fn add_load(&mut self, seen: &Sighting, is_one_engine: bool, unconfirmed_max: u32) {
        let Occupancy { running, queued } = seen.load;
        let believed = seen.requests_max.map_or(u32::MAX, |most| most.max(unconfirmed_max));
        self.load.running += running.min(believed);
        self.load.queued += queued.min(believed.saturating_sub(running));
        if seen.phase == Phase::Serving && is_one_engine && seen.is_confirmed() {
            self.engines.push(seen.load);
        }
    }
}

impl WaitingOthers {
    fn add(&mut self, Sighting { phase, detail, .. }: Sighting) {
        self.starting += u32::from(matches!(phase, Phase::Starting | Phase::Fetching));
        self.is_fetching |= phase == Phase::Fetching;
        if phase == Phase::Failed {
            self.failures = STARTS_UNTIL_FAILED;
        }
        if !detail.is_empty() && (phase == Phase::Failed || self.detail.is_none()) {
            self.detail = Some(detail);
        }
    }
}

impl Member {
    pub(crate) fn new(replica: Replica, health: Health) -> Self {
        let (detail, load, age, is_outdated, is_displaced, is_woken, has_served, is_down, is_held_up) =
            Default::default();
        Self {
            replica,
            health,
            detail,
            load,
            is_outdated,
            is_displaced,
            is_woken,
            has_served,
            is_down,
            is_held_up,
            doubt: None,
            lacks_node: false,
            is_fetching: false,
            waits_for_gpus: false,
            awaits_drain: false,
            exceeds_share: false,
            has_neighbours: false,
            is_unreachable: false,
            is_relied_on: false,
            age,
        }
    }

    /// Changes the state, and the health to what the next round will find.
    ///
    /// Only a report brings a lost replica back. Otherwise it would count towards `max`, or as capacity, for one round.
    pub(crate) fn set(&mut self, state: ReplicaState, health: Health) {
        self.replica.state = state;
        if self.health != Health::Lost {
            self.health = health;
        }
        if state == ReplicaState::Standby {
            self.replica.gpus_from.clear();
        }
    }

    pub(crate) fn is(&self, state: ReplicaState, health: Health) -> bool {
        (self.replica.state, self.health) == (state, health)
    }

    /// It serves, or soon will.
    pub(crate) fn is_capacity(&self) -> bool {
        self.replica.state == ReplicaState::Active
            && matches!(self.health, Health::Serving | Health::Starting | Health::Unknown)
    }

    /// It is on standby, or starts in order to be.
    pub(crate) fn is_reserve(&self) -> bool {
        matches!(self.replica.state, ReplicaState::Standby | ReplicaState::Warming)
    }

    /// What is wrong with it, for operators.
    pub(crate) fn trouble(&self) -> String {
        let name = match (&self.replica.external, self.replica.nodes.first()) {
            (Some(external), _) => external.id.clone(),
            (None, Some(node)) => format!("{} on {node}", self.replica.name),
            (None, None) => self.replica.name.to_string(),
        };
        let what = match self.health {
            Health::Failed => "failed".to_owned(),
            Health::Failing => "fails requests".to_owned(),
            _ if self.is_unreachable => format!("has responded to no edge for {} s", self.age.as_secs()),
            Health::FaultyGpu => "has a faulty GPU".to_owned(),
            Health::Lost => format!("has not reported for {} s", self.age.as_secs()),
            _ => format!("does not serve after {} s", self.age.as_secs()),
        };
        let separator = if self.detail.is_empty() { "" } else { ": " };
        format!("{name} {what}{separator}{}", self.detail)
    }
}

impl Census<'_> {
    fn member(
        &self,
        replica: &Replica,
        seen: Option<Sighting>,
        past: &ReplicaMemory,
        is_unreachable: bool,
    ) -> Member {
        let (intent, pool) = (self.facts.intent, self.pool);
        let mut member = Member { is_unreachable, ..Member::new(replica.clone(), Health::Unknown) };
        let mut names = replica.nodes.iter().chain([&replica.name]);
        member.is_displaced = names.any(|name| intent.is_drained(&pool.node(name)));
        // The pods of a scaler do not depend on the deployment's settings.
        let has_settings = replica.nodes.is_empty()
            || pool.spec(replica).is_some_and(|it| hardware::is_current(it, self.spec));
        member.is_outdated = !has_settings || !self.has_placement;
        member.age = past.unchanged_for(self.facts.now);
        (member.has_served, member.is_held_up) = (past.has_served, self.problem(replica).is_some());
        member.lacks_node = self.lacks_node(replica);
        let is_new = past.absent_at.is_some_and(|at| self.facts.now.since(at) <= FIRST_REPORT_MAX);
        member.health = match (self.absent_host(replica), seen) {
            (Some(_), _) if replica.external.is_none() || replica.state.is_leaving() => Health::Gone,
            (Some(node), _) => {
                member.detail = format!("no host named {node} has joined");
                self.starting(&mut member, false)
            }
            (None, Some(seen)) => self.reported(&mut member, seen, past),
            // A host joins before its agent starts. The time that it took to boot is no silence.
            (None, None) if is_new && !past.has_served && !replica.state.is_leaving() => {
                self.starting(&mut member, false)
            }
            (None, None) => self.silent(&mut member, past),
        };
        member
    }

    /// The model whose replica has given way to this one, while that still drains.
    fn awaited_model(&self, replica: &Replica) -> Option<&ModelName> {
        replica.gpus_from.first()?;
        let mut transfers = self.facts.intent.transfers.iter();
        transfers.find(|it| it.is_draining && it.replica == replica.name).map(|it| &it.from)
    }

    fn absent_host<'r>(&self, replica: &'r Replica) -> Option<&'r NodeName> {
        replica.nodes.iter().find(|node| !self.facts.intent.agents.contains_key(&self.pool.node(node)))
    }

    fn reported(&self, member: &mut Member, seen: Sighting, past: &ReplicaMemory) -> Health {
        let state = member.replica.state;
        member.is_displaced |= seen.is_displaced;
        member.is_woken = seen.is_woken && state == ReplicaState::Standby;
        (member.load, member.is_down, member.detail) = (seen.load, seen.is_down, seen.detail);
        member.exceeds_share = seen.exceeds_share;
        member.has_neighbours = seen.has_neighbours;
        member.waits_for_gpus =
            seen.waits_for_gpus && seen.phase == Phase::Starting && member.replica.gpus_from.is_empty();
        let rests = state == ReplicaState::Standby && !member.is_woken;
        match seen.phase {
            Phase::Stopped | Phase::Failed if state.is_leaving() => Health::Gone,
            _ if state.is_leaving() => Health::Draining,
            Phase::Failed => Health::Failed,
            _ if member.is_displaced => Health::Displaced,
            Phase::Asleep if rests => Health::Asleep,
            _ if rests => Health::Standby,
            _ if seen.is_failing => {
                member.age = self.facts.now.since(past.failing_since.unwrap_or(self.facts.now));
                Health::Failing
            }
            Phase::Serving if seen.has_faulty_gpu => Health::FaultyGpu,
            Phase::Serving => Health::Serving,
            // Its agent says when the files stop arriving.
            Phase::Fetching => {
                member.is_fetching = true;
                Health::Starting
            }
            _ if member.is_woken => Health::Starting,
            // It has no agent that would say more.
            _ if past.has_served && member.replica.nodes.is_empty() && member.age > SILENCE_MAX => {
                let by_edges = Some(member.detail.as_str()).filter(|detail| !detail.is_empty());
                member.detail =
                    self.problem(&member.replica).or(by_edges).unwrap_or("no edge reaches it").to_owned();
                if self.is_scaler_unreachable { Health::Lost } else { Health::Stalled }
            }
            _ if let Some(model) = self.awaited_model(&member.replica) => {
                member.awaits_drain = true;
                member.detail = format!("it waits until a replica of {model} has finished its requests");
                if member.age > DRAIN_AWAITED_MAX { Health::Stalled } else { Health::Starting }
            }
            // The other kind starts immediately, since a node takes longer to come than a replica.
            _ if member.lacks_node => {
                member.detail = self.problem(&member.replica).unwrap_or_default().to_owned();
                Health::Stalled
            }
            _ => {
                member.age =
                    past.awaited_at.map_or(member.age, |at| member.age.min(self.facts.now.since(at)));
                self.starting(member, seen.waits_for_gpus)
            }
        }
    }

    fn starting(&self, member: &mut Member, waits_for_gpus: bool) -> Health {
        let problem = self.problem(&member.replica).inspect(|problem| member.detail = (*problem).to_owned());
        let stall_timeout =
            if problem.is_some() || waits_for_gpus { PROBLEM_TIMEOUT } else { self.stall_timeout };
        if member.age > stall_timeout { Health::Stalled } else { Health::Starting }
    }

    fn silent(&self, member: &mut Member, past: &ReplicaMemory) -> Health {
        let (replica, silence) = (&member.replica, self.facts.now.since(past.phase_since));
        // Only edges report pods. Their silence says nothing about a pod, and its replacement would be as silent.
        if silence <= SILENCE_MAX || replica.nodes.is_empty() && self.facts.edges.is_empty() {
            return if replica.state.is_leaving() { Health::Draining } else { Health::Unknown };
        }
        member.age = silence;
        let is_written_off = (member.is_displaced || !self.has_placement) && replica.external.is_none();
        match is_written_off {
            true => Health::Gone,
            // Its replacement would probably be as unreachable, and `max` does not count what is lost.
            false if member.is_unreachable && replica.external.is_some() && !past.has_served => {
                Health::Stalled
            }
            false => Health::Lost,
        }
    }

    fn problem(&self, replica: &Replica) -> Option<&str> {
        self.unit(replica)?.problem.as_deref()
    }

    fn lacks_node(&self, replica: &Replica) -> bool {
        self.has_fallback && self.unit(replica).is_some_and(|unit| unit.is_unschedulable)
    }

    fn unit(&self, replica: &Replica) -> Option<&Unit> {
        self.units.get(replica.external.as_ref()?.id.as_str()).copied()
    }
}

/// Beyond the five seconds for which a report counts. An agent finds another voter in that time.
pub(crate) const SILENCE_MAX: Duration = Duration::from_secs(10);
/// As long as `rhumb join` waits for the roles that it has started.
const FIRST_REPORT_MAX: Duration = Duration::from_secs(60);
/// No stream is cut for another model. If one takes longer than this, that model looks for another GPU.
pub(crate) const DRAIN_AWAITED_MAX: Duration = Duration::from_secs(120);
/// An agent tries this often before it reports a failure.
const STARTS_UNTIL_FAILED: u32 = 3;
/// For a start that is known to be held up. A GPU that is being released or tested is free by then.
const PROBLEM_TIMEOUT: Duration = Duration::from_secs(30);
