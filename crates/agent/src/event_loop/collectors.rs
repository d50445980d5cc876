//! Requests rounds from the collector thread within the CPU budget, and shares their samples.

use crate::config::Config;
use crate::process::budget::{CpuBudget, ThrottleChange};
use crate::process::clock;
use crate::sampling::collect::{CollectorHandle, Response};
use crate::threads::message::Message;
use crate::threads::shared::Shared;
use peermon_collector::{Demand, Source};
use peermon_model::{Facts, Instant, Samples};
use std::io;
use std::sync::Arc;
use std::time::Duration;

/// How long old samples are served while the collectors are timing out.
const SAMPLES_AGE_MAX: Duration = Duration::from_secs(30);

pub(super) struct Collectors {
    shared: Arc<Shared>,
    thread: CollectorHandle,
    period: Duration,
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
        let thread = spawn(config, source, shared)?;
        thread.request_facts();
        thread.request_unpublished_round(Demand::default());
        Ok(Collectors {
            shared: Arc::clone(shared),
            thread,
            period: config.engine.period,
            listen_only_round: config.engine.listen_only.then_some(Instant::ZERO),
            budget: CpuBudget::new(config.collect.cpu_budget),
        })
    }

    /// Replaces the thread. The old one exits when its handle is dropped.
    pub(super) fn restart(&mut self, config: &Config, source: Box<dyn Source>) -> io::Result<()> {
        let mut thread = spawn(config, source, &self.shared)?;
        thread.late_rounds = self.thread.late_rounds;
        thread.request_unpublished_round(self.demand(clock::now()));
        self.thread = thread;
        Ok(())
    }

    pub(super) fn thread(&self) -> &CollectorHandle {
        &self.thread
    }

    pub(super) fn budget(&self) -> &CpuBudget {
        &self.budget
    }

    pub(super) fn set_cpu_limit(&mut self, limit: Option<f64>) {
        self.budget.set_limit(limit);
    }

    /// Requests the samples for the next row.
    pub(super) fn request_round(&mut self, now: Instant) {
        self.thread.request_round(now, self.demand(now));
    }

    pub(super) fn tick(&mut self, now: Instant) {
        if self.listen_only_round.is_some_and(|due| due <= now) {
            self.listen_only_round = Some(now + self.period);
            self.thread.request_unpublished_round(self.demand(now));
        }
    }

    /// Records the arrival of a round. Returns whether it is on time.
    pub(super) fn complete_round(&mut self) -> bool {
        self.thread.complete_round()
    }

    /// Gives up on the pending round, and returns an empty one that reports the timeout.
    pub(super) fn abandon_round(&mut self) -> Samples {
        self.thread.abandon_round()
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

    /// Returns the reader activity and CPU share that determine the collector intervals.
    fn demand(&self, now: Instant) -> Demand {
        Demand {
            has_readers: self.shared.has_sample_readers(now),
            cpu_share: self.budget.share(),
        }
    }
}

fn spawn(
    config: &Config,
    source: Box<dyn Source>,
    shared: &Arc<Shared>,
) -> io::Result<CollectorHandle> {
    let sender = shared.sender.clone();
    let respond = move |response| {
        sender.send(match response {
            Response::Samples(samples) => Message::Samples(samples),
            Response::Facts(facts) => Message::Facts(facts),
        })
    };
    let weak = Arc::downgrade(shared);
    let own_config = config.clone();
    let faults = shared.faults.clone();
    let jobs = shared.jobs.clone();
    let rebuild = move || {
        let cx = weak.upgrade().and_then(|shared| shared.context());
        // The first round can precede the start of the runtime.
        let pause = cx.map_or(own_config.engine.period, |cx| cx.report_panic("collectors"));
        peermon_platform::thread::sleep(pause);
        crate::sampling::collect::build_source(&own_config, &faults, &jobs).ok()
    };
    CollectorHandle::start(
        source,
        rebuild,
        config.engine.period,
        config.collect.realtime,
        &shared.bus,
        respond,
    )
}
