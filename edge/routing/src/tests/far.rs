//! Which nodes of other regions an edge watches and uses.

use super::*;
use types::briefing::{Briefing, PoolLoad, Roster};

/// An edge in us-east, and as many agents in each region as `sizes` says. Probes take no time, except that of a dead node.
struct Far {
    world: World,
    dead: BTreeSet<NodeKey>,
    frame: LoadFrame,
}

impl Far {
    fn new(edge: &str, sizes: [usize; 3]) -> Self {
        let names = PLACES
            .iter()
            .zip(sizes)
            .flat_map(|((name, ..), size)| (0..size).map(move |it| format!("{name}/n{it}")));
        let names = Vec::from_iter(names);
        let table = table(&Vec::from_iter(names.iter().map(String::as_str)));
        let health = Health::new(key(&format!("us-east/{edge}")), crate::hash::bytes(&[edge.as_bytes()]));
        let mut world = World { table, health, here: region("us-east") };
        world.add_model();
        world.table.per_node =
            PLACES.iter().map(|(name, ..)| (region(name), vec!["m".parse().unwrap()])).collect();
        world.follow();
        Self { world, dead: BTreeSet::new(), frame: frame() }
    }

    fn has_outage(&self, second: u64) -> bool {
        self.world.health.index.pools(VERSION).iter().any(|it| it.is_lost_or_recovering(at(second)))
    }

    fn watched(&self, region: &str) -> Vec<NodeKey> {
        let all = self.world.health.watched().map(|node| node.key.clone());
        all.filter(|key| key.region.as_str() == region).collect()
    }

    fn probe(&mut self, second: u64) {
        for node in PLACES.iter().flat_map(|(name, ..)| self.watched(name)).collect::<Vec<_>>() {
            let running = self.frame.running + self.world.health.node(&node).unwrap().in_flight;
            if self.dead.contains(&node) {
                (0..3).for_each(|_| self.world.health.probe_missed(&node, at(second)));
            } else {
                self.world.receive(&node.to_string(), LoadFrame { running, ..self.frame }, at(second));
            }
        }
    }

    fn second(&mut self, second: u64) {
        self.world.health.tend(at(second));
        self.probe(second);
    }

    /// Sends requests that do not end.
    fn send(&mut self, count: u64, second: u64) -> Vec<(NodeKey, crate::InFlight)> {
        let send = |random| {
            let Choice { node, cost, .. } = self.world.route(request(), second, random).unwrap();
            let held = self.world.health.begin(&node, cost, at(second));
            (node, held)
        };
        (0..count).map(send).collect()
    }

    fn kill(&mut self, is_dead: impl Fn(&NodeKey) -> bool) {
        self.dead = self.world.table.nodes.keys().filter(|key| is_dead(key)).cloned().collect();
    }
}

#[test]
fn an_idle_edge_watches_its_region_small_ones_and_two_nodes_of_a_large_one() {
    let mut all = BTreeSet::new();
    for edge in 0..40 {
        let mut far = Far::new(&format!("e{edge}"), [50, 40, 8]);
        (0..3).for_each(|second| far.second(second));
        assert_eq!(PLACES.map(|(name, ..)| far.watched(name).len()), [50, 2, 8]);
        all.extend(far.watched("eu-west"));
    }
    assert!(all.len() > 30, "all edges have chosen the same {}", all.len());
}

#[test]
fn it_uses_as_many_as_its_requests_need_and_lets_them_go_afterwards() {
    let mut far = Far::new("e", [0, 300, 0]);
    far.frame.slots = 2;
    far.second(0);
    let sent = far.send(40, 0);
    let most = sent.iter().map(|(node, _)| far.world.health.node(node).unwrap().in_flight).max();
    assert_eq!((far.watched("eu-west").len(), most), (64, Some(2)), "none has to queue");
    (1..200).for_each(|second| far.second(second));
    assert!(sent.iter().all(|(node, _)| far.watched("eu-west").contains(node)), "a stream must be watched");
    for (node, held) in sent {
        far.world.health.end(&node, held, Outcome::Served, at(200));
    }
    (200..203).for_each(|second| far.second(second));
    assert_eq!(far.watched("eu-west").len(), 2);
    assert!(!far.world.health.index.pools(VERSION).iter().any(|pool| pool.is_lost_or_recovering(at(203))));
}

#[test]
fn a_few_requests_more_at_busy_nodes_need_no_more_of_them() {
    let mut far = Far::new("e", [0, 300, 0]);
    (far.frame.slots, far.frame.running) = (64, 32);
    far.world.route(request(), 0, 0).unwrap();
    far.second(0);
    drop(far.send(60, 0));
    assert_eq!(far.watched("eu-west").len(), 8);
}

#[test]
fn a_region_is_judged_by_what_its_edges_tell_and_not_by_two_busy_nodes() {
    for (outstanding, expected) in [(0, "eu-west"), (3_000, "ap-south")] {
        let mut far = Far::new("e", [0, 300, 1]);
        far.world.route(request(), 0, 0).unwrap();
        far.second(0);
        let busy = LoadFrame { sequence: 1, running: if outstanding == 0 { 10 } else { 0 }, ..frame() };
        far.watched("eu-west").iter().for_each(|node| far.world.receive(&node.to_string(), busy, at(0)));
        let (region, model) = (region("eu-west"), "m".parse().unwrap());
        let loads =
            vec![PoolLoad { region, model, version: VERSION, nodes: 300, outstanding, queued_tokens: 0 }];
        far.world.health.briefed(&Briefing { loads, ..Briefing::default() }, &far.world.table, at(0));
        assert_eq!(far.world.route(request(), 0, 1).unwrap().node.region.as_str(), expected);
    }
}

#[test]
fn nodes_that_died_unwatched_get_no_request_and_are_no_outage() {
    let mut far = Far::new("e", [0, 300, 0]);
    far.second(0);
    far.world.route(request(), 0, 0).unwrap();
    far.probe(0);
    let first = far.watched("eu-west");
    far.kill(|key| first.contains(key) || key.node.as_str().ends_with(['1', '2', '3']));
    for second in 1..20 {
        far.second(second);
        // A decision adds nodes, and their first probes are over before the next one.
        far.world.route(request(), second, 0).unwrap();
        far.probe(second);
        let sent = far.send(2, second);
        assert!(second < 3 || sent.iter().all(|(node, _)| !far.dead.contains(node)), "second {second}");
        assert!(!far.has_outage(second), "second {second}");
    }
    assert!(far.watched("eu-west").len() > 32);
}

#[test]
fn a_dead_region_is_avoided_as_soon_as_its_watched_nodes_are_down() {
    let mut far = Far::new("e", [0, 300, 300]);
    far.world.route(request(), 0, 0).unwrap();
    far.second(0);
    far.kill(|key| key.region.as_str() == "eu-west");
    far.probe(1);
    for second in 1..60 {
        let used = far.world.spread(request(), at(second));
        assert!(used.keys().all(|node| node.starts_with("ap-south")), "second {second}: {used:?}");
        far.second(second);
        assert!(far.watched("eu-west").len() < 80);
    }
    assert!(far.has_outage(60));
    far.kill(|_| false);
    for second in 60..400 {
        far.second(second);
        far.world.route(request(), second, 0).unwrap();
    }
    assert!(!far.has_outage(400) && far.world.node(request(), 400, 0).starts_with("eu-west"));
    assert!(far.watched("eu-west").len() <= 4, "{:?}", far.watched("eu-west"));
}

#[test]
fn the_last_living_node_of_the_only_region_is_found() {
    let mut far = Far::new("e", [0, 100, 0]);
    far.kill(|key| key.node.as_str() != "n77");
    let found = (0..20).find(|second| {
        far.second(*second);
        far.world
            .route(request(), *second, 0)
            .is_ok_and(|choice| !choice.reason.is_unhealthy_choice() && !far.dead.contains(&choice.node))
    });
    assert!(found.is_some_and(|second| second <= 10), "{found:?}");
}

#[test]
fn a_search_among_replicas_that_all_start_leaves_no_trace() {
    let mut far = Far::new("e", [0, 300, 0]);
    for second in 0..12 {
        far.frame.replicas = (second >= 8).into();
        let _ = far.world.route(request(), second, 0);
        far.second(second);
        assert!(second != 7 || far.watched("eu-west").len() > 16);
    }
    assert!(far.watched("eu-west").len() <= 4);
}

#[test]
fn nodes_that_others_have_filled_are_left_for_free_ones() {
    let mut far = Far::new("e", [0, 20, 0]);
    far.world.route(request(), 0, 0).unwrap();
    let full = far.watched("eu-west");
    full.iter().for_each(|node| {
        far.world.receive(&node.to_string(), LoadFrame { running: 8, queued: 9, ..frame() }, at(0));
    });
    assert!(!full.contains(&far.world.route(request(), 0, 1).unwrap().node));
}

#[test]
fn the_first_request_passes_over_nodes_that_are_known_not_to_serve() {
    let mut far = Far::new("e", [0, 40, 0]);
    far.world.health.briefed(
        &Briefing { roster: Some(Roster::default()), ..Briefing::default() },
        &far.world.table,
        at(0),
    );
    far.frame.replicas = 0;
    far.second(0);
    far.world.receive("eu-west/n7", LoadFrame { sequence: 1, ..frame() }, at(0));
    assert_eq!(far.world.node(request(), 0, 0), "eu-west/n7");
}

#[test]
fn a_region_without_edges_is_looked_after_by_one_that_reaches_it() {
    let is_on_duty = |cut_off: &[&str]| {
        let mut far = Far::new("e", [0, 40, 0]);
        let cut_off = [(region("eu-west"), cut_off.iter().map(|it| region(it)).collect())].into();
        let roster = Some(Roster { regions: [region("ap-south")].into(), peers: Vec::new(), cut_off });
        far.world.health.briefed(&Briefing { roster, ..Briefing::default() }, &far.world.table, at(0));
        far.world.health.is_on_duty_for(&region("eu-west"), 0, 1)
    };
    assert_eq!([&[][..], &["us-east"], &["us-east", "ap-south"]].map(is_on_duty), [true, false, true]);
}

#[test]
fn a_region_that_is_full_everywhere_gets_no_more_connections() {
    let mut far = Far::new("e", [0, 40, 0]);
    (far.frame.slots, far.frame.running) = (2, 2);
    for second in 0..10 {
        far.world.spread(request(), at(second));
        far.second(second);
        assert!(far.watched("eu-west").len() <= 8, "second {second}");
    }
}

#[test]
fn only_agents_are_probed_more_than_once_a_second() {
    let intervals = |kind| {
        let (mut far, node) = (Far::new("e", [1, 0, 0]), key("us-east/n0"));
        far.world.change("us-east/n0", |it| it.kind = kind);
        let interval = |far: &Far| far.world.health.probe_interval(&node, at(0)).as_millis();
        let starting = interval(&far);
        far.probe(0);
        let idle = interval(&far);
        drop(far.send(1, 0));
        [starting, idle, interval(&far)]
    };
    assert_eq!([agent().kind, server(8)].map(intervals), [[250, 1_000, 500], [1_000; 3]]);
}

#[test]
fn an_agent_that_does_not_run_what_it_should_is_passed_over() {
    let mut far = Far::new("e", [0, 300, 0]);
    let chosen = far.world.route(request(), 0, 0).unwrap().node;
    far.second(0);
    far.world.health.probe_answered(&chosen, &[], Duration::from_millis(1), at(1));
    assert!(!far.world.spread(request(), at(1)).contains_key(&chosen.to_string()));
}

#[test]
fn two_edges_report_each_idle_node_also_of_a_region_without_edges() {
    for edges in [10, 8, 1] {
        let peers = Vec::from_iter((0..edges).map(|it| format!("e{it}").parse().unwrap()));
        let roster = Some(Roster {
            regions: [region("us-east"), region("ap-south")].into(),
            peers,
            ..Roster::default()
        });
        let mut reports: BTreeMap<NodeKey, usize> = BTreeMap::new();
        for edge in 0..edges {
            let mut far = Far::new(&format!("e{edge}"), [100, 300, 300]);
            far.world.health.briefed(
                &Briefing { roster: roster.clone(), ..Briefing::default() },
                &far.world.table,
                at(0),
            );
            (0..5).for_each(|second| far.second(second));
            assert!(far.watched("eu-west").len() <= 4);
            let remembered = far.world.health.remembered().map(|node| node.key().clone());
            for node in remembered.chain(far.world.health.to_report(at(5))) {
                *reports.entry(node).or_default() += 1;
            }
        }
        let counts = |region: &str| {
            Vec::from_iter(reports.iter().filter(|it| it.0.region.as_str() == region).map(|it| *it.1))
        };
        assert_eq!(counts("us-east"), [edges.min(2); 100]);
        assert!(
            counts("eu-west").len() == 300 && counts("eu-west").iter().all(|count| *count >= edges.min(2))
        );
        assert_eq!(counts("ap-south").iter().sum::<usize>(), 2 * edges, "it has edges of its own");
    }
}
