//! Measures the usage log: `cargo run --release -p rhumb-usage --example usage_log -- DIR`. DIR selects the disk.
//!
//! On a shared machine with 2 cores and a virtual disk that syncs in 0.1 ms, begin and close take 0.15 µs (p50) and 2.5
//! µs (p99), and progress takes 20 ns. A record takes 316 bytes on disk, and 190 more if its response begins between
//! two syncs.

#![allow(clippy::unwrap_used, clippy::print_stdout, reason = "a tool for people at a terminal")]

use std::path::Path;
use std::time::{Duration, Instant};
use types::{KeyId, ModelVersion, Priority, RequestId, UnixMs};
use usage::{Closed, Opened, Options, Outcome, Served, UsageLog};

const RECORDS: usize = 20_000;
const TIME: Duration = Duration::from_secs(3);

fn main() {
    let directory = std::env::args().nth(1).expect("a folder for the log");
    memory(Path::new(&directory));
    println!("\n| threads | requests/s | syncs/s |\n|---|---|---|");
    for threads in [1, 2, 4] {
        at_once(Path::new(&directory), threads);
    }
}

/// Time spent on request threads while the writer is working, measured in groups.
fn memory(directory: &Path) {
    let log = open(directory);
    let sample = opened();
    let closes: Vec<Closed> = (0..RECORDS).map(|_| closed()).collect();
    let mut nanos = Vec::with_capacity(RECORDS);
    let mut progress = Vec::with_capacity(RECORDS);
    for closed in closes {
        let opened = sample.clone();
        let start = Instant::now();
        let ticket = log.begin(opened).unwrap();
        let between = Instant::now();
        ticket.progress(7);
        let after = Instant::now();
        ticket.close(closed);
        nanos.push((start.elapsed() - (after - between)).as_nanos());
        progress.push((after - between).as_nanos());
    }
    let ids = RECORDS as u64;
    let log_id = log.status().log;
    drop(log);
    let bytes: u64 = std::fs::read_dir(directory)
        .unwrap()
        .map(|entry| entry.unwrap())
        .filter(|entry| entry.file_name().to_string_lossy().ends_with(&format!("{log_id}.usage")))
        .map(|entry| entry.metadata().unwrap().len())
        .sum();
    println!("begin + close, no contention: p50 {} ns, p99 {} ns", at(&mut nanos, 50), at(&mut nanos, 99));
    println!("progress, with the clock's own reading: p50 {} ns", at(&mut progress, 50));
    println!("on disk: {} bytes per record", bytes / ids);
}

/// Several threads write records as fast as possible.
fn at_once(directory: &Path, threads: usize) {
    let log = open(directory);
    let before = log.status();
    let end = Instant::now() + TIME;
    let requests = || {
        let mut done = 0_u64;
        while Instant::now() < end {
            match log.begin(opened()) {
                Ok(ticket) => {
                    ticket.served(closed().served);
                    ticket.close(closed());
                    done += 1;
                }
                // The writer is behind.
                Err(_) => std::thread::yield_now(),
            }
        }
        done
    };
    let done: u64 = std::thread::scope(|scope| {
        let running: Vec<_> = (0..threads).map(|_| scope.spawn(requests)).collect();
        running.into_iter().map(|thread| thread.join().unwrap()).sum()
    });
    let seconds = TIME.as_secs_f64();
    let syncs = (log.status().syncs - before.syncs) as f64 / seconds;
    println!("| {threads} | {:.0} | {syncs:.0} |", done as f64 / seconds);
    log.shipped(u64::MAX);
}

fn open(directory: &Path) -> UsageLog {
    UsageLog::open(directory, "us-east/edge-1".parse().unwrap(), Options::default()).unwrap().0
}

fn opened() -> Opened {
    Opened {
        subject: None,
        saved_tokens: None,
        id: RequestId::from_random([7; 16]),
        tenant: "acme".parse().unwrap(),
        key: KeyId::from_random([1; 10]),
        model: "house/small".parse().unwrap(),
        version: ModelVersion::from_digest([9; 32]),
        class: Priority::Standard,
        started_unix_ms: UnixMs(1_795_000_000_000),
        price: Some(types::Price::default()),
    }
}

fn closed() -> Closed {
    let region = Some("eu-west".parse().unwrap());
    let served = Served { region, first_token_ms: Some(180), prompt_tokens: 812, ..Served::default() };
    Closed { outcome: Outcome::Complete, ended_ms: 5_200, completion_tokens: 256, witness: Some(256), served }
}

fn at(values: &mut [u128], percent: usize) -> u128 {
    values.sort_unstable();
    values[values.len().saturating_sub(1) * percent / 100]
}
