//! Turns a module's results into series and events, within limits.

use crate::api::ModuleUsage;
use crate::manifest::{MetricDefinition, MetricType};
use peermon_api::JournalEvent;
use peermon_model::{
    Instant, Kind, Labels, Point, Series, SeriesKey, Timestamp, TokenBucket, Unit,
};
use peermon_runtime::{Bus, Producer, SeriesSpec};
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

/// The start of the names of all metrics that modules publish.
pub(crate) const PREFIX: &str = "module.";

/// Series per module: four metrics for each input series.
const SERIES_MAX: usize = 4096;
/// The same as for pushed metrics.
const SERIES_TTL: Duration = Duration::from_mins(5);
/// Events are stored for months, so their rate is low. The burst covers a change in many series.
const EVENTS_PER_SECOND: f64 = 1.0;
const EVENT_BURST: f64 = 100.0;
/// A module is disabled once it has exceeded the event rate in this many more seconds than it has
/// kept to it.
const FLOOD_SECONDS_MAX: u32 = 10;

/// The samples and events that a module has produced.
#[derive(Default, Debug)]
pub struct Emitted {
    /// Samples.
    pub points: Vec<Point>,
    /// Events of the kind `module.event`.
    pub events: Vec<JournalEvent>,
}

/// Identifies an output series within a module: the metric's position, and a number for the labels.
pub(crate) type OutputId = (usize, u64);

/// The definition of an output series.
pub(crate) struct OutputSpec {
    /// The name without `module.NAME.`.
    pub(crate) name: String,
    /// The target, if it is not this node.
    pub(crate) target: Option<String>,
    pub(crate) labels: Labels,
    pub(crate) unit: Unit,
    pub(crate) kind: Kind,
    pub(crate) help: String,
}

impl OutputSpec {
    pub(crate) fn new(metric: &MetricDefinition) -> OutputSpec {
        OutputSpec {
            name: metric.name.clone(),
            target: None,
            labels: Labels::new(),
            unit: metric.unit.unwrap_or(Unit::None),
            kind: match metric.kind {
                MetricType::Counter => Kind::Counter,
                MetricType::Gauge | MetricType::Histogram => Kind::Gauge,
            },
            help: match metric.help.as_str() {
                "" => "Published by a module.".into(),
                help => help.into(),
            },
        }
    }
}

/// The series and events of one module. Dropping it makes the series expire.
pub(crate) struct Outputs {
    pub(crate) bus: Arc<Bus>,
    pub(crate) usage: ModuleUsage,
    module: String,
    node: String,
    producer: Producer,
    series: HashMap<OutputId, Arc<Series>>,
    emitted: Emitted,
    event_budget: TokenBucket,
    is_flooding: bool,
    flood_seconds: u32,
}

impl Outputs {
    pub(crate) fn new(bus: Arc<Bus>, module: &str, node: String, now: Instant) -> Outputs {
        Outputs {
            bus,
            usage: ModuleUsage::default(),
            module: module.into(),
            node,
            producer: Producer {
                name: format!("the module {module}").into(),
                series_max: SERIES_MAX,
            },
            series: HashMap::new(),
            emitted: Emitted::default(),
            event_budget: TokenBucket::new(EVENTS_PER_SECOND, EVENT_BURST, now),
            is_flooding: false,
            flood_seconds: 0,
        }
    }

    /// Adds a sample, unless its value is not finite. `define` is called if the series is new.
    pub(crate) fn sample(
        &mut self,
        id: OutputId,
        time: Timestamp,
        value: f64,
        define: impl FnOnce() -> OutputSpec,
    ) {
        if !value.is_finite() {
            return;
        }
        let known = self.series.get(&id).cloned();
        let Some(series) = known.or_else(|| self.register(id, define())) else {
            self.usage.dropped += 1;
            return;
        };
        self.usage.samples_out += 1;
        self.emitted.points.push(Point {
            series,
            time,
            value,
        });
    }

    pub(crate) fn event(
        &mut self,
        about: Option<&SeriesKey>,
        message: &str,
        value: f64,
        time: Timestamp,
        now: Instant,
    ) {
        if !self.event_budget.try_take(1.0, now) {
            self.is_flooding = true;
            self.usage.dropped += 1;
            return;
        }

        let series = about.map(SeriesKey::to_string);
        let subject = series.as_ref().map_or(String::new(), |s| format!("{s} "));
        self.usage.events += 1;
        self.emitted.events.push(JournalEvent {
            time,
            kind: "module.event".into(),
            node: about.map_or(&self.node, |key| &key.target).clone(),
            message: format!("{}: {subject}{message}", self.module),
            data: serde_json::json!({ "module": self.module, "series": series, "value": value }),
        });
    }

    /// Forgets expired series, and fails if the module keeps exceeding the event rate.
    pub(crate) fn handle_tick(&mut self) -> Result<(), String> {
        self.series.retain(|_, series| self.bus.contains(series.id));

        self.flood_seconds = match std::mem::take(&mut self.is_flooding) {
            true => self.flood_seconds + 1,
            false => self.flood_seconds.saturating_sub(1),
        };
        if self.flood_seconds >= FLOOD_SECONDS_MAX {
            return Err(format!(
                "the module exceeded the limit of {EVENTS_PER_SECOND} event per second for \
                 {FLOOD_SECONDS_MAX} s; emit a metric instead"
            ));
        }
        Ok(())
    }

    pub(crate) fn take(&mut self) -> Emitted {
        std::mem::take(&mut self.emitted)
    }

    fn register(&mut self, id: OutputId, output: OutputSpec) -> Option<Arc<Series>> {
        let spec = SeriesSpec {
            key: SeriesKey {
                target: output.target.unwrap_or_else(|| self.node.clone()),
                metric: format!("{PREFIX}{}.{}", self.module, output.name),
                labels: output.labels,
            },
            unit: output.unit,
            kind: output.kind,
            help: output.help.into(),
            ttl: SERIES_TTL,
        };
        if self.series.len() >= SERIES_MAX {
            return None;
        }
        let series = self.bus.register(&self.producer, spec).ok()?;
        if (series.unit, series.kind) != (output.unit, output.kind) {
            // The previous version of the module defined it differently.
            self.expire(&series);
            return None;
        }
        self.series.insert(id, Arc::clone(&series));
        Some(series)
    }

    fn expire(&self, series: &Series) {
        let spec = SeriesSpec {
            key: series.key.clone(),
            unit: series.unit,
            kind: series.kind,
            help: "".into(),
            ttl: Duration::ZERO,
        };
        self.bus.register(&self.producer, spec).ok();
    }
}

impl Drop for Outputs {
    fn drop(&mut self) {
        self.series.values().for_each(|series| self.expire(series));
    }
}
