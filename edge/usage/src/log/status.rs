//! The options of the log, and its status.

use std::time::Duration;
use types::UnixMs;
use types::roll_up::LogId;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Options {
    /// Maximum size on disk. When it is reached, no record can begin.
    pub bytes_max: u64,
    /// Size after which a new segment begins. Segments are deleted as a whole.
    pub segment_bytes: u64,
    /// How often data is synced and progress written, and so how much a power failure can cost.
    pub sync_interval: Duration,
}

impl Default for Options {
    /// One gigabyte is enough for two million records, or one day at 20 requests per second while records cannot be
    /// shipped.
    fn default() -> Self {
        Self { bytes_max: 1 << 30, segment_bytes: 8 << 20, sync_interval: Duration::from_millis(250) }
    }
}

/// Why a record cannot begin. Depending on its configuration, the edge refuses the request or uses
/// `UsageLog::count_without_detail`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, thiserror::Error)]
pub enum Full {
    #[error("the usage log's writer is behind")]
    Queue,
    #[error("{RECORDS_MAX} usage records are open")]
    Records,
    #[error("the usage log has reached its maximum size")]
    Spool,
    #[error("the usage log's disk is full")]
    NoSpace,
    #[error("the usage log's disk returns errors or does not respond")]
    Failing,
    #[error("the usage log is closed")]
    Stopped,
}

/// Why nothing can be written to the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, thiserror::Error)]
pub enum NotDurable {
    #[error("the usage log's disk is full")]
    NoSpace,
    #[error("the usage log's disk returns errors or does not respond")]
    Failing,
    #[error("the usage log is closed")]
    Stopped,
}

/// Since when no record could begin, and the first reason.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FullSince {
    pub why: Full,
    pub since: UnixMs,
}

/// The current status, for metrics.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Status {
    pub log: LogId,
    pub bytes: u64,
    pub segments: usize,
    /// Records whose closing frame is not on disk yet.
    pub open: u64,
    /// Commands that are waiting for the writer.
    pub queued: usize,
    pub last_sequence: u64,
    pub shipped: u64,
    /// Sequences that were not shipped. After damage, some of them may have no record.
    pub unshipped: u64,
    /// Rows of tallies that are waiting for room in the log.
    pub tallies: usize,
    pub full: Option<FullSince>,
    pub stuck: Option<NotDurable>,
    /// This and all of the following count from when the log was opened.
    pub syncs: u64,
    pub sync_failures: u64,
    pub write_failures: u64,
    pub reserve_failures: u64,
    /// Open records that were written again, to free old segments or after a failed sync.
    pub rewritten: u64,
    /// Marks that were not written because there was no room.
    pub marks_skipped: u64,
    /// Requests for which no record could begin.
    pub refused: u64,
    /// Requests that were counted without a record.
    pub tallied: u64,
    pub damaged_frames: u64,
    pub damaged_bytes: u64,
    /// Bytes that readers had to read from segments.
    pub read_bytes: u64,
}

impl Full {
    /// For the label of a metric.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Queue => "queue",
            Self::Records => "records",
            Self::Spool => "spool",
            Self::NoSpace => "no-space",
            Self::Failing => "failing",
            Self::Stopped => "stopped",
        }
    }
}

impl From<NotDurable> for Full {
    fn from(why: NotDurable) -> Self {
        match why {
            NotDurable::NoSpace => Self::NoSpace,
            NotDurable::Failing => Self::Failing,
            NotDurable::Stopped => Self::Stopped,
        }
    }
}

/// No record begins while this many commands are queued: the writer is at least a second behind.
pub(crate) const QUEUE_MAX: usize = 65_536;
/// Open records need about half a kilobyte of memory each. This is more than an edge can serve.
pub(crate) const RECORDS_MAX: u64 = 262_144;
