//! Reads recorded arrivals in the forms in which traces are published. Pure.
//!
//! Tables have one of the [`TABLES`] of columns, in any case and with any usual separator. JSON lines have `timestamp`,
//! `input_length`, `output_length` and often `hash_ids`, one id for each block of the prompt, so that equal leading ids
//! mean a shared prefix.

mod cells;

use cells::Decimals;
use serde::Deserialize;
use serde::de::IgnoredAny;
use std::ops::Range;
use std::time::Duration;

/// A trace, ordered by time; the first row is at 0.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Trace {
    pub form: Form,
    pub rows: Vec<Row>,
    /// The ids of all rows, one row after the other.
    pub ids: Vec<u64>,
}

/// Publishers use the same names for different units.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Form {
    pub publisher: &'static str,
    pub times: Times,
    /// The prompt tokens per id.
    pub block_tokens: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Times {
    Dates,
    Seconds,
    Milliseconds,
}

types::text_enum! { Times {
    Dates: "dates",
    Seconds: "seconds",
    Milliseconds: "milliseconds",
} }

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Row {
    pub at: Duration,
    pub prompt_tokens: u64,
    pub output_tokens: u64,
    /// The row's part of the ids.
    pub ids: Range<usize>,
}

#[derive(Debug, thiserror::Error)]
pub enum TraceError {
    #[error("line {line}: {reason}")]
    Line { line: usize, reason: String },
    #[error("the trace has no arrivals")]
    Empty,
    #[error(
        "it must begin with the columns of Azure (TIMESTAMP,ContextTokens,GeneratedTokens), BurstGPT or Vidur, or with a \
         line of Mooncake or Qwen-Bailian ({{\"timestamp\": …, \"input_length\": …, \"output_length\": …}})"
    )]
    UnknownFormat,
}

#[derive(Deserialize)]
struct JsonLine {
    timestamp: f64,
    input_length: u64,
    output_length: u64,
    #[serde(default)]
    hash_ids: Vec<u64>,
    /// Only Qwen-Bailian has it.
    chat_id: Option<IgnoredAny>,
}

/// A row, and its time in microseconds since the Unix epoch or since the start of the trace.
type Timed = (i128, Row);

/// Rows can be in any order, as in merged traces.
pub fn read(text: &str) -> Result<Trace, TraceError> {
    let mut ids = Vec::new();
    let (form, timed) = match text.trim_start().chars().next() {
        None => return Err(TraceError::Empty),
        Some('{') => json_lines(text, &mut ids)?,
        Some(_) => table(text)?,
    };
    let first = timed.iter().map(|(micros, _)| *micros).min().ok_or(TraceError::Empty)?;
    let since_first = |micros: i128| Duration::from_micros(u64::try_from(micros - first).unwrap_or(u64::MAX));
    let mut rows: Vec<Row> =
        timed.into_iter().map(|(micros, row)| Row { at: since_first(micros), ..row }).collect();
    rows.sort_by_key(|row| row.at);
    Ok(Trace { form, rows, ids })
}

fn json_lines(text: &str, ids: &mut Vec<u64>) -> Result<(Form, Vec<Timed>), TraceError> {
    let (mut form, mut timed) = (None, Vec::new());
    for (line, text) in (1..).zip(text.lines()).filter(|(_, text)| !text.trim().is_empty()) {
        let rejected = |reason| TraceError::Line { line, reason };
        let parsed: JsonLine = serde_json::from_str(text).map_err(|error| rejected(plain(&error)))?;
        let times = form.get_or_insert(if parsed.chat_id.is_some() { QWEN_BAILIAN } else { MOONCAKE }).times;
        let micros = micros(parsed.timestamp, times);
        let micros = micros
            .ok_or_else(|| rejected(format!("timestamp: {} is not a time in {times}", parsed.timestamp)))?;
        let begin = ids.len();
        ids.extend(parsed.hash_ids);
        timed.push((
            micros,
            row(parsed.input_length, parsed.output_length, begin..ids.len()).map_err(rejected)?,
        ));
    }
    Ok((form.ok_or(TraceError::Empty)?, timed))
}

/// Serde's message without its "at line 1", because the real line number is known.
fn plain(error: &serde_json::Error) -> String {
    let text = error.to_string();
    text.rsplit_once(" at line ").map_or(text.clone(), |(reason, _)| reason.to_owned())
}

/// The header of a table.
struct Header {
    form: Form,
    separator: u8,
    /// The places and names of time, prompt tokens and output tokens. Other columns are ignored.
    columns: [(usize, &'static str); 3],
}

fn table(text: &str) -> Result<(Form, Vec<Timed>), TraceError> {
    // Spreadsheets may have a title above the header.
    let mut end = 0;
    let header = text.split_inclusive(['\n', '\r']).take(TITLE_LINES_MAX).find_map(|line| {
        end += line.len();
        Header::parse(line)
    });
    let header = header.ok_or(TraceError::UnknownFormat)?;
    let mut decimals = Decimals { mark: (header.separator == b',').then_some('.') };
    let mut timed = Vec::new();
    for record in reader(&text[end..], header.separator).records() {
        let record = record.expect("any text is a flexible table");
        if record.iter().any(|cell| !cell.is_empty()) {
            timed.push(header.row(&record, &mut decimals).map_err(|reason| {
                // The library's position may lie before empty lines, and it counts only some kinds of line ends.
                let from = end + record.position().map_or(0, |position| position.byte() as usize);
                let begin = text.len() - text[from..].trim_start_matches(['\r', '\n']).len();
                let line = text[..begin].replace("\r\n", "\n").matches(['\r', '\n']).count() + 1;
                TraceError::Line { line, reason }
            })?);
        }
    }
    Ok((header.form, timed))
}

fn reader(text: &str, separator: u8) -> csv::Reader<&[u8]> {
    let mut builder = csv::ReaderBuilder::new();
    builder
        .delimiter(separator)
        .has_headers(false)
        .flexible(true)
        .trim(csv::Trim::All)
        .from_reader(text.as_bytes())
}

impl Header {
    fn parse(line: &str) -> Option<Self> {
        let letters = |name: &str| name.to_lowercase().replace(|letter: char| !letter.is_alphanumeric(), "");
        b",;\t|".iter().find_map(|&separator| {
            let names: Vec<String> =
                reader(line, separator).records().next()?.ok()?.iter().map(letters).collect();
            let column = |wanted| Some((names.iter().position(|name| *name == letters(wanted))?, wanted));
            TABLES.iter().find_map(|(form, [time, prompt, output])| {
                Some(Self {
                    form: *form,
                    separator,
                    columns: [column(time)?, column(prompt)?, column(output)?],
                })
            })
        })
    }

    fn row(&self, record: &csv::StringRecord, decimals: &mut Decimals) -> Result<Timed, String> {
        let [time, prompt, output] = self.columns.map(|(at, name)| {
            record.get(at).map(|text| (name, text)).ok_or_else(|| format!("{name}: missing in this line"))
        });
        let rejected = |(name, text): (&str, &str), why: &str| {
            format!("{name}: {:?} {why}", text.chars().take(40).collect::<String>())
        };
        let time = time?;
        let micros = match self.form.times {
            Times::Dates => cells::moment(time.1)
                .ok_or_else(|| rejected(time, "is not a time such as 2023-11-16 18:15:46.6805900"))?,
            times => {
                let number = decimals.read(time.1).map_err(|bad| rejected(time, &bad.to_string()))?;
                micros(number, times).ok_or_else(|| rejected(time, "is not a number of seconds"))?
            }
        };
        let tokens = |cell: (&str, &str)| {
            cells::count(cell.1).ok_or_else(|| rejected(cell, "is not a number of tokens"))
        };
        Ok((micros, row(tokens(prompt?)?, tokens(output?)?, 0..0)?))
    }
}

fn micros(number: f64, times: Times) -> Option<i128> {
    let micros = number * if times == Times::Milliseconds { 1e3 } else { 1e6 };
    (0.0..=MICROS_MAX).contains(&micros).then(|| micros.round() as i128)
}

fn row(prompt_tokens: u64, output_tokens: u64, ids: Range<usize>) -> Result<Row, String> {
    match prompt_tokens.max(output_tokens) {
        ..=TOKENS_MAX => Ok(Row { at: Duration::ZERO, prompt_tokens, output_tokens, ids }),
        tokens => Err(format!("{tokens} tokens are too many (the maximum is {TOKENS_MAX})")),
    }
}

/// The prompt tokens per id in Mooncake's traces.
pub const BLOCK_TOKENS: u64 = 512;
const MOONCAKE: Form = Form { publisher: "Mooncake", times: Times::Milliseconds, block_tokens: BLOCK_TOKENS };
const QWEN_BAILIAN: Form = Form { publisher: "Qwen-Bailian", times: Times::Seconds, block_tokens: 16 };
/// The columns for time, prompt tokens and output tokens.
const TABLES: [(Form, [&str; 3]); 3] = [
    (
        Form { publisher: "Azure", times: Times::Dates, ..MOONCAKE },
        ["TIMESTAMP", "ContextTokens", "GeneratedTokens"],
    ),
    (
        Form { publisher: "BurstGPT", times: Times::Seconds, ..MOONCAKE },
        ["Timestamp", "Request tokens", "Response tokens"],
    ),
    (
        Form { publisher: "Vidur", times: Times::Seconds, ..MOONCAKE },
        ["arrived_at", "num_prefill_tokens", "num_decode_tokens"],
    ),
];
const TITLE_LINES_MAX: usize = 20;
/// A day of a busy fleet. Held in memory, because arrivals must not wait for a disk.
pub const BYTES_MAX: u64 = 256 << 20;
/// Ten times the longest contexts.
pub const TOKENS_MAX: u64 = 10_000_000;
/// A hundred years; more is in another unit.
const MICROS_MAX: f64 = 36_500.0 * 86_400e6;

#[cfg(test)]
mod tests {
    use super::*;

    const AZURE: &str = "TIMESTAMP,ContextTokens,GeneratedTokens";

    fn rejected(text: &str) -> String {
        read(text).unwrap_err().to_string()
    }

    fn shapes(trace: &Trace) -> Vec<(u64, u64, u64)> {
        let shape = |row: &Row| (row.at.as_micros() as u64, row.prompt_tokens, row.output_tokens);
        trace.rows.iter().map(shape).collect()
    }

    #[test]
    fn an_azure_trace_is_read() {
        let text = format!("{AZURE}\r\n2024-02-28 23:59:59.5000000,10,20\r\n\n2024-02-29 00:00:01,30,0\r\n");
        let trace = read(&text).unwrap();
        assert_eq!(shapes(&trace), [(0, 10, 20), (1_500_000, 30, 0)]);
        let text = "a,GeneratedTokens,TIMESTAMP,ContextTokens\nx,2,2024-05-10T01:00:00.009930+01:00,1\n\
                    x,4,2024-05-10 00:00:00.019930+00:00,3";
        assert_eq!(shapes(&read(text).unwrap()), [(0, 1, 2), (10_000, 3, 4)]);
    }

    #[test]
    fn a_mooncake_trace_is_read() {
        let text = "{\"timestamp\": 3000, \"input_length\": 600, \"output_length\": 5, \"hash_ids\": [0, 7]}\n\
                    {\"timestamp\": 1000.5, \"input_length\": 9, \"output_length\": 6, \"extra\": null}\n";
        let trace = read(text).unwrap();
        assert_eq!(shapes(&trace), [(0, 9, 6), (1_999_500, 600, 5)], "by time, from the first");
        assert_eq!(trace.ids[trace.rows[1].ids.clone()], [0, 7]);
        assert!(trace.rows[0].ids.is_empty());
    }

    #[test]
    fn bad_lines_are_rejected_by_their_number() {
        let azure = |line: &str| rejected(&format!("{AZURE}\n2024-01-01 00:00:00,1,1\n{line}\n"));
        assert_eq!(
            azure("2024-01-01 00:00:00,-1,1"),
            "line 3: ContextTokens: \"-1\" is not a number of tokens"
        );
        assert_eq!(azure("2024-01-01 00:00:00,1"), "line 3: GeneratedTokens: missing in this line");
        assert!(
            azure("2024-01-01 00:00:00,1,99999999999").starts_with("line 3: 99999999999 tokens are too many")
        );
        for bad in
            ["", "x", "2024-01-01", "2024-02-30 00:00:00", "2024-01-01 25:00:00", "2024-01-01 00:00:00.x"]
        {
            assert!(azure(&format!("{bad},1,1")).starts_with("line 3: TIMESTAMP: "), "{bad}");
        }
        for bad in ["--128:00", "-+1:00", "+1:-1", "+25:60", "+300:00", "+1", "Z1:00", "+", "-:"] {
            let line = azure(&format!("2024-01-01 00:00:00{bad},1,1"));
            assert!(line.starts_with("line 3: TIMESTAMP: "), "{bad}: {line}");
        }
        let mooncake = |line: &str| {
            rejected(&format!("{{\"timestamp\":0,\"input_length\":1,\"output_length\":1}}\n\n{line}"))
        };
        assert_eq!(mooncake("{\"timestamp\":0,\"input_length\":1}"), "line 3: missing field `output_length`");
        assert!(
            mooncake("{\"timestamp\":-1,\"input_length\":1,\"output_length\":1}")
                .starts_with("line 3: timestamp")
        );
        assert!(mooncake("{\"timestamp\":1,").starts_with("line 3: EOF"));
        assert!(mooncake(&"[".repeat(100_000)).starts_with("line 3: "));
    }

    #[test]
    fn what_is_no_trace_is_rejected() {
        assert_eq!(rejected(""), "the trace has no arrivals");
        assert_eq!(rejected("\n\n"), "the trace has no arrivals");
        assert_eq!(rejected(AZURE), "the trace has no arrivals");
        for garbage in ["hello", "TIMESTAMP,ContextTokens\n1,2", "[1,2]", "\u{1}\u{2}"] {
            assert!(rejected(garbage).starts_with("it must begin with"), "{garbage:?}");
        }
    }

    #[test]
    fn each_publisher_has_its_own_unit() {
        let line = |time: &str, more: &str| {
            format!(r#"{{"timestamp":{time},"input_length":1,"output_length":2{more}}}"#)
        };
        for (text, block_tokens) in [
            (format!("{}\n{}", line("1000", ""), line("2500", "")), 512),
            (format!("{}\n{}", line("1", r#","chat_id":7"#), line("2.5", r#","chat_id":8"#)), 16),
            ("Timestamp,Model,Request tokens,Response tokens\n1,a,1,2\n2.500,a,1,2".to_owned(), 512),
            ("arrived_at,num_prefill_tokens,num_decode_tokens\n0.0,1,2\n1.5,1,2".to_owned(), 512),
        ] {
            let trace = read(&text).unwrap();
            assert_eq!(
                (shapes(&trace), trace.form.block_tokens),
                (vec![(0, 1, 2), (1_500_000, 1, 2)], block_tokens),
                "{text}"
            );
        }
    }

    #[test]
    fn a_table_is_read_as_spreadsheets_save_it() {
        for text in [
            "sep=;\r\nArrived At;NUM_PREFILL_TOKENS;num_decode_tokens\r\n0,0;1.234;2\r\n;;\r\n1.000,5;1 000;2,0",
            "arrived_at\tnum_prefill_tokens\tnum_decode_tokens\r0\t1'234\t2\r1000.500\t1000\t2",
            "\"arrived_at\",note,num_prefill_tokens,num_decode_tokens\n0,\"a,\nb\",\"1,234\",2\n\"1,000.5\",,1000.0,2",
        ] {
            assert_eq!(shapes(&read(text).unwrap()), [(0, 1234, 2), (1_000_500_000, 1000, 2)], "{text}");
        }
        let table = |row: &str| {
            rejected(&format!("Title\r\narrived_at;num_prefill_tokens;num_decode_tokens\r\n\r\n{row}"))
        };
        assert!(
            table("1.234;1;1").starts_with("line 4: arrived_at: \"1.234\" may have decimals or thousands")
        );
        assert_eq!(table("1;1,5;1"), "line 4: num_prefill_tokens: \"1,5\" is not a number of tokens");
    }
}
