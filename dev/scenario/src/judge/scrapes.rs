//! Checks the times at which a node says that the targets were scraped.
//!
//! Those times are the one input that the oracle takes from a run. If they are regular, it knows every
//! sample that the node should have, and so its answers need no tolerance.

use super::{About, Report, second};
use crate::exposition::SERVED_AT;
use crate::oracle::store::{Scrape, Store};
use crate::oracle::{FAILOVER, milliseconds};
use crate::periods::Periods;
use crate::record::{Answer, Labels, Points, Round};
use crate::{FaultKind, Job, NodeFault, Scenario};
use std::collections::BTreeMap;

/// The milliseconds by which a scrape may be late, or its timestamp differ from its response.
const JITTER: i64 = 1000;
/// The milliseconds of a clock error that may show in timestamps.
const CLOCK_ERROR_MAX: i64 = 3000;
/// Prometheus's default, in seconds.
const SCRAPE_TIMEOUT: u32 = 10;

/// When the series of a removed target end. Each of these is right.
///
/// The two extremes do not bound every query. `count_over_time(up[60s:30s]) < 2` has a result only if the series ends
/// between the two steps.
#[derive(Clone, Copy)]
pub(super) enum SeriesEnd {
    Earliest,
    AtRemoval,
    Latest,
}

impl SeriesEnd {
    /// Returns the ends that can give different answers. They are all alike unless `scenario` removes a target.
    pub(super) fn possible_in(scenario: &Scenario) -> &'static [SeriesEnd] {
        let mut faults = scenario.faults.iter();
        if faults.any(|fault| matches!(fault.kind, FaultKind::TargetRemoved { .. })) {
            &[SeriesEnd::Earliest, SeriesEnd::AtRemoval, SeriesEnd::Latest]
        } else {
            &[SeriesEnd::AtRemoval]
        }
    }
}

/// The scrapes of one target.
pub(super) struct Scrapes<'a> {
    pub(super) job: &'a Job,
    pub(super) target: usize,
    pub(super) labels: Labels,
    pub(super) up: Points,
    served_at: Points,
}

impl<'a> Scrapes<'a> {
    pub(super) fn of_all_targets(scenario: &'a Scenario, answer: &Answer) -> Vec<Scrapes<'a>> {
        let mut all = Vec::new();
        for job in scenario.scraped_jobs() {
            for target in 1..=job.targets {
                let labels = Labels::from([
                    ("job".into(), job.name.clone()),
                    ("instance".into(), job.instance(target)),
                ]);
                let [up, served_at] = ["up", SERVED_AT].map(|metric| {
                    let mut labels = labels.clone();
                    labels.insert("__name__".into(), metric.into());
                    answer.series.get(&labels).cloned().unwrap_or_default()
                });
                all.push(Scrapes {
                    job,
                    target,
                    labels,
                    up,
                    served_at,
                });
            }
        }
        all
    }

    /// Reports each `missing-scrape`, `extra-scrape` and `wrong-scrape` until `end`. Returns whether
    /// none is missing.
    pub(super) fn check(
        &self,
        round: &Round,
        answer: &Answer,
        end: i64,
        report: &mut Report<'_>,
    ) -> bool {
        let scenario = report.scenario;
        let about = About::other("up", &self.labels).asked_at(round.time);
        let may_be_partial = scenario.may_be_partial(round, answer);
        let asked = format!("asked at {} s, node {}", round.time, round.node);
        let removed = scenario.removal(self.job, self.target);
        let irregular = scenario
            .lost_scrapes(self.job, self.target)
            .or(&removed.may.widen(self.job.scrape_duration, 0));
        let has_clock_error = scenario
            .faults
            .iter()
            .any(|fault| matches!(fault.kind, FaultKind::ClockError { .. }));
        let jitter = JITTER + CLOCK_ERROR_MAX * i64::from(has_clock_error);
        let interval = milliseconds(scenario.interval);

        let mut is_complete = true;
        let mut previous = 0;
        for time in self.up.range(1..).map(|(time, _)| *time).chain([end]) {
            let gap = time - previous;
            if gap > interval + jitter
                && longest_outside(&irregular, previous, time) > interval + jitter
            {
                is_complete = false;
                if !may_be_partial {
                    report.add(
                        "missing-scrape",
                        about.harmless_if(!answer.warnings.is_empty()),
                        second(previous),
                        format!("{asked} answers with a gap of {gap} ms in `up`"),
                    );
                }
            }
            let nearby = second(previous - interval)..second(time + interval);
            if gap < interval - jitter && previous > 0 && time < end && !irregular.overlaps(nearby)
            {
                report.fail(
                    "extra-scrape",
                    about,
                    second(time),
                    format!("{asked} has two scrapes {gap} ms apart"),
                );
            }
            previous = time;
        }

        let frozen = scenario
            .during(|kind| kind.node_fault() == Some(NodeFault::Starve))
            .or(&scenario.edges(|kind| kind.node_fault() == Some(NodeFault::Suspend)))
            .widen(1, FAILOVER);
        for (&time, &up) in self.up.range(1..) {
            let is_right = match self.served_at.get(&time) {
                Some(served) => {
                    up == 1.0
                        && (((served * 1000.0) as i64 - time).abs() <= jitter
                            || frozen.contains(second(time))
                            || has_waited_for_network(
                                scenario,
                                self.target,
                                second(time),
                                *served as u32,
                            ))
                }
                None => {
                    up == 0.0
                        && [time - jitter, time + jitter].iter().any(|time| {
                            scenario.fakes_outage(second(*time))
                                || scenario
                                    .readings(self.job, self.target, second(*time).into())
                                    .is_none()
                        })
                }
            };
            if !is_right || removed.must.contains(second(time)) {
                let served = self.served_at.get(&time);
                report.fail(
                    "wrong-scrape",
                    about,
                    second(time),
                    format!("{asked} has `up` {up}, and the response of the time {served:?}"),
                );
            }
        }
        is_complete
    }

    /// Adds the samples of these scrapes to `store`.
    pub(super) fn add_to(&self, store: &mut Store, scenario: &Scenario, end: SeriesEnd) {
        let mut scrapes = BTreeMap::new();
        for &time in self.up.keys() {
            let readings = self
                .served_at
                .get(&time)
                .and_then(|served| scenario.readings(self.job, self.target, *served));
            scrapes.insert(time, readings.map_or(Scrape::Failed, Scrape::Succeeded));
        }

        let removed = scenario.removal(self.job, self.target);
        let removed = match end {
            SeriesEnd::Earliest => removed.may.widen(scenario.interval, 0),
            SeriesEnd::AtRemoval => removed.may,
            SeriesEnd::Latest => removed.must,
        };
        for span in removed.spans() {
            let span = milliseconds(span.start)..milliseconds(span.end);
            let after_scrapes = self.up.range(span.clone()).map(|(time, _)| time + 1);
            for time in after_scrapes.chain([span.start]) {
                scrapes.entry(time).or_insert(Scrape::Removed);
            }
        }
        store.add_scrapes(self.job, self.target, None, scrapes);
    }
}

/// Returns whether a scrape began without a network, and was `served` within its timeout. As in Prometheus, its
/// samples have the time of its `start`.
fn has_waited_for_network(scenario: &Scenario, target: usize, start: u32, served: u32) -> bool {
    (start..=start + SCRAPE_TIMEOUT).contains(&served)
        && scenario.all_nodes().any(|node| {
            !scenario.reaches_target(node, target, start)
                && scenario.reaches_target(node, target, served)
        })
}

/// Returns the milliseconds of the longest stretch from `start` to `end` that is outside `excused`.
fn longest_outside(excused: &Periods, start: i64, end: i64) -> i64 {
    let seconds = Vec::from_iter(second(start)..second(end));
    let stretches = seconds.split(|time| excused.contains(*time));
    stretches
        .map(|stretch| milliseconds(stretch.len() as u32))
        .max()
        .unwrap_or(0)
}
