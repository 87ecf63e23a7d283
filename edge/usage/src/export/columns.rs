//! Converts rows to the columns of a Parquet file, and back.
//!
//! Columns have the names of a record's JSON fields where possible. Names never change and are never reused. Readers
//! ignore unknown columns, and treat missing ones as null.

use crate::export::row::Row;
use crate::log::Item;
use crate::record::{Outcome, Record};
use crate::tally::{Tally, TallyOf};
use bytes::Bytes;
use parquet::basic::{Compression, ZstdLevel};
use parquet::column::reader::ColumnReader;
use parquet::data_type::{ByteArray, ByteArrayType, Int64Type};
use parquet::errors::ParquetError;
use parquet::file::properties::WriterProperties;
use parquet::file::reader::{FileReader, SerializedFileReader};
use parquet::file::writer::SerializedFileWriter;
use parquet::schema::parser::parse_message_type;
use std::collections::BTreeMap;
use std::fmt::{Display, Write};
use std::str::FromStr;
use std::sync::Arc;
use types::roll_up::Sums;
use types::{PerMillion, Price, UnixMs};

#[derive(Debug, thiserror::Error)]
pub enum BadFile {
    #[error("not a valid Parquet file")]
    Parquet(#[from] ParquetError),
    #[error("{rows} rows; the maximum is {ROWS_MAX}")]
    TooManyRows { rows: i64 },
    #[error("column {column} has the wrong type")]
    Type { column: String },
    #[error("row {row}: {column} is missing or invalid")]
    Value { row: usize, column: &'static str },
}

enum Cell {
    Text(String),
    Number(u64),
}

/// The type of a column, and its value in a row.
enum Column {
    Text(fn(&Row) -> Option<&dyn Display>),
    Number(fn(&Row) -> Option<u64>),
}

/// In the order of the file.
const COLUMNS: &[(&str, Column)] = {
    use Column::{Number, Text};
    &[
        ("log", Text(|row| Some(&row.log))),
        ("sequence", Number(|row| Some(row.sequence))),
        ("kind", Text(|row| Some(if record(row).is_some() { &RECORD } else { &TALLY }))),
        (
            "hour",
            Number(|row| match &row.item {
                Item::Record(record) => Some(record.ended_hour().into()),
                Item::Tally(tally) => Some(tally.hour),
            }),
        ),
        ("id", Text(|row| Some(&record(row)?.id))),
        (
            "tenant",
            Text(|row| match &row.item {
                Item::Record(record) => Some(&record.tenant),
                Item::Tally(tally) => Some(&tally.of.as_ref()?.tenant),
            }),
        ),
        (
            "key",
            Text(|row| match &row.item {
                Item::Record(record) => Some(&record.key),
                Item::Tally(tally) => Some(&tally.of.as_ref()?.key),
            }),
        ),
        (
            "model",
            Text(|row| match &row.item {
                Item::Record(record) => Some(&record.model),
                Item::Tally(tally) => Some(&tally.of.as_ref()?.model),
            }),
        ),
        (
            "version",
            Text(|row| match &row.item {
                Item::Record(record) => Some(&record.version),
                Item::Tally(tally) => Some(&tally.of.as_ref()?.version),
            }),
        ),
        ("edge", Text(|row| Some(&record(row)?.edge))),
        ("region", Text(|row| Some(record(row)?.region.as_ref()?))),
        ("class", Text(|row| Some(&record(row)?.class))),
        ("started_unix_ms", Number(|row| Some(record(row)?.started_unix_ms.0))),
        ("first_token_ms", Number(|row| record(row)?.first_token_ms)),
        ("ended_ms", Number(|row| Some(record(row)?.ended_ms))),
        ("requests", Number(|row| Some(row.item.sums().requests))),
        ("prompt_tokens", Number(|row| Some(row.item.sums().prompt_tokens))),
        ("cached_tokens", Number(|row| Some(row.item.sums().cached_tokens))),
        ("completion_tokens", Number(|row| Some(row.item.sums().completion_tokens))),
        ("outcome", Text(|row| Some(&record(row)?.outcome))),
        ("resumed", Number(|row| Some(record(row)?.resumed.into()))),
        ("price_input", Number(|row| Some(record(row)?.price?.input.nanos()))),
        ("price_cached_input", Number(|row| Some(record(row)?.price?.cached_input.nanos()))),
        ("price_output", Number(|row| Some(record(row)?.price?.output.nanos()))),
        (
            "cost_nanos",
            Number(|row| match &row.item {
                Item::Record(record) => record.cost_nanos(),
                Item::Tally(tally) => Some(tally.sums.cost_nanos),
            }),
        ),
        ("unpriced_requests", Number(|row| Some(row.item.sums().unpriced_requests))),
        ("witness", Number(|row| record(row)?.witness)),
        ("price_input_picos", Number(|row| Some(record(row)?.price?.input.0))),
        ("price_cached_input_picos", Number(|row| Some(record(row)?.price?.cached_input.0))),
        ("price_output_picos", Number(|row| Some(record(row)?.price?.output.0))),
        ("subject", Text(|row| Some(record(row)?.subject.as_ref()?))),
        ("saved_tokens", Number(|row| record(row)?.saved_tokens)),
        ("batch", Text(|row| Some(record(row)?.batch.as_ref()?))),
        ("user", Text(|row| Some(record(row)?.user.as_ref()?))),
        ("response", Text(|row| Some(record(row)?.response.as_ref()?))),
    ]
};

/// Returns the content of a file.
pub fn write(rows: &[Row]) -> Result<Bytes, ParquetError> {
    let properties = WriterProperties::builder()
        .set_compression(Compression::ZSTD(ZstdLevel::default()))
        // Their values never repeat.
        .set_column_dictionary_enabled("id".into(), false)
        .set_column_dictionary_enabled("sequence".into(), false)
        .set_created_by("rhumb".to_owned())
        .build();
    let schema = Arc::new(parse_message_type(&schema())?);
    let mut writer = SerializedFileWriter::new(Vec::new(), schema, Arc::new(properties))?;
    let mut group = writer.next_row_group()?;
    for (_, kind) in COLUMNS {
        let Some(mut column) = group.next_column()? else { break };
        match kind {
            Column::Text(text) => {
                let (texts, present) = values(rows.iter().map(text));
                column.typed::<ByteArrayType>().write_batch(&written(&texts), Some(&present), None)?;
            }
            Column::Number(number) => {
                // The schema declares the numbers as unsigned, so the bits are the same.
                let (numbers, present) = values(rows.iter().map(|row| number(row).map(u64::cast_signed)));
                column.typed::<Int64Type>().write_batch(&numbers, Some(&present), None)?;
            }
        }
        column.close()?;
    }
    group.close()?;
    writer.into_inner().map(Bytes::from)
}

/// The values that are not null, and for each row whether it has one.
fn values<T>(cells: impl Iterator<Item = Option<T>>) -> (Vec<T>, Vec<i16>) {
    let mut present = Vec::new();
    (cells.inspect(|cell| present.push(cell.is_some().into())).flatten().collect(), present)
}

/// The texts, as slices of one buffer.
fn written(texts: &[&dyn Display]) -> Vec<ByteArray> {
    let mut all = String::new();
    let ranges = Vec::from_iter(texts.iter().map(|text| {
        let begin = all.len();
        write!(all, "{text}").expect("memory takes every write");
        begin..all.len()
    }));
    let all = Bytes::from(all);
    ranges.into_iter().map(|range| all.slice(range).into()).collect()
}

/// # Errors If the file is damaged, or has a value that this release does not know.
pub fn read(file: Bytes) -> Result<Vec<Row>, BadFile> {
    let reader = SerializedFileReader::new(file)?;
    let rows = reader.metadata().file_metadata().num_rows();
    let count = usize::try_from(rows).ok().filter(|rows| *rows <= ROWS_MAX);
    let count = count.ok_or(BadFile::TooManyRows { rows })?;
    let mut columns: BTreeMap<String, Vec<Option<Cell>>> = BTreeMap::new();
    for group in 0..reader.num_row_groups() {
        let group = reader.get_row_group(group)?;
        let group_rows = usize::try_from(group.metadata().num_rows()).unwrap_or(0).min(count);
        for column in 0..group.num_columns() {
            let name = group.metadata().column(column).column_path().string();
            if !COLUMNS.iter().any(|(known, ..)| *known == name) {
                continue;
            }
            let reader = group.get_column_reader(column)?;
            let cells = cells(reader, group_rows)?.ok_or_else(|| BadFile::Type { column: name.clone() })?;
            columns.entry(name).or_default().extend(cells);
        }
    }
    (0..count).map(|row| Cells { columns: &mut columns, row }.into_row()).collect()
}

/// `None` if our files have no column of this type.
fn cells(reader: ColumnReader, rows: usize) -> Result<Option<Vec<Option<Cell>>>, ParquetError> {
    let mut present: Vec<i16> = Vec::new();
    let values: Vec<Cell> = match reader {
        ColumnReader::ByteArrayColumnReader(mut reader) => {
            let mut texts = Vec::new();
            while reader.read_records(rows, Some(&mut present), None, &mut texts)?.0 > 0 {}
            texts.iter().map(|text| Cell::Text(String::from_utf8_lossy(text.data()).into_owned())).collect()
        }
        ColumnReader::Int64ColumnReader(mut reader) => {
            let mut numbers = Vec::new();
            while reader.read_records(rows, Some(&mut present), None, &mut numbers)?.0 > 0 {}
            numbers.into_iter().map(|number| Cell::Number(number.cast_unsigned())).collect()
        }
        _ => return Ok(None),
    };
    let mut values = values.into_iter();
    // Required columns, written by other programs, have no levels.
    if present.is_empty() {
        return Ok(Some(values.map(Some).collect()));
    }
    Ok(Some(present.iter().map(|level| if *level > 0 { values.next() } else { None }).collect()))
}

/// One row of a file that is being read.
struct Cells<'a> {
    columns: &'a mut BTreeMap<String, Vec<Option<Cell>>>,
    row: usize,
}

impl Cells<'_> {
    fn into_row(mut self) -> Result<Row, BadFile> {
        let item = match self.text("kind")?.as_str() {
            RECORD => Item::Record(self.record()?.into()),
            TALLY => Item::Tally(self.tally()?),
            _ => return Err(self.bad("kind")),
        };
        Ok(Row { log: self.parsed("log")?, sequence: self.number("sequence")?, item })
    }

    fn record(&mut self) -> Result<Record, BadFile> {
        let price = match self.price("price_input", "price_input_picos")? {
            None => None,
            Some(input) => Some(Price {
                input,
                cached_input: self
                    .price("price_cached_input", "price_cached_input_picos")?
                    .ok_or_else(|| self.bad("price_cached_input"))?,
                output: self
                    .price("price_output", "price_output_picos")?
                    .ok_or_else(|| self.bad("price_output"))?,
            }),
        };
        let outcome = self.text("outcome")?;
        let outcome = Outcome::ALL.into_iter().find(|known| known.as_str() == outcome);
        Ok(Record {
            id: self.parsed("id")?,
            tenant: self.parsed("tenant")?,
            key: self.parsed("key")?,
            model: self.parsed("model")?,
            version: self.parsed("version")?,
            edge: self.parsed("edge")?,
            region: self.optional("region")?,
            class: self.parsed("class")?,
            started_unix_ms: UnixMs(self.number("started_unix_ms")?),
            first_token_ms: self.optional_number("first_token_ms")?,
            ended_ms: self.number("ended_ms")?,
            prompt_tokens: self.number("prompt_tokens")?,
            cached_tokens: self.number("cached_tokens")?,
            completion_tokens: self.number("completion_tokens")?,
            outcome: outcome.ok_or_else(|| self.bad("outcome"))?,
            resumed: self.number("resumed")?.try_into().map_err(|_| self.bad("resumed"))?,
            price,
            witness: self.optional_number("witness")?,
            subject: self.optional("subject")?,
            saved_tokens: self.optional_number("saved_tokens")?,
            batch: self.optional("batch")?,
            user: self.optional("user")?,
            response: self.optional("response")?,
        })
    }

    fn tally(&mut self) -> Result<Tally, BadFile> {
        let of = match self.optional("tenant")? {
            None => None,
            Some(tenant) => {
                let (key, model) = (self.parsed("key")?, self.parsed("model")?);
                Some(TallyOf { tenant, key, model, version: self.parsed("version")? })
            }
        };
        Ok(Tally {
            of,
            hour: self.number("hour")?,
            sums: Sums {
                requests: self.number("requests")?,
                prompt_tokens: self.number("prompt_tokens")?,
                cached_tokens: self.number("cached_tokens")?,
                completion_tokens: self.number("completion_tokens")?,
                cost_nanos: self.number("cost_nanos")?,
                unpriced_requests: self.number("unpriced_requests")?,
                saved_tokens: 0,
            },
        })
    }

    fn bad(&self, column: &'static str) -> BadFile {
        BadFile::Value { row: self.row, column }
    }

    fn take(&mut self, column: &str) -> Option<Cell> {
        self.columns.get_mut(column)?.get_mut(self.row)?.take()
    }

    fn optional_text(&mut self, column: &'static str) -> Result<Option<String>, BadFile> {
        match self.take(column) {
            None => Ok(None),
            Some(Cell::Text(text)) => Ok(Some(text)),
            Some(Cell::Number(_)) => Err(self.bad(column)),
        }
    }

    fn text(&mut self, column: &'static str) -> Result<String, BadFile> {
        self.optional_text(column)?.ok_or_else(|| self.bad(column))
    }

    fn optional<T: FromStr>(&mut self, column: &'static str) -> Result<Option<T>, BadFile> {
        let text = self.optional_text(column)?;
        text.map(|text| text.parse().map_err(|_| self.bad(column))).transpose()
    }

    fn parsed<T: FromStr>(&mut self, column: &'static str) -> Result<T, BadFile> {
        self.optional(column)?.ok_or_else(|| self.bad(column))
    }

    fn optional_number(&mut self, column: &'static str) -> Result<Option<u64>, BadFile> {
        match self.take(column) {
            None => Ok(None),
            Some(Cell::Number(number)) => Ok(Some(number)),
            Some(Cell::Text(_)) => Err(self.bad(column)),
        }
    }

    /// Files of older releases have only the first column.
    fn price(&mut self, nanos: &'static str, picos: &'static str) -> Result<Option<PerMillion>, BadFile> {
        let rounded = self.optional_number(nanos)?.map(PerMillion::from_nanos);
        Ok(self.optional_number(picos)?.map(PerMillion).or(rounded))
    }

    fn number(&mut self, column: &'static str) -> Result<u64, BadFile> {
        self.optional_number(column)?.ok_or_else(|| self.bad(column))
    }
}

/// All columns are optional, so that a later release may leave some out.
fn schema() -> String {
    let column = |(name, kind): &(&str, Column)| match kind {
        Column::Text(_) => format!("optional binary {name} (UTF8);"),
        Column::Number(_) => format!("optional int64 {name} (INTEGER(64, false));"),
    };
    format!("message usage {{ {} }}", COLUMNS.iter().map(column).collect::<Vec<_>>().join(" "))
}

fn record(row: &Row) -> Option<&Record> {
    match &row.item {
        Item::Record(record) => Some(record),
        Item::Tally(_) => None,
    }
}

const RECORD: &str = "record";
const TALLY: &str = "tally";
/// About twenty times as many as in our files. Larger files are not ours, and would need gigabytes of memory.
const ROWS_MAX: usize = 1_000_000;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tally::tests::subject;
    use proptest::prelude::*;
    use types::roll_up::LogId;

    fn tallied(numbers: [u64; 6], of: Option<TallyOf>, hour: u64) -> Item {
        let [requests, prompt_tokens, cached_tokens, completion_tokens, cost_nanos, unpriced_requests] =
            numbers;
        let sums = Sums {
            requests,
            prompt_tokens,
            cached_tokens,
            completion_tokens,
            cost_nanos,
            unpriced_requests,
            saved_tokens: 0,
        };
        Item::Tally(Tally { of, hour, sums })
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]
        #[test]
        fn rows_round_trip(
            records in prop::collection::vec(crate::record::tests::any_record(), 0..20),
            numbers: [u64; 6],
            hour: u64,
        ) {
            let items = records.into_iter().map(|record| Item::Record(record.into()));
            let items = items.chain([tallied(numbers, Some(subject(3)), hour), tallied(numbers, None, hour)]);
            let log = LogId([7; 16]);
            let rows: Vec<Row> =
                (u64::MAX - 30..).zip(items).map(|(sequence, item)| Row { log, sequence, item }).collect();
            let file = write(&rows).unwrap();
            prop_assert_eq!(read(file).unwrap(), rows);
        }

        #[test]
        fn random_bytes_are_rejected(bytes in prop::collection::vec(any::<u8>(), 0..200)) {
            prop_assert!(read(bytes.into()).is_err());
        }
    }

    #[test]
    fn damaged_file_is_an_error() {
        let log = LogId([7; 16]);
        let rows: Vec<Row> = (0..50)
            .map(|sequence| Row { log, sequence, item: tallied([sequence; 6], Some(subject(sequence)), 7) })
            .collect();
        let file = write(&rows).unwrap();
        for cut in 0..file.len() {
            assert!(read(file.slice(..cut)).is_err(), "cut at {cut}");
        }
    }
}
