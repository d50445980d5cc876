//! Aligned tables that fit the terminal by dropping and truncating low-priority columns.
//!
//! When piped, each cell is one whitespace-separated field, so that `awk` can split the rows. Only
//! a final column of prose (see [`Column::wraps_to`]) keeps its spaces.

use super::text::{fold, sanitise, truncate, width, wrap};
use super::{Screen, WIDTH_MIN};
use crate::Failure;
use owo_colors::Style;
use peermon_model::columns;
use std::io::Write;

/// A column's header and layout rules.
#[derive(Clone, Copy, Debug)]
pub struct Column {
    /// The text above the column.
    pub header: &'static str,
    /// Whether the cells are aligned to the right, as numbers are.
    pub align_right: bool,
    /// Columns are dropped lowest priority first; 255 is never dropped. From [`ESSENTIAL_PRIORITY`]
    /// up, a column is dropped only if shrinking the others is not enough.
    pub priority: u8,
    /// Smallest width to truncate to, or `None` if the column cannot shrink.
    pub min_width: Option<usize>,
    /// Wrap instead of truncating. Applies only to the last column.
    wraps: bool,
    /// Continue on the next line instead of truncating.
    folds: bool,
}

impl Column {
    /// Creates a left-aligned column.
    pub const fn text(header: &'static str, priority: u8) -> Self {
        Column {
            header,
            align_right: false,
            priority,
            min_width: None,
            wraps: false,
            folds: false,
        }
    }

    /// Creates a right-aligned column.
    pub const fn number(header: &'static str, priority: u8) -> Self {
        Column {
            header,
            align_right: true,
            priority,
            min_width: None,
            wraps: false,
            folds: false,
        }
    }

    /// Allows truncation down to `min_width`.
    pub const fn shrinks_to(mut self, min_width: usize) -> Self {
        self.min_width = Some(min_width);
        self
    }

    /// Allows wrapping down to `min_width` if this is the last column.
    pub const fn wraps_to(mut self, min_width: usize) -> Self {
        self.wraps = true;
        self.shrinks_to(min_width)
    }

    /// Allows folding down to `min_width`, for series, which can differ only in their last label.
    pub const fn folds_to(mut self, min_width: usize) -> Self {
        self.folds = true;
        self.shrinks_to(min_width)
    }

    /// Fits a cell's text to `max_width`. The result can have several lines.
    fn fit(&self, text: &str, max_width: usize, is_last: bool) -> String {
        if self.folds {
            fold(text, max_width)
        } else if self.wraps && is_last {
            wrap(text, Some(max_width), 0)
        } else {
            truncate(text, max_width)
        }
    }

    /// Converts a cell's text for piped output: `24 GiB` becomes `24GiB`.
    fn piped_text(&self, text: &str) -> String {
        if text.trim().is_empty() {
            "-".to_string()
        } else if self.wraps || self.folds {
            // A series keeps its spaces, so that it can be pasted into a query.
            text.to_string()
        } else {
            join_words(text, if self.align_right { "" } else { "_" })
        }
    }
}

/// Joins the words of `text` with `separator`, keeping its indentation.
fn join_words(text: &str, separator: &str) -> String {
    let indent = &text[..text.len() - text.trim_start().len()];
    let words: Vec<_> = text.split_whitespace().collect();
    format!("{indent}{}", words.join(separator))
}

/// A styled table cell.
#[derive(Clone, Debug)]
pub struct Cell {
    text: String,
    style: Style,
}

impl Cell {
    /// Creates a cell, removing control characters from `text`.
    pub fn new(text: impl AsRef<str>) -> Self {
        Cell {
            text: sanitise(text.as_ref()),
            style: Style::new(),
        }
    }

    /// Creates the placeholder for a missing value.
    pub fn unknown() -> Self {
        Cell::new("-").styled(Style::new().dimmed())
    }

    /// Formats `value`, or returns the placeholder for `None`.
    pub fn optional<T>(value: Option<T>, format: impl FnOnce(T) -> String) -> Self {
        value.map_or_else(Cell::unknown, |v| Cell::new(format(v)))
    }

    /// Sets the style.
    pub fn styled(mut self, style: Style) -> Self {
        self.style = style;
        self
    }
}

/// Spaces between columns.
const GAP: usize = 2;
/// Columns below this priority are dropped before any text shrinks below [`READABLE_WIDTH`].
const ESSENTIAL_PRIORITY: u8 = 200;
/// Enough for a typical host name or address.
const READABLE_WIDTH: usize = 20;

/// A table with a header row.
#[derive(Debug)]
pub struct Table {
    columns: Vec<Column>,
    rows: Vec<Vec<Cell>>,
}

impl Table {
    /// Creates an empty table.
    pub fn new(columns: &[Column]) -> Self {
        Table {
            columns: columns.to_vec(),
            rows: Vec::new(),
        }
    }

    /// Appends a row, which must have one cell per column.
    pub fn row(&mut self, cells: Vec<Cell>) {
        debug_assert_eq!(cells.len(), self.columns.len());
        self.rows.push(cells);
    }

    /// Prints the table, fitted to the screen width.
    pub fn print(mut self, out: &mut dyn Write, screen: Screen) -> Result<(), Failure> {
        if !screen.terminal {
            for row in &mut self.rows {
                for (cell, column) in row.iter_mut().zip(&self.columns) {
                    cell.text = column.piped_text(&cell.text);
                }
            }
        }

        let layout = self.layout(screen.width);
        let bold = Style::new().bold();
        let headers: Vec<_> = self
            .columns
            .iter()
            .map(|c| Cell {
                text: join_words(c.header, if screen.terminal { " " } else { "_" }),
                style: bold,
            })
            .collect();

        for row in std::iter::once(&headers).chain(&self.rows) {
            self.print_row(row, &layout, out, screen)?;
        }
        Ok(())
    }

    fn print_row(
        &self,
        row: &[Cell],
        layout: &[(usize, usize)],
        out: &mut dyn Write,
        screen: Screen,
    ) -> Result<(), Failure> {
        let fit = |(i, &(column, max_width)): (usize, &(usize, usize))| {
            self.columns[column].fit(&row[column].text, max_width, i + 1 == layout.len())
        };
        let texts: Vec<String> = layout.iter().enumerate().map(fit).collect();
        let mut cells: Vec<_> = texts.iter().map(|text| text.lines()).collect();
        let height = cells.iter().map(|lines| lines.clone().count());

        for _ in 0..height.fold(1, usize::max) {
            let mut line = String::new();
            // Padding is deferred so that lines have no trailing spaces.
            let mut pending_spaces = 0;
            for (lines, &(column, max_width)) in cells.iter_mut().zip(layout) {
                let text = lines.next().unwrap_or_default();
                let pad = max_width.saturating_sub(width(text));
                let (before, after) = if self.columns[column].align_right {
                    (pad, 0)
                } else {
                    (0, pad)
                };
                pending_spaces += before;
                if !text.is_empty() {
                    line.push_str(&" ".repeat(pending_spaces));
                    line.push_str(&screen.paint(text, row[column].style));
                    pending_spaces = 0;
                }
                pending_spaces += after + GAP;
            }
            writeln!(out, "{line}")?;
        }
        Ok(())
    }

    /// A column without any value is the first to go.
    fn priority(&self, column: usize) -> u8 {
        let is_blank = !self.rows.is_empty() && self.rows.iter().all(|row| row[column].text == "-");
        match self.columns[column].priority {
            u8::MAX => u8::MAX,
            _ if is_blank => 0,
            priority => priority,
        }
    }

    /// Returns the index and width of each visible column.
    fn layout(&self, max_width: Option<usize>) -> Vec<(usize, usize)> {
        let natural_width = |i: usize| {
            self.rows
                .iter()
                .map(|r| width(&r[i].text))
                .max()
                .unwrap_or(0)
                .max(width(self.columns[i].header))
        };
        let widths: Vec<usize> = (0..self.columns.len()).map(natural_width).collect();
        let Some(max_width) = max_width.map(|m| m.max(WIDTH_MIN)) else {
            return widths.into_iter().enumerate().collect();
        };

        // The width of these columns if each shrinks as far as it may, but not below `floor`.
        let total = |chosen: &[usize], floor: usize| {
            let shrunk = chosen.iter().map(|i| match self.columns[*i].min_width {
                Some(min_width) => widths[*i].min(min_width.max(floor)),
                None => widths[*i],
            });
            shrunk.sum::<usize>() + GAP * (chosen.len() - 1)
        };
        let priorities = Vec::from_iter((0..self.columns.len()).map(|i| self.priority(i)));
        let chosen = columns::choose(
            priorities.iter().copied().enumerate(),
            |chosen| match chosen {
                [] | [_] => true,
                [.., next] => match priorities[*next] {
                    u8::MAX => true,
                    ESSENTIAL_PRIORITY.. => total(chosen, 0) <= max_width,
                    _ => total(chosen, READABLE_WIDTH) <= max_width,
                },
            },
        );
        let mut shown: Vec<_> = chosen.iter().map(|i| (*i, widths[*i])).collect();

        // Shrink low-priority columns first, so that names stay complete enough to copy.
        let mut excess = total(&chosen, usize::MAX).saturating_sub(max_width);
        let mut order: Vec<usize> = (0..shown.len()).collect();
        order.sort_by_key(|position| self.columns[shown[*position].0].priority);
        for position in order {
            let (column, w) = &mut shown[position];
            let spare = self.columns[*column]
                .min_width
                .map_or(0, |min_width| w.saturating_sub(min_width));
            *w -= spare.min(excess);
            excess -= spare.min(excess);
        }
        shown
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(max_width: Option<usize>, expected: &str) {
        let mut table = Table::new(&[
            Column::text("NAME", 255).shrinks_to(6),
            Column::text("STATE", 200),
            Column::number("MEM", 210),
            Column::text("NOTE", 10),
        ]);
        for (name, state, mem, note) in [
            ("a", "alive", "1 GiB", "first\u{1b}[2J"),
            ("機械-two", "down", "-", ""),
            ("a-long-name-that-goes-on", "alive", "24 GiB", "x"),
        ] {
            table.row(
                [name, state, mem, note]
                    .into_iter()
                    .map(Cell::new)
                    .collect(),
            );
        }

        let mut out = Vec::new();
        table
            .print(
                &mut out,
                Screen {
                    width: max_width,
                    terminal: true,
                    colour: false,
                },
            )
            .expect("write to a Vec");
        assert_eq!(
            String::from_utf8(out).expect("UTF-8"),
            expected,
            "width {max_width:?}"
        );
    }

    #[test]
    fn series_are_folded_on_a_terminal_and_stay_selectors_in_a_pipe() {
        let print = |screen| {
            let series = Column::text("SERIES", 255).folds_to(8);
            let mut table = Table::new(&[series, Column::number("VALUE", 255)]);
            table.row(vec![Cell::new(r#"name{a="x y",b="z"}"#), Cell::new("1")]);
            let (text, ..) = crate::output::capture(screen, |o| table.print(o.out, o.screen));
            text.lines().skip(1).collect::<Vec<_>>().join("|")
        };
        let narrow = Screen {
            terminal: true,
            width: Some(20),
            colour: false,
        };
        assert_eq!(print(narrow), r#"name{a="x y",      1|  b="z"}"#);
        assert_eq!(print(Screen::PIPE), r#"name{a="x y",b="z"}      1"#);
    }

    #[test]
    fn columns_are_dropped_and_truncated_to_fit() {
        check(
            None,
            "\
NAME                      STATE     MEM  NOTE
a                         alive   1 GiB  first[2J
機械-two                  down        -
a-long-name-that-goes-on  alive  24 GiB  x
",
        );
        check(
            Some(45),
            "\
NAME                  STATE     MEM  NOTE
a                     alive   1 GiB  first[2J
機械-two              down        -
a-long-name-that-go…  alive  24 GiB  x
",
        );
        check(
            Some(40),
            "\
NAME                      STATE     MEM
a                         alive   1 GiB
機械-two                  down        -
a-long-name-that-goes-on  alive  24 GiB
",
        );
        check(
            Some(24),
            "\
NAME       STATE     MEM
a          alive   1 GiB
機械-two   down        -
a-long-n…  alive  24 GiB
",
        );
    }

    #[test]
    fn piped_cells_are_single_fields_except_trailing_prose() {
        let mut table = Table::new(&[
            Column::text("MOUNT POINT", 255),
            Column::number("SIZE", 255),
            Column::text("PROBLEM", 255).wraps_to(10),
        ]);
        table.row(["/my data", "24 GiB", "is full"].map(Cell::new).to_vec());
        table.row(["", "0 B", ""].map(Cell::new).to_vec());

        let mut out = Vec::new();
        table.print(&mut out, Screen::PIPE).expect("write to a Vec");
        let expected = "\
MOUNT_POINT   SIZE  PROBLEM
/my_data     24GiB  is full
-               0B  -
";
        assert_eq!(String::from_utf8(out).expect("UTF-8"), expected);
    }

    #[test]
    fn last_column_wraps() {
        let mut table = Table::new(&[
            Column::text("NAME", 255).shrinks_to(3),
            Column::text("SOURCE", 220).shrinks_to(4),
            Column::text("HELP", 230).wraps_to(10),
        ]);
        table.row(
            ["node-1", "measured", "What it says to people."]
                .map(Cell::new)
                .to_vec(),
        );

        let mut out = Vec::new();
        table
            .print(
                &mut out,
                Screen {
                    width: Some(25),
                    terminal: true,
                    colour: false,
                },
            )
            .expect("write to a Vec");
        let expected = "\
NAME    SOU…  HELP
node-1  mea…  What it
              says to
              people.
";
        assert_eq!(String::from_utf8(out).expect("UTF-8"), expected);
    }

    #[test]
    fn styles_do_not_affect_alignment() {
        let mut table = Table::new(&[Column::text("A", 255), Column::number("B", 255)]);
        table.row(vec![
            Cell::new("x").styled(Style::new().red()),
            Cell::new("1"),
        ]);
        let mut out = Vec::new();
        table
            .print(
                &mut out,
                Screen {
                    terminal: true,
                    width: Some(80),
                    colour: true,
                },
            )
            .expect("write to a Vec");
        assert_eq!(
            String::from_utf8(out).expect("UTF-8"),
            "\u{1b}[1mA\u{1b}[0m  \u{1b}[1mB\u{1b}[0m\n\u{1b}[31mx\u{1b}[0m  1\n"
        );
    }
}
