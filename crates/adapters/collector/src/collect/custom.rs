//! Custom metrics, each read from a file that contains one number.

use super::{Collector, Round, Setup};
use crate::error::{ConfigError, FirstError};
use crate::limits::{CUSTOM_VALUES_MAX, FILE_BYTES_MAX};
use peermon_host::CollectError;
use peermon_host::text::{Text, split_fields};
use peermon_localfile::Access;
use peermon_model::limits::METRIC_NAME_BYTES_MAX;
use peermon_model::{Kind, Metric, MetricRef, Sample, Unit};
use std::borrow::Cow;
use std::path::{Path, PathBuf};

/// Empty, because the configuration defines the metrics.
pub(super) static METRICS: &[&Metric] = &[];

/// A configured gauge whose value is the first number in a file.
#[derive(Clone, Debug)]
pub struct CustomMetric {
    metric: MetricRef,
    file: PathBuf,
    factor: f64,
}

impl CustomMetric {
    /// Creates a metric that reads `file` and multiplies the value by `factor` to convert it to
    /// `unit`.
    ///
    /// # Errors
    ///
    /// Returns an error if `file` is relative, or if `name` is too long, belongs to a built-in
    /// metric, or is not made of dot-separated segments of `a-z`, `0-9` and `_`.
    pub fn new(
        name: &str,
        unit: Unit,
        help: &str,
        file: &Path,
        factor: f64,
    ) -> Result<Self, ConfigError> {
        if let Some(reason) = name_error(name) {
            return Err(ConfigError::CustomName {
                given: name.chars().take(80).collect(),
                reason,
            });
        }
        if !file.is_absolute() {
            return Err(ConfigError::CustomFile {
                name: name.into(),
                given: file.display().to_string(),
            });
        }
        Ok(CustomMetric {
            metric: MetricRef::from(Metric {
                name: Cow::Owned(name.into()),
                unit,
                kind: Kind::Gauge,
                help: Cow::Owned(help.into()),
                labels: &[],
            }),
            file: file.to_path_buf(),
            factor,
        })
    }

    /// Returns the metric's definition.
    pub fn metric(&self) -> &Metric {
        &self.metric
    }
}

/// Returns the reason why `name` is invalid, if it is.
fn name_error(name: &str) -> Option<&'static str> {
    let is_segment = |w: &str| {
        !w.is_empty()
            && w.bytes()
                .all(|b| matches!(b, b'a'..=b'z' | b'0'..=b'9' | b'_'))
    };
    if name.len() > METRIC_NAME_BYTES_MAX {
        return Some("names are limited to 64 bytes");
    }
    if !name.split('.').all(is_segment) {
        return Some("use dot-separated segments of a-z, 0-9 and _, such as rack.temperature");
    }

    let registry = peermon_model::Registry::new(super::metric_lists());
    registry
        .is_reserved(name)
        .then_some("this name is reserved for a built-in metric")
}

/// Checks the number of custom metrics against [`CUSTOM_VALUES_MAX`].
pub(crate) fn check_count(values: &[CustomMetric]) -> Result<(), ConfigError> {
    match values.len() {
        given if given > CUSTOM_VALUES_MAX => Err(ConfigError::TooManyCustom {
            given,
            max: CUSTOM_VALUES_MAX,
        }),
        _ => Ok(()),
    }
}

struct Custom(Vec<(CustomMetric, PathBuf)>);

pub(super) fn make(setup: &Setup) -> Box<dyn Collector> {
    let resolve = |metric: &CustomMetric| setup.root.locate(&metric.file);
    Box::new(Custom(
        setup
            .custom
            .iter()
            .map(|v| (v.clone(), resolve(v)))
            .collect(),
    ))
}

impl Collector for Custom {
    fn collect(&mut self, _: &Round, out: &mut Vec<Sample>) -> Result<(), CollectError> {
        let mut errors = FirstError::default();
        for (value, file) in &self.0 {
            if let Some(number) = errors.check(read(file)) {
                out.push(Sample::new(value.metric.clone(), number * value.factor));
            }
        }
        errors.finish()
    }
}

/// Reads the first number in a file, which an ordinary user may be able to replace.
fn read(path: &Path) -> Result<f64, CollectError> {
    let bytes = peermon_localfile::read(path, Access::Configured, FILE_BYTES_MAX as u64)
        .map_err(|error| CollectError::read(path, std::io::Error::other(error)))?;
    let decoded =
        peermon_model::text::decode(&bytes).map_err(|error| CollectError::read(path, error))?;
    let text = Text {
        file: path,
        bytes: decoded.as_bytes(),
    };
    // The parser's error would quote the file.
    text.parse_f64(split_fields(text.bytes).next(), "the first field")
        .map_err(|_| {
            CollectError::Other(format!(
                "{}: the first field is not a number",
                path.display()
            ))
        })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn new(name: &str, file: &str) -> Result<CustomMetric, ConfigError> {
        CustomMetric::new(
            name,
            Unit::Celsius,
            "Ambient temperature.",
            Path::new(file),
            0.001,
        )
    }

    #[test]
    fn names_are_checked() {
        for (name, valid) in [
            ("room.temperature", true),
            ("x", true),
            ("load.1", false),
            ("node_load1", false),
            ("peermon_mine", false),
            ("up", false),
            ("Room", false),
            ("a..b", false),
            ("", false),
            ("a b", false),
            (&"x".repeat(65), false),
        ] {
            assert_eq!(new(name, "/x").is_ok(), valid, "{name}");
        }
        assert!(matches!(
            new("room.temperature", "x"),
            Err(ConfigError::CustomFile { .. })
        ));
    }
}
