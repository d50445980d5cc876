//! The thread that owns the store, so that a slow or failing disk affects only history.

use crate::config::Config;
use crate::seconds;
use crate::store::event_size::event_bytes;
use crate::store::problems;
use crate::store::space::{Allowance, UNKNOWN_SPACE};
use parking_lot::{MappedMutexGuard, Mutex, MutexGuard};
use peermon_api::{Error, JournalEvent};
use peermon_model::memory::{Pool, Reservation};
use peermon_model::{Extension, NodeId, Point, Principal, units};
use peermon_page_log::PageId;
use peermon_platform::clock::instant;
use peermon_platform::disk;
use peermon_runtime::{Batch, Context, Host, Slot, Slots, blocking, now, panic};
use peermon_storage::{
    self as storage, Author, Damage, Keys, Limits, ProcessList, Store, TierCursor, TieredSeries,
};
use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};
use tokio::sync::mpsc::error::TryRecvError;
use tokio::sync::{Notify, mpsc, oneshot, watch};
use tokio::time::{timeout, timeout_at};

/// The error of a node without a store.
pub(crate) const HISTORY_OFF: &str = "history is off; set history.enabled = true on that node";

/// Bounds what a crash loses, and what holders lack. Shorter intervals write more to the disk.
pub(crate) const SAVE_INTERVAL: Duration = Duration::from_secs(14);
/// How long periodic work waits for a save that is overdue.
const SAVE_DELAY_MAX: Duration = Duration::from_secs(5);
/// The time limit for reading one node's store.
pub(crate) const READ_TIMEOUT: Duration = Duration::from_secs(10);
/// For this long after the start, reads wait for the holders to return the pages that a crash has
/// lost. A holder that needs longer serves them itself.
const RESTORE_WAIT: Duration = Duration::from_secs(5);
/// How long a client's samples wait for the store before they are refused.
const ROOM_TIMEOUT: Duration = Duration::from_secs(4);
/// The time after which a long read or maintenance lets other jobs run.
pub(crate) const SLICE: Duration = Duration::from_millis(20);
/// Jobs that can wait for the thread. Further callers wait for room.
const JOBS_MAX: usize = 64;
/// Reads in progress, and those of one node. With one each, no node can fill the queue of jobs.
const READS_MAX: usize = JOBS_MAX / 2;
const READS_PER_NODE_MAX: usize = 1;
/// The queue may take this fraction of what is free for recording. The store gets the rest.
const QUEUE_DIVISOR: usize = 4;
/// A queue that is fuller than this fraction is emptied at the next tick.
const QUEUE_TICK_DIVISOR: usize = 8;
/// The memory that lists the pages of other nodes. Replication has the least even if the ledger is
/// full. Two years of a log with 40 parts take 13 MB.
const INDEX_BYTES_MIN: usize = 8 << 20;
const INDEX_BYTES_MAX: usize = 48 << 20;
/// An event or a process list counts as this many queued samples.
const RECORD_WEIGHT: usize = 100;
/// The clock counts as stepped back when it is this many seconds before the previous save.
const CLOCK_TOLERANCE: i64 = 2;
/// How long `peermon status` reports a clock step.
const NOTICE: Duration = Duration::from_hours(1);

/// Data for the store.
#[derive(Debug, Default)]
pub(crate) struct Append {
    pub(crate) points: Batch,
    pub(crate) events: Vec<JournalEvent>,
    pub(crate) processes: Vec<ProcessList>,
}

#[derive(Debug)]
struct Queue {
    appends: Vec<Append>,
    weight: usize,
    memory: Reservation,
}

impl Queue {
    fn new(cx: &Context) -> Queue {
        Queue {
            appends: Vec::new(),
            weight: 0,
            memory: cx.memory.reservation(Pool::Recording, Principal::Daemon),
        }
    }

    fn weight_max(&self) -> usize {
        self.memory.limit() / QUEUE_DIVISOR / size_of::<Point>()
    }
}

/// The last page to arrive in each log, by its author.
pub(crate) type Arrivals = BTreeMap<NodeId, PageId>;

type Job = Box<dyn FnOnce(&mut StoreThread) -> Option<Reply> + Send>;
/// Gives the result of a job to its caller.
type Reply = Box<dyn FnOnce()>;

/// A handle to the thread, which exits when all handles are dropped.
#[derive(Clone)]
pub(crate) struct Worker {
    cx: Context,
    jobs: mpsc::Sender<Job>,
    queue: Arc<Mutex<Queue>>,
    reads: Slots,
    signals: Arc<Signals>,
    is_enabled: bool,
    started: tokio::time::Instant,
}

/// What the thread and its callers tell each other without a job.
#[derive(Default)]
struct Signals {
    arrivals: watch::Sender<Arrivals>,
    /// Says that `arrivals` has changed, or that `has_saved` is set. A task then tells the
    /// receivers, because each one that the thread told itself would wake the runtime again.
    has_changes: Notify,
    has_saved: AtomicBool,
    has_holders: AtomicBool,
    /// Counts the appends that must not wait for a save, and those that a tick has handled.
    urgent_appends: AtomicU64,
    ticked_appends: AtomicU64,
    /// Whether [`StoreThread::refusal`] was `None` after the last job.
    is_accepting: AtomicBool,
    is_restored: watch::Sender<bool>,
    damage: Mutex<Damage>,
    allowance: Mutex<Option<Allowance>>,
    /// Changes after each save and its maintenance.
    saves: watch::Sender<()>,
    /// The store while the thread waits for a job, so that a read can start without waking it.
    idle: Mutex<Option<Idle>>,
}

/// A store that the thread is not using.
struct Idle {
    store: Store,
    /// The node's ID and name, as the store has them.
    identity: (NodeId, String),
}

/// Makes the store idle until this is dropped.
struct Lent<'a>(&'a mut StoreThread);

impl<'a> Lent<'a> {
    fn new(owner: &'a mut StoreThread) -> Lent<'a> {
        let identity = owner.followed.clone();
        let idle = identity.and_then(|identity| {
            Some(Idle {
                store: owner.store.take()?,
                identity,
            })
        });
        *owner.signals.idle.lock() = idle;
        Lent(owner)
    }
}

impl Drop for Lent<'_> {
    fn drop(&mut self) {
        if let Some(idle) = self.0.signals.idle.lock().take() {
            self.0.store = Some(idle.store);
        }
    }
}

/// Signs pages with the node's key.
struct HostKeys(Arc<dyn Host>);

impl Keys for HostKeys {
    fn sign(&self, message: &[u8]) -> [u8; 64] {
        self.0.sign(message)
    }

    fn verify(&self, id: NodeId, message: &[u8], signature: &[u8]) -> bool {
        self.0.verify(id, message, signature)
    }
}

impl Worker {
    /// Starts the thread. If history is off, there is no thread and every job fails. Holders can get
    /// the `main_metrics` at each [`Worker::tick`].
    pub(crate) fn start(cx: &Context, config: &Config, main_metrics: BTreeSet<String>) -> Worker {
        let (jobs, receiver) = mpsc::channel::<Job>(JOBS_MAX);
        let worker = Worker {
            cx: cx.clone(),
            jobs,
            queue: Arc::new(Mutex::new(Queue::new(cx))),
            reads: Slots::new(READS_MAX, READS_PER_NODE_MAX),
            signals: Arc::default(),
            is_enabled: config.enabled,
            started: tokio::time::Instant::now(),
        };
        if !config.enabled {
            return worker;
        }

        cx.spawn(announce_changes(Arc::clone(&worker.signals)));
        let directory = cx.host.state_dir().join(&config.directory);
        let queue = Arc::clone(&worker.queue);
        let mut owner = StoreThread {
            cx: cx.clone(),
            directory,
            main_metrics,
            signals: Arc::clone(&worker.signals),
            limits: config.limits(),
            size_max: config.size_max(),
            store: None,
            followed: None,
            memory: cx.memory.reservation(Pool::Recording, Principal::Daemon),
            index: cx.memory.reservation(Pool::Series, Principal::Daemon),
            clock_stepped: None,
            restart_at: None,
            needs_maintenance: false,
            is_failing: false,
        };
        let thread =
            peermon_platform::thread::spawn("history", move || owner.serve(&queue, receiver));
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
        let records = data.events.len() + data.processes.len();
        let mut queue = self.queue.lock();
        let mut weight_max = queue.weight_max();
        if data.points.first().is_some_and(|p| p.series.is_built_in()) {
            // Other producers must not crowd out the host's samples.
            weight_max *= 2;
        }
        if queue.weight >= weight_max {
            let producer = data.points.first().and_then(|p| p.series.producer.clone());
            queue
                .memory
                .note_refusal(&producer.unwrap_or(Principal::Daemon));
            let count = (data.points.len() + records) as u64;
            self.cx.count("history.dropped.queue_full", count);
            return;
        }
        let weight = 1 + data.points.len() + records * RECORD_WEIGHT;
        let events = data.events.iter().map(|event| event_bytes("", event));
        let bytes = queue.memory.bytes() + (weight * size_of::<Point>()).max(events.sum());
        queue.weight += weight;
        let is_urgent = !data.events.is_empty()
            || data.points.iter().any(|point| !point.series.is_built_in())
            || queue.weight > queue.weight_max() / QUEUE_TICK_DIVISOR;
        if is_urgent {
            self.signals.urgent_appends.fetch_add(1, Ordering::Relaxed);
        }
        queue.appends.push(data);
        queue.memory.set(bytes);
    }

    /// Waits until [`Worker::append`] and the store have room for `count` samples. Half of the queue is left for
    /// samples that are on their way to it.
    pub(crate) async fn make_room(&self, count: usize) -> Result<(), Error> {
        let has_room = {
            let queue = self.queue.lock();
            queue.weight + count <= queue.weight_max() / 2
        };
        if has_room && self.signals.is_accepting.load(Ordering::Relaxed) {
            return Ok(());
        }
        let refusal = timeout(ROOM_TIMEOUT, self.submit(|owner| owner.refusal())).await;
        let Some(cause) = refusal.unwrap_or(Ok(Some("does not respond")))? else {
            return Ok(());
        };
        let node = self.cx.host.name();
        Err(Error::Unavailable(format!(
            "cannot store the samples, because the history store {cause}; see `peermon status {node}`"
        )))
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

    /// Runs one slice of a long read, and returns its result and the new position.
    pub(crate) async fn resume<P: Send + 'static, T: Send + 'static>(
        &self,
        mut position: P,
        read: fn(&Store, &mut P, Instant) -> Result<T, storage::Error>,
    ) -> Result<(T, P), Error> {
        self.run(move |store| {
            let result = read(store, &mut position, instant() + SLICE)?;
            Ok((result, position))
        })
        .await
    }

    /// Gives a read the pages that the store has now. The caller decodes them, so that it delays
    /// neither the recording nor other reads. After a start, it waits up to [`RESTORE_WAIT`].
    pub(crate) async fn start_read(&self, cursor: TierCursor) -> Result<TierCursor, Error> {
        if let Some(store) = self.idle_store() {
            return Ok(store.start_read(cursor));
        }
        self.readable().await;
        self.run(|store| Ok(store.start_read(cursor))).await
    }

    /// Returns the store if the thread is not using it, and a job would find it in the same state. The thread cannot
    /// start a job meanwhile, so the caller must not wait for anything, not even for the disk.
    pub(crate) fn idle_store(&self) -> Option<MappedMutexGuard<'_, Store>> {
        let table = self.cx.host.table();
        let me = &table.node(&table.me)?.record;
        let is_current = |idle: &&mut Idle| {
            let (id, name) = &idle.identity;
            (*id, name.as_str()) == (me.id, me.name.as_str())
                && self.is_restored()
                && self.queue.lock().appends.is_empty()
        };
        let idle = self.signals.idle.lock();
        MutexGuard::try_map(idle, |idle| {
            Some(&mut idle.as_mut().filter(is_current)?.store)
        })
        .ok()
    }

    /// Waits until reads start at once.
    pub(crate) async fn readable(&self) {
        timeout_at(self.started + RESTORE_WAIT, self.restored())
            .await
            .ok();
    }

    /// Returns the next series of a read that has been started, and the new position.
    pub(crate) async fn read_page(
        &self,
        mut cursor: TierCursor,
    ) -> Result<(Vec<TieredSeries>, TierCursor), Error> {
        let read = move || Ok((cursor.read(instant() + SLICE)?, cursor));
        match blocking(read).await? {
            Ok(result) => Ok(result),
            Err(error) => self.handle_failed_read(error).await,
        }
    }

    /// Lets the store react to the failure of a read, and returns the error for the caller.
    pub(crate) async fn handle_failed_read<T: Send + 'static>(
        &self,
        error: storage::Error,
    ) -> Result<T, Error> {
        self.run(|_| Err(error)).await
    }

    /// Returns the last page of each log, and notifications of new ones.
    pub(crate) fn arrivals(&self) -> watch::Receiver<Arrivals> {
        self.signals.arrivals.subscribe()
    }

    /// Says whether any node keeps a copy of this one's log.
    pub(crate) fn set_has_holders(&self, has_holders: bool) {
        self.signals
            .has_holders
            .store(has_holders, Ordering::Relaxed);
    }

    /// Says that the holders have returned whatever this node had lost before its start.
    pub(crate) fn set_restored(&self) {
        if !self.signals.is_restored.send_replace(true) {
            tracing::debug!("no longer waiting for holders to return lost history");
        }
    }

    /// Returns whether that has been said, or history is off.
    pub(crate) fn is_restored(&self) -> bool {
        !self.is_enabled || *self.signals.is_restored.borrow()
    }

    /// Waits for [`Worker::is_restored`].
    pub(crate) async fn restored(&self) {
        let mut changes = self.signals.is_restored.subscribe();
        while !self.is_restored() {
            changes.changed().await.ok();
        }
    }

    /// Returns the damage that the store has found recently.
    pub(crate) fn damage(&self) -> Damage {
        *self.signals.damage.lock()
    }

    /// Saves the new events, and makes pages of the newest data for the holders. The host's own data
    /// waits for the save and does not wake the thread, unless it `is_urgent` or other data is sent.
    pub(crate) async fn tick(&self, is_urgent: bool) -> Result<(), Error> {
        let signals = &self.signals;
        let has_holders = signals.has_holders.load(Ordering::Relaxed);
        let appends = signals.urgent_appends.load(Ordering::Relaxed);
        let has_appends = appends != signals.ticked_appends.load(Ordering::Relaxed);
        if has_appends || (has_holders && is_urgent) {
            let tick = move |store: &mut Store| {
                let is_sent = has_holders && (is_urgent || store.has_urgent_data());
                store.tick(seconds(now()), is_sent)
            };
            self.run(tick).await?;
            signals.ticked_appends.store(appends, Ordering::Relaxed);
        }
        Ok(())
    }

    /// Waits until the member `node` may read.
    pub(crate) async fn turn(&self, node: NodeId) -> Slot {
        self.reads.acquire(&Principal::Peer(node)).await
    }

    /// Returns whether this node has a store.
    pub(crate) fn is_enabled(&self) -> bool {
        self.is_enabled
    }

    /// Returns how large the store may become, as of its last save.
    pub(crate) async fn allowance(&self) -> Option<Allowance> {
        // The thread's first save precedes all jobs.
        if self.signals.allowance.lock().is_none() {
            self.submit(|_| ()).await.ok()?;
        }
        *self.signals.allowance.lock()
    }

    /// Returns notifications of each save, once the store has deleted what it had to.
    pub(crate) fn saves(&self) -> watch::Receiver<()> {
        self.signals.saves.subscribe()
    }

    /// Waits for the last save within `interval`, so that periodic work shares its wake-up. If none
    /// comes, it waits slightly longer than `interval`.
    pub(crate) async fn pause(&self, interval: Duration) {
        let earliest = tokio::time::Instant::now() + interval.saturating_sub(SAVE_INTERVAL);
        let mut saves = self.saves();
        let saved = async {
            while saves.changed().await.is_ok() && tokio::time::Instant::now() < earliest {}
        };
        timeout(interval + SAVE_DELAY_MAX, saved).await.ok();
    }

    /// Saves the store, or tries again to open it. Failures also appear in `peermon status`.
    pub(crate) async fn save(&self) -> Result<(), Error> {
        self.submit(StoreThread::save).await?
    }

    /// Like [`Worker::save`], and returns [`Store::last_saved_file`], even if only some pages were written.
    pub(crate) async fn save_for_sync(&self) -> Result<Option<File>, Error> {
        let save = |owner: &mut StoreThread| {
            owner.save().ok();
            owner.with_store(|store| store.last_saved_file())
        };
        self.submit(save).await?
    }

    /// Merges and deletes pages until no such work is due. Other jobs run meanwhile.
    pub(crate) async fn maintain(&self) -> Result<(), Error> {
        let slice = |store: &mut Store| store.maintain(instant() + SLICE);
        while self.run(slice).await? {}
        Ok(())
    }

    /// Has the thread do that work between its jobs, instead of waiting for the next save.
    pub(crate) async fn start_maintenance(&self) -> Result<(), Error> {
        self.submit(|owner| owner.needs_maintenance = true).await
    }

    async fn submit<T: Send + 'static>(
        &self,
        job: impl FnOnce(&mut StoreThread) -> T + Send + 'static,
    ) -> Result<T, Error> {
        let (sender, receiver) = oneshot::channel();
        let job: Job = Box::new(move |owner| {
            if sender.is_closed() {
                return None;
            }
            let result = job(owner);
            let reply: Reply = Box::new(move || drop(sender.send(result)));
            Some(reply)
        });
        let sent = self.jobs.send(job).await;
        sent.map_err(|_| Error::Unavailable(HISTORY_OFF.into()))?;
        let failure = |_| Error::Unavailable(format!("the history store {}", panic::Panicked));
        receiver.await.map_err(failure)
    }
}

async fn announce_changes(signals: Arc<Signals>) {
    loop {
        signals.has_changes.notified().await;
        signals.arrivals.send_modify(|_| ());
        if signals.has_saved.swap(false, Ordering::Relaxed) {
            signals.saves.send_replace(());
        }
    }
}

/// Makes a job of work whose failures appear in `peermon status`.
fn without_reply(work: fn(&mut StoreThread) -> Result<(), Error>) -> Job {
    Box::new(move |owner| {
        work(owner).ok();
        None
    })
}

/// The state of the thread.
struct StoreThread {
    /// The samples that the store has in memory.
    memory: Reservation,
    /// Its list of the pages of other nodes.
    index: Reservation,
    cx: Context,
    directory: PathBuf,
    main_metrics: BTreeSet<String>,
    signals: Arc<Signals>,
    limits: Limits,
    /// The option `history.size_max`.
    size_max: Option<u64>,
    store: Option<Store>,
    /// The identity that was last given to the store.
    followed: Option<(NodeId, String)>,
    clock_stepped: Option<Instant>,
    /// When to open the store again after a panic.
    restart_at: Option<Instant>,
    /// Whether a merge or a check is unfinished.
    needs_maintenance: bool,
    /// Whether the disk has failed since the last successful save.
    is_failing: bool,
}

impl StoreThread {
    /// Runs jobs until all handles are dropped. Slices of maintenance alternate with the jobs that
    /// have arrived in the meantime, so that neither can delay the other for long.
    fn serve(&mut self, queue: &Mutex<Queue>, mut jobs: mpsc::Receiver<Job>) {
        self.run(queue, without_reply(StoreThread::save));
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
            self.run(queue, without_reply(StoreThread::maintain));
            match jobs.try_recv() {
                Err(TryRecvError::Empty) => {}
                result => return result.ok(),
            }
        }
        let _lent = Lent::new(self);
        peermon_platform::thread::block_on(jobs.recv())
    }

    /// Runs one slice of maintenance. After a failure, the next save tries again.
    fn maintain(&mut self) -> Result<(), Error> {
        let remains = self.with_store(|store| store.maintain(instant() + SLICE));
        self.needs_maintenance = matches!(remains, Ok(true));
        if !self.needs_maintenance {
            self.signals.has_saved.store(true, Ordering::Relaxed);
        }
        remains.map(drop)
    }

    /// Appends the queued data and runs a job. After a panic, the store is opened again, which
    /// loses the samples since the last save.
    ///
    /// The reply and the news of the job leave together, so that they wake the runtime only once.
    fn run(&mut self, queue: &Mutex<Queue>, job: Job) {
        let result = panic::catch(|| {
            panic::checkpoint("thread", "history");
            if self.restart_at.take_if(|time| *time <= instant()).is_some() {
                self.open();
            }
            if self.store.is_some() {
                self.follow_identity();
                let waiting = std::mem::replace(&mut *queue.lock(), Queue::new(&self.cx));
                for data in waiting.appends {
                    self.append(data);
                }
                self.account_for_store();
            }
            let reply = job(self);
            self.account_for_store();
            self.report_changes();
            if let Some(reply) = reply {
                reply();
            }
        });
        if result.is_err() {
            self.store = None;
            self.restart_at = Some(instant() + self.cx.report_panic("history store"));
        }
        let is_accepting = &self.signals.is_accepting;
        is_accepting.store(self.refusal().is_none(), Ordering::Relaxed);
    }

    /// Says why further samples could be lost.
    fn refusal(&self) -> Option<&'static str> {
        // Holders store what the disk does not, and a refusal would keep the samples from the alert rules.
        let has_holders = self.signals.has_holders.load(Ordering::Relaxed);
        match &self.store {
            None => Some("is not open"),
            Some(_) if self.is_failing && !has_holders => Some("cannot write to its disk"),
            Some(store) => store.is_head_full().then_some("has no free memory"),
        }
    }

    fn account_for_store(&mut self) {
        let store = self.store.as_ref();
        self.memory.set(store.map_or(0, Store::memory_bytes));
        self.index.set(store.map_or(0, Store::index_bytes));
        if let Some(store) = &mut self.store {
            let limit = self.memory.limit();
            store.set_memory_max(limit - limit / QUEUE_DIVISOR);
            store.set_index_max(self.index.limit().clamp(INDEX_BYTES_MIN, INDEX_BYTES_MAX));
        }
    }

    /// Returns the node's ID and name. The table has a new name slightly earlier than the host.
    fn identity(&self) -> (NodeId, String) {
        let table = self.cx.host.table();
        let listed = table.node(&table.me).map(|me| me.record.name.to_string());
        (table.me, listed.unwrap_or_else(|| self.cx.host.name()))
    }

    fn follow_identity(&mut self) {
        let (id, name) = self.identity();
        self.with_store(|store| store.set_identity(id, &name)).ok();
        self.followed = Some((id, name));
    }

    /// Limits the store's growth to what its file system allows now.
    fn follow_file_system(&mut self) {
        let Some(store) = &mut self.store else {
            return;
        };
        let space = disk::space(&self.directory).unwrap_or(UNKNOWN_SPACE);
        let table = self.cx.host.table();
        let is_ephemeral = table
            .node(&table.me)
            .is_some_and(|me| me.record.is_ephemeral());
        let allowance = Allowance::new(self.size_max, is_ephemeral, space, store.used_bytes());
        store.set_growth_max(allowance.bytes());

        let before = self.signals.allowance.lock().replace(allowance);
        if allowance.is_limited_by_disk() && !before.is_some_and(Allowance::is_limited_by_disk) {
            tracing::info!(
                ?allowance,
                "the file system has less room than history.size_max"
            );
        }
    }

    fn append(&mut self, data: Append) {
        let Some(store) = &mut self.store else {
            return;
        };
        let was_full = store.is_head_full();
        store.append(&data.points);
        store.append_events(data.events);
        data.processes
            .into_iter()
            .for_each(|list| store.append_processes(list));
        if store.is_head_full() && !was_full {
            self.save().ok();
        }
    }

    /// Tells the other tasks about saves, new pages and damage.
    fn report_changes(&mut self) {
        if self.signals.has_saved.load(Ordering::Relaxed) {
            self.signals.has_changes.notify_one();
        }
        let Some(store) = &self.store else {
            return;
        };
        self.signals.arrivals.send_if_modified(|known| {
            let is_same = store
                .arrivals()
                .eq(known.iter().map(|(id, page)| (*id, *page)));
            if !is_same {
                *known = store.arrivals().collect();
                self.signals.has_changes.notify_one();
            }
            false
        });

        let damage = store.damage();
        let before = std::mem::replace(&mut *self.signals.damage.lock(), damage);
        if damage != before {
            self.cx.count(
                "history.damaged_pages",
                damage.found.saturating_sub(before.found),
            );
            self.cx
                .set_problem("history.file", problems::damage(damage));
        }
    }

    fn save(&mut self) -> Result<(), Error> {
        if self.store.is_none() && self.restart_at.is_none() {
            self.open();
        }

        let time = seconds(now());
        self.check_clock(time);
        self.follow_file_system();
        let saved = self.with_store(|store| store.save_log(time));
        self.set_failing(saved.is_err());
        // Maintenance may free the space that a failed save needs.
        if self.maintain().is_ok() && saved.is_ok() {
            self.cx.set_problem("history", None);
        }
        self.report_retention(time);
        self.report_losses();
        saved
    }

    fn open(&mut self) {
        let (id, name) = self.identity();
        let keys = Arc::new(HostKeys(Arc::clone(&self.cx.host)));
        self.followed = Some((id, name.clone()));
        let author = Author { id, name, keys };
        match Store::open_as(&self.directory, self.limits, author, seconds(now())) {
            Ok(mut store) => {
                tracing::info!(
                    directory = %self.directory.display(),
                    bytes = store.used_bytes(),
                    logs = store.arrivals().count(),
                    "opened the history store"
                );
                store.set_main_metrics(self.main_metrics.clone());
                self.store = Some(store);
                self.report_changes();
            }
            Err(error) => self.handle_failure(&error),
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
            Some(Err(storage::Error::Import(error))) => {
                return Err(Error::Conflict(error.to_string()));
            }
            Some(Err(error @ (storage::Error::Refused(_) | storage::Error::Malformed))) => {
                return Err(Error::Unavailable(error.to_string()));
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

    fn set_failing(&mut self, is_failing: bool) {
        if std::mem::replace(&mut self.is_failing, is_failing) != is_failing {
            let notice = is_failing.then(Vec::new);
            self.cx.host.advertise(Extension::STORE_FULL, notice);
        }
    }

    fn handle_failure(&mut self, error: &storage::Error) {
        if matches!(error, storage::Error::Io(_)) {
            self.set_failing(true);
        }
        let advice = match (error, &mut self.store) {
            (storage::Error::Damaged, Some(store)) => {
                store.remove_damaged(seconds(now()));
                return self.report_changes();
            }
            (storage::Error::Io(_), _) => "; check its free space and permissions",
            _ => "",
        };
        let problem = format!("cannot use {}: {error}{advice}", self.directory.display());
        self.cx.set_storage_problem("history", Some(problem));
    }

    fn check_clock(&mut self, time: i64) {
        let step = self
            .store
            .as_ref()
            .and_then(Store::saved_at)
            .map_or(0, |saved| saved - time);
        if step > CLOCK_TOLERANCE {
            self.clock_stepped = Some(instant());
            let problem = format!(
                "the clock stepped back by about {}, so new samples overlap older ones; check time \
                 synchronisation",
                units::seconds(step as f64)
            );
            self.cx.set_problem("history.clock", Some(problem));
        } else if self
            .clock_stepped
            .take_if(|time| instant() - *time > NOTICE)
            .is_some()
        {
            self.cx.set_problem("history.clock", None);
        }
    }

    fn report_retention(&mut self, time: i64) {
        let tiers = self.store.as_ref().map(|store| store.retention(time));
        let tiers = tiers.unwrap_or_default();
        let size = self.store.as_ref().map_or(0, Store::size_limit);
        let problem = problems::retention(&tiers, size, *self.signals.allowance.lock());
        self.cx.set_problem("history.retention", problem);
        self.cx.set_retention(tiers);
    }

    fn report_losses(&mut self) {
        let dropped = self.store.as_mut().map_or(0, Store::take_dropped);
        self.cx.count("history.dropped.store_full", dropped);
        let problem =
            "samples that cannot be written are being dropped from memory; free disk space";
        self.cx
            .set_storage_problem("history.limit", (dropped > 0).then(|| problem.into()));
    }
}
