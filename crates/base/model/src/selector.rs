//! Selectors, which choose series by name and labels.

mod matcher;
mod matchers;
mod parse;
#[cfg(test)]
mod tests;

pub use matcher::{MatchOperator, Matcher, glob};
pub use matchers::{Matchers, ParseMatcherError};

use crate::names::{DAEMON_LABEL, NAME_LABEL, Quoted, is_bare_in_query};
use crate::pattern::TEXT_BYTES_MAX;
use crate::{LabelSet, SeriesKey};
use serde::{Deserialize, Serialize};
use std::cmp::Ordering;
use std::fmt;
use std::hash::{Hash, Hasher};
use std::str::FromStr;
use std::sync::Arc;

/// Together, these bound the cost of matching one series.
const MATCHERS_MAX: usize = 18;
const WILDCARD_BYTES_MAX: usize = 1024;
/// The memory of the patterns, besides their [allowance](crate::Pattern::allowance).
const COMPILED_BYTES_MAX: usize = 3 << 19;

/// A Prometheus series selector, such as `node_network_up{device!~"lo|veth.*"}`.
///
/// Quoted values have Prometheus's meaning: [patterns](crate::Pattern) are anchored at both ends, and
/// a missing label has the empty value. There are three additions, none of which is valid PromQL:
///
/// - A name may contain dots without being quoted.
/// - The short name of a vital or fact, such as `cpu.busy`, also selects its series.
/// - A value need not be quoted. In an unquoted name or value, `*` matches any text.
///
/// Selectors are compared by their text, and are cheap to clone.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Selector {
    text: Arc<str>,
    matchers: Arc<[Matcher]>,
}

/// An error parsing a [`Selector`].
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("invalid selector: {0}; write it like cpu.busy or node_network_up{{device!=\"lo\"}}")]
pub struct ParseSelectorError(String);

impl Selector {
    /// Returns the selector `*`, which matches every series.
    pub fn all() -> Selector {
        Selector {
            text: "*".into(),
            matchers: Arc::default(),
        }
    }

    /// Returns the selector for the series with this name or alias.
    pub fn named(name: &str) -> Selector {
        Selector {
            text: SeriesKey::new("", name).to_string().into(),
            matchers: [Matcher::equal(NAME_LABEL, name)].into(),
        }
    }

    /// Builds a selector from label names, operators and values. `__name__` is the metric name.
    ///
    /// # Errors
    ///
    /// Fails if a pattern is invalid, or if the selector is too large.
    pub fn from_matchers<'a>(
        matchers: impl IntoIterator<Item = (&'a str, MatchOperator, &'a str)>,
    ) -> Result<Selector, ParseSelectorError> {
        let parts: Vec<String> = matchers
            .into_iter()
            .map(|(label, operator, value)| format!("{}{operator}{}", Quoted(label), Quoted(value)))
            .collect();
        if parts.is_empty() {
            return Ok(Selector::all());
        }
        format!("{{{}}}", parts.join(",")).parse()
    }

    /// Returns whether the series matches. `instance` is its target.
    pub fn matches(&self, key: &SeriesKey) -> bool {
        self.matchers
            .iter()
            .all(|matcher| matcher.matches(key.label(matcher.label())))
    }

    /// Returns whether a series with these labels, which include `__name__`, matches.
    pub fn matches_labels(&self, labels: &LabelSet) -> bool {
        self.matchers
            .iter()
            .all(|matcher| matcher.matches(labels.get(matcher.label()).unwrap_or_default()))
    }

    /// Returns a selector with only the matchers that `keep` accepts.
    #[must_use]
    pub fn filtered(&self, keep: impl Fn(&Matcher) -> bool) -> Selector {
        if self.matchers.iter().all(&keep) {
            return self.clone();
        }
        let kept = self.matchers.iter().filter(|matcher| keep(matcher));
        let mut selector = Selector {
            matchers: kept.cloned().collect(),
            ..Selector::all()
        };
        if !selector.matchers.is_empty() {
            selector.text = selector.to_promql().into();
        }
        selector
    }

    /// Returns a selector that also requires one of some values of a label. If that would exceed the
    /// limits of a selector, it returns this one, so the caller must still check the label.
    #[must_use]
    pub fn with_one_of<'a>(&self, label: &str, values: impl Iterator<Item = &'a str>) -> Selector {
        let mut pattern = String::new();
        for value in values {
            for character in value.chars() {
                pattern.extend(r"\.+*?()|[]{}^$".contains(character).then_some('\\'));
                pattern.push(character);
            }
            pattern.push('|');
        }
        pattern.pop();
        let matcher = format!("{}=~{}", Quoted(label), Quoted(&pattern));
        let text = self.to_promql();
        let text = match text.strip_suffix('}') {
            Some(start) => format!("{start},{matcher}}}"),
            None => format!("{text}{{{matcher}}}"),
        };
        text.parse().unwrap_or_else(|_| self.clone())
    }

    /// Returns the selector in plain PromQL, without the three additions.
    pub fn to_promql(&self) -> String {
        let mut matchers = &self.matchers[..];
        let mut name = "";
        let mut parts = Vec::new();
        match matchers.split_first() {
            Some((first, rest)) if first.label() == NAME_LABEL => {
                if let (Some(_), Some(resolved)) = (first.required_value(), self.name()) {
                    matchers = rest;
                    if is_bare_in_query(resolved) && !resolved.contains('.') {
                        name = resolved;
                    } else {
                        parts.push(Quoted(resolved).to_string());
                    }
                }
            }
            Some(_) => {}
            None => parts.push(format!("{NAME_LABEL}=~\".+\"")),
        }

        parts.extend(matchers.iter().map(Matcher::to_string));
        if parts.is_empty() {
            return name.into();
        }
        format!("{name}{{{}}}", parts.join(","))
    }

    /// Returns whether a series with this metric name could match.
    pub fn matches_name(&self, name: &str) -> bool {
        self.matches_label(NAME_LABEL, name)
    }

    /// Returns whether a series with this value of `label` could match.
    pub fn matches_label(&self, label: &str, value: &str) -> bool {
        self.matchers_of(label).all(|m| m.matches(value))
    }

    /// Returns the matchers, including those for `__name__`.
    pub fn matchers(&self) -> &[Matcher] {
        &self.matchers
    }

    /// Returns the metric name if the selector requires one. An alias is resolved.
    pub fn name(&self) -> Option<&str> {
        let name = self.required_value(NAME_LABEL)?;
        Some(crate::names::resolve_alias(name).map_or(name, |metric| &metric.name))
    }

    /// Returns the value that `label` must equal, as it was written.
    pub fn required_value(&self, label: &str) -> Option<&str> {
        self.matchers_of(label).find_map(Matcher::required_value)
    }

    /// Returns all values of `label` that can match, or `None` if they cannot be listed.
    pub fn possible_values(&self, label: &str) -> Option<&[String]> {
        self.matchers_of(label).find_map(Matcher::possible_values)
    }

    /// Returns texts such that every matching metric name starts with one of them.
    pub fn name_prefixes(&self) -> Vec<&str> {
        match self.possible_values(NAME_LABEL) {
            Some(names) => names.iter().map(String::as_str).collect(),
            None => {
                let prefixes = self.matchers_of(NAME_LABEL).map(Matcher::prefix);
                vec![prefixes.max_by_key(|p| p.len()).unwrap_or_default()]
            }
        }
    }

    /// Returns whether the selector has a matcher for `label`.
    pub fn mentions(&self, label: &str) -> bool {
        self.matchers_of(label).next().is_some()
    }

    /// Returns whether the selector has the [`DAEMON_LABEL`].
    pub fn ignores_daemons(&self) -> bool {
        self.mentions(DAEMON_LABEL)
    }

    /// Returns the most memory that the selector and its searches use, in bytes.
    pub fn memory_bytes(&self) -> usize {
        self.text.len()
            + self
                .matchers
                .iter()
                .map(Matcher::memory_bytes)
                .sum::<usize>()
    }

    fn matchers_of(&self, label: &str) -> impl Iterator<Item = &Matcher> {
        self.matchers.iter().filter(move |m| m.label() == label)
    }
}

impl FromStr for Selector {
    type Err = ParseSelectorError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let text = text.trim();
        Ok(Selector {
            matchers: parse::matchers(text).map_err(ParseSelectorError)?.into(),
            text: text.into(),
        })
    }
}

impl TryFrom<String> for Selector {
    type Error = ParseSelectorError;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        text.parse()
    }
}

impl From<Selector> for String {
    fn from(selector: Selector) -> String {
        selector.text.to_string()
    }
}

impl fmt::Display for Selector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&self.text)
    }
}

impl PartialEq for Selector {
    fn eq(&self, other: &Self) -> bool {
        self.text == other.text
    }
}

impl Eq for Selector {}

impl PartialOrd for Selector {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Selector {
    fn cmp(&self, other: &Self) -> Ordering {
        self.text.cmp(&other.text)
    }
}

impl Hash for Selector {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.text.hash(state);
    }
}
