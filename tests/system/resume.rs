//! A resumed stream has the bytes that it would have had without the failure. Drills compare only text and usage.

use crate::world::{CHAT, Events, World, kill};
use serde_json::Value;

const STREAMS: usize = 24;

#[test]
fn resumed_streams_have_the_same_events() {
    let world = World::start(&["--step-time", "20ms"]);
    let wanted = streams_while(&world, || {});
    // On a busy machine, the streams could end while the process is being looked for.
    let agent = world.pids("region-agent", world.region(0))[0];
    let found = streams_while(&world, || kill(agent));
    for (wanted, found) in wanted.iter().zip(&found) {
        assert!(found.status == 200 && found.is_complete(), "{found:?}");
        assert_eq!(content(found), content(wanted));
    }
    let resumed = world.edge_metric(0, "rhumb_edge_resumes_total", "exact");
    assert!(resumed > 0.0, "too late to matter");
    assert_eq!(world.edge_metric(0, "rhumb_edge_streams_broken_total", ""), 0.0);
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
    let request = |number: usize| {
        let usage = if number.is_multiple_of(3) { "" } else { r#","stream_options":{"include_usage":true}"# };
        let more = format!(
            r#","stream":true,"seed":{number},"max_tokens":{},"ignore_eos":true{usage}"#,
            60 + number
        );
        let chat = |sampling| (CHAT, world.chat("Tell me about Rhumb.", &format!("{more},{sampling}")));
        match number % 4 {
            0 => chat(r#""temperature":0"#),
            1 => chat(r#""temperature":1.3,"logprobs":true"#),
            2 => chat(r#""temperature":0.8,"frequency_penalty":0.7"#),
            _ => ("/v1/completions", format!(r#"{{"model":"{}","prompt":"Rhumb is"{more}}}"#, world.model())),
        }
    };
    world.streams_while((0..STREAMS).map(request), STREAMS / 4, 5, happens)
}
