//! Reads from `/proc` how much CPU time a drill gets, and how long it waits for it.

use scenario::starvation::CpuSample;
use std::collections::BTreeMap;
use std::fs;
use std::time::Duration;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep};

struct Counters {
    /// The nanoseconds that each thread has run and waited.
    threads: BTreeMap<u32, [u64; 2]>,
    /// The time in which the hypervisor ran others on the cores of this host.
    stolen: Duration,
    /// The time in which its cores were not idle, which includes that.
    busy: Duration,
}

/// Also returns samples of this process, of the process `sandbox`, and of all that they have started. Without a sandbox
/// on this host, there are none.
pub async fn during<T>(sandbox: Option<u32>, work: impl Future<Output = T>) -> (T, Vec<CpuSample>) {
    let Some(sandbox) = sandbox else { return (work.await, Vec::new()) };
    let mut samples = Vec::new();
    let result = tokio::select! {
        result = work => result,
        never = sample(sandbox, &mut samples) => never,
    };
    (result, samples)
}

async fn sample(sandbox: u32, samples: &mut Vec<CpuSample>) -> ! {
    let start = Instant::now();
    let read = async || {
        let read =
            spawn_blocking(move || (Counters::read(vec![std::process::id(), sandbox]), start.elapsed()));
        read.await.expect("reading does not panic")
    };
    let (mut before, mut began) = read().await;
    loop {
        sleep(SAMPLE_EVERY).await;
        let (now, ended) = read().await;
        let [ran, waited] = [0, 1].map(|column| {
            let added = |(thread, total): (&u32, &[u64; 2])| {
                total[column].saturating_sub(before.threads.get(thread).map_or(0, |it| it[column]))
            };
            Duration::from_nanos(now.threads.iter().map(added).sum())
        });
        let waited = waited + now.stolen.saturating_sub(before.stolen);
        samples.push(CpuSample {
            began,
            ended,
            ran,
            waited,
            others: now.busy.saturating_sub(before.busy + ran),
        });
        (before, began) = (now, ended);
    }
}

impl Counters {
    /// What cannot be read counts as no wait, and so excuses nothing.
    fn read(mut pids: Vec<u32>) -> Self {
        let parent = |pid| number(read(format!("/proc/{pid}/stat")).rsplit_once(") ")?.1, 1);
        let mut others = Vec::from_iter(ids("/proc".to_owned()).map(|pid| (pid, parent(pid))));
        let mut threads = BTreeMap::new();
        while let Some(pid) = pids.pop() {
            pids.extend(others.extract_if(.., |(_, parent)| *parent == Some(pid.into())).map(|it| it.0));
            for thread in ids(format!("/proc/{pid}/task")) {
                let line = read(format!("/proc/{pid}/task/{thread}/schedstat"));
                threads.insert(thread, [0, 1].map(|column| number(&line, column).unwrap_or(0)));
            }
        }
        let host = read("/proc/stat".to_owned());
        let time = |column| Duration::from_millis(number(&host, column).unwrap_or(0) * TICK_MS);
        Self { threads, stolen: time(STEAL), busy: BUSY.map(time).into_iter().sum() }
    }
}

fn ids(directory: String) -> impl Iterator<Item = u32> {
    fs::read_dir(directory).into_iter().flatten().filter_map(|it| it.ok()?.file_name().to_str()?.parse().ok())
}

fn read(path: String) -> String {
    fs::read_to_string(path).unwrap_or_default()
}

fn number(line: &str, column: usize) -> Option<u64> {
    line.split_whitespace().nth(column)?.parse().ok()
}

const SAMPLE_EVERY: Duration = Duration::from_secs(1);
/// The columns of `/proc/stat`: user, nice, system, irq, softirq and steal.
const BUSY: [usize; 6] = [1, 2, 3, 6, 7, STEAL];
const STEAL: usize = 8;
/// The unit of `/proc/stat` on every architecture that Rhumb runs on.
const TICK_MS: u64 = 10;
