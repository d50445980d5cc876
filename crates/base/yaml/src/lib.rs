//! Reads the YAML files of Prometheus and Alertmanager.
//!
//! [`from_str`] decodes a file and stops at its first mistake. A [`Document`] is decoded part by part,
//! so that one pass finds every mistake, and the other parts can be kept.

mod decode;
mod document;
mod fields;
#[cfg(test)]
mod tests;

pub use document::{Document, Fields, Node};
pub use fields::{Row, SECTIONS, Section};
pub use serde_saphyr::Spanned;

use serde::de::{DeserializeOwned, IgnoredAny};
use std::collections::BTreeMap;
use std::fmt;

/// The values, and the bytes of text, by which aliases may make a file larger than it could be without them.
const ALIAS_VALUES_MAX: usize = 25_000;
const ALIAS_BYTES_MAX: usize = 4 << 20;
/// The values of any file. Each takes about 200 bytes in a [`Document`].
const VALUES_MAX: usize = 250_000;

/// A place in a file. Lines and columns count from 1.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, serde::Serialize)]
pub struct Position {
    /// The line.
    pub line: u64,
    /// The column, in characters.
    pub column: u64,
}

impl Position {
    /// The start of a file.
    pub const START: Position = Position { line: 1, column: 1 };

    /// Returns where a value is used.
    pub fn of<T>(value: &Spanned<T>) -> Position {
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
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, thiserror::Error)]
#[error("{position}: {message}")]
pub struct Problem {
    /// Where it is.
    pub position: Position,
    /// What is wrong, starting with the rule and field if there is one.
    pub message: String,
}

impl Problem {
    /// Returns a problem with a value.
    pub fn at<T>(value: &Spanned<T>, message: impl fmt::Display) -> Problem {
        Problem {
            position: Position::of(value),
            message: message.to_string(),
        }
    }
}

/// Decodes a text.
///
/// # Errors
///
/// Returns the first mistake. Its message can quote the text.
pub fn from_str<T: DeserializeOwned>(text: &str) -> Result<T, Problem> {
    let values = (text.len() + ALIAS_VALUES_MAX).min(VALUES_MAX);
    let bytes = text.len() + ALIAS_BYTES_MAX;
    let options = serde_saphyr::options! {
        budget: serde_saphyr::budget! {
            max_nodes: values,
            max_recorded_anchor_events: values,
            max_total_scalar_bytes: bytes,
            max_recorded_anchor_bytes: bytes,
            // Hundreds of jobs may share one anchor.
            enforce_alias_anchor_ratio: false,
        },
    };
    serde_saphyr::from_str_with_options(text, options).map_err(|error| {
        let message = match error.budget_breach() {
            Some(_) => {
                "the file is too large or too deeply nested, with its aliases expanded".into()
            }
            None => error.without_snippet().to_string(),
        };
        // The rest repeats the place, or is advice for programmers.
        let ends = [" at line ", ", set Duplicate"].map(|part| message.find(part));
        let end = ends.into_iter().flatten().min().unwrap_or(message.len());
        Problem {
            position: error.location().map_or(Position::START, Position::from),
            message: message[..end].into(),
        }
    })
}

/// Lists the keys at the top of a file. If it is invalid, they are taken from the starts of its lines.
pub fn sections(text: &str) -> Vec<String> {
    let key = |line: &str| Some(line.split_once(':')?.0.trim_end().into());
    match from_str::<BTreeMap<String, IgnoredAny>>(text) {
        Ok(map) => map.into_keys().collect(),
        Err(_) => text.lines().filter_map(key).collect(),
    }
}
