//! Selectors, which choose series by metric name and labels.

use crate::{Metric, SeriesKey};
use serde::{Deserialize, Serialize};
use std::fmt;
use std::str::FromStr;

/// Bounds the cost of matching.
const SELECTOR_BYTES_MAX: usize = 1024;

/// A metric name with optional label matchers, such as `net.*.rx.bytes{device!="lo"}`.
///
/// In names and label values, `*` matches any text. A missing label has the empty value.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Selector {
    text: String,
    name: String,
    matchers: Vec<Matcher>,
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
struct Matcher {
    label: String,
    value: String,
    negated: bool,
}

/// An error parsing a [`Selector`].
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("invalid selector: {0}; write it like cpu.busy or net.*.rx.bytes{{device!=lo}}")]
pub struct ParseSelectorError(String);

impl Selector {
    /// Returns the pattern for the metric name.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Returns whether the name of some instance of `metric` could match.
    pub fn may_match(&self, metric: &Metric) -> bool {
        let Some((prefix, suffix)) = metric.name.split_once("{}") else {
            return glob(&self.name, &metric.name);
        };
        match self.name.split_once('*').zip(self.name.rsplit_once('*')) {
            None => metric.match_name(&self.name).is_some(),
            Some(((start, _), (_, end))) => {
                (start.starts_with(prefix) || prefix.starts_with(start))
                    && (end.ends_with(suffix) || suffix.ends_with(end))
            }
        }
    }

    /// Returns whether the series has a matching metric name and labels.
    pub fn matches(&self, key: &SeriesKey) -> bool {
        glob(&self.name, &key.metric)
            && self.matchers.iter().all(|matcher| {
                let value = key.labels.get(&matcher.label).map_or("", String::as_str);
                glob(&matcher.value, value) != matcher.negated
            })
    }
}

impl FromStr for Selector {
    type Err = ParseSelectorError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        parse(text.trim()).map_err(ParseSelectorError)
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
        selector.text
    }
}

impl fmt::Display for Selector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&self.text)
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

fn parse(text: &str) -> Result<Selector, String> {
    if text.len() > SELECTOR_BYTES_MAX {
        return Err(format!("it is longer than {SELECTOR_BYTES_MAX} bytes"));
    }
    let (name, mut rest) = match text.split_once('{') {
        Some((name, rest)) => (
            name,
            rest.strip_suffix('}').ok_or("expected `}` at the end")?,
        ),
        None => (text, ""),
    };
    if name.is_empty() {
        return Err("the metric name is missing".into());
    }
    let is_allowed = |c: char| c.is_alphanumeric() || "._-*/:@+#".contains(c);
    if let Some(c) = name.chars().find(|c| !is_allowed(*c)) {
        return Err(format!("unexpected {c:?} in {name:?}"));
    }

    let mut matchers = Vec::new();
    while !rest.trim().is_empty() {
        matchers.push(parse_matcher(&mut rest)?);
    }
    Ok(Selector {
        text: text.into(),
        name: name.into(),
        matchers,
    })
}

/// Consumes `label=value` or `label!=value`, and the comma after it.
fn parse_matcher(rest: &mut &str) -> Result<Matcher, String> {
    let (label, value) = rest.split_once('=').ok_or("expected `=` after the label")?;
    let negated = label.ends_with('!');
    let label = label.strip_suffix('!').unwrap_or(label).trim();
    if label.is_empty()
        || !label
            .chars()
            .all(|c| c.is_alphanumeric() || "._-".contains(c))
    {
        return Err(format!("{label:?} is not a label name"));
    }

    let value = value.trim_start();
    let (value, after) = match value.chars().next() {
        Some('~' | '=') => return Err("the operators are = and !=, with * as a wildcard".into()),
        Some(quote @ ('"' | '\'')) => value[1..].split_once(quote).ok_or("unclosed quote")?,
        _ => {
            let (value, after) = value.split_at(value.find(',').unwrap_or(value.len()));
            (value.trim_end(), after)
        }
    };
    *rest = match after.trim() {
        "" => "",
        after => after
            .strip_prefix(',')
            .ok_or("expected `,` between labels")?,
    };
    Ok(Matcher {
        label: label.into(),
        value: value.into(),
        negated,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn selectors_match_names_and_labels() {
        let key = SeriesKey {
            target: "n1".into(),
            metric: "net.eth0.rx.bytes".into(),
            labels: [("device".into(), "eth0".into())].into(),
        };
        for (text, expected) in [
            ("*", true),
            ("net.*.rx.*", true),
            ("net.*.tx.*", false),
            ("net.eth0", false),
            ("net.*{device=eth*, rack=''}", true),
            ("net.*{device!=\"eth0\"}", false),
            (&key.to_string(), true),
        ] {
            assert_eq!(parse(text).map(|s| s.matches(&key)), Ok(expected), "{text}");
        }
    }

    #[test]
    fn malformed_selectors_are_rejected() {
        for text in [
            "",
            "a b",
            "a{",
            "a{b}",
            "a{=c}",
            "a{b=\"c}",
            "a{b=~c}",
            "a{b='c' d=e}",
        ] {
            assert!(parse(text).is_err(), "{text}");
        }
    }
}
