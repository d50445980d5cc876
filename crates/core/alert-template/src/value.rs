//! The values of templates, and how Go prints them.

use crate::format;
use crate::go_time::{self, Location, Time};
use peermon_model::Labels;
use std::collections::BTreeMap;
use std::fmt::{self, Write};
use std::sync::Arc;

/// The name of the template field `.Text`, peermon's own description of a message's alerts. Alertmanager lacks it.
pub(super) const TEXT: &str = "Text";

#[derive(Clone, Debug)]
pub(super) enum Value {
    /// A placeholder for a value that is not available, either because the template is being checked without real data,
    /// or because the value depends on a query that has not run yet.
    Unknown,
    Nil,
    Bool(bool),
    Int(i64),
    Float(f64),
    Text(Arc<str>),
    /// Text that is marked as safe HTML, as by the template function `safeHtml`, so that its tags are not escaped.
    Html(Arc<str>),
    /// Text that is marked as a safe URL, as by the template function `safeUrl`, so that a link may use it whatever its
    /// scheme.
    Url(Arc<str>),
    Time(Time),
    Location(Arc<Location>),
    /// A duration in nanoseconds.
    Duration(i64),
    /// A month or a weekday, with its number.
    Named(u8, Arc<str>),
    List(ListKind, Arc<[Value]>),
    Map(MapKind, Arc<Entries>),
    Struct(StructKind, Arc<[(&'static str, Value)]>),
}

pub(super) type Entries = BTreeMap<Arc<str>, Value>;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ListKind {
    Alerts,
    Pairs,
    Samples,
    Texts,
    Any,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum MapKind {
    /// The labels in a rule's template, such as `$labels`. As in Prometheus, they are a plain map without methods.
    Labels,
    /// The labels or annotations in a notification template. As in Alertmanager, they have methods such as
    /// `.SortedPairs`.
    Pairs,
    Any,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum StructKind {
    Message,
    Alert,
    Pair,
    Sample,
}

pub(super) fn text(text: impl AsRef<str>) -> Value {
    Value::Text(text.as_ref().into())
}

impl Value {
    pub(super) fn labels(kind: MapKind, labels: &Labels) -> Value {
        let entries = labels
            .iter()
            .map(|(name, value)| (name.as_str().into(), text(value)));
        Value::Map(kind, Arc::new(entries.collect()))
    }

    pub(super) fn as_str(&self) -> Option<&str> {
        match self {
            Value::Text(text) | Value::Html(text) | Value::Url(text) => Some(text),
            _ => None,
        }
    }

    pub(super) fn as_int(&self) -> Option<i64> {
        match self {
            Value::Int(number) | Value::Duration(number) => Some(*number),
            Value::Named(number, _) => Some((*number).into()),
            _ => None,
        }
    }

    pub(super) fn len(&self) -> Option<usize> {
        match self {
            Value::List(_, items) => Some(items.len()),
            Value::Map(_, entries) => Some(entries.len()),
            _ => self.as_str().map(str::len),
        }
    }

    pub(super) fn is_unknown(&self) -> bool {
        matches!(self, Value::Unknown)
    }

    pub(super) fn is_true(&self) -> bool {
        match self {
            Value::Nil => false,
            Value::Bool(flag) => *flag,
            Value::Float(number) => *number != 0.0,
            _ => self.as_int() != Some(0) && self.len() != Some(0),
        }
    }

    /// Returns a field of a struct, or an entry of a map.
    pub(super) fn get(&self, name: &str) -> Option<&Value> {
        match self {
            Value::Map(_, entries) => entries.get(name),
            Value::Struct(_, fields) => fields
                .iter()
                .find(|field| field.0 == name)
                .map(|field| &field.1),
            _ => None,
        }
    }

    /// Names the type, for errors.
    pub(super) fn describe(&self) -> &'static str {
        match self {
            Value::Unknown | Value::Nil => "no value",
            Value::Bool(_) => "a boolean",
            Value::Int(_) | Value::Named(..) => "an integer",
            Value::Float(_) => "a number with a decimal point",
            Value::Text(_) | Value::Html(_) | Value::Url(_) => "a text",
            Value::Time(_) => "a time",
            Value::Location(_) => "a time zone",
            Value::Duration(_) => "a duration",
            Value::List(..) => "a list",
            Value::Map(..) => "a map",
            Value::Struct(StructKind::Message, _) => "a message",
            Value::Struct(StructKind::Alert, _) => "an alert",
            Value::Struct(StructKind::Pair, _) => "a pair",
            Value::Struct(StructKind::Sample, _) => "a sample",
        }
    }
}

/// Lists labels as name and value pairs in Alertmanager's order: `alertname` first, and then the others by name.
pub(super) fn sorted_pairs(entries: &Entries) -> Value {
    let mut pairs = Vec::from_iter(entries);
    pairs.sort_by_key(|(name, _)| &***name != "alertname");
    let pairs = pairs.into_iter().map(|(name, value)| {
        let fields = [
            ("Name", Value::Text(Arc::clone(name))),
            ("Value", value.clone()),
        ];
        Value::Struct(StructKind::Pair, fields.into())
    });
    Value::List(ListKind::Pairs, pairs.collect())
}

/// Formats like Go's `%v`.
impl fmt::Display for Value {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Value::Unknown => Ok(()),
            Value::Nil => f.write_str("<nil>"),
            Value::Bool(flag) => flag.fmt(f),
            Value::Int(number) => number.fmt(f),
            Value::Float(number) => format::general(*number, None).fmt(f),
            Value::Text(text) | Value::Html(text) | Value::Url(text) | Value::Named(_, text) => {
                text.fmt(f)
            }
            Value::Time(time) => time.format(go_time::DEFAULT_LAYOUT).fmt(f),
            Value::Location(location) => location.name.fmt(f),
            Value::Duration(nanoseconds) => format::go_duration(*nanoseconds).fmt(f),
            Value::List(ListKind::Pairs, pairs) => {
                let pairs = pairs
                    .iter()
                    .filter_map(|pair| pair.get("Name").zip(pair.get("Value")));
                join(f, ["", ", ", ""], pairs, |(name, value), f| {
                    write!(f, "{name}={value}")
                })
            }
            Value::List(_, items) => join(f, ["[", " ", "]"], items.iter(), Value::fmt),
            Value::Map(MapKind::Pairs, entries) => sorted_pairs(entries).fmt(f),
            Value::Map(_, entries) => {
                join(f, ["map[", " ", "]"], entries.iter(), |(name, value), f| {
                    write!(f, "{name}:{value}")
                })
            }
            Value::Struct(_, fields) => {
                let fields = fields.iter().filter(|(name, _)| *name != TEXT);
                join(f, ["{", " ", "}"], fields, |(_, value), f| value.fmt(f))
            }
        }
    }
}

/// Formats like Go's `json.Marshal`, which keeps the order of fields and escapes HTML.
pub(super) struct Json<'a>(pub(super) &'a Value);

impl fmt::Display for Json<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            Value::Unknown | Value::Nil => f.write_str("null"),
            Value::Bool(flag) => flag.fmt(f),
            Value::Int(number) | Value::Duration(number) => number.fmt(f),
            Value::Named(number, _) => number.fmt(f),
            Value::Float(number) => number.fmt(f),
            Value::Text(text) | Value::Html(text) | Value::Url(text) => quote(f, text),
            Value::Time(time) => quote(f, &time.format(go_time::JSON_LAYOUT)),
            Value::Location(_) => f.write_str("{}"),
            Value::List(_, items) => join(f, ["[", ",", "]"], items.iter(), |item, f| {
                Json(item).fmt(f)
            }),
            Value::Map(_, entries) => {
                join(f, ["{", ",", "}"], entries.iter(), |(name, value), f| {
                    quote(f, name)?;
                    write!(f, ":{}", Json(value))
                })
            }
            Value::Struct(kind, fields) => {
                let fields = fields.iter().filter(|field| match field {
                    ("RouteLabels", Value::Map(_, entries)) => !entries.is_empty(),
                    (name, _) => *name != TEXT,
                });
                join(f, ["{", ",", "}"], fields, |(name, value), f| {
                    let key = match (kind, *name) {
                        (StructKind::Pair, _) => name.to_string(),
                        (_, "NotificationReason") => "notification_reason".into(),
                        _ => name[..1].to_lowercase() + &name[1..],
                    };
                    write!(f, "\"{key}\":{}", Json(value))
                })
            }
        }
    }
}

fn quote(f: &mut fmt::Formatter<'_>, text: &str) -> fmt::Result {
    join(
        f,
        ["\"", "", "\""],
        text.chars(),
        |character, f| match character {
            '"' | '\\' | '\n' | '\r' | '\t' => write!(f, "{}", character.escape_default()),
            ..' ' | '<' | '>' | '&' | '\u{2028}' | '\u{2029}' => {
                write!(f, "\\u{:04x}", character as u32)
            }
            _ => f.write_char(character),
        },
    )
}

fn join<T>(
    f: &mut fmt::Formatter<'_>,
    [start, separator, end]: [&str; 3],
    items: impl Iterator<Item = T>,
    write: impl Fn(T, &mut fmt::Formatter<'_>) -> fmt::Result,
) -> fmt::Result {
    f.write_str(start)?;
    for (index, item) in items.enumerate() {
        f.write_str(if index > 0 { separator } else { "" })?;
        write(item, f)?;
    }
    f.write_str(end)
}
