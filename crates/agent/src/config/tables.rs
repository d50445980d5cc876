//! The syntax of options whose values are tables: collector periods, labels, notices and custom
//! vitals.

use super::syntax::CollectorName;
use peermon_collector::limits::{INTERVAL_MAX, PUBLISHED_INTERVAL_MAX};
use peermon_collector::{COLLECTORS, interval_max};
use peermon_model::input::{self, InputError, LabelNames};
use peermon_model::names::{INSTANCE, JOB, RESERVED_LABELS};
use peermon_model::{
    CustomVital, Metric, Notice, Quantiser, Sample, Samples, Selector, Unit, limits,
};
use peermon_options::syntax::{
    AbsolutePath, Optional, Syntax, duration, format_duration, from_value, items, mismatch, text,
};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;
use toml::Value;

/// A name is short enough for a column heading.
const LABEL_NAMES: LabelNames = LabelNames {
    reserved: &RESERVED_LABELS,
    bytes_max: 32,
};
/// Minimum collector period, equal to the minimum value of `period`.
const PERIOD_MIN: Duration = Duration::from_millis(125);
/// Maximum length of a notice topic.
pub(crate) const TOPIC_BYTES_MAX: usize = 32;

/// `NAME = "PERIOD"` entries.
pub(super) struct CollectorPeriods;

impl Syntax for CollectorPeriods {
    type Output = BTreeMap<String, Duration>;

    fn parse(value: &Value) -> Result<Self::Output, String> {
        let mut periods = BTreeMap::new();
        for (name, period) in pairs(value, COLLECTORS.len(), "NAME=PERIOD")? {
            let name = CollectorName::parse(&name.into())?;
            let max = interval_max(&name).unwrap_or(INTERVAL_MAX);
            let period = duration(&period.into(), &(PERIOD_MIN..=max)).map_err(|e| match max {
                PUBLISHED_INTERVAL_MAX => format!("{name:?} {e} (this collector provides vitals)"),
                _ => format!("{name:?} {e}"),
            })?;
            periods.insert(name, period);
        }
        Ok(periods)
    }

    fn format(periods: &Self::Output) -> Value {
        let entries = periods.iter();
        Value::Table(
            entries
                .map(|(name, d)| (name.clone(), format_duration(*d).into()))
                .collect(),
        )
    }
}

/// `KEY = "VALUE"` entries.
pub(super) struct Labels;

impl Syntax for Labels {
    type Output = BTreeMap<String, String>;

    fn parse(value: &Value) -> Result<Self::Output, String> {
        let labels = pairs(value, limits::LABELS_MAX, "KEY=VALUE")?;
        for (key, value) in &labels {
            LABEL_NAMES.check(key).map_err(|error| match error {
                InputError::ReservedLabel(name) if name == JOB || name == INSTANCE => format!(
                    "cannot change {name}; to give host metrics the labels of a scrape job, use \
                     `peermon import --from-members`"
                ),
                error => format!("has a mistake: {error}"),
            })?;
            if key == "ephemeral" && !["true", "false", ""].contains(&value.as_str()) {
                return Err(format!(
                    "entry {key:?} must be true or false, not {value:?}"
                ));
            }
            if value.len() > limits::FACT_TEXT_BYTES_MAX {
                let max = limits::FACT_TEXT_BYTES_MAX;
                return Err(format!("entry {key:?} is longer than {max} bytes"));
            }
        }
        Ok(labels)
    }

    fn format(labels: &Self::Output) -> Value {
        labels.clone().into()
    }
}

/// A `[[notice]]` table.
#[derive(Serialize, Deserialize)]
#[serde(
    deny_unknown_fields,
    expecting = "a table with the keys topic and text"
)]
pub(super) struct NoticeTable {
    topic: String,
    text: String,
}

impl Syntax for NoticeTable {
    type Output = Notice;

    fn parse(value: &Value) -> Result<Notice, String> {
        let NoticeTable { topic, text } = from_value(value.clone())?;
        check_text("topic", &topic, TOPIC_BYTES_MAX)?;
        check_text("text", &text, limits::NOTICE_TEXT_BYTES_MAX)?;
        Ok(Notice::new(topic, text))
    }

    fn format(notice: &Notice) -> Value {
        let topic = notice.topic.to_string();
        let text = notice.text.to_string();
        Value::try_from(NoticeTable { topic, text }).expect("a notice is valid TOML")
    }
}

/// A metric that a node publishes in addition to the built-in vitals.
#[derive(Clone, PartialEq, Debug)]
pub struct VitalConfig {
    /// Name, unit and quantiser.
    pub published: CustomVital,
    /// The built-in series that provide the value, if they are not named like the vital.
    pub series: Option<Selector>,
    /// A file whose contents start with the value, or `None` if a collector provides it.
    pub file: Option<PathBuf>,
    /// Multiplier that converts the number in the file to the base unit.
    pub factor: f64,
}

impl VitalConfig {
    /// Returns the selector for the series that provide the value.
    pub(crate) fn selector(&self) -> Selector {
        let named = || Selector::named(&self.published.name);
        self.series.clone().unwrap_or_else(named)
    }

    /// Returns the highest value that `series` selects in a round of `node`, under the vital's name.
    pub(crate) fn selected_sample(&self, node: &str, round: &Samples) -> Option<Sample> {
        let selector = self.series.as_ref()?;
        let selected = round.list.iter().filter(|sample| {
            selector.matches_name(&sample.metric.name) && selector.matches(&sample.key(node))
        });
        let highest = selected.map(|sample| sample.value).reduce(f64::max)?;

        let mut metric = Metric::gauge("", self.published.unit, "");
        metric.name = self.published.name.to_string().into();
        Some(Sample::new(metric, highest))
    }
}

/// A `[[vital]]` table.
#[derive(Serialize, Deserialize)]
#[serde(
    deny_unknown_fields,
    expecting = "a table with the keys metric and unit"
)]
pub(super) struct VitalTable {
    metric: String,
    unit: Unit,
    floor: Option<f64>,
    series: Option<Selector>,
    #[serde(
        default,
        with = "Optional::<AbsolutePath>",
        skip_serializing_if = "Option::is_none"
    )]
    file: Option<PathBuf>,
    factor: Option<f64>,
}

impl Syntax for VitalTable {
    type Output = VitalConfig;

    fn parse(value: &Value) -> Result<VitalConfig, String> {
        let table: VitalTable = from_value(value.clone())?;
        let name = table.metric;
        let unit = table.unit;
        check_text("metric", &name, limits::METRIC_NAME_BYTES_MAX)?;
        let invalid = |problem: &str| Err(format!("{name:?} {problem}"));
        if peermon_model::vitals::find(&name).is_some() {
            return invalid("is already a built-in vital");
        }
        if name.contains('{') {
            return invalid("must be a plain name; put the selector in `series`");
        }
        if table.series.is_some() && table.file.is_some() {
            return invalid("sets both `series` and `file`; remove one of them");
        }

        let quantiser = match (unit, table.floor) {
            (Unit::None, _) => return invalid("requires a unit; use \"count\" for a plain number"),
            (_, Some(floor)) if floor > 0.0 && floor.is_finite() => Quantiser::Log { floor },
            (_, Some(_)) => return invalid("requires a finite `floor` that is greater than 0"),
            (Unit::Ratio, None) => Quantiser::Ratio,
            (Unit::Count | Unit::Celsius, None) => Quantiser::Count,
            (_, None) => {
                let unit = unit.name();
                return invalid(&format!(
                    "requires `floor`, the smallest non-zero value in {unit}"
                ));
            }
        };
        let factor = match (table.factor, &table.file) {
            (Some(_), None) => return invalid("sets `factor` without `file`"),
            (Some(factor), _) if !factor.is_finite() => {
                return invalid("requires a finite `factor`");
            }
            (factor, _) => factor.unwrap_or(1.0),
        };

        Ok(VitalConfig {
            published: CustomVital {
                name: name.into(),
                unit,
                quantiser,
            },
            series: table.series,
            file: table.file,
            factor,
        })
    }

    fn format(vital: &VitalConfig) -> Value {
        let table = VitalTable {
            metric: vital.published.name.to_string(),
            unit: vital.published.unit,
            floor: match vital.published.quantiser {
                Quantiser::Log { floor } => Some(floor),
                _ => None,
            },
            series: vital.series.clone(),
            file: vital.file.clone(),
            factor: vital.file.as_ref().map(|_| vital.factor),
        };
        Value::try_from(table).expect("a vital is valid TOML")
    }
}

/// Parses up to `max_len` pairs from a table, a list of `KEY=VALUE` strings, or such strings
/// separated by commas.
fn pairs(value: &Value, max_len: usize, syntax: &str) -> Result<BTreeMap<String, String>, String> {
    let Value::Table(table) = value else {
        let split = |item: &Value| match input::split_pair(text(item)?) {
            Ok((key, value)) => Ok((key.to_string(), value.trim().to_string())),
            Err(_) => Err(mismatch(syntax, item)),
        };
        let pairs: Result<Vec<_>, _> = items(value, max_len)?.iter().map(split).collect();
        return input::unique(pairs?).map_err(|error| format!("has a mistake: {error}"));
    };

    if table.len() > max_len {
        return Err(format!(
            "must have at most {max_len} entries, not {}",
            table.len()
        ));
    }
    let to_text = |(key, value): (&String, &Value)| match value {
        Value::String(text) => Ok((key.clone(), text.clone())),
        Value::Float(number) => Ok((key.clone(), number.to_string())),
        Value::Integer(_) | Value::Boolean(_) => Ok((key.clone(), value.to_string())),
        _ => Err(format!("{key:?} {}", mismatch("a string", value))),
    };
    table.iter().map(to_text).collect()
}

fn check_text(key: &str, text: &str, bytes_max: usize) -> Result<(), String> {
    if text.is_empty() || text.len() > bytes_max || text.chars().any(char::is_control) {
        let expected = format!("1 to {bytes_max} bytes without control characters");
        return Err(format!("{key} {}", mismatch(expected, &text.into())));
    }
    Ok(())
}
