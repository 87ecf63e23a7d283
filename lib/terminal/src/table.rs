//! Tables for people.

/// Columns are as wide as their widest cell and two spaces apart, without trailing spaces.
pub fn table<const COLUMNS: usize>(
    head: [impl Into<String>; COLUMNS],
    rows: impl IntoIterator<Item = [String; COLUMNS]>,
) -> String {
    let rows: Vec<Vec<String>> = std::iter::once(head.map(Into::into)).chain(rows).map(Vec::from).collect();
    aligned(&rows, COLUMNS)
}

/// One row of a [`table`], with a line for each column that is not empty.
pub fn record<const COLUMNS: usize>(head: [&str; COLUMNS], cells: [String; COLUMNS]) -> String {
    let filled = head.into_iter().zip(cells).filter(|(_, cell)| !cell.is_empty());
    aligned(&Vec::from_iter(filled.map(|(name, cell)| vec![name.to_lowercase(), cell])), 2)
}

/// A table for rows of any equal length; columns from `numbers_from` on are aligned right.
pub fn aligned(rows: &[Vec<String>], numbers_from: usize) -> String {
    let columns = rows.first().map_or(0, Vec::len);
    let width = |column: usize| {
        let cells = rows.iter().filter_map(|row| row.get(column));
        cells.map(|cell| cell.chars().count()).max().unwrap_or(0)
    };
    let widths: Vec<usize> = (0..columns).map(width).collect();
    let line = |row: &Vec<String>| {
        let cells = row.iter().zip(&widths).enumerate().map(|(column, (cell, width))| {
            if column < numbers_from { format!("{cell:width$}") } else { format!("{cell:>width$}") }
        });
        format!("{}\n", cells.collect::<Vec<_>>().join("  ").trim_end())
    };
    rows.iter().map(line).collect()
}

/// Text of a server on one line, and without what would control the terminal.
pub fn printable(text: &str) -> String {
    text.split(char::is_control).filter(|part| !part.is_empty()).collect::<Vec<_>>().join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn columns_are_as_wide_as_they_must_be() {
        let row = |a: &str, b: &str| [a.to_owned(), b.to_owned()];
        assert_eq!(table(row("A", "LONG"), [row("wide", "1")]), "A     LONG\nwide  1\n");
    }

    #[test]
    fn numbers_end_below_each_other() {
        let row = |cells: &[&str]| cells.iter().map(ToString::to_string).collect::<Vec<_>>();
        assert_eq!(
            aligned(&[row(&["A", "N"]), row(&["bb", "9"]), row(&["", "100"])], 1),
            "A     N\nbb    9\n    100\n"
        );
    }
}
