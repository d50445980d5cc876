//! The methods of the values in Alertmanager's templates, such as `.Alerts.Firing`.
//!
//! `gotmpl` has only lists and maps, so a use of a method becomes a call of [`CALL`]. Times,
//! durations and safe HTML are maps with a key that no template can name.

use super::run::{Outcome, Run, invalid, texts};
use super::{TemplateError, format, go_time, string};
use crate::zone::Zone;
use gotmpl::Value;
use gotmpl::parse::{CommandNode, Expr, PipeNode, Pos, SmolStr};
use peermon_model::Timestamp;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The function that calls a method: with its name, its value and then its arguments.
pub(super) const CALL: &str = "<method>";
const METHODS: &[&str] = &[
    "Add",
    "After",
    "Before",
    "Firing",
    "Format",
    "Hours",
    "IsZero",
    "Local",
    "Minutes",
    "Names",
    "Remove",
    "Resolved",
    "Round",
    "Seconds",
    "SortedPairs",
    "String",
    "Sub",
    "Truncate",
    "UTC",
    "Unix",
    "UnixMilli",
    "UnixNano",
    "Values",
];
/// The keys of the microseconds of a time and of its zone, of nanoseconds, and of HTML.
const TIME: &str = "\0time";
const ZONE: &str = "\0zone";
const DURATION: &str = "\0duration";
const HTML: &str = "\0html";
/// The name of the zone of the node that received the configuration.
pub(super) const LOCAL: &str = "Local";
/// The work of a method for each label. It bounds the memory of pairs, which take a quarter of this.
const PAIR_WORK: usize = 2_000;
/// Go's zero time, which is the end of an alert that fires.
pub(super) const NO_TIME: Timestamp = Timestamp(-62_135_596_800_000_000);

/// Replaces the uses of methods in a command by calls.
pub(super) fn lower(command: &mut CommandNode) {
    for argument in &mut command.args {
        *argument = lower_expression(argument.clone());
    }
    // A method at the start takes the other arguments, and the value that is piped to it.
    if let Some(Expr::Pipe(_, pipe)) = command.args.first()
        && let [call] = &pipe.commands[..]
        && matches!(call.args.first(), Some(Expr::Identifier(_, name)) if name.as_str() == CALL)
    {
        let arguments = call.args.clone();
        command.args.splice(..1, arguments);
    }
}

fn lower_expression(mut expression: Expr) -> Expr {
    let pos = expression.pos();
    let (Expr::Field(_, fields) | Expr::Variable(_, _, fields) | Expr::Chain(_, _, fields)) =
        &mut expression
    else {
        return expression;
    };
    let Some(index) = fields
        .iter()
        .position(|name| METHODS.contains(&name.as_str()))
    else {
        return expression;
    };
    let rest = fields.split_off(index + 1);
    let method = fields.remove(index);
    let value = match expression {
        Expr::Field(_, fields) if fields.is_empty() => Expr::Dot(pos),
        Expr::Chain(_, inner, fields) if fields.is_empty() => *inner,
        other => other,
    };
    let call = call_of(pos, &method, value);
    match rest.is_empty() {
        true => call,
        false => lower_expression(Expr::Chain(pos, Box::new(call), rest)),
    }
}

fn call_of(pos: Pos, method: &SmolStr, value: Expr) -> Expr {
    let args = vec![
        Expr::Identifier(pos, CALL.into()),
        Expr::String(pos, method.as_str().into()),
        value,
    ];
    let pipe = PipeNode {
        pos,
        decl: Vec::new(),
        commands: vec![CommandNode { pos, args }],
        is_assign: false,
    };
    Expr::Pipe(pos, pipe)
}

pub(super) fn call(run: &Run, arguments: &[Value]) -> Outcome {
    let [Value::String(name), value, arguments @ ..] = arguments else {
        return Err(invalid("a method needs a value"));
    };
    let result = match (value, as_time(value), nanoseconds(value)) {
        (_, Some(time), _) => of_time(run, name, time, arguments),
        (Value::Map(_), _, Some(nanoseconds)) => of_duration(name, nanoseconds, arguments),
        (Value::Map(labels), ..) => {
            run.spend(PAIR_WORK * labels.len())?;
            of_labels(name, labels, arguments)
        }
        (Value::List(items), ..) => {
            run.spend(100 * items.len())?;
            of_list(name, items)
        }
        _ => None,
    };
    run.allocate(result.as_ref().and_then(Value::as_str).map_or(0, str::len))?;
    result.ok_or_else(|| invalid(format!("this value has no `{name}` with these arguments")))
}

fn of_labels(name: &str, labels: &BTreeMap<Arc<str>, Value>, arguments: &[Value]) -> Option<Value> {
    let sorted = || {
        let mut pairs = Vec::from_iter(labels);
        pairs.sort_by_key(|(name, _)| &***name != "alertname");
        let pair = |(name, value): (&Arc<str>, &Value)| {
            Value::from_entries([
                ("Name".into(), string(name)),
                ("Value".into(), value.clone()),
            ])
        };
        Arc::from_iter(pairs.into_iter().map(pair))
    };
    match (name, arguments) {
        ("SortedPairs", []) => Some(Value::List(sorted())),
        ("Names" | "Values" | "String", []) => of_list(name, &sorted()),
        ("Remove", [Value::List(names)]) => {
            let mut kept = labels.clone();
            kept.retain(|name, _| names.iter().all(|other| other.as_str() != Some(name)));
            Some(Value::Map(Arc::new(kept)))
        }
        // A label that has the name of another type's method.
        (_, []) => Some(labels.get(name).cloned().unwrap_or(Value::Nil)),
        _ => None,
    }
}

fn of_list(name: &str, items: &[Value]) -> Option<Value> {
    let fields = |field| {
        items
            .iter()
            .map(|item| item.field(field).cloned())
            .collect::<Option<_>>()
    };
    let with_status = |status: &str| {
        let has = |item: &&Value| item.field("Status").and_then(Value::as_str) == Some(status);
        Some(Value::List(items.iter().filter(has).cloned().collect()))
    };
    match name {
        "Firing" => with_status("firing"),
        "Resolved" => with_status("resolved"),
        "Names" => fields("Name").map(Value::List),
        "Values" => fields("Value").map(Value::List),
        "String" => {
            let pair =
                |item: &Value| Some(format!("{}={}", item.field("Name")?, item.field("Value")?));
            let pairs: Option<Vec<_>> = items.iter().map(pair).collect();
            Some(string(pairs?.join(", ")))
        }
        _ => None,
    }
}

fn of_time(
    run: &Run,
    name: &str,
    (at, zone): (Timestamp, &str),
    arguments: &[Value],
) -> Option<Value> {
    let other = || Some(as_time(arguments.first()?)?.0);
    Some(match (name, arguments) {
        ("Format", [Value::String(layout)]) => string(format_time(run, at, zone, layout)),
        ("String", []) => string(format_time(run, at, zone, go_time::DEFAULT_LAYOUT)),
        ("UTC", []) => time(at),
        ("Local", []) => time_in(at, LOCAL),
        ("IsZero", []) => Value::Bool(at == NO_TIME),
        ("Unix", []) => Value::Int(at.0.div_euclid(1_000_000)),
        ("UnixMilli", []) => Value::Int(at.0.div_euclid(1_000)),
        ("UnixNano", []) => Value::Int(at.0.wrapping_mul(1_000)),
        ("Add", [amount]) => time_in(
            Timestamp(at.0.saturating_add(nanoseconds(amount)? / 1_000)),
            zone,
        ),
        ("Sub", [_]) => between(other()?, at),
        ("After", [_]) => Value::Bool(at > other()?),
        ("Before", [_]) => Value::Bool(at < other()?),
        _ => return None,
    })
}

fn of_duration(name: &str, length: i64, arguments: &[Value]) -> Option<Value> {
    let seconds = length as f64 / 1e9;
    Some(match (name, arguments) {
        ("Seconds", []) => Value::Float(seconds),
        ("Minutes", []) => Value::Float(seconds / 60.0),
        ("Hours", []) => Value::Float(seconds / 3_600.0),
        ("String", []) => string(format::go_duration(seconds)),
        ("Round" | "Truncate", [unit]) => {
            let unit = nanoseconds(unit)?.max(1);
            let half = if name == "Round" {
                unit / 2 * length.signum()
            } else {
                0
            };
            duration(length.saturating_add(half) / unit * unit)
        }
        _ => return None,
    })
}

/// Returns a time in UTC.
pub(super) fn time(at: Timestamp) -> Value {
    time_in(at, "UTC")
}

fn time_in(at: Timestamp, zone: &str) -> Value {
    Value::from_entries([(TIME.into(), Value::Int(at.0)), (ZONE.into(), string(zone))])
}

fn as_time(value: &Value) -> Option<(Timestamp, &str)> {
    Some((
        Timestamp(value.field(TIME)?.as_int()?),
        value.field(ZONE)?.as_str()?,
    ))
}

fn duration(nanoseconds: i64) -> Value {
    Value::from_entries([(DURATION.into(), Value::Int(nanoseconds))])
}

fn between(start: Timestamp, end: Timestamp) -> Value {
    duration(end.0.saturating_sub(start.0).saturating_mul(1_000))
}

/// Reads a duration, or a number such as `3600e9`.
fn nanoseconds(value: &Value) -> Option<i64> {
    match value.field(DURATION).unwrap_or(value) {
        Value::Int(number) => Some(*number),
        Value::Float(number) => Some(*number as i64),
        _ => None,
    }
}

fn format_time(run: &Run, at: Timestamp, zone: &str, layout: &str) -> String {
    go_time::format(at, run.zones.get(zone).unwrap_or(&Zone::default()), layout)
}

/// Returns the text of a time, a duration or safe HTML, and any other value as it is.
pub(super) fn plain(run: &Run, value: &Value) -> Value {
    match (
        as_time(value),
        value.field(DURATION).and_then(Value::as_int),
    ) {
        (Some((at, zone)), _) => string(format_time(run, at, zone, go_time::DEFAULT_LAYOUT)),
        (_, Some(nanoseconds)) => string(format::go_duration(nanoseconds as f64 / 1e9)),
        _ => value.field(HTML).unwrap_or(value).clone(),
    }
}

/// Returns a value as output. In HTML, it is escaped as Go does for text and quoted attributes.
pub(super) fn print(run: &Run, value: &Value) -> Value {
    if !run.is_html || value.field(HTML).is_some() {
        return plain(run, value);
    }
    let mut escaped = String::new();
    for character in plain(run, value).to_string().chars() {
        match character {
            '&' => escaped.push_str("&amp;"),
            '<' => escaped.push_str("&lt;"),
            '>' => escaped.push_str("&gt;"),
            '"' | '\'' | '+' => escaped.push_str(&format!("&#{};", character as u32)),
            _ => escaped.push(character),
        }
    }
    string(escaped)
}

pub(super) fn safe_html(_: &Run, arguments: &[Value]) -> Outcome {
    let [text] = texts(arguments)?;
    Ok(Value::from_entries([(HTML.into(), string(text))]))
}

pub(super) fn date(run: &Run, arguments: &[Value]) -> Outcome {
    let (layout, (at, zone)) = text_and_time(arguments)?;
    Ok(string(format_time(run, at, zone, layout)))
}

pub(super) fn in_zone(run: &Run, arguments: &[Value]) -> Outcome {
    let (zone, (at, _)) = text_and_time(arguments)?;
    match run.zones.contains_key(zone) {
        true => Ok(time_in(at, zone)),
        false => Err(invalid("needs the name of a time zone in quotes")),
    }
}

pub(super) fn since(run: &Run, arguments: &[Value]) -> Outcome {
    let start = arguments.first().and_then(as_time);
    Ok(between(
        start.ok_or_else(|| invalid("needs a time"))?.0,
        run.now,
    ))
}

pub(super) fn humanize_duration(_: &Run, arguments: &[Value]) -> Outcome {
    let seconds = arguments.first().and_then(|value| match value {
        Value::Map(_) => Some(nanoseconds(value)? as f64 / 1e9),
        Value::String(text) => text.parse().ok(),
        _ => value.as_float(),
    });
    let seconds = seconds.ok_or_else(|| invalid("needs a duration or a number"))?;
    Ok(string(format::humanize_duration(seconds)))
}

fn text_and_time(arguments: &[Value]) -> Result<(&str, (Timestamp, &str)), TemplateError> {
    match arguments {
        [text, at] => text.as_str().zip(as_time(at)),
        _ => None,
    }
    .ok_or_else(|| invalid("needs a text and a time"))
}
