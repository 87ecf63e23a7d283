//! A region dies while it serves a hundred streams: clients whose edge lives notice at most a pause.
//!
//! The same hundred requests first run undisturbed. Each has its own seed, so the answers can be compared byte for
//! byte; `docs/performance.md` has the figures that are printed here.

use crate::world::{CHAT, Events, World, eventually, kill, send};
use serde_json::Value;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};
use std::time::{Duration, Instant};

const COMPLETIONS: &str = "/v1/completions";
const STREAMS: usize = 100;
const THREE: &[&str] = &["--regions", "us-east,eu-west,ap-south", "--step-time", "100ms"];
/// An answer takes four seconds.
const TOKENS: usize = 40;

/// Three regions, each with room for all streams, so that the others can take over.
fn world() -> World {
    let world = World::start(THREE);
    let slots = ["deployment", "apply", "--model", world.model(), "--slots", "64", "--yes"];
    world.done(&slots);
    let replaced = |region| {
        let mut agent = world.edge(region);
        agent.set_port(9102);
        let page = send(agent, "GET /replicas HTTP/1.1\r\nhost: a\r\n", "").json();
        let replicas = page["replicas"].as_array().unwrap();
        replicas.len() == 2
            && replicas.iter().all(|replica| replica["slots"] == 64 && replica["state"] == "serving")
    };
    eventually("all replicas have the new number of slots", Duration::from_secs(60), || (0..3).all(replaced));
    world.until_healthy(Duration::from_secs(30));
    world
}

/// An answer as its client saw it.
struct Seen {
    events: Events,
    /// The longest pause between two events.
    gap: Duration,
}

/// All kinds of requests that can be resumed, in turn.
fn request(world: &World, number: usize) -> (&'static str, String) {
    let usage = r#","stream_options":{"include_usage":true}"#;
    let common = format!(r#","stream":true,"max_tokens":{TOKENS},"ignore_eos":true,"seed":{number}{usage}"#);
    let question = format!("Which way does traffic number {number} go?");
    match number % 4 {
        0 => (CHAT, world.chat(&question, &format!(r#"{common},"temperature":0"#))),
        1 => (CHAT, world.chat(&question, &format!(r#"{common},"temperature":1.3,"logprobs":true"#))),
        2 => (CHAT, world.chat(&question, &format!(r#"{common},"temperature":0.8,"frequency_penalty":0.7"#))),
        _ => {
            let (model, prompt) = (world.model(), Value::from(question));
            (COMPLETIONS, format!(r#"{{"model":"{model}","prompt":{prompt}{common},"temperature":0.9}}"#))
        }
    }
}

/// Starts all streams at once, at the first region's edge. `begun` counts those that have received some events.
fn run_all(world: &World, begun: &AtomicUsize, meanwhile: impl FnOnce()) -> Vec<Seen> {
    std::thread::scope(|scope| {
        let streams: Vec<_> = (0..STREAMS)
            .map(|number| {
                scope.spawn(move || {
                    let (path, body) = request(world, number);
                    let mut last: Option<Instant> = None;
                    let mut gap = Duration::ZERO;
                    let events = world.stream_with(0, path, &body, |events| {
                        gap = gap.max(last.map_or(Duration::ZERO, |last| last.elapsed()));
                        last = Some(Instant::now());
                        if events.data.len() == 5 {
                            begun.fetch_add(1, SeqCst);
                        }
                        true
                    });
                    Seen { events, gap }
                })
            })
            .collect();
        meanwhile();
        streams.into_iter().map(|stream| stream.join().unwrap()).collect()
    })
}

/// Everything that must be equal: all but the ids and the time of the request.
fn comparable(events: &Events) -> Vec<String> {
    let strip = |data: &String| match serde_json::from_str::<Value>(data) {
        Ok(mut chunk) => {
            for minted in ["id", "created"] {
                chunk.as_object_mut().unwrap().remove(minted);
            }
            chunk.to_string()
        }
        Err(_) => data.clone(),
    };
    events.data.iter().map(strip).collect()
}

/// The number of tokens in the text of an answer, if its chunks list them.
fn tokens_named(events: &Events) -> Option<u64> {
    let named = |chunk: Value| Some(chunk["choices"][0]["logprobs"]["content"].as_array()?.len() as u64);
    events.chunks().map(named).fold(None, |sum, named| Some(sum.unwrap_or(0) + named?).or(sum))
}

fn usage(events: &Events) -> Option<u64> {
    events.chunks().filter_map(|chunk| chunk["usage"]["completion_tokens"].as_u64()).last()
}

#[test]
fn a_lost_region_breaks_no_streams_of_other_edges() {
    let world = world();
    let begun = AtomicUsize::new(0);
    let undisturbed = run_all(&world, &begun, || {});
    let victims: Vec<i32> = ["engine", "region-agent", "control-plane"]
        .iter()
        .flat_map(|role| world.pids(role, world.region(0)))
        .collect();

    let ended = AtomicBool::new(false);
    let begun = AtomicUsize::new(0);
    let (seen, newcomers) = std::thread::scope(|scope| {
        let newcomers = scope.spawn(|| new_requests(&world, &begun, &ended));
        let seen = run_all(&world, &begun, || {
            eventually("most streams have begun", Duration::from_secs(60), || {
                begun.load(SeqCst) >= STREAMS / 2
            });
            victims.iter().copied().for_each(kill);
        });
        ended.store(true, SeqCst);
        (seen, newcomers.join().unwrap())
    });

    let mut gaps: Vec<Duration> = Vec::new();
    for (number, (seen, reference)) in seen.iter().zip(&undisturbed).enumerate() {
        assert!(seen.events.is_complete(), "stream {number} broke: {:?}", seen.events.data.last());
        assert_eq!(comparable(&seen.events), comparable(&reference.events), "stream {number} differs");
        assert_eq!(usage(&seen.events), Some(TOKENS as u64), "stream {number} counts wrongly");
        if let Some(named) = tokens_named(&seen.events) {
            assert_eq!(usage(&seen.events), Some(named), "stream {number} names other tokens than it counts");
        }
        gaps.push(seen.gap);
    }
    let resumed = world.edge_metric(0, "rhumb_edge_resumes_total", "exact");
    assert!(resumed > 0.0, "the kill came too late to matter");
    gaps.sort_unstable();
    let slowest = newcomers.iter().max().copied().unwrap_or_default();
    eprintln!(
        "region lost under {STREAMS} streams: {STREAMS} complete and identical, {resumed} resumes, longest pause \
         median {:?}, worst {:?}; {} new requests, none failed, first token after at most {slowest:?}",
        gaps[STREAMS / 2],
        gaps[STREAMS - 1],
        newcomers.len(),
    );
}

/// Short requests, one after the other, from the moment most streams run. Each must succeed. Returns how long each
/// waited for its first token.
fn new_requests(world: &World, begun: &AtomicUsize, ended: &AtomicBool) -> Vec<Duration> {
    eventually("most streams have begun", Duration::from_secs(60), || begun.load(SeqCst) >= STREAMS / 2);
    let mut waits = Vec::new();
    while !ended.load(SeqCst) {
        let body = world.chat("Hello", r#","stream":true,"max_tokens":2,"ignore_eos":true"#);
        let asked = Instant::now();
        let mut wait = None;
        let events = world.stream_with(0, CHAT, &body, |_| {
            wait.get_or_insert(asked.elapsed());
            true
        });
        assert!(events.status == 200 && events.is_complete(), "a new request failed: {events:?}");
        waits.push(wait.unwrap());
    }
    waits
}

/// Without the edge, its streams cannot continue. New requests go to another edge.
#[test]
fn a_lost_edge_only_breaks_its_own_streams() {
    let world = world();
    let victims: Vec<i32> = ["edge", "engine", "region-agent", "control-plane"]
        .iter()
        .flat_map(|role| world.pids(role, world.region(0)))
        .collect();
    let begun = AtomicUsize::new(0);
    let (streams, recovered) = std::thread::scope(|scope| {
        let streams: Vec<_> = (0..STREAMS)
            .map(|number| {
                let (world, begun) = (&world, &begun);
                scope.spawn(move || {
                    let (path, body) = request(world, number);
                    world.stream_at(world.front(), path, &body, |events| {
                        if events.data.len() == 5 {
                            begun.fetch_add(1, SeqCst);
                        }
                        true
                    })
                })
            })
            .collect();
        eventually("most streams have begun", Duration::from_secs(60), || begun.load(SeqCst) >= STREAMS / 2);
        victims.iter().copied().for_each(kill);
        let killed = Instant::now();
        let body = world.chat("Hello", r#","stream":true,"max_tokens":2,"ignore_eos":true"#);
        let served =
            || world.stream_at(world.front(), CHAT, &body, |_| true).is_some_and(|it| it.is_complete());
        eventually("the one address leads elsewhere", Duration::from_secs(10), served);
        let recovered = killed.elapsed();
        for _ in 0..20 {
            assert!(served(), "a new request failed after the first had been served");
        }
        let streams: Vec<_> = streams.into_iter().map(|stream| stream.join().unwrap()).collect();
        (streams, recovered)
    });
    let complete = |stream: &&Option<Events>| stream.as_ref().is_some_and(Events::is_complete);
    let whole = streams.iter().filter(complete).count();
    eprintln!(
        "region lost with its edge: {whole} of {STREAMS} complete, {} cut off without [DONE]; a new request \
         served after {recovered:?}",
        STREAMS - whole,
    );
    assert!(recovered <= Duration::from_secs(4), "the first new request took {recovered:?}");
}
