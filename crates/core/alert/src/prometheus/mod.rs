//! Prometheus's rule files, and unit tests in the format of `promtool test rules`.

mod keys;
mod rule_file;
#[cfg(test)]
mod tests;
mod unit_test;

pub use keys::assign_keys;
pub use rule_file::{FileRule, RuleFile, severity, severity_mistake};
pub use unit_test::{TestFailure, TestFile, TestReport};

use peermon_promql::{Millis, notation};
use serde::de::DeserializeOwned;
use serde_saphyr::Spanned;
use std::fmt;

/// A place in a file. Lines and columns count from 1.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize)]
pub struct Position {
    /// The line.
    pub line: u64,
    /// The column, in characters.
    pub column: u64,
}

impl Position {
    /// The start of a file.
    pub const START: Position = Position { line: 1, column: 1 };

    fn of<T>(value: &Spanned<T>) -> Position {
        value.referenced.into()
    }
}

impl From<serde_saphyr::Location> for Position {
    fn from(location: serde_saphyr::Location) -> Position {
        Position {
            line: location.line().max(1),
            column: location.column().max(1),
        }
    }
}

/// Formats as `LINE:COLUMN`.
impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.line, self.column)
    }
}

/// A mistake in a file, or something in it that peermon ignores.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{position}: {message}")]
pub struct Problem {
    /// Where it is.
    pub position: Position,
    /// What is wrong, starting with the rule and field if there is one.
    pub message: String,
}

impl Problem {
    fn at<T>(value: &Spanned<T>, message: impl fmt::Display) -> Problem {
        Problem {
            position: Position::of(value),
            message: message.to_string(),
        }
    }
}

fn from_yaml<T: DeserializeOwned>(text: &str) -> Result<T, Problem> {
    serde_saphyr::from_str(text).map_err(|error| {
        let message = error.without_snippet().to_string();
        let position = error.location().map_or(Position::START, Position::from);
        let suffix = format!(" at line {}, column {}", position.line, position.column);
        Problem {
            position,
            message: message.strip_suffix(&suffix).unwrap_or(&message).into(),
        }
    })
}

/// Parses an optional duration. `context` starts the error message.
fn duration(text: Option<&Spanned<String>>, context: &str) -> Result<Option<Millis>, Problem> {
    let parse = |text: &Spanned<String>| {
        notation::duration(&text.value)
            .map_err(|error| Problem::at(text, format!("{context}: {error}")))
    };
    text.map(parse).transpose()
}
