//! Parsers for options whose values are tables: labels, notices, custom vitals and collector
//! periods.

use super::input::Input;
use super::options;
use peermon_collector::limits::{INTERVAL_MAX, PUBLISHED_INTERVAL_MAX};
use peermon_collector::{COLLECTORS, interval_max};
use peermon_model::{CustomVital, Notice, Quantiser, Unit, limits};
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

/// Maximum length of a label key, short enough for a column heading.
const LABEL_KEY_BYTES_MAX: usize = 32;
/// Minimum collector period, equal to the minimum value of `period`.
const PERIOD_MIN: Duration = Duration::from_millis(125);
/// Maximum length of a notice topic.
pub(crate) const TOPIC_BYTES_MAX: usize = 32;

const UNITS: &[Unit] = &[
    Unit::Ratio,
    Unit::Bytes,
    Unit::BytesPerSecond,
    Unit::BitsPerSecond,
    Unit::Seconds,
    Unit::PerSecond,
    Unit::Count,
    Unit::Hertz,
    Unit::Celsius,
    Unit::Watts,
    Unit::Rpm,
];

/// Parses up to `max_len` pairs from a table or a `KEY=VALUE,KEY=VALUE` string.
fn pairs(input: &Input, max_len: usize, syntax: &str) -> Result<Vec<(String, String)>, String> {
    let pairs: Vec<(String, String)> = match input {
        Input::Table(pairs) => pairs
            .iter()
            .map(|(k, v)| Ok((k.clone(), scalar(v)?)))
            .collect::<Result<_, String>>()
            .map_err(|e| format!("values {e}"))?,
        _ => {
            let pair = |i: &Input| -> Result<(String, String), String> {
                let text = i.text()?;
                let (k, v) = text
                    .split_once('=')
                    .ok_or_else(|| format!("must be {syntax}, not {text:?}"))?;
                Ok((k.trim().to_string(), v.trim().to_string()))
            };
            input
                .list(max_len)?
                .iter()
                .map(pair)
                .collect::<Result<_, _>>()?
        }
    };

    if pairs.len() > max_len {
        return Err(format!(
            "has {} {syntax} entries; the maximum is {max_len}",
            pairs.len()
        ));
    }
    Ok(pairs)
}

/// Validates a collector name. The error suggests the closest match.
pub(super) fn collector(name: &str) -> Result<&'static str, String> {
    let names = || COLLECTORS.iter().map(|e| e.name);
    names().find(|n| *n == name).ok_or_else(|| {
        let name: String = name.chars().take(40).collect();
        match options::closest_match(&name, names()) {
            Some(suggestion) => {
                format!("contains unknown collector {name:?}; did you mean {suggestion:?}?")
            }
            None => format!(
                "contains unknown collector {name:?}; expected one of {}",
                names().collect::<Vec<_>>().join(", ")
            ),
        }
    })
}

/// Parses `NAME = "PERIOD"` entries.
pub(super) fn collector_periods(input: &Input) -> Result<BTreeMap<String, Duration>, String> {
    let mut periods = BTreeMap::new();
    for (name, period) in pairs(input, COLLECTORS.len(), "NAME=PERIOD")? {
        let name = collector(&name)?;
        let max_period = interval_max(name).unwrap_or(INTERVAL_MAX);
        let range = PERIOD_MIN..=max_period;
        let parse = |input: Input| input.duration(&range);
        let period = parse(Input::String(period)).map_err(|e| match max_period {
            PUBLISHED_INTERVAL_MAX => {
                format!("entry {name:?} {e} (this collector provides vitals)")
            }
            _ => format!("entry {name:?} {e}"),
        })?;
        periods.insert(name.to_string(), period);
    }
    Ok(periods)
}

/// Parses `KEY = "VALUE"` labels.
pub(super) fn labels(input: &Input) -> Result<BTreeMap<String, String>, String> {
    let pairs = pairs(input, limits::LABELS_MAX, "KEY=VALUE")?;
    for (key, value) in &pairs {
        if key.is_empty()
            || key.len() > LABEL_KEY_BYTES_MAX
            || !key
                .chars()
                .all(|c| c.is_ascii_alphanumeric() || "-_.".contains(c))
        {
            let key: String = key.chars().take(40).collect();
            return Err(format!(
                "key {key:?} must be 1 to {LABEL_KEY_BYTES_MAX} letters, digits, dots, dashes or \
                 underscores"
            ));
        }
        if value.len() > limits::FACT_TEXT_BYTES_MAX {
            return Err(format!(
                "entry {key:?} is longer than {} bytes",
                limits::FACT_TEXT_BYTES_MAX
            ));
        }
    }
    Ok(pairs.into_iter().collect())
}

fn scalar(input: &Input) -> Result<String, String> {
    match input {
        Input::String(t) => Ok(t.clone()),
        Input::Integer(_) | Input::Float(_) | Input::Boolean(_) => Ok(input.describe()),
        _ => Err(format!("must be strings, not {}", input.describe())),
    }
}

/// Parses `[[notice]]` tables.
pub(super) fn notices(input: &Input) -> Result<Vec<Notice>, String> {
    let parse_entry = |i: &Input| -> Result<Notice, String> {
        let mut fields = Fields::new(i, &["topic", "text"])?;
        let (topic, text) = (
            fields.text("topic", TOPIC_BYTES_MAX)?,
            fields.text("text", limits::NOTICE_TEXT_BYTES_MAX)?,
        );
        Ok(Notice::new(topic, text))
    };
    input
        .list(limits::NOTICES_MAX)?
        .iter()
        .map(parse_entry)
        .collect()
}

/// A metric that a node publishes in addition to the built-in vitals.
#[derive(Clone, PartialEq, Debug)]
pub struct VitalConfig {
    /// Name, unit and quantiser.
    pub published: CustomVital,
    /// A file whose contents start with the value, or `None` if a collector provides it.
    pub file: Option<PathBuf>,
    /// Multiplier that converts the number in the file to the base unit.
    pub factor: f64,
}

/// Parses `[[vital]]` tables.
pub(super) fn vitals(input: &Input) -> Result<Vec<VitalConfig>, String> {
    let parse_entry = |i: &Input| -> Result<VitalConfig, String> {
        let mut fields = Fields::new(i, &["metric", "unit", "floor", "file", "factor"])?;
        let name = fields.text("metric", limits::METRIC_NAME_BYTES_MAX)?;
        if peermon_model::vitals::find(&name).is_some() {
            return Err(format!("{name:?} is already a built-in vital"));
        }

        let unit = fields.text("unit", 16)?;
        let unit = *UNITS.iter().find(|u| u.name() == unit).ok_or_else(|| {
            let known: Vec<_> = UNITS.iter().map(|u| u.name()).collect();
            format!(
                "has unknown unit {unit:?}; expected one of {}",
                known.join(", ")
            )
        })?;

        let floor = fields.number("floor")?;
        let quantiser = match (unit, floor) {
            (_, Some(floor)) if floor <= 0.0 => {
                return Err(format!("floor must be greater than 0, not {floor}"));
            }
            (_, Some(floor)) => Quantiser::Log { floor },
            (Unit::Ratio, None) => Quantiser::Ratio,
            (Unit::Count | Unit::Celsius, None) => Quantiser::Count,
            (_, None) => {
                return Err(format!(
                    "{name:?} requires `floor`, the smallest non-zero value in {}",
                    unit.name()
                ));
            }
        };

        let file = fields
            .find("file")
            .map(Input::path)
            .transpose()
            .map_err(|e| format!("file {e}"))?
            .flatten();
        if let Some(f) = file.as_ref().filter(|f| !f.is_absolute()) {
            return Err(format!(
                "file {:?} for {name:?} must be an absolute path",
                f.display().to_string()
            ));
        }
        let factor = match (fields.number("factor")?, &file) {
            (Some(_), None) => return Err(format!("{name:?} sets `factor` without `file`")),
            (factor, _) => factor.unwrap_or(1.0),
        };

        Ok(VitalConfig {
            published: CustomVital {
                name: name.into(),
                unit,
                quantiser,
            },
            file,
            factor,
        })
    };
    input
        .list(limits::CUSTOM_VITALS_MAX)?
        .iter()
        .map(parse_entry)
        .collect()
}

/// The fields of one TOML table.
struct Fields<'a>(&'a [(String, Input)]);

impl<'a> Fields<'a> {
    fn new(input: &'a Input, known: &[&str]) -> Result<Self, String> {
        let Input::Table(pairs) = input else {
            return Err(format!(
                "must be a list of tables with the fields {}, not {}",
                known.join(", "),
                input.describe()
            ));
        };
        match pairs.iter().find(|(k, _)| !known.contains(&k.as_str())) {
            Some((k, _)) => Err(format!(
                "has unknown field {k:?}; expected one of {}",
                known.join(", ")
            )),
            None => Ok(Fields(pairs)),
        }
    }

    fn find(&self, key: &str) -> Option<&'a Input> {
        self.0.iter().find(|(k, _)| k == key).map(|(_, v)| v)
    }

    fn text(&mut self, key: &str, bytes_max: usize) -> Result<String, String> {
        let text = self
            .find(key)
            .ok_or_else(|| format!("requires {key:?} in each table"))?
            .text()
            .map_err(|e| format!("{key} {e}"))?;
        if text.is_empty() || text.len() > bytes_max || text.chars().any(char::is_control) {
            return Err(format!(
                "{key} must be 1 to {bytes_max} bytes without control characters, not {:?}",
                text.chars().take(100).collect::<String>()
            ));
        }
        Ok(text.to_string())
    }

    fn number(&mut self, key: &str) -> Result<Option<f64>, String> {
        self.find(key)
            .map(Input::float)
            .transpose()
            .map_err(|e| format!("{key} {e}"))
    }
}
