//! Exports records to a directory, and to S3 (moto, if it can be installed). Each record must be there exactly once,
//! even if the store or the process fails.

#[cfg(feature = "kafka")]
mod kafka;

use crate::records::{self, opened, tally_of};
use kit::blocking::eventually;
use outbound::Destination;
use std::io::{Read, Write};
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::time::Duration;
use types::{PerMillion, Price, UnixMs};
use usage::export::{Exported, Exporter, Files, RawRecords, Row, Store};
use usage::{Closed, LogId, Opened, Options, Outcome, Served, Sums, UsageLog};

const PLACE: &str = "RHUMB_TEST_S3_PLACE";
const BASE_HOUR: u64 = 470_000;
const HOURS: u64 = 3;
const HOUR_MS: u64 = 3_600_000;
/// The exporter retries within seconds.
const WAIT_MAX: Duration = Duration::from_secs(30);

fn open(directory: &Path) -> Arc<UsageLog> {
    let options =
        Options { bytes_max: 64 << 20, segment_bytes: 64 << 10, sync_interval: Duration::from_millis(20) };
    Arc::new(records::open(directory, options).0)
}

/// Closes records of several past hours, and returns the sequence of the last one.
async fn keep(log: &UsageLog, records: u64) -> u64 {
    let before = log.status().last_sequence;
    for number in 0..records {
        let ticket = log.begin(Opened {
            subject: (number % 4 == 0).then_some(types::SubjectId([7; 16])),
            saved_tokens: (number % 7 == 0).then_some(number),
            user: (number % 3 == 0).then_some(types::UserId([9; 8])),
            response: (number % 4 == 0).then(|| types::RequestId::from_random([4; 16])),
            started_unix_ms: UnixMs((BASE_HOUR + number % HOURS) * HOUR_MS + number),
            price: (number % 2 == 0).then_some(Price {
                input: PerMillion(3),
                cached_input: PerMillion(1),
                output: PerMillion(number),
            }),
            ..opened(number.into())
        });
        let served = Served { prompt_tokens: number, cached_tokens: number / 2, ..Served::default() };
        let served = Served { region: (number % 5 > 0).then(|| "eu-west".parse().unwrap()), ..served };
        ticket.unwrap().close(Closed {
            outcome: Outcome::ALL[number as usize % 6],
            ended_ms: number,
            completion_tokens: 2 * number,
            witness: (number % 3 == 0).then_some(number),
            served,
        });
    }
    let of = tally_of("llama");
    log.count_without_detail(of, UnixMs(BASE_HOUR * HOUR_MS), Sums { requests: 5, ..Sums::default() });
    log.wait_closed(before + records).await;
    log.status().last_sequence
}

fn held(log: &UsageLog) -> Vec<Row> {
    let batch = log.closed_after(0, usize::MAX, u64::MAX).unwrap();
    batch.entries.into_iter().map(|entry| Row::new(batch.log, entry)).collect()
}

async fn stored(destination: &Destination, log: LogId) -> Vec<Row> {
    let raw = RawRecords::new(Store::open(destination).unwrap());
    let mut rows = Vec::new();
    for hour in BASE_HOUR..BASE_HOUR + HOURS {
        rows.extend(raw.hour(u32::try_from(hour).unwrap()).await.unwrap());
    }
    assert!(rows.iter().all(|row| row.log == log));
    rows.sort_by_key(|row| row.sequence);
    rows
}

fn exporter(log: &Arc<UsageLog>, destination: &Destination) -> Exporter<Files> {
    let store = Store::create(destination).unwrap();
    Exporter::new(log.clone(), Files::new(store, "us-east/e1".parse().unwrap(), log.options().bytes_max))
}

/// Exports until everything up to `through` is durable, then stops. `shipped` says whether to tell the log.
async fn export(log: &Arc<UsageLog>, destination: &Destination, through: u64) -> Exported {
    let exporter = exporter(log, destination);
    let mut exported = exporter.exported();
    let durable = async {
        tokio::time::timeout(WAIT_MAX, exported.wait_for(|now| now.durable >= through))
            .await
            .unwrap()
            .unwrap();
    };
    exporter.run(durable).await;
    *exported.borrow()
}

fn destination_in(directory: &Path) -> Destination {
    format!("file://{}/raw", directory.display()).parse().unwrap()
}

fn files(directory: &Path) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for entry in std::fs::read_dir(directory).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() { found.extend(files(&path)) } else { found.push(path) }
    }
    found.sort();
    found
}

#[tokio::test]
async fn a_crash_before_the_cursor_moves_duplicates_no_records() {
    let directory = tempfile::tempdir().unwrap();
    let destination = destination_in(directory.path());
    let log = open(&directory.path().join("log"));
    let through = keep(&log, 700).await;
    let exported = export(&log, &destination, through).await;
    assert_eq!((exported.failures, exported.failing_since), (0, None));
    assert_eq!(stored(&destination, log.id()).await, held(&log));
    let first = files(&directory.path().join("raw"));
    assert!(first.len() as u64 >= HOURS);

    // `shipped` was not called, so the log returns all records again, and the new ones.
    drop(log);
    let log = open(&directory.path().join("log"));
    assert_eq!(log.status().shipped, 0);
    let through = keep(&log, 300).await;
    let exported = export(&log, &destination, through).await;
    assert!(exported.rows >= 1000, "{exported:?}");
    let rows = stored(&destination, log.id()).await;
    assert_eq!(rows, held(&log));

    // Shipped records are not exported again.
    log.shipped(through);
    let through = keep(&log, 10).await;
    let exported = export(&log, &destination, through).await;
    assert!(exported.rows < 20, "{exported:?}");
}

#[tokio::test]
async fn the_same_rows_make_the_same_files() {
    let directory = tempfile::tempdir().unwrap();
    let destination = destination_in(directory.path());
    let log = open(&directory.path().join("log"));
    let through = keep(&log, 100).await;
    export(&log, &destination, through).await;
    let name_and_bytes = || {
        let files = files(&directory.path().join("raw")).into_iter();
        files.map(|path| (path.clone(), std::fs::read(path).unwrap())).collect::<Vec<_>>()
    };
    let first = name_and_bytes();
    export(&log, &destination, through).await;
    assert_eq!(name_and_bytes(), first);
}

#[tokio::test]
async fn an_unavailable_store_blocks_and_loses_nothing() {
    for stops_at_once in [false, true] {
        let directory = tempfile::tempdir().unwrap();
        let destination = destination_in(directory.path());
        let raw = directory.path().join("raw");
        std::fs::create_dir(&raw).unwrap();
        std::fs::write(raw.join("v1"), "in the way").unwrap();
        let log = open(&directory.path().join("log"));
        keep(&log, 400).await;

        let exporter = exporter(&log, &destination);
        let (exported, mut seen) = (exporter.exported(), exporter.exported());
        let repaired = async {
            tokio::time::timeout(WAIT_MAX, seen.wait_for(|now| now.failures > 1)).await.unwrap().unwrap();
            assert_eq!(seen.borrow().durable, 0);
            assert!(seen.borrow().failing_since.is_some());
            let through = keep(&log, 5).await;
            std::fs::remove_file(raw.join("v1")).unwrap();
            if !stops_at_once {
                let durable = seen.wait_for(|now| now.durable >= through);
                tokio::time::timeout(WAIT_MAX, durable).await.unwrap().unwrap();
            }
        };
        // Rows that were read from the log before the exporter was stopped are not lost.
        exporter.run(repaired).await;
        assert_eq!(exported.borrow().failing_since, None);
        assert_eq!(stored(&destination, log.id()).await, held(&log), "stops at once: {stops_at_once}");
    }
}

/// Installs a program of a Python package once, in the cache.
fn install(package: &str, program: &str) -> PathBuf {
    let cache = concat!(env!("CARGO_MANIFEST_DIR"), "/../../scripts/cache.py");
    let name = package.split('[').next().unwrap();
    let installed = Command::new(cache).args(["--pip", name, package]).output().unwrap();
    assert!(installed.status.success(), "{}", String::from_utf8_lossy(&installed.stderr));
    Path::new(String::from_utf8(installed.stdout).unwrap().trim_end()).join("bin").join(program)
}

/// Killed when the test ends.
struct Moto {
    process: Child,
    port: u16,
}

impl Drop for Moto {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

impl Moto {
    fn start(server: &Path, port: u16) -> Self {
        let mut command = Command::new(server);
        command.args(["-H", "127.0.0.1", "-p", &port.to_string()]);
        let process = command.stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap();
        Self { process, port }
    }

    /// Waits until the server is ready.
    fn make_bucket(&self, bucket: &str) {
        let mut stream = eventually("moto listens", || TcpStream::connect((Ipv4Addr::LOCALHOST, self.port)));
        let request = format!(
            "PUT /{bucket} HTTP/1.1\r\nhost: 127.0.0.1\r\ncontent-length: 0\r\nconnection: close\r\n\r\n"
        );
        stream.write_all(request.as_bytes()).unwrap();
        let mut response = String::new();
        stream.read_to_string(&mut response).unwrap();
        assert!(response.starts_with("HTTP/1.1 200"), "{response}");
    }

    fn signal(&self, signal: nix::sys::signal::Signal) {
        let pid = nix::unistd::Pid::from_raw(self.process.id().try_into().unwrap());
        nix::sys::signal::kill(pid, signal).unwrap();
    }
}

/// In a child process, because S3 settings are environment variables.
#[test]
fn records_reach_s3_although_it_starts_late_and_hangs() {
    let server = install("moto[server]", "moto_server");
    let port = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap().local_addr().unwrap().port();
    let mut child = Command::new(std::env::current_exe().unwrap());
    child.args(["--exact", "export::s3_child", "--ignored", "--nocapture"]);
    child.stdin(Stdio::piped()).stdout(Stdio::piped());
    child.env(PLACE, "s3://raw/usage/of us").env("AWS_ENDPOINT", format!("http://127.0.0.1:{port}"));
    child.env("AWS_ALLOW_HTTP", "true").env("AWS_REGION", "us-east-1");
    child.env("AWS_ACCESS_KEY_ID", "test").env("AWS_SECRET_ACCESS_KEY", "test");
    let mut child = child.spawn().unwrap();
    let mut lines = std::io::BufRead::lines(std::io::BufReader::new(child.stdout.take().unwrap()));
    let mut wait_for = |line: &str| assert!(lines.any(|read| read.unwrap().contains(line)), "no {line}");
    let go_on = |child: &mut Child| child.stdin.as_mut().unwrap().write_all(b"\n").unwrap();

    wait_for("@refused");
    let moto = Moto::start(&server, port);
    moto.make_bucket("raw");
    wait_for("@stored");
    moto.signal(nix::sys::signal::Signal::SIGSTOP);
    go_on(&mut child);
    wait_for("@kept");
    moto.signal(nix::sys::signal::Signal::SIGCONT);
    wait_for("@exact");
    assert!(child.wait().unwrap().success());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "another test starts this as its child"]
async fn s3_child() {
    let destination: Destination = std::env::var(PLACE).unwrap().parse().unwrap();
    let directory = tempfile::tempdir().unwrap();
    let log = open(&directory.path().join("log"));
    let through = keep(&log, 300).await;
    let exporter = exporter(&log, &destination);
    let mut exported = exporter.exported();
    let (stop, stopped) = tokio::sync::oneshot::channel::<()>();
    let running = tokio::spawn(exporter.run(async {
        let _ = stopped.await;
    }));
    exported.wait_for(|now| now.failures > 0).await.unwrap();
    println!("\n@refused");
    tokio::time::timeout(WAIT_MAX, exported.wait_for(|now| now.durable >= through)).await.unwrap().unwrap();
    assert_eq!(stored(&destination, log.id()).await, held(&log));
    println!("\n@stored");
    tokio::task::spawn_blocking(|| std::io::stdin().read_line(&mut String::new())).await.unwrap().unwrap();
    let through = keep(&log, 300).await;
    println!("\n@kept");
    tokio::time::timeout(WAIT_MAX, exported.wait_for(|now| now.durable >= through)).await.unwrap().unwrap();
    assert_eq!(stored(&destination, log.id()).await, held(&log));
    println!("\n@exact");
    let _ = stop.send(());
    running.await.unwrap();
}
