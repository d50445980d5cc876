//! Alertmanager's notification templates.

use crate::functions::store;
use crate::go_time::{Location, Time};
use crate::interpreter;
use crate::markup::Markup;
use crate::methods;
use crate::parse::{BODY, Definitions, parse};
use crate::reason::Reason;
use crate::run::{
    Budget, Dialect, EXAMPLE, Findings, Outcome, Run, STEP_WORK, TemplateError, invalid, mismatch,
};
use crate::value::{Entries, Json, ListKind, MapKind, StructKind, TEXT, Value, text};
use crate::zone::Zone;
use data_encoding::{BASE64URL, HEXLOWER_PERMISSIVE};
use peermon_model::{Labels, Timestamp};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The default templates of receivers, under Alertmanager's names. An administrator's template files can override them.
const DEFAULTS: &str = include_str!("defaults.tmpl");

/// The longest chain of route labels that refer to each other.
const ROUTE_LABEL_DEPTH_MAX: usize = 8;
/// The maximum length of an expanded route label.
const ROUTE_LABEL_BYTES_MAX: usize = 16 << 10;

const DIALECT: Dialect = Dialect {
    variables: &[],
    hint: "a message has .Alerts and .CommonLabels",
    functions: &[
        "addDuration",
        "append",
        "base64decode",
        "base64encode",
        "date",
        "dict",
        "join",
        "list",
        "mustToDate",
        "now",
        "plainText",
        "routeLabels",
        "safeUrl",
        "since",
        "stringSlice",
        "title",
        "toDate",
        "toJson",
        "trimSpace",
        "tz",
        "urlUnescape",
    ],
    call,
    template_bytes_max: 256 << 10,
    // The budget is large, because notification templates loop over the labels of up to a thousand alerts.
    budget: Budget {
        output_bytes: 4 << 20,
        work: 256 << 20,
        memory: 16 << 20,
    },
};

/// The templates that the fields of a message can include.
#[derive(Clone, Debug)]
pub struct Templates {
    defaults: Definitions,
    /// The templates from files added with [`Templates::add_file`]. They override `defaults` of the same name.
    custom: Definitions,
    findings: Findings,
    locations: Vec<Arc<Location>>,
}

/// The content of a message as a template or a webhook receives it. The fields follow Alertmanager's type `Data`.
#[derive(Clone, Debug, Default)]
pub struct Data {
    /// The receiver's name, as written in routes.
    pub receiver: String,
    /// Whether any alert of the group fires.
    pub is_firing: bool,
    /// The firing and resolved alerts that the message lists, which templates read as `.Alerts`.
    pub alerts: Vec<AlertData>,
    /// Why the message is sent.
    pub reason: Reason,
    /// The labels by which the alerts were grouped.
    pub group_labels: Labels,
    /// The labels that all the alerts have.
    pub common_labels: Labels,
    /// The annotations that all the alerts have.
    pub common_annotations: Labels,
    /// The labels defined on the message's route, after [`Templates::add_route_labels`] has expanded their templates.
    pub route_labels: Labels,
    /// The address of the web UI.
    pub external_url: String,
    /// peermon's own description of the alerts, which templates read as `.Text`.
    pub text: String,
    /// The wall-clock time that the template functions `now` and `since` treat as the present.
    pub time: Timestamp,
}

/// One alert of [`Data`].
#[derive(Clone, Debug, Default)]
pub struct AlertData {
    /// The labels that identify the alert, which templates read as `.Labels`.
    pub labels: Labels,
    /// The alert's descriptive texts, such as `summary`, which templates read as `.Annotations`.
    pub annotations: Labels,
    /// When the alert began.
    pub start: Timestamp,
    /// When the alert ended, or `None` while it fires.
    pub end: Option<Timestamp>,
    /// The address of a page about the alert.
    pub generator_url: String,
    /// The alert's ID.
    pub fingerprint: String,
}

impl Templates {
    /// Returns the default templates. `zones` are the time zones that templates can convert times to.
    pub fn new(zones: BTreeMap<String, Zone>) -> Templates {
        let locations = zones
            .into_iter()
            .map(|(name, zone)| Arc::new(Location { name, zone }));
        Templates {
            defaults: parse(DEFAULTS, &DIALECT).expect("the default templates are valid"),
            custom: Definitions::new(),
            findings: Findings::default(),
            locations: locations.collect(),
        }
    }

    /// Adds the templates that the file content `text` defines. They replace existing templates of the same names.
    ///
    /// # Errors
    ///
    /// Returns [`TemplateError::TooLong`] or [`TemplateError::Syntax`].
    pub fn add_file(&mut self, text: &str) -> Result<(), TemplateError> {
        let own = parse(text, &DIALECT)?;
        self.findings = self.inspect(&own)?;
        self.custom
            .extend(own.into_iter().filter(|(name, _)| name != BODY));
        Ok(())
    }

    /// Returns whether a file added with [`Templates::add_file`] defines the template `name`.
    pub fn is_custom(&self, name: &str) -> bool {
        self.custom.contains_key(name)
    }

    /// Returns the name of a template that a file includes, but that is not defined anywhere.
    pub fn undefined(&self) -> Option<&str> {
        let mut included = self.findings.included.iter().map(String::as_str);
        included.find(|name| !self.is_custom(name) && !self.defaults.contains_key(*name))
    }

    /// Returns the names of the time zones that the added template files use, through `tz` or `.Local`.
    pub fn used_zones(&self) -> &BTreeSet<String> {
        &self.findings.zones
    }

    /// Checks all branches of a message field's template, and of the templates that it includes.
    ///
    /// # Errors
    ///
    /// Returns the first mistake.
    pub fn check(&self, text: &str) -> Result<(), TemplateError> {
        self.inspect(&parse(text, &DIALECT)?)?
            .mistake
            .map_or(Ok(()), Err)
    }

    /// Checks the default templates of one kind of receiver, such as `slack.default.title` if `integration` is `slack`.
    /// If a template file overrides one of them, the file's version is checked.
    ///
    /// # Errors
    ///
    /// Returns the first mistake.
    pub fn check_defaults(&self, integration: &str) -> Result<(), TemplateError> {
        let mut names = self
            .defaults
            .keys()
            .filter(|name| name.split('.').next() == Some(integration));
        names.try_for_each(|name| {
            let data = if name.ends_with(".instances") {
                ".Alerts"
            } else {
                "."
            };
            self.check(&format!("{{{{ template {name:?} {data} }}}}"))
        })
    }

    /// Expands `text`, the template of one field of a message such as its title, with the message's `data`. `markup`
    /// says how inserted values are escaped.
    ///
    /// # Errors
    ///
    /// Fails if the template is invalid, exceeds a limit, or calls a function with invalid arguments.
    pub fn expand(&self, text: &str, data: &Data, markup: Markup) -> Result<String, TemplateError> {
        if !text.contains("{{") {
            return Ok(text.into());
        }
        let run = Run {
            budget: DIALECT.budget,
            markup,
            now: data.time,
            route_labels: Some(&data.route_labels),
            locations: &self.locations,
            ..Run::default()
        };
        interpreter::expand(
            &DIALECT,
            &[&parse(text, &DIALECT)?, &self.custom, &self.defaults],
            run,
            &data.to_value(),
        )
    }

    /// Expands `templates`, the labels of a route, into `data.route_labels`. The labels can refer to each other, so the
    /// expansion is repeated until they stop changing. If a template fails, its label gets the error message.
    pub fn add_route_labels(&self, templates: &Labels, data: &mut Data) {
        for _ in 0..ROUTE_LABEL_DEPTH_MAX {
            let mut labels = templates.clone();
            for text in labels.values_mut() {
                let expanded = self
                    .expand(text, data, Markup::Text)
                    .unwrap_or_else(|error| format!("<error expanding template: {error}>"));
                *text = expanded[..expanded.floor_char_boundary(ROUTE_LABEL_BYTES_MAX)].into();
            }
            if std::mem::replace(&mut data.route_labels, labels) == data.route_labels {
                break;
            }
        }
    }

    fn inspect(&self, own: &Definitions) -> Outcome<Findings> {
        interpreter::check(
            &DIALECT,
            &[own, &self.custom, &self.defaults],
            self.findings.clone(),
            &Data::example().to_value(),
        )
    }
}

impl Data {
    /// Returns example data for checking templates. It has a firing and a resolved alert with labels and annotations,
    /// so that loops over those have an item to check.
    fn example() -> Data {
        let labels = |name: &str| Labels::from([(name.into(), EXAMPLE.into())]);
        let alert = |end| AlertData {
            labels: labels("job"),
            annotations: labels("summary"),
            end,
            ..AlertData::default()
        };
        Data {
            alerts: vec![alert(None), alert(Some(Timestamp(0)))],
            group_labels: labels("alertname"),
            common_labels: labels("job"),
            common_annotations: labels("summary"),
            ..Data::default()
        }
    }

    fn to_value(&self) -> Value {
        let alerts = self.alerts.iter().map(AlertData::to_value);
        let fields = [
            ("Receiver", text(&self.receiver)),
            ("Status", status(self.is_firing)),
            ("Alerts", Value::List(ListKind::Alerts, alerts.collect())),
            ("NotificationReason", text(self.reason.describe())),
            ("GroupLabels", pairs(&self.group_labels)),
            ("CommonLabels", pairs(&self.common_labels)),
            ("CommonAnnotations", pairs(&self.common_annotations)),
            ("RouteLabels", pairs(&self.route_labels)),
            ("ExternalURL", text(&self.external_url)),
            (TEXT, text(&self.text)),
        ];
        Value::Struct(StructKind::Message, fields.into())
    }
}

impl AlertData {
    fn to_value(&self) -> Value {
        let fields = [
            ("Status", status(self.end.is_none())),
            ("Labels", pairs(&self.labels)),
            ("Annotations", pairs(&self.annotations)),
            ("StartsAt", Value::Time(Time::of(Some(self.start)))),
            ("EndsAt", Value::Time(Time::of(self.end))),
            ("GeneratorURL", text(&self.generator_url)),
            ("Fingerprint", text(&self.fingerprint)),
        ];
        Value::Struct(StructKind::Alert, fields.into())
    }
}

fn status(is_firing: bool) -> Value {
    text(if is_firing { "firing" } else { "resolved" })
}

fn pairs(labels: &Labels) -> Value {
    Value::labels(MapKind::Pairs, labels)
}

fn call(run: &mut Run<'_>, name: &str, arguments: &[Value]) -> Outcome {
    use Value::{List, Text};
    Ok(match (name, arguments) {
        ("list" | "stringSlice", _) => {
            store(run, arguments)?;
            let kind = if name == "list" {
                ListKind::Any
            } else {
                ListKind::Texts
            };
            List(kind, arguments.into())
        }
        ("append", [List(_, items), added @ ..]) => {
            run.spend(2 * STEP_WORK * items.len())?;
            store(run, added)?;
            List(ListKind::Any, items.iter().chain(added).cloned().collect())
        }
        ("dict", _) => {
            store(run, arguments)?;
            let entries = arguments.chunks(2).map(|pair| match pair {
                [Text(key), value] => Ok((Arc::clone(key), value.clone())),
                _ => Err(TemplateError::Type(
                    "`dict` needs pairs of a text and a value".into(),
                )),
            });
            Value::Map(
                MapKind::Any,
                Arc::new(entries.collect::<Outcome<Entries>>()?),
            )
        }
        ("join", [Text(separator), List(_, items)]) => methods::join(run, items, separator)?,
        ("join", [Text(_), Value::Nil]) => text(""),
        ("addDuration", [Text(length), Value::Time(time)]) => {
            let length = match &**length {
                "0" => jiff::SignedDuration::ZERO,
                length => length
                    .parse()
                    .map_err(|_| invalid("needs a duration such as -1h30m"))?,
            };
            Value::Int((time.nanoseconds() + length.as_nanos()).div_euclid(1_000_000) as i64)
        }
        ("now", []) => methods::select(run, &Value::Time(Time::of(Some(run.now))), "Local", &[])?,
        ("since", [Value::Time(start)]) => {
            methods::duration(Time::of(Some(run.now)).nanoseconds() - start.nanoseconds())
        }
        ("date", [Text(layout), Value::Time(time)]) => text(time.format(layout)),
        ("tz", [Text(zone), Value::Time(time)]) => {
            let time = run
                .location(zone)
                .and_then(|location| Time::new(time.nanoseconds(), location));
            Value::Time(time.ok_or_else(|| invalid("needs the name of a time zone in quotes"))?)
        }
        ("toDate" | "mustToDate", [Text(layout), Text(input)]) => {
            run.spend(STEP_WORK * layout.len())?;
            let time =
                Time::parse(layout, input).or_else(|| (name == "toDate").then(|| Time::of(None)));
            Value::Time(time.ok_or_else(|| invalid(format!("cannot parse \"{input:.40}\"")))?)
        }
        ("base64encode", [Text(input)]) => text(BASE64URL.encode(input.as_bytes())),
        ("base64decode", [Text(input)]) => decoded(BASE64URL.decode(input.as_bytes()).ok())?,
        ("urlUnescape", [Text(input)]) => decoded(unescape(input))?,
        ("safeUrl", [Text(input) | Value::Url(input)]) => Value::Url(Arc::clone(input)),
        ("title", [Text(input)]) => text(title(input)),
        ("toJson", [value]) => text(run.render(&Json(value))?),
        ("routeLabels", [Text(_)]) if run.is_check() => text(EXAMPLE),
        ("routeLabels", [Text(name)]) => text(
            run.route_labels
                .and_then(|labels| labels.get(&**name))
                .map_or("", String::as_str),
        ),
        ("plainText", [Text(input)]) => {
            let escaped = run.markup.escape(input);
            run.allocate(escaped.len() - input.len())?;
            text(escaped)
        }
        ("trimSpace", [Text(input)]) => text(input.trim()),
        _ => return Err(mismatch(name, arguments)),
    })
}

fn decoded(bytes: Option<Vec<u8>>) -> Outcome {
    let bytes = bytes.ok_or_else(|| invalid("got an invalid encoding"))?;
    Ok(text(String::from_utf8_lossy(&bytes)))
}

fn unescape(query: &str) -> Option<Vec<u8>> {
    let query = query.replace('+', " ");
    let mut parts = query.split('%').map(str::as_bytes);
    let mut bytes = parts.next()?.to_vec();
    for part in parts {
        let (digits, rest) = part.split_at_checked(2)?;
        bytes.extend(HEXLOWER_PERMISSIVE.decode(digits).ok()?);
        bytes.extend(rest);
    }
    Some(bytes)
}

/// Capitalises each word. A single apostrophe, full stop or colon does not end a word: `it's` becomes `It's`.
fn title(text: &str) -> String {
    let mut result = String::new();
    let mut is_in_word = false;
    let mut follows_mark = false;
    for character in text.chars() {
        match is_in_word {
            true => result.extend(character.to_lowercase()),
            false => result.extend(character.to_uppercase()),
        }
        let is_mark = "'’.:".contains(character);
        is_in_word &= character.is_numeric() || character == '_' || (is_mark && !follows_mark);
        is_in_word |= character.is_lowercase() || character.is_uppercase();
        follows_mark = is_mark;
    }
    result
}
