//! Examines one node at one time.

use crate::api::{Period, Resource, ResourceReport, ResourceSignal, UserShare};
use crate::causes::{self, Finding};
use crate::history::History;
use crate::saturation::{self, DURATION_MIN, GAP_MAX, Saturation};
use crate::scene::Scene;
use crate::signals::{IO_PRESSURE, SIGNALS, Signal, Signals};
use crate::{HOUR, MINUTE, RECENT, STEP, Times, length, mean, overlap, seconds, timestamp};
use futures_util::future::try_join_all;
use peermon_api::Error;
use std::cmp::Reverse;

/// Seconds in which to look for the start of a saturation and for usual values.
const LOOKBACK: i64 = 24 * HOUR;
/// Seconds that are averaged for a signal's value. A saturation that has just begun is recognised from as many later ones.
const VALUE_SECONDS: i64 = 30;
/// Seconds for which a memory shortage ranks first, because it also loads the disks and CPUs.
const MEMORY_FIRST_SECONDS: i64 = 3600;
/// Programs, workloads and users per resource.
const LISTED_MAX: usize = 3;

/// The time to examine.
#[derive(Clone, Debug)]
pub struct Moment {
    /// The time.
    pub time: i64,
    /// The period that was asked about. What was saturated outside it does not count.
    pub(crate) bounds: Times,
    /// The saturation that a search has found at that time.
    pub(crate) focus: Option<Saturation>,
}

impl Moment {
    /// Creates a moment that no search has chosen.
    pub fn at(time: i64) -> Moment {
        Moment {
            time,
            bounds: 0..i64::MAX,
            focus: None,
        }
    }

    /// Creates the last moment before a node stopped. What it did after its return does not count.
    pub fn last(time: i64) -> Moment {
        Moment {
            bounds: 0..time,
            ..Moment::at(time)
        }
    }

    /// Returns the last moment before a stop at `time`, within the same period unless the stop precedes that.
    #[must_use]
    pub fn before_stop(&self, time: i64) -> Moment {
        let start = if self.bounds.start <= time {
            self.bounds.start
        } else {
            0
        };
        Moment {
            bounds: start..time,
            ..Moment::at(time)
        }
    }

    /// Returns the last time that is read.
    fn horizon(&self) -> i64 {
        let end = self.focus.as_ref().map(|focus| focus.times.end + GAP_MAX);
        let end = end
            .unwrap_or(0)
            .clamp(self.time + VALUE_SECONDS, self.time + LOOKBACK);
        end.min(self.bounds.end).max(self.time)
    }
}

/// The state of one resource.
struct Assessment {
    report: ResourceReport,
    /// Its saturation, and the part of that whose cause is wanted.
    saturation: Option<(Saturation, Times)>,
}

/// Reports on each resource that has recent data, starting with the likeliest cause of a problem.
///
/// # Errors
///
/// Fails if the history cannot be read.
pub async fn examine(
    history: &dyn History,
    node: &str,
    moment: &Moment,
) -> Result<Vec<ResourceReport>, Error> {
    let first = (moment.time - RECENT) / MINUTE * MINUTE;
    let end = moment.horizon() + 1;
    let last = end.min(first + 2 * RECENT);
    let parts = [
        (first - LOOKBACK..first, MINUTE),
        (first..last, STEP),
        (last..end, MINUTE),
    ];
    let signals = Signals::read(history, node, &parts).await?;
    let assessments = assess(&signals, moment);
    if assessments.is_empty() {
        return Ok(Vec::new());
    }

    let calm = Scene::of_period(history, node, &signals, moment.time..moment.time, MINUTE).await;
    let reports = assessments
        .into_iter()
        .map(|assessment| complete(&calm, assessment));
    try_join_all(Vec::from_iter(reports)).await
}

/// Adds who used a resource. `calm` is the examined time.
async fn complete(calm: &Scene<'_>, assessment: Assessment) -> Result<ResourceReport, Error> {
    let resource = assessment.report.resource;
    let finding = match assessment.saturation {
        Some((saturation, times)) => {
            let scene =
                Scene::of_saturation(calm.history, calm.node, calm.signals, &saturation, times)
                    .await;
            causes::examine(&scene, resource, None).await?
        }
        None => {
            let mut shares = causes::listed(calm, resource);
            shares.workloads.clear();
            Finding {
                shares,
                ..Finding::default()
            }
        }
    };

    let first = |mut all: Vec<_>| {
        all.truncate(LISTED_MAX);
        all
    };
    let mut users = Vec::from_iter(finding.shares.users.into_iter().map(|one| UserShare {
        user: one.user.unwrap_or_default(),
        usage: one.usage,
    }));
    users.sort_by(|a, b| b.usage.total_cmp(&a.usage));
    users.truncate(LISTED_MAX);
    Ok(ResourceReport {
        processes: first(finding.shares.programs),
        workloads: first(finding.shares.workloads),
        waiting: first(finding.waiting),
        users,
        mount: finding.mount,
        culprit: finding.culprit,
        cause: finding.cause,
        ..assessment.report
    })
}

fn assess(signals: &Signals, moment: &Moment) -> Vec<Assessment> {
    let saturations = saturation::find(signals, 0);
    let by_resource = SIGNALS.chunk_by(|a, b| a.resource == b.resource);
    let all = by_resource.filter_map(|own| assess_resource(signals, own, &saturations, moment));
    let mut all = Vec::from_iter(all);

    // What changed last explains more than what has been saturated all day.
    let focus = moment.focus.as_ref().map(Saturation::resource);
    all.sort_by_key(|Assessment { report, .. }| {
        Reverse(report.saturated.map(|period| {
            let is_new = moment.time - seconds(period.since) < MEMORY_FIRST_SECONDS;
            let is_first = report.resource == Resource::Memory && is_new;
            (
                focus == Some(report.resource),
                period.until.is_none(),
                is_first,
                period.since,
            )
        }))
    });
    all
}

/// Returns `None` if none of the resource's signals, which are `own`, has recent data.
fn assess_resource(
    signals: &Signals,
    own: &'static [Signal],
    saturations: &[Saturation],
    moment: &Moment,
) -> Option<Assessment> {
    let resource = own[0].resource;
    let time = moment.time;
    let focus = moment
        .focus
        .as_ref()
        .filter(|focus| focus.resource() == resource);
    let saturation = match focus {
        Some(focus) => Some(refine(focus, saturations)),
        None => latest(resource, saturations, moment),
    };
    let period = saturation.as_ref().map(|Saturation { signal, times }| {
        let later = signals.ratios_in(signal.metric, &(times.end + DURATION_MIN..i64::MAX));
        let has_ended = later.count() > 0 && (times.end < time || focus.is_some());
        Period {
            since: timestamp(times.start),
            until: has_ended.then(|| timestamp(times.end)),
        }
    });

    let main = saturation.as_ref().map(|saturation| saturation.signal);
    // The disk's row shows the pressure, unless a file server explains it.
    let is_shown = |signal: &&Signal| resource == Resource::Disk || signal.metric != IO_PRESSURE;
    let others = own
        .iter()
        .filter(is_shown)
        .filter(|signal| Some(*signal) != main);
    let measured = main.into_iter().chain(others);
    let measured = measured.filter_map(|signal| measure(signals, signal, period, time));
    let measured = Vec::from_iter(measured);
    if measured.is_empty() {
        return None;
    }

    let saturation = saturation.map(|saturation| {
        let wanted = match period.and_then(|period| period.until) {
            _ if focus.is_some() => moment.bounds.clone(),
            Some(until) => seconds(until) - RECENT..time,
            None => time - MINUTE..time + VALUE_SECONDS,
        };
        let times = overlap(&saturation.times, &wanted);
        (saturation, times.start.min(times.end)..times.end)
    });
    let report = ResourceReport {
        resource,
        saturated: period,
        signals: measured,
        unit: causes::unit(resource),
        processes: Vec::new(),
        users: Vec::new(),
        workloads: Vec::new(),
        waiting: Vec::new(),
        mount: None,
        culprit: None,
        cause: String::new(),
    };
    Some(Assessment { report, saturation })
}

/// Returns a saturation that a search has found, with the start and end that finer points show.
fn refine(focus: &Saturation, saturations: &[Saturation]) -> Saturation {
    let same = saturations.iter().filter(|one| {
        one.signal == focus.signal && length(&overlap(&one.times, &focus.times)) >= 0
    });
    let hull = same
        .map(|one| one.times.clone())
        .reduce(|a, b| a.start..b.end);
    Saturation {
        signal: focus.signal,
        times: hull.unwrap_or(focus.times.clone()),
    }
}

/// Returns the recent saturation that lasted until closest to the examined time.
fn latest(resource: Resource, saturations: &[Saturation], moment: &Moment) -> Option<Saturation> {
    let earliest = (moment.time - RECENT).max(moment.bounds.start);
    let recent = saturations.iter().filter(|one| {
        one.resource() == resource
            && one.times.start < moment.time + STEP
            && one.times.end >= earliest
    });
    // Of several signals that are saturated now, the first in the list says most.
    let end = |one: &&Saturation| one.times.end.min(moment.time - DURATION_MIN);
    recent.rev().max_by_key(end).cloned()
}

fn measure(
    signals: &Signals,
    signal: &Signal,
    saturated: Option<Period>,
    time: i64,
) -> Option<ResourceSignal> {
    let points = signals.ratios(signal.metric);
    let start = saturated.map(|period| seconds(period.since));
    let end = saturated
        .and_then(|period| period.until)
        .map_or(time, seconds);
    let end = end.min(time).max(start.unwrap_or(i64::MIN));

    let earlier = &points[..points.partition_point(|point| point.0 <= end)];
    // A saturation can be known from hourly rollups alone.
    let age_max = if saturated.is_some() { HOUR } else { GAP_MAX };
    let (last, _) = *earlier.last().filter(|last| end - last.0 <= age_max)?;
    let from = start.unwrap_or(i64::MIN).clamp(last - VALUE_SECONDS, last);
    let recent = &earlier[earlier.partition_point(|point| point.0 < from)..];
    Some(ResourceSignal {
        name: signal.name.into(),
        value: mean(recent.iter().map(|point| point.1))?,
        usual: saturation::usual(&points, start.unwrap_or(time + 1)),
        threshold: signal.threshold,
    })
}
