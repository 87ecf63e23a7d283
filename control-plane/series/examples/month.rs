//! Measures the disk and the plots of a busy cluster: 100 models, each in three of 30 regions, for as long as frames are
//! kept. Run it with `cargo run --release -p rhumb-series --example month`.

#![allow(clippy::unwrap_used, clippy::print_stdout, reason = "it is a benchmark")]

use series::Store;
use std::path::Path;
use std::time::{Duration, Instant};
use telemetry::frame::{Counts, Coverage, Frame};
use telemetry::series::{Query, Split};
use types::UnixMs;

const DAY: u64 = 86_400;
/// Just before the oldest segment of each step is deleted.
const NOW: u64 = 60 * DAY - 10;

fn main() {
    let (directory, mut random) = (tempfile::tempdir().unwrap(), fastrand::Rng::with_seed(1));
    let mut store = Store::open(directory.path()).unwrap();
    // A prime number of them, so that coarse frames differ too.
    let frames = Vec::from_iter((0..101).map(|_| frame(&mut random)));
    // Only their sums are left of older frames, and those are quicker to write.
    let mut sums = vec![Frame::default(); 13];
    for sum in &mut sums {
        (0..60).for_each(|_| sum.add(random.choice(&frames).unwrap()));
    }
    for second in (0..58 * DAY).step_by(600) {
        store.add(UnixMs(second * 1_000), random.choice(&sums).unwrap()).unwrap();
    }
    for second in (58 * DAY..NOW).step_by(10) {
        store.add(UnixMs(second * 1_000), random.choice(&frames).unwrap()).unwrap();
    }
    println!("{:.0} MB on disk", bytes(directory.path()) as f64 / 1e6);
    println!("median ms of 5   all  one model  by region  by model");
    for (name, seconds) in [
        ("15 min", 900),
        ("1 h", 3_600),
        ("6 h", 21_600),
        ("1 day", DAY),
        ("7 days", 7 * DAY),
        ("30 days", 30 * DAY),
    ] {
        let (from, until) = (UnixMs((NOW - seconds) * 1_000), UnixMs(NOW * 1_000));
        let all = Query { from, until, points: 240, model: None, region: None, by: None };
        let one = Query { model: model(7).parse().ok(), ..all.clone() };
        let [regions, models] = [Split::Region, Split::Model].map(|by| Query { by: Some(by), ..all.clone() });
        let times = [all, one, regions, models].map(|query| {
            let mut times = [(); 5].map(|()| {
                let began = Instant::now();
                assert!(!store.reader(query.clone(), Vec::new(), until).unwrap().read().unwrap().has_gap());
                began.elapsed().as_millis()
            });
            times.sort_unstable();
            format!("{:10}", times[2])
        });
        println!("{name:10}{}", times.concat());
    }
}

/// Each row has 1 to 100 requests a second. First tokens take 50 ms to 5 s, and further ones 8 to 60 ms.
fn frame(random: &mut fastrand::Rng) -> Frame {
    let mut frame =
        Frame { coverage: Coverage { ms: 10_000, edge_ms: 10_000_000, samples: 10 }, ..Frame::default() };
    for row in 0..300 {
        let requests = random.u64(10..1_000);
        let mut counts = Counts {
            requests,
            failed: random.u64(..2),
            rejected: random.u64(..5),
            limited: random.u64(..20),
            prompt_tokens: requests * random.u64(500..5_000) + random.u64(..500),
            output_tokens: requests * random.u64(100..500) + random.u64(..100),
            cost_nanos: requests * random.u64(100_000..9_000_000),
            queued: random.u64(..100),
            replicas: 10 * random.u64(1..40),
            ..Counts::default()
        };
        for _ in 0..requests {
            counts.first_token.observe(Duration::from_secs_f64(0.05 * 100_f64.powf(random.f64())));
            counts.per_token.observe(Duration::from_secs_f64(0.008 * 7.5_f64.powf(random.f64())));
        }
        let region = format!("cloud-region-{}", (row / 3 + row % 3 * 10) % 30);
        frame.add_row((model(row / 3).parse().ok(), region.parse().unwrap()), &counts);
    }
    frame
}

fn model(number: usize) -> String {
    format!("maker-{}/model-{number}-instruct", number % 9)
}

fn bytes(path: &Path) -> u64 {
    match path.read_dir() {
        Ok(entries) => entries.map(|entry| bytes(&entry.unwrap().path())).sum(),
        Err(_) => path.metadata().unwrap().len(),
    }
}
