//! Whole decisions on one small world: [`route`], and what is built on it.

use crate::breaker::Outcome;
use crate::clock::at;
use crate::explain::explain;
use crate::hash::mix;
use crate::health::Health;
use crate::prefix::Prefix;
use crate::request::{Choice, Cost, Family, NoRoute, Purpose, Reason, RouteRequest, Veto};
use crate::route::{is_elsewhere, route};
use crate::signals::Readiness;
use crate::table::{Model, Node, Region, RoutingTable, Waits};
use proptest::prelude::*;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use types::intent::{Agent, NodeKind, OpenAiServer};
use types::{LoadFrame, LoadState, ModelVersion, Monotonic, NodeKey, Place, Priority, RegionName, UnixMs};

mod batch;
mod far;
mod hardware;
mod prefill;
mod servers;
mod sessions;

const VERSION: ModelVersion = ModelVersion::from_digest([1; 32]);
const COST: Cost = Cost::uncached(VERSION, Priority::Standard, 100);
const PLACES: [(&str, f64, f64); 3] =
    [("us-east", 39.0, -77.5), ("eu-west", 53.3, -6.3), ("ap-south", 19.1, 72.9)];

fn key(text: &str) -> NodeKey {
    text.parse().unwrap()
}

fn region(name: &str) -> RegionName {
    name.parse().unwrap()
}

fn agent() -> Node {
    let agent = Agent::at(([127, 0, 0, 1], 7443).into(), "n".to_owned());
    Node::new("a".parse().unwrap(), NodeKind::Agent(agent))
}

fn server(slots: u32) -> NodeKind {
    let server = OpenAiServer::new("http://vllm:8000/v1".parse().unwrap(), vec!["m".parse().unwrap()]);
    NodeKind::OpenAi(OpenAiServer { slots, ..server })
}

fn table(nodes: &[&str]) -> RoutingTable {
    let mut table = RoutingTable::default();
    for (name, latitude, longitude) in PLACES {
        table.regions.insert(region(name), Region { place: Place { latitude, longitude }, drained: false });
    }
    table.nodes = nodes.iter().map(|node| (key(node), agent())).collect();
    table
}

/// us-east has two nodes, eu-west one, ap-south one.
fn world() -> World {
    World::with_table(table(&["us-east/n1", "us-east/n2", "eu-west/n1", "ap-south/n1"]))
}

/// Seen by an edge in us-east.
struct World {
    table: RoutingTable,
    health: Health,
    here: RegionName,
}

fn request() -> RouteRequest<'static> {
    RouteRequest {
        version: VERSION,
        regions: None,
        priority: Priority::Standard,
        prompt_tokens: 100,
        prefix: Prefix::NONE,
        tried: &[],
        purpose: Purpose::First,
        hardware: None,
        family: Family::Agents,
        reserved: crate::ReservedAccess::Denied,
    }
}

fn retry(tried: &[NodeKey]) -> RouteRequest<'_> {
    RouteRequest { tried, purpose: Purpose::Retry, ..request() }
}

fn frame() -> LoadFrame {
    LoadFrame {
        state: LoadState::Serving,
        replicas: 1,
        slots: 8,
        prefill_tokens_per_s: 1000,
        kv_free_tokens: 1_000_000,
        ..LoadFrame::default()
    }
}

impl World {
    fn with_table(table: RoutingTable) -> Self {
        let mut health = Health::default();
        health.follow(&table);
        Self { table, health, here: region("us-east") }
    }

    /// These nodes, each of which has answered a probe.
    fn serving(nodes: &[&str]) -> Self {
        let mut world = Self::with_table(table(nodes));
        world.receive_all(frame(), at(0));
        world
    }

    fn add_model(&mut self) {
        let model = Model {
            version: VERSION,
            former: None,
            is_former_kept: false,
            created: UnixMs(0),
            waits: Waits::default(),
        };
        self.table.models.insert("m".parse().unwrap(), model);
    }

    /// Changes a node in the table, and lets the health follow.
    fn change(&mut self, node: &str, change: impl FnOnce(&mut Node)) {
        change(self.table.nodes.get_mut(&key(node)).unwrap());
        self.follow();
    }

    fn follow(&mut self) {
        self.health.follow(&self.table);
    }

    fn route(&mut self, request: RouteRequest<'_>, seconds: u64, random: u64) -> Result<Choice, NoRoute> {
        route(&self.table, &mut self.health, &self.here, request, at(seconds), random)
    }

    fn node(&mut self, request: RouteRequest<'_>, seconds: u64, random: u64) -> String {
        self.route(request, seconds, random).unwrap().node.to_string()
    }

    fn receive(&mut self, node: &str, frame: LoadFrame, now: Monotonic) {
        self.health.probe_answered(&key(node), &[(VERSION, frame)], Duration::from_millis(1), now);
    }

    fn receive_all(&mut self, frame: LoadFrame, now: Monotonic) {
        for node in self.table.nodes.keys().cloned().collect::<Vec<_>>() {
            self.health.probe_answered(&node, &[(VERSION, frame)], Duration::from_millis(1), now);
        }
    }

    fn silence(&mut self, node: &str) {
        (0..3).for_each(|_| self.health.probe_missed(&key(node), at(0)));
    }

    fn fail(&mut self, node: &str, now: Monotonic) {
        for _ in 0..5 {
            let held = self.health.begin(&key(node), COST, now);
            self.health.end(&key(node), held, Outcome::Failed, now);
        }
    }

    /// The number of requests out of a thousand that each node gets.
    fn spread(&mut self, request: RouteRequest<'_>, now: Monotonic) -> BTreeMap<String, usize> {
        let mut spread = BTreeMap::new();
        for random in 0..1000 {
            let choice = route(&self.table, &mut self.health, &self.here, request, now, random).unwrap();
            *spread.entry(choice.node.to_string()).or_default() += 1;
        }
        spread
    }
}

#[test]
fn nearest_region_first_then_fewest_in_flight() {
    let mut world = world();
    let _busy = world.health.begin(&key("us-east/n1"), COST, at(0));
    for random in 0..20 {
        assert_eq!(world.node(request(), 0, random), "us-east/n2");
    }
    world.here = region("ap-south");
    assert_eq!(world.node(request(), 0, 1), "ap-south/n1");
}

#[test]
fn without_any_signals_requests_are_spread_evenly() {
    let mut world =
        World::with_table(table(&["us-east/n1", "us-east/n2", "us-east/n3", "us-east/n4", "eu-west/n1"]));
    let mut held = Vec::new();
    for random in 0..40 {
        let choice = world.route(request(), 100, random).unwrap();
        held.push(world.health.begin(&choice.node, choice.cost, at(100)));
    }
    let in_flight = |node: &str| world.health.node(&key(node)).unwrap().in_flight;
    for node in ["us-east/n1", "us-east/n2", "us-east/n3", "us-east/n4"] {
        assert!((6..=14).contains(&in_flight(node)), "{node} has {}", in_flight(node));
    }
    assert_eq!(in_flight("eu-west/n1"), 0);
}

#[test]
fn a_full_home_spills_to_the_next_region_and_not_to_the_farthest() {
    let mut world = world();
    world.receive_all(frame(), at(0));
    for node in ["us-east/n1", "us-east/n2"] {
        world.receive(node, LoadFrame { sequence: 1, running: 8, queued: 8, ..frame() }, at(0));
    }
    let choice = world.route(request(), 0, 1).unwrap();
    assert_eq!((choice.node.to_string().as_str(), choice.spilled), ("eu-west/n1", true));
    // An edge moves no more than the cap by its own choice; the rest waits at home.
    let spread = world.spread(request(), at(0));
    assert!(spread["eu-west/n1"] < 20 && !spread.is_empty(), "{spread:?}");
    // The region prefills 1000 tokens per second, so a tenth of ten seconds is ten prompts.
    assert!(spread.contains_key("ap-south/n1"), "the next region has its own cap: {spread:?}");
}

#[test]
fn a_retry_goes_to_a_node_that_was_not_tried() {
    let mut world = world();
    let tried = [key("us-east/n1")];
    assert_eq!(world.node(retry(&tried), 0, 1), "us-east/n2");
    // The second failure in a region sends a request out of it.
    let mut world =
        World::with_table(table(&["us-east/n1", "us-east/n2", "us-east/n3", "eu-west/n1", "ap-south/n1"]));
    let mut tried = vec![key("us-east/n1"), key("us-east/n2")];
    for next in ["eu-west/n1", "ap-south/n1", "us-east/n3"] {
        assert_eq!(world.node(retry(&tried), 0, 1), next);
        tried.push(key(next));
    }
    let again = world.route(retry(&tried), 0, 1).unwrap();
    assert_eq!(again.reason, Reason::Balanced, "all were tried once, and all look healthy");
    let hedge = RouteRequest { tried: &tried, purpose: Purpose::Hedge, ..request() };
    assert_eq!(world.route(hedge, 0, 1), Err(NoRoute::Tried));
}

#[test]
fn an_error_names_the_filter_that_left_no_node() {
    let mut world = world();
    let (nowhere, europe) = ([region("mars")], [region("eu-west")]);
    let in_europe = RouteRequest { regions: Some(&europe), ..request() };
    assert_eq!(
        world.route(RouteRequest { regions: Some(&nowhere), ..request() }, 1, 0),
        Err(NoRoute::Residency)
    );
    world.change("eu-west/n1", |node| node.drained = true);
    assert_eq!(world.route(in_europe, 1, 0), Err(NoRoute::Drained));
    world.change("eu-west/n1", |node| node.drained = false);
    world.receive("eu-west/n1", LoadFrame { replicas: 0, ..frame() }, at(1));
    assert_eq!(world.route(in_europe, 1, 0), Err(NoRoute::NotReady));
    world.receive("eu-west/n1", LoadFrame { state: LoadState::Draining, ..frame() }, at(1));
    assert_eq!(world.route(in_europe, 1, 0), Err(NoRoute::Draining));
    world.receive("eu-west/n1", frame(), at(1));
    world.silence("eu-west/n1");
    let hedge = RouteRequest { purpose: Purpose::Hedge, ..in_europe };
    assert_eq!(world.route(hedge, 1, 0), Err(NoRoute::Down));
    let mut world = World::with_table(table(&["eu-west/n1"]));
    world.fail("eu-west/n1", at(0));
    let Err(NoRoute::BreakersOpen { wait }) = world.route(hedge, 1, 0) else { panic!("an open breaker") };
    assert!((29..=37).contains(&wait.as_secs()), "{wait:?}");
    let mut world = World::with_table(RoutingTable::default());
    assert_eq!(world.route(request(), 1, 0), Err(NoRoute::NoNodes));
}

#[test]
fn a_drained_region_or_node_gets_no_new_requests() {
    let mut world = world();
    world.change("us-east/n1", |node| node.drained = true);
    assert_eq!(world.spread(request(), at(0)).into_keys().collect::<Vec<_>>(), ["us-east/n2"]);
    let seen = explain(&world.table, &mut world.health, &world.here, request(), at(0), 0);
    assert_eq!(seen.vetoes, [(key("us-east/n1"), Veto::Drained)]);
    world.table.regions.get_mut(&world.here).unwrap().drained = true;
    world.follow();
    assert_eq!(world.node(request(), 0, 0), "eu-west/n1");
    // The filter holds even if no other node is left.
    let home = [world.here.clone()];
    assert_eq!(world.route(RouteRequest { regions: Some(&home), ..request() }, 0, 0), Err(NoRoute::Drained));
}

#[test]
fn an_unhealthy_node_is_used_if_there_is_no_other() {
    let home = [region("us-east")];
    let at_home = RouteRequest { regions: Some(&home), ..request() };
    let mut world = World::serving(&["us-east/n1", "eu-west/n1"]);
    world.silence("us-east/n1");
    let choice = world.route(at_home, 1, 0).unwrap();
    assert_eq!((choice.node, choice.reason), (key("us-east/n1"), Reason::LastResort));
    assert!(choice.reason.is_unhealthy_choice());
    assert_eq!(world.node(request(), 1, 0), "eu-west/n1", "other tenants have a better node");
    let mut world = World::with_table(table(&["us-east/n1"]));
    world.fail("us-east/n1", at(0));
    assert_eq!(world.route(at_home, 1, 0).unwrap().reason, Reason::LastResort);
}

#[test]
fn a_recovered_node_is_used_only_after_ten_good_probes() {
    let mut world = World::serving(&["us-east/n1", "us-east/n2"]);
    world.silence("us-east/n1");
    let used = |world: &mut World, now| world.spread(request(), now).contains_key("us-east/n1");
    for probe in 1..10 {
        world.receive("us-east/n1", LoadFrame { sequence: probe, ..frame() }, at(probe));
        world.receive("us-east/n2", LoadFrame { sequence: probe, ..frame() }, at(probe));
        assert!(!used(&mut world, at(probe)), "after {probe}");
    }
    world.silence("us-east/n2");
    assert_eq!(world.node(request(), 9, 0), "us-east/n1", "it is used earlier if there is no other");
    let mut world = World::with_table(table(&["us-east/n1", "us-east/n2"]));
    world.silence("us-east/n1");
    world.receive_all(frame(), at(0));
    assert!(used(&mut world, at(0)), "a node that never answered before is not recovering");
}

#[test]
fn a_restarted_node_gets_a_tenth_of_its_traffic_at_first() {
    let mut world = World::serving(&["us-east/n1", "us-east/n2"]);
    world.receive("us-east/n1", LoadFrame { boot: 2, ..frame() }, at(1));
    let share = |world: &mut World, now| world.spread(request(), now).get("us-east/n1").copied().unwrap_or(0);
    let first = share(&mut world, at(1));
    assert!((20..150).contains(&first), "{first}");
    world.receive_all(LoadFrame { sequence: 1, boot: 2, ..frame() }, at(1));
    world.receive_all(LoadFrame { sequence: 2, boot: 2, ..frame() }, at(121));
    let later = share(&mut world, at(121));
    assert!((400..600).contains(&later), "{later}");
}

#[test]
fn an_ejected_node_is_tested_by_one_request_after_its_ejection() {
    let mut world = World::serving(&["us-east/n1", "us-east/n2", "us-east/n3"]);
    world.fail("us-east/n1", at(0));
    assert!(!world.spread(request(), at(1)).contains_key("us-east/n1"));
    world.receive_all(LoadFrame { sequence: 1, ..frame() }, at(40));
    let trial = world.route(request(), 40, 0).unwrap();
    assert_eq!((trial.node.clone(), trial.reason), (key("us-east/n1"), Reason::Trial));
    let mut held = world.health.begin(&trial.node, trial.cost, at(40));
    assert_ne!(world.node(request(), 40, 0), "us-east/n1", "one at a time");
    world.health.response_begun(&trial.node, &mut held, Duration::from_millis(1), at(41));
    world.health.end(&trial.node, held, Outcome::Served, at(41));
    assert!(world.spread(request(), at(41)).contains_key("us-east/n1"));
}

#[test]
fn shared_failures_leave_two_thirds_of_a_region_in_use() {
    let nodes = ["us-east/n1", "us-east/n2", "us-east/n3", "us-east/n4", "us-east/n5", "us-east/n6"];
    let mut world = World::serving(&nodes);
    nodes[..3].iter().for_each(|node| world.fail(node, at(0)));
    assert_eq!(world.spread(request(), at(1)).len(), 4, "one of the three that failed stays in use");
}

#[test]
fn a_lost_region_sheds_batch_first_and_interactive_last() {
    let mut world = world();
    world.receive_all(frame(), at(0));
    let _ = world.route(request(), 0, 0);
    ["us-east/n1", "us-east/n2"].iter().for_each(|node| world.silence(node));
    let queued = |tokens| LoadFrame { sequence: tokens, queued_prefill_tokens: tokens, ..frame() };
    let mut shed = Vec::new();
    for seconds in [1, 3, 10, 30] {
        for node in ["eu-west/n1", "ap-south/n1"] {
            world.receive(node, queued(seconds * 1000), at(0));
        }
        let classes = [Priority::Batch, Priority::Standard, Priority::Interactive];
        let is_shed = |class: &Priority| {
            let request = RouteRequest { priority: *class, purpose: Purpose::Retry, ..request() };
            let outcome = route(&world.table, &mut world.health, &world.here, request, at(0), 1);
            matches!(outcome, Err(NoRoute::Shed { class: shed, .. }) if shed == *class)
        };
        shed.push(classes.into_iter().filter(is_shed).count());
        // A client is already reading the start of this response.
        let resumed = RouteRequest { priority: Priority::Batch, purpose: Purpose::Resume, ..request() };
        assert!(world.route(resumed, 0, 1).is_ok(), "{seconds} s");
    }
    assert_eq!(shed, [0, 1, 2, 3]);

    let batch = RouteRequest { priority: Priority::Batch, purpose: Purpose::Retry, ..request() };
    world.receive("us-east/n1", queued(0), at(0));
    assert_eq!(world.node(batch, 0, 1), "us-east/n1", "it is back, though not trusted yet");
    world.fail("us-east/n1", at(0));
    assert_eq!(world.node(batch, 0, 1), "us-east/n1", "it may have recovered");
    world.receive("us-east/n1", queued(3_000), at(0));
    assert!(matches!(world.route(batch, 0, 1), Err(NoRoute::Shed { .. })), "it is busy too");
}

#[test]
fn of_two_regions_that_return_the_idle_one_gets_what_would_be_shed() {
    let mut world = world();
    world.receive_all(frame(), at(0));
    ["us-east/n1", "us-east/n2", "eu-west/n1"].iter().for_each(|node| world.silence(node));
    let queued = |tokens| LoadFrame { sequence: tokens + 1, queued_prefill_tokens: tokens, ..frame() };
    for (node, tokens) in [("ap-south/n1", 30_000), ("us-east/n1", 3_000), ("eu-west/n1", 0)] {
        world.receive(node, queued(tokens), at(0));
    }
    let batch = RouteRequest { priority: Priority::Batch, purpose: Purpose::Retry, ..request() };
    assert_eq!(world.node(batch, 0, 1), "eu-west/n1");
}

#[test]
fn if_most_nodes_look_unhealthy_and_the_rest_is_overloaded_some_requests_test_them() {
    let mut world = World::serving(&["us-east/n1", "us-east/n2", "us-east/n3"]);
    world.receive("us-east/n1", LoadFrame { sequence: 1, running: 8, queued: 8, ..frame() }, at(0));
    let requests_at_unhealthy_nodes = |world: &mut World| {
        let mut count = 0;
        for random in 0..1000 {
            let choice = world.route(request(), 0, random).unwrap();
            assert_eq!(choice.node != key("us-east/n1"), choice.reason == Reason::Panic);
            count += u32::from(choice.reason == Reason::Panic);
        }
        count
    };
    world.silence("us-east/n2");
    world.receive("us-east/n3", LoadFrame { sequence: 1, running: 8, queued: 8, ..frame() }, at(0));
    for random in 0..100 {
        let choice = world.route(request(), 0, random).unwrap();
        assert!(
            choice.node != key("us-east/n2") && choice.reason != Reason::Panic,
            "one unhealthy node of three is not a panic"
        );
    }
    world.silence("us-east/n3");
    let count = requests_at_unhealthy_nodes(&mut world);
    assert!((150..350).contains(&count), "{count} of 1000");
}

#[test]
fn a_node_with_fewer_requests_wins_whatever_is_predicted() {
    let mut world = World::with_table(table(&["us-east/n1", "us-east/n2"]));
    let fast = LoadFrame { running: 6, prefill_tokens_per_s: 100_000, ..frame() };
    world.receive("us-east/n1", fast, at(0));
    world.receive("us-east/n2", LoadFrame { prefill_tokens_per_s: 100, ..frame() }, at(0));
    for random in 0..20 {
        assert_eq!(world.node(request(), 0, random), "us-east/n2");
    }
    world.receive("us-east/n1", LoadFrame { sequence: 1, running: 1, ..fast }, at(0));
    assert_eq!(world.node(request(), 0, 1), "us-east/n1", "one more request does not matter");
}

#[test]
fn a_recovered_region_gets_its_traffic_back_gradually() {
    let mut world = world();
    world.receive_all(frame(), at(0));
    let _ = world.route(request(), 0, 0);
    ["us-east/n1", "us-east/n2"].iter().for_each(|node| world.silence(node));
    assert_eq!(world.node(request(), 0, 0), "eu-west/n1");
    for probe in 1..=11 {
        world.receive_all(LoadFrame { sequence: probe, ..frame() }, at(probe));
    }
    let at_home = |world: &mut World, now| {
        let spread = world.spread(request(), now);
        spread.iter().filter(|(node, _)| node.starts_with("us-east")).map(|(_, count)| count).sum::<usize>()
    };
    let first = at_home(&mut world, at(11));
    assert!((50..200).contains(&first), "{first} of 1000");
    world.receive_all(LoadFrame { sequence: 20, ..frame() }, at(400));
    assert_eq!(at_home(&mut world, at(400)), 1000);
}

#[test]
fn a_remote_region_with_open_breakers_is_tested_once_the_near_one_is_busy() {
    let mut world = World::serving(&["us-east/n1", "eu-west/n1"]);
    world.fail("eu-west/n1", at(0));
    let quiet = LoadFrame { sequence: 1, ..frame() };
    world.receive_all(quiet, at(40));
    assert_eq!(world.node(request(), 40, 0), "us-east/n1", "the near region is not busy");
    for (sequence, running) in [(2, 7), (3, 80)] {
        world.receive("us-east/n1", LoadFrame { sequence, running, ..frame() }, at(40));
        let trial = world.route(request(), 40, 0).unwrap();
        assert_eq!((trial.node, trial.reason), (key("eu-west/n1"), Reason::Trial), "{running}");
    }
}

#[test]
fn a_version_that_operators_removed_does_not_stay_lost() {
    let lost = |world: &World, now| {
        world.health.index.pools(VERSION).iter().any(|pool| pool.is_lost_or_recovering(now))
    };
    let gone = || {
        let mut world = world();
        world.add_model();
        world.health.catch_up(VERSION, at(0));
        world.receive_all(frame(), at(0));
        world.receive("eu-west/n1", LoadFrame { sequence: 1, replicas: 0, ..frame() }, at(1));
        assert!(lost(&world, at(1)));
        world
    };
    let world = gone();
    assert!(lost(&world, at(300)) && !lost(&world, at(301)), "a version that is not wanted there");
    let placed = || {
        let mut world = gone();
        world.table.placed.insert((VERSION, region("eu-west")));
        world.follow();
        world
    };
    assert!(lost(&placed(), at(100_000)), "a wanted version is lost until it is back");
    let mut world = placed();
    world.table.placed.clear();
    world.follow();
    assert!(!lost(&world, at(2)), "placed elsewhere");
    let mut world = placed();
    world.receive("eu-west/n1", LoadFrame { sequence: 2, ..frame() }, at(1_000));
    assert!(lost(&world, at(1_299)) && !lost(&world, at(1_300)), "back, and warmed up");
    let mut world = gone();
    world.table.regions.get_mut(&region("eu-west")).unwrap().drained = true;
    world.follow();
    assert!(!lost(&world, at(2)), "drained");
    let mut world = gone();
    world.table.nodes.remove(&key("eu-west/n1"));
    world.follow();
    assert!(!lost(&world, at(2)), "removed");
    let mut world = gone();
    world.follow();
    assert!(lost(&world, at(2)), "an unrelated change of the table removes nothing");
}

#[test]
fn a_node_with_a_corrected_address_is_tried_at_once() {
    let mut world = World::with_table(table(&["us-east/n1", "us-east/n2", "us-east/n3"]));
    world.fail("us-east/n1", at(100));
    assert_ne!(world.node(request(), 100, 0), "us-east/n1");
    let NodeKind::Agent(agent) = &mut world.table.nodes.get_mut(&key("us-east/n1")).unwrap().kind else {
        panic!("an agent")
    };
    agent.ingress.set_port(7444);
    world.follow();
    let trial = world.route(request(), 100, 0).unwrap();
    assert_eq!((trial.node, trial.reason), (key("us-east/n1"), Reason::Trial));
}

/// An event at a node.
#[derive(Debug, Clone)]
enum Event {
    Received { running: u32, queued_tokens: u64, replicas: u32, draining: bool },
    Missed,
    Failed,
    Begun,
    Reported,
}

const NODES: [&str; 6] =
    ["us-east/n1", "us-east/n2", "us-east/n3", "eu-west/n1", "eu-west/n2", "ap-south/n1"];

fn event() -> impl Strategy<Value = (usize, Event)> {
    let received = (0..40_u32, 0..100_000_u64, 0..3_u32, prop::bool::weighted(0.1)).prop_map(
        |(running, queued_tokens, replicas, draining)| Event::Received {
            running,
            queued_tokens,
            replicas,
            draining,
        },
    );
    let others = prop::sample::select(vec![Event::Missed, Event::Failed, Event::Begun, Event::Reported]);
    (0..NODES.len(), prop_oneof![received, others])
}

fn happen(world: &mut World, events: &[(usize, Event)], seconds: u64) {
    for (sequence, (node, event)) in events.iter().enumerate() {
        let (node, now) = (key(NODES[*node]), at(seconds));
        match event {
            Event::Received { running, queued_tokens, replicas, draining } => {
                let state = if *draining { LoadState::Draining } else { LoadState::Serving };
                let frame = LoadFrame {
                    sequence: sequence as u64,
                    running: *running,
                    queued_prefill_tokens: *queued_tokens,
                    replicas: *replicas,
                    state,
                    ..frame()
                };
                world.health.probe_answered(&node, &[(VERSION, frame)], Duration::from_millis(3), now);
            }
            Event::Missed => world.health.probe_missed(&node, now),
            Event::Failed => {
                let held = world.health.begin(&node, COST, now);
                world.health.end(&node, held, Outcome::Failed, now);
            }
            Event::Begun => drop(world.health.begin(&node, COST, now)),
            Event::Reported => {
                let frames = [(VERSION, LoadFrame { boot: 9, ..frame() })];
                world.health.reported(&node, &frames, Duration::from_secs(1), now);
            }
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 400, ..ProptestConfig::default() })]

    /// The tenant's policy, drains and readiness always hold, whatever the health of the nodes. An error names the
    /// filter, and without a filter there is no error.
    #[test]
    fn filters_always_hold_and_health_alone_never_causes_an_error(
        events in prop::collection::vec(event(), 0..60),
        allowed in prop::sample::subsequence(vec!["us-east", "eu-west", "ap-south"], 1..=3),
        drained in prop::sample::subsequence(NODES.to_vec(), 0..4),
        tried in prop::sample::subsequence(NODES.to_vec(), 0..4),
        purpose in prop::sample::select(vec![Purpose::First, Purpose::Retry, Purpose::Resume, Purpose::Hedge]),
        later in 0..8_u64,
        random: u64,
    ) {
        let mut world = World::with_table(table(&NODES));
        for node in &drained {
            world.table.nodes.get_mut(&key(node)).unwrap().drained = true;
        }
        world.follow();
        happen(&mut world, &events, 1);
        let allowed: Vec<RegionName> = allowed.into_iter().map(region).collect();
        let tried: Vec<NodeKey> = tried.into_iter().map(key).collect();
        let request = RouteRequest { regions: Some(&allowed), tried: &tried, purpose, ..request() };
        let now = at(1 + later);
        let usable = |node: &&&str| {
            let node = key(node);
            let readiness = world.health.node(&node).unwrap().readiness(VERSION, now);
            allowed.contains(&node.region)
                && !world.table.is_drained(&node)
                && matches!(readiness, Readiness::Ready | Readiness::Unknown)
        };
        let usable: Vec<NodeKey> = NODES.iter().filter(usable).map(|node| key(node)).collect();
        let explained = explain(&world.table, &mut world.health, &world.here, request, now, random).outcome;
        let routed = world.route(request, 1 + later, random);
        prop_assert_eq!(&explained, &routed);
        match routed {
            Ok(choice) => {
                prop_assert!(usable.contains(&choice.node), "{choice:?}");
                if purpose == Purpose::Hedge {
                    prop_assert!(!tried.contains(&choice.node) && !choice.reason.is_unhealthy_choice());
                }
            }
            Err(NoRoute::Shed { .. }) => prop_assert!(!usable.is_empty()),
            Err(refused) => prop_assert!(usable.is_empty() || purpose == Purpose::Hedge, "{refused}"),
        }
    }

    /// Edges with the same information decide alike, whatever the order in which it arrived.
    #[test]
    fn the_order_of_nodes_and_signals_does_not_matter(
        running in prop::collection::vec((0..20_u32, 0..10_000_u64), NODES.len()),
        order in Just((0..NODES.len()).collect::<Vec<_>>()).prop_shuffle(),
        session: Option<u64>,
        random: u64,
    ) {
        let mut choices = Vec::new();
        for order in [(0..NODES.len()).collect(), order] {
            let mut world = World::with_table(table(&NODES));
            // All nodes leave their pools and return in some order.
            world.health.catch_up(VERSION, at(0));
            world.receive_all(LoadFrame { replicas: 0, ..frame() }, at(0));
            for index in order {
                let (running, queued_prefill_tokens) = running[index];
                world.receive(NODES[index], LoadFrame { running, queued_prefill_tokens, ..frame() }, at(0));
            }
            choices.push(world.route(RouteRequest { prefix: &Prefix { session, ..Prefix::default() }, ..request() }, 0, random));
        }
        prop_assert_eq!(&choices[0], &choices[1]);
    }

    /// The incremental sums equal those of a full recount.
    #[test]
    fn incremental_sums_equal_a_recount(
        events in prop::collection::vec(event(), 0..80),
        later in 0..8_u64,
    ) {
        let mut world = World::with_table(table(&NODES));
        world.health.catch_up(VERSION, at(0));
        happen(&mut world, &events, 1);
        let now = at(1 + later);
        world.health.catch_up(VERSION, now);
        let kept: Vec<_> = world.health.index.pools(VERSION).iter().map(|pool| pool.sums).collect();
        world.follow();
        world.add_model();
        world.follow();
        world.health.catch_up(VERSION, now);
        let counted: Vec<_> = world.health.index.pools(VERSION).iter().map(|pool| pool.sums).collect();
        prop_assert_eq!(kept, counted);
    }
}

#[test]
fn a_node_without_a_prefill_rate_counts_like_the_others() {
    let mut world = World::serving(&["us-east/n1", "us-east/n2"]);
    world.receive(
        "us-east/n2",
        LoadFrame { sequence: 1, replicas: 2, prefill_tokens_per_s: 0, ..frame() },
        at(0),
    );
    assert_eq!(world.health.prefill_tokens_per_s(at(0)), 3_000);
}

#[test]
fn an_idle_region_does_not_seem_far_away() {
    let mut world = world();
    for (node, rate) in
        [("us-east/n1", 150), ("us-east/n2", 150), ("eu-west/n1", 2000), ("ap-south/n1", 2000)]
    {
        world.receive(node, LoadFrame { prefill_tokens_per_s: rate, ..frame() }, at(0));
    }
    let long = RouteRequest { prompt_tokens: 2000, ..request() };
    assert!(world.node(long, 0, 1).starts_with("us-east/"));
}
