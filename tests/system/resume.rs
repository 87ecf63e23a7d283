//! Streams whose engine, node or region dies: all of them are completed, with the same content as without the failure.

use crate::world::{Events, World};
use serde_json::Value;
use std::time::Instant;

const STREAMS: usize = 24;

#[test]
fn an_engine_dies() {
    no_stream_is_lost_when(|world, region| crate::world::kill(world.pids("engine", region)[0]));
}

#[test]
fn all_engines_of_a_region_die() {
    no_stream_is_lost_when(|world, region| {
        world.pids("engine", region).into_iter().for_each(crate::world::kill);
    });
}

#[test]
fn a_region_dies_except_its_edge() {
    no_stream_is_lost_when(|world, region| {
        world.kill("region-agent", region);
        world.kill("control-plane", region);
    });
}

/// A new sandbox for each failure, because nodes that failed get fewer requests for a while.
fn no_stream_is_lost_when(something_dies: impl FnOnce(&World, &str)) {
    let world = World::start(&["--step-time", "20ms"]);
    let wanted = streams_while(&world, || {});
    let began = Instant::now();
    let found = streams_while(&world, || something_dies(&world, world.region(0)));
    let took = began.elapsed();
    for (wanted, found) in wanted.iter().zip(&found) {
        assert!(found.is_complete(), "{found:?}");
        assert_eq!(content(found), content(wanted));
    }
    let resumed = world.edge_metric(0, "rhumb_edge_resumes_total", "exact");
    assert!(resumed > 0.0, "too late to matter");
    assert_eq!(world.edge_metric(0, "rhumb_edge_streams_broken_total", ""), 0.0);
    eprintln!("{resumed} of {STREAMS} streams resumed, all done in {took:?}");
}

/// The content of a stream, without the ids of the request.
fn content(stream: &Events) -> Vec<Value> {
    let nameless = |mut chunk: Value| {
        let fields = chunk.as_object_mut().unwrap();
        fields.remove("id").unwrap();
        fields.remove("created").unwrap();
        chunk
    };
    stream.chunks().map(nameless).collect()
}

/// Sends streams of different lengths, kinds and seeds through the first region's edge; something happens after some of
/// them have started.
fn streams_while(world: &World, happens: impl FnOnce()) -> Vec<Events> {
    let body = |number: usize| {
        let usage = if number.is_multiple_of(2) { r#","stream_options":{"include_usage":true}"# } else { "" };
        let more = format!(
            r#","stream":true,"seed":{number},"temperature":0.9,"max_tokens":{},"ignore_eos":true{usage}"#,
            60 + number
        );
        world.chat("Tell me about Rhumb.", &more)
    };
    world.streams_while((0..STREAMS).map(body), STREAMS / 4, 5, happens)
}
