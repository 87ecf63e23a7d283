//! Sends records to the simulated brokers of librdkafka, and reads them back with librdkafka.

use super::{WAIT_MAX, held, install, keep, open};
use serde_json::Value;
use std::collections::BTreeSet;
use std::io::{BufRead, BufReader, Lines, Write};
use std::path::Path;
use std::process::{Child, ChildStdin, ChildStdout, Command, Stdio};
use std::sync::Arc;
use usage::export::{Exported, Exporter, Kafka, Row};
use usage::{Item, Topic, UsageLog};

/// Ends when its standard input is closed.
struct Cluster {
    process: Child,
    input: Option<ChildStdin>,
    output: Lines<BufReader<ChildStdout>>,
    brokers: Vec<String>,
}

impl Drop for Cluster {
    fn drop(&mut self) {
        drop(self.input.take());
        let _ = self.process.wait();
    }
}

impl Cluster {
    fn start(python: &Path) -> Self {
        let script = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/usage/export/kafka_cluster.py");
        let mut command = Command::new(python);
        command.arg(script).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null());
        let mut process = command.spawn().unwrap();
        let mut output = BufReader::new(process.stdout.take().unwrap()).lines();
        let brokers = output.next().unwrap().unwrap().split(',').map(str::to_owned).collect();
        Self { input: process.stdin.take(), process, output, brokers }
    }

    /// All messages, ordered by partition.
    fn messages(&mut self) -> Vec<Value> {
        self.input.as_mut().unwrap().write_all(b"\n").unwrap();
        let lines = self.output.by_ref().map(Result::unwrap).take_while(|line| line != "end");
        lines.map(|line| serde_json::from_str(&line).unwrap()).collect()
    }
}

/// Exports until `enough`, then what is left if the brokers accept it.
async fn export(log: &Arc<UsageLog>, brokers: &[String], enough: impl Fn(&Exported) -> bool) -> Exported {
    let topic = Topic { brokers: brokers.to_vec(), name: "usage".to_owned(), tls: false };
    let exporter = Exporter::new(log.clone(), Kafka::new(topic, log.id()));
    let mut exported = exporter.exported();
    let running = tokio::spawn(exporter.run(std::future::pending()));
    let reached = tokio::time::timeout(WAIT_MAX, exported.wait_for(enough)).await.unwrap().map(|now| *now);
    running.abort();
    reached.unwrap()
}

fn as_sent(row: &Row) -> (u64, Value) {
    let value = match &row.item {
        Item::Record(record) => serde_json::to_value(record),
        Item::Tally(tally) => serde_json::to_value(tally),
    };
    (row.sequence, value.unwrap())
}

#[tokio::test(flavor = "multi_thread")]
async fn messages_are_ordered_and_repetitions_detectable() {
    let python = install("confluent-kafka", "python");
    let mut cluster = Cluster::start(&python);
    let directory = tempfile::tempdir().unwrap();
    let log = open(directory.path());
    let through = keep(&log, 3_000).await;

    // Nothing listens on this port.
    let away = export(&log, &["127.0.0.1:1".to_owned()], |now| now.failures > 0).await;
    assert_eq!((away.durable, away.rows), (0, 0));

    let brokers = cluster.brokers.clone();
    export(&log, &brokers, |now| now.durable >= through).await;
    let first = cluster.messages();
    // `shipped` was not called, as if the edge had died, so the log returns all records again, and the new ones.
    let through = keep(&log, 10).await;
    export(&log, &brokers, |now| now.durable >= through).await;
    let messages = cluster.messages();
    assert!(messages.len() > 2 * first.len() && messages.starts_with(&first));

    let mut last = 0;
    let mut news = Vec::new();
    for message in &messages {
        let headers = &message["headers"];
        assert_eq!(headers["log"], log.id().to_string());
        let sequence = headers["sequence"].as_str().unwrap().parse().unwrap();
        if sequence > last {
            last = sequence;
            news.push((sequence, message["value"].clone()));
        }
    }
    let partitions: BTreeSet<String> =
        messages.iter().map(|message| message["partition"].to_string()).collect();
    assert_eq!(partitions.len(), 1, "else there is no order between them");
    assert!(news == held(&log).iter().map(as_sent).collect::<Vec<_>>());
}
