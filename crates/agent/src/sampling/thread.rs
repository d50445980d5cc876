//! The collector thread. The event loop sends it requests and never blocks on the results.
//!
//! A round takes one wake-up: the thread starts it at the requested time, and runs the collectors itself. If one of
//! them hangs, the [`Standby`] completes the round and becomes the collector thread.

use crate::config::Config;
use crate::process::{clock, realtime};
use crate::sampling::collect::build_source;
use crate::sampling::round_times::RoundTimes;
use crate::sampling::standby::Standby;
use crate::threads::mailbox::Sender;
use crate::threads::message::Message;
use crate::threads::shared::Shared;
use peermon_collector::limits::COLLECTOR_TIMEOUT;
use peermon_collector::{Demand, Source, Work};
use peermon_model::{Instant, Samples, Selector, Timestamp};
use peermon_platform::Alarm;
use peermon_runtime::panic;
use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;
use tokio::sync::watch;

const THREAD_NAME: &str = "collect";

/// Handle to the collector thread, which exits when the handle is dropped.
pub(crate) struct CollectorThread(Arc<Inbox>);

struct Inbox {
    requests: Mutex<Requests>,
    /// Rings when a request is due.
    due: Alarm,
}

#[derive(Default)]
struct Requests {
    round: Option<RoundRequest>,
    facts: bool,
    stop: bool,
}

#[derive(Clone, Copy)]
struct RoundRequest {
    at: Instant,
    /// See [`Demand::cpu_share`].
    cpu_share: Option<f64>,
}

enum Request {
    Round(RoundRequest),
    Facts,
}

impl CollectorThread {
    /// Spawns the thread, which sends its results to the event loop.
    ///
    /// If the source panics outside a collector, it is built again. Rounds time out meanwhile.
    pub(crate) fn start(
        source: Box<dyn Source>,
        config: &Config,
        shared: &Arc<Shared>,
    ) -> io::Result<Self> {
        let inbox = Arc::new(Inbox {
            requests: Mutex::default(),
            due: Alarm::new()?,
        });
        let mut demands = shared.bus.demands();
        demands.mark_changed();
        let collector = Box::new(Collector {
            source,
            config: config.clone(),
            shared: Arc::downgrade(shared),
            sender: shared.sender.clone(),
            inbox: Arc::clone(&inbox),
            demands,
            times: RoundTimes::default(),
            begun: None,
        });

        let standby = Arc::new(Standby::new()?);
        peermon_platform::thread::spawn(THREAD_NAME, move || {
            if collector.config.collect.realtime {
                // The event loop makes the same call and logs any failure.
                realtime::raise_thread_priority(true).ok();
            }
            serve(Some(collector), &standby);
        })?;
        Ok(CollectorThread(inbox))
    }

    /// Requests a round that starts `at` that time, in place of one that has not yet started.
    pub(crate) fn request_round(&self, at: Instant, cpu_share: Option<f64>) {
        let round = Some(RoundRequest { at, cpu_share });
        self.0.change(|requests| requests.round = round);
    }

    /// Requests the host's facts.
    pub(crate) fn request_facts(&self) {
        self.0.change(|requests| requests.facts = true);
    }
}

impl Drop for CollectorThread {
    fn drop(&mut self) {
        self.0.change(|requests| requests.stop = true);
    }
}

impl Inbox {
    fn change(&self, change: impl FnOnce(&mut Requests)) {
        let mut requests = self.lock();
        change(&mut requests);
        self.set_alarm(&requests, clock::now());
    }

    /// Blocks until a request is due. Returns `None` if the thread should stop.
    fn next(&self) -> Option<Request> {
        loop {
            let mut requests = self.lock();
            let now = clock::now();
            if requests.stop {
                return None;
            }
            if std::mem::take(&mut requests.facts) {
                return Some(Request::Facts);
            }
            if let Some(round) = requests.round.take_if(|round| round.at <= now) {
                return Some(Request::Round(round));
            }
            self.set_alarm(&requests, now);
            drop(requests);
            self.due.wait();
        }
    }

    fn set_alarm(&self, requests: &Requests, now: Instant) {
        if requests.stop || requests.facts {
            self.due.set(Duration::ZERO);
        } else if let Some(round) = requests.round {
            self.due.set(round.at.since(now));
        }
    }

    fn lock(&self) -> MutexGuard<'_, Requests> {
        self.requests.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The state that passes from a hung thread to its successor.
struct Collector {
    source: Box<dyn Source>,
    config: Config,
    shared: Weak<Shared>,
    sender: Sender<Message>,
    inbox: Arc<Inbox>,
    demands: watch::Receiver<Vec<Arc<peermon_runtime::Demand>>>,
    times: RoundTimes,
    /// The start and the timestamp of the round in progress.
    begun: Option<(Instant, Timestamp)>,
}

/// Serves requests. Without a `collector`, it first waits as the standby.
fn serve(mut collector: Option<Box<Collector>>, standby: &Arc<Standby<Box<Collector>>>) {
    let recruit = || {
        let standby = Arc::clone(standby);
        peermon_platform::thread::spawn(THREAD_NAME, move || serve(None, &standby)).is_ok()
    };
    while let Some(mut own) = collector.take().or_else(|| standby.wait()) {
        let Some(work) = own.serve_until_work() else {
            return standby.close();
        };
        // Without a standby, the source does the work when it completes the round.
        if !standby.staff(recruit) {
            collector = Some(own);
            continue;
        }
        collector = standby.cover(own, COLLECTOR_TIMEOUT, work);

        // A thread that was replaced becomes the standby if there is none, since the host may have run out of threads.
        if collector.is_none() && !standby.volunteer() {
            return;
        }
    }
}

impl Collector {
    /// Completes the round in progress, and serves requests until a round has work for the calling thread. Returns
    /// `None` if the thread should stop.
    fn serve_until_work(&mut self) -> Option<Work> {
        loop {
            let message = if let Some((now, time)) = self.begun.take() {
                let round = self.guard(|this| this.source.round(now));
                round.map(|round| Message::Samples(Samples { time, ..round }, clock::now()))
            } else {
                match self.inbox.next()? {
                    Request::Facts => self.guard(|this| Message::Facts(this.source.facts())),
                    Request::Round(round) => match self.guard(|this| this.begin(round)) {
                        Some(Some(work)) => return Some(work),
                        _ => None,
                    },
                }
            };
            if message.is_some_and(|message| !self.sender.send(message)) {
                return None;
            }
        }
    }

    fn begin(&mut self, round: RoundRequest) -> Option<Work> {
        if self.demands.has_changed().unwrap_or(false) {
            let wanted = wanted(&self.demands.borrow_and_update());
            self.source.set_wanted(&wanted);
        }
        panic::checkpoint("thread", THREAD_NAME);

        let now = clock::now();
        let shared = self.shared.upgrade();
        self.source.set_demand(Demand {
            has_readers: shared.is_some_and(|shared| shared.has_sample_readers(now)),
            cpu_share: round.cpu_share,
        });
        let time = self
            .times
            .next(peermon_runtime::now(), self.config.engine.period);
        let work = self.source.begin_round(now);
        self.begun = Some((now, time));
        work
    }

    /// Runs `step`. After a panic, it pauses and replaces the source.
    fn guard<T>(&mut self, step: impl FnOnce(&mut Self) -> T) -> Option<T> {
        let result = panic::catch(|| step(self)).ok();
        if result.is_none()
            && let Ok(Some(source)) = panic::catch(|| self.rebuild())
        {
            self.source = source;
            self.demands.mark_changed();
        }
        result
    }

    fn rebuild(&self) -> Option<Box<dyn Source>> {
        let cx = self.shared.upgrade()?.context();
        // The first round can precede the start of the runtime.
        let period = self.config.engine.period;
        peermon_platform::thread::sleep(cx.map_or(period, |cx| cx.report_panic("collectors")));
        let shared = self.shared.upgrade()?;
        build_source(&self.config, &shared.faults, &shared.jobs).ok()
    }
}

/// Lists each selector that a consumer of the bus wants, with its interval.
fn wanted(demands: &[Arc<peermon_runtime::Demand>]) -> Vec<(Selector, Duration)> {
    demands
        .iter()
        .flat_map(|demand| {
            demand
                .selectors
                .iter()
                .map(|selector| (selector.clone(), demand.interval))
        })
        .collect()
}
