//! Servers without an agent: operators configure what they serve, and edges observe how they are.

use super::*;
use crate::Observation;

#[test]
fn a_server_gets_only_its_models_and_no_more_than_its_slots() {
    let mut world = world();
    let node = key("eu-west/n1");
    world.change("eu-west/n1", |node| node.kind = server(1));
    let europe = [region("eu-west")];
    let in_europe = RouteRequest { regions: Some(&europe), ..request() };
    assert_eq!(world.route(in_europe, 0, 0), Err(NoRoute::NotReady), "not one of its models");
    world.add_model();
    world.follow();
    assert!(world.route(in_europe, 0, 0).is_ok());
    let held = world.health.begin(&node, COST, at(0));
    assert_eq!(world.route(in_europe, 0, 0), Err(NoRoute::Full));
    world.health.end(&node, held, Outcome::Served, at(0));
    assert!(world.route(in_europe, 0, 0).is_ok());
    let resume = RouteRequest { purpose: Purpose::Resume, ..in_europe };
    assert_eq!(world.route(resume, 0, 0), Err(NoRoute::NotReady), "it cannot continue answers");
    let two = [region("eu-west"), region("ap-south")];
    assert_eq!(world.node(RouteRequest { regions: Some(&two), ..resume }, 0, 0), "ap-south/n1");
    // Agents have their own queue, so they are never full.
    let _busy: Vec<_> = (0..100).map(|_| world.health.begin(&key("us-east/n1"), COST, at(0))).collect();
    let home = [region("us-east")];
    assert!(world.route(RouteRequest { regions: Some(&home), ..request() }, 0, 0).is_ok());
}

/// The only server of the model, with one slot, beside a dead agent that had only another model.
fn world_with_dead_agent(was_seen: bool) -> World {
    let mut world = World::with_table(table(&["us-east/server", "us-east/agent"]));
    world.add_model();
    world.change("us-east/server", |node| node.kind = server(1));
    if was_seen {
        let frames = [(ModelVersion::from_digest([2; 32]), frame())];
        world.health.probe_answered(&key("us-east/agent"), &frames, Duration::ZERO, at(0));
    }
    world.silence("us-east/agent");
    world
}

#[test]
fn a_dead_agent_of_other_models_gets_no_retry_of_a_dead_server() {
    for was_seen in [true, false] {
        let mut world = world_with_dead_agent(was_seen);
        world.silence("us-east/server");
        let tried = [key("us-east/server")];
        for random in 0..8 {
            assert_eq!(world.node(request(), 60, random), "us-east/server", "seen: {was_seen}");
            assert_eq!(world.node(retry(&tried), 60, random), "us-east/server", "seen: {was_seen}");
        }
    }
}

#[test]
fn a_dead_agent_of_other_models_does_not_stand_in_for_a_full_or_drained_server() {
    let mut world = world_with_dead_agent(true);
    let _held = world.health.begin(&key("us-east/server"), COST, at(60));
    assert_eq!(world.route(request(), 60, 0), Err(NoRoute::Full));
    world.change("us-east/server", |node| node.drained = true);
    assert_eq!(world.route(request(), 60, 0), Err(NoRoute::NotReady));
    let own = RouteRequest { version: ModelVersion::from_digest([2; 32]), ..request() };
    assert_eq!(world.node(own, 60, 0), "us-east/agent", "it stays the last resort of its own model");
}

/// us-east has only servers without agents, of two slots each; eu-west has one agent.
fn world_of_servers() -> World {
    let mut world = World::with_table(table(&["us-east/n1", "us-east/n2", "eu-west/n1"]));
    world.add_model();
    for node in ["us-east/n1", "us-east/n2"] {
        world.table.nodes.get_mut(&key(node)).unwrap().kind = server(2);
    }
    world.follow();
    world.health.catch_up(VERSION, at(0));
    world.receive_all(LoadFrame { slots: 2, ..frame() }, at(0));
    world
}

#[test]
fn a_full_region_is_not_lost() {
    let mut world = world_of_servers();
    let home = world.health.index.region(&world.here).unwrap();
    let fill = |world: &mut World| -> Vec<(NodeKey, crate::health::InFlight)> {
        ["us-east/n1", "us-east/n1", "us-east/n2", "us-east/n2"]
            .map(|node| (key(node), world.health.begin(&key(node), COST, at(1))))
            .into()
    };
    let held = fill(&mut world);
    assert_eq!(world.node(request(), 1, 0), "eu-west/n1", "the home region is full");
    assert!(!world.health.index.pools(VERSION)[home].is_lost_or_recovering(at(1)));
    for (node, held) in held {
        world.health.end(&node, held, Outcome::Served, at(1));
    }
    assert_eq!(world.health.index.pools(VERSION)[home].weight(at(1)), crate::slow_start::WHOLE);
    // A full region that stops answering probes is lost like any other.
    let _held = fill(&mut world);
    ["us-east/n1", "us-east/n2"].iter().for_each(|node| world.silence(node));
    assert!(world.health.index.pools(VERSION)[home].is_lost_or_recovering(at(1)));
}

#[test]
fn server_that_asks_for_a_pause_gets_it() {
    let mut world = world_of_servers();
    let pause = crate::Pause { version: VERSION, until: at(4), is_rate_limit: true };
    world.health.pause_requested(&key("us-east/n1"), pause, at(1));
    for now in 1..6 {
        world.receive_all(LoadFrame { sequence: now, slots: 2, ..frame() }, at(now));
        let asked = (0..50).any(|random| world.node(request(), now, random) == "us-east/n1");
        assert_eq!(asked, now >= 4, "after {now} s");
    }
}

#[test]
fn without_metrics_the_load_of_a_server_is_this_edges_own_requests() {
    let mut world = world_of_servers();
    let mut held = world.health.begin(&key("us-east/n1"), COST, at(0));
    for probe in 1..4 {
        world.receive_all(LoadFrame { sequence: probe, slots: 2, ..frame() }, at(probe));
        for random in 0..20 {
            assert_eq!(world.node(request(), probe, random), "us-east/n2");
        }
    }
    let load = |world: &mut World| {
        world.health.catch_up(VERSION, at(4));
        let node = world.health.node(&key("us-east/n1")).unwrap();
        let load = world.health.index.pools(VERSION)[node.region].member(node.position).unwrap().load;
        (load.outstanding, load.queued_tokens, load.slots)
    };
    assert_eq!(load(&mut world), (1, 100, 2));
    world.health.response_begun(&key("us-east/n1"), &mut held, Duration::ZERO, at(4));
    assert_eq!(load(&mut world), (1, 0, 2));
    world.health.end(&key("us-east/n1"), held, Outcome::Served, at(4));
    assert_eq!(load(&mut world), (0, 0, 2));
}

#[test]
fn an_agents_response_is_not_resumed_on_a_server() {
    let mut world = world_of_servers();
    world.change("us-east/n2", |node| node.kind = agent().kind);
    world.receive_all(LoadFrame { sequence: 1, slots: 2, ..frame() }, at(0));
    let resume = RouteRequest { purpose: Purpose::Resume, ..request() };
    for random in 0..50 {
        assert_eq!(world.node(resume, 0, random), "us-east/n2");
    }
}

#[test]
fn a_servers_response_is_resumed_only_where_the_weights_are_the_same() {
    let mut world = world_of_servers();
    world.health.server_listed(&key("us-east/n1"), vec![(VERSION, 1)], at(0));
    world.health.server_listed(&key("us-east/n2"), vec![(VERSION, 2)], at(0));
    let resume =
        |weights| RouteRequest { purpose: Purpose::Resume, family: Family::Servers(weights), ..request() };
    assert_eq!(world.spread(resume(2), at(0))["us-east/n2"], 1000);
    assert_eq!(world.route(resume(3), 0, 0), Err(NoRoute::NotReady));
}

#[test]
fn servers_that_hang_get_single_trials_however_many_they_are() {
    let mut world = world_of_servers();
    let stuck = Observation { has_worked: Some(false), running: Some(1), ..Observation::default() };
    let mut trials = Vec::new();
    for second in 0..20 {
        for node in ["us-east/n1", "us-east/n2"] {
            world.health.server_observed(&key(node), &stuck, at(second));
        }
        for random in (0..20).filter(|_| second >= 5) {
            let node = world.route(request(), second, random).unwrap().node;
            let held = world.health.begin(&node, COST, at(second));
            world.health.end(&node, held, Outcome::Unknown, at(second));
            trials.extend((node.region == world.here).then_some(second));
        }
    }
    assert_eq!(trials, [14, 14]);
}

#[test]
fn prompts_that_no_node_has_counted_reject_no_request() {
    let mut world = World::serving(&["us-east/n1"]);
    let _held = world.health.begin(&key("us-east/n1"), Cost { prefill_tokens: 5_000_000, ..COST }, at(0));
    assert!(world.route(request(), 0, 0).is_ok());
    world.receive_all(LoadFrame { sequence: 1, queued_prefill_tokens: 5_000_000, ..frame() }, at(1));
    assert!(matches!(world.route(request(), 1, 0), Err(NoRoute::Shed { .. })));
}

#[test]
fn a_stream_that_stalls_may_continue_at_a_server_whose_breaker_is_open() {
    let mut world = world_of_servers();
    for node in ["us-east/n1", "us-east/n2"] {
        world.health.server_listed(&key(node), vec![(VERSION, 7)], at(0));
    }
    world.fail("us-east/n2", at(0));
    let tried = [key("us-east/n1")];
    let resume = RouteRequest { purpose: Purpose::Resume, family: Family::Servers(7), ..retry(&tried) };
    assert!(is_elsewhere(&world.table, &mut world.health, &world.here, resume, at(1), 0));
    assert_eq!(world.node(resume, 1, 0), "us-east/n2");
    world.silence("us-east/n2");
    assert!(!is_elsewhere(&world.table, &mut world.health, &world.here, resume, at(1), 0));
    assert_eq!(world.node(resume, 1, 0), "us-east/n1", "it is better than one that is down");
}

#[test]
fn a_resume_passes_over_a_server_that_has_fallen_silent_too() {
    let mut world = world_of_servers();
    world.change("eu-west/n1", |node| node.kind = server(2));
    for node in ["us-east/n1", "us-east/n2", "eu-west/n1"] {
        world.health.server_listed(&key(node), vec![(VERSION, 7)], at(0));
    }
    let tried = [key("us-east/n1")];
    let resume = RouteRequest { purpose: Purpose::Resume, family: Family::Servers(7), ..retry(&tried) };
    let mute = Observation { is_probe_late: true, ..Observation::default() };
    world.health.server_observed(&key("us-east/n2"), &Observation { has_output: true, ..mute }, at(0));
    assert_eq!(world.node(resume, 0, 0), "us-east/n2", "it is only busy");
    world.health.server_observed(&key("us-east/n2"), &mute, at(1));
    assert_eq!(world.node(resume, 1, 0), "eu-west/n1");
    let home = [region("us-east")];
    assert_eq!(world.node(RouteRequest { regions: Some(&home), ..resume }, 1, 0), "us-east/n2");
}

#[test]
fn no_client_proves_successors_whose_tests_take_long() {
    let names = ["us-east/old", "us-east/n1", "us-east/n2", "us-east/n3"];
    let mut world = World::with_table(table(&names));
    world.add_model();
    for node in world.table.nodes.values_mut() {
        node.kind = server(2);
        node.is_planned = true;
    }
    world.follow();
    world.receive(names[0], frame(), at(0));
    world.health.tested(&key(names[0]), crate::Test::Passed, at(0));
    names[1..].iter().for_each(|name| world.health.await_test(&key(name), VERSION, at(0)));
    for second in 0..60 {
        world.receive_all(frame(), at(second));
        assert_eq!(world.node(request(), second, second), names[0], "{second}");
    }
    world.receive(names[0], LoadFrame { running: 8, queued: 8, ..frame() }, at(59));
    assert_eq!(
        Vec::from_iter(world.spread(request(), at(59)).into_keys()),
        [names[0]],
        "while it is crowded"
    );
}

#[test]
fn no_client_proves_a_successor_at_an_edge_that_starts_during_a_change() {
    let [old, successor] = ["us-east/old", "us-east/successor"];
    let planned = |names: &[&str]| {
        let mut table = table(names);
        for node in table.nodes.values_mut() {
            node.kind = server(2);
            node.is_planned = true;
        }
        table.predecessors.insert(key(successor), vec![key(old)]);
        table
    };
    // The table on its disk may be from before the change.
    for on_disk in [&[old, successor][..], &[old]] {
        let mut world = World::with_table(planned(on_disk));
        world.table = planned(&[old, successor]);
        world.add_model();
        world.follow();
        world.receive(successor, frame(), at(0));
        // One request came before the predecessor had responded to a probe.
        let mut held = world.health.begin(&key(successor), COST, at(0));
        held.complete();
        world.health.end(&key(successor), held, Outcome::Served, at(0));
        assert!(!world.health.node(&key(successor)).unwrap().proof.has_worked(), "{on_disk:?}");
        world.receive(old, frame(), at(0));
        assert_eq!(Vec::from_iter(world.spread(request(), at(0)).into_keys()), [old], "{on_disk:?}");
        world.health.tested(&key(successor), crate::Test::Passed, at(0));
        assert_eq!(Vec::from_iter(world.spread(request(), at(0)).into_keys()), [old, successor]);
    }
}
