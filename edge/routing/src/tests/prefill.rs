//! Prefill servers, adapters, and nodes that forget.

use super::*;
use crate::prefill::{Decode, choose, route_in_pairs};
use crate::prefix::Cut;
use types::intent::Role;

/// Names begin with the role, and end with the zone. All have the same weights.
fn world(names: &[&str]) -> World {
    let mut world = World::with_table(table(names));
    world.add_model();
    for (key, node) in &mut world.table.nodes {
        let NodeKind::OpenAi(server) = server(8) else { unreachable!() };
        let role = key.node.as_str().starts_with('p').then_some(Role::Prefill);
        world.table.prefill_servers.extend(role.map(|_| key.clone()));
        node.kind = NodeKind::OpenAi(OpenAiServer { role, ..server });
        node.zone = key.node.as_str().rsplit('-').next().unwrap().parse().unwrap();
    }
    world.follow();
    names.iter().for_each(|name| list(&mut world, name, 7));
    world
}

fn list(world: &mut World, name: &str, weights: u64) {
    let version = if name.contains("/p") { VERSION.for_prefill() } else { VERSION };
    let frame = LoadFrame { prefill_tokens_per_s: 0, ..frame() };
    world.health.probe_answered(&key(name), &[(version, frame)], Duration::from_millis(1), at(0));
    world.health.server_listed(&key(name), vec![(version, weights)], at(0));
}

fn partners(world: &mut World, is_dependent: bool, seconds: u64) -> Vec<String> {
    let decode = Decode { node: &key("us-east/d-a"), is_dependent, alone_us: u64::MAX };
    let chosen = (0..50).filter_map(|random| {
        choose(&world.table, &mut world.health, decode, request(), at(seconds), random).ok()
    });
    BTreeSet::from_iter(chosen.map(|(key, _)| key.node.to_string())).into_iter().collect()
}

/// Lets a server compute 8,000 tokens in this time.
fn measure(world: &mut World, name: &str, seconds: u64) {
    world.health.prompt_computed(&key(name), 8_000, at(0)..at(seconds));
}

#[test]
fn a_slow_prefill_server_gets_a_prompt_only_to_spare_a_stream_its_pause() {
    let mut world = world(&["us-east/d-a", "us-east/p-a"]);
    measure(&mut world, "us-east/d-a", 2);
    measure(&mut world, "us-east/p-a", 8);
    let request = crate::RouteRequest { prompt_tokens: 8_000, ..request() };
    let Choice { node, cost, predicted, .. } = world.route(request, 0, 0).unwrap();
    let decode = Decode { node: &node, is_dependent: false, alone_us: predicted.prefill_us };
    let mut held = world.health.begin(&node, cost, at(0));
    assert!(choose(&world.table, &mut world.health, decode, request, at(0), 0).is_err());
    world.health.response_begun(&node, &mut held, Duration::ZERO, at(0));
    assert!(choose(&world.table, &mut world.health, decode, request, at(0), 0).is_ok());
}

#[test]
fn a_decode_server_without_a_rate_is_taken_to_be_like_its_peers() {
    let mut world = world(&["us-east/d1-a", "us-east/d2-a", "us-east/p-a"]);
    measure(&mut world, "us-east/d1-a", 2);
    measure(&mut world, "us-east/p-a", 8);
    let request = crate::RouteRequest { prompt_tokens: 8_000, ..request() };
    // Routing, which always comes first, builds the pool of the decode servers.
    world.route(request, 0, 0).unwrap();
    let decode = Decode { node: &key("us-east/d2-a"), is_dependent: false, alone_us: 2_000_000 };
    assert!(choose(&world.table, &mut world.health, decode, request, at(0), 0).is_err());
}

#[test]
fn a_slow_prefill_server_does_not_hide_a_fast_one() {
    let mut world = world(&["us-east/d-a", "us-east/p1-a", "us-east/p2-a"]);
    measure(&mut world, "us-east/p1-a", 8);
    measure(&mut world, "us-east/p2-a", 1);
    let request = crate::RouteRequest { prompt_tokens: 8_000, ..request() };
    let decode = Decode { node: &key("us-east/d-a"), is_dependent: true, alone_us: 0 };
    for random in 0..20 {
        let chosen = choose(&world.table, &mut world.health, decode, request, at(8), random);
        assert_eq!(chosen.unwrap().0, key("us-east/p2-a"));
    }
}

#[test]
fn a_burst_is_shared_between_a_prefill_server_and_those_that_can_do_without() {
    for (is_dependent, slowness) in
        [(false, Some(1)), (false, Some(2)), (false, Some(4)), (false, None), (true, Some(4))]
    {
        let names = ["us-east/d1-a", "us-east/d2-a", "us-east/d3-a", "us-east/d4-a", "us-east/p-a"];
        let mut world = world(&names);
        names[..4].iter().for_each(|name| measure(&mut world, name, 1));
        if let Some(seconds) = slowness {
            measure(&mut world, names[4], seconds);
        }
        let request = crate::RouteRequest { prompt_tokens: 8_000, ..request() };
        let mut paired = Vec::new();
        // Without a prefill server, the burst would end with the busiest of the others.
        let mut longest_queue = 0;
        for random in 0..16 {
            let choice = world.route(request, 0, random).unwrap();
            let _held = world.health.begin(&choice.node, choice.cost, at(0));
            longest_queue = longest_queue.max(world.health.node(&choice.node).unwrap().in_flight as usize);
            let alone_us = choice.predicted.queue_us + choice.predicted.prefill_us;
            let decode = Decode { node: &choice.node, is_dependent, alone_us };
            let chosen = choose(&world.table, &mut world.health, decode, request, at(0), random);
            paired.extend(chosen.map(|(key, cost)| world.health.begin(&key, cost, at(0))));
        }
        let expected = match slowness {
            // Those that depend on it fill all its slots.
            _ if is_dependent => 8,
            Some(times) => longest_queue / times as usize,
            None => 1,
        };
        assert_eq!(paired.len(), expected, "{slowness:?}");
    }
}

#[test]
fn a_prefill_server_has_the_zone_and_the_weights_of_its_decode_server() {
    let mut world = world(&["us-east/d-a", "us-east/p1-a", "us-east/p2-a", "us-east/p3-b", "eu-west/p4-a"]);
    assert!((0..50).all(|random| world.node(request(), 0, random) == "us-east/d-a"));
    assert_eq!(partners(&mut world, false, 0), ["p1-a", "p2-a"]);
    list(&mut world, "us-east/p2-a", 8);
    assert_eq!(partners(&mut world, true, 0), ["p1-a"]);
    (0..5).for_each(|_| world.health.settled(&key("us-east/p1-a"), Outcome::Failed, at(0)));
    assert_eq!((partners(&mut world, false, 0).len(), partners(&mut world, true, 0).len()), (0, 1));
    assert_eq!(partners(&mut world, false, 100), ["p1-a"], "it gets a trial");
    world.change("us-east/d-a", |node| node.drained = true);
    assert!(world.route(request(), 0, 0).is_err(), "only prefill servers are left");
}

#[test]
fn a_server_that_depends_on_a_prefill_server_gets_no_request_without_one() {
    let mut world = world(&["us-east/d-a", "us-east/d2-a", "us-east/d-b", "us-east/p-b"]);
    let routed = |world: &mut World, random| {
        let choice = route_in_pairs(
            &world.table,
            &mut world.health,
            &world.here,
            request(),
            |_| true,
            (at(0), random),
        );
        choice.map(|choice| choice.node.to_string())
    };
    assert!((0..50).all(|random| routed(&mut world, random).unwrap() == "us-east/d-b"));
    (0..3).for_each(|_| world.health.probe_missed(&key("us-east/p-b"), at(0)));
    assert_eq!(routed(&mut world, 0), Err(NoRoute::NotReady));
}

fn conversation(key: u64, adapter: Option<u64>) -> Prefix {
    let cuts = vec![Cut { key: mix(key, 1), permille: 900, ends_turn: true }];
    Prefix { opening: mix(key, 2), has_history: true, cuts, adapter, session: None }
}

#[test]
fn an_adapter_stays_on_one_node_and_spreads_under_load() {
    let names = Vec::from_iter((0..8).map(|number| format!("us-east/d{number}-a")));
    let mut world = world(&Vec::from_iter(names.iter().map(String::as_str)));
    let mut used = |adapter, is_lasting: bool| {
        let nodes = (0..30).map(|number| {
            let prefix = conversation(number, Some(mix(adapter, 0)));
            let choice =
                world.route(RouteRequest { prefix: &prefix, ..request() }, 0, mix(number, adapter)).unwrap();
            let _held = is_lasting.then(|| world.health.begin(&choice.node, choice.cost, at(0)));
            choice.node
        });
        BTreeSet::from_iter(nodes)
    };
    let homes = Vec::from_iter((1..=20).map(|adapter| used(adapter, false)));
    assert!(homes.iter().all(|nodes| nodes.len() == 1) && BTreeSet::from_iter(&homes).len() > 4, "{homes:?}");
    assert!(used(21, true).len() > 2);
}

#[test]
fn no_hit_is_expected_of_a_node_that_has_been_seen_to_forget() {
    let mut world = world(&["us-east/d-a"]);
    let mut expected = |number: u64, pause: u64, cached| {
        let (prefix, first) = (conversation(number, None), number * 1_000);
        let turn = RouteRequest { prefix: &prefix, prompt_tokens: 1_000, ..request() };
        world.route(turn, first, 0).unwrap();
        let Choice { node, cost, .. } = world.route(turn, first + pause, 0).unwrap();
        let mut held = world.health.begin(&node, cost, at(first + pause));
        held.counted(2_000, cached);
        world.health.end(&node, held, Outcome::Served, at(first + pause)).unwrap().expected
    };
    assert_eq!(expected(1, 5, 1_792), 1_800);
    assert_eq!([2, 3, 4, 5, 6].map(|number| expected(number, 100, 0)), [1_800, 1_800, 1_800, 1_800, 0]);
    assert_eq!([expected(7, 500, 0), expected(8, 5, 1_792)], [0, 1_800]);
}
