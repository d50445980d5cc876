//! The series of one machine, which are 1 while something fails and 0 otherwise.

use peermon_model::{Instant, Kind, LabelSet, Point, Series, SeriesId, SeriesKey, Timestamp, Unit};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

/// The metrics of the sensors. Each can have a rule of the same name, with the query [`query`].
pub(crate) const METRICS: [&str; 4] = ["fault", "queue", "disk", "probe"];
/// The label that holds [`Sensor::unit`].
pub(crate) const UNIT_LABEL: &str = "unit";
/// The sensor that every machine has.
pub(crate) const FAULT: Sensor = Sensor {
    metric: METRICS[0],
    unit: 0,
};

/// The time between samples while no value changes.
const INTERVAL: Duration = Duration::from_secs(10);
/// The samples of 0 after which a series ends, as that of a container does.
const GOOD_SAMPLES_MAX: u32 = 6;

/// Returns the query of the rule about a metric.
pub(crate) fn query(metric: &str) -> String {
    format!("{metric} > 0")
}

/// One series of a machine.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct Sensor {
    /// Tells the series of a metric apart. Unit 0 has no label.
    pub(crate) unit: u32,
    pub(crate) metric: &'static str,
}

#[derive(Default)]
pub(crate) struct Sensors {
    failing: Rc<BTreeSet<Sensor>>,
    published: BTreeMap<Sensor, Published>,
    next_id: u64,
    /// When the next samples are due, or `None` if they are due at once.
    due: Option<Instant>,
}

#[derive(Default)]
struct Published {
    /// `None` until the running daemon has taken a sample.
    series: Option<Arc<Series>>,
    good_samples: u32,
}

impl Sensors {
    pub(crate) fn set(&mut self, sensor: Sensor, is_failing: bool) {
        let published = self.published.entry(sensor).or_default();
        if self.failing.contains(&sensor) == is_failing {
            return;
        }
        published.good_samples = 0;
        self.due = None;

        let failing = Rc::make_mut(&mut self.failing);
        if is_failing {
            failing.insert(sensor);
        } else {
            failing.remove(&sensor);
        }
    }

    pub(crate) fn failing(&self) -> Rc<BTreeSet<Sensor>> {
        Rc::clone(&self.failing)
    }

    pub(crate) fn is_due(&self, now: Instant) -> bool {
        self.due <= Some(now)
    }

    /// Forgets what the daemon knew. The machine's faults remain.
    pub(crate) fn handle_crash(&mut self) {
        self.due = None;
        for published in self.published.values_mut() {
            *published = Published::default();
        }
    }

    /// Returns a sample or an end marker for every series.
    pub(crate) fn sample(&mut self, now: Instant, time: Timestamp, node: &str) -> Vec<Point> {
        self.due = Some(now + INTERVAL);
        let mut points = Vec::new();
        self.published.retain(|sensor, published| {
            let series = Arc::clone(published.series.get_or_insert_with(|| {
                self.next_id += 1;
                series(SeriesId(self.next_id), *sensor, node)
            }));
            let is_failing = self.failing.contains(sensor);
            published.good_samples += u32::from(!is_failing);

            let has_ended = *sensor != FAULT && published.good_samples > GOOD_SAMPLES_MAX;
            points.push(if has_ended {
                Point::end(series, time)
            } else {
                Point {
                    series,
                    time,
                    value: f64::from(is_failing),
                }
            });
            !has_ended
        });
        points
    }
}

fn series(id: SeriesId, sensor: Sensor, node: &str) -> Arc<Series> {
    let mut labels = LabelSet::new();
    if sensor.unit != 0 {
        labels.insert(UNIT_LABEL, &sensor.unit.to_string());
    }
    let key = SeriesKey {
        target: node.into(),
        metric: sensor.metric.into(),
        labels,
    };
    Arc::new(Series {
        id,
        key,
        unit: Unit::None,
        kind: Kind::Gauge,
        has_own_time: false,
        producer: None,
    })
}
