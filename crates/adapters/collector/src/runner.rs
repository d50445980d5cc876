//! Scheduling of collectors, with isolation from hangs and panics.

use crate::collect::custom::{CustomMetric, check_count};
use crate::collect::{
    COLLECTORS, Collector, Entry, Priority, ProcessPrivacy, Round, ScheduledBy, Setup, is_detail,
};
use crate::cost::measure_cpu;
use crate::error::ConfigError;
use crate::executor::{NotRun, Outcome, TimeoutExecutor, Timeouts};
use crate::facts;
use crate::faults::Faults;
use crate::limits::{
    BACKOFF_ROUNDS_MAX, COLLECTOR_TIMEOUT, FACTS_TIMEOUT, HUNG_COLLECTORS_MAX, LATE_SAMPLES_MAX,
    ROUND_TIMEOUT, SYSTEM_WINDOW_MAX,
};
use crate::metrics::{push_labelled, remove_duplicates};
use crate::root::Root;
use crate::run_metrics::{DURATION, FAILURES, OMITTED, ReportedDuration, SUCCESS};
use crate::schedule::{Demand, DetailSchedule, Schedule};
use peermon_model::{CollectorReport, Facts, Instant, LabelValues, Sample, Samples, Selector};
use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Duration;

const DEFAULT_ROUND_INTERVAL: Duration = Duration::from_secs(1);

/// A source of samples and facts: the local host or a replayed trace.
pub trait Source: Send {
    /// Collects one round of samples. Rates cover the time since the previous collection.
    fn round(&mut self, now: Instant) -> Samples;
    /// Sets the demand for subsequent rounds. Sources with negligible cost can ignore it.
    fn set_demand(&mut self, _: Demand) {}
    /// Sets the metrics that subscribers want, and how often, so that their collectors do not idle.
    fn set_wanted(&mut self, _: &[(Selector, Duration)]) {}
    /// Returns the host's facts. This costs more than a round, so call it only every few minutes.
    fn facts(&mut self) -> Facts;
}

/// Configuration of a [`Runner`].
#[derive(Clone, Default, Debug)]
pub struct Config {
    /// Custom metrics, at most [`crate::limits::CUSTOM_VALUES_MAX`].
    pub custom: Vec<CustomMetric>,
    /// Names of disabled collectors. Their metrics, including vitals, are not reported.
    pub disabled: Vec<String>,
    /// Interval between rounds. Defaults to one second.
    pub round: Option<Duration>,
    /// Interval overrides by collector name, each at most [`crate::interval_max`].
    pub intervals: BTreeMap<String, Duration>,
    /// The series behind custom vitals. Their collectors are never slowed down.
    pub published: Vec<Selector>,
    /// Window for peak system CPU usage. Defaults to [`SYSTEM_WINDOW_MAX`].
    pub system_window: Option<Duration>,
    /// Whether to open hardware performance counters.
    pub hardware_counters: bool,
    /// The node's name. Jobs that `peermon run` started for other nodes are ignored.
    pub node: String,
    /// Where the collectors report hardware faults.
    pub faults: Faults,
    /// Level of detail reported for individual processes.
    pub processes: ProcessPrivacy,
    /// Called with a collector's name before each of its runs, so that tests can inject faults.
    pub before_run: Option<fn(&str)>,
}

/// Runs the collectors of a host.
///
/// Collectors run in order on one worker thread. One that times out is reported as failed and
/// abandoned with that thread, and the others continue on a new thread. If it returns soon, as on a
/// saturated host, its samples are part of the next round. Otherwise it is retried with exponential
/// backoff.
pub struct Runner {
    setup: Setup,
    demand: Demand,
    slots: Vec<Slot>,
    executor: TimeoutExecutor<usize, Task, Round, ()>,
    /// When the metrics about the collectors' runs are new, besides after each failure.
    run_metrics: DetailSchedule,
    rounds: u64,
    samples_expected: usize,
    /// The facts are the task's state, so a result that arrives after the timeout is not lost.
    facts_executor: TimeoutExecutor<(), Facts, Root, ()>,
    facts: Facts,
}

/// Scheduling state and statistics of one collector.
struct Slot {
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
    /// Error from the last run, if it failed.
    failure: Option<String>,
    failures: u64,
    consecutive_timeouts: u32,
    resume_round: u64,
    /// The time and values of the last new output of a self-scheduled collector.
    last_output: Option<(Instant, Vec<f64>)>,
}

impl Slot {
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

type RunOutcome = Outcome<Task, ()>;

/// A collector and the samples from its last run.
struct Task {
    entry: Entry,
    setup: Setup,
    collector: Box<dyn Collector>,
    before_run: Option<fn(&str)>,
    interval: Duration,
    with_details: bool,
    out: Vec<Sample>,
    /// Number of samples at the start of `out` that the last run kept from an earlier one.
    kept: usize,
    /// The error of the last run. It is part of the state, so that a late run keeps it.
    failure: Option<String>,
    /// CPU time of the last run.
    cost: Duration,
}

impl Runner {
    /// Creates a runner for the host at `root`. No files are read until the first round.
    ///
    /// # Errors
    ///
    /// Returns an error if `config` names an unknown collector or has too many custom metrics.
    pub fn new(root: &Root, config: Config) -> Result<Self, ConfigError> {
        let Config {
            custom,
            disabled,
            round,
            intervals,
            published,
            system_window,
            hardware_counters,
            node,
            faults,
            processes,
            before_run,
        } = config;
        let names = || COLLECTORS.iter().map(|e| e.name);
        if let Some(given) = disabled
            .iter()
            .chain(intervals.keys())
            .find(|w| !names().any(|n| n == **w))
        {
            return Err(ConfigError::UnknownCollector {
                given: given.clone(),
                known: names().collect::<Vec<_>>().join(", "),
            });
        }
        check_count(&custom)?;

        let entries = COLLECTORS
            .iter()
            .filter(|e| !disabled.iter().any(|w| w == e.name))
            .copied();
        let timeouts = Timeouts {
            task: COLLECTOR_TIMEOUT,
            total: ROUND_TIMEOUT,
            stuck_max: HUNG_COLLECTORS_MAX,
        };
        let mut setup = Setup::new(root, custom).with_processes(processes);
        setup.hardware_counters = hardware_counters;
        setup.node = node;
        setup.faults = faults;
        let setup = setup.with_system_window(system_window.unwrap_or(SYSTEM_WINDOW_MAX));
        let mut runner = Runner::from_entries(setup, entries, timeouts);

        let round = round.unwrap_or(DEFAULT_ROUND_INTERVAL);
        runner.run_metrics = DetailSchedule::new(round);
        for slot in &mut runner.slots {
            if let Some(task) = &mut slot.task {
                task.before_run = before_run;
            }

            slot.details = DetailSchedule::new(round);
            slot.details.is_published = published.iter().any(|s| slot.entry.provides_detail(s));
            let priority = if published.iter().any(|s| slot.entry.provides(s)) {
                Priority::Published
            } else {
                slot.entry.priority
            };
            slot.schedule = Schedule::new(
                &slot.entry,
                priority,
                intervals.get(slot.entry.name).copied(),
                round,
            );
        }

        Ok(runner)
    }

    fn from_entries(
        setup: Setup,
        entries: impl Iterator<Item = Entry>,
        timeouts: Timeouts,
    ) -> Self {
        let new_slot = |entry: Entry| Slot {
            entry,
            labels: [entry.name].into(),
            task: Some(Task::new(entry, &setup)),
            schedule: Schedule::new(&entry, entry.priority, None, DEFAULT_ROUND_INTERVAL),
            details: DetailSchedule::new(DEFAULT_ROUND_INTERVAL),
            omitted: 0,
            last_run: None,
            elapsed: Duration::ZERO,
            reported_duration: ReportedDuration::default(),
            failure: None,
            failures: 0,
            consecutive_timeouts: 0,
            resume_round: 0,
            last_output: None,
        };
        let facts_timeouts = Timeouts {
            task: FACTS_TIMEOUT,
            total: FACTS_TIMEOUT,
            stuck_max: 1,
        };

        Runner {
            slots: entries.map(new_slot).collect(),
            executor: TimeoutExecutor::new("peermon-collect", Task::run, timeouts),
            run_metrics: DetailSchedule::new(DEFAULT_ROUND_INTERVAL),
            rounds: 0,
            samples_expected: 0,
            facts_executor: TimeoutExecutor::new(
                "peermon-facts",
                |facts, root| {
                    if let Ok(gathered) = catch_unwind(AssertUnwindSafe(|| facts::gather(root))) {
                        *facts = gathered;
                    }
                },
                facts_timeouts,
            ),
            facts: Facts::default(),
            demand: Demand::default(),
            setup,
        }
    }

    /// Returns the report for a collector's last run.
    fn last_report(&self, index: usize) -> CollectorReport {
        let slot = &self.slots[index];
        let interval = slot.schedule.interval(self.demand);
        CollectorReport {
            collector: slot.entry.name,
            duration: slot.elapsed,
            interval,
            failure: slot.failure.clone(),
            load: slot.schedule.load(self.demand),
            slowdown: slot.schedule.slowdown(self.demand),
        }
    }

    /// Records a failure and returns the updated report.
    fn fail(&mut self, index: usize, elapsed: Duration, message: String) -> CollectorReport {
        let slot = &mut self.slots[index];
        slot.failures += 1;
        slot.elapsed = elapsed;
        slot.failure = Some(message);
        self.last_report(index)
    }

    /// Adds the cached samples of a collector that is not due to `round`.
    fn reuse_samples(&mut self, index: usize, round: &mut Samples) -> CollectorReport {
        if let Some(task) = &self.slots[index].task {
            round.list.extend_from_slice(&task.out);
            task.collector.attach_details(round);
        }
        self.last_report(index)
    }

    /// Takes the tasks of all due collectors out of their slots.
    fn take_due_tasks(&mut self, now: Instant) -> Vec<(usize, Task)> {
        let rounds = self.rounds;
        let demand = self.demand;
        let due = |slot: &Slot| {
            let interval_elapsed = slot.entry.scheduled_by == ScheduledBy::Collector
                || slot
                    .last_run
                    .is_none_or(|at| slot.schedule.is_due(demand, now.since(at)));
            interval_elapsed && slot.resume_round <= rounds
        };

        let due_slots = self
            .slots
            .iter_mut()
            .enumerate()
            .filter(|(_, slot)| due(slot));
        due_slots
            .filter_map(|(i, slot)| {
                let mut task = slot.task.take()?;
                slot.last_run = Some(now);
                task.interval = slot.schedule.interval(demand);
                task.with_details = !slot.entry.has_summary
                    || slot.details.try_refresh(now, demand, task.out.len());
                Some((i, task))
            })
            .collect()
    }

    /// Reclaims timed-out collectors that have since finished. Returns the outcomes of those that
    /// were merely slow, and sets the backoff of the others.
    fn recover_tasks(&mut self, now: Instant) -> Vec<(usize, RunOutcome)> {
        let mut late = Vec::new();
        for (index, task) in self.executor.take_recovered() {
            let slot = &mut self.slots[index];
            let elapsed = slot.last_run.map_or(Duration::MAX, |at| now.since(at));
            if elapsed <= LATE_SAMPLES_MAX && !task.out.is_empty() {
                let outcome = Outcome::Done {
                    state: task,
                    result: (),
                    elapsed,
                };
                late.push((index, outcome));
                continue;
            }

            let pause = (1_u64 << slot.consecutive_timeouts.min(32)) - 1;
            slot.consecutive_timeouts += 1;
            slot.resume_round = self.rounds + pause.min(BACKOFF_ROUNDS_MAX);
            slot.omitted = task.collector.omitted();
            slot.task = Some(task);
        }
        late
    }

    fn handle_outcome(
        &mut self,
        index: usize,
        outcome: RunOutcome,
        round: &mut Samples,
    ) -> CollectorReport {
        match outcome {
            Outcome::Done {
                mut state, elapsed, ..
            } => {
                let failure = state.failure.take();
                let slot = &mut self.slots[index];
                round.list.extend_from_slice(&state.out);
                state.collector.attach_details(round);
                slot.omitted = state.collector.omitted();
                slot.schedule.record_cost(state.cost);
                slot.task = Some(state);
                slot.elapsed = elapsed;
                slot.failure = None;
                slot.consecutive_timeouts = 0;
                match failure {
                    None => self.last_report(index),
                    Some(message) => self.fail(index, elapsed, message),
                }
            }
            Outcome::Hung => {
                let timeout_ms = COLLECTOR_TIMEOUT.as_millis();
                self.fail(
                    index,
                    COLLECTOR_TIMEOUT,
                    format!("timed out after {timeout_ms} ms"),
                )
            }
            Outcome::NotRun { state, reason } => {
                let slot = &mut self.slots[index];
                slot.task = Some(state);
                slot.last_run = None;
                let message = match reason {
                    NotRun::DeadlineExceeded => {
                        "skipped: earlier collectors used up the round's time limit".into()
                    }
                    NotRun::TooManyStuck => {
                        format!("skipped: {HUNG_COLLECTORS_MAX} other collectors are hung")
                    }
                    NotRun::SpawnFailed(e) => format!("skipped: cannot spawn a thread: {e}"),
                };
                self.fail(index, Duration::ZERO, message)
            }
        }
    }

    /// Records a failure for a collector that is still hung or backing off.
    fn report_hung(&mut self, index: usize) -> CollectorReport {
        let since = self
            .executor
            .hung()
            .find(|(key, _)| **key == index)
            .map(|(_, since)| since);
        let message = match since {
            Some(since) => format!(
                "timed out and still blocked after {} s; will retry once it returns",
                since.as_secs()
            ),
            None => "backing off after a timeout".into(),
        };
        self.fail(index, since.unwrap_or_default(), message)
    }
}

impl Source for Runner {
    fn round(&mut self, now: Instant) -> Samples {
        self.rounds += 1;
        let mut outcomes = self.recover_tasks(now);
        let tasks = self.take_due_tasks(now);
        outcomes.extend(self.executor.run(tasks, &Round::new(now, &self.setup)));

        let mut round = Samples {
            list: Vec::with_capacity(self.samples_expected),
            ..Samples::default()
        };
        let mut reports: Vec<Option<CollectorReport>> = self.slots.iter().map(|_| None).collect();
        let mut repeated = Vec::new();
        for (index, outcome) in outcomes {
            let start = round.list.len();
            let kept = match &outcome {
                Outcome::Done { state, .. } => state.kept,
                _ => 0,
            };
            reports[index] = Some(self.handle_outcome(index, outcome, &mut round));
            repeated.extend(round.list.drain(start..start + kept));
            if !self.slots[index].record_output(now, self.demand, &round.list[start..]) {
                repeated.extend(round.list.drain(start..));
            }
        }
        round.reused.start = round.list.len();
        round.list.append(&mut repeated);

        let complete_report = |(i, report): (usize, Option<CollectorReport>)| match report {
            Some(report) => report,
            None if self.slots[i].task.is_some() && self.slots[i].resume_round <= self.rounds => {
                self.reuse_samples(i, &mut round)
            }
            None => self.report_hung(i),
        };
        round.reports = reports
            .into_iter()
            .enumerate()
            .map(complete_report)
            .collect();
        round.reused.end = round.list.len();

        for (slot, report) in self.slots.iter_mut().zip(&round.reports) {
            let has_failed = report.failure.is_some();
            let seconds = slot.reported_duration.update(now, slot.elapsed, has_failed);
            let out = &mut round.list;
            push_labelled(out, DURATION, &slot.labels, seconds);
            push_labelled(out, SUCCESS, &slot.labels, !has_failed);
            push_labelled(out, FAILURES, &slot.labels, slot.failures);
            if slot.omitted > 0 {
                push_labelled(out, OMITTED, &slot.labels, slot.omitted as u64);
            }
        }

        let has_failure = round.reports.iter().any(|report| report.failure.is_some());
        if !self.run_metrics.try_refresh(now, self.demand, 0) && !has_failure {
            round.reused.end = round.list.len();
        }

        self.samples_expected = round.list.len();
        round
    }

    fn set_demand(&mut self, demand: Demand) {
        self.demand = demand;
    }

    fn set_wanted(&mut self, wanted: &[(Selector, Duration)]) {
        for slot in &mut self.slots {
            let shortest = |provides: fn(&Entry, &Selector) -> bool| {
                let provided = wanted
                    .iter()
                    .filter(|(selector, _)| provides(&slot.entry, selector));
                provided.map(|(_, interval)| *interval).min()
            };
            slot.schedule.set_wanted(shortest(Entry::provides));
            slot.details.wanted = shortest(Entry::provides_detail);

            let is_fast = slot.entry.fast.is_some_and(|(metric, fast)| {
                let mut wanted = wanted.iter().filter(|(_, interval)| *interval <= fast);
                wanted.any(|(selector, _)| selector.name() == Some(&metric.name))
            });
            slot.schedule.set_fast(is_fast);
        }
    }

    fn facts(&mut self) -> Facts {
        let late = self
            .facts_executor
            .take_recovered()
            .pop()
            .map(|((), facts)| facts);
        let fresh = match self
            .facts_executor
            .run(vec![((), Facts::default())], &self.setup.root)
            .pop()
        {
            Some(((), Outcome::Done { state, .. })) => Some(state),
            _ => None,
        };

        self.facts = fresh
            .or(late)
            .unwrap_or_else(|| std::mem::take(&mut self.facts));
        let mut facts = self.facts.clone();
        self.setup.gpus.add_to(&mut facts);
        facts
    }
}

impl Task {
    fn new(entry: Entry, setup: &Setup) -> Self {
        Task {
            collector: (entry.make)(setup),
            before_run: None,
            interval: Duration::ZERO,
            with_details: true,
            out: Vec::new(),
            kept: 0,
            cost: Duration::ZERO,
            failure: None,
            setup: setup.clone(),
            entry,
        }
    }

    fn run(&mut self, round: &Round) {
        let (result, cost) = measure_cpu(|| self.collect(round));
        self.cost = cost;
        self.failure = result.err();
    }

    fn collect(&mut self, round: &Round) -> Result<(), String> {
        let mut round = round.with_interval(self.interval);
        round.with_details = self.with_details;
        self.out
            .retain(|sample| !self.with_details && is_detail(&sample.metric));
        self.kept = self.out.len();

        match catch_unwind(AssertUnwindSafe(|| {
            if let Some(before_run) = self.before_run {
                before_run(self.entry.name);
            }
            self.collector.collect(&round, &mut self.out)
        })) {
            Ok(result) => {
                if self.with_details {
                    remove_duplicates(&mut self.out);
                } else {
                    let early = self
                        .out
                        .extract_if(self.kept.., |new| is_detail(&new.metric));
                    early.for_each(drop);
                }
                result.map_err(|e| e.to_string())
            }
            Err(_) => {
                // The collector's state may be inconsistent after a panic, so recreate it.
                self.out.clear();
                self.kept = 0;
                self.collector = (self.entry.make)(&self.setup);
                Err(
                    "collector panicked; please report this bug and include the daemon's log"
                        .into(),
                )
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::CollectError;
    use crate::metrics::value_of;
    use std::sync::{Condvar, Mutex};

    /// Whether [`Gated`] blocks. This is process-wide state, so only one test may use it.
    static BLOCKED: Mutex<bool> = Mutex::new(false);
    static UNBLOCKED: Condvar = Condvar::new();

    fn set_blocked(blocked: bool) {
        *BLOCKED.lock().expect("lock is not poisoned") = blocked;
        UNBLOCKED.notify_all();
    }

    struct Gated;
    impl Collector for Gated {
        fn collect(&mut self, _: &Round, out: &mut Vec<Sample>) -> Result<(), CollectError> {
            let blocked = BLOCKED.lock().expect("lock is not poisoned");
            drop(
                UNBLOCKED
                    .wait_while(blocked, |c| *c)
                    .expect("lock is not poisoned"),
            );
            out.push(Sample::labelled(SUCCESS, ["gated"], 7.0));
            Ok(())
        }
    }

    /// Reports its run count, which shows whether its state has been preserved.
    struct Counting(f64);
    impl Collector for Counting {
        fn collect(&mut self, _: &Round, out: &mut Vec<Sample>) -> Result<(), CollectError> {
            self.0 += 1.0;
            out.push(Sample::labelled(FAILURES, ["rounds"], self.0));
            Ok(())
        }
    }

    struct Panicking;
    impl Collector for Panicking {
        fn collect(&mut self, _: &Round, _: &mut Vec<Sample>) -> Result<(), CollectError> {
            panic!("intentional panic")
        }
    }

    fn test_runner(entries: &[Entry]) -> Runner {
        let root = Root::at("/nonexistent", |_| Err(std::io::ErrorKind::NotFound.into()));
        // The timeout is long enough for healthy collectors on a slow host.
        let timeouts = Timeouts {
            task: Duration::from_millis(800),
            total: Duration::from_secs(60),
            stuck_max: 2,
        };
        Runner::from_entries(Setup::new(&root, []), entries.iter().copied(), timeouts)
    }

    fn entry(name: &'static str, make: fn(&Setup) -> Box<dyn Collector>) -> Entry {
        Entry {
            name,
            metrics: &[],
            make,
            interval: Duration::ZERO,
            priority: Priority::Published,
            scheduled_by: ScheduledBy::Runner,
            has_summary: false,
            fast: None,
        }
    }

    #[test]
    fn hung_collector_is_reported_and_recovers() {
        let mut runner = test_runner(&[
            entry("gated", |_| Box::new(Gated)),
            entry("counting", |_| Box::new(Counting(0.0))),
        ]);
        let mut seconds = 0;
        let mut round = |runner: &mut Runner| {
            seconds += 1;
            runner.round(Instant::from_millis(seconds * 1000))
        };
        let gated = "node_scrape_collector_success{collector=gated}";
        let rounds = "peermon_collector_failures_total{collector=rounds}";
        let samples = round(&mut runner);
        assert_eq!(
            (
                value_of(&samples.list, gated),
                value_of(&samples.list, rounds)
            ),
            (Some(7.0), Some(1.0))
        );

        set_blocked(true);
        for n in 2..5 {
            let samples = round(&mut runner);
            assert_eq!(
                value_of(&samples.list, rounds),
                Some(f64::from(n)),
                "the other collector keeps its state"
            );
            assert_eq!(value_of(&samples.list, gated), Some(0.0));
            let message = samples.reports[0].failure.as_deref().unwrap_or_default();
            assert!(message.starts_with("timed out"), "{message}");
            assert_eq!(
                value_of(
                    &samples.list,
                    "peermon_collector_failures_total{collector=gated}"
                ),
                Some(f64::from(n - 1))
            );
            assert_eq!(
                runner.executor.hung().count(),
                1,
                "a hung collector holds only one thread"
            );
        }

        set_blocked(false);
        let recovered = (0..1_000_000)
            .map(|_| round(&mut runner))
            .find(|samples| samples.reports[0].failure.is_none())
            .expect("collector recovers");
        assert_eq!(value_of(&recovered.list, gated), Some(7.0));
        assert_eq!(runner.executor.hung().count(), 0);
    }

    #[test]
    fn collector_that_is_always_too_slow_has_new_samples() {
        struct Slow(Counting);
        impl Collector for Slow {
            fn collect(
                &mut self,
                round: &Round,
                out: &mut Vec<Sample>,
            ) -> Result<(), CollectError> {
                std::thread::sleep(Duration::from_millis(100));
                self.0.collect(round, out)
            }
        }
        let root = Root::at("/nonexistent", |_| Err(std::io::ErrorKind::NotFound.into()));
        let timeouts = Timeouts {
            task: Duration::from_millis(1),
            total: Duration::from_secs(60),
            stuck_max: 2,
        };
        let slow = entry("slow", |_| Box::new(Slow(Counting(0.0))));
        let mut runner = Runner::from_entries(Setup::new(&root, []), [slow].into_iter(), timeouts);

        for run in 1..4 {
            let now = Instant::from_millis(run * 1000);
            let round = (0..60_000)
                .map(|_| runner.round(now))
                .inspect(|_| std::thread::sleep(Duration::from_millis(1)))
                .find(|round| round.reports[0].failure.is_none())
                .expect("the run ends");
            assert_eq!(round.list[0].value, run as f64);
            assert!(!round.reused.contains(&0));
        }
    }

    #[test]
    fn on_demand_collector_reuses_samples_between_runs() {
        let on_demand = |e: Entry| Entry {
            priority: Priority::OnDemand,
            ..e
        };
        let counting = entry("counting", |_| Box::new(Counting(0.0)));
        let mut runner = test_runner(&[on_demand(counting)]);
        let mut run_counts = |demand: Demand, seconds: std::ops::Range<u64>| {
            runner.set_demand(demand);
            let rounds = seconds.map(|s| runner.round(Instant::from_millis(s * 1000)));
            rounds
                .map(|s| {
                    value_of(
                        &s.list,
                        "peermon_collector_failures_total{collector=rounds}",
                    )
                    .expect("sample is present in every round") as u64
                })
                .collect::<Vec<_>>()
        };

        let idle = Demand {
            has_readers: false,
            cpu_share: None,
        };
        let throttled = Demand {
            has_readers: true,
            cpu_share: Some(1e-12),
        };
        assert_eq!(run_counts(Demand::default(), 0..4), [1, 2, 3, 4]);
        let counts = run_counts(idle, 4..64);
        assert_eq!(
            (counts[0], counts[59]),
            (4, 6),
            "runs every 30 s while idle: {counts:?}"
        );
        assert_eq!(
            run_counts(Demand::default(), 64..67),
            [7, 8, 9],
            "resumes as soon as there is a reader"
        );
        let counts = run_counts(throttled, 67..100);
        assert_eq!(
            (counts[0], counts[32]),
            (9, 11),
            "runs 16 times less often: {counts:?}"
        );

        let mut runner = test_runner(&[counting]);
        runner.set_demand(Demand {
            has_readers: false,
            cpu_share: Some(1e-12),
        });
        let rounds = (0..5).map(|s| {
            let samples = runner.round(Instant::from_millis(s * 1000));
            value_of(
                &samples.list,
                "peermon_collector_failures_total{collector=rounds}",
            )
        });
        assert_eq!(
            rounds.last(),
            Some(Some(5.0)),
            "published collectors run in every round"
        );
    }

    #[test]
    fn configured_intervals_apply() {
        let host = |config| Runner::new(&Root::host(), config).expect("valid configuration");
        let interval = |runner: &mut Runner, name: &str| {
            let report = runner
                .round(Instant::ZERO)
                .reports
                .into_iter()
                .find(|r| r.collector == name);
            report.expect("collector is enabled").interval.as_secs_f64()
        };
        let mut defaults = host(Config::default());
        assert_eq!(
            (
                interval(&mut defaults, "cpu"),
                interval(&mut defaults, "rings")
            ),
            (1.0, 60.0)
        );
        defaults.set_demand(Demand {
            has_readers: false,
            cpu_share: None,
        });
        assert_eq!(
            (
                interval(&mut defaults, "cpu"),
                interval(&mut defaults, "sockets")
            ),
            (1.0, 30.0)
        );

        let intervals =
            [("rings", 5), ("cpu", 2)].map(|(n, s)| (n.to_string(), Duration::from_secs(s)));
        let mut configured = host(Config {
            intervals: intervals.into(),
            published: vec![Selector::named("node_netstat_Tcp_CurrEstab")],
            round: Some(Duration::from_secs(4)),
            ..Config::default()
        });
        assert_eq!(
            (
                interval(&mut configured, "cpu"),
                interval(&mut configured, "rings")
            ),
            (4.0, 5.0),
            "an interval is at least one round"
        );
        configured.set_demand(Demand {
            has_readers: false,
            cpu_share: Some(1e-12),
        });
        assert_eq!(
            (
                interval(&mut configured, "tcp"),
                interval(&mut configured, "sockets")
            ),
            (4.0, 64.0),
            "tcp provides a published metric"
        );
    }

    #[test]
    fn panic_fails_only_its_collector() {
        let mut runner = test_runner(&[
            entry("panicking", |_| Box::new(Panicking)),
            entry("counting", |_| Box::new(Counting(0.0))),
        ]);
        for n in 1..3 {
            let samples = runner.round(Instant::from_millis(n * 1000));
            assert!(
                samples.reports[0]
                    .failure
                    .as_deref()
                    .is_some_and(|f| f.contains("panicked"))
            );
            assert_eq!(
                value_of(
                    &samples.list,
                    "peermon_collector_failures_total{collector=rounds}"
                ),
                Some(n as f64)
            );
            assert_eq!(
                value_of(
                    &samples.list,
                    "peermon_collector_failures_total{collector=panicking}"
                ),
                Some(n as f64)
            );
        }
    }

    #[test]
    fn disabled_collectors_are_validated_and_skipped() {
        let runner_without = |name: &str| {
            Runner::new(
                &Root::host(),
                Config {
                    disabled: vec![name.into()],
                    ..Config::default()
                },
            )
        };
        let error = runner_without("cpux")
            .map(|_| ())
            .expect_err("no such collector")
            .to_string();
        assert!(
            error.starts_with("unknown collector \"cpux\"; available collectors: cpu, load,"),
            "{error}"
        );
        let samples = runner_without("cpu")
            .expect("valid configuration")
            .round(Instant::ZERO);
        assert!(
            samples.reports.iter().all(|r| r.collector != "cpu")
                && samples.value("load.1").is_some()
        );
    }
}
