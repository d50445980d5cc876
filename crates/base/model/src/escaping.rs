//! Prometheus's escaping of names, for formats that allow only `[a-zA-Z0-9_:]`.
//!
//! See <https://prometheus.io/docs/instrumenting/escaping_schemes/>.

use crate::SeriesKey;
use crate::names::{JOB, PUSHED_BY, RESERVED_LABELS};
use serde::{Deserialize, Serialize};
use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::{self, Write};

/// An escaping scheme.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug, Serialize, Deserialize, utoipa::ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum Escaping {
    /// Names are unchanged.
    #[serde(rename = "allow-utf-8")]
    AllowUtf8,
    /// `a.b` becomes `a_b`.
    #[default]
    Underscores,
    /// `a.b_c` becomes `a_dot_b__c`.
    Dots,
    /// `a.b` becomes `U__a_2e_b`, which can be reversed.
    Values,
}

/// Series with their escaped names.
#[derive(Clone, Debug, Default)]
pub struct Escaped<'a> {
    /// One key for each that was given, in the same order.
    pub keys: Vec<Cow<'a, SeriesKey>>,
    /// The names that could not have their usual escaped form.
    pub collisions: BTreeSet<Collision>,
}

/// A name that was escaped with [`Escaping::Values`], because its usual form is ambiguous.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Collision {
    /// The metric or label name.
    pub name: String,
    /// The form that another name also has.
    pub usual: String,
    /// The form that was used.
    pub used: String,
}

impl fmt::Display for Collision {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Collision { name, usual, used } = self;
        write!(
            f,
            "{name:?} and another name are both escaped as {usual}, so it is sent as {used}"
        )
    }
}

/// Metric names may contain colons, and label names may not.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Position {
    Metric,
    Label,
}

/// Where two names must differ: among the metrics of one target, job and pushing user, or among
/// the labels of one of those metrics. A producer therefore cannot rename another's series.
type Scope<'a> = (Position, [&'a str; 4]);

impl Escaping {
    /// All schemes.
    pub const ALL: [Escaping; 4] = [
        Escaping::AllowUtf8,
        Escaping::Underscores,
        Escaping::Dots,
        Escaping::Values,
    ];

    /// Returns the name of the scheme in `Accept` headers and in the configuration.
    pub const fn name(self) -> &'static str {
        match self {
            Escaping::AllowUtf8 => "allow-utf-8",
            Escaping::Underscores => "underscores",
            Escaping::Dots => "dots",
            Escaping::Values => "values",
        }
    }

    /// Escapes one metric name, without regard to collisions.
    pub fn metric_name(self, name: &str) -> Cow<'_, str> {
        self.escape(Position::Metric, name)
    }

    /// Escapes one label name, without regard to collisions.
    pub fn label_name(self, name: &str) -> Cow<'_, str> {
        self.escape(Position::Label, name)
    }

    /// Escapes the names and label names of series, so that distinct series stay distinct.
    pub fn apply<'a>(self, keys: &[&'a SeriesKey]) -> Escaped<'a> {
        let is_changed = |key| names(key).any(|((at, _), name)| self.escape(at, name) != name);
        let scopes: BTreeSet<Scope<'_>> = keys
            .iter()
            .copied()
            .filter(|key| is_changed(key))
            .flat_map(|key| names(key).map(|(scope, _)| scope))
            .collect();

        let mut owners = BTreeMap::<_, BTreeSet<&str>>::new();
        for (scope, name) in keys.iter().flat_map(|key| names(key)) {
            if scopes.contains(&scope) {
                let form = (scope, self.escape(scope.0, name));
                owners.entry(form).or_default().insert(name);
            }
        }

        let mut escaped = Escaped::default();
        for &key in keys {
            if !is_changed(key) {
                escaped.keys.push(Cow::Borrowed(key));
                continue;
            }
            let mut new = names(key).map(|(scope, name)| {
                let usual = self.escape(scope.0, name);
                let is_shared = owners[&(scope, usual.clone())].len() > 1
                    || (scope.0 == Position::Label && RESERVED_LABELS.contains(&&*usual));
                if usual == name || !is_shared {
                    return usual.into_owned();
                }
                let used = Escaping::Values.escape(scope.0, name).into_owned();
                escaped.collisions.insert(Collision {
                    name: name.into(),
                    usual: usual.into(),
                    used: used.clone(),
                });
                used
            });
            let key = SeriesKey {
                target: key.target.clone(),
                metric: new.next().unwrap_or_default(),
                labels: new.zip(key.labels.values()).collect(),
            };
            escaped.keys.push(Cow::Owned(key));
        }
        escaped
    }

    fn escape(self, position: Position, name: &str) -> Cow<'_, str> {
        let is_unchanged = match self {
            Escaping::AllowUtf8 => true,
            Escaping::Dots => is_legacy(position, name) && !name.contains('_'),
            Escaping::Underscores | Escaping::Values => is_legacy(position, name),
        };
        if is_unchanged {
            return Cow::Borrowed(name);
        }

        let mut escaped = String::from(if self == Escaping::Values { "U__" } else { "" });
        for (index, c) in name.char_indices() {
            match (self, c) {
                (Escaping::Dots | Escaping::Values, '_') => escaped.push_str("__"),
                (Escaping::Dots, '.') => escaped.push_str("_dot_"),
                _ if is_legacy_char(position, index, c) => escaped.push(c),
                (Escaping::Dots, _) => escaped.push_str("__"),
                (Escaping::Values, _) => drop(write!(escaped, "_{:x}_", u32::from(c))),
                _ => escaped.push('_'),
            }
        }
        Cow::Owned(escaped)
    }
}

/// Returns whether a metric name needs no quoting or escaping in Prometheus's formats.
pub fn is_legacy_metric_name(name: &str) -> bool {
    is_legacy(Position::Metric, name)
}

/// Returns whether a label name needs no quoting or escaping in Prometheus's formats.
pub fn is_legacy_label_name(name: &str) -> bool {
    is_legacy(Position::Label, name)
}

fn is_legacy(position: Position, name: &str) -> bool {
    !name.is_empty()
        && name
            .char_indices()
            .all(|(index, c)| is_legacy_char(position, index, c))
}

fn is_legacy_char(position: Position, index: usize, c: char) -> bool {
    c.is_ascii_alphabetic()
        || c == '_'
        || (c == ':' && position == Position::Metric)
        || (c.is_ascii_digit() && index > 0)
}

/// Lists the metric name and then the label names of a series.
fn names(key: &SeriesKey) -> impl Iterator<Item = (Scope<'_>, &str)> {
    let owner = |metric| [&*key.target, key.label(JOB), key.label(PUSHED_BY), metric];
    let metric = ((Position::Metric, owner("")), key.metric.as_str());
    let scope = (Position::Label, owner(&key.metric));
    std::iter::once(metric).chain(key.labels.keys().map(move |name| (scope, name)))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(metric: &str, labels: &[(&str, &str)]) -> SeriesKey {
        let mut key = SeriesKey::new("n1", metric);
        key.labels.extend(labels.iter().copied());
        key
    }

    #[test]
    fn schemes_agree_with_prometheus() {
        for (name, expected) in [
            ("a:b_c", ["a:b_c", "a:b_c", "a:b__c", "a:b_c"]),
            ("a.b_c", ["a.b_c", "a_b_c", "a_dot_b__c", "U__a_2e_b__c"]),
            ("1ö", ["1ö", "__", "____", "U___31__f6_"]),
        ] {
            assert_eq!(Escaping::ALL.map(|e| e.metric_name(name)), expected);
        }
        assert_eq!(Escaping::Underscores.label_name("a:b"), "a_b");
    }

    #[test]
    fn colliding_names_stay_distinct_and_are_reported() {
        let keys = [
            key("a.b", &[]),
            key("a_b", &[]),
            key("a.b", &[("job", "other")]),
            key("c", &[("x.y", "1")]),
            key("c", &[("x_y", "1")]),
            key("d", &[("x.y", "1"), ("pushed.by", "ann")]),
        ];
        let escaped = Escaping::Underscores.apply(&keys.each_ref());

        let texts: Vec<_> = escaped.keys.iter().map(ToString::to_string).collect();
        assert_eq!(
            texts,
            [
                "U__a_2e_b",
                "a_b",
                r#"a_b{job="other"}"#,
                r#"c{U__x_2e_y="1"}"#,
                r#"c{x_y="1"}"#,
                r#"d{U__pushed_2e_by="ann",x_y="1"}"#,
            ]
        );
        let names: Vec<_> = escaped.collisions.iter().map(|c| &*c.name).collect();
        assert_eq!(names, ["a.b", "pushed.by", "x.y"]);
    }
}
