//! A condition on the value of one label.

use crate::names::{NAME_LABEL, Quoted, is_identifier, resolve_alias};
use crate::{Pattern, PatternError};
use std::fmt;

/// The memory of a string without its text.
const STRING_BYTES: usize = 48;
/// Characters with a meaning in a pattern.
const SPECIAL: &str = r"\.+*?()|[]{}^$";

/// The operator of a [`Matcher`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum MatchOperator {
    /// `=`
    Equal,
    /// `!=`
    NotEqual,
    /// `=~`
    Regex,
    /// `!~`
    NotRegex,
}

impl fmt::Display for MatchOperator {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            MatchOperator::Equal => "=",
            MatchOperator::NotEqual => "!=",
            MatchOperator::Regex => "=~",
            MatchOperator::NotRegex => "!~",
        })
    }
}

/// A condition on the value of one label.
#[derive(Clone, Debug)]
pub struct Matcher {
    label: String,
    /// The value or pattern as it was written.
    value: String,
    test: Test,
    negated: bool,
}

#[derive(Clone, Debug)]
enum Test {
    /// The value, and the name that it is an alias of.
    Equal(Vec<String>),
    /// The sorted alternatives of a pattern such as `a|b`.
    OneOf(Vec<String>),
    Glob,
    Regex(Pattern),
}

impl Matcher {
    pub(super) fn equal(label: &str, value: &str) -> Matcher {
        let aliased = resolve_alias(value).filter(|_| label == NAME_LABEL);
        let aliased = aliased.map(|metric| metric.name.to_string());
        let values = aliased.into_iter().chain([value.to_string()]).collect();
        Matcher::new(label, value, Test::Equal(values))
    }

    pub(super) fn glob(label: &str, pattern: &str) -> Matcher {
        Matcher::new(label, pattern, Test::Glob)
    }

    /// A pattern that only lists values is not compiled.
    pub(super) fn regex(label: &str, pattern: &str) -> Result<Matcher, PatternError> {
        let test = match literal_alternatives(pattern) {
            Some(values) => Test::OneOf(values),
            None => Test::Regex(Pattern::matcher(pattern)?),
        };
        Ok(Matcher::new(label, pattern, test))
    }

    fn new(label: &str, value: &str, test: Test) -> Matcher {
        Matcher {
            label: label.into(),
            value: value.into(),
            test,
            negated: false,
        }
    }

    pub(super) fn negated(self, negated: bool) -> Matcher {
        Matcher { negated, ..self }
    }

    /// Returns the name of the label.
    pub fn label(&self) -> &str {
        &self.label
    }

    /// Returns the value or pattern as it was written.
    pub fn value(&self) -> &str {
        &self.value
    }

    /// Returns the operator. That of a wildcard is `=` or `!=`.
    pub fn operator(&self) -> MatchOperator {
        let is_pattern = matches!(self.test, Test::OneOf(_) | Test::Regex(_));
        match (is_pattern, self.negated) {
            (false, false) => MatchOperator::Equal,
            (false, true) => MatchOperator::NotEqual,
            (true, false) => MatchOperator::Regex,
            (true, true) => MatchOperator::NotRegex,
        }
    }

    /// Returns whether a value of the label matches. A missing label has the empty value.
    pub fn matches(&self, value: &str) -> bool {
        let found = match &self.test {
            Test::Equal(values) => values.iter().any(|one| one == value),
            Test::OneOf(values) => values
                .binary_search_by(|one| one.as_str().cmp(value))
                .is_ok(),
            Test::Glob => glob(&self.value, value),
            Test::Regex(regex) => regex.is_match(value),
        };
        found != self.negated
    }

    /// Returns the value if the matcher is an equality.
    pub fn required_value(&self) -> Option<&str> {
        (matches!(self.test, Test::Equal(_)) && !self.negated).then_some(&self.value)
    }

    /// Returns all values that match, or `None` if they cannot be listed.
    pub fn possible_values(&self) -> Option<&[String]> {
        match &self.test {
            Test::Equal(values) | Test::OneOf(values) if !self.negated => Some(values),
            _ => None,
        }
    }

    /// Returns a text that all matching values start with.
    pub(super) fn prefix(&self) -> &str {
        let pattern = self.value.as_str();
        match self.test {
            Test::Glob if !self.negated => pattern.split('*').next().unwrap_or_default(),
            Test::Regex(_) if !self.negated && !pattern.contains('|') => {
                // Only `.` and `+` leave the preceding character mandatory.
                let end = pattern.find(|c| SPECIAL.contains(c)).unwrap_or(0);
                let is_mandatory = pattern[end..].starts_with(['.', '+']);
                if is_mandatory { &pattern[..end] } else { "" }
            }
            _ => "",
        }
    }

    pub(super) fn memory_bytes(&self) -> usize {
        let test = match &self.test {
            Test::Equal(values) | Test::OneOf(values) => {
                values.iter().map(|v| STRING_BYTES + v.len()).sum()
            }
            Test::Glob => 0,
            Test::Regex(regex) => regex.memory_bytes(),
        };
        size_of::<Matcher>() + self.label.len() + self.value.len() + test
    }
}

/// Formats the matcher as plain PromQL: an alias is resolved, and a wildcard becomes a pattern.
impl fmt::Display for Matcher {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if is_identifier(&self.label) {
            f.write_str(&self.label)?;
        } else {
            Quoted(&self.label).fmt(f)?;
        }

        let (equal, regex) = if self.negated {
            (MatchOperator::NotEqual, MatchOperator::NotRegex)
        } else {
            (MatchOperator::Equal, MatchOperator::Regex)
        };
        match &self.test {
            Test::Equal(values) => write!(f, "{equal}{}", Quoted(&values[0])),
            Test::OneOf(_) | Test::Regex(_) => write!(f, "{regex}{}", Quoted(&self.value)),
            // PromQL refuses a selector that also matches the empty name.
            Test::Glob
                if self.label == NAME_LABEL && self.value.bytes().all(|byte| byte == b'*') =>
            {
                write!(f, "{regex}\".+\"")
            }
            Test::Glob => {
                let parts: Vec<_> = self.value.split('*').map(Pattern::escape).collect();
                write!(f, "{regex}{}", Quoted(&parts.join(".*")))
            }
        }
    }
}

/// Matches `text` against a pattern in which `*` stands for any text.
pub fn glob(pattern: &str, text: &str) -> bool {
    let Some((prefix, rest)) = pattern.split_once('*') else {
        return pattern == text;
    };
    let (middle, suffix) = rest.rsplit_once('*').unwrap_or(("", rest));
    let Some(text) = text
        .strip_prefix(prefix)
        .and_then(|t| t.strip_suffix(suffix))
    else {
        return false;
    };
    middle
        .split('*')
        .try_fold(text, |text, part| Some(text.split_once(part)?.1))
        .is_some()
}

/// Returns the distinct values of a pattern such as `a|b\.c`, which dashboards send for a
/// selection of nodes, optionally in parentheses.
fn literal_alternatives(pattern: &str) -> Option<Vec<String>> {
    let inner = pattern.strip_prefix('(').and_then(|p| p.strip_suffix(')'));
    let mut characters = inner.unwrap_or(pattern).chars();
    let mut values = std::collections::BTreeSet::new();
    let mut value = String::new();
    while let Some(c) = characters.next() {
        match c {
            '|' => drop(values.insert(std::mem::take(&mut value))),
            '\\' => {
                let escaped = characters.next()?;
                value.push((SPECIAL.contains(escaped) || escaped == '-').then_some(escaped)?);
            }
            _ if SPECIAL.contains(c) => return None,
            _ => value.push(c),
        }
    }
    values.insert(value);
    Some(values.into_iter().collect())
}
