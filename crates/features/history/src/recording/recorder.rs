//! Feeds this node's samples, events and top processes to the store.

use super::thinning::Thinning;
use super::urgency::Urgency;
use crate::store::worker::{Append, SAVE_INTERVAL, Worker};
use crate::{long_name, seconds, timestamp};
use futures_util::stream::{self, BoxStream, StreamExt, TryStreamExt};
use parking_lot::Mutex;
use peermon_api::ProcessesResponse;
use peermon_api::hardware::KERNEL_WARNING;
use peermon_model::{Metric, Point, Principal, Selector, Unit, vitals};
use peermon_runtime::{Context, Demand, SeriesSpec, now};
use peermon_storage::{ProcessList, Store};
use peermon_why::signals::{Capacity, MEMORY_TOTAL};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;
use tokio::sync::Notify;
use tokio::sync::broadcast::error::RecvError;
use tokio::time::timeout;

/// The time that a stopping daemon spends on [`Store::merge_frames`].
const LAST_MERGE_TIMEOUT: Duration = Duration::from_secs(1);
/// The time between process lists, and the least between the pages that holders get before a save.
pub(crate) const TICK: Duration = Duration::from_secs(2);
/// The label of [`USER_CPUS`] and [`USER_MEMORY`].
pub(crate) const USER_LABEL: &str = "user";

pub(crate) static HEARTBEAT: Metric = Metric::gauge(
    "peermon_history_heartbeat_seconds",
    Unit::Seconds,
    "The Unix time, recorded for every second in which the daemon was running.",
);
/// Sampled every [`TICK`].
pub(crate) static USER_CPUS: Metric = Metric::gauge(
    "peermon_user_cpus",
    Unit::Count,
    "CPUs in use by one of the top users.",
)
.with_labels(&[USER_LABEL]);
pub(crate) static USER_MEMORY: Metric = Metric::gauge(
    "peermon_user_memory_bytes",
    Unit::Bytes,
    "Resident memory of one of the top users.",
)
.with_labels(&[USER_LABEL]);

/// The main metrics besides the vitals and those above.
const MAIN_METRICS: [&str; 4] = [
    // Otherwise the seconds before a crash would count as downtime.
    peermon_model::names::UP,
    MEMORY_TOTAL,
    "peermon_filesystem_used_ratio",
    "peermon_health_score_ratio",
];
/// A save that takes this long is reported in `peermon status`.
const SAVE_TIMEOUT: Duration = Duration::from_mins(1);
/// The interval of collectors that otherwise run only on demand. It gives four samples in
/// Grafana's usual rate window of a minute.
const DEMAND_INTERVAL: Duration = Duration::from_secs(15);
/// A pause of more seconds than this between ticks counts as downtime.
const PAUSE_MAX: i64 = 10;
/// The series of a user end this long after the user was last among the top ones.
const SERIES_TTL: Duration = Duration::from_secs(10);

/// Returns the metrics that can explain why a node stopped. [`Urgency`] says when holders get them.
pub(crate) fn main_metrics() -> BTreeSet<String> {
    let vitals = vitals::VITALS.iter().map(|vital| vital.name);
    let recorded = [&HEARTBEAT, &USER_CPUS, &USER_MEMORY].map(|metric| &*metric.name);
    let names = vitals.chain(MAIN_METRICS).chain(recorded);
    names.map(|name| long_name(name).into()).collect()
}

/// Since when this node has run without being asleep or away.
pub(crate) type PresentSince = Arc<Mutex<peermon_model::Timestamp>>;

/// Starts recording, which also keeps `present_since` up to date.
pub(crate) fn start(cx: &Context, worker: &Worker, present_since: PresentSince) {
    let batches = stream::unfold(cx.bus.subscribe(), |mut batches| async {
        Some((batches.recv().await, batches))
    });
    let mut thinning = Thinning::default();
    let intervals = cx.idle_intervals.subscribe();
    let urgency = Arc::new(Mutex::new(Urgency::new()));
    let watcher = Arc::clone(&urgency);
    let batches = batches.map_ok(move |batch| {
        watcher.lock().handle_batch(&batch);
        if !batch
            .first()
            .is_some_and(|point| point.series.is_from_host())
        {
            return batch;
        }
        let intervals = intervals.borrow();
        batch
            .iter()
            .filter(|point| !point.series.is_from_host() || thinning.admits(point, &intervals))
            .cloned()
            .collect()
    });
    let events = stream::unfold(cx.events(), |mut events| async {
        Some((events.recv().await, events))
    });
    // The node may not live until the next tick. The event is queued before the sampler can run.
    let warned = Arc::new(Notify::new());
    let warning = Arc::clone(&warned);
    let events = events.inspect(move |event| {
        if event
            .as_ref()
            .is_ok_and(|event| event.kind == KERNEL_WARNING)
        {
            warning.notify_one();
        }
    });
    forward(cx, worker, batches.boxed(), |points| Append {
        points,
        ..Append::default()
    });
    forward(cx, worker, events.boxed(), |event| Append {
        events: vec![Arc::unwrap_or_clone(event)],
        ..Append::default()
    });

    let store = worker.clone();
    cx.store_samples_with(Arc::new(move |count| {
        let store = store.clone();
        Box::pin(async move { store.make_room(count).await })
    }));

    let state = (cx.clone(), worker.clone());
    cx.supervise("history recorder", &state, move |(cx, worker)| {
        let sampler = Sampler {
            cx,
            producer: Principal::Daemon,
            previous: 0,
            present_since: Arc::clone(&present_since),
            urgency: Arc::clone(&urgency),
        };
        sampler.run(worker, Arc::clone(&warned))
    });
    cx.supervise("history saver", &state, |(cx, worker)| {
        save_periodically(cx, worker)
    });

    let worker = worker.clone();
    cx.on_shutdown(async move {
        // The second save includes what was published while the first one waited for the disk.
        let mut saved = Ok(());
        for _ in 0..2 {
            tokio::task::yield_now().await;
            saved = worker.save().await;
            worker.run(Store::sync).await.ok();
        }
        let merge = |store: &mut Store| {
            let deadline = peermon_platform::clock::instant() + LAST_MERGE_TIMEOUT;
            store.merge_frames(crate::seconds(peermon_runtime::now()), deadline)?;
            store.sync()
        };
        worker.run(merge).await.ok();
        if saved.is_err() && worker.is_enabled() {
            tracing::error!(
                "the samples since the last successful save are lost, unless another node has a \
                 copy; check the free space and permissions of the history directory"
            );
        }
    });
}

fn forward<T: Send + 'static>(
    cx: &Context,
    worker: &Worker,
    receiver: BoxStream<'static, Result<T, RecvError>>,
    convert: fn(T) -> Append,
) {
    // A restarted task continues with the same receiver, so that it misses nothing.
    let receiver = Arc::new(tokio::sync::Mutex::new(receiver));
    let state = (cx.clone(), worker.clone(), receiver);
    cx.supervise(
        "history recorder",
        &state,
        move |(cx, worker, receiver)| async move {
            let mut receiver = receiver.lock().await;
            while let Some(received) = receiver.next().await {
                match received {
                    Ok(item) => worker.append(convert(item)),
                    Err(RecvError::Lagged(count)) => cx.count("history.dropped.lagged", count),
                    Err(RecvError::Closed) => return,
                }
            }
        },
    );
}

async fn save_periodically(cx: Context, worker: Worker) {
    let mut ticker = cx.rounds.ticker(SAVE_INTERVAL);
    let is_syncing = Arc::default();
    loop {
        ticker.tick().await;
        // Let the samples of the round reach the queue first.
        tokio::task::yield_now().await;
        if timeout(SAVE_TIMEOUT, save(&worker, &is_syncing))
            .await
            .is_err()
        {
            let problem = "saving has taken more than a minute; check the disk";
            cx.set_storage_problem("history", Some(problem.into()));
        }
    }
}

/// Saves the store, and starts to synchronise it, because the holders can lose their power with this node.
/// Failures of the store appear in `peermon status`.
async fn save(worker: &Worker, is_syncing: &Arc<AtomicBool>) {
    if let Ok(Some(file)) = worker.save_for_sync().await
        && !is_syncing.swap(true, Relaxed)
    {
        let is_syncing = Arc::clone(is_syncing);
        peermon_platform::spawn_blocking(move || {
            if let Err(error) = peermon_platform::disk::sync_data(&file) {
                tracing::warn!(%error, "cannot synchronise the history store");
            }
            is_syncing.store(false, Relaxed);
        });
    }
}

/// Publishes the heartbeat and the usage by user, and records the top processes.
struct Sampler {
    cx: Context,
    producer: Principal,
    /// The time of the previous tick.
    previous: i64,
    present_since: PresentSince,
    urgency: Arc<Mutex<Urgency>>,
}

impl Sampler {
    async fn run(mut self, worker: Worker, warned: Arc<Notify>) {
        let selectors = vec![Selector::all()];
        let _demand = self.cx.bus.demand(Demand {
            selectors,
            interval: DEMAND_INTERVAL,
        });
        let mut ticker = self.cx.rounds.ticker(TICK);
        let mut was_early = false;
        loop {
            worker.append(self.sample(seconds(now())));
            // Let the published samples reach the queue first.
            tokio::task::yield_now().await;
            let is_urgent = self.is_urgent();
            timeout(TICK, worker.tick(is_urgent)).await.ok();

            tokio::select! {
                () = ticker.tick() => {}
                // A noisy kernel must not use up the numbers of the head.
                () = warned.notified(), if !std::mem::take(&mut was_early) => was_early = true,
            }
        }
    }

    fn is_urgent(&self) -> bool {
        let table = self.cx.host.table();
        let me = table.node(&table.me);
        let capacity = me.map(|me| Capacity::of(&me.record.facts));
        self.urgency
            .lock()
            .handle_tick(capacity.unwrap_or_default())
    }

    fn sample(&mut self, time: i64) -> Append {
        let previous = std::mem::replace(&mut self.previous, time);
        let first = if (0..=PAUSE_MAX).contains(&(time - previous)) {
            previous + 1
        } else {
            time
        };
        if first != previous + 1 || self.cx.host.table().is_away() {
            *self.present_since.lock() = timestamp(time);
        }

        let mut points = Vec::new();
        for second in first..=time {
            points.extend(self.point(&HEARTBEAT, &[], second, second as f64));
        }

        let usage = self.processes();
        for user in usage.iter().flat_map(|usage| &usage.users) {
            points.extend(self.point(&USER_CPUS, &[&user.user], time, user.cpus));
            points.extend(self.point(&USER_MEMORY, &[&user.user], time, user.mem as f64));
        }
        self.cx.bus.publish(points);

        let lists = usage.iter().map(|usage| ProcessList::new(time, usage));
        Append {
            processes: lists.collect(),
            ..Append::default()
        }
    }

    /// Returns the top processes without insignificant digits, which would not compress.
    fn processes(&self) -> Option<ProcessesResponse> {
        let samples = self.cx.host.samples()?;
        let usage = samples.usage.as_deref()?;
        let gpus = samples.gpu_usage.as_deref();
        let mut usage = ProcessesResponse::new(self.cx.host.name(), Some(usage), gpus, 0.0);

        let thousandths = |value: f64| (value * 1e3).round() / 1e3;
        for process in &mut usage.processes {
            process.cpus = process.cpus.map(thousandths);
            process.age_seconds = process.age_seconds.round();
            for value in [
                &mut process.read,
                &mut process.written,
                &mut process.running_seconds,
            ] {
                *value = value.map(f64::round);
            }
        }
        for user in &mut usage.users {
            user.cpus = thousandths(user.cpus);
            user.read = user.read.map(f64::round);
            user.written = user.written.map(f64::round);
        }
        Some(usage)
    }

    /// Returns a sample at the Unix second `time`. A whole second compresses better.
    fn point(&self, metric: &Metric, labels: &[&str], time: i64, value: f64) -> Option<Point> {
        let spec = SeriesSpec::of(metric, &self.cx.host.name(), labels, SERIES_TTL);
        let Ok(series) = self.cx.bus.register(&self.producer, spec) else {
            self.cx.count("history.dropped.refused", 1);
            return None;
        };
        Some(Point {
            series,
            time: timestamp(time),
            value,
        })
    }
}
