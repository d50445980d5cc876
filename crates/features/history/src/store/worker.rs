//! The thread that owns the store, so that a slow or failing disk affects only history.

use crate::config::Config;
use crate::store::late::{self, LateSamples};
use crate::store::problems;
use crate::{seconds, timestamp};
use futures_util::{StreamExt, stream};
use parking_lot::Mutex;
use peermon_api::{Error, JournalEvent, Stream};
use peermon_model::memory::{Pool, Reservation};
use peermon_model::{NodeId, Point, Principal, units};
use peermon_runtime::{Batch, CLOCK_LEAD_MAX, Context, Slot, Slots, now, panic};
use peermon_storage::{
    self as storage, Cursor, Limits, ProcessList, Recovery, Resolution, Segment, SeriesData, Store,
    origin,
};
use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::mpsc::error::TryRecvError;
use tokio::sync::{mpsc, oneshot, watch};

/// The error of a node without a store.
pub(crate) const HISTORY_OFF: &str = "history is off; set history.enabled = true on that node";

/// Points in a read of the store that is held in memory as a whole. They take 16 MB.
pub(crate) const POINTS_MAX: usize = 400_000;
/// The time limit for reading one node's store.
pub(crate) const READ_TIMEOUT: Duration = Duration::from_secs(10);
/// The time after which a long read or maintenance lets other jobs run.
const SLICE: Duration = Duration::from_millis(20);
/// Jobs that can wait for the thread. Further callers wait for room.
const JOBS_MAX: usize = 64;
/// Reads in progress, and those of one node. With one each, no node can fill the queue of jobs.
const READS_MAX: usize = JOBS_MAX / 2;
const READS_PER_NODE_MAX: usize = 1;
/// The queue may take this fraction of what is free for recording. Other nodes' data has its own
/// such limit, and the store gets the rest.
const QUEUE_DIVISOR: usize = 4;
/// An event or a process list counts as this many queued samples.
const RECORD_WEIGHT: usize = 100;
/// Above this many queued samples of other nodes, their streams wait for the thread.
const RECEIVED_SAMPLES_WAIT: usize = 1_000;
/// The age of the oldest data from another node: a backfill, plus `CLOCK_LEAD_MAX`.
const RECEIVED_AGE_MAX: Duration = Duration::from_hours(48);
/// The size of another node's event or process list, which leaves room for a path report.
const RECORD_BYTES_MAX: usize = 512 << 10;
/// The clock counts as stepped back when it is this many seconds before the previous save.
const CLOCK_TOLERANCE: i64 = 2;
/// How long `peermon status` reports a clock step, or a corruption that has left no file behind.
const NOTICE: Duration = Duration::from_hours(1);

/// Data for the store.
#[derive(Debug, Default)]
pub(crate) struct Append {
    /// See [`origin`]. Empty for this node's own data.
    pub(crate) origin: String,
    pub(crate) points: Batch,
    pub(crate) events: Vec<JournalEvent>,
    pub(crate) processes: Vec<ProcessList>,
    pub(crate) segments: Vec<Segment>,
}

#[derive(Debug)]
struct Queue {
    appends: Vec<Append>,
    own_weight: usize,
    received_weight: usize,
    memory: Reservation,
}

impl Queue {
    fn new(cx: &Context) -> Queue {
        Queue {
            appends: Vec::new(),
            own_weight: 0,
            received_weight: 0,
            memory: cx.memory.reservation(Pool::Recording, Principal::Daemon),
        }
    }
}

type Job = Box<dyn FnOnce(&mut StoreThread) + Send>;

/// A handle to the thread, which exits when all handles are dropped.
#[derive(Clone)]
pub(crate) struct Worker {
    cx: Context,
    jobs: mpsc::Sender<Job>,
    queue: Arc<Mutex<Queue>>,
    reads: Slots,
    late: Arc<Mutex<LateSamples>>,
    is_enabled: bool,
}

impl Worker {
    /// Starts the thread. If history is off, there is no thread and every job fails.
    pub(crate) fn start(cx: &Context, config: &Config) -> Worker {
        let (jobs, receiver) = mpsc::channel::<Job>(JOBS_MAX);
        let worker = Worker {
            cx: cx.clone(),
            jobs,
            queue: Arc::new(Mutex::new(Queue::new(cx))),
            reads: Slots::new(READS_MAX, READS_PER_NODE_MAX),
            late: Arc::default(),
            is_enabled: config.enabled,
        };
        if !config.enabled {
            return worker;
        }

        let directory = cx.host.state_dir().join(&config.directory);
        *worker.late.lock() = LateSamples::load(&directory, now());
        let queue = Arc::clone(&worker.queue);
        let mut owner = StoreThread {
            cx: cx.clone(),
            directory,
            late: Arc::clone(&worker.late),
            limits: Limits {
                retention: config.retention,
                size_max: config.size_max as u64,
            },
            store: None,
            memory: cx.memory.reservation(Pool::Recording, Principal::Daemon),
            recovery: None,
            damaged_reads: 0,
            corruption_seen: None,
            clock_stepped: None,
            revoked: cx.host.revoked(),
            restart_at: None,
            needs_maintenance: false,
        };
        let thread = std::thread::Builder::new()
            .name("history".into())
            .spawn(move || owner.serve(&queue, receiver));
        if let Err(error) = thread {
            let problem = format!("cannot start a thread: {error}; restart the daemon");
            cx.set_problem("history", Some(problem));
        }
        worker
    }

    /// Queues data without waking the thread, which appends it before its next job.
    pub(crate) fn append(&self, mut data: Append) {
        if data.points.iter().any(Point::is_moved) {
            let kept = data.points.iter().filter(|point| !point.is_moved());
            data.points = kept.cloned().collect();
        }
        let records = data.events.len() + data.processes.len() + data.segments.len();
        let segment_bytes: usize = data.segments.iter().map(|s| s.data.len()).sum();
        let mut queue = self.queue.lock();
        let mut weight_max = queue.memory.limit() / QUEUE_DIVISOR / size_of::<Point>();
        if data.points.first().is_some_and(|p| p.series.is_built_in()) {
            // Other producers must not crowd out the host's samples.
            weight_max *= 2;
        }
        let weight = if data.origin == origin::LOCAL {
            &mut queue.own_weight
        } else {
            &mut queue.received_weight
        };
        if *weight >= weight_max {
            let producer = data.points.first().and_then(|p| p.series.producer.clone());
            let sender = origin::author(&data.origin).map(Principal::Peer);
            (queue.memory).note_refusal(&sender.or(producer).unwrap_or(Principal::Daemon));
            self.cx.count(
                "history.dropped.queue_full",
                (data.points.len() + records) as u64,
            );
            return;
        }
        *weight += 1 + data.points.len() + records * RECORD_WEIGHT;
        *weight += segment_bytes / size_of::<Point>();
        if data.origin == origin::LOCAL {
            self.late.lock().note(&data.points);
        }
        queue.appends.push(data);
        let bytes = (queue.own_weight + queue.received_weight) * size_of::<Point>();
        queue.memory.set(bytes);
    }

    /// Queues another node's data, without what has an implausible time or size. It waits for the
    /// thread after a large amount, so that one node cannot fill the queue.
    pub(crate) async fn append_received(&self, mut data: Append) -> Result<(), Error> {
        let count = |data: &Append| data.points.len() + data.events.len() + data.processes.len();
        let before = count(&data);
        let age_max = if origin::is_relayed(&data.origin) {
            Duration::from_secs(Resolution::Samples.retention() as u64)
        } else {
            RECEIVED_AGE_MAX
        };
        let times = now() - age_max..now() + CLOCK_LEAD_MAX;
        let points = data
            .points
            .iter()
            .filter(|point| times.contains(&point.time));
        data.points = points.cloned().collect();
        data.events.retain(|event| {
            let is_small =
                serde_json::to_vec(event).is_ok_and(|json| json.len() <= RECORD_BYTES_MAX);
            is_small && times.contains(&event.time)
        });
        data.processes.retain(|list| {
            list.size() <= RECORD_BYTES_MAX && times.contains(&timestamp(list.time))
        });
        if let dropped @ 1.. = before - count(&data) {
            self.cx
                .count("history.replica.dropped.invalid", dropped as u64);
        }

        self.append(data);
        if self.queue.lock().received_weight > RECEIVED_SAMPLES_WAIT {
            self.run(|_| Ok(())).await?;
        }
        Ok(())
    }

    /// Runs `job` on the store, which then includes all data queued so far.
    pub(crate) async fn run<T: Send + 'static>(
        &self,
        job: impl FnOnce(&mut Store) -> Result<T, storage::Error> + Send + 'static,
    ) -> Result<T, Error> {
        self.submit(|owner| owner.with_store(job)).await?
    }

    /// Like [`Worker::run`], for a request from the member `node`. Members take turns, and a turn
    /// lasts until the returned slot is dropped.
    pub(crate) async fn read<T: Send + 'static>(
        &self,
        node: NodeId,
        job: impl FnOnce(&mut Store) -> Result<T, storage::Error> + Send + 'static,
    ) -> Result<(T, Slot), Error> {
        let slot = self.turn(node).await;
        self.run(move |store| Ok((job(store)?, slot))).await
    }

    /// Reads a page for the member `node` whenever the stream is polled, taking one turn for each.
    /// Pages can be empty. Dropping the stream ends the read.
    pub(crate) fn read_pages(&self, node: NodeId, cursor: Cursor) -> Stream<Vec<SeriesData>> {
        let worker = self.clone();
        let pages = stream::try_unfold(cursor, move |cursor| {
            let worker = worker.clone();
            async move {
                if cursor.is_done() {
                    return Ok(None);
                }
                let _turn = worker.turn(node).await;
                worker.resume(cursor, Store::read_page).await.map(Some)
            }
        });
        pages.boxed()
    }

    /// Reads all pages. Returns [`Error::TooMany`] if they have more than `points_max` buckets.
    pub(crate) async fn read_all(
        &self,
        mut cursor: Cursor,
        points_max: usize,
    ) -> Result<Vec<SeriesData>, Error> {
        let mut found = Vec::new();
        let mut points = 0;
        while !cursor.is_done() {
            let page;
            (page, cursor) = self.resume(cursor, Store::read_page).await?;
            points += page.iter().map(|data| data.buckets.len()).sum::<usize>();
            if points > points_max {
                let error = storage::Error::TooManyPoints(points_max);
                return Err(Error::TooMany(error.to_string()));
            }
            found.extend(page);
        }
        Ok(found)
    }

    /// Runs one slice of a long read, and returns its result and the new position.
    pub(crate) async fn resume<P: Send + 'static, T: Send + 'static>(
        &self,
        mut position: P,
        read: fn(&Store, &mut P, Instant) -> Result<T, storage::Error>,
    ) -> Result<(T, P), Error> {
        self.run(move |store| {
            let result = read(store, &mut position, Instant::now() + SLICE)?;
            Ok((result, position))
        })
        .await
    }

    /// Returns the samples that were appended after the export log had passed their time.
    pub(crate) fn late(&self) -> &Mutex<LateSamples> {
        &self.late
    }

    /// Waits until the member `node` may read.
    pub(crate) async fn turn(&self, node: NodeId) -> Slot {
        self.reads.acquire(&Principal::Peer(node)).await
    }

    /// Returns whether this node has a store.
    pub(crate) fn is_enabled(&self) -> bool {
        self.is_enabled
    }

    /// Saves the store, or tries again to open it. Failures also appear in `peermon status`.
    pub(crate) async fn save(&self) -> Result<(), Error> {
        self.submit(StoreThread::save).await?
    }

    async fn submit<T: Send + 'static>(
        &self,
        job: impl FnOnce(&mut StoreThread) -> T + Send + 'static,
    ) -> Result<T, Error> {
        let (sender, receiver) = oneshot::channel();
        let job: Job = Box::new(move |owner| {
            if !sender.is_closed() {
                sender.send(job(owner)).ok();
            }
        });
        let sent = self.jobs.send(job).await;
        sent.map_err(|_| Error::Unavailable(HISTORY_OFF.into()))?;
        let failure = |_| Error::Unavailable(format!("the history store {}", panic::Panicked));
        receiver.await.map_err(failure)
    }
}

/// The state of the thread.
struct StoreThread {
    /// The samples that the store has in memory.
    memory: Reservation,
    cx: Context,
    directory: PathBuf,
    late: Arc<Mutex<LateSamples>>,
    limits: Limits,
    store: Option<Store>,
    /// What became of the last corrupt file since the start.
    recovery: Option<Recovery>,
    /// The store's count at the last report.
    damaged_reads: u64,
    /// When the store was last recovered, or a read skipped corrupt samples.
    corruption_seen: Option<Instant>,
    clock_stepped: Option<Instant>,
    /// Marked as seen once the store holds nothing from these nodes.
    revoked: watch::Receiver<BTreeSet<NodeId>>,
    /// When to open the store again after a panic.
    restart_at: Option<Instant>,
    /// Whether a seal, a rollup or a deletion is unfinished.
    needs_maintenance: bool,
}

impl StoreThread {
    /// Runs jobs until all handles are dropped. Slices of maintenance alternate with the jobs that
    /// have arrived in the meantime, so that neither can delay the other for long.
    fn serve(&mut self, queue: &Mutex<Queue>, mut jobs: mpsc::Receiver<Job>) {
        self.run(queue, Box::new(|owner| drop(owner.save())));
        while let Some(job) = self.next_job(queue, &mut jobs) {
            self.run(queue, job);
            for _ in 0..jobs.len() {
                if let Ok(job) = jobs.try_recv() {
                    self.run(queue, job);
                }
            }
        }
    }

    /// Waits for a job. If maintenance is due, it first runs at least one slice.
    fn next_job(&mut self, queue: &Mutex<Queue>, jobs: &mut mpsc::Receiver<Job>) -> Option<Job> {
        while std::mem::take(&mut self.needs_maintenance) {
            self.run(queue, Box::new(|owner| drop(owner.maintain())));
            match jobs.try_recv() {
                Err(TryRecvError::Empty) => {}
                result => return result.ok(),
            }
        }
        jobs.blocking_recv()
    }

    /// Runs one slice of maintenance. After a failure, the next save tries again.
    fn maintain(&mut self) -> Result<(), Error> {
        let remains = self.with_store(|store| store.maintain(Instant::now() + SLICE));
        self.needs_maintenance = matches!(remains, Ok(true));
        remains.map(drop)
    }

    /// Appends the queued data and runs a job. After a panic, the store is opened again, which
    /// loses the samples since the last save.
    fn run(&mut self, queue: &Mutex<Queue>, job: Job) {
        let result = panic::catch(|| {
            panic::checkpoint("thread", "history");
            if self
                .restart_at
                .take_if(|time| *time <= Instant::now())
                .is_some()
            {
                self.open();
            }
            if self.store.is_some() {
                self.withdraw_revoked();
                self.account_for_store();
                let waiting = std::mem::replace(&mut *queue.lock(), Queue::new(&self.cx));
                for data in waiting.appends {
                    self.append(data);
                }
            }
            job(self);
            self.account_for_store();
        });
        if result.is_err() {
            self.store = None;
            self.restart_at = Some(Instant::now() + self.cx.report_panic("history store"));
        }
    }

    fn account_for_store(&mut self) {
        let store = self.store.as_ref();
        self.memory.set(store.map_or(0, Store::memory_bytes));
        if let Some(store) = &mut self.store {
            let limit = self.memory.limit();
            store.set_memory_max(limit - limit / QUEUE_DIVISOR);
        }
    }

    fn withdraw_revoked(&mut self) {
        if self.revoked.has_changed().unwrap_or(false) {
            let revoked = self.revoked.borrow_and_update().clone();
            if !revoked.is_empty() && self.with_store(|store| store.withdraw(&revoked)).is_err() {
                self.revoked.mark_changed();
            }
        }
    }

    fn append(&mut self, data: Append) {
        let Append {
            origin,
            points,
            events,
            processes,
            segments,
        } = data;
        if origin::is_from(&origin, &self.revoked.borrow()) {
            return;
        }

        // Relayed events and process lists are deleted with their segments, so they need one.
        if !self.append_segments(&origin, &segments) {
            return;
        }

        let appended = self.with_store(|store| {
            for list in processes {
                store.append_processes(&origin, list);
            }
            let was_full = store.is_head_full();
            store
                .append(&origin, &points)
                .and(store.append_events(&origin, events))?;
            Ok(store.is_head_full() && !was_full)
        });
        if matches!(appended, Ok(true)) {
            self.save().ok();
        }
    }

    /// Returns whether all segments were stored.
    fn append_segments(&mut self, origin: &str, segments: &[Segment]) -> bool {
        let mut is_stored = true;
        for segment in segments {
            let time = seconds(now());
            let evicted = self.with_store(|store| store.append_segment(origin, segment, time));
            let evicted = evicted.ok().flatten();
            is_stored &= evicted.is_some();
            if let dropped @ 1.. = evicted.unwrap_or(1) {
                self.cx.count("history.replica.dropped.segments", dropped);
            }
        }
        is_stored
    }

    fn save(&mut self) -> Result<(), Error> {
        if self.store.is_none() && self.restart_at.is_none() {
            self.open();
        }

        let time = seconds(now());
        self.check_clock(time);
        self.save_late();
        let saved = self.with_store(|store| store.save_log(time));
        // Maintenance may free the space that a failed save needs.
        if self.maintain().is_ok() && saved.is_ok() {
            self.cx.set_problem("history", None);
        }
        self.report_retention(time);
        self.report_refusals();
        self.report_losses();
        saved
    }

    fn save_late(&self) {
        let unsaved = self.late.lock().take_unsaved();
        if let Some(Err(error)) = unsaved.map(|bytes| late::save(&self.directory, &bytes)) {
            // The store reports a failing disk in `peermon status`.
            tracing::warn!(%error, "exports may miss backdated samples after a restart");
        }
    }

    fn open(&mut self) {
        // The second attempt replaces a corrupt file.
        for _ in 0..2 {
            match Store::open(&self.directory, self.limits) {
                Ok(store) => {
                    self.store = Some(store);
                    self.revoked.mark_changed();
                    break;
                }
                Err(error) => self.handle_failure(&error),
            }
        }
    }

    fn with_store<T>(
        &mut self,
        job: impl FnOnce(&mut Store) -> Result<T, storage::Error>,
    ) -> Result<T, Error> {
        let cause = match self.store.as_mut().map(job) {
            Some(Ok(value)) => return Ok(value),
            Some(Err(error @ storage::Error::TooManyPoints(_))) => {
                return Err(Error::TooMany(error.to_string()));
            }
            Some(Err(error)) => {
                self.handle_failure(&error);
                error.to_string()
            }
            None => "the store is not open".into(),
        };
        let node = self.cx.host.name();
        Err(Error::Unavailable(format!(
            "cannot read history: {cause}; see `peermon status {node}`"
        )))
    }

    fn handle_failure(&mut self, error: &storage::Error) {
        let mut problem = format!("cannot use {}: {error}", self.directory.display());
        if error.is_corruption() {
            self.store = None;
            match storage::recover(&self.directory, self.limits) {
                Ok(recovery) => {
                    tracing::warn!(%error, ?recovery, "the history store was corrupt");
                    self.recovery = Some(recovery);
                    self.corruption_seen = Some(Instant::now());
                }
                Err(error) => problem += &format!(", and cannot replace the file: {error}"),
            }
        } else if !matches!(error, storage::Error::NewerSchema(_)) {
            problem += "; check its free space and permissions";
        }
        self.cx.set_problem("history", Some(problem));
    }

    fn check_clock(&mut self, time: i64) {
        let step = self
            .store
            .as_ref()
            .and_then(Store::saved_at)
            .map_or(0, |saved| saved - time);
        if step > CLOCK_TOLERANCE {
            self.clock_stepped = Some(Instant::now());
            let problem = format!(
                "the clock stepped back by about {}, so new samples overlap older ones; check time \
                 synchronisation",
                units::seconds(step as f64)
            );
            self.cx.set_problem("history.clock", Some(problem));
        } else if self
            .clock_stepped
            .take_if(|time| time.elapsed() > NOTICE)
            .is_some()
        {
            self.cx.set_problem("history.clock", None);
        }
    }

    fn report_refusals(&mut self) {
        let refused = self.store.as_mut().map(Store::take_refused);
        let refused = refused.unwrap_or_default();
        self.cx
            .count("history.dropped.series_quota", refused.samples);
        self.cx
            .set_problem("history.series", problems::refused(&refused.producers));
    }

    fn report_retention(&mut self, time: i64) {
        let tiers = self.with_store(|store| store.retention(time));
        let tiers = tiers.unwrap_or_default();
        let problem = problems::retention(&tiers, self.limits.size_max);
        self.cx.set_problem("history.retention", problem);
        self.cx.set_retention(tiers);
    }

    fn report_losses(&mut self) {
        let damaged_reads = self.store.as_ref().map_or(0, Store::damaged_reads);
        if std::mem::replace(&mut self.damaged_reads, damaged_reads) < damaged_reads {
            self.corruption_seen = Some(Instant::now());
        }
        let is_recent = self.corruption_seen.is_some_and(|at| at.elapsed() < NOTICE);
        let set_aside = storage::set_aside_files(&self.directory);
        let corrupt = problems::corruption(self.recovery.as_ref(), set_aside.first());
        let corrupt = corrupt.filter(|_| is_recent || !set_aside.is_empty());
        let damaged = (is_recent && damaged_reads > 0)
            .then(|| "corrupt samples were skipped; check the disk".into());
        self.cx.set_problem("history.file", corrupt.or(damaged));

        let dropped = self.store.as_mut().map_or(0, Store::take_dropped);
        self.cx.count("history.dropped.store_full", dropped);
        let problem = "samples are being dropped; free disk space or raise history.size_max";
        self.cx
            .set_problem("history.limit", (dropped > 0).then(|| problem.into()));
    }
}
