//! Usage records, and the log in which an edge keeps them until they are shipped.
//!
//! | Module | Content |
//! |---|---|
//! | [`record`] | one record per request |
//! | [`tally`] | sums for requests without a record, while the log is full |
//! | [`log`] | the write-ahead log, from [`UsageLog::begin`] to [`UsageLog::shipped`] |
//! | `export` | copies raw records to an object store or Kafka (feature `export`) |
//! | [`destination`] | how these destinations are written in settings |

pub mod destination;
#[cfg(feature = "export")]
pub mod export;
pub mod log;
pub mod record;
pub mod tally;

pub use destination::{BadDestination, Destination, Topic};
pub use log::{
    Batch, Entry, Full, FullSince, Item, NotDurable, OpenError, Options, REFUSED, ReadError, Recovered,
    Status, Ticket, UsageLog,
};
pub use record::{Closed, Opened, Outcome, Record, Served};
pub use tally::{Tally, TallyOf};
pub use types::roll_up::{EdgeId, LogId, Sums};
