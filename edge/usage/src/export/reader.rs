//! Reads the exported records of an hour, each once.

use crate::export::columns::{self, BadFile};
use crate::export::file::FileName;
use crate::export::row::Row;
use crate::export::store::{Store, StoreError};
use std::collections::BTreeMap;
use types::roll_up::LogId;

/// Exported records in a store.
pub struct RawRecords {
    store: Store,
}

#[derive(Debug, thiserror::Error)]
pub enum ReadFileError {
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error("cannot read {name}")]
    Bad { name: FileName, source: BadFile },
    #[error("{name} and another file have different records for sequence {sequence}")]
    Contradiction { name: FileName, sequence: u64 },
    #[error("the hour has more than {ROWS_MAX} records")]
    TooMany,
}

impl RawRecords {
    pub fn new(store: Store) -> Self {
        Self { store }
    }

    /// Returns the rows of an hour, ordered by (log, sequence). Rows that are in several files are returned once.
    ///
    /// # Errors If the store fails, a file cannot be read, or two files have different content for the same record.
    pub async fn hour(&self, hour: u32) -> Result<Vec<Row>, ReadFileError> {
        let mut rows: BTreeMap<(LogId, u64), Row> = BTreeMap::new();
        for (name, _) in self.store.list(hour).await? {
            let file = self.store.get(&name).await?;
            let found =
                columns::read(file).map_err(|source| ReadFileError::Bad { name: name.clone(), source })?;
            for row in found {
                let (log, sequence) = (row.log, row.sequence);
                match rows.get(&(log, sequence)) {
                    Some(known) if *known == row => {}
                    Some(_) => return Err(ReadFileError::Contradiction { name, sequence }),
                    None if rows.len() >= ROWS_MAX => return Err(ReadFileError::TooMany),
                    None => {
                        rows.insert((log, sequence), row);
                    }
                }
            }
        }
        Ok(rows.into_values().collect())
    }
}

/// Two thousand requests per second worldwide. They take some gigabytes of memory.
const ROWS_MAX: usize = 8_000_000;
