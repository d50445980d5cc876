//! Decides which resources were saturated, and since when.

use super::{Capacity, RECENT};
use crate::api::{Period, Resource, ResourceReport, ResourceSignal};
use crate::recording::signals::SIGNALS;
use crate::{seconds, timestamp};
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::ops::Range;

/// Times and values by short metric name, oldest first. Times are Unix seconds.
pub(crate) type Metrics = BTreeMap<String, Vec<(i64, f64)>>;

/// A saturation must last this many seconds, unless it is of memory, which can fail at once.
const DURATION_MIN: i64 = 10;
/// Seconds below the threshold that do not end a saturation.
const DIP_MAX: i64 = 20;
/// Seconds between points that end a saturation. It allows for one-minute rollups.
pub(super) const GAP_MAX: i64 = 150;
/// Seconds that are averaged for a signal's value.
const VALUE_SECONDS: i64 = 30;
/// Seconds of data that are needed to say what is usual.
const USUAL_SECONDS_MIN: i64 = 300;
/// Seconds for which a memory shortage ranks first, because it also loads the disks and CPUs.
const MEMORY_FIRST_SECONDS: i64 = 3600;

/// Reports on each resource that has recent data, starting with the likeliest cause of a problem.
pub(crate) fn assess(metrics: &Metrics, capacity: Capacity, time: i64) -> Vec<ResourceReport> {
    let mut reports = Vec::new();
    for signals in SIGNALS.chunk_by(|a, b| a.0 == b.0) {
        let resource = signals[0].0;
        let mut found = Vec::new();
        for &(_, metric, name, threshold) in signals {
            let points = ratios(metrics, metric, capacity);
            if points.last().is_some_and(|last| time - last.0 <= GAP_MAX) {
                let period = latest_saturation(&points, threshold, resource, time);
                let period = period.filter(|period| {
                    metric != "pressure.memory" || !had_free_memory(metrics, capacity, *period)
                });
                found.push((period, name, threshold, points));
            }
        }
        found.sort_by_key(|(period, ..)| Reverse(period.map(|p| p.until.map_or(time, seconds))));

        let Some(saturated) = found.first().map(|first| first.0) else {
            continue;
        };
        let signals = found.iter().filter_map(|(_, name, threshold, points)| {
            Some(ResourceSignal {
                name: (*name).into(),
                value: value(points, saturated, time)?,
                usual: usual(points, saturated),
                threshold: *threshold,
            })
        });
        reports.push(ResourceReport {
            resource,
            saturated,
            signals: signals.collect(),
            unit: super::consumers::unit(resource),
            processes: Vec::new(),
            users: Vec::new(),
        });
    }

    // What changed last explains more than what has been saturated all day.
    reports.sort_by_key(|report| {
        Reverse(report.saturated.map(|period| {
            let is_new = time - seconds(period.since) < MEMORY_FIRST_SECONDS;
            let is_first = report.resource == Resource::Memory && is_new;
            (period.until.is_none(), is_first, period.since)
        }))
    });
    reports
}

/// Returns whether most memory was available throughout a period. Pressure then comes from a
/// workload at its own limit.
fn had_free_memory(metrics: &Metrics, capacity: Capacity, period: Period) -> bool {
    let until = period
        .until
        .map_or(i64::MAX, |until| seconds(until) + GAP_MAX);
    let times = seconds(period.since) - GAP_MAX..=until;
    let points = ratios(metrics, "mem.available", capacity).into_iter();
    let used = points.filter(|(time, _)| times.contains(time));
    let highest = used.map(|(_, used)| used).reduce(f64::max);
    highest.is_some_and(|used| used < 0.5)
}

/// Returns a metric as the used fraction of its resource, or nothing if the capacity is unknown.
fn ratios(metrics: &Metrics, metric: &str, capacity: Capacity) -> Vec<(i64, f64)> {
    let points = metrics.get(metric).into_iter().flatten();
    points
        .filter_map(|&(time, value)| Some((time, capacity.ratio(metric, value)?)))
        .collect()
}

/// Lists the times of all saturations, each with its resource. `step` is the seconds between points.
pub(super) fn saturations(
    metrics: &Metrics,
    capacity: Capacity,
    step: i64,
) -> Vec<(Resource, Range<i64>)> {
    let mut found = Vec::new();
    for &(resource, metric, _, threshold) in &SIGNALS {
        let points = ratios(metrics, metric, capacity);
        for times in saturated_times(&points, threshold, resource, step) {
            let period = Period {
                since: timestamp(times.start),
                until: Some(timestamp(times.end)),
            };
            if metric != "pressure.memory" || !had_free_memory(metrics, capacity, period) {
                found.push((resource, times));
            }
        }
    }
    found
}

/// Returns the last recent period in which most points reached the threshold.
fn latest_saturation(
    points: &[(i64, f64)],
    threshold: f64,
    resource: Resource,
    time: i64,
) -> Option<Period> {
    let times = saturated_times(points, threshold, resource, 0).pop()?;
    let continues = points.last()?.0 - times.end < DURATION_MIN;
    (time - times.end <= RECENT).then(|| Period {
        since: timestamp(times.start),
        until: (!continues).then(|| timestamp(times.end)),
    })
}

/// Lists the first and last times of each period in which most points reached the threshold. Each point stands for at
/// least `step` seconds.
fn saturated_times(
    points: &[(i64, f64)],
    threshold: f64,
    resource: Resource,
    step: i64,
) -> Vec<Range<i64>> {
    let high: Vec<_> = (0..points.len())
        .filter(|&index| points[index].1 >= threshold)
        .collect();
    let is_continuous = |a: usize, b: usize| {
        points[b].0 - points[a].0
            <= if b == a + 1 {
                GAP_MAX.max(2 * step)
            } else {
                DIP_MAX
            }
    };

    let runs = high.chunk_by(|a, b| is_continuous(*a, *b));
    let periods = runs.filter_map(|run| {
        let (first, last) = (*run.first()?, *run.last()?);
        let times = points[first].0..points[last].0;
        let is_long =
            (times.end - times.start).max(step) >= DURATION_MIN || resource == Resource::Memory;
        let is_dense = 2 * run.len() > last - first + 1;
        (is_long && is_dense).then_some(times)
    });
    periods.collect()
}

fn value(points: &[(i64, f64)], saturated: Option<Period>, time: i64) -> Option<f64> {
    let start = saturated.map_or(i64::MIN, |period| seconds(period.since));
    let end = saturated.and_then(|p| p.until).map_or(time, seconds);
    let points = &points[..points.partition_point(|point| point.0 <= end)];
    let last = points.last()?.0;
    let from = start.clamp(last - VALUE_SECONDS, last);
    let recent = &points[points.partition_point(|point| point.0 < from)..];
    Some(recent.iter().map(|point| point.1).sum::<f64>() / recent.len() as f64)
}

fn usual(points: &[(i64, f64)], saturated: Option<Period>) -> Option<f64> {
    let end = saturated.map_or(i64::MAX, |period| seconds(period.since));
    let points = &points[..points.partition_point(|point| point.0 < end)];
    if points.last()?.0 - points.first()?.0 < USUAL_SECONDS_MIN {
        return None;
    }

    // One point per minute, so that the finer recent points do not outweigh the others.
    let minutes = points.chunk_by(|a, b| a.0 / 60 == b.0 / 60);
    let mut values: Vec<_> = minutes.map(|minute| minute[0].1).collect();
    values.sort_by(f64::total_cmp);
    Some(values[values.len() / 2])
}
