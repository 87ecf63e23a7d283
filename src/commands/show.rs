//! The verb `show`, for nouns whose list has all that there is to say: one row, with a line for each column.

use crate::commands::ClusterOptions;
use serde::Serialize;
use std::fmt::Display;
use terminal::failure::Problems;
use terminal::table::{record, table};

/// How the rows of a noun are printed.
pub struct Columns<T, const N: usize> {
    /// The words of its command, such as `cluster voter`.
    pub noun: &'static str,
    pub head: [&'static str; N],
    pub cells: fn(&T) -> [String; N],
}

impl<T: Serialize, const N: usize> Columns<T, N> {
    pub fn table(&self, rows: &[T]) -> String {
        table(self.head, rows.iter().map(self.cells))
    }

    pub fn list(&self, rows: &[T], at: &ClusterOptions) -> anyhow::Result<()> {
        at.output.print(&rows, || self.table(rows))
    }

    /// Prints the row that was found for this name, or fails.
    pub fn show(&self, name: impl Display, found: Option<&T>, at: &ClusterOptions) -> anyhow::Result<()> {
        let row = found.ok_or_else(|| not_found(self.noun, name))?;
        at.output.print(row, || record(self.head, (self.cells)(row)))
    }
}

pub fn not_found(noun: &str, name: impl Display) -> anyhow::Error {
    let kind = noun.rsplit(' ').next().unwrap_or(noun);
    let list = format!("rhumb {noun} list");
    Problems::one(format!("{kind} {name} does not exist"), format!("`{list}` shows all"))
}
