//! What the probes, tests and requests of one edge meet at engines with flaws. [`SimulatedEdge`] routes the requests, and
//! the real code of `routing` and `rollout` chooses their versions.

use super::world::{Flaw, MODEL, SLOTS, World};
use fleet_model::{FlowIndex, SimulatedEdge, SimulatedRequest, name};
use rollout::tally::{Attempt, Draw, End, Output, Tally};
use routing::fatal::{self, Quarantine};
use routing::results::{RequestResult, Times};
use routing::round::Stage;
use routing::traffic::{DrawInput, Drawn};
use routing::{Health, InFlight, Outcome, Prefix, Test};
use std::collections::BTreeSet;
use std::time::Duration;
use types::crashes::RequestSource;
use types::evidence::Arm;
use types::fleet::{Demand, Flow, ServerView, Verdict};
use types::intent::Rollout;
use types::{LoadFrame, LoadState, ModelVersion, NodeKey, Priority, RegionName, TenantName};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Prompt {
    Good,
    /// Every engine responds with 400.
    TooLong,
    /// Every engine responds with 500, and stays well.
    Provoking,
    Fatal,
}

pub struct Edge {
    pub model: SimulatedEdge,
    /// It reaches the voters, and no node.
    pub is_cut_off: bool,
    /// What one tenant sends ten times a second.
    pub nuisance: Option<Prompt>,
    tally: Tally,
    quarantine: Quarantine,
    running: Vec<Running>,
    /// The replicas that responded to its last probe.
    up: BTreeSet<NodeKey>,
}

struct Running {
    request: Request,
    node: NodeKey,
    held: InFlight,
    flaw: Option<Flaw>,
    ends: u64,
}

#[derive(Clone)]
struct Request {
    prompt: Prompt,
    tenant: TenantName,
    version: ModelVersion,
    flow: Option<ModelVersion>,
    trial: Option<(Rollout, Draw)>,
    crashes: usize,
    /// It is of a kind that no test resembles.
    is_special: bool,
}

impl Request {
    fn source(&self) -> RequestSource {
        RequestSource {
            tenant: Some(self.tenant.clone()),
            model: name(MODEL),
            version: self.version,
            adapter: None,
        }
    }
}

/// How the attempts at one version have ended.
#[derive(Debug, PartialEq, Eq)]
enum Sent {
    Begun,
    Rejected,
    Fatal,
    Failed,
}

impl Edge {
    pub fn new(region: &RegionName) -> Self {
        let key = NodeKey { region: region.clone(), node: name("edge") };
        Self {
            model: SimulatedEdge::new(key, Health::default(), 0),
            is_cut_off: false,
            nuisance: None,
            tally: Tally::default(),
            quarantine: Quarantine::default(),
            running: Vec::new(),
            up: BTreeSet::new(),
        }
    }

    pub fn sent_to(&self, node: &NodeKey) -> u32 {
        self.running.iter().filter(|it| it.node == *node).count() as u32
    }

    /// Returns its report.
    pub fn step(&mut self, world: &mut World) -> Demand {
        self.finish(world);
        self.probe(world);
        self.ask_golden(world);
        for tenant in ["acme", "globex"] {
            self.arrive(world, Prompt::Good, tenant);
        }
        for prompt in self.nuisance.into_iter().flat_map(|prompt| [prompt; 10]) {
            self.arrive(world, prompt, "nuisance");
        }
        self.report(world)
    }

    fn probe(&mut self, world: &World) {
        let (now, rtt) = (world.now(), Duration::from_millis(1));
        let frame =
            LoadFrame { state: LoadState::Serving, replicas: 1, slots: SLOTS, ..LoadFrame::default() };
        let before = std::mem::take(&mut self.up);
        for (key, node) in &world.table.nodes {
            let agent = node.via.as_ref().map_or(Some(key), |_| {
                world
                    .fleet
                    .agents
                    .iter()
                    .find(|(_, it)| it.processes.contains_key(&key.node))
                    .map(|(agent, _)| agent)
            });
            let responds =
                |agent: &NodeKey| !world.fleet.agents[agent].is_down && !world.unreachable.contains(agent);
            let process = world.reach(key).filter(|_| !self.is_cut_off);
            if agent.is_some_and(responds) && !self.is_cut_off {
                self.model.health.probe_answered(
                    key,
                    &Vec::from_iter(process.map(|it| (World::version(it), frame))),
                    rtt,
                    now,
                );
            } else {
                self.model.health.probe_missed(key, now);
            }
            let Some(process) = process else {
                before.contains(key).then(|| self.model.health.server_ended(key, now));
                continue;
            };
            self.up.insert(key.clone());
            let proof = &self.model.health.node(key).unwrap().proof;
            if proof.wants_test(now) {
                // The first test asks for one token.
                let has_started = proof.has_worked() || proof.is_failing();
                let fails = world
                    .flaw(process)
                    .is_some_and(|it| it == Flaw::Fails || it == Flaw::Stalls && has_started);
                self.model.health.tested(key, if fails { Test::Failed } else { Test::Passed }, now);
            }
        }
    }

    /// The greeting is too short to show any flaw but the worst.
    fn ask_golden(&mut self, world: &mut World) {
        let Some(rollout) = world.rollout().filter(|_| !self.is_cut_off).cloned() else { return };
        let Some((region, _)) = rollout.step() else { return };
        if self.model.health.is_served(rollout.to, Some(std::slice::from_ref(region)), world.now()) {
            let is_missed = world.flawed_versions.get(&rollout.to) == Some(&Flaw::Fails);
            self.tally.golden(&rollout, region, &[[false, is_missed]], world.rng.u64(..));
        }
    }

    fn arrive(&mut self, world: &mut World, prompt: Prompt, tenant: &str) {
        let (now, table, tenant) = (world.now(), world.table.clone(), name(tenant));
        let model = table.models[MODEL];
        let deployed = routing::version(&mut self.model.health, model, None, now);
        let conversation = if prompt == Prompt::Good { world.rng.u64(..) } else { 0 };
        let drawer = DrawInput { tenant: &tenant, conversation, regions: None, here: &self.model.key.region };
        let (mut versions, mut trial) = (vec![deployed], None);
        match table.traffic.get(MODEL).map(|it| (it.draw(&mut self.model.health, drawer, now), &it.rollout)) {
            Some((Drawn::Rollout { region, percent, is_new }, Some(rollout))) => {
                let arm = if is_new { Arm::New } else { Arm::Old };
                let planned = Draw { region: region.clone(), percent, arm, conversation, is_trial: false };
                let draw = self.tally.draw(rollout, planned, now, world.rng.u64(..));
                let is_new = draw.as_ref().is_some_and(|draw| draw.arm == Arm::New);
                versions.insert(usize::from(!is_new), rollout.to);
                trial = draw.map(|draw| ((**rollout).clone(), draw));
                (prompt == Prompt::Good).then(|| world.drawn(&self.model.key, region, is_new));
            }
            _ => versions
                .extend([model.former, Some(model.version)].into_iter().flatten().find(|it| *it != deployed)),
        }
        let earlier = if prompt == Prompt::Fatal { self.quarantine.crashes(0, now) } else { 0 };
        if fatal::is_fatal(std::iter::repeat_n(false, earlier)) {
            return;
        }
        let is_special = tenant.as_str() == "acme";
        let mut request =
            Request { prompt, tenant, version: deployed, flow: None, trial, crashes: earlier, is_special };
        for version in versions.iter().copied() {
            let is_deployed = version == model.version || Some(version) == model.former;
            (request.version, request.flow) = (version, (!is_deployed).then_some(version));
            // The other version stands in after one attempt of a version on trial, and gets only one itself.
            let is_tentative = versions.len() > 1 && (version != deployed);
            let sent = self.send(world, &mut request, is_tentative);
            request.trial = None;
            let flow = self.flow(request.flow);
            if sent == Sent::Begun {
                self.model.demand.arrive(flow);
            } else if sent == Sent::Failed && prompt == Prompt::Good {
                self.model.demand.arrive(flow);
                self.model.demand.end(flow, false);
            }
            if sent != Sent::Failed && !(sent == Sent::Rejected && is_tentative) {
                return;
            }
        }
        if request.crashes > earlier {
            self.quarantine.suspect(0, request.source(), now);
        }
        if prompt == Prompt::Good && !self.is_cut_off {
            let has_room = |key: &NodeKey| self.up.contains(key) && self.sent_to(key) < SLOTS;
            world.failed(&versions, has_room);
        }
    }

    fn send(&mut self, world: &mut World, request: &mut Request, is_tentative: bool) -> Sent {
        let (now, table) = (world.now(), world.table.clone());
        let mut round = self.model.admit(100, now);
        let mut suspects = Vec::new();
        loop {
            if fatal::is_fatal(std::iter::repeat_n(false, request.crashes)) {
                self.quarantine.ban(0, request.source(), now);
                return Sent::Fatal;
            }
            if is_tentative && round.attempts() > 0 {
                return Sent::Failed;
            }
            let asked = SimulatedRequest {
                table: &table,
                version: request.version,
                regions: None,
                priority: Priority::Standard,
                prefix: &Prefix::default(),
                hold: None,
            };
            let Ok(choice) = self.model.choose(asked, &round, now, world.rng.u64(..)) else {
                return Sent::Failed;
            };
            let mut held = self.model.send(&mut round, &choice, now);
            let node = choice.node;
            let flaw = world.reach(&node).filter(|_| !self.is_cut_off).map(|process| world.flaw(process));
            let (end, stage) = match (flaw, request.prompt) {
                (None, _) => (End::NoRoom, Stage::NotReached),
                (Some(Some(Flaw::Fails)), _) | (_, Prompt::Provoking) => (End::Failed, Stage::NoHead),
                (Some(Some(Flaw::FailsSome)), _) if request.is_special => (End::Failed, Stage::NoHead),
                (_, Prompt::TooLong) => (End::Rejected, Stage::NoHead),
                (_, Prompt::Fatal) => (End::Lost, Stage::NoHead),
                (Some(flaw), Prompt::Good) => {
                    self.model.health.response_begun(&node, &mut held, Duration::ZERO, now);
                    for suspect in &suspects {
                        self.model.health.settled(suspect, routing::Outcome::Failed, now);
                        self.model.health.note_error(suspect, Some(&request.tenant), now);
                    }
                    let ends =
                        world.second + if flaw.is_some_and(|it| it != Flaw::FailsSome) { 6 } else { 2 };
                    self.running.push(Running { request: request.clone(), node, held, flaw, ends });
                    return Sent::Begun;
                }
            };
            self.judge(world, request, &node, Attempt { end: Some(end), ..Attempt::default() });
            self.model.health.end(
                &node,
                held,
                if end == End::Rejected { Outcome::Served } else { Outcome::Unknown },
                now,
            );
            match end {
                End::Rejected => return Sent::Rejected,
                End::Failed => {
                    self.model.health.note_error(&node, None, now);
                    self.model.health.note_result(&node, RequestResult::Error, now);
                    suspects.push(node);
                }
                End::Lost => {
                    world.crashed(&self.model.key, &node);
                    request.crashes += 1;
                }
                _ => {}
            }
            if self.model.failed(&mut round, stage, now).is_err() && request.crashes < 2 {
                return Sent::Failed;
            }
        }
    }

    /// Ends the responses whose time is over, or whose engine is gone. Resumes are the subject of `routing.rs` and drills.
    fn finish(&mut self, world: &mut World) {
        let (now, second) = (world.now(), world.second);
        let is_lost =
            |it: &Running| world.fleet.replica(&it.node).is_none_or(|it| it.load.running == 0 || it.waits());
        let ended = Vec::from_iter(self.running.extract_if(.., |it| it.ends <= second || is_lost(it)));
        for Running { mut request, node, mut held, flaw, ends } in ended {
            let is_broken = ends > second || flaw == Some(Flaw::Stalls);
            let tokens = if flaw == Some(Flaw::NeverStops) { 300 } else { world.rng.u64(80..120) };
            let output = (!is_broken).then_some(Output { tokens, is_at_limit: tokens == 300 });
            // Every engine slows down with its load.
            let running = world.fleet.replica(&node).map_or(1, |it| it.load.running.max(1));
            let each_token =
                Duration::from_millis(if flaw == Some(Flaw::Slow) { 8 } else { 2 }) * (9 + running);
            let gaps = each_token * tokens as u32;
            let end = Some(if is_broken { End::Lost } else { End::Good });
            self.judge(
                world,
                &mut request,
                &node,
                Attempt { end, has_begun: true, running: running.into(), gaps, output, ..Attempt::default() },
            );
            if is_broken {
                self.model.health.note_error(&node, Some(&request.tenant), now);
            } else {
                held.complete();
                let times =
                    Times { running: running.into(), first_token: None, each_token: Some(each_token) };
                self.model.health.note_result(&node, RequestResult::Completed(times), now);
            }
            self.model.health.end(
                &node,
                held,
                if is_broken { Outcome::Failed } else { Outcome::Served },
                now,
            );
            let flow = self.flow(request.flow);
            self.model.demand.end(flow, true);
        }
    }

    /// Only the first attempt is evidence.
    fn judge(&mut self, world: &mut World, request: &mut Request, node: &NodeKey, attempt: Attempt) {
        if let Some((rollout, draw)) = request.trial.take() {
            if draw.arm == Arm::New && matches!(attempt.end, Some(End::Failed | End::Lost)) {
                world.new_version_failed(&self.model.key, rollout.to, &draw);
            }
            self.tally.attempt(&rollout, &draw, &request.tenant, node, &attempt, world.now());
        }
    }

    fn flow(&mut self, version: Option<ModelVersion>) -> FlowIndex {
        self.model.demand.flow(&Flow { version, ..fleet_model::flow(name(MODEL), None, Priority::Standard) })
    }

    fn report(&mut self, world: &World) -> Demand {
        let (now, health) = (world.now(), &self.model.health);
        let view = |key: &NodeKey| {
            let node = health.node(key).unwrap();
            let is_serving = node.serves_any(now);
            ServerView {
                completed: 0,
                node: key.clone(),
                is_serving,
                hangs: false,
                is_drained: world.table.is_drained(key),
                in_flight: node.in_flight,
                queued: None,
                is_remembered: false,
                is_on_probation: false,
                problem: None,
                verdict: Some(if is_serving { node.proof.verdict(now) } else { Verdict::Unproven }),
            }
        };
        let is_down = |agent: &&NodeKey| health.node(agent).unwrap().is_down();
        Demand {
            servers: world
                .table
                .nodes
                .iter()
                .filter(|(_, node)| node.is_planned)
                .map(|(key, _)| view(key))
                .collect(),
            unreachable: Some(world.fleet.agents.keys().filter(is_down).cloned().collect()),
            results: health.results(now),
            evidence: self
                .tally
                .report(|_, started| world.rollout().is_some_and(|it| it.started_unix_ms == started), now),
            ..self.model.demand.report([], world.second * 1_000)
        }
    }
}
