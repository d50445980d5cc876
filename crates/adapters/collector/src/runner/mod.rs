//! Scheduling of collectors, with isolation from hangs and panics.

mod facts;
mod failure;
mod slot;
mod task;
#[cfg(test)]
mod tests;

use crate::collect::{COLLECTORS, Entry, Round, Setup};
use crate::config::Config;
use crate::error::ConfigError;
use crate::executor::{Staged, TimeoutExecutor, Timeouts};
use crate::limits::{COLLECTOR_TIMEOUT, HUNG_COLLECTORS_MAX, ROUND_TIMEOUT, SYSTEM_WINDOW_MAX};
use crate::schedule::{Demand, DetailSchedule};
use crate::source::{Source, Work};
use facts::FactsReader;
use peermon_host::Root;
use peermon_model::{Facts, Instant, Samples, Selector};
use slot::{Options, RunOutcome, Slot};
use std::time::Duration;
use task::Task;

/// Runs the collectors of a host.
///
/// Collectors run in order on one thread. One that times out is reported as failed and
/// abandoned with that thread, and the others continue on a new thread. If it returns soon, as on a
/// saturated host, its samples are part of the next round. Otherwise it is retried with exponential
/// backoff.
pub struct Runner {
    setup: Setup,
    demand: Demand,
    slots: Vec<Slot>,
    /// Its keys are indices of `slots`.
    executor: TimeoutExecutor<usize, Task, Round, ()>,
    begun: Option<Begun>,
    /// When the metrics about the collectors' runs are new, besides after each failure.
    run_metrics: DetailSchedule,
    rounds: u64,
    samples_expected: usize,
    facts: FactsReader,
}

/// A round whose collectors have been chosen.
struct Begun {
    /// The outcomes of earlier runs that ended late.
    late: Vec<(usize, RunOutcome)>,
    due: Staged<usize, Task, Round, ()>,
}

impl Runner {
    /// Creates a runner for the host at `root`. No files are read until the first round.
    ///
    /// # Errors
    ///
    /// Returns an error if `config` names an unknown collector or has too many custom metrics.
    pub fn new(root: &Root, config: Config) -> Result<Self, ConfigError> {
        config.validate()?;

        let disabled = config.disabled;
        if !disabled.is_empty() {
            tracing::info!(collectors = %disabled.join(","), "collectors are disabled");
        }
        let entries = COLLECTORS
            .iter()
            .filter(|entry| !disabled.iter().any(|name| name == entry.name))
            .copied();

        let mut setup = Setup::new(root, config.custom)
            .with_processes(config.processes)
            .with_system_window(config.system_window.unwrap_or(SYSTEM_WINDOW_MAX));
        setup.hardware_counters = config.hardware_counters;
        setup.jobs = config.jobs;
        setup.faults = config.faults;

        let options = Options {
            round: config.round,
            intervals: config.intervals,
            published: config.published,
            before_run: config.before_run,
        };
        let timeouts = Timeouts {
            task: COLLECTOR_TIMEOUT,
            total: ROUND_TIMEOUT,
            stuck_max: HUNG_COLLECTORS_MAX,
        };
        Ok(Runner::from_entries(setup, entries, &options, timeouts))
    }

    fn from_entries(
        setup: Setup,
        entries: impl Iterator<Item = Entry>,
        options: &Options,
        timeouts: Timeouts,
    ) -> Self {
        Runner {
            slots: entries
                .map(|entry| Slot::new(entry, &setup, options))
                .collect(),
            executor: TimeoutExecutor::new("peermon-collect", Task::run, timeouts),
            run_metrics: DetailSchedule::new(options.round_interval()),
            begun: None,
            rounds: 0,
            samples_expected: 0,
            facts: FactsReader::new(),
            demand: Demand::default(),
            setup,
        }
    }

    fn begin(&mut self, now: Instant) -> Begun {
        self.rounds += 1;
        let mut late = Vec::new();
        for (index, task) in self.executor.take_recovered() {
            if let Some(outcome) = self.slots[index].recover(now, self.rounds, task) {
                late.push((index, outcome));
            }
        }

        let mut tasks = Vec::new();
        for (index, slot) in self.slots.iter_mut().enumerate() {
            if let Some(task) = slot.take_if_due(now, self.rounds, self.demand) {
                tasks.push((index, task));
            }
        }
        let due = self.executor.stage(tasks, Round::new(now, &self.setup));
        Begun { late, due }
    }

    /// Adds the cached samples of a collector that did not run to `round`. If it is hung or backing
    /// off, records a failure instead.
    fn handle_no_run(&mut self, index: usize, round: &mut Samples) {
        let slot = &mut self.slots[index];
        if slot.is_ready(self.rounds) {
            slot.reuse_samples(round);
        } else {
            let hung = self.executor.hung().find(|(key, _)| **key == index);
            slot.handle_unavailable(hung.map(|(_, blocked_for)| blocked_for));
        }
    }
}

impl Source for Runner {
    fn begin_round(&mut self, now: Instant) -> Option<Work> {
        let begun = self.begun.take().unwrap_or_else(|| self.begin(now));
        self.executor.work(&self.begun.insert(begun).due)
    }

    fn round(&mut self, now: Instant) -> Samples {
        let Begun { late, due } = self.begun.take().unwrap_or_else(|| self.begin(now));
        let outcomes = late.into_iter().chain(self.executor.finish(due));

        let mut round = Samples {
            list: Vec::with_capacity(self.samples_expected),
            ..Samples::default()
        };
        let mut has_outcome = vec![false; self.slots.len()];
        let mut repeated = Vec::new();
        for (index, outcome) in outcomes {
            has_outcome[index] = true;
            self.slots[index].handle_outcome(now, self.demand, outcome, &mut round, &mut repeated);
        }

        round.reused.start = round.list.len();
        round.list.append(&mut repeated);
        for (index, has_outcome) in has_outcome.into_iter().enumerate() {
            if !has_outcome {
                self.handle_no_run(index, &mut round);
            }
        }
        round.reused.end = round.list.len();

        round.reports.reserve_exact(self.slots.len());
        for slot in &mut self.slots {
            slot.report(now, self.demand, &mut round);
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
            slot.set_wanted(wanted);
        }
    }

    fn facts(&mut self) -> Facts {
        let mut facts = self.facts.read(&self.setup.root);
        self.setup.gpus.add_to(&mut facts);
        facts
    }
}
