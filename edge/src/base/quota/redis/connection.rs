//! A connection to a Redis server, and the script that takes credit there.

use super::RedisConfig;
use ::quota::{Credit, Reading};
use ::redis::aio::MultiplexedConnection;
use ::redis::{AsyncConnectionConfig, Cmd, ErrorKind, RedisError, ServerErrorKind, Value, cmd};
use std::time::Duration;
use tokio::time::timeout;

/// A connection to a server that accepts writes. A new connection may lead to another server.
pub(super) struct Connection {
    inner: MultiplexedConnection,
    script: String,
    /// The server's history of writes. A replica that was promoted, and a server that was restarted from its disk,
    /// begin another one and may have forgotten what was taken. So credit of a former history is never used.
    history: String,
}

/// What a call does to one bucket.
#[derive(Debug, Clone)]
pub(super) struct Operation {
    pub(super) key: String,
    pub(super) need: Credit,
    pub(super) transfer: Credit,
    pub(super) capacity: Credit,
}

/// The script's response.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Reply {
    /// The first bucket with too little credit, if any. Then nothing was taken from the others.
    pub(super) short: Option<usize>,
    /// The number of buckets that had invalid values and were deleted.
    pub(super) broken: u64,
    /// For each bucket its level and total demand, and what is left of the debt.
    pub(super) buckets: Vec<(Reading, Credit)>,
}

/// Why a server cannot be used.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Reason {
    Timeout,
    Connection,
    Authentication,
    Permission,
    ReadOnly,
    Loading,
    Memory,
    Busy,
    /// The response is not one of Redis, or not one of the script.
    Reply,
    /// A bucket had invalid values.
    Garbage,
    /// The server was demoted and promoted again.
    History,
    Other,
}

/// Why a server cannot be used, with details.
#[derive(Debug, thiserror::Error)]
#[error("{}: {detail}", .reason.as_str())]
pub(crate) struct Failure {
    pub(crate) reason: Reason,
    detail: String,
}

impl Connection {
    /// Connects, and checks that the server accepts writes.
    pub(super) async fn open(config: &RedisConfig) -> Result<Self, Failure> {
        let opening = async {
            let settings = AsyncConnectionConfig::new()
                .set_connection_timeout(Some(OPENED_WITHIN))
                .set_response_timeout(Some(OPENED_WITHIN));
            let mut connection =
                config.client.get_multiplexed_async_connection_with_config(&settings).await?;
            let history = history(&mut connection).await?;
            let script: String = cmd("SCRIPT").arg("LOAD").arg(SCRIPT).query_async(&mut connection).await?;
            let connection = Self { inner: connection, script, history };
            // Only a write shows that writes are accepted.
            let key = connection.key(&config.prefix, "probe", "write");
            connection.take(&[Operation { key, need: 1, transfer: 1, capacity: 1 }], ANSWERED_MAX).await?;
            Ok(connection)
        };
        timeout(OPENED_WITHIN, opening).await.unwrap_or_else(|_| Err(Failure::silent()))
    }

    /// The key of a bucket. All keys of a tenant are in one hash slot, so that one call can reach them.
    pub(super) fn key(&self, prefix: &str, tenant: &str, bucket: &str) -> String {
        format!("{{{prefix}:{tenant}}}:{}:{bucket}", self.history)
    }

    /// Takes credit in one round trip. After a time-out it may have been taken.
    pub(super) async fn take(&self, operations: &[Operation], left: Duration) -> Result<Reply, Failure> {
        let taking = async {
            let by_name = self.script(cmd("EVALSHA").arg(&self.script), operations).await;
            match by_name {
                Err(error) if error.kind() == ErrorKind::Server(ServerErrorKind::NoScript) => {
                    self.script(cmd("EVAL").arg(SCRIPT), operations).await
                }
                reply => reply,
            }
        };
        let within = left.clamp(ANSWERED_MIN, ANSWERED_MAX);
        let value = timeout(within, taking).await.map_err(|_| Failure::silent())??;
        Reply::parse(&value, operations.len()).ok_or_else(|| Failure {
            reason: Reason::Reply,
            detail: "cannot read the script's response".to_owned(),
        })
    }

    /// Checks that the server is still the same.
    pub(super) async fn check(&self) -> Result<(), Failure> {
        let checking = async {
            let found = history(&mut self.inner.clone()).await?;
            let detail = "the server was a replica in the meantime".to_owned();
            (found == self.history).then_some(()).ok_or(Failure { reason: Reason::History, detail })
        };
        timeout(OPENED_WITHIN, checking).await.unwrap_or_else(|_| Err(Failure::silent()))
    }

    async fn script(&self, call: &mut Cmd, operations: &[Operation]) -> Result<Value, RedisError> {
        call.arg(operations.len());
        for operation in operations {
            call.arg(&operation.key);
        }
        call.arg(KEPT_MS);
        for operation in operations {
            call.arg(operation.need).arg(operation.transfer).arg(operation.capacity);
        }
        call.query_async(&mut self.inner.clone()).await
    }
}

impl Reply {
    /// `None` if this is not a response of the script.
    fn parse(value: &Value, buckets: usize) -> Option<Self> {
        let Value::Array(values) = value else { return None };
        let number = |value: &Value| match value {
            Value::Int(number) if *number >= 0 => Some(*number),
            _ => None,
        };
        let numbers: Vec<Credit> = values.iter().map(number).collect::<Option<_>>()?;
        let (short, broken, rest) = match numbers.as_slice() {
            [short, broken, rest @ ..] if rest.len() == buckets * 3 => (*short, *broken, rest),
            _ => return None,
        };
        let short = usize::try_from(short).ok().filter(|short| *short <= buckets)?;
        let bucket = |bucket: &[Credit; 3]| (Reading { level: bucket[0], requested: bucket[1] }, bucket[2]);
        Some(Self {
            short: short.checked_sub(1),
            broken: broken.unsigned_abs(),
            buckets: rest.as_chunks().0.iter().map(bucket).collect(),
        })
    }
}

types::text_enum! { Reason {
    Timeout: "timeout",
    Connection: "connection",
    Authentication: "authentication",
    Permission: "permission",
    ReadOnly: "read-only",
    Loading: "loading",
    Memory: "memory",
    Busy: "busy",
    Reply: "answer",
    Garbage: "garbage",
    History: "history",
    Other: "other",
} }

impl Failure {
    fn silent() -> Self {
        Self { reason: Reason::Timeout, detail: "no response in time".to_owned() }
    }
}

impl From<RedisError> for Failure {
    fn from(error: RedisError) -> Self {
        let detail = error.to_string();
        // Before version 7, the code of an error inside a script is only in its text.
        let says = |code: &str| error.code() == Some(code) || detail.contains(&format!("-{code} "));
        // An error at the selection of a database comes without its code.
        let lacks_password = detail.contains("Authentication required");
        let reason = if error.is_timeout() {
            Reason::Timeout
        } else if error.kind() == ErrorKind::AuthenticationFailed
            || says("NOAUTH")
            || says("WRONGPASS")
            || lacks_password
        {
            Reason::Authentication
        } else if error.is_io_error() || error.is_connection_dropped() {
            Reason::Connection
        } else if says("READONLY") {
            Reason::ReadOnly
        } else if says("LOADING") || says("MASTERDOWN") {
            Reason::Loading
        } else if says("OOM") {
            Reason::Memory
        } else if says("BUSY") {
            Reason::Busy
        } else if says("NOPERM") {
            Reason::Permission
        } else if error.kind() == ErrorKind::Parse || error.kind() == ErrorKind::UnexpectedReturnType {
            Reason::Reply
        } else {
            Reason::Other
        };
        Self { reason, detail }
    }
}

/// Identifies the server's process and its history of writes.
async fn history(connection: &mut MultiplexedConnection) -> Result<String, Failure> {
    let info: String = cmd("INFO").query_async(connection).await?;
    let field = |name: &str| {
        info.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':')).map_or("", str::trim)
    };
    if field("loading") == "1" {
        return Err(Failure { reason: Reason::Loading, detail: "the server is loading its data".to_owned() });
    }
    if field("role") != "master" {
        return Err(Failure { reason: Reason::ReadOnly, detail: "the server is a replica".to_owned() });
    }
    let (process, writes) = (field("run_id"), field("master_replid"));
    match (process.get(..HISTORY_CHARS), writes.get(..HISTORY_CHARS)) {
        (Some(process), Some(writes)) => Ok(format!("{process}{writes}")),
        _ => {
            let detail = "the server does not report run_id and master_replid".to_owned();
            Err(Failure { reason: Reason::Reply, detail })
        }
    }
}

const SCRIPT: &str = include_str!("take.lua");
/// A hundred times what a server in the same region takes. A request waits for 300 ms in all.
const ANSWERED_MAX: Duration = Duration::from_millis(100);
/// For a request that has used up its time: enough for a healthy server.
const ANSWERED_MIN: Duration = Duration::from_millis(20);
/// Longer, because no request waits for it, but short enough to notice a broken server soon.
const OPENED_WITHIN: Duration = Duration::from_millis(400);
/// Unused credit expires after this time, in which a burst of the usual length is issued again.
const KEPT_MS: u64 = 120_000;
/// The ids of Redis have forty hexadecimal digits. This many are enough to tell the servers of a region apart.
const HISTORY_CHARS: usize = 12;
