//! The values that sources report.

use peermon_model::{Kind, Labels, Timestamp, Unit};
use std::borrow::Cow;

/// One value.
#[derive(Clone, PartialEq, Debug)]
pub(crate) struct Sample {
    /// The device or host, or `None` for the source's own target.
    pub(crate) target: Option<String>,
    /// The job that a sender has chosen, or `None` for the source's name.
    pub(crate) job: Option<String>,
    pub(crate) metric: String,
    pub(crate) labels: Labels,
    pub(crate) unit: Unit,
    pub(crate) kind: Kind,
    pub(crate) help: Cow<'static, str>,
    /// The value in `unit`. It can be NaN or infinite.
    pub(crate) value: f64,
    /// When it arrived, or `None` for the start of the poll or a listener's next publication.
    pub(crate) time: Option<Timestamp>,
    /// Whether an exporter chose `time`. As in Prometheus, the series then has no end marker.
    pub(crate) has_own_time: bool,
    /// `le` in a histogram, and `quantile` in a summary.
    pub(crate) bound_label: Option<&'static str>,
}

impl Sample {
    pub(crate) fn gauge(metric: impl Into<String>, unit: Unit, value: f64) -> Sample {
        Sample {
            target: None,
            job: None,
            metric: metric.into(),
            labels: Labels::new(),
            unit,
            kind: Kind::Gauge,
            help: Cow::Borrowed(""),
            value,
            time: None,
            has_own_time: false,
            bound_label: None,
        }
    }

    /// Creates a sample of a running total.
    pub(crate) fn counter(metric: impl Into<String>, unit: Unit, value: f64) -> Sample {
        Sample {
            kind: Kind::Counter,
            ..Sample::gauge(metric, unit, value)
        }
    }

    pub(crate) fn target(mut self, target: impl Into<String>) -> Sample {
        self.target = Some(target.into());
        self
    }

    pub(crate) fn label(mut self, name: impl Into<String>, value: impl Into<String>) -> Sample {
        self.labels.insert(name.into(), value.into());
        self
    }

    pub(crate) fn labels(mut self, labels: Labels) -> Sample {
        self.labels = labels;
        self
    }

    pub(crate) fn help(mut self, help: impl Into<Cow<'static, str>>) -> Sample {
        self.help = help.into();
        self
    }
}
