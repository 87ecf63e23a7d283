//! The autoscalers that the planner is compared with. They write pools too, so replicas and routing treat all alike.

use crate::load::work_ms;
use crate::regions::REGIONS;
use crate::store::GPUS;
use fleet_model::{Fleet, SimulatedEdge, Store, name};
use simulator::autoscaled::Arrival;
use std::collections::VecDeque;
use types::fleet::Phase;
use types::intent::{Deployment, Pool, PoolKey, Replica, ReplicaSpec, ReplicaState, Resource};

pub(crate) type Targets = [u32; REGIONS.len()];

/// A standard autoscaler in each region. It keeps the open requests of the region's edge, as the mean of a minute, at a
/// share of the slots. It grows immediately, and shrinks to the most that it has wanted in five minutes.
pub(crate) struct Rule {
    slots_to_fill: f64,
    open: [VecDeque<(u32, u32)>; REGIONS.len()],
    wanted: [VecDeque<(u32, u32)>; REGIONS.len()],
}

/// Knows every request of the future, and so how many would run in each second if none had to wait. It orders replicas
/// one start ahead, so that all regions together have `margin` times that many slots, rounded up to a replica once.
/// Nothing cheaper has those slots in time. It never pays for a move: replicas come and go where shares differ most.
pub(crate) struct Foresight {
    /// By second and region.
    running: Vec<[i32; REGIONS.len()]>,
    slots_to_fill: f64,
    ahead_seconds: usize,
    targets: Targets,
}

impl Rule {
    pub(crate) fn new(slots: u32, busy_percent: u32) -> Self {
        let (open, wanted) = Default::default();
        Self { slots_to_fill: f64::from(slots) * f64::from(busy_percent) / 100.0, open, wanted }
    }

    pub(crate) fn targets(&mut self, edges: &[SimulatedEdge], now_ms: u32) -> Targets {
        let keep = |values: &mut VecDeque<(u32, u32)>, value, window_ms| {
            values.push_back((now_ms, value));
            while values.pop_front_if(|(at, _)| now_ms - *at >= window_ms).is_some() {}
        };
        std::array::from_fn(|at| {
            let (open, wanted) = (&mut self.open[at], &mut self.wanted[at]);
            keep(open, edges[at].demand.open(), 60_000);
            let mean = open.iter().map(|it| f64::from(it.1)).sum::<f64>() / open.len() as f64;
            keep(wanted, (mean / self.slots_to_fill).ceil() as u32, 300_000);
            wanted.iter().map(|it| it.1).fold(1, u32::max)
        })
    }
}

impl Foresight {
    pub(crate) fn new(load: &[Arrival], slots: u32, busy_percent: u32, ahead_ms: u32) -> Self {
        let second = |ms: u32| ms.div_ceil(1000) as usize;
        let last = load.iter().map(|it| second(it.at_ms + work_ms(it))).max().unwrap_or(0);
        let mut running = vec![[0; REGIONS.len()]; last + 1];
        for request in load {
            running[second(request.at_ms)][usize::from(request.edge)] += 1;
            running[second(request.at_ms + work_ms(request))][usize::from(request.edge)] -= 1;
        }
        for at in 1..running.len() {
            running[at] = std::array::from_fn(|region| running[at - 1][region] + running[at][region]);
        }
        let slots_to_fill = f64::from(slots) * f64::from(busy_percent) / 100.0;
        Self { running, slots_to_fill, ahead_seconds: second(ahead_ms), targets: Targets::default() }
    }

    pub(crate) fn targets(&mut self, now_ms: u32) -> Targets {
        let future = || self.running.iter().skip(now_ms as usize / 1000);
        let most = future().take(self.ahead_seconds + 1).map(|it| it.iter().sum::<i32>()).max().unwrap_or(0);
        let wanted = (f64::from(most) / self.slots_to_fill).ceil() as u32;
        if wanted == self.targets.iter().sum::<u32>() {
            return self.targets;
        }
        let then = || future().skip(self.ahead_seconds).take(SHARES_SECONDS);
        let work: [f64; REGIONS.len()] = std::array::from_fn(|at| then().map(|it| f64::from(it[at])).sum());
        let shares = work.map(|it| it / work.iter().sum::<f64>().max(1.0) * f64::from(wanted));
        loop {
            let targets = self.targets;
            let lack = |at: &usize| ((shares[*at] - f64::from(targets[*at])) * 1000.0) as i64;
            match targets.iter().sum::<u32>().cmp(&wanted) {
                std::cmp::Ordering::Less => self.targets[(0..work.len()).max_by_key(lack).unwrap_or(0)] += 1,
                std::cmp::Ordering::Equal => return targets,
                std::cmp::Ordering::Greater => {
                    self.targets
                        [(0..work.len()).filter(|at| targets[*at] > 0).min_by_key(lack).unwrap_or(0)] -= 1;
                }
            }
        }
    }
}

/// Writes the pools for these numbers. As with the planner, starts are cancelled first, and then the emptiest drain.
pub(crate) fn resize(store: &mut Store, fleet: &Fleet, deployment: &Deployment, targets: Targets) {
    for ((region, ..), target) in REGIONS.into_iter().zip(targets) {
        let key = PoolKey { region: name(region), model: deployment.model.clone(), track: 0 };
        let stored = store.pool(&key);
        let seen = |replica: &Replica| stored.and_then(|pool| fleet.replica(&pool.node(&replica.name)));
        let mut replicas = stored.map(|pool| pool.replicas.clone()).unwrap_or_default();
        replicas.retain(|replica| seen(replica).is_some_and(|it| it.phase != Phase::Stopped));
        let mut active: Vec<_> = replicas.iter_mut().filter(|it| it.state == ReplicaState::Active).collect();
        let missing = (target as usize).saturating_sub(active.len());
        if active.len() > target as usize {
            active.sort_by_key(|replica| {
                seen(replica).map(|it| {
                    (
                        it.phase == Phase::Starting,
                        std::cmp::Reverse(it.load.running + it.load.queued),
                        it.since_ms,
                    )
                })
            });
            active
                .iter_mut()
                .skip(target as usize)
                .for_each(|replica| replica.state = ReplicaState::Draining);
        }
        for number in 0..missing {
            let used = |node| replicas.iter().filter(|replica| replica.nodes.contains(node)).count();
            let mut nodes = store.nodes().filter(|agent| agent.region == key.region).map(|agent| &agent.node);
            let Some(node) = nodes.find(|node| used(*node) < GPUS as usize) else { break };
            let (name, nodes) = (name(&format!("r{}-{number}", store.revision.0)), vec![node.clone()]);
            replicas.push(Replica {
                name,
                state: ReplicaState::Active,
                spec: 0,
                nodes,
                external: None,
                gpus_from: Vec::new(),
            });
        }
        if stored.is_none_or(|pool| pool.replicas != replicas) {
            let specs = vec![ReplicaSpec::new(0, deployment, None)];
            store.put(Resource::Pool(Box::new(Pool { specs, replicas, ..Pool::new(key, None) })));
        }
    }
}

/// A replica is placed for the demand of its first minutes.
const SHARES_SECONDS: usize = 300;
