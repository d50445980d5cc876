//! `label_replace` and `label_join`.

use crate::Error;
use crate::ast::Expr;
use peermon_model::names::{self, Quoted};
use peermon_model::{LabelSet, Pattern};

pub(crate) fn check_name(name: &str) -> Result<(), Error> {
    if names::is_valid(name) {
        return Ok(());
    }
    let name = Quoted(&name[..name.floor_char_boundary(40)]);
    Err(Error::Evaluation(format!(
        "{name} is not a valid label name"
    )))
}

/// The arguments of `label_replace`.
pub(crate) struct Replace<'a> {
    replacement: &'a str,
    source: &'a str,
    pattern: Pattern,
}

impl<'a> Replace<'a> {
    pub(crate) fn new(arguments: &'a [Expr]) -> Result<Replace<'a>, Error> {
        check_name(arguments[1].text())?;
        let pattern = Pattern::anchored(arguments[4].text()).map_err(|error| {
            Error::Evaluation(format!("the pattern of label_replace is invalid: {error}"))
        })?;
        Ok(Replace {
            replacement: arguments[2].text(),
            source: arguments[3].text(),
            pattern,
        })
    }

    pub(crate) fn memory_bytes(&self) -> usize {
        self.pattern.memory_bytes()
    }

    /// Returns the most steps that [`Replace::value`] can take.
    pub(crate) fn work(&self, labels: &LabelSet) -> usize {
        self.pattern.steps() * (labels.get(self.source).map_or(0, str::len) + 1)
    }

    /// Returns the new value, or `None` if the pattern does not match.
    pub(crate) fn value(&self, labels: &LabelSet) -> Option<String> {
        let source = labels.get(self.source).unwrap_or_default();
        Some(
            self.pattern
                .captures(source)?
                .expand_label(self.replacement),
        )
    }
}

/// Returns the new value for the arguments of `label_join`.
pub(crate) fn join(arguments: &[Expr], labels: &LabelSet) -> Result<String, Error> {
    let separator = arguments[2].text();
    let sources = arguments[3..].iter();
    let parts: Vec<&str> = sources
        .map(|name| labels.get(name.text()).unwrap_or_default())
        .collect();
    LabelSet::check(parts.iter().map(|part| (separator, part)))?;
    Ok(parts.join(separator))
}

/// Sets a label. An empty value removes it.
pub(crate) fn set(labels: &mut LabelSet, name: &str, value: &str) {
    if value.is_empty() {
        labels.remove(name);
    } else {
        labels.insert(name, value);
    }
}
