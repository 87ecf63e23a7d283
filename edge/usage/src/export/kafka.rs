//! Sends raw records to a Kafka topic, each a second or two after the end of its request.
//!
//! Messages may be repeated after an error, because the client library has no idempotent producer. All records of a log
//! are in one partition, in order, so a consumer can detect repetitions with the last sequence of each log. If the
//! tenant were the key, a consumer would have to remember all messages, and a large tenant would fill one partition.

use crate::export::exporter::Sink;
use crate::export::row::Row;
use crate::log::Item;
use crate::topic::Topic;
use chrono::DateTime;
use outbound::{Trust, TrustError};
use rskafka::BackoffConfig;
use rskafka::client::partition::{Compression, PartitionClient, UnknownTopicHandling};
use rskafka::client::{Client, ClientBuilder, error};
use rskafka::record::Record;
use std::collections::BTreeMap;
use std::error::Error;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Mutex;
use tokio::time::timeout;
use types::UnixMs;
use types::roll_up::LogId;

/// Sends the records of one log.
pub struct Kafka {
    topic: Topic,
    log: LogId,
    /// `None` before the first message and after an error. The next attempt looks up the partition again.
    partition: Mutex<Option<PartitionClient>>,
}

#[derive(Debug, thiserror::Error)]
enum KafkaError {
    #[error("cannot set up TLS")]
    Tls(#[from] TrustError),
    #[error("no broker returns the list of topics")]
    Connect(#[source] error::Error),
    #[error("the cluster does not have this topic")]
    NoTopic,
    #[error("cannot reach the partition's leader")]
    Leader(#[source] error::Error),
    #[error("the brokers did not accept the messages")]
    Produce(#[source] error::Error),
    #[error("no response within {} s", STEP_MAX.as_secs())]
    Slow,
}

impl Kafka {
    pub fn new(topic: Topic, log: LogId) -> Self {
        Self { topic, log, partition: Mutex::new(None) }
    }

    async fn connect(&self) -> Result<PartitionClient, KafkaError> {
        let mut builder =
            ClientBuilder::new(self.topic.brokers.clone()).client_id("rhumb").backoff_config(RETRY);
        if self.topic.tls {
            builder = builder.tls_config(Arc::new(Trust::System.load()?));
        }
        let client: Client = builder.build().await.map_err(KafkaError::Connect)?;
        let topics = client.list_topics().await.map_err(KafkaError::Connect)?;
        let topic = topics.into_iter().find(|topic| topic.name == self.topic.name);
        let partitions: Vec<i32> = topic.ok_or(KafkaError::NoTopic)?.partitions.into_iter().collect();
        // Ids are random, so logs are distributed evenly.
        let [a, b, c, d, ..] = self.log.0;
        let at = u32::from_be_bytes([a, b, c, d]) as usize % partitions.len().max(1);
        let partition = *partitions.get(at).ok_or(KafkaError::NoTopic)?;
        let unknown = UnknownTopicHandling::Error;
        client.partition_client(&self.topic.name, partition, unknown).await.map_err(KafkaError::Leader)
    }
}

impl Sink for Kafka {
    type Part = Vec<Record>;

    fn destination(&self) -> String {
        format!("topic {} of {}", self.topic.name, self.topic.brokers.join(", "))
    }

    fn is_due(&self, _: &[Row], _: UnixMs) -> bool {
        true
    }

    fn due_in_ms(&self, _: UnixMs) -> u64 {
        u64::from(u32::MAX)
    }

    /// Splits rows into parts that brokers accept with default settings.
    fn cut(&self, rows: Vec<Row>) -> Vec<Vec<Record>> {
        let mut parts: Vec<Vec<Record>> = Vec::new();
        let mut bytes = 0;
        for message in rows.iter().map(message) {
            let size = message.approximate_size();
            match parts.last_mut() {
                Some(part) if bytes + size <= PART_BYTES_MAX => part.push(message),
                _ => {
                    parts.push(vec![message]);
                    bytes = 0;
                }
            }
            bytes += size;
        }
        parts
    }

    async fn put(&self, part: &Vec<Record>) -> Result<usize, Box<dyn Error + Send + Sync>> {
        let mut kept = self.partition.lock().await;
        let putting = async {
            let partition = match kept.take() {
                Some(partition) => partition,
                None => self.connect().await?,
            };
            // Waits for all replicas that are in sync.
            let done = partition.produce(part.clone(), Compression::NoCompression).await;
            done.map_err(KafkaError::Produce)?;
            *kept = Some(partition);
            Ok::<_, KafkaError>(part.len())
        };
        Ok(timeout(STEP_MAX, putting).await.map_err(|_| KafkaError::Slow)??)
    }
}

fn message(row: &Row) -> Record {
    let (kind, value, unix_ms) = match &row.item {
        Item::Record(record) => {
            ("record", serde_json::to_vec(record), record.started_unix_ms.0.saturating_add(record.ended_ms))
        }
        Item::Tally(tally) => ("tally", serde_json::to_vec(tally), tally.hour.saturating_mul(HOUR_MS)),
    };
    let headers =
        [("log", row.log.to_string()), ("sequence", row.sequence.to_string()), ("kind", kind.into())];
    Record {
        key: Some(row.log.to_string().into_bytes()),
        value: Some(value.expect("plain data serialises")),
        headers: BTreeMap::from(headers.map(|(name, value)| (name.to_owned(), value.into_bytes()))),
        timestamp: i64::try_from(unix_ms).ok().and_then(DateTime::from_timestamp_millis).unwrap_or_default(),
    }
}

/// The default limit of brokers is one megabyte.
const PART_BYTES_MAX: usize = 512 << 10;
/// Few retries, since the exporter itself tries again and logs errors.
const RETRY: BackoffConfig = BackoffConfig {
    init_backoff: Duration::from_millis(100),
    max_backoff: Duration::from_secs(1),
    base: 2.0,
    deadline: Some(Duration::from_secs(2)),
};
/// Brokers wait up to 30 s for their replicas.
const STEP_MAX: Duration = Duration::from_secs(40);
const HOUR_MS: u64 = 3_600_000;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::record::tests::longest;

    #[test]
    fn messages_have_the_record_and_its_identity() {
        let log = LogId([0xab; 16]);
        let row = |sequence| Row { log, sequence, item: Item::Record(longest().into()) };
        let sent = message(&row(7));
        assert_eq!(sent.headers["sequence"], b"7");
        assert_eq!(
            (&sent.headers["log"], &sent.headers["kind"][..]),
            (sent.key.as_ref().unwrap(), &b"record"[..])
        );
        let record: crate::Record = serde_json::from_slice(&sent.value.unwrap()).unwrap();
        assert_eq!(record, longest());
    }

    #[test]
    fn parts_fit_the_limit_of_brokers() {
        let kafka =
            Kafka::new(Topic { brokers: Vec::new(), name: "usage".to_owned(), tls: false }, LogId([1; 16]));
        let row = |sequence| Row { log: LogId([1; 16]), sequence, item: Item::Record(longest().into()) };
        let parts = kafka.cut((1..=5_000).map(row).collect());
        assert!(parts.len() > 1);
        assert_eq!(parts.iter().map(Vec::len).sum::<usize>(), 5_000);
        let bytes = |part: &Vec<Record>| part.iter().map(Record::approximate_size).sum::<usize>();
        assert!(parts.iter().all(|part| bytes(part) <= PART_BYTES_MAX), "{:?}", parts.iter().map(bytes));
    }
}
