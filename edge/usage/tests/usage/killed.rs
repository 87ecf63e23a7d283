//! Kills a process that writes records again and again. Each record that it reported must have been shipped, or still
//! be in the log, exactly once.

use crate::records::{completed, open, opened};
use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, Write};
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::time::Duration;
use usage::{Entry, Item, Options, Record, Served};

const KILLS: u64 = 30;
const DIRECTORY: &str = "RHUMB_TEST_USAGE_DIRECTORY";
const LIFE: &str = "RHUMB_TEST_USAGE_LIFE";

fn options() -> Options {
    Options { bytes_max: 64 << 20, segment_bytes: 64 << 10, sync_interval: Duration::from_millis(20) }
}

/// A single write, so that the parent never reads half a line.
fn say(line: &str) {
    std::io::stdout().lock().write_all(format!("\n@{line}\n").as_bytes()).unwrap();
}

fn taken(sequence: u64, record: &Record) -> String {
    format!("taken {sequence} {} {} {}", record.id, record.completion_tokens, record.outcome)
}

/// The process that is killed: sixteen tasks write records, and a collector ships them.
#[test]
#[ignore = "another test starts this as its child"]
fn child() {
    let directory = std::env::var(DIRECTORY).unwrap();
    let life: u64 = std::env::var(LIFE).unwrap().parse().unwrap();
    let (log, recovered) = open(Path::new(&directory), options());
    assert_eq!((recovered.damaged_frames, recovered.unknown_files), (0, 0), "{recovered:?}");
    let log = Arc::new(log);
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).build().unwrap();
    for task in 0..16 {
        let log = log.clone();
        runtime.spawn(async move {
            let rng = &mut fastrand::Rng::with_seed(life << 8 | task);
            for number in 0..u64::MAX {
                let opened = opened(u128::from(life << 8 | task) << 64 | u128::from(number));
                let (id, ticket) = (opened.id, log.begin(opened).unwrap());
                ticket.served(Served { prompt_tokens: number, ..Served::default() });
                say(&format!("begun {id}"));
                let mut tokens = 0;
                for _ in 0..rng.usize(..6) {
                    tokens += rng.u64(1..9);
                    say(&format!("sent {id} {tokens}"));
                    ticket.progress(tokens);
                    tokio::task::yield_now().await;
                }
                let served = Served { prompt_tokens: number, ..Served::default() };
                ticket.close(completed(tokens, served));
                say(&format!("ended {id}"));
            }
        });
    }
    runtime.block_on(async {
        let mut after = recovered.shipped;
        loop {
            log.wait_closed(after).await;
            let batch = log.closed_after(after, 100, 1 << 20).unwrap();
            for Entry { sequence, item } in &batch.entries {
                let Item::Record(record) = item else { panic!("{item:?}") };
                say(&taken(*sequence, record));
            }
            log.shipped(batch.last);
            after = batch.last;
        }
    });
}

#[derive(Default)]
struct Ledger {
    begun: Vec<String>,
    ended: Vec<String>,
    sent: BTreeMap<String, u64>,
    /// By sequence: request, tokens and outcome.
    taken: BTreeMap<u64, (String, u64, String)>,
}

impl Ledger {
    fn record(&mut self, line: &str) {
        let words: Vec<&str> = line.split(' ').collect();
        match words[..] {
            ["begun", id] => self.begun.push(id.to_owned()),
            ["ended", id] => self.ended.push(id.to_owned()),
            ["sent", id, tokens] => {
                self.sent.insert(id.to_owned(), tokens.parse().unwrap());
            }
            ["taken", sequence, id, tokens, outcome] => {
                let entry = (id.to_owned(), tokens.parse().unwrap(), outcome.to_owned());
                let before = self.taken.insert(sequence.parse().unwrap(), entry.clone());
                assert!(before.is_none_or(|before| before == entry), "sequence {sequence} stands for two");
            }
            _ => panic!("{line:?}"),
        }
    }
}

#[test]
fn thirty_kills_neither_lose_nor_duplicate_records() {
    let directory = tempfile::tempdir().unwrap();
    let seed =
        std::env::var("RHUMB_TEST_SEED").map_or_else(|_| fastrand::u64(..), |seed| seed.parse().unwrap());
    eprintln!("RHUMB_TEST_SEED={seed}");
    let mut rng = fastrand::Rng::with_seed(seed);
    let mut ledger = Ledger::default();
    for life in 0..KILLS {
        let mut child = Command::new(std::env::current_exe().unwrap())
            .args(["killed::child", "--exact", "--ignored", "--nocapture"])
            .env(DIRECTORY, directory.path())
            .env(LIFE, life.to_string())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        // Some processes are killed before they print anything.
        let mut lines_left = rng.u64(..20_000);
        let mut lines = BufReader::new(child.stdout.take().unwrap());
        let mut line = String::new();
        loop {
            if lines_left == 0 {
                child.kill().unwrap();
            }
            lines_left = lines_left.wrapping_sub(1);
            line.clear();
            if lines.read_line(&mut line).unwrap() == 0 {
                break;
            }
            if let Some(report) = line.strip_prefix('@').and_then(|line| line.strip_suffix('\n')) {
                ledger.record(report);
            }
        }
        let status = child.wait().unwrap();
        assert_eq!(status.code(), None, "the child ended by itself");
    }
    let (log, recovered) = open(directory.path(), options());
    let mut after = recovered.shipped;
    while after < log.status().last_sequence {
        let batch = log.closed_after(after, 1_000, 1 << 20).unwrap();
        for Entry { sequence, item } in &batch.entries {
            let Item::Record(record) = item else { panic!("{item:?}") };
            ledger.record(&taken(*sequence, record));
        }
        after = batch.last;
    }

    let mut by_request = BTreeMap::new();
    for (sequence, (id, tokens, outcome)) in &ledger.taken {
        assert_eq!(by_request.insert(id, sequence), None, "request {id} is there twice");
        let sent = ledger.sent.get(id).copied().unwrap_or(0);
        let is_whole = *tokens == sent;
        assert!(
            is_whole || (*tokens < sent && outcome == "edge-lost"),
            "{tokens} of {sent} tokens, {outcome}"
        );
    }
    for id in &ledger.begun {
        assert!(by_request.contains_key(id), "request {id} is lost");
    }
    for id in &ledger.ended {
        let (.., outcome) = &ledger.taken[by_request[id]];
        assert_eq!(outcome, "complete", "request {id} had ended");
    }
    let lost = ledger.taken.values().filter(|(.., outcome)| outcome == "edge-lost").count();
    eprintln!("{} begun, {} in the ledger, {lost} of them edge-lost", ledger.begun.len(), by_request.len());
    assert!(ledger.begun.len() > 1_000 && lost > 100);
}
