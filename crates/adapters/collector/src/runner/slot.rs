//! The schedule, backoff and statistics of one collector.

use super::failure::{Failure, FailureLog};
use super::task::Task;
use crate::collect::{Entry, Priority, ScheduledBy, Setup};
use crate::executor::Outcome;
use crate::limits::{BACKOFF_ROUNDS_MAX, COLLECTOR_TIMEOUT, LATE_SAMPLES_MAX};
use crate::metrics::push_labelled;
use crate::run_metrics::{DURATION, FAILURES, OMITTED, ReportedDuration, SUCCESS};
use crate::schedule::{Demand, DetailSchedule, Schedule};
use peermon_model::{CollectorReport, Instant, LabelValues, Sample, Samples, Selector};
use std::collections::BTreeMap;
use std::time::Duration;

const DEFAULT_ROUND_INTERVAL: Duration = Duration::from_secs(1);

pub(super) type RunOutcome = Outcome<Task, ()>;

/// The fields of [`Config`](crate::Config) that apply to slots.
#[derive(Default)]
pub(super) struct Options {
    pub(super) round: Option<Duration>,
    pub(super) intervals: BTreeMap<String, Duration>,
    pub(super) published: Vec<Selector>,
    pub(super) before_run: Option<fn(&str)>,
}

impl Options {
    pub(super) fn round_interval(&self) -> Duration {
        self.round.unwrap_or(DEFAULT_ROUND_INTERVAL)
    }
}

/// The part of a collector's state that stays with the runner.
pub(super) struct Slot {
    entry: Entry,
    labels: LabelValues,
    /// `None` while a worker thread owns the collector.
    task: Option<Task>,
    schedule: Schedule,
    details: DetailSchedule,
    omitted: usize,
    last_run: Option<Instant>,
    elapsed: Duration,
    reported_duration: ReportedDuration,
    /// Why the last run failed, if it did.
    failure: Option<Failure>,
    failures: u64,
    log: FailureLog,
    consecutive_timeouts: u32,
    /// The number of the round in which the backoff ends.
    resume_round: u64,
    /// The time and values of the last new output of a self-scheduled collector.
    last_output: Option<(Instant, Vec<f64>)>,
}

impl Slot {
    pub(super) fn new(entry: Entry, setup: &Setup, options: &Options) -> Self {
        let round = options.round_interval();
        let mut details = DetailSchedule::new(round);
        details.is_published = options.published.iter().any(|s| entry.provides_detail(s));
        let priority = if options.published.iter().any(|s| entry.provides(s)) {
            Priority::Published
        } else {
            entry.priority
        };
        let configured = options.intervals.get(entry.name).copied();

        Slot {
            entry,
            labels: [entry.name].into(),
            task: Some(Task::new(entry, setup, options.before_run)),
            schedule: Schedule::new(&entry, priority, configured, round),
            details,
            omitted: 0,
            last_run: None,
            elapsed: Duration::ZERO,
            reported_duration: ReportedDuration::default(),
            failure: None,
            failures: 0,
            log: FailureLog::default(),
            consecutive_timeouts: 0,
            resume_round: 0,
            last_output: None,
        }
    }

    /// Adjusts the schedule to the metrics that subscribers want, and how often.
    pub(super) fn set_wanted(&mut self, wanted: &[(Selector, Duration)]) {
        let entry = &self.entry;
        self.schedule
            .set_wanted(shortest_interval(wanted, |s| entry.provides(s)));
        self.details.wanted = shortest_interval(wanted, |s| entry.provides_detail(s));

        let is_fast = entry.fast.is_some_and(|(metric, fast)| {
            let mut wanted = wanted.iter().filter(|(_, interval)| *interval <= fast);
            wanted.any(|(selector, _)| selector.name() == Some(&metric.name))
        });
        self.schedule.set_fast(is_fast);
    }

    /// Returns whether the collector is neither hung nor backing off.
    pub(super) fn is_ready(&self, round_number: u64) -> bool {
        self.task.is_some() && self.resume_round <= round_number
    }

    /// Gives up the task for a run, if one is due.
    pub(super) fn take_if_due(
        &mut self,
        now: Instant,
        round_number: u64,
        demand: Demand,
    ) -> Option<Task> {
        let is_due = self.entry.scheduled_by == ScheduledBy::Collector
            || self
                .last_run
                .is_none_or(|at| self.schedule.is_due(demand, now.since(at)));
        if !is_due || !self.is_ready(round_number) {
            return None;
        }

        let mut task = self.task.take()?;
        self.last_run = Some(now);
        let with_details =
            !self.entry.has_summary || self.details.try_refresh(now, demand, task.sample_count());
        task.prepare(
            self.schedule.interval(demand),
            with_details,
            self.schedule.is_budgeted(),
        );
        Some(task)
    }

    /// Takes back a task that timed out and has since finished. Returns its outcome if it was merely
    /// slow, and otherwise starts a backoff.
    pub(super) fn recover(
        &mut self,
        now: Instant,
        round_number: u64,
        task: Task,
    ) -> Option<RunOutcome> {
        let elapsed = self.last_run.map_or(Duration::MAX, |at| now.since(at));
        if elapsed <= LATE_SAMPLES_MAX && task.sample_count() > 0 {
            return Some(Outcome::Done {
                state: task,
                result: (),
                elapsed,
            });
        }

        let pause = (1_u64 << self.consecutive_timeouts.min(32)) - 1;
        self.consecutive_timeouts += 1;
        self.resume_round = round_number + pause.min(BACKOFF_ROUNDS_MAX);
        self.omitted = task.omitted();
        self.task = Some(task);
        None
    }

    /// Records the outcome of a run. Adds its new samples to `round`, and the others to `repeated`.
    pub(super) fn handle_outcome(
        &mut self,
        now: Instant,
        demand: Demand,
        outcome: RunOutcome,
        round: &mut Samples,
        repeated: &mut Vec<Sample>,
    ) {
        let start = round.list.len();
        match outcome {
            Outcome::Done { state, elapsed, .. } => {
                state.add_to(round);
                repeated.extend(round.list.drain(start..start + state.kept()));
                self.complete(state, elapsed);
            }
            Outcome::Hung => self.fail(COLLECTOR_TIMEOUT, Failure::TimedOut),
            Outcome::NotRun { state, reason } => {
                self.task = Some(state);
                self.last_run = None;
                self.fail(Duration::ZERO, Failure::Skipped(reason));
            }
        }

        if !self.record_output(now, demand, &round.list[start..]) {
            repeated.extend(round.list.drain(start..));
        }
    }

    /// Adds the samples of the last run to `round`.
    pub(super) fn reuse_samples(&self, round: &mut Samples) {
        if let Some(task) = &self.task {
            task.add_to(round);
        }
    }

    /// Records a failure for a collector that is still blocked or, given `None`, backing off.
    pub(super) fn handle_unavailable(&mut self, blocked_for: Option<Duration>) {
        match blocked_for {
            Some(time) => self.fail(time, Failure::Blocked(time)),
            None => self.fail(Duration::ZERO, Failure::BackingOff),
        }
    }

    /// Adds the report and the metrics about the last run to `round`, and logs a change of state.
    pub(super) fn report(&mut self, now: Instant, demand: Demand, round: &mut Samples) {
        self.log.update(now, self.entry.name, self.failure.as_ref());
        round.reports.push(CollectorReport {
            collector: self.entry.name,
            duration: self.elapsed,
            interval: self.schedule.interval(demand),
            failure: self.failure.as_ref().map(ToString::to_string),
            load: self.schedule.load(demand),
            slowdown: self.schedule.slowdown(demand),
        });

        let has_failed = self.failure.is_some();
        let seconds = self.reported_duration.update(now, self.elapsed, has_failed);
        let out = &mut round.list;
        push_labelled(out, DURATION, &self.labels, seconds);
        push_labelled(out, SUCCESS, &self.labels, !has_failed);
        push_labelled(out, FAILURES, &self.labels, self.failures);
        if self.omitted > 0 {
            push_labelled(out, OMITTED, &self.labels, self.omitted as u64);
        }
    }

    fn complete(&mut self, mut task: Task, elapsed: Duration) {
        self.omitted = task.omitted();
        self.schedule.record_cost(task.cost());
        self.elapsed = elapsed;
        self.consecutive_timeouts = 0;
        self.failure = task.take_failure();
        self.failures += u64::from(self.failure.is_some());
        self.task = Some(task);
    }

    fn fail(&mut self, elapsed: Duration, failure: Failure) {
        self.failures += 1;
        self.elapsed = elapsed;
        self.failure = Some(failure);
    }

    /// Returns whether `samples` are new. Self-scheduled collectors repeat theirs in every round.
    fn record_output(&mut self, now: Instant, demand: Demand, samples: &[Sample]) -> bool {
        if self.entry.scheduled_by == ScheduledBy::Runner {
            return true;
        }

        let values = || samples.iter().map(|sample| sample.value);
        let is_new = self.last_output.as_ref().is_none_or(|(at, previous)| {
            now.since(*at) >= self.schedule.interval(demand)
                || values().ne(previous.iter().copied())
        });
        if is_new {
            self.last_output = Some((now, values().collect()));
        }
        is_new
    }
}

/// Returns the shortest interval of the selectors that `is_provided` accepts.
fn shortest_interval(
    wanted: &[(Selector, Duration)],
    is_provided: impl Fn(&Selector) -> bool,
) -> Option<Duration> {
    let provided = wanted.iter().filter(|(selector, _)| is_provided(selector));
    provided.map(|(_, interval)| *interval).min()
}
