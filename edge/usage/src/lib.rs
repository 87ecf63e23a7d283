//! Usage records, and the log in which an edge keeps them until they are shipped.
//!
//! | Module | Content |
//! |---|---|
//! | [`record`] | one record per request |
//! | [`tally`] | sums for requests without a record, while the log is full |
//! | [`log`] | the write-ahead log, from [`UsageLog::begin`] to [`UsageLog::shipped`] |
//! | `export` | copies raw records to an object store or Kafka (feature `export`) |
//! | [`topic`] | how a destination in Kafka is written in settings |

#[cfg(feature = "export")]
pub mod export;
pub mod log;
pub mod record;
pub mod tally;
pub mod topic;

pub use log::{
    Batch, Entry, Full, FullSince, Item, NotDurable, OpenError, Options, PendingRecords, REFUSED, ReadError,
    Recovered, Status, Ticket, UsageLog,
};
pub use record::{Closed, Opened, Outcome, Record, Served};
pub use tally::{Tally, TallyOf};
pub use topic::Topic;
pub use types::roll_up::{EdgeId, LogId, Sums};
