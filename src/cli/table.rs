//! Aligned text tables.

use std::io::Write;

use bytesize::ByteSize;
use tabwriter::TabWriter;

/// Rows below a header of column names.
pub(crate) struct Table {
    rows: Vec<Vec<String>>,
}

impl Table {
    /// Creates a table with these columns.
    pub(crate) fn new(columns: &[&str]) -> Self {
        Self { rows: vec![columns.iter().map(|column| column.to_uppercase()).collect()] }
    }

    /// Creates a table of names and values, without a header.
    pub(crate) fn of_pairs<'a>(pairs: impl IntoIterator<Item = (&'a str, String)>) -> Self {
        let row = |(name, value): (&str, String)| vec![name.to_owned(), visible(&value)];
        Self { rows: pairs.into_iter().map(row).collect() }
    }

    /// Adds a row.
    pub(crate) fn row<const N: usize>(&mut self, cells: [String; N]) {
        self.rows.push(cells.iter().map(|cell| visible(cell)).collect());
    }

    /// Removes the last column if it has no values.
    pub(crate) fn trim(&mut self) {
        if self.rows.iter().skip(1).all(|row| row.last().is_none_or(String::is_empty)) {
            for row in self.rows.iter_mut() {
                let _ = row.pop();
            }
        }
    }

    /// Renders the table, without a trailing newline.
    pub(crate) fn text(&self) -> String {
        let mut aligned = TabWriter::new(Vec::new()).minwidth(0).padding(2);
        // A tab ends each cell, the last one too, so that every cell counts for the width of its
        // column.
        let lines = self.rows.iter().map(|row| row.iter().map(|cell| format!("{cell}\t")).collect::<String>());
        let text = lines.collect::<Vec<_>>().join("\n");
        aligned.write_all(text.as_bytes()).and_then(|()| aligned.flush()).expect("writing to memory does not fail");
        let text = aligned.into_inner().expect("it was flushed");
        String::from_utf8_lossy(&text).lines().map(str::trim_end).collect::<Vec<_>>().join("\n")
    }
}

/// Replaces control characters, so that untrusted text cannot control the terminal.
pub(super) fn visible(text: &str) -> String {
    text.chars().map(|c| if c.is_control() { '\u{fffd}' } else { c }).collect()
}

/// Formats a size, such as `1.5 KiB`.
pub(crate) fn bytes_text(bytes: u64) -> String {
    ByteSize(bytes).display().iec().to_string()
}

/// Formats the share of hits. It rounds down, so that 100 % means no miss.
pub(crate) fn hit_ratio(hits: u64, misses: u64) -> String {
    let permille = hits.saturating_mul(1_000).checked_div(hits.saturating_add(misses));
    permille.map_or_else(|| "-".to_owned(), |permille| format!("{} %", permille as f64 / 10.0))
}

/// Formats a boolean as `yes` or `no`.
pub(crate) fn yes_no(value: bool) -> String {
    if value { "yes" } else { "no" }.to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bytes_are_shown_in_the_largest_unit_that_fits() {
        let told = [0, 1023, 1024, 1_572_864, u64::MAX].map(bytes_text);
        assert_eq!(told, ["0 B", "1023 B", "1.0 KiB", "1.5 MiB", "16.0 EiB"]);
    }

    #[test]
    fn columns_are_as_wide_as_their_widest_cell() {
        let mut table = Table::new(&["node", "state"]);
        table.row(["n1".into(), "ready".into()]);
        table.row(["a-long-name".into(), String::new()]);
        assert_eq!(table.text(), "NODE         STATE\nn1           ready\na-long-name");
    }

    #[test]
    fn pairs_stand_side_by_side() {
        let table = Table::of_pairs([("keys", "12".into()), ("under replicated", "0".into())]);
        assert_eq!(table.text(), "keys              12\nunder replicated  0");
    }

    #[test]
    fn foreign_text_does_not_control_the_terminal() {
        let mut table = Table::new(&["error"]);
        table.row(["\u{1b}[31mred\n".into()]);
        assert_eq!(table.text(), "ERROR\n\u{fffd}[31mred\u{fffd}");
    }
}
