//! The values of the series, as functions of time.

use crate::record::{Labels, format_labels};
use crate::{FaultKind, Function, Job, NODE_JOB, Scenario, Series};

/// The one metric of [`NODE_JOB`] that the daemon measures. The others are pushed.
pub const HOST_METRIC: &str = "peermon_load_1";
/// Every target has this metric, whose value is the time for which it computed the others.
pub(crate) const SERVED_AT: &str = "served_at_seconds";

/// The upper bounds of the buckets of every histogram.
const BUCKET_BOUNDS: [f64; 4] = [0.1, 0.25, 0.5, 0.75];
/// Counters have run for this many seconds before the scenario, so that a false reset stands out.
const COUNTER_AGE: f64 = 100_000.0;

/// One line of a response.
pub(crate) struct Reading<'a> {
    pub(crate) metric: &'a str,
    pub(crate) label: Option<(&'static str, String)>,
    pub(crate) value: f64,
}

impl Scenario {
    /// Returns the response to a scrape of `path` at `time`, or `None` if that target is down.
    pub fn exposition(&self, path: &str, time: f64) -> Option<String> {
        let (job, target) = path.strip_prefix('/')?.split_once('/')?;
        let time = time.max(0.0);
        let mut text = format!("{SERVED_AT} {time}\n");
        for reading in self.readings(self.job(job)?, target.parse().ok()?, time)? {
            let labels = Labels::from_iter(reading.label.map(|(name, text)| (name.into(), text)));
            text += &format!(
                "{}{} {}\n",
                reading.metric,
                format_labels(&labels),
                reading.value
            );
        }
        Some(text)
    }

    /// Returns the seconds that the target at `path` takes to answer.
    pub fn scrape_duration(&self, path: &str) -> u32 {
        let job = path.split('/').nth(1).and_then(|name| self.job(name));
        job.map_or(0, |job| job.scrape_duration)
    }

    /// Returns the value of [`HOST_METRIC`] on `node`.
    pub fn host_reading(&self, node: usize, time: f64) -> f64 {
        let mut readings = self.local_readings(node, time);
        readings
            .find(|reading| reading.metric == HOST_METRIC)
            .map_or(0.0, |reading| reading.value)
    }

    /// Returns the names and values to push to `node`.
    pub fn pushed_samples(&self, node: usize, time: u32) -> Vec<(&str, f64)> {
        let readings = self.local_readings(node, time.into());
        let pushed = readings.filter(|reading| reading.metric != HOST_METRIC);
        pushed
            .map(|reading| (reading.metric, reading.value))
            .collect()
    }

    fn local_readings(&self, node: usize, time: f64) -> impl Iterator<Item = Reading<'_>> {
        let job = self.job(NODE_JOB).filter(|job| node <= job.targets);
        job.and_then(|job| self.readings(job, node, time))
            .into_iter()
            .flatten()
    }

    /// Returns the values of a target, or `None` while it is down. Nothing changes before time 0.
    pub(crate) fn readings<'a>(
        &self,
        job: &'a Job,
        target: usize,
        time: f64,
    ) -> Option<Vec<Reading<'a>>> {
        let mut state = TargetState {
            target,
            time: time.max(0.0),
            started: -COUNTER_AGE,
            version: 1,
        };
        let second = time as u32;
        for fault in &self.faults {
            if fault.kind.job() != Some(&job.name) || fault.kind.target() != Some(target) {
                continue;
            }
            match fault.kind {
                FaultKind::TargetDown { .. } if fault.span().contains(&second) => return None,
                FaultKind::TargetUpgrade { .. } if fault.at <= second => {
                    state.started = state.started.max(fault.at.into());
                    state.version += 1;
                }
                _ => {}
            }
        }
        Some(
            job.series
                .iter()
                .flat_map(|series| state.read(series))
                .collect(),
        )
    }
}

struct TargetState {
    target: usize,
    time: f64,
    /// When its counters were zero.
    started: f64,
    version: u32,
}

impl TargetState {
    fn read<'a>(&self, series: &'a Series) -> Vec<Reading<'a>> {
        let reading = |label, value| Reading {
            metric: &series.metric,
            label,
            value,
        };
        let count = (10 + 3 * self.target) as f64 * (self.time - self.started);
        let incidents = series
            .incidents
            .iter()
            .filter(|incident| incident.targets.contains(&self.target))
            .map(|incident| {
                f64::from(incident.at)..f64::from(incident.at) + f64::from(incident.seconds)
            });
        let current = incidents.clone().find(|span| span.contains(&self.time));
        let in_incidents = incidents
            .map(|span| span.end.min(self.time) - span.start.max(self.started))
            .fold(0.0, |sum, seconds| sum + seconds.max(0.0));

        let value = match series.function {
            Function::Counter => {
                let codes = [("200", count), ("500", count / 2.0)];
                return codes
                    .map(|(code, value)| reading(Some(("code", code.into())), value))
                    .into();
            }
            Function::Histogram => {
                let buckets = BUCKET_BOUNDS.map(|bound| (bound.to_string(), count * bound.sqrt()));
                let buckets = buckets.into_iter().chain([("+Inf".into(), count)]);
                return buckets
                    .map(|(bound, value)| reading(Some(("le", bound)), value))
                    .collect();
            }
            Function::Info => {
                return vec![reading(
                    Some(("version", format!("v{}", self.version))),
                    1.0,
                )];
            }
            Function::Gauge => {
                Some(200.0 - ((self.time + 37.0 * self.target as f64) % 200.0 - 100.0).abs())
            }
            Function::Level => {
                Some(current.map_or(0.0, |span| 100.0 + ((self.time - span.start) / 4.0).floor()))
            }
            Function::Errors => Some(10.0 * in_incidents),
            // Rounding keeps it from decreasing in its last digit, which would be a reset.
            Function::Progress => {
                Some((10.0 * (self.time - self.started.max(0.0) - in_incidents)).round())
            }
            Function::Healthy => Some(current.is_none().into()),
            Function::Appears => current.is_some().then_some(1.0),
            Function::Vanishes => current.is_none().then_some(1.0),
        };
        Vec::from_iter(value.map(|value| reading(None, value)))
    }
}
