//! What clients get when processes die.

use crate::world::{CHAT, Events, LONG, World, eventually};
use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::Duration;

fn long(tokens: usize) -> String {
    format!(r#","stream":true,"temperature":0,"max_tokens":{tokens},"ignore_eos":true"#)
}

/// All requests at once, on an edge that has almost no connections to its node yet.
#[test]
fn a_burst_is_answered_by_its_own_region() {
    let world = World::start(&["--step-time", "0ms", "--regions", "us-east"]);
    let body = world.chat("Hello", r#","stream":true,"max_tokens":4,"ignore_eos":true"#);
    let before = world.edge_metric(0, "rhumb_edge_attempts_total", "failed");
    std::thread::scope(|scope| {
        let streams: Vec<_> = (0..250).map(|_| scope.spawn(|| world.stream(0, CHAT, &body))).collect();
        for stream in streams {
            let stream = stream.join().unwrap();
            assert!(stream.is_complete(), "{stream:?}");
        }
    });
    assert_eq!(world.edge_metric(0, "rhumb_edge_attempts_total", "failed"), before);
}

#[test]
fn each_role_can_die() {
    let world = World::start(&["--step-time", "10ms"]);
    a_client_that_leaves_stops_its_engine(&world);
    an_agent_dies_and_comes_back(&world);
    an_edge_dies_and_comes_back(&world);
    a_stopping_edge_finishes_its_streams(&world);
}

fn a_client_that_leaves_stops_its_engine(world: &World) {
    let long = r#","stream":true,"max_tokens":900,"ignore_eos":true"#;
    world.stream_with(0, CHAT, &world.chat("Hello", long), |events| events.data.len() < 3);
    // 900 steps of 10 ms would run for 9 s.
    eventually("the engine is idle again", Duration::from_secs(3), || running(world) == 0);
}

fn running(world: &World) -> u64 {
    let status = world.json(&["status", "--json"]);
    let regions = status["regions"].as_array().unwrap().iter();
    regions.map(|region| region["running"].as_u64().unwrap() + region["queued"].as_u64().unwrap()).sum()
}

fn an_agent_dies_and_comes_back(world: &World) {
    let region = world.region(0);
    let engines = world.pids("engine", region);
    let agents = world.pids("region-agent", region);
    let streams = run_streams_and(world, 12, || agents.into_iter().for_each(crate::world::kill));
    for stream in &streams {
        assert!(stream.is_complete(), "{stream:?}");
    }
    eventually("its engines ended with it", LONG, || engines.iter().all(|pid| !crate::world::is_alive(*pid)));
    // Its region's edge uses the other region.
    for _ in 0..8 {
        assert_eq!(world.hello(0).status, 200);
    }
    assert!(!world.run(&["status"]).status.success(), "a dead role is a degraded world");
    world.revive("region-agent", region);
    eventually("the region is whole again", LONG, || world.run(&["status"]).status.success());
}

fn an_edge_dies_and_comes_back(world: &World) {
    let region = world.region(1);
    world.kill("edge", region);
    assert_eq!(world.hello(0).status, 200);
    world.revive("edge", region);
    eventually("the edge answers again", LONG, || world.run(&["status"]).status.success());
    assert_eq!(world.hello(1).status, 200);
}

fn a_stopping_edge_finishes_its_streams(world: &World) {
    // An edge that waited for this deadline would outlast the test.
    let path = world.data().join(format!("regions/{}/edge/edge.toml", world.region(1)));
    let mut config: toml::Table = std::fs::read_to_string(&path).unwrap().parse().unwrap();
    config["drain_seconds"] = 3600.into();
    std::fs::write(path, config.to_string()).unwrap();
    world.kill("edge", world.region(1));
    world.revive("edge", world.region(1));
    let [edge] = world.pids("edge", world.region(1))[..] else { panic!("one edge per region") };
    let body = world.chat("Tell me about Rhumb.", &long(60));
    // The stream may end at any time, but this request lasts until its body is sent.
    let mut upload = TcpStream::connect(world.edge(1)).unwrap();
    let head = world.head(&format!("POST {CHAT}"));
    write!(upload, "{head}content-length: {}\r\nexpect: 100-continue\r\n\r\n", body.len()).unwrap();
    upload.read_exact(&mut [0; "HTTP/1.1 100".len()]).unwrap();
    let mut is_stopping = false;
    let stream = world.stream_with(1, CHAT, &body, |events| {
        if events.data.len() == 3 && !std::mem::replace(&mut is_stopping, true) {
            crate::world::terminate(edge);
            eventually("no new connection is taken", LONG, || TcpStream::connect(world.edge(1)).is_err());
            upload.write_all(body.as_bytes()).unwrap();
        }
        true
    });
    assert!(stream.is_complete(), "{stream:?}");
    let response = std::io::read_to_string(upload).unwrap_or_default();
    assert!(response.contains("data: [DONE]"), "the port closes before requests end: {response}");
    eventually("the edge ends when its last stream has", LONG, || {
        world.pids("edge", world.region(1)).is_empty()
    });
}

/// Runs streams through the first region's edge, and breaks something after half of the possible ones have started.
fn run_streams_and(world: &World, count: usize, break_something: impl FnOnce()) -> Vec<Events> {
    // With different lengths, so that some are always running.
    let request = |number| (CHAT, world.chat("Tell me about Rhumb.", &long(40 + 7 * number % 41)));
    world.streams_while((0..count).map(request), count.min(16) / 2, 3, break_something)
}
