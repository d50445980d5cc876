//! Command output: streams, terminal detection, tables and unit formatting.

mod progress;
mod series;
mod table;
mod text;
mod units;

pub use progress::Progress;
pub use series::{brief_series_name, series_name};
pub use table::{Cell, Column, Table};
pub use text::{format_labels, sanitise, wrap};
pub use units::{age, bytes, number, parse_bytes, percent, rate, seconds, value};

use crate::Failure;
use owo_colors::Style;
use serde::Serialize;
use std::io::{self, IsTerminal, Write};
use std::os::fd::AsFd;

/// Width assumed if the terminal does not report one.
const WIDTH_DEFAULT: usize = 80;
/// Smallest width at which a table is still readable.
const WIDTH_MIN: usize = 20;

/// Column at which an entry's value starts. Leaves space for an 11-character label.
const ENTRY_INDENT: usize = 15;

/// Display properties of an output stream.
#[derive(Clone, Copy, Debug)]
pub struct Screen {
    /// Whether the stream is a terminal.
    pub terminal: bool,
    /// Width to wrap at, or `None` to disable wrapping.
    pub width: Option<usize>,
    /// Whether to use ANSI colours.
    pub colour: bool,
}

impl Screen {
    /// A pipe or a file.
    pub const PIPE: Screen = Screen {
        terminal: false,
        width: None,
        colour: false,
    };

    /// Inspects a standard stream. `NO_COLOR` and `TERM=dumb` disable colours.
    pub fn detect(stream: &(impl IsTerminal + AsFd)) -> Screen {
        if !stream.is_terminal() {
            return Screen::PIPE;
        }

        let reported = rustix::termios::tcgetwinsize(stream)
            .ok()
            .map(|w| usize::from(w.ws_col))
            .filter(|w| *w > 0);
        let from_env = || std::env::var("COLUMNS").ok().and_then(|c| c.parse().ok());
        let width = reported
            .or_else(from_env)
            .unwrap_or(WIDTH_DEFAULT)
            .max(WIDTH_MIN);
        let plain = std::env::var_os("NO_COLOR").is_some_and(|v| !v.is_empty())
            || std::env::var_os("TERM").is_some_and(|t| t == "dumb");
        Screen {
            terminal: true,
            width: Some(width),
            colour: !plain,
        }
    }

    /// Applies `style` if colours are enabled.
    pub fn paint(&self, text: &str, style: Style) -> String {
        if self.colour {
            style.style(text).to_string()
        } else {
            text.to_string()
        }
    }
}

/// A command's output streams.
pub struct Output<'a> {
    /// Standard output, for results.
    pub out: &'a mut dyn Write,
    /// Standard error, for hints and progress.
    pub hints: &'a mut dyn Write,
    /// Display properties of `out`.
    pub screen: Screen,
}

impl Output<'_> {
    /// Prints a line, with escapes for control characters other than colours.
    pub fn line(&mut self, text: &str) -> Result<(), Failure> {
        Ok(writeln!(self.out, "{}", text::escape(text))?)
    }

    /// Prints text wrapped to the terminal width.
    pub fn paragraph(&mut self, text: &str) -> Result<(), Failure> {
        self.line(&wrap(text, self.screen.width, 0))
    }

    /// Prints a label and its value, which is sanitised and wrapped with a hanging indent.
    pub fn entry(&mut self, label: &str, text: &str) -> Result<(), Failure> {
        let wrapped = wrap(
            &sanitise(text),
            self.screen
                .width
                .map(|w| w.saturating_sub(ENTRY_INDENT).max(WIDTH_MIN)),
            0,
        );
        let mut lines = wrapped.lines();
        self.line(
            format!(
                "  {label:<w$}{}",
                lines.next().unwrap_or_default(),
                w = ENTRY_INDENT - 2
            )
            .trim_end(),
        )?;
        lines.try_for_each(|l| self.line(&format!("{:ENTRY_INDENT$}{l}", "")))
    }

    /// Prints a hint to standard error, wrapped to the terminal width.
    pub fn hint(&mut self, text: &str) -> Result<(), Failure> {
        // Standard output is buffered, so the hint would otherwise overtake what it refers to.
        self.out.flush()?;
        for line in text.lines() {
            writeln!(
                self.hints,
                "{}",
                wrap(&text::escape(line), self.screen.width, 0)
            )?;
        }
        Ok(())
    }

    /// Says on standard error that a command which adds something has overwritten `what`.
    pub fn note_replaced(&mut self, what: &str) -> Result<(), Failure> {
        self.hint(&sanitise(&format!("note: replaced {what}")))
    }

    /// Prints a value as JSON, indented.
    pub fn json(&mut self, value: &impl Serialize) -> Result<(), Failure> {
        self.line(&serde_json::to_string_pretty(value).map_err(io::Error::from)?)
    }

    /// Prints the result of a change: `value` if `json` is set, or else the sentence `text`.
    pub fn result(
        &mut self,
        json: bool,
        value: &impl Serialize,
        text: &str,
    ) -> Result<(), Failure> {
        if json {
            self.json(value)
        } else {
            self.paragraph(text)
        }
    }

    /// Prints `items` if `json` is set, or else their `table`, or the hint `none` if it is empty.
    pub fn list(
        &mut self,
        json: bool,
        items: &[impl Serialize],
        table: Table,
        none: &str,
    ) -> Result<(), Failure> {
        match items {
            _ if json => self.json(&items),
            [] => self.hint(none),
            _ => table.print(self.out, self.screen),
        }
    }

    /// Prints a table in a report for people, whose cells keep their spaces in a pipe.
    pub fn prose_table(&mut self, table: Table) -> Result<(), Failure> {
        let screen = Screen {
            terminal: true,
            ..self.screen
        };
        table.print(self.out, screen)
    }

    /// Prints and flushes one JSON Lines record.
    pub fn json_line(&mut self, value: &impl Serialize) -> Result<(), Failure> {
        let line = serde_json::to_string(value).map_err(io::Error::from)?;
        self.line(&line)?;
        Ok(self.out.flush()?)
    }
}

/// Runs `f` and returns its standard output, standard error and result, for tests.
pub fn capture(
    screen: Screen,
    f: impl FnOnce(&mut Output<'_>) -> Result<(), Failure>,
) -> (String, String, Result<(), Failure>) {
    let mut out = Vec::new();
    let mut hints = Vec::new();
    let result = f(&mut Output {
        out: &mut out,
        hints: &mut hints,
        screen,
    });
    let text = |v| String::from_utf8(v).expect("commands print UTF-8");
    (text(out), text(hints), result)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn control_characters_are_escaped_in_json_and_lines() {
        let (out, hints, _) = capture(Screen::PIPE, |output| {
            output.json(&"a\u{9b}2J")?;
            output.json_line(&"\u{7f}\u{202e}é")?;
            output.line("\u{1b}[31mred\u{1b}[2J")?;
            output.hint("\u{9d}")
        });
        let expected = "\"a\\u009b2J\"\n\"\\u007f\\u202eé\"\n\u{1b}[31mred\\u001b[2J\n";
        assert_eq!(out, expected);
        assert_eq!(hints, "\\u009d\n");
    }
}
