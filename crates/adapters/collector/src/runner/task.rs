//! The part of a collector's state that moves to a worker thread for each run.

use super::failure::Failure;
use crate::collect::{Collector, Entry, Round, Setup, is_detail};
use crate::cost::measure_cpu;
use crate::metrics::remove_duplicates;
use peermon_model::{Sample, Samples};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Duration;

/// A collector and the samples from its last run.
pub(super) struct Task {
    entry: Entry,
    setup: Setup,
    collector: Box<dyn Collector>,
    before_run: Option<fn(&str)>,
    interval: Duration,
    with_details: bool,
    /// Whether to measure `cost`, which takes two system calls.
    with_cost: bool,
    out: Vec<Sample>,
    kept: usize,
    /// The error of the last run. It is part of the state, so that a late run keeps it.
    failure: Option<Failure>,
    cost: Duration,
}

impl Task {
    pub(super) fn new(entry: Entry, setup: &Setup, before_run: Option<fn(&str)>) -> Self {
        Task {
            collector: (entry.make)(setup),
            before_run,
            interval: Duration::ZERO,
            with_details: true,
            with_cost: false,
            out: Vec::new(),
            kept: 0,
            cost: Duration::ZERO,
            failure: None,
            setup: setup.clone(),
            entry,
        }
    }

    /// Sets [`Round::interval`] and [`Round::with_details`] for the next run, and whether it
    /// measures its [cost](Task::cost).
    pub(super) fn prepare(&mut self, interval: Duration, with_details: bool, with_cost: bool) {
        self.with_cost = with_cost;
        self.interval = interval;
        self.with_details = with_details;
    }

    /// Runs the collector, which may block. A panic becomes a failure.
    pub(super) fn run(&mut self, round: &Round) {
        let (result, cost) = if self.with_cost {
            measure_cpu(|| self.collect(round))
        } else {
            (self.collect(round), Duration::ZERO)
        };
        self.cost = cost;
        self.failure = result.err();
    }

    /// Adds the samples and other data of the last run to `round`.
    pub(super) fn add_to(&self, round: &mut Samples) {
        round.list.extend_from_slice(&self.out);
        self.collector.attach_details(round);
    }

    pub(super) fn sample_count(&self) -> usize {
        self.out.len()
    }

    /// Returns the number of leading samples that the last run kept from an earlier one.
    pub(super) fn kept(&self) -> usize {
        self.kept
    }

    /// Returns the number of devices or processes that a limit left out of the last run.
    pub(super) fn omitted(&self) -> usize {
        self.collector.omitted()
    }

    /// Returns the CPU time of the last run.
    pub(super) fn cost(&self) -> Duration {
        self.cost
    }

    pub(super) fn take_failure(&mut self) -> Option<Failure> {
        self.failure.take()
    }

    fn collect(&mut self, round: &Round) -> Result<(), Failure> {
        let mut round = round.with_interval(self.interval);
        round.with_details = self.with_details;
        self.out
            .retain(|sample| !self.with_details && is_detail(&sample.metric));
        self.kept = self.out.len();

        let outcome = catch_unwind(AssertUnwindSafe(|| {
            if let Some(before_run) = self.before_run {
                before_run(self.entry.name);
            }
            self.collector.collect(&round, &mut self.out)
        }));
        let Ok(result) = outcome else {
            // The collector's state may be inconsistent after a panic, so recreate it.
            self.out.clear();
            self.kept = 0;
            self.collector = (self.entry.make)(&self.setup);
            return Err(Failure::Panic);
        };

        if self.with_details {
            remove_duplicates(&mut self.out);
        } else {
            let early = self
                .out
                .extract_if(self.kept.., |new| is_detail(&new.metric));
            early.for_each(drop);
        }
        result.map_err(Failure::Error)
    }
}
