//! Matchers for the labels of alerts, in Alertmanager's syntax.

use super::{MatchOperator, Matcher};
use crate::names::is_identifier;
use crate::{Labels, Pattern, PatternError};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::fmt;
use std::str::FromStr;

/// Bounds the work of matching one alert.
const MATCHERS_MAX: usize = 64;
/// Longer operators come first.
const OPERATORS: [(&str, MatchOperator); 4] = [
    ("=~", MatchOperator::Regex),
    ("!~", MatchOperator::NotRegex),
    ("!=", MatchOperator::NotEqual),
    ("=", MatchOperator::Equal),
];
/// What a label name cannot contain without quotes, besides spaces.
const RESERVED: &str = "{}!=~,\\\"'`";

/// Conditions that must all hold for the labels of an alert. Without any, all alerts match.
///
/// The text is a list such as `team=~"a|b", severity!=info`, with or without braces. In JSON it is
/// a list of such texts. A map from labels to values, in which `*` is any text, is also read.
#[derive(Clone, Debug, Default)]
pub struct Matchers(Vec<Matcher>);

/// Why a text is not a list of matchers.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ParseMatcherError {
    /// A part has no label or no operator.
    #[error(
        "{0:?} is not a matcher; write LABEL=VALUE, LABEL!=VALUE, LABEL=~REGEX or LABEL!~REGEX"
    )]
    Form(String),
    /// A quote is not closed, or is inside a value.
    #[error("{0:?} has an unmatched quote; write a quote in a value as \\\"")]
    Quote(String),
    /// A regular expression is invalid.
    #[error("invalid regular expression for the label {0}: {1}")]
    Pattern(String, PatternError),
    /// There are too many.
    #[error("there are more than {MATCHERS_MAX} matchers; combine values with =~")]
    TooMany,
}

impl Matchers {
    /// Returns a single matcher for an exact value.
    pub fn equal(label: &str, value: &str) -> Matchers {
        Matchers(vec![Matcher::equal(label, value)])
    }

    /// Adds a matcher. A regular expression must match the whole value.
    ///
    /// # Errors
    ///
    /// Fails if a regular expression is invalid, or if there are too many matchers.
    pub fn add(
        &mut self,
        label: &str,
        operator: MatchOperator,
        value: &str,
    ) -> Result<(), ParseMatcherError> {
        let matcher = match operator {
            MatchOperator::Equal | MatchOperator::NotEqual => Matcher::equal(label, value),
            _ => Matcher::regex(label, value)
                .map_err(|error| ParseMatcherError::Pattern(label.into(), error))?,
        };
        let is_negated = matches!(operator, MatchOperator::NotEqual | MatchOperator::NotRegex);
        self.append(Matchers(vec![matcher.negated(is_negated)]))
    }

    /// Adds a matcher for a value in which `*` stands for any text.
    ///
    /// # Errors
    ///
    /// See [`Matchers::add`].
    pub fn add_wildcard(&mut self, label: &str, value: &str) -> Result<(), ParseMatcherError> {
        if !value.contains('*') {
            return self.add(label, MatchOperator::Equal, value);
        }
        let parts = Vec::from_iter(value.split('*').map(Pattern::escape));
        self.add(label, MatchOperator::Regex, &parts.join(".*"))
    }

    /// Adds the matchers of `other`.
    ///
    /// # Errors
    ///
    /// Fails if there are too many, or if they need too much memory together.
    pub fn append(&mut self, other: Matchers) -> Result<(), ParseMatcherError> {
        if self.0.len() + other.0.len() > MATCHERS_MAX {
            return Err(ParseMatcherError::TooMany);
        }
        let mut bytes = 0;
        let mut text_bytes = 0;
        for matcher in self.iter().chain(other.iter()) {
            bytes += matcher.memory_bytes();
            text_bytes += matcher.value().len();
            if bytes > super::COMPILED_BYTES_MAX + Pattern::allowance(text_bytes) {
                return Err(ParseMatcherError::Pattern(
                    matcher.label().into(),
                    PatternError::TooLarge,
                ));
            }
        }
        self.0.extend(other.0);
        Ok(())
    }

    /// Returns whether all matchers hold. A missing label has the empty value.
    pub fn matches(&self, labels: &Labels) -> bool {
        let value = |matcher: &Matcher| labels.get(matcher.label()).map_or("", String::as_str);
        self.0.iter().all(|matcher| matcher.matches(value(matcher)))
    }

    /// Returns the matchers in the order in which they were added.
    pub fn iter(&self) -> impl Iterator<Item = &Matcher> + Clone {
        self.0.iter()
    }

    /// Returns whether there is no matcher.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns a label that must equal a value which another of its matchers refuses.
    pub fn contradiction(&self) -> Option<&str> {
        self.0.iter().find_map(|one| {
            let value = one.required_value()?;
            let mut others = self.0.iter().filter(|other| other.label() == one.label());
            others
                .any(|other| !other.matches(value))
                .then(|| one.label())
        })
    }

    /// Returns the text of each matcher.
    pub fn texts(&self) -> Vec<String> {
        self.0.iter().map(format).collect()
    }

    /// Returns the text that stands for them in Alertmanager's key of a route.
    pub fn key(&self) -> String {
        let mut sorted = Vec::from_iter(&self.0);
        sorted.sort_by_key(|matcher| (matcher.label(), matcher.value(), matcher.operator() as u8));
        let texts = Vec::from_iter(sorted.into_iter().map(format));
        format!("{{{}}}", texts.join(","))
    }

    fn add_text(&mut self, text: &str) -> Result<(), ParseMatcherError> {
        let malformed = || ParseMatcherError::Form(text.into());
        let unquoted = |part| unquote(part).ok_or_else(|| ParseMatcherError::Quote(text.into()));
        let name_bytes = match text.starts_with('"') {
            true => outside_quotes(text).next().map(|(index, _)| index),
            false => text.find(|c: char| c.is_whitespace() || RESERVED.contains(c)),
        };
        let (name, rest) = text.split_at(name_bytes.ok_or_else(malformed)?);
        let strip = |(sign, operator)| Some((operator, rest.trim_start().strip_prefix(sign)?));
        let (operator, value) = OPERATORS
            .into_iter()
            .find_map(strip)
            .ok_or_else(malformed)?;

        let name = unquoted(name)?;
        if name.is_empty() {
            return Err(malformed());
        }
        self.add(&name, operator, &unquoted(value.trim())?)
    }
}

impl FromStr for Matchers {
    type Err = ParseMatcherError;

    fn from_str(text: &str) -> Result<Matchers, ParseMatcherError> {
        let text = text.trim();
        let text = text.strip_prefix('{').unwrap_or(text);
        let text = text.strip_suffix('}').unwrap_or(text);

        let mut matchers = Matchers::default();
        let mut start = 0;
        for (comma, _) in outside_quotes(text).filter(|(_, c)| *c == ',') {
            matchers.add_text(text[start..comma].trim())?;
            start = comma + 1;
        }
        match text[start..].trim() {
            "" => {}
            last => matchers.add_text(last)?,
        }
        Ok(matchers)
    }
}

impl fmt::Display for Matchers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.texts().join(", "))
    }
}

impl PartialEq for Matchers {
    fn eq(&self, other: &Matchers) -> bool {
        fn parts(matcher: &Matcher) -> (&str, MatchOperator, &str) {
            (matcher.label(), matcher.operator(), matcher.value())
        }
        self.iter().map(parts).eq(other.iter().map(parts))
    }
}

impl Serialize for Matchers {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.texts().serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for Matchers {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Matchers, D::Error> {
        #[derive(Deserialize)]
        #[serde(
            untagged,
            expecting = "expected a list of matchers such as [\"team=storage\"]"
        )]
        enum Written {
            One(String),
            List(Vec<String>),
            Map(Labels),
        }

        let mut matchers = Matchers::default();
        let result = match Written::deserialize(deserializer)? {
            Written::One(text) => text.parse().and_then(|all| matchers.append(all)),
            Written::List(texts) => texts
                .iter()
                .try_for_each(|text| matchers.append(text.parse()?)),
            Written::Map(values) => values
                .iter()
                .try_for_each(|(label, value)| matchers.add_wildcard(label, value)),
        };
        result.map(|()| matchers).map_err(serde::de::Error::custom)
    }
}

fn format(matcher: &Matcher) -> String {
    let name = match matcher.label() {
        name if is_identifier(name) => name.into(),
        name => quote(name),
    };
    format!("{name}{}{}", matcher.operator(), quote(matcher.value()))
}

fn quote(text: &str) -> String {
    let text = text.replace('\\', r"\\").replace('"', "\\\"");
    format!("\"{}\"", text.replace('\n', r"\n"))
}

/// Removes the quotes, if there are any. A backslash that escapes nothing is kept, as in `\d`.
fn unquote(text: &str) -> Option<String> {
    let is_quoted = text.starts_with('"');
    let mut characters = text.chars().skip(is_quoted.into());
    let mut value = String::new();
    while let Some(character) = characters.next() {
        match character {
            '"' => return (is_quoted && characters.next().is_none()).then_some(value),
            '\\' => match characters.next() {
                Some('n') => value.push('\n'),
                Some(escaped @ ('"' | '\\')) => value.push(escaped),
                other => value.extend(std::iter::once('\\').chain(other)),
            },
            _ => value.push(character),
        }
    }
    (!is_quoted).then_some(value)
}

/// Lists the characters that are not part of a quoted text, with their offsets.
fn outside_quotes(text: &str) -> impl Iterator<Item = (usize, char)> {
    let mut is_inside = false;
    let mut is_escaped = false;
    text.char_indices().filter(move |(_, character)| {
        let is_quote = *character == '"' && !is_escaped;
        is_escaped = *character == '\\' && !is_escaped;
        is_inside ^= is_quote;
        !is_inside && !is_quote
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_syntax_is_read_and_written_back() {
        for (text, expected) in [
            ("team=a", r#"team="a""#),
            (
                r#" { team != "a, b" , job=~node.* , } "#,
                r#"team!="a, b", job=~"node.*""#,
            ),
            ("alertname = Disk full", r#"alertname="Disk full""#),
            (r#"path!~"\d+\\.\"x\"\n""#, r#"path!~"\\d+\\.\"x\"\n""#),
            (
                r#""http.method"=GET, größe="#,
                r#""http.method"="GET", "größe"="""#,
            ),
            ("{}", ""),
        ] {
            let matchers: Matchers = text.parse().expect(text);
            assert_eq!(matchers.to_string(), expected);
            assert_eq!(expected.parse(), Ok(matchers));
        }
        for text in [
            "team", "=a", r#"a="b"#, r#"a=b"c"#, "a=~(", "a=b,,c=d", "a<b",
        ] {
            assert!(text.parse::<Matchers>().is_err(), "{text}");
        }
    }

    #[test]
    fn missing_label_is_empty_and_patterns_are_anchored() {
        let labels = Labels::from([("team".into(), "vision".into())]);
        for (json, expected) in [
            (r#"["team=~vision|speech", "rack="]"#, true),
            (r#""team=~vis""#, false),
            (r#"["team!=ops", "rack!~.+"]"#, true),
            (r#"["team=vis*"]"#, false),
            (r#"{"team": "vis*"}"#, true),
        ] {
            let matchers: Matchers = serde_json::from_str(json).expect(json);
            assert_eq!(matchers.matches(&labels), expected, "{json}");
        }
    }
}
