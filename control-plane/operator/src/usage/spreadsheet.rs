//! A report as CSV, for spreadsheets. Pure.

use super::{Amounts, Report, Row};
use csv::{QuoteStyle, Terminator, WriterBuilder};
use types::roll_up::Dimension;

impl Report {
    /// One line for each row, and none for the totals, so that a column can be summed. `by` is that of the query.
    pub fn to_csv(&self, by: &[Dimension]) -> String {
        let groups =
            by.iter().flat_map(|by| [Some(by.to_string()), has_name(*by).then(|| format!("{by}_name"))]);
        let head =
            PERIOD.map(str::to_owned).into_iter().chain(groups.flatten()).chain(AMOUNTS.map(str::to_owned));
        write([head.collect()].into_iter().chain(self.by.iter().map(|row| self.cells(row))))
    }

    /// What to save it as.
    pub fn file_name(&self) -> String {
        format!("usage-{}-{}.csv", self.from, self.to)
    }

    fn cells(&self, row: &Row) -> Vec<String> {
        let groups = row.group.iter().flat_map(|(by, value)| {
            let name = if *by == Dimension::Key { &row.key_name } else { &row.version_name };
            [Some(value.as_str()), has_name(*by).then(|| name.as_deref().unwrap_or_default())]
        });
        let Amounts {
            requests,
            prompt_tokens,
            cached_tokens,
            completion_tokens,
            cost,
            unpriced_requests,
            saved_tokens,
        } = row.amounts;
        let counts = [requests, unpriced_requests, prompt_tokens, cached_tokens, completion_tokens];
        let texts = [self.from.as_str(), &self.to].into_iter().chain(groups.flatten()).map(as_text);
        texts
            .chain(counts.map(|count| count.to_string()))
            .chain([cost.to_string(), saved_tokens.to_string()])
            .collect()
    }
}

pub(super) fn write(records: impl Iterator<Item = Vec<String>>) -> String {
    let mut writer = WriterBuilder::new();
    writer.terminator(Terminator::CRLF).quote_style(QuoteStyle::NonNumeric);
    let mut writer = writer.from_writer(Vec::from(BYTE_ORDER_MARK));
    for record in records {
        writer.write_record(record).expect("all records have the same length, and go to memory");
    }
    String::from_utf8_lossy(&writer.into_inner().unwrap_or_default()).into_owned()
}

fn has_name(by: Dimension) -> bool {
    matches!(by, Dimension::Key | Dimension::Version)
}

/// Puts an apostrophe before what a spreadsheet would run as a formula. In many countries, cells also begin at semicolons.
pub(super) fn as_text(cell: &str) -> String {
    let guarded = |part: &str| {
        let start = part.trim_start_matches(|letter: char| letter.is_whitespace() || letter == '"');
        format!("{}{part}", if start.starts_with(FORMULA_STARTS) { "'" } else { "" })
    };
    cell.split_inclusive(';').map(guarded).collect()
}

/// Without it, Excel reads names in the host's legacy encoding.
const BYTE_ORDER_MARK: &str = "\u{feff}";
const FORMULA_STARTS: [char; 8] = ['=', '+', '-', '@', '＝', '＋', '－', '＠'];
const PERIOD: [&str; 2] = ["from", "to"];
const AMOUNTS: [&str; 7] = [
    "requests",
    "unpriced_requests",
    "prompt_tokens",
    "cached_tokens",
    "completion_tokens",
    "cost",
    "saved_tokens",
];

#[cfg(test)]
mod tests {
    use super::*;
    use types::roll_up::Sums;

    #[test]
    fn names_stay_text_and_amounts_numbers() {
        let amounts = Sums { requests: 2, cost_nanos: 1_500_000_000, ..Sums::default() }.into();
        let row = |name: &str| Row {
            group: vec![(Dimension::Key, "k".to_owned())],
            version_name: None,
            key_name: Some(name.to_owned()),
            amounts,
        };
        let by = ["=1+1", " @SUM(A1)", "a;-2", "Zoë, \"ci\""].map(row).into();
        let report = Report {
            totals: amounts,
            from: "f".into(),
            to: "t".into(),
            revision: 1,
            by,
            reservations: Vec::new(),
            notes: Vec::new(),
        };
        let csv = report.to_csv(&[Dimension::Key]);
        let mut lines = csv.split_terminator("\r\n");
        assert!(
            lines.next().unwrap().starts_with("\u{feff}\"from\",\"to\",\"key\",\"key_name\",\"requests\",")
        );
        let expected = ["'=1+1", "' @SUM(A1)", "a;'-2", "Zoë, \"\"ci\"\""];
        assert_eq!(
            Vec::from_iter(lines),
            expected.map(|name| format!(r#""f","t","k","{name}",2,0,0,0,0,1.5,0"#))
        );
    }
}
