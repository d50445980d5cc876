//! The templates of Prometheus's alerting rules.

use crate::format;
use crate::functions::{number, store};
use crate::go_time::{LOCAL, Location, Time};
use crate::interpreter;
use crate::parse::parse;
use crate::run::{
    Budget, Dialect, EXAMPLE, Findings, Outcome, Run, STEP_WORK, TemplateError, invalid, mismatch,
};
use crate::value::{ListKind, MapKind, StructKind, Value, text};
use crate::zone::Zone;
use gotmpl::url_encode;
use peermon_model::{Float, Labels, Timestamp, Unit, units};
use std::net::IpAddr;
use std::sync::Arc;

const DIALECT: Dialect = Dialect {
    variables: &[
        ("$labels", "Labels"),
        ("$externalLabels", "ExternalLabels"),
        ("$externalURL", "ExternalURL"),
        ("$value", "Value"),
        ("$valueWithUnit", "ValueWithUnit"),
        ("$unreachable", "Unreachable"),
        ("$problem", "Problem"),
        ("$nextStep", "NextStep"),
    ],
    hint: "use $labels.NAME or $value",
    functions: &[
        "args",
        "externalURL",
        "first",
        "graphLink",
        "humanize",
        "humanize1024",
        "humanizePercentage",
        "humanizeTimestamp",
        "label",
        "now",
        "parseDuration",
        "pathPrefix",
        "query",
        "sortByLabel",
        "stripDomain",
        "stripPort",
        "strvalue",
        "tableLink",
        "title",
        "toDuration",
        "toTime",
        "urlQueryEscape",
        "value",
    ],
    call,
    template_bytes_max: 4_096,
    // A rule's templates are expanded and stored for each of its alerts, so the budget is small. It allows about a
    // millisecond of work, which is enough for a loop over an alert's labels.
    budget: Budget {
        output_bytes: 8_192,
        work: 1 << 20,
        memory: 1 << 20,
    },
};

/// What is known about a template whose syntax is valid.
#[derive(Debug, Default)]
pub struct Checked {
    /// The first error, such as an unknown field, that would occur with any data if expansion reached that place.
    pub mistake: Option<TemplateError>,
    /// Whether the template calls `query` or `now`, and so must be expanded with [`Queries`].
    pub is_deferred: bool,
}

/// Parses `text`, a template of a rule, and runs all its branches on example data to find mistakes before an alert
/// fires.
///
/// # Errors
///
/// Fails if the template is too long, or if Prometheus would refuse it: for its syntax, or an unknown function or
/// variable.
pub fn check(text: &str) -> Result<Checked, TemplateError> {
    let example = data(&example_labels(), 1.0, &Context::default());
    let findings = interpreter::check(
        &DIALECT,
        &[&parse(text, &DIALECT)?],
        Findings::default(),
        &example,
    )?;
    Ok(Checked {
        mistake: findings.mistake,
        is_deferred: findings.is_deferred,
    })
}

/// Expands a template with `$labels` and `$value`. A missing label is empty text.
///
/// # Errors
///
/// Fails if the template is invalid, exceeds a limit, or calls a function with invalid arguments.
pub fn expand(text: &str, labels: &Labels, value: f64) -> Result<String, TemplateError> {
    expand_with(text, labels, value, &Context::default(), None)
}

/// What a template can read besides the labels and value of its series.
#[derive(Clone, Debug, Default)]
pub struct Context {
    /// The time zone to which the template method `.Local` converts a time. `None` means UTC.
    pub local: Option<Arc<Location>>,
    /// The site's external labels, which templates read as `$externalLabels`.
    pub external_labels: Labels,
    /// The value of `$externalURL`. Only unit tests of rules set this field.
    pub external_url: String,
    /// The unit of the value, if it is known.
    pub unit: Option<Unit>,
    /// The nodes that this node is isolated from, as a node set.
    pub unreachable: String,
    /// The description of the problem, failing probe or hardware fault that the series is about.
    pub problem: String,
    /// What to do about a hardware fault.
    pub next_step: String,
}

impl Context {
    /// Returns the context that all alerts share. `local_zone` is the time zone that `.Local` means.
    pub fn of_site(local_zone: Option<Zone>, external_labels: Labels) -> Context {
        Context {
            local: local_zone.map(|zone| {
                Arc::new(Location {
                    name: LOCAL.into(),
                    zone,
                })
            }),
            external_labels,
            ..Context::default()
        }
    }
}

/// Supplies the results of the template functions `query` and `now`.
pub struct Queries<'a> {
    /// The time that `now` returns.
    pub time: Timestamp,
    /// Returns the result of a query, or `None` if the query has not run yet. On `None`, the expansion continues, but
    /// omits the output that depends on that query.
    pub answer: &'a mut Answer<'a>,
    /// The factor by which the template's limits on work and output size are raised, so that it can loop over large
    /// query results.
    pub scale: usize,
}

type Answer<'a> = dyn FnMut(&str) -> Option<Outcome<Samples>> + 'a;

/// The result of a template's call to `query`. Cloning is cheap, because clones share the samples.
#[derive(Clone, Debug)]
pub struct Samples(Value);

impl Samples {
    /// Creates a query result from the labels and value of each series.
    pub fn new(series: impl IntoIterator<Item = (Labels, f64)>) -> Samples {
        let samples = series.into_iter().map(|(labels, value)| {
            let fields = [
                ("Labels", Value::labels(MapKind::Labels, &labels)),
                ("Value", Value::Float(value)),
            ];
            Value::Struct(StructKind::Sample, fields.into())
        });
        Samples(Value::List(ListKind::Samples, samples.collect()))
    }
}

/// Like [`expand`], with a `context` and optional results for `query` and `now`.
///
/// # Errors
///
/// Fails if the template is invalid, exceeds a limit, or calls a function that fails.
pub fn expand_with(
    text: &str,
    labels: &Labels,
    value: f64,
    context: &Context,
    queries: Option<Queries<'_>>,
) -> Outcome<String> {
    if !text.contains("{{") {
        return Ok(text.into());
    }

    let mut lookup;
    let mut run = Run {
        budget: DIALECT.budget,
        external_url: &context.external_url,
        locations: context.local.as_slice(),
        ..Run::default()
    };
    if let Some(Queries {
        time,
        answer,
        scale,
    }) = queries
    {
        lookup =
            move |query: &str| answer(query).map_or(Ok(Value::Unknown), |result| Ok(result?.0));
        run.query = Some(&mut lookup);
        run.now = time;
        run.budget.work *= scale;
        run.budget.output_bytes *= scale;
    }
    interpreter::expand(
        &DIALECT,
        &[&parse(text, &DIALECT)?],
        run,
        &data(labels, value, context),
    )
}

fn data(labels: &Labels, value: f64, context: &Context) -> Value {
    let fields = [
        ("Labels", Value::labels(MapKind::Labels, labels)),
        (
            "ExternalLabels",
            Value::labels(MapKind::Labels, &context.external_labels),
        ),
        ("ExternalURL", text(&context.external_url)),
        ("Value", Value::Float(value)),
        ("ValueWithUnit", text(with_unit(value, context.unit))),
        ("Unreachable", text(&context.unreachable)),
        ("NextStep", text(&context.next_step)),
        ("Problem", text(&context.problem)),
    ];
    Value::Struct(StructKind::Alert, fields.into())
}

fn example_labels() -> Labels {
    [(EXAMPLE.into(), EXAMPLE.into())].into()
}

fn call(run: &mut Run<'_>, name: &str, arguments: &[Value]) -> Outcome {
    use Value::{List, Struct, Text};
    let number = || number(name, arguments);
    Ok(match (name, arguments) {
        ("query", [Text(query)]) if run.is_check() => {
            peermon_promql::Query::parse(query)
                .map_err(|error| invalid(format!("is invalid: {error}")))?;
            Samples::new([(example_labels(), 1.0)]).0
        }
        ("query", [Text(query)]) => run
            .query
            .as_mut()
            .ok_or_else(|| invalid("has no data here"))?(query)?,
        ("first", [List(ListKind::Samples, samples)]) => samples
            .first()
            .ok_or_else(|| invalid("got an empty result"))?
            .clone(),
        ("label", [Text(name), sample @ Struct(StructKind::Sample, _)]) => {
            text(label(sample, name))
        }
        ("strvalue", [sample @ Struct(StructKind::Sample, _)]) => text(label(sample, "__value__")),
        ("value", [sample @ Struct(StructKind::Sample, _)]) => {
            sample.get("Value").cloned().unwrap_or(Value::Nil)
        }
        ("sortByLabel", [Text(name), List(ListKind::Samples, samples)]) => {
            run.spend(STEP_WORK * samples.len())?;
            let mut sorted = samples.to_vec();
            sorted.sort_by(|left, right| label(left, name).cmp(label(right, name)));
            List(ListKind::Samples, sorted.into())
        }
        ("args", _) => {
            store(run, arguments)?;
            let keys = (0..).map(|index| format!("arg{index}").into());
            Value::Map(
                MapKind::Any,
                Arc::new(keys.zip(arguments.iter().cloned()).collect()),
            )
        }
        ("externalURL", []) => text(run.external_url),
        ("pathPrefix", []) => {
            let address = run.external_url.rsplit("://").next().unwrap_or_default();
            text(address.trim_start_matches(|c| c != '/'))
        }
        ("graphLink", [Text(query)]) => text(link(query, 0)),
        ("tableLink", [Text(query)]) => text(link(query, 1)),
        ("humanize", _) => text(format::humanize(number()?)),
        ("humanize1024", _) => text(format::humanize_1024(number()?)),
        ("humanizePercentage", _) => text(format::humanize_percentage(number()?)),
        ("humanizeTimestamp", _) => text(
            to_time(number()?)
                .unwrap_or(Value::Float(number()?))
                .to_string(),
        ),
        ("now", []) => Value::Float(run.now.as_millis() as f64 / 1e3),
        ("toTime", _) => {
            to_time(number()?).ok_or_else(|| invalid("got a number that is no time"))?
        }
        ("toDuration", _) => Value::Duration((number()? * 1e9) as i64),
        ("parseDuration", [Text(input)]) => {
            let (sign, length) = input
                .strip_prefix('-')
                .map_or((1, &**input), |rest| (-1, rest));
            let millis = peermon_promql::notation::duration(length)
                .map_err(|error| invalid(format!("got an {error}")))?;
            Value::Float((sign * millis) as f64 / 1e3)
        }
        ("stripDomain", [Text(input)]) => text(strip_domain(input)),
        ("stripPort", [Text(input)]) => text(split_port(input).0),
        ("title", [Text(input)]) => text(title(input)),
        ("urlQueryEscape", [Text(input)]) => text(url_encode(input)),
        _ => return Err(mismatch(name, arguments)),
    })
}

fn label<'a>(sample: &'a Value, name: &str) -> &'a str {
    sample
        .get("Labels")
        .and_then(|labels| labels.get(name)?.as_str())
        .unwrap_or_default()
}

/// Converts Unix seconds to a time in UTC, truncated to milliseconds. Returns `None` for NaN or a time out of range.
fn to_time(seconds: f64) -> Option<Value> {
    let nanoseconds = (seconds * 1e9) as i128 / 1_000_000 * 1_000_000;
    Time::new(nanoseconds, Location::utc())
        .filter(|_| seconds.is_finite())
        .map(Value::Time)
}

fn with_unit(value: f64, unit: Option<Unit>) -> String {
    match Float(value).special_name() {
        Some(name) => name.into(),
        None => units::format(unit.unwrap_or(Unit::None), value),
    }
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
