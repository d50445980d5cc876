//! Decides which resources were saturated, and when.

use crate::api::Resource;
use crate::signals::{
    DISK_BUSY, IO_PRESSURE, MEMORY_AVAILABLE, MEMORY_PRESSURE, SIGNALS, Signal, Signals,
};
use crate::{MINUTE, STEP, Times};

/// A saturation must last this many seconds, unless it is of memory, which can fail at once.
pub(crate) const DURATION_MIN: i64 = 10;
/// Seconds below the threshold that do not end a saturation.
const DIP_MAX: i64 = 20;
/// Seconds between points that end a saturation. It allows for one-minute rollups.
pub(crate) const GAP_MAX: i64 = 150;
/// Seconds of data that are needed to say what is usual.
const USUAL_SECONDS_MIN: i64 = 300;
/// While less of the memory is in use, pressure comes from a workload at its own limit.
const MEMORY_USED_MIN: f64 = 0.5;
/// Tasks cannot wait for a disk much longer than it is busy. Below this share of the pressure, they wait for
/// something else.
const DISK_SHARE_MIN: f64 = 0.5;
/// A signal has begun to rise once it has come this part of the way from its usual value to the saturation.
const RISE_BEGUN: f64 = 0.25;

/// A period in which most points of a signal reached its threshold.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Saturation {
    pub(crate) signal: &'static Signal,
    pub(crate) times: Times,
}

impl Saturation {
    pub(crate) fn resource(&self) -> Resource {
        self.signal.resource
    }
}

/// Lists the saturations of each signal, oldest first. Each point stands for at least `step` seconds.
pub(crate) fn find(signals: &Signals, step: i64) -> Vec<Saturation> {
    let mut found = Vec::new();
    for signal in &SIGNALS {
        let periods = saturated_times(&signals.ratios(signal.metric), signal, step);
        let periods = periods.into_iter();
        let own = periods.filter(|times| is_about_its_resource(signals, signal, times));
        found.extend(own.map(|times| Saturation { signal, times }));
    }
    found
}

/// Pressure says that tasks have waited, but not for what.
fn is_about_its_resource(signals: &Signals, signal: &Signal, times: &Times) -> bool {
    match signal.metric {
        MEMORY_PRESSURE => {
            let around = times.start - GAP_MAX..times.end + GAP_MAX;
            let used = signals.ratios_in(MEMORY_AVAILABLE, &around);
            let highest = used.map(|(_, used)| used).reduce(f64::max);
            highest.is_none_or(|used| used >= MEMORY_USED_MIN)
        }
        IO_PRESSURE => {
            let busy = signals.mean(DISK_BUSY, times).unwrap_or(0.0);
            let pressure = signals.mean(IO_PRESSURE, times).unwrap_or(0.0);
            (busy >= DISK_SHARE_MIN * pressure) == (signal.resource == Resource::Disk)
        }
        _ => true,
    }
}

fn saturated_times(points: &[(i64, f64)], signal: &Signal, step: i64) -> Vec<Times> {
    let high: Vec<_> = (0..points.len())
        .filter(|&index| points[index].1 >= signal.threshold)
        .collect();
    let is_continuous = |a: usize, b: usize| {
        points[b].0 - points[a].0
            <= if b == a + 1 {
                GAP_MAX.max(2 * step)
            } else {
                DIP_MAX
            }
    };

    // A point has the time of the last sample in its step.
    let lead = (step - STEP).max(0);
    let runs = high.chunk_by(|a, b| is_continuous(*a, *b));
    let periods = runs.filter_map(|run| {
        let (first, last) = (*run.first()?, *run.last()?);
        let times = points[first].0 - lead..points[last].0;
        let is_long =
            times.end - times.start >= DURATION_MIN || signal.resource == Resource::Memory;
        let is_dense = 2 * run.len() > last - first + 1;
        (is_long && is_dense).then_some(times)
    });
    periods.collect()
}

/// Returns the median of the points before `end`, if they span enough time.
pub(crate) fn usual(points: &[(i64, f64)], end: i64) -> Option<f64> {
    let points = &points[..points.partition_point(|point| point.0 < end)];
    if points.last()?.0 - points.first()?.0 < USUAL_SECONDS_MIN {
        return None;
    }

    // One point per minute, so that the finer recent points do not outweigh the others.
    let minutes = points.chunk_by(|a, b| a.0 / MINUTE == b.0 / MINUTE);
    median(minutes.map(|minute| minute[0].1).collect())
}

/// Returns the last time before the signal began to rise to a saturation. For a leak, that can be hours earlier.
pub(crate) fn baseline(signals: &Signals, saturation: &Saturation) -> Option<i64> {
    let Saturation { signal, times } = saturation;
    let points = signals.ratios(signal.metric);
    let earlier = &points[..points.partition_point(|point| point.0 < times.start)];
    let calm = earlier.iter().map(|point| point.1);
    let calm = calm.filter(|ratio| *ratio < signal.threshold);
    let usual = usual(earlier, times.start).filter(|ratio| *ratio < signal.threshold);
    let low = usual.or_else(|| median(calm.collect()))?;

    let high = signals.mean(signal.metric, times)?;
    let level = (low + RISE_BEGUN * (high - low)).min(signal.threshold);
    Some(earlier.iter().rfind(|point| point.1 <= level)?.0)
}

fn median(mut values: Vec<f64>) -> Option<f64> {
    values.sort_by(f64::total_cmp);
    values.get(values.len() / 2).copied()
}
