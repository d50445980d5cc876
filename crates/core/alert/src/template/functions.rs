//! The functions of Prometheus's and Alertmanager's templates, and the limit on a template's work.

use super::run::{Dialect, Function, Outcome, Run, invalid, texts};
use super::{PRELUDE, TemplateError, format, methods, string};
use gotmpl::{Template, Value, url_encode};
use peermon_model::Pattern;
use std::fmt::Write;
use std::net::IpAddr;
use std::sync::Arc;

/// The function that receives each value. A template cannot name it.
pub(super) const GUARD: &str = "<guard>";
/// The functions that receive each value that is about to be copied, as it is or with escapes.
const COPY: &str = "<copy>";
const ESCAPE: &str = "<escape>";
/// The function that turns a value into output.
pub(super) const PRINT: &str = "<print>";
/// Functions that need a store or a clock. They fail when called, so that the rule still fires.
pub(super) const UNSUPPORTED: [&str; 3] = ["query", "now", "value"];

/// The work of handling any value.
const STEP_WORK: usize = 100;
/// The work of compiling a regular expression, besides its memory.
const COMPILE_WORK: usize = 16_384;
/// The most bytes that escaping makes of one.
const ESCAPED_BYTES: usize = 6;
/// The levels of lists and maps in a value. Printing and dropping it are recursive.
const NESTING_MAX: usize = 8;

/// Go's own functions.
const BUILT_IN: &[&str] = &[
    "and", "eq", "ge", "gt", "html", "index", "js", "le", "len", "lt", "ne", "not", "or", "print",
    "println", "slice", "urlquery",
];

/// Every alert carries a copy of the result. The longest useful loop is over the labels, and the work
/// takes a few milliseconds.
pub(super) const RULES: Dialect = Dialect {
    prelude: PRELUDE,
    functions: RULE_FUNCTIONS,
    has_methods: false,
    template_bytes_max: 4_096,
    output_bytes_max: 8_192,
    iterations_max: 1_000,
    work_max: 1 << 20,
    memory_max: 1 << 20,
};

/// These loop over the labels of up to a thousand alerts.
pub(super) const NOTIFICATIONS: Dialect = Dialect {
    prelude: "",
    functions: NOTIFICATION_FUNCTIONS,
    has_methods: true,
    template_bytes_max: 256 << 10,
    output_bytes_max: 4 << 20,
    iterations_max: 200_000,
    work_max: 256 << 20,
    memory_max: 16 << 20,
};

const NOTIFICATION_FUNCTIONS: &[(&str, Function)] = &[
    ("date", Function::Any(methods::date)),
    (
        "humanizeDuration",
        Function::Any(methods::humanize_duration),
    ),
    ("join", Function::Any(join)),
    ("match", Function::Any(is_match)),
    ("printf", Function::Any(printf)),
    ("reReplaceAll", Function::Any(replace_all)),
    ("safeHtml", Function::Any(methods::safe_html)),
    ("safeUrl", Function::Text(str::to_string)),
    ("since", Function::Any(methods::since)),
    (
        "stringSlice",
        Function::Any(|_, items| Ok(Value::List(items.into()))),
    ),
    ("title", Function::Text(|text| title(&text.to_lowercase()))),
    ("toLower", Function::Text(str::to_lowercase)),
    ("toUpper", Function::Text(str::to_uppercase)),
    ("trimSpace", Function::Text(|text| text.trim().into())),
    ("tz", Function::Any(methods::in_zone)),
];

const RULE_FUNCTIONS: &[(&str, Function)] = &[
    ("args", Function::Any(args)),
    ("externalURL", Function::Any(|_, _| Ok(string("")))),
    ("first", Function::Any(needs_query)),
    ("graphLink", Function::Text(|query| link(query, 0))),
    ("humanize", Function::Number(format::humanize)),
    ("humanize1024", Function::Number(format::humanize_1024)),
    (
        "humanizeDuration",
        Function::Number(format::humanize_duration),
    ),
    (
        "humanizePercentage",
        Function::Number(format::humanize_percentage),
    ),
    (
        "humanizeTimestamp",
        Function::Number(format::humanize_timestamp),
    ),
    ("label", Function::Any(needs_query)),
    ("match", Function::Any(is_match)),
    (
        "now",
        Function::Any(|_, _| Err(TemplateError::Unsupported("now"))),
    ),
    ("parseDuration", Function::Any(parse_duration)),
    ("pathPrefix", Function::Any(|_, _| Ok(string("")))),
    ("printf", Function::Any(printf)),
    ("query", Function::Any(needs_query)),
    ("reReplaceAll", Function::Any(replace_all)),
    ("safeHtml", Function::Text(str::to_string)),
    ("sortByLabel", Function::Any(needs_query)),
    ("stripDomain", Function::Text(strip_domain)),
    (
        "stripPort",
        Function::Text(|text| split_port(text).0.into()),
    ),
    ("strvalue", Function::Any(needs_query)),
    ("tableLink", Function::Text(|query| link(query, 1))),
    ("title", Function::Text(title)),
    ("toDuration", Function::Number(format::go_duration)),
    ("toLower", Function::Text(str::to_lowercase)),
    ("toTime", Function::Number(format::humanize_timestamp)),
    ("toUpper", Function::Text(str::to_uppercase)),
    ("urlQueryEscape", Function::Text(url_encode)),
    ("value", Function::Any(needs_query)),
];

/// Lists the functions that a template may call.
pub(super) fn names(dialect: &Dialect) -> impl Iterator<Item = &'static str> {
    let added = dialect.functions.iter().map(|(name, _)| *name);
    added.chain(BUILT_IN.iter().copied())
}

/// Returns the function that pays for each argument of `function`, unless that makes no new value.
pub(super) fn meter(function: &str) -> Option<&'static str> {
    const READERS: [&str; 12] = [
        "and", "eq", "ge", "gt", "index", "le", "len", "lt", "match", "ne", "not", "or",
    ];
    match function {
        "html" | "js" | "urlquery" => Some(ESCAPE),
        _ if function == methods::CALL || READERS.contains(&function) => None,
        _ => Some(COPY),
    }
}

pub(super) fn register(mut template: Template, run: &Arc<Run>) -> Template {
    let hidden = [
        (GUARD, Function::Any(guard)),
        (COPY, Function::Any(|run, value| copy(run, value, 1))),
        (
            ESCAPE,
            Function::Any(|run, value| copy(run, value, ESCAPED_BYTES)),
        ),
        (PRINT, Function::Any(print)),
        (methods::CALL, Function::Any(methods::call)),
    ];
    for (name, function) in run.dialect.functions.iter().copied().chain(hidden) {
        let run = Arc::clone(run);
        template = template.func(name, move |arguments| {
            call(function, &run, arguments).map_err(|error| {
                run.failure.get_or_init(|| match error {
                    TemplateError::Execution(problem) if name != methods::CALL => {
                        invalid(format!("`{name}` {problem}"))
                    }
                    error => error,
                });
                gotmpl::TemplateError::Exec(name.into())
            })
        });
    }
    template
}

fn call(function: Function, run: &Run, arguments: &[Value]) -> Outcome {
    match function {
        Function::Number(function) => Ok(string(function(number(arguments)?))),
        Function::Text(function) => texts(arguments).map(|[text]| string(function(text))),
        Function::Any(function) => function(run, arguments),
    }
}

fn number(arguments: &[Value]) -> Result<f64, TemplateError> {
    match arguments {
        [Value::String(text)] => text
            .parse()
            .map_err(|_| invalid(format!("needs a number, but got \"{text:.40}\""))),
        [value] => value.as_float().ok_or_else(|| invalid("needs a number")),
        _ => Err(invalid("needs one argument")),
    }
}

/// Returns about how many bytes a value prints.
fn size(value: &Value) -> usize {
    match value {
        Value::String(text) => text.len(),
        Value::Map(map) => map.iter().map(|(key, item)| key.len() + size(item)).sum(),
        Value::List(items) => items
            .iter()
            .map(|item| size_of::<Value>() + size(item))
            .sum(),
        _ => 8,
    }
}

fn depth(value: &Value) -> usize {
    match value {
        Value::Map(map) => 1 + map.values().map(depth).max().unwrap_or_default(),
        Value::List(items) => 1 + items.iter().map(depth).max().unwrap_or_default(),
        _ => 0,
    }
}

fn copy(run: &Run, arguments: &[Value], copies: usize) -> Outcome {
    let value = arguments.first().cloned().unwrap_or(Value::Nil);
    if depth(&value) > NESTING_MAX {
        return Err(TemplateError::Limit);
    }
    run.allocate(size_of::<Value>() + copies * size(&value))?;
    Ok(value)
}

fn guard(run: &Run, arguments: &[Value]) -> Outcome {
    let value = match arguments {
        [] | [Value::Nil, ..] => string(""),
        [value, ..] => value.clone(),
    };
    run.spend(STEP_WORK + value.as_str().map_or(0, str::len))?;
    Ok(value)
}

fn print(run: &Run, arguments: &[Value]) -> Outcome {
    match arguments {
        [value] if size(value) > run.dialect.output_bytes_max => Err(TemplateError::Limit),
        [Value::Float(value)] => Ok(string(format::general(*value, None))),
        [value] if run.dialect.has_methods => Ok(methods::print(run, value)),
        _ => Ok(arguments.first().cloned().unwrap_or(Value::Nil)),
    }
}

fn join(run: &Run, arguments: &[Value]) -> Outcome {
    let [Value::String(separator), Value::List(items)] = arguments else {
        return Err(invalid("needs a separator and a list"));
    };
    run.allocate(items.len().saturating_mul(separator.len()))?;
    let texts: Option<Vec<&str>> = items.iter().map(Value::as_str).collect();
    Ok(string(
        texts
            .ok_or_else(|| invalid("needs a list of texts"))?
            .join(separator),
    ))
}

/// Calls `gotmpl`'s `printf`, after paying for the longest text that it could write.
fn printf(run: &Run, arguments: &[Value]) -> Outcome {
    let Some(Value::String(layout)) = arguments.first() else {
        return Err(invalid("needs a format"));
    };
    let longest = arguments[1..].iter().map(size).max().unwrap_or_default();
    let has_indices = layout.contains('[');
    for directive in layout.split('%').skip(1) {
        let flags = directive
            .split(char::is_alphabetic)
            .next()
            .unwrap_or_default();
        let numbers = flags.split(|c: char| !c.is_ascii_digit());
        let width = numbers.filter_map(|digits| digits.parse().ok()).max();
        let variable_width = flags.contains('*').then_some(usize::from(u16::MAX));
        run.allocate(variable_width.or(width).unwrap_or_default())?;
        // An index lets it print an argument again.
        if has_indices {
            run.allocate(longest)?;
        }
        run.spend(STEP_WORK)?;
    }

    let mut call = String::from("{{printf");
    for index in 0..arguments.len() {
        let _ = write!(call, " .arg{index}");
    }
    call.push_str("}}");
    let arguments = Vec::from_iter(arguments.iter().map(|value| methods::plain(run, value)));
    let text = gotmpl::execute(&call, &args(run, &arguments)?);
    text.map(string)
        .map_err(|error| invalid(format!("failed: {error}")))
}

/// Returns a map with the keys `arg0`, `arg1` and so on.
fn args(run: &Run, arguments: &[Value]) -> Outcome {
    run.spend(STEP_WORK * arguments.len())?;
    let entries = arguments.iter().enumerate();
    let entries = entries.map(|(index, value)| (format!("arg{index}").into(), value.clone()));
    Ok(Value::Map(Arc::new(entries.collect())))
}

fn needs_query(_: &Run, _: &[Value]) -> Outcome {
    Err(TemplateError::Unsupported("query"))
}

fn regex(run: &Run, pattern: &str, text: &str) -> Result<Pattern, TemplateError> {
    let pattern = Pattern::new(pattern);
    let pattern = pattern.map_err(|error| invalid(format!("has an invalid pattern: {error}")))?;
    run.spend(COMPILE_WORK + pattern.memory_bytes() + pattern.steps() * text.len())?;
    Ok(pattern)
}

fn is_match(run: &Run, arguments: &[Value]) -> Outcome {
    let [pattern, text] = texts(arguments)?;
    Ok(Value::Bool(regex(run, pattern, text)?.is_match(text)))
}

fn replace_all(run: &Run, arguments: &[Value]) -> Outcome {
    let [pattern, replacement, text] = texts(arguments)?;
    let references = replacement.matches('$').count();
    let mut result = String::new();
    let mut end = 0;
    for captures in regex(run, pattern, text)?.captures_iter(text) {
        let found = captures.range();
        // Each search can read the rest of the text.
        run.spend(text.len())?;
        run.allocate(replacement.len() + references * found.len())?;
        result.push_str(&text[end..found.start]);
        result.push_str(&captures.expand(replacement));
        end = found.end;
    }
    Ok(string(result + &text[end..]))
}

fn parse_duration(_: &Run, arguments: &[Value]) -> Outcome {
    let [text] = texts(arguments)?;
    let millis = peermon_promql::notation::duration(text);
    let millis = millis.map_err(|error| invalid(format!("got an {error}")))?;
    Ok(Value::Float(millis as f64 / 1000.0))
}

fn link(query: &str, tab: u8) -> String {
    format!("/graph?g0.expr={}&g0.tab={tab}", url_encode(query))
}

fn title(text: &str) -> String {
    let mut result = String::new();
    let mut starts_word = true;
    for character in text.chars() {
        if starts_word {
            result.extend(character.to_uppercase());
        } else {
            result.push(character);
        }
        starts_word = !character.is_alphanumeric() && character != '_';
    }
    result
}

/// Splits `host:port` or `[address]:port`. Other text is a host without a port.
fn split_port(text: &str) -> (&str, Option<&str>) {
    let Some((host, port)) = text.rsplit_once(':') else {
        return (text, None);
    };
    match host
        .strip_prefix('[')
        .and_then(|rest| rest.strip_suffix(']'))
    {
        Some(address) => (address, Some(port)),
        None if host.contains(':') => (text, None),
        None => (host, Some(port)),
    }
}

fn strip_domain(text: &str) -> String {
    let (host, port) = split_port(text);
    if host.parse::<IpAddr>().is_ok() {
        return text.into();
    }
    let name = host.split('.').next().unwrap_or_default();
    match port {
        Some(port) => format!("{name}:{port}"),
        None => name.into(),
    }
}
