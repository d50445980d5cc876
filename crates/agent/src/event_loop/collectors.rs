//! Requests rounds from the collector thread within the CPU budget, and shares their samples.

use crate::config::Config;
use crate::process::budget::{CpuBudget, ThrottleChange};
use crate::process::clock;
use crate::sampling::thread::CollectorThread;
use crate::threads::shared::Shared;
use peermon_collector::Source;
use peermon_model::{CollectorReport, Facts, Instant, Samples};
use peermon_node::Node;
use std::io;
use std::sync::Arc;
use std::time::Duration;

/// The timeout for a round is three quarters of a period, capped at this value. The collectors give
/// up after 500 ms.
const TIMEOUT_MAX: Duration = Duration::from_millis(750);
/// The longest time for which the start of a wave waits for a round that was scheduled for it. It is
/// also at most an eighth of the period. The node regards 100 ms as a stall.
const WAVE_DELAY_MAX: Duration = Duration::from_millis(20);
/// How long old samples are served while the collectors are timing out.
const SAMPLES_AGE_MAX: Duration = Duration::from_secs(30);

pub(super) struct Collectors {
    shared: Arc<Shared>,
    thread: CollectorThread,
    period: Duration,
    /// The time of the next wave, if the thread will start its round by itself.
    scheduled: Option<Instant>,
    /// Deadline of the round that the node waits for, if there is one.
    deadline: Option<Instant>,
    /// Number of rounds published without samples.
    late_rounds: u64,
    /// The next round of a listen-only node. It publishes no rows, so gossip never asks for one.
    listen_only_round: Option<Instant>,
    budget: CpuBudget,
}

impl Collectors {
    /// Starts the thread, and requests the facts and a round that initialises the rates.
    pub(super) fn start(
        config: &Config,
        source: Box<dyn Source>,
        shared: &Arc<Shared>,
    ) -> io::Result<Self> {
        let thread = CollectorThread::start(source, config, shared)?;
        thread.request_facts();
        thread.request_round(clock::now(), None);
        Ok(Collectors {
            shared: Arc::clone(shared),
            thread,
            period: config.engine.period,
            scheduled: None,
            deadline: None,
            late_rounds: 0,
            listen_only_round: config.engine.listen_only.then_some(Instant::ZERO),
            budget: CpuBudget::new(config.collect.cpu_budget),
        })
    }

    /// Replaces the thread. The old one exits when its handle is dropped.
    pub(super) fn restart(&mut self, config: &Config, source: Box<dyn Source>) -> io::Result<()> {
        self.thread = CollectorThread::start(source, config, &self.shared)?;
        self.thread.request_round(clock::now(), self.budget.share());
        self.scheduled = None;
        self.deadline = None;
        Ok(())
    }

    pub(super) fn request_facts(&self) {
        self.thread.request_facts();
    }

    pub(super) fn late_rounds(&self) -> u64 {
        self.late_rounds
    }

    pub(super) fn budget(&self) -> &CpuBudget {
        &self.budget
    }

    pub(super) fn set_cpu_limit(&mut self, limit: Option<f64>) {
        self.budget.set_limit(limit);
    }

    /// Requests the samples for the next row, unless their round has been scheduled. A round that is
    /// already running also satisfies the request.
    pub(super) fn request_round(&mut self, now: Instant) {
        if self.scheduled.take().is_none_or(|at| at > now) {
            self.thread.request_round(now, self.budget.share());
        }
        self.deadline = Some(now + self.timeout());
    }

    /// Lets the thread start the round of the next wave by itself, so that the event loop first wakes
    /// for the samples. The node names that time only in a small cluster.
    pub(super) fn schedule_round(&mut self, now: Instant, node: &Node) {
        self.scheduled = node.engine().sample_near(now + self.period);
        if let Some(at) = self.scheduled {
            self.thread.request_round(at, self.budget.share());
        }
    }

    /// Returns when to wake for a timer that is `due`. That of a scheduled wave waits for the samples.
    pub(super) fn defer(&self, due: Instant) -> Instant {
        match self.scheduled {
            Some(at) if at == due => due + WAVE_DELAY_MAX.min(self.period / 8),
            _ => due,
        }
    }

    /// Returns the deadline of the pending round.
    pub(super) fn deadline(&self) -> Option<Instant> {
        self.deadline
    }

    pub(super) fn tick(&mut self, now: Instant) {
        if self.listen_only_round.is_some_and(|due| due <= now) {
            self.listen_only_round = Some(now + self.period);
            self.thread.request_round(now, self.budget.share());
        }
    }

    /// Records the arrival of a round. Returns whether it is on time.
    pub(super) fn complete_round(&mut self, now: Instant) -> bool {
        // The wave has moved, or the node has left.
        self.scheduled.take_if(|at| *at <= now);
        self.deadline.take().is_some()
    }

    /// Gives up on the pending round, and returns an empty one that reports the timeout.
    pub(super) fn abandon_round(&mut self) -> Samples {
        self.deadline = None;
        self.late_rounds += 1;
        let failure = format!(
            "timed out after {} ms; published without samples",
            self.timeout().as_millis()
        );
        Samples {
            time: peermon_runtime::now().whole_millis(),
            reports: vec![CollectorReport {
                collector: "all",
                duration: self.timeout(),
                interval: Duration::ZERO,
                failure: Some(failure),
                ..CollectorReport::default()
            }],
            ..Samples::default()
        }
    }

    /// Makes a round available to the API and the sample bus.
    pub(super) fn share(&self, now: Instant, samples: Samples) {
        let samples = Arc::new(samples);
        let latest = (Arc::clone(&samples), now);
        self.shared.samples.store(Some(Arc::new(latest)));
        crate::sampling::feed::send(&self.shared, samples);
    }

    /// Makes an abandoned round available to the API.
    ///
    /// The API keeps serving the previous samples for a while, because timeouts happen on
    /// overloaded hosts, where metrics matter most.
    pub(super) fn share_abandoned(&self, now: Instant, empty: Samples) {
        let (samples, time) = match self.shared.samples.load().as_deref() {
            Some((previous, time)) if now - *time < SAMPLES_AGE_MAX => {
                let reports = empty.reports;
                (
                    Samples {
                        reports,
                        ..Samples::clone(previous)
                    },
                    *time,
                )
            }
            _ => (empty, now),
        };
        self.shared
            .samples
            .store(Some(Arc::new((Arc::new(samples), time))));
    }

    /// Updates the CPU budget with the costs in a round, and logs state changes.
    pub(super) fn enforce_cpu_budget(&mut self, now: Instant, facts: &Facts, round: &Samples) {
        let cpus = facts.number("cpu.threads").unwrap_or(1.0);
        match self.budget.update(now, cpus, &round.reports) {
            Some(ThrottleChange::Started) => tracing::info!(
                reason = self.budget.reason(),
                "throttling collectors to meet the CPU budget"
            ),
            Some(ThrottleChange::Stopped) => tracing::info!("collectors are no longer throttled"),
            None => {}
        }
    }

    fn timeout(&self) -> Duration {
        (self.period * 3 / 4).min(TIMEOUT_MAX)
    }
}
