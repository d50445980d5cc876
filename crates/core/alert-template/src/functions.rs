//! The built-in functions of Go templates, and the template functions that both Prometheus and Alertmanager add.

use crate::format;
use crate::markup::Markup;
use crate::methods;
use crate::run::{
    Dialect, EXAMPLE, Mode, Outcome, Run, STEP_WORK, TemplateError, invalid, mismatch,
};
use crate::value::{ListKind, MapKind, Value, text};
use peermon_model::Pattern;
use std::cmp::Ordering;
use std::fmt::Write;
use std::sync::Arc;

/// The fixed work charged to a template's budget for compiling a regular expression. [`regex`] adds a charge for the
/// size of the compiled expression.
const COMPILE_WORK: usize = 16_384;
/// The maximum number of bytes that one byte becomes when escaped.
const ESCAPED_BYTES: usize = 6;
/// The maximum nesting of lists and maps in a value, because printing and dropping a value are recursive.
const NESTING_MAX: usize = 8;

const COMMON: &[&str] = &[
    "and",
    "eq",
    "ge",
    "gt",
    "html",
    "humanizeDuration",
    "index",
    "js",
    "le",
    "len",
    "lt",
    "match",
    "ne",
    "not",
    "or",
    "print",
    "printf",
    "println",
    "reReplaceAll",
    "safeHtml",
    "slice",
    "toLower",
    "toUpper",
    "urlquery",
];

/// Calls the template function `name`. `line` is the position of the call, for errors.
pub(super) fn call(
    dialect: &Dialect,
    run: &mut Run<'_>,
    name: &str,
    arguments: &[Value],
    line: usize,
) -> Outcome {
    let function = match name {
        _ if COMMON.contains(&name) => common,
        _ if dialect.functions.contains(&name) => dialect.call,
        _ => {
            return Err(TemplateError::Syntax {
                line,
                message: unknown(dialect, name),
            });
        }
    };
    // Note in `run.findings` whether the template needs query results, the current time or a time zone (during a check,
    // `run.location` notes the zone's name). These must be obtained before the template can be expanded.
    match (name, arguments) {
        ("query" | "now", _) => run.findings.is_deferred = true,
        ("tz", [Value::Text(zone), ..]) if &**zone != EXAMPLE => drop(run.location(zone)),
        ("tz", _) => {
            return Err(TemplateError::Type(
                "`tz` needs the name of a time zone in quotes".into(),
            ));
        }
        _ => {}
    }
    if run.mode == Mode::CheckNames || arguments.iter().any(Value::is_unknown) {
        return Ok(Value::Unknown);
    }

    let value = function(run, name, arguments).map_err(|error| match error {
        TemplateError::Execution(problem) => invalid(format!("`{name}` {problem}")),
        error => error,
    })?;
    if let Value::Text(new) = &value
        && Arc::strong_count(new) == 1
    {
        run.allocate(new.len())?;
    }
    Ok(value)
}

fn unknown(dialect: &Dialect, name: &str) -> String {
    let variable = dialect
        .variables
        .iter()
        .map(|variable| variable.0)
        .find(|variable| variable[1..] == *name);
    let known = [dialect.functions, COMMON].concat();
    match (variable, peermon_expr::nearest(name, &known)) {
        (Some(variable), _) => format!("unknown function `{name}`; did you mean `{variable}`?"),
        (_, Some(near)) => format!("unknown function `{name}`; did you mean `{near}`?"),
        _ => format!("unknown function `{name}`; {}", dialect.hint),
    }
}

fn common(run: &mut Run<'_>, name: &str, arguments: &[Value]) -> Outcome {
    use Value::{Bool, Text};
    let mismatch = || mismatch(name, arguments);
    Ok(match (name, arguments) {
        ("and" | "or", [_, ..]) if run.is_check() => Value::Unknown,
        // `Interpreter::command` returns early if an argument decides an `and` or `or`. If the call gets here, no
        // argument before the last one decided it, so the last argument is the result.
        ("and" | "or", [.., last]) => last.clone(),
        ("not", [value]) => Bool(!value.is_true()),
        ("eq", [first, others @ ..]) if !others.is_empty() => {
            let mut results = others.iter().map(|other| is_equal(first, other));
            let deciding = results.find(|result| *result != Some(false));
            Bool(deciding.unwrap_or(Some(false)).ok_or_else(mismatch)?)
        }
        ("ne", [left, right]) => Bool(!is_equal(left, right).ok_or_else(mismatch)?),
        ("lt", [left, right]) => Bool(compare(left, right).ok_or_else(mismatch)?.is_lt()),
        ("le", [left, right]) => Bool(compare(left, right).ok_or_else(mismatch)?.is_le()),
        ("gt", [left, right]) => Bool(compare(left, right).ok_or_else(mismatch)?.is_gt()),
        ("ge", [left, right]) => Bool(compare(left, right).ok_or_else(mismatch)?.is_ge()),
        ("len", [value]) => Value::Int(value.len().ok_or_else(mismatch)? as i64),
        ("index", [value, keys @ ..]) => keys
            .iter()
            .try_fold(value.clone(), |value, key| index(run, value, key))?,
        ("slice", [value, bounds @ ..]) if bounds.len() <= 3 => {
            let bound = |position: usize, default| {
                bounds
                    .get(position)
                    .map_or(default, |bound| Some(bound.as_int()? as usize))
            };
            let (start, end) = bound(0, Some(0))
                .zip(bound(1, value.len()))
                .ok_or_else(mismatch)?;
            let part = match value {
                Value::List(kind, items) => {
                    run.spend(STEP_WORK * items.len())?;
                    items
                        .get(start..end)
                        .map(|part| Value::List(*kind, part.into()))
                }
                _ => value
                    .as_str()
                    .ok_or_else(mismatch)?
                    .as_bytes()
                    .get(start..end)
                    .map(|part| text(String::from_utf8_lossy(part))),
            };
            part.ok_or_else(|| invalid("is out of range"))?
        }
        ("print", _) => text(print(run, arguments, false)?),
        ("println", _) => text(print(run, arguments, true)? + "\n"),
        ("printf", [Text(layout), arguments @ ..]) => printf(run, layout, arguments)?,
        ("html" | "js" | "urlquery", _) => {
            let plain = print(run, arguments, false)?;
            run.allocate(ESCAPED_BYTES * plain.len())?;
            match name {
                "html" if run.markup == Markup::Html => {
                    Value::Html(gotmpl::html_escape(&plain).into())
                }
                "html" => text(gotmpl::html_escape(&plain)),
                "js" => text(gotmpl::js_escape(&plain)),
                _ if run.markup == Markup::Html => Value::Url(gotmpl::url_encode(&plain).into()),
                _ => text(gotmpl::url_encode(&plain)),
            }
        }
        ("humanizeDuration", _) => text(format::humanize_duration(number(name, arguments)?)),
        ("match", [Text(pattern), Text(input)]) => {
            Bool(regex(run, pattern, input)?.is_match(input))
        }
        ("reReplaceAll", [Text(pattern), Text(replacement), input]) => text(replace_all(
            run,
            pattern,
            replacement,
            input.as_str().ok_or_else(mismatch)?,
        )?),
        ("safeHtml", [Text(input) | Value::Html(input)]) => Value::Html(Arc::clone(input)),
        ("toLower", [Text(input)]) => text(input.to_lowercase()),
        ("toUpper", [Text(input)]) => text(input.to_uppercase()),
        _ => return Err(mismatch()),
    })
}

/// Reads the only argument of the template function `name` as a number. A duration is converted to seconds. `name` is
/// used only in the error message.
pub(super) fn number(name: &str, arguments: &[Value]) -> Outcome<f64> {
    match arguments {
        [Value::Text(text)] => text
            .parse()
            .map_err(|_| invalid(format!("needs a number, but got \"{text:.40}\""))),
        [Value::Float(number)] => Ok(*number),
        [Value::Int(number)] => Ok(*number as f64),
        [Value::Duration(nanoseconds)] => Ok(*nanoseconds as f64 / 1e9),
        _ => Err(mismatch(name, arguments)),
    }
}

/// Charges the budget for putting `values` into a list or a map, and limits their nesting.
pub(super) fn store(run: &mut Run<'_>, values: &[Value]) -> Outcome<()> {
    values.iter().try_for_each(|value| store_at(run, value, 1))
}

fn store_at(run: &mut Run<'_>, value: &Value, depth: usize) -> Outcome<()> {
    // Charge for this value, and recurse only into the kinds of lists and maps that a template can build itself. The
    // items of other kinds, such as the list of alerts, are shared with the input data and take no new memory.
    run.allocate(STEP_WORK + value.len().unwrap_or_default())?;
    match value {
        _ if depth > NESTING_MAX => Err(TemplateError::Limit),
        Value::List(ListKind::Any | ListKind::Texts, items) => items
            .iter()
            .try_for_each(|item| store_at(run, item, depth + 1)),
        Value::Map(MapKind::Any, entries) => entries
            .values()
            .try_for_each(|item| store_at(run, item, depth + 1)),
        _ => Ok(()),
    }
}

fn is_equal(left: &Value, right: &Value) -> Option<bool> {
    match (left, right) {
        (Value::Nil, other) | (other, Value::Nil) => Some(matches!(other, Value::Nil)),
        (Value::Bool(left), Value::Bool(right)) => Some(left == right),
        (Value::Time(left), Value::Time(right)) => Some(left.instant == right.instant),
        _ => compare(left, right).map(Ordering::is_eq),
    }
}

/// Orders two values, or returns `None` if their types cannot be compared. If either is NaN, returns `Greater`, because
/// Go templates define `gt` as "neither less nor equal", which is true of NaN.
fn compare(left: &Value, right: &Value) -> Option<Ordering> {
    match (left, right, left.as_str()) {
        (Value::Float(left), Value::Float(right), _) => {
            Some(left.partial_cmp(right).unwrap_or(Ordering::Greater))
        }
        (.., Some(left)) => Some(left.cmp(right.as_str()?)),
        _ => Some(left.as_int()?.cmp(&right.as_int()?)),
    }
}

fn index(run: &Run<'_>, value: Value, key: &Value) -> Outcome {
    let found = match (&value, key, key.as_int()) {
        (Value::Nil, ..) => None,
        (Value::Map(..), Value::Text(key), _) => Some(methods::entry(run, &value, key)),
        (Value::List(_, items), _, Some(index)) => items.get(index as usize).cloned(),
        (Value::Text(text), _, Some(index)) => text
            .as_bytes()
            .get(index as usize)
            .map(|byte| Value::Int((*byte).into())),
        _ => return Err(mismatch("index", &[value, key.clone()])),
    };
    found.ok_or_else(|| invalid("is out of range"))
}

/// Concatenates the arguments. Puts a space between two values if neither is a text, or if `separates_all` is set.
fn print(run: &mut Run<'_>, arguments: &[Value], separates_all: bool) -> Outcome<String> {
    let mut result = String::new();
    for (index, value) in arguments.iter().enumerate() {
        if index > 0
            && (separates_all || value.as_str().or(arguments[index - 1].as_str()).is_none())
        {
            result.push(' ');
        }
        result += &run.render(value)?;
    }
    Ok(result)
}

/// Calls `gotmpl`'s `printf`, after charging the budget for the longest text that it could write.
fn printf(run: &mut Run<'_>, layout: &str, arguments: &[Value]) -> Outcome {
    let mut verbs = Vec::new();
    for directive in layout.replace("%%", "").split('%').skip(1) {
        let (flags, rest) = directive.split_at(
            directive
                .find(char::is_alphabetic)
                .unwrap_or(directive.len()),
        );
        let numbers = flags.split(|c: char| !c.is_ascii_digit());
        let width = numbers.filter_map(|digits| digits.parse().ok()).max();
        let variable_width = flags.contains('*').then_some(usize::from(u16::MAX));
        run.allocate(variable_width.max(width).unwrap_or_default())?;
        run.spend(STEP_WORK)?;
        verbs.extend(flags.matches('*').map(|_| 'd').chain(rest.chars().next()));
    }

    // With an explicit argument index, as in `%[2]s`, any directive can print any argument. If the layout has one,
    // `verbs` cannot be paired with the arguments by position, and an argument may be printed many times.
    let has_indices = layout.split('%').skip(1).any(|directive| {
        directive
            .chars()
            .take_while(|c| !c.is_alphabetic())
            .any(|c| c == '[')
    });
    let mut call = String::from("{{printf (index . 0)");
    let mut values = vec![gotmpl::Value::String(layout.into())];
    for (index, value) in arguments.iter().enumerate() {
        let _ = write!(call, " (index . {})", values.len());
        let verb = verbs.get(index).filter(|_| !has_indices);
        values.push(match (value, value.as_int()) {
            (Value::Nil, _) => gotmpl::Value::Nil,
            (Value::Bool(flag), _) => gotmpl::Value::Bool(*flag),
            (Value::Int(number), _) => gotmpl::Value::Int(*number),
            (Value::Float(number), _) if verb != Some(&'v') => gotmpl::Value::Float(*number),
            (_, Some(number)) if verb == Some(&'d') => gotmpl::Value::Int(number),
            _ => {
                let text = run.render(value)?;
                run.allocate(usize::from(has_indices) * text.len().saturating_mul(verbs.len()))?;
                gotmpl::Value::String(text.into())
            }
        });
    }
    let result = gotmpl::execute(&(call + "}}"), &gotmpl::Value::List(values.into()));
    result
        .map(text)
        .map_err(|error| invalid(format!("failed: {error}")))
}

fn regex(run: &mut Run<'_>, pattern: &str, text: &str) -> Result<Pattern, TemplateError> {
    let pattern = Pattern::new(pattern);
    let pattern = pattern.map_err(|error| invalid(format!("has an invalid pattern: {error}")))?;
    run.spend(COMPILE_WORK + pattern.memory_bytes() + pattern.steps() * text.len())?;
    Ok(pattern)
}

fn replace_all(run: &mut Run<'_>, pattern: &str, replacement: &str, text: &str) -> Outcome<String> {
    let references = replacement.matches('$').count();
    let mut result = String::new();
    let mut end = 0;
    for captures in regex(run, pattern, text)?.captures_iter(text) {
        let found = captures.range();
        // Charge the whole length of the text for each match, because each search may scan to the end of the text.
        run.spend(text.len())?;
        run.allocate(replacement.len() + references * found.len())?;
        result.push_str(&text[end..found.start]);
        result.push_str(&captures.expand(replacement));
        end = found.end;
    }
    Ok(result + &text[end..])
}
