//! Prometheus's rule files, and unit tests in the format of `promtool test rules`.

mod keys;
mod rule_file;
#[cfg(test)]
mod tests;
mod unit_test;

pub use crate::definition::severity::{severity, severity_mistake};
pub use keys::assign_keys;
pub use peermon_yaml::{Position, Problem};
pub use rule_file::{FileRule, RuleFile};
pub use unit_test::{TestFailure, TestFile, TestReport};

use peermon_promql::{Millis, notation};
use peermon_yaml::Spanned;

/// Parses `text`, if present, as a duration such as `5m`. `context` names the field, and is the prefix of the error
/// message.
fn duration(text: Option<&Spanned<String>>, context: &str) -> Result<Option<Millis>, Problem> {
    let parse = |text: &Spanned<String>| {
        notation::duration(&text.value)
            .map_err(|error| Problem::at(text, format!("{context}: {error}")))
    };
    text.map(parse).transpose()
}
