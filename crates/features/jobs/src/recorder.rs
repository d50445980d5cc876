//! Feeds the bus to the tracker, and stores its summaries as events.

use crate::messages::Messages;
use crate::record::Record;
use parking_lot::Mutex;
use peermon_api::workloads::START_TIME;
use peermon_job_report::{JobState, Launch, Tracker, Usage};
use peermon_model::{Instant, Point, Selector, Timestamp, TokenBucket};
use peermon_runtime::{Context, Demand, DemandGuard, now};
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::broadcast::error::RecvError;

/// A demand for start times at this interval makes the workloads collector run as often.
const INTERVAL: Duration = Duration::from_secs(2);
/// A node keeps that interval for this long after its last job, so that it sees the next one early.
const ACTIVE_TIME: Duration = Duration::from_mins(10);
/// Ended jobs that stay in memory, for the time until history has saved them or if it is off.
const RECENT_MAX: usize = 1024;
/// History may have lost the events of this long before a crash.
const UNSAVED_TIME: Duration = Duration::from_mins(1);
/// The records of `peermon run` that a user can store at once, and then in each second. One takes
/// 500 bytes, and a job has up to five. Beyond that, jobs still run.
const LAUNCHES_BURST: f64 = 100_000.0;
const LAUNCHES_PER_SECOND: f64 = 1.0;

/// The jobs of this node. Clones share them.
#[derive(Clone)]
pub(crate) struct Recorder {
    cx: Context,
    messages: Messages,
    state: Arc<Mutex<State>>,
}

#[derive(Default)]
struct State {
    tracker: Tracker,
    /// Oldest first.
    recent: VecDeque<Record>,
    /// The demand for [`INTERVAL`], and when it ends.
    demand: Option<(DemandGuard, Instant)>,
    last_event: Timestamp,
    /// By user.
    quotas: BTreeMap<String, TokenBucket>,
}

impl Recorder {
    pub(crate) fn start(cx: &Context, messages: &Messages) -> Recorder {
        let recorder = Recorder {
            cx: cx.clone(),
            messages: messages.clone(),
            state: Arc::default(),
        };
        // A restarted task continues with the same receiver, so that it misses nothing.
        let batches = Arc::new(tokio::sync::Mutex::new(cx.bus.subscribe()));
        let state = (recorder.clone(), batches);
        cx.supervise("jobs", &state, |(recorder, batches)| async move {
            let mut batches = batches.lock().await;
            loop {
                match batches.recv().await {
                    Ok(batch) => recorder.handle_batch(&batch),
                    Err(RecvError::Lagged(count)) => {
                        recorder.cx.count("jobs.dropped.lagged", count);
                    }
                    Err(RecvError::Closed) => return,
                }
            }
        });

        let stopping = recorder.clone();
        cx.on_shutdown(async move { stopping.store_running() });
        recorder
    }

    /// Samples workloads often for a while, because a job is running or about to start.
    pub(crate) fn stay_active(&self) {
        let mut state = self.state.lock();
        let guard = state.demand.take().map(|(guard, _)| guard);
        let guard = guard.unwrap_or_else(|| {
            self.cx.bus.demand(Demand {
                selectors: vec![Selector::named(&START_TIME.name)],
                interval: INTERVAL,
            })
        });
        state.demand = Some((guard, self.cx.host.now() + ACTIVE_TIME));
    }

    /// Stores a record of `peermon run`, unless its user has stored too many.
    pub(crate) fn store_launch(&self, launch: Launch) {
        self.messages.handle_launch(&launch);
        let now = self.cx.host.now();
        let mut state = self.state.lock();
        state.quotas.retain(|_, bucket| {
            bucket.refill(now);
            bucket.tokens() < bucket.capacity()
        });
        let full = || TokenBucket::new(LAUNCHES_PER_SECOND, LAUNCHES_BURST, now);
        let quota = state.quotas.entry(launch.user.clone()).or_insert_with(full);
        if !quota.try_take(1.0, now) {
            return self.cx.count("jobs.refused.rate", 1);
        }
        drop(state);
        self.store(Record::Launch(launch));
    }

    /// Stores the last records before a restart once more.
    pub(crate) fn store_again<'a>(&self, saved: impl Iterator<Item = &'a Launch> + Clone) {
        let last = saved.clone().map(|launch| launch.end).max();
        let is_recent =
            |launch: &&Launch| last.is_some_and(|last| last.since(launch.end) < UNSAVED_TIME);
        for launch in saved
            .filter(is_recent)
            .filter(|launch| launch.outcome.is_some())
        {
            self.store_launch(launch.clone());
        }
    }

    /// Returns what each running job used at its last sample, by ID.
    pub(crate) fn usage(&self) -> BTreeMap<String, Usage> {
        let state = self.state.lock();
        let usage = state.tracker.usage();
        usage.map(|(id, usage)| (id.into(), usage)).collect()
    }

    /// Emits a record as an event.
    fn store(&self, record: Record) {
        if !record.is_valid() {
            return self.cx.count("jobs.dropped.invalid", 1);
        }

        let mut state = self.state.lock();
        // Events are read in pages by time, so no two may have the same one.
        let time = now();
        let is_repeated = time <= state.last_event && state.last_event.since(time) < INTERVAL;
        state.last_event = if is_repeated {
            state.last_event + Duration::from_micros(1)
        } else {
            time
        };
        let event = record.to_event(&self.cx.host.name(), state.last_event);
        self.cx.emit(event);

        if matches!(&record, Record::Summary(summary) if summary.state != JobState::Running) {
            if state.recent.len() == RECENT_MAX {
                state.recent.pop_front();
            }
            state.recent.push_back(record);
        }
    }

    /// Returns the summaries of the running and recently ended jobs that `keep` accepts, newest first.
    pub(crate) fn current(&self, keep: impl Fn(&Record) -> bool) -> Vec<Record> {
        let state = self.state.lock();
        let running = state.tracker.running().cloned().map(Record::Summary);
        let recent = state.recent.iter().rev().filter(|record| keep(record));
        running.filter(&keep).chain(recent.cloned()).collect()
    }

    fn handle_batch(&self, points: &[Point]) {
        // The samples of a batch have one producer, and a scrape can have very many.
        if points
            .first()
            .is_some_and(|first| !first.is_end() && !first.series.is_built_in())
        {
            return;
        }
        let now = self.cx.host.now();
        let mut state = self.state.lock();
        let due = state.tracker.handle_batch(now, points);
        let has_jobs = state.tracker.running().next().is_some();
        state.demand.take_if(|(_, until)| *until < now && !has_jobs);
        drop(state);

        if has_jobs {
            self.stay_active();
        }
        for summary in due {
            if summary.state == JobState::Finished {
                self.cx.count("jobs.finished", 1);
            }
            self.store(Record::Summary(summary));
        }
    }

    fn store_running(&self) {
        let running: Vec<_> = self.state.lock().tracker.running().cloned().collect();
        for summary in running {
            self.store(Record::Summary(summary));
        }
    }
}
