//! Exports raw records as Parquet files to an object store, with one directory per hour, or as messages to a Kafka
//! topic (feature `kafka`).
//!
//! ```text
//! UsageLog ── closed_after ──▶ Exporter ── at the end of an hour, or if many wait ──▶ Files ── put ──▶ stored
//!                              Exporter ── immediately ──────────────────────────────▶ Kafka ── put ──▶ stored
//! ```
//!
//! [`exporter`] moves each [`row`] of a log to a [`Sink`]. [`files`] is the sink for Parquet: [`columns`] has their
//! format, [`file`] their names and [`store`] the object store. [`reader`] reads them again. The formats are described
//! in `docs/reference/usage-records.md`.

pub mod columns;
pub mod exporter;
pub mod file;
pub mod files;
#[cfg(feature = "kafka")]
mod kafka;
pub mod reader;
pub mod row;
pub mod store;

pub use exporter::{Exported, Exporter, Sink};
pub use file::FileName;
pub use files::Files;
#[cfg(feature = "kafka")]
pub use kafka::Kafka;
pub use reader::{RawRecords, ReadFileError};
pub use row::Row;
pub use store::{Store, StoreError};
