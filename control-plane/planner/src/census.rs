//! Finds the state of each replica of a model, and the requests at its engines, from the reports of agents and edges.

use crate::facts::{Facts, Model, Server};
use crate::memory::{Memory, ReplicaMemory, SiteMemory};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use types::fleet::{Occupancy, Phase, ScalerReport};
use types::intent::{Deployment, Placement, Pool, Replica, ReplicaState, Revision, Scaler, Scaling};
use types::{ModelName, NodeKey, RegionName};

/// A model in one region.
pub(crate) struct Site<'a> {
    pub(crate) region: &'a RegionName,
    /// `None` unless the planner is to run replicas here.
    pub(crate) placement: Option<&'a Placement>,
    pub(crate) stored: Option<&'a (Pool, Revision)>,
    pub(crate) report: Option<&'a Result<ScalerReport, String>>,
    /// One for each replica of the stored pool, in its order.
    pub(crate) members: Vec<Member>,
    /// Replicas that serve, and that the planner does not control.
    pub(crate) unmanaged: u32,
    /// Of each replica that serves, and the sum over all.
    pub(crate) engines: Vec<Occupancy>,
    pub(crate) load: Occupancy,
}

/// What is known of one replica.
#[derive(Debug, Clone)]
pub(crate) struct Member {
    pub(crate) health: Health,
    /// Why it is not well.
    pub(crate) detail: String,
    pub(crate) load: Occupancy,
    pub(crate) is_outdated: bool,
    pub(crate) is_woken: bool,
    /// How long its agent or the edges have said the same about it.
    pub(crate) age: Duration,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Health {
    Serving,
    Starting,
    /// It should have started by now. It may yet, but it is no capacity.
    Stalled,
    Failed,
    /// It serves, on a GPU with a fault.
    FaultyGpu,
    /// Its node or region is drained, or no longer wanted.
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
    FaultyGpu: "faulty-gpu",
    Displaced: "displaced",
    Unknown: "unknown",
    Lost: "lost",
    Standby: "standby",
    Asleep: "asleep",
    Draining: "draining",
    Gone: "draining",
} }

/// The engines that have no name in a pool, and those that no agent reports.
pub(crate) struct Servers<'a> {
    by_edges: BTreeMap<&'a NodeKey, Seen>,
    per_node: BTreeMap<(&'a ModelName, &'a RegionName), Vec<Seen>>,
}

/// A report about one replica.
#[derive(Debug, Clone, Default)]
struct Seen {
    phase: Phase,
    load: Occupancy,
    detail: String,
    has_faulty_gpu: bool,
    is_woken: bool,
    /// Its agent is stopping, or every edge has stopped using it.
    is_drained: bool,
    start: Option<Duration>,
}

struct Census<'a, 'b> {
    facts: &'b Facts<'a>,
    model: &'a Model,
    servers: &'b Servers<'a>,
}

impl<'a> Servers<'a> {
    pub(crate) fn new(facts: &Facts<'a>) -> Self {
        let mut by_edges = BTreeMap::new();
        for view in facts.edges.values().flat_map(|edge| &edge.servers) {
            let seen = by_edges.entry(&view.node).or_insert(Seen { is_drained: true, ..Seen::default() });
            seen.load.running = seen.load.running.saturating_add(view.in_flight).min(REQUESTS_MAX);
            seen.load.queued = seen.load.queued.max(view.queued.unwrap_or(0));
            seen.is_drained &= view.is_drained;
            if view.is_serving {
                seen.phase = Phase::Serving;
            }
        }
        // Metrics may be garbage, or count the requests of other clients. The edges know their own.
        for Seen { load, .. } in by_edges.values_mut() {
            let queued = load.queued.min(load.running);
            *load = Occupancy { running: load.running - queued, queued };
        }
        let mut per_node: BTreeMap<_, Vec<Seen>> = BTreeMap::new();
        for (node, inventory) in facts.nodes {
            for report in &inventory.replicas {
                let Some(model) = &report.model else { continue };
                let is_drained = inventory.is_draining || facts.intent.is_drained(node);
                let seen = Seen { phase: report.phase, load: report.load, is_drained, ..Seen::default() };
                per_node.entry((model, &node.region)).or_default().push(seen);
            }
        }
        Self { by_edges, per_node }
    }
}

impl<'a> Site<'a> {
    /// The regions in which a model runs or may run, in order.
    pub(crate) fn all(
        name: &'a ModelName,
        model: &'a Model,
        facts: &Facts<'a>,
        servers: &Servers<'a>,
        memory: &mut Memory,
    ) -> Vec<Self> {
        let planned = model.pools.keys().chain(model.deployment().into_iter().flat_map(Deployment::regions));
        let mut regions = BTreeSet::new();
        for region in planned.chain(model.servers.iter().map(|server| &server.key.region)) {
            regions.extend((regions.len() < Scaling::REGIONS_MAX).then_some(region));
        }
        let census = Census { facts, model, servers };
        let site = |region: &'a RegionName| {
            census.site(name, region, memory.sites.entry(region.clone()).or_default())
        };
        regions.into_iter().map(site).collect()
    }

    pub(crate) fn pool(&self) -> Option<&'a Pool> {
        self.stored.map(|(pool, _)| pool)
    }

    pub(crate) fn serving(&self) -> u32 {
        let serves = |member: &&Member| matches!(member.health, Health::Serving | Health::FaultyGpu);
        self.unmanaged + self.members.iter().filter(serves).count() as u32
    }

    fn add_load(&mut self, seen: &Seen, replicas: u32) {
        let [running, queued] = [seen.load.running, seen.load.queued].map(|count| count.min(REQUESTS_MAX));
        self.load = Occupancy { running: self.load.running + running, queued: self.load.queued + queued };
        if seen.phase == Phase::Serving && replicas == 1 {
            self.engines.push(Occupancy { running, queued });
        }
    }
}

impl<'a> Census<'a, '_> {
    fn site(&self, name: &'a ModelName, region: &'a RegionName, memory: &mut SiteMemory) -> Site<'a> {
        let stored = self.model.pools.get(region);
        let placement =
            self.model.deployment().filter(|it| it.scaling.is_some()).and_then(|it| it.placement(region));
        // A pool keeps its scaler until that has removed its replicas.
        let is_same = |placement: &&Placement| match (stored.map(|(pool, _)| &pool.scaler), &placement.scaler)
        {
            (None, _) | (Some(None), None) => true,
            (Some(Some(old)), Some(new)) => old.has_target_of(new),
            (Some(_), _) => false,
        };
        let mut site = Site {
            region,
            placement: placement.filter(is_same),
            stored,
            report: stored.and_then(|(pool, _)| self.facts.scalers.get(&pool.key)),
            members: Vec::new(),
            unmanaged: 0,
            engines: Vec::new(),
            load: Occupancy::default(),
        };
        self.count_unmanaged(name, &mut site);
        let mut before = std::mem::take(&mut memory.replicas);
        for (pool, replica) in
            site.pool().into_iter().flat_map(|pool| pool.replicas.iter().map(move |it| (pool, it)))
        {
            let seen = self.replica(pool, replica);
            seen.iter().for_each(|seen| site.add_load(seen, 1));
            let past = self.remember(replica, seen.as_ref(), before.remove(&replica.name), memory);
            site.members.push(self.member(&site, pool, replica, seen, past, memory));
            memory.replicas.insert(replica.name.clone(), past);
        }
        site
    }

    fn count_unmanaged(&self, name: &'a ModelName, site: &mut Site<'a>) {
        let pool = site.pool();
        let is_member =
            |key: &NodeKey| pool.is_some_and(|pool| pool.replicas.iter().any(|it| it.name == key.node));
        let added =
            self.model.servers.iter().filter(|it| it.key.region == *site.region && !is_member(&it.key));
        let added: Vec<Seen> = added.filter_map(|server| self.server(server)).collect();
        // Behind these nodes are the replicas that the scaler is asked for.
        let is_scaled =
            matches!(pool.and_then(|pool| pool.scaler.as_ref()), Some(Scaler::Keda(_) | Scaler::Webhook(_)));
        for seen in added.iter().chain(self.servers.per_node.get(&(name, site.region)).into_iter().flatten())
        {
            site.add_load(seen, if is_scaled { pool.and_then(|pool| pool.wanted).unwrap_or(1) } else { 1 });
            site.unmanaged += u32::from(seen.phase == Phase::Serving && !seen.is_drained && !is_scaled);
        }
    }

    fn server(&self, server: &Server) -> Option<Seen> {
        let mut seen = match &server.agent {
            Some(agent) => self.on_agent(agent, &server.key)?,
            None => Seen { is_drained: false, ..self.servers.by_edges.get(&server.key)?.clone() },
        };
        seen.is_drained |=
            [&server.key].into_iter().chain(&server.agent).any(|it| self.facts.intent.is_drained(it));
        Some(seen)
    }

    /// An agent that does not list an engine has not heard of it yet.
    fn on_agent(&self, agent: &NodeKey, engine: &NodeKey) -> Option<Seen> {
        let inventory = self.facts.nodes.get(agent)?;
        let is_named = |name: &Option<_>| name.as_ref() == Some(&engine.node);
        let report =
            inventory.replicas.iter().find(|report| is_named(&report.name)).cloned().unwrap_or_default();
        let fault = inventory
            .gpus
            .iter()
            .enumerate()
            .filter(|(_, gpu)| is_named(&gpu.user))
            .find_map(|(at, gpu)| Some(format!("GPU {at} of {agent}: {}", gpu.fault.as_ref()?)));
        Some(Seen {
            phase: report.phase,
            load: report.load,
            has_faulty_gpu: fault.is_some(),
            detail: fault.unwrap_or(report.detail),
            is_woken: report.is_woken,
            is_drained: inventory.is_draining,
            start: report.start_ms.map(|ms| Duration::from_millis(ms.into())),
        })
    }

    /// A group is as well as the worst of its processes.
    fn replica(&self, pool: &Pool, replica: &Replica) -> Option<Seen> {
        let key = pool.node(&replica.name);
        let mut processes = replica.nodes.iter().map(|node| self.on_agent(&pool.node(node), &key));
        let Some(leader) = processes.next() else { return self.without_agent(&key, replica) };
        processes.try_fold(leader?, |mut group, worker| {
            let worker = worker?;
            let is_worse = worker.phase == Phase::Failed || worker.has_faulty_gpu;
            if is_worse && group.phase != Phase::Failed {
                group.detail = worker.detail;
            }
            group.phase = match (group.phase, worker.phase) {
                (Phase::Failed, _) | (_, Phase::Failed) => Phase::Failed,
                (Phase::Stopped, worker) => worker,
                (leader, _) => leader,
            };
            group.has_faulty_gpu |= worker.has_faulty_gpu;
            group.is_drained |= worker.is_drained;
            group.is_woken |= worker.is_woken;
            Some(group)
        })
    }

    /// A pod, or a node that a webhook's receiver has added.
    fn without_agent(&self, key: &NodeKey, replica: &Replica) -> Option<Seen> {
        let added = self.model.servers.iter().find(|server| server.key == *key);
        let mut seen = match added.and_then(|server| server.agent.as_ref()) {
            Some(agent) => Seen { is_drained: true, ..self.on_agent(agent, key)? },
            None if self.facts.edges.is_empty() => return None,
            None => self
                .servers
                .by_edges
                .get(key)
                .cloned()
                .unwrap_or(Seen { is_drained: true, ..Seen::default() }),
        };
        if replica.state.is_leaving() && seen.is_drained && seen.load == Occupancy::default() {
            seen.phase = Phase::Stopped;
        }
        Some(Seen { is_drained: false, ..seen })
    }

    fn remember(
        &self,
        replica: &Replica,
        seen: Option<&Seen>,
        before: Option<ReplicaMemory>,
        memory: &mut SiteMemory,
    ) -> ReplicaMemory {
        let (now, phase, is_leaving) =
            (self.facts.now, seen.map(|seen| seen.phase), replica.state.is_leaving());
        let asked_at = (phase != Some(Phase::Serving)).then(|| memory.short_since.unwrap_or(now));
        let new = ReplicaMemory { phase, is_leaving, since: now, has_served: false, asked_at };
        let mut past = before.unwrap_or(new);
        if (past.phase, past.is_leaving) != (phase, is_leaving) || before.is_none() {
            let was_starting =
                matches!(past.phase, Some(Phase::Starting | Phase::Stopped)) || !past.has_served;
            if let Some(seen) = seen.filter(|seen| seen.phase == Phase::Serving && was_starting) {
                // An agent knows its engine's start exactly, but not the time that its instance took before.
                let waited = past.asked_at.take().map(|at| now.since(at));
                memory.started(
                    if replica.external.is_some() { waited } else { seen.start },
                    &replica.nodes,
                    now,
                );
                past.has_served = true;
            }
            past = ReplicaMemory { phase, is_leaving, since: now, ..past };
        }
        past
    }

    fn member(
        &self,
        site: &Site<'_>,
        pool: &Pool,
        replica: &Replica,
        seen: Option<Seen>,
        past: ReplicaMemory,
        memory: &SiteMemory,
    ) -> Member {
        let (intent, age) = (self.facts.intent, self.facts.now.since(past.since));
        let nodes = || replica.nodes.iter().map(|node| pool.node(node));
        let is_external = replica.external.is_some();
        let has_joined = nodes().all(|node| intent.agents.contains_key(&node));
        let is_displaced = site.placement.is_none()
            || nodes().chain([pool.node(&replica.name)]).any(|node| intent.is_drained(&node));
        let is_standby = replica.state == ReplicaState::Standby;
        let (phase, seen) = (seen.as_ref().map(|seen| seen.phase), seen.unwrap_or_default());
        let problem = site.report.and_then(|report| {
            let id = &replica.external.as_ref()?.id;
            report.as_ref().ok()?.units.iter().find(|unit| unit.id == *id)?.problem.clone()
        });
        // It has served, so the edges have lost it. An agent would say more.
        let is_down = past.has_served && replica.nodes.is_empty();
        let is_overdue =
            age > start_patience(self.model, memory) || (is_down || problem.is_some()) && age > SILENCE_MAX;
        let health = match phase {
            None if !has_joined && (!is_external || replica.state.is_leaving()) => Health::Gone,
            None if !has_joined && is_overdue => Health::Stalled,
            None if !has_joined => Health::Starting,
            // An operator has given up on it.
            None if is_displaced && age > SILENCE_MAX && !is_external => Health::Gone,
            None if age > SILENCE_MAX => Health::Lost,
            _ if replica.state.is_leaving() && phase == Some(Phase::Stopped) => Health::Gone,
            _ if replica.state.is_leaving() => Health::Draining,
            None => Health::Unknown,
            Some(Phase::Failed) => Health::Failed,
            Some(_) if is_displaced || seen.is_drained => Health::Displaced,
            Some(Phase::Asleep) if is_standby && !seen.is_woken => Health::Asleep,
            Some(_) if is_standby && !seen.is_woken => Health::Standby,
            Some(Phase::Serving) if seen.has_faulty_gpu => Health::FaultyGpu,
            Some(Phase::Serving) => Health::Serving,
            Some(Phase::Starting) if is_down && is_overdue && matches!(site.report, Some(Err(_))) => {
                Health::Lost
            }
            Some(Phase::Starting) if is_overdue => Health::Stalled,
            Some(_) => Health::Starting,
        };
        let detail = match problem {
            Some(problem) => problem,
            None if !has_joined => format!("no host of the name {} has joined", replica.nodes[0]),
            None if phase.is_none() => "it does not report".to_owned(),
            None if is_down && phase == Some(Phase::Starting) => "no edge reaches it".to_owned(),
            None => seen.detail,
        };
        // The pods of a scaler do not depend on the deployment's settings.
        let is_outdated =
            !replica.nodes.is_empty() && !pool.spec(replica).is_some_and(|it| self.model.is_current(it));
        Member { health, detail, load: seen.load, is_outdated, is_woken: is_standby && seen.is_woken, age }
    }
}

/// After this time, a start is not counted on any more.
pub(crate) fn start_patience(model: &Model, memory: &SiteMemory) -> Duration {
    let most = start_timeout(model);
    memory.starts.usual().map_or(most, |usual| (2 * usual).max(usual + START_SLACK).min(most))
}

/// After this time, a start is given up.
pub(crate) fn start_timeout(model: &Model) -> Duration {
    Duration::from_secs(model.deployment().map_or(0, |deployment| deployment.engine.start_seconds()).into())
}

/// Beyond the five seconds for which a report counts. An agent finds another voter in that time.
pub(crate) const SILENCE_MAX: Duration = Duration::from_secs(10);
const START_SLACK: Duration = Duration::from_secs(60);
/// More than any engine holds. Sums over a whole fleet still fit.
const REQUESTS_MAX: u32 = 20_000;
