//! Translates the faults of a drill into those of the world.

use crate::name;
use crate::plan::{self, Life, LinkState, Plan, Process};
use crate::world::{ENGINE_START, Part};
use scenario::fault::{Flood, Misbehaviour};
use scenario::target::{self, Inventory, Role, Victim};
use scenario::{Drill, Fault, Step};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

/// All that targets can match. The hosts of a region are `e0`, `n0` and so on, and `voter`.
pub(super) struct Cast(BTreeMap<target::Process, Part>);

/// What one fault does to one part.
pub(super) struct Script {
    /// By the time since its begin.
    pub(super) faults: Vec<(Duration, plan::Fault)>,
    pub(super) end: Option<plan::Fault>,
}

/// Says why a fault of the drill cannot be simulated.
pub(super) fn check(drill: &Drill, plan: &Plan) -> Result<(), String> {
    let cast = Cast::new(plan);
    for step in &drill.steps {
        let lacks = |what: &str| format!("the simulator has no model of {what}");
        let victims = step.victims(&cast.inventory(plan, Some(0)));
        let victims = victims.map_err(|target::NoMatch(target)| lacks(&format!("`{target}`")))?;
        let parts = cast.parts(drill, plan, step, &victims);
        if parts.is_empty()
            || parts.iter().any(|part| script(drill, step, *part, &[], Duration::ZERO).is_none())
        {
            return Err(lacks(&format!("`{}`{}", step.fault.describe(), at(step))));
        }
        if let [Part::Flood(tenant)] = parts[..] {
            let own = &drill.tenants[tenant];
            let competes = |it: &scenario::drill::Tenant| it.name != own.name && it.priority <= own.priority;
            if own.requests_per_minute.is_none() && drill.tenants.iter().any(competes) {
                return Err(lacks("the fair shares of tenants at an agent"));
            }
        }
    }
    Ok(())
}

fn at(step: &Step) -> String {
    step.targets.first().map(|target| format!(" at `{target}`")).unwrap_or_default()
}

impl Cast {
    pub(super) fn new(plan: &Plan) -> Self {
        let mut cast = BTreeMap::new();
        for (at, region) in plan.regions.iter().enumerate() {
            let mut add = |role, host: &str, part| {
                cast.insert(target::Process { role, region: region.name.clone(), host: name(host) }, part);
            };
            for (number, edge) in plan.edges_of(at).enumerate() {
                add(Role::Edge, &format!("e{number}"), Part::Process(Process::Edge(edge)));
            }
            for (number, node) in plan.nodes_of(at).enumerate() {
                add(Role::RegionAgent, &format!("n{number}"), Part::Process(Process::Node(node)));
                add(Role::Engine, &format!("n{number}"), Part::Engine(node));
            }
            if at < plan.voters() {
                add(Role::ControlPlane, "voter", Part::Process(Process::Voter(at)));
            }
        }
        Self(cast)
    }

    pub(super) fn inventory(&self, plan: &Plan, leader: Option<usize>) -> Inventory {
        let region = |at: usize| plan.regions[at].name.clone();
        Inventory { processes: self.0.keys().cloned().collect(), leader: leader.map(region), any: region(0) }
    }

    pub(super) fn edges(&self, victims: &[Victim]) -> Vec<usize> {
        let edge = |victim: &Victim| match self.0[victim.process()?] {
            Part::Process(Process::Edge(edge)) => Some(edge),
            _ => None,
        };
        victims.iter().filter_map(edge).collect()
    }

    pub(super) fn parts(&self, drill: &Drill, plan: &Plan, step: &Step, victims: &[Victim]) -> Vec<Part> {
        let number = |name: &types::RegionName| {
            plan.regions.iter().position(|region| region.name == *name).unwrap_or_default()
        };
        let part = |victim: &Victim| match (victim, &step.fault) {
            (Victim::Link { from, to }, _) => Some(Part::Link(number(from), number(to))),
            (Victim::Process(it), Fault::Drain {} | Fault::NoCapacity {}) => {
                Some(Part::Cloud(number(&it.region)))
            }
            (_, Fault::Flood { tenant, .. }) => {
                drill.tenants.iter().position(|it| Some(&it.name) == tenant.as_ref()).map(Part::Flood)
            }
            // The engines of a sandbox's host are the nodes of a region here.
            (Victim::Process(it), Fault::Kill { engines: Some(engines), model: None, .. }) => {
                match self.0[it] {
                    Part::Engine(node)
                        if node - plan.nodes_of(number(&it.region)).start >= *engines as usize =>
                    {
                        None
                    }
                    part => Some(part),
                }
            }
            (Victim::Process(it), _) => Some(self.0[it]),
        };
        let mut parts = Vec::from_iter(victims.iter().filter_map(part));
        parts.dedup();
        parts
    }
}

/// `None` if there is no model of this fault for this part. `edges` are those of a flood.
pub(super) fn script(
    drill: &Drill,
    step: &Step,
    part: Part,
    edges: &[usize],
    now: Duration,
) -> Option<Script> {
    use plan::Fault::{Becomes, Drained, EngineDies, EngineHangs, Link, Misbehaves, NoCapacity, Speed};
    let once = |fault, end| Some(Script { faults: vec![(Duration::ZERO, fault)], end });
    let each = |period: Duration| (0..).map(move |turn| period * turn).take_while(|at| *at < step.lasts.0);
    match (part, &step.fault) {
        (Part::Process(process), fault) => {
            let [up, down] = [Life::Up, Life::Down].map(|life| Becomes(process, life));
            match fault {
                Fault::Kill { .. } | Fault::SlowStart {} => once(down, Some(up)),
                Fault::Terminate {} => once(Becomes(process, Life::Draining), Some(up)),
                Fault::Pause {} => once(Becomes(process, Life::Paused), Some(up)),
                Fault::CrashLoop {} => {
                    let lives = each(CRASH_EVERY / 2).zip([down, up.clone()].into_iter().cycle());
                    Some(Script { faults: lives.collect(), end: Some(up) })
                }
                _ => None,
            }
        }
        (Part::Engine(node), Fault::Kill { role: None, model: None, .. }) => once(EngineDies(node), None),
        (Part::Engine(node), Fault::CrashLoop {}) => {
            Some(Script { faults: each(CRASH_EVERY).map(|at| (at, EngineDies(node))).collect(), end: None })
        }
        // Its agent kills an engine that does not respond to probes.
        (Part::Engine(node), Fault::Pause {}) if step.lasts.0 >= HANG_FOUND => Some(Script {
            faults: vec![(Duration::ZERO, EngineHangs(node)), (HANG_FOUND, EngineDies(node))],
            end: None,
        }),
        (Part::Engine(node), &Fault::CpuLimit { percent }) => {
            once(Speed { node, percent }, Some(Speed { node, percent: 100 }))
        }
        (Part::Engine(node), &Fault::Engine { does, percent, version: None })
            if does != Misbehaviour::WrongWeights =>
        {
            once(Misbehaves { node, how: Some((does, percent)) }, Some(Misbehaves { node, how: None }))
        }
        (Part::Link(from, to), fault) => {
            let none = LinkState::default();
            let state = match *fault {
                Fault::Partition {} => LinkState { is_cut: true, ..none },
                Fault::BlackHole {} => LinkState { is_cut: true, forgets: true, ..none },
                Fault::Reset {} => LinkState { resets: true, ..none },
                Fault::Delay { by } => LinkState { delay: by.0, ..none },
                Fault::Loss { percent } => LinkState { loss_percent: percent, ..none },
                _ => return None,
            };
            once(Link { from, to, state }, Some(Link { from, to, state: none }))
        }
        (Part::Cloud(region), Fault::Drain {}) => {
            once(Drained { region, is_drained: true }, Some(Drained { region, is_drained: false }))
        }
        (Part::Cloud(region), Fault::NoCapacity {}) => {
            once(NoCapacity { region, is_exhausted: true }, Some(NoCapacity { region, is_exhausted: false }))
        }
        (Part::Flood(tenant), &Fault::Flood { of: Flood::Requests, rate: per_second, .. }) => {
            let (edges, output_tokens, until) = (edges.to_vec(), drill.load.tokens, now + step.lasts.0);
            once(
                plan::Fault::Flood(Rc::new(plan::Flood { edges, tenant, per_second, output_tokens, until })),
                None,
            )
        }
        _ => None,
    }
}

/// An engine serves for a moment between two deaths.
const CRASH_EVERY: Duration = ENGINE_START.saturating_add(Duration::from_millis(300));
/// Three probes of 350 ms each.
const HANG_FOUND: Duration = Duration::from_millis(1_050);
