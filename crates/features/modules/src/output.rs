//! Turns a module's results into series and events, within limits.

use crate::api::ModuleUsage;
use crate::manifest::{MetricDefinition, MetricType};
use peermon_api::JournalEvent;
use peermon_model::Principal;
use peermon_model::names::{NODE_JOB, short_name};
use peermon_model::{
    Instant, Kind, Labels, Point, Series, SeriesKey, Timestamp, TokenBucket, Unit,
};
use peermon_runtime::{Bus, SeriesSpec};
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
    /// The series that this one is computed from.
    pub(crate) input: Option<SeriesKey>,
    /// The labels that the module chose.
    pub(crate) labels: Labels,
    pub(crate) unit: Unit,
    pub(crate) kind: Kind,
    pub(crate) help: String,
}

impl OutputSpec {
    pub(crate) fn new(metric: &MetricDefinition) -> OutputSpec {
        OutputSpec {
            name: metric.name.clone(),
            input: None,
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

/// The series and events of one module. Dropping it ends the series.
pub(crate) struct Outputs {
    pub(crate) bus: Arc<Bus>,
    pub(crate) usage: ModuleUsage,
    module: String,
    node: String,
    producer: Principal,
    series: HashMap<OutputId, Registered>,
    emitted: Emitted,
    event_budget: TokenBucket,
    is_flooding: bool,
    flood_seconds: u32,
}

struct Registered {
    series: Arc<Series>,
    help: String,
}

impl Outputs {
    /// Creates a sandbox whose memory is charged to the module.
    pub(crate) fn sandbox(
        &self,
        file: &[u8],
    ) -> Result<crate::sandbox::Sandbox, crate::sandbox::Fault> {
        crate::sandbox::Sandbox::new(file, self.bus.memory(), self.producer.clone())
    }

    pub(crate) fn new(bus: Arc<Bus>, module: &str, node: String, now: Instant) -> Outputs {
        Outputs {
            bus,
            usage: ModuleUsage::default(),
            module: module.into(),
            node,
            producer: Principal::Module(module.into()),
            series: HashMap::new(),
            emitted: Emitted::default(),
            event_budget: TokenBucket::new(EVENTS_PER_SECOND, EVENT_BURST, now),
            is_flooding: false,
            flood_seconds: 0,
        }
    }

    /// Adds a sample. `define` is called if the series is new.
    pub(crate) fn sample(
        &mut self,
        id: OutputId,
        time: Timestamp,
        value: f64,
        define: impl FnOnce() -> OutputSpec,
    ) {
        // A module's NaN could have the bits of the marker that ends a series.
        let value = if value.is_nan() { f64::NAN } else { value };
        let known = self.series.get(&id).map(|known| Arc::clone(&known.series));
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

    /// Ends the series whose [`OutputId`] has this number for its labels.
    pub(crate) fn end(&mut self, labels: u64, time: Timestamp) {
        let ended = self.series.extract_if(|id, _| id.1 == labels);
        let markers = ended.map(|(_, known)| Point::end(known.series, time));
        self.emitted.points.extend(markers);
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
        let subject = about.map_or(String::new(), |key| {
            let mut key = key.clone();
            key.metric = short_name(&key.metric).into();
            format!("{key} ")
        });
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
        self.series
            .retain(|_, known| self.bus.contains(known.series.id));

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

    /// Publishes emitted points, and registers again the series that have ended since.
    pub(crate) fn publish(&mut self, points: Vec<Point>) {
        let refused = self.bus.publish(points);
        if refused.is_empty() {
            return;
        }

        let mut renewed = HashMap::new();
        for known in self.series.values_mut() {
            let old = &known.series;
            if self.bus.contains(old.id) {
                continue;
            }
            let spec = SeriesSpec {
                key: old.key.clone(),
                unit: old.unit,
                kind: old.kind,
                has_own_time: false,
                help: known.help.clone().into(),
                ttl: SERIES_TTL,
            };
            if let Ok(series) = self.bus.register(&self.producer, spec) {
                renewed.insert(old.id, Arc::clone(&series));
                known.series = series;
            }
        }

        let mut points = refused;
        for point in &mut points {
            if let Some(series) = renewed.get(&point.series.id) {
                point.series = Arc::clone(series);
            }
        }
        self.usage.dropped += self.bus.publish(points).len() as u64;
    }

    fn register(&mut self, id: OutputId, output: OutputSpec) -> Option<Arc<Series>> {
        if self.series.len() >= SERIES_MAX {
            return None;
        }
        let metric = format!("{PREFIX}{}.{}", self.module, output.name);
        let mut key = SeriesKey::received(&self.node, NODE_JOB, metric, output.labels);
        if let Some(input) = output.input {
            inherit(&mut key, input);
        }
        let spec = SeriesSpec {
            key,
            unit: output.unit,
            kind: output.kind,
            has_own_time: false,
            help: output.help.clone().into(),
            ttl: SERIES_TTL,
        };

        let mut series = self.bus.register(&self.producer, spec.clone()).ok()?;
        if (series.unit, series.kind) != (output.unit, output.kind) {
            // The previous version of the module defined it differently.
            let end = Point::end(series, peermon_runtime::now());
            self.bus.publish(vec![end]);
            series = self.bus.register(&self.producer, spec).ok()?;
        }
        let known = Registered {
            series: Arc::clone(&series),
            help: output.help,
        };
        self.series.insert(id, known);
        Some(series)
    }
}

/// Gives an output the target and labels of its input, and the label `input`.
///
/// The daemon has already chosen the input's `job` and `pushed_by`. They stay as they are, so that
/// alert rules also ignore what a module computes from an unprivileged user's series.
fn inherit(key: &mut SeriesKey, input: SeriesKey) {
    key.target = input.target;
    key.labels.extend(&input.labels);

    // As Prometheus does for a label that it sets itself.
    if let Some(own) = key.labels.insert("input", &input.metric) {
        let mut name = String::from("exported_input");
        while key.labels.contains_key(&name) {
            name.insert_str(0, "exported_");
        }
        key.labels.insert(&name, &own);
    }
}

impl Drop for Outputs {
    fn drop(&mut self) {
        let time = peermon_runtime::now();
        let series = self.series.drain().map(|(_, known)| known.series);
        let markers = series.map(|series| Point::end(series, time));
        self.bus.publish(markers.collect());
    }
}
