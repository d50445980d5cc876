//! Feeds this node's samples, events and top processes to the store.

use crate::worker::{Append, Worker};
use crate::{builtin_selector, seconds, timestamp};
use peermon_api::ProcessesResponse;
use peermon_model::{Kind, Point, Series, SeriesId, SeriesKey, Unit};
use peermon_runtime::{Context, Demand, now};
use peermon_storage::ProcessList;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::broadcast::{self, error::RecvError};
use tokio::sync::watch;
use tokio::time::{MissedTickBehavior, interval, sleep, timeout};

/// The time between process lists, and between updates of replicas.
pub(crate) const TICK: Duration = Duration::from_secs(2);
/// A series with the Unix time for every second in which the daemon was running.
pub(crate) const HEARTBEAT: &str = "history.heartbeat";
/// The CPUs in use by each top user, sampled every [`TICK`].
pub(crate) const USER_CPUS: &str = "user.cpus";
/// The resident memory of each top user.
pub(crate) const USER_MEMORY: &str = "user.mem";
/// The size of the memory, which is a fact and therefore not on the bus.
pub(crate) const MEMORY_TOTAL: &str = "mem.total";

/// Bounds what a crash loses. Shorter intervals write more to the disk.
const SAVE_INTERVAL: Duration = Duration::from_secs(10);
/// A save that takes this long is reported in `peermon status`.
const SAVE_TIMEOUT: Duration = Duration::from_mins(1);
/// The interval of collectors that otherwise run only on demand.
const DEMAND_INTERVAL: Duration = Duration::from_secs(30);
/// A pause of more seconds than this between ticks counts as downtime.
const PAUSE_MAX: i64 = 10;
/// The size at which the cache of derived series is cleared.
const DERIVED_SERIES_MAX: usize = 1024;

/// Starts recording, and returns a receiver that is notified after each tick.
pub(crate) fn start(cx: &Context, worker: &Worker) -> watch::Receiver<()> {
    forward(cx, worker, cx.bus.subscribe(), |points| Append {
        points,
        ..Append::default()
    });
    forward(cx, worker, cx.events(), |event| Append {
        events: vec![Arc::unwrap_or_clone(event)],
        ..Append::default()
    });

    let (ticks, receiver) = watch::channel(());
    let state = (cx.clone(), worker.clone());
    cx.supervise("history recorder", &state, move |(cx, worker)| {
        let sampler = Sampler {
            cx,
            series: HashMap::new(),
            previous: 0,
        };
        sampler.run(worker, ticks.clone())
    });
    cx.supervise("history saver", &state, |(cx, worker)| {
        save_periodically(cx, worker)
    });

    let worker = worker.clone();
    cx.on_shutdown(async move {
        // The second save includes what was published while the first one waited for the disk.
        for _ in 0..2 {
            tokio::task::yield_now().await;
            worker.save().await;
            worker.run(|store| store.sync()).await.ok();
        }
    });
    receiver
}

fn forward<T: Clone + Send + 'static>(
    cx: &Context,
    worker: &Worker,
    receiver: broadcast::Receiver<T>,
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
            loop {
                match receiver.recv().await {
                    Ok(item) => worker.append(convert(item)),
                    Err(RecvError::Lagged(count)) => cx.count("history.dropped.lagged", count),
                    Err(RecvError::Closed) => return,
                }
            }
        },
    );
}

async fn save_periodically(cx: Context, worker: Worker) {
    loop {
        sleep(SAVE_INTERVAL).await;
        if timeout(SAVE_TIMEOUT, worker.save()).await.is_err() {
            let problem = "saving has taken more than a minute; check the disk";
            cx.set_problem("history", Some(problem.into()));
        }
    }
}

/// Records what is not on the bus.
struct Sampler {
    cx: Context,
    series: HashMap<SeriesKey, Arc<Series>>,
    /// The time of the previous tick.
    previous: i64,
}

impl Sampler {
    async fn run(mut self, worker: Worker, ticks: watch::Sender<()>) {
        let selectors = vec![builtin_selector("*")];
        let _demand = self.cx.bus.demand(Demand {
            selectors,
            interval: DEMAND_INTERVAL,
        });
        let mut timer = interval(TICK);
        timer.set_missed_tick_behavior(MissedTickBehavior::Skip);
        loop {
            timer.tick().await;
            worker.append(self.sample(seconds(now())));
            ticks.send_replace(());
            // Empty the queue, which fills quickly while someone watches at a high rate.
            timeout(TICK, worker.run(|_| Ok(()))).await.ok();
        }
    }

    fn sample(&mut self, time: i64) -> Append {
        let previous = std::mem::replace(&mut self.previous, time);
        let first = if (0..=PAUSE_MAX).contains(&(time - previous)) {
            previous + 1
        } else {
            time
        };
        let mut points: Vec<_> = (first..=time)
            .map(|second| Point {
                time: timestamp(second),
                ..self.point(HEARTBEAT, Unit::None, None, second as f64)
            })
            .collect();

        if time / 60 != previous / 60 {
            let table = self.cx.host.table();
            let total = table
                .node(&table.me)
                .and_then(|me| me.record.facts.number(MEMORY_TOTAL));
            points.extend(total.map(|total| self.point(MEMORY_TOTAL, Unit::Bytes, None, total)));
        }

        let usage = self.processes();
        for user in usage.iter().flat_map(|usage| &usage.users) {
            points.push(self.point(USER_CPUS, Unit::Count, Some(&user.user), user.cpus));
            points.push(self.point(USER_MEMORY, Unit::Bytes, Some(&user.user), user.mem as f64));
        }
        let processes = usage
            .iter()
            .map(|usage| ProcessList::new(time, usage))
            .collect();
        Append {
            points: points.into(),
            processes,
            ..Append::default()
        }
    }

    /// Returns the top processes without insignificant digits, which would not compress.
    fn processes(&self) -> Option<ProcessesResponse> {
        let samples = self.cx.host.samples()?;
        let (usage, gpus) = (samples.usage.as_deref()?, samples.gpu_usage.as_deref());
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
            (user.read, user.written) = (user.read.round(), user.written.round());
        }
        Some(usage)
    }

    fn point(&mut self, metric: &str, unit: Unit, user: Option<&str>, value: f64) -> Point {
        if self.series.len() >= DERIVED_SERIES_MAX {
            self.series.clear();
        }
        let labels = user
            .map(|user| ("user".into(), user.into()))
            .into_iter()
            .collect();
        let key = SeriesKey {
            target: self.cx.host.name(),
            metric: metric.into(),
            labels,
        };
        let series = self.series.entry(key).or_insert_with_key(|key| {
            Arc::new(Series {
                id: SeriesId(0),
                key: key.clone(),
                unit,
                kind: Kind::Gauge,
            })
        });
        Point {
            series: Arc::clone(series),
            time: timestamp(self.previous),
            value,
        }
    }
}
