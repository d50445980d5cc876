//! The fields and methods of values, such as `.Alerts.Firing`.

use crate::go_time::{LOCAL, Location, Time};
use crate::run::{EXAMPLE, Outcome, Run, STEP_WORK, TemplateError, invalid};
use crate::value::{ListKind, MapKind, Value, sorted_pairs, text};
use std::sync::Arc;

/// The work charged to a template's budget for each label that a method such as `.SortedPairs` handles. The method's
/// result is not charged as memory, so this charge is also what limits that memory.
const PAIR_WORK: usize = 1_000;

/// Evaluates `.name` on `value`: calls the method, or reads the struct field or map entry, of that name.
pub(super) fn select(run: &mut Run<'_>, value: &Value, name: &str, arguments: &[Value]) -> Outcome {
    run.spend(STEP_WORK)?;
    if name == LOCAL {
        run.location(LOCAL);
    }
    if value.is_unknown() || arguments.iter().any(Value::is_unknown) {
        return Ok(Value::Unknown);
    }

    let found = match (value, name, arguments) {
        (Value::Nil, ..) => Some(Value::Nil),
        (
            Value::Time(_)
            | Value::Duration(_)
            | Value::Named(..)
            | Value::Location(_)
            | Value::List(ListKind::Pairs, _)
            | Value::Map(MapKind::Pairs, _),
            "String",
            [],
        ) => Some(text(run.render(value)?)),
        (Value::Map(MapKind::Pairs, entries), "SortedPairs" | "Names" | "Values", []) => {
            run.spend(PAIR_WORK * entries.len())?;
            match name {
                "SortedPairs" => Some(sorted_pairs(entries)),
                _ => Some(select(run, &sorted_pairs(entries), name, &[])?),
            }
        }
        (Value::Map(MapKind::Pairs, entries), "Remove", [Value::List(_, names)]) => {
            run.spend(PAIR_WORK * (entries.len() + names.len()))?;
            let mut kept = Arc::clone(entries);
            for name in names.iter().filter_map(Value::as_str) {
                Arc::make_mut(&mut kept).remove(name);
            }
            Some(Value::Map(MapKind::Pairs, kept))
        }
        (Value::Map(..), _, []) => Some(entry(run, value, name)),
        (Value::Struct(..), _, []) => value.get(name).cloned(),
        (Value::List(ListKind::Texts, items), "Join", [Value::Text(separator)]) => {
            Some(join(run, items, separator)?)
        }
        (Value::List(kind, items), _, []) => {
            run.spend(STEP_WORK * items.len())?;
            of_list(*kind, items, name)
        }
        (Value::Time(time), "Format", [Value::Text(layout)]) => {
            Some(text(run.render(&time.format(layout))?))
        }
        (Value::Time(time), ..) => match other_time(run, time, name, arguments) {
            Some(time) => Some(Value::Time(time?)),
            None => of_time(time, name, arguments),
        },
        (Value::Duration(length), ..) => of_duration(*length, name, arguments),
        _ => None,
    };
    found.ok_or_else(|| unknown(value, name, arguments))
}

/// Returns the entry `key` of a map. If it is missing, a map built by the template gives nil, and a map of labels gives
/// empty text, or [`EXAMPLE`] during a check.
pub(super) fn entry(run: &Run<'_>, map: &Value, key: &str) -> Value {
    map.get(key).cloned().unwrap_or_else(|| match map {
        Value::Map(MapKind::Any, _) => Value::Nil,
        _ => text(if run.is_check() { EXAMPLE } else { "" }),
    })
}

pub(super) fn join(run: &mut Run<'_>, items: &[Value], separator: &str) -> Outcome {
    run.allocate(items.len() * (1 + separator.len()))?;
    let texts = items.iter().map(|item| run.render(item));
    let texts = texts.collect::<Outcome<Vec<_>>>()?;
    Ok(text(texts.join(separator)))
}

fn unknown(value: &Value, name: &str, arguments: &[Value]) -> TemplateError {
    let subject = value.describe();
    TemplateError::Type(match (value, arguments) {
        (Value::Struct(_, fields), []) => {
            let names = Vec::from_iter(fields.iter().map(|field| field.0));
            format!("{subject} has no field `{name}`; use {}", names.join(", "))
        }
        (_, []) => format!("{subject} has no field `{name}`, and no such method without arguments"),
        _ => format!("{subject} has no method `{name}` with these arguments"),
    })
}

fn of_list(kind: ListKind, items: &[Value], name: &str) -> Option<Value> {
    match (kind, name) {
        (ListKind::Alerts, "Firing" | "Resolved") => {
            let status = name.to_lowercase();
            let alerts = items
                .iter()
                .filter(|alert| alert.get("Status").and_then(Value::as_str) == Some(&status));
            Some(Value::List(kind, alerts.cloned().collect()))
        }
        (ListKind::Pairs, "Names" | "Values") => {
            let texts = items
                .iter()
                .filter_map(|pair| pair.get(name.trim_end_matches('s')));
            Some(Value::List(ListKind::Texts, texts.cloned().collect()))
        }
        _ => None,
    }
}

/// Calls a method of `time` that returns a new time, such as `Add` or `UTC`. Returns `None` if `name` and `arguments`
/// fit no such method.
fn other_time(
    run: &mut Run<'_>,
    time: &Time,
    name: &str,
    arguments: &[Value],
) -> Option<Outcome<Time>> {
    let own = Arc::clone(&time.location);
    let at = time.nanoseconds();
    let result = match (name, arguments) {
        ("UTC", []) => Time::new(at, Location::utc()),
        (LOCAL, []) => Time::new(at, run.location(LOCAL).unwrap_or_else(Location::utc)),
        ("In", [Value::Location(location)]) => Time::new(at, Arc::clone(location)),
        ("Add", [length]) => Time::new(at + i128::from(integer(length)?), own),
        ("AddDate", [years, months, days]) => {
            time.add_date(integer(years)?, integer(months)?, integer(days)?)
        }
        ("Round" | "Truncate", [unit]) => Time::new(
            Time::ZERO + round(name, at - Time::ZERO, integer(unit)?),
            own,
        ),
        _ => return None,
    };
    Some(result.ok_or_else(|| invalid(format!("the result of `{name}` is out of range"))))
}

fn of_time(time: &Time, name: &str, arguments: &[Value]) -> Option<Value> {
    let local = time.local();
    Some(match (name, arguments) {
        ("Sub", [Value::Time(other)]) => duration(time.nanoseconds() - other.nanoseconds()),
        ("After", [Value::Time(other)]) => Value::Bool(time.instant > other.instant),
        ("Before", [Value::Time(other)]) => Value::Bool(time.instant < other.instant),
        ("Equal", [Value::Time(other)]) => Value::Bool(time.instant == other.instant),
        ("Compare", [Value::Time(other)]) => Value::Int(time.instant.cmp(&other.instant) as i64),
        ("IsZero", []) => Value::Bool(time.nanoseconds() == Time::ZERO),
        ("Location", []) => Value::Location(Arc::clone(&time.location)),
        ("Month", []) => Value::Named(local.month() as u8, time.format("January").into()),
        ("Weekday", []) => Value::Named(
            local.weekday().to_sunday_zero_offset() as u8,
            time.format("Monday").into(),
        ),
        ("Year", []) => Value::Int(local.year().into()),
        ("YearDay", []) => Value::Int(local.day_of_year().into()),
        ("Day", []) => Value::Int(local.day().into()),
        ("Hour", []) => Value::Int(local.hour().into()),
        ("Minute", []) => Value::Int(local.minute().into()),
        ("Second", []) => Value::Int(local.second().into()),
        ("Nanosecond", []) => Value::Int(local.subsec_nanosecond().into()),
        ("Unix", []) => Value::Int(time.nanoseconds().div_euclid(1_000_000_000) as i64),
        ("UnixMilli", []) => Value::Int(time.nanoseconds().div_euclid(1_000_000) as i64),
        ("UnixMicro", []) => Value::Int(time.nanoseconds().div_euclid(1_000) as i64),
        ("UnixNano", []) => Value::Int(time.nanoseconds() as i64),
        _ => return None,
    })
}

fn of_duration(length: i64, name: &str, arguments: &[Value]) -> Option<Value> {
    let count =
        |unit: i64| Value::Float((length / unit) as f64 + (length % unit) as f64 / unit as f64);
    Some(match (name, arguments) {
        ("Hours", []) => count(3_600_000_000_000),
        ("Minutes", []) => count(60_000_000_000),
        ("Seconds", []) => count(1_000_000_000),
        ("Milliseconds", []) => Value::Int(length / 1_000_000),
        ("Microseconds", []) => Value::Int(length / 1_000),
        ("Nanoseconds", []) => Value::Int(length),
        ("Abs", []) => Value::Duration(length.saturating_abs()),
        ("Round" | "Truncate", [unit]) => duration(round(name, length.into(), integer(unit)?)),
        _ => return None,
    })
}

fn round(method: &str, amount: i128, unit: i64) -> i128 {
    let unit = i128::from(unit.max(1));
    let half = i128::from(method == "Round") * unit / 2 * amount.signum();
    (amount + half) / unit * unit
}

pub(super) fn duration(nanoseconds: i128) -> Value {
    Value::Duration(nanoseconds.clamp(i64::MIN.into(), i64::MAX.into()) as i64)
}

/// Converts `value` to an integer. Accepts floats too, because a literal such as `3600e9` is parsed as a float.
fn integer(value: &Value) -> Option<i64> {
    match value {
        Value::Float(number) => Some(*number as i64),
        _ => value.as_int(),
    }
}
