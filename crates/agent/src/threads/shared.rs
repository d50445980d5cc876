//! State that the event loop publishes to other threads.
//!
//! Snapshots, samples and status are replaced atomically, so reading them never blocks the loop.

use crate::config::VitalConfig;
use crate::process::clock;
use crate::reporting::collisions::Collisions;
use crate::reporting::daemon_series::DaemonPublisher;
use crate::reporting::daemon_status::DaemonStatus;
use crate::sampling::workload_rounds::WorkloadRounds;
use crate::threads::located::LocatedNodes;
use crate::threads::mailbox::Sender;
use crate::threads::message::Message;
use arc_swap::{ArcSwap, ArcSwapOption};
use peermon_api::{Event, EventSink, EventStream};
use peermon_collector::LocalJobs;
use peermon_faults::Faults;
use peermon_model::{Extension, Instant, NodeId, Registry, Samples, Snapshot};
use peermon_node::gpus::GpuPool;
use peermon_node::{ClaimLedger, EXTENSION_BYTES_MAX};
use peermon_runtime::{Bus, Context};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;
use tokio::sync::{Notify, mpsc, watch};

/// Maximum event streams. Exceeds the number of HTTP connections, so that only the quotas of
/// individual clients are ever reached.
pub(crate) const SUBSCRIBERS_MAX: usize = 1100;

/// Collectors stay at their full rate for this long after samples are read. Clients that read less
/// often may get older values.
const SAMPLES_IDLE_AFTER: Duration = Duration::from_secs(90);
/// The same after the start, so that the first rates are soon available.
const SAMPLES_IDLE_AFTER_START: Duration = Duration::from_secs(30);

/// Snapshots are published at the full rate for this long after one is read.
const SNAPSHOT_IDLE_AFTER: Duration = Duration::from_secs(2);

/// The addresses of the members that have several, with the chosen one first.
pub(crate) type AddressOrders = BTreeMap<NodeId, Vec<std::net::SocketAddr>>;

/// State shared by the event loop and the API.
#[derive(Debug)]
pub(crate) struct Shared {
    /// The latest snapshot. Outside the event loop, use [`Shared::read_snapshot`].
    pub(crate) snapshot: ArcSwap<Snapshot>,
    /// Time of the last snapshot read, in microseconds since boot.
    pub(crate) snapshot_read_at: AtomicU64,
    /// The latest round of samples and its arrival time.
    pub(crate) samples: ArcSwapOption<(Arc<Samples>, Instant)>,
    /// Until when collectors run at their full rate, in microseconds.
    pub(crate) samples_wanted_until: AtomicU64,
    pub(crate) workload_rounds: WorkloadRounds,
    pub(crate) faults: Faults,
    /// The jobs that the collectors measure.
    pub(crate) jobs: LocalJobs,
    /// Notified when `faults` has events or unsaved changes.
    pub(crate) fault_news: Notify,
    pub(crate) status: ArcSwap<DaemonStatus>,
    /// API endpoints, shown by `peermon status`.
    pub(crate) api: ArcSwap<Vec<String>>,
    pub(crate) features: FeatureState,
    /// The samples produced on this node.
    pub(crate) bus: Arc<Bus>,
    /// Publishes the daemon's own series. The event loop never takes this lock.
    daemon_series: Mutex<DaemonPublisher>,
    /// The names that collide on `/metrics`.
    pub(crate) collisions: Collisions,
    /// Event subscribers.
    pub(crate) fanout: Fanout,
    /// Channel to the event loop.
    pub(crate) sender: Sender<Message>,
    /// All known metrics.
    pub(crate) registry: Registry,
    /// Start time of the daemon.
    pub(crate) started: Instant,
    /// Set when the event loop exits.
    pub(crate) stopped: AtomicBool,
    /// Set if the event loop or the runtime thread has panicked.
    pub(crate) failed: AtomicBool,
    /// Set if the process will run the daemon again after it has stopped.
    pub(crate) restarting: AtomicBool,
    /// Frontend counters, shown by `peermon status`.
    pub(crate) counter_sources: Mutex<Vec<CounterSource>>,
    /// The owners of local claims.
    pub(crate) claim_ledger: Mutex<ClaimLedger>,
    /// The local GPUs. The event loop also takes this lock, so it is held only briefly.
    gpus: Mutex<GpuPool>,
    /// Recent vitals of all nodes. The event loop also takes this lock, so readers must release it
    /// after each node.
    pub(crate) history: Mutex<peermon_vitals_cache::Head>,
    /// Requests rejected because the mailbox was full.
    pub(crate) rejected_requests: AtomicU64,
}

/// State that the event loop shares with the runtime.
#[derive(Debug, Default)]
pub(crate) struct FeatureState {
    pub(crate) runtime: OnceLock<tokio::runtime::Handle>,
    /// Set by the runtime every second, and cleared by each ping of the watchdog.
    pub(crate) has_run: AtomicBool,
    /// Set while the runtime runs.
    pub(crate) context: ArcSwapOption<Context>,
    /// Notified after a snapshot in which a member's state or record has changed.
    pub(crate) table_changes: watch::Sender<()>,
    /// The nodes that the current policy revokes.
    pub(crate) revoked: watch::Sender<BTreeSet<NodeId>>,
    /// The feature sections of the configuration.
    pub(crate) sections: watch::Sender<toml::Table>,
    /// The extensions that the local record should have.
    pub(crate) extensions: watch::Sender<BTreeMap<Extension, Vec<u8>>>,
    pub(crate) located: LocatedNodes,
    pub(crate) address_orders: ArcSwap<AddressOrders>,
    /// The drains in the cluster settings.
    pub(crate) drains: ArcSwap<peermon_admin::Drains>,
    /// Carries collection rounds to the sample bus.
    pub(crate) rounds: OnceLock<mpsc::Sender<Arc<Samples>>>,
    /// The configuration from which samplers build their collectors.
    pub(crate) collector_config: ArcSwapOption<crate::config::Config>,
}

impl Shared {
    /// Creates the state of a daemon that has published nothing yet.
    pub(crate) fn new(
        id: NodeId,
        sender: Sender<Message>,
        registry: Registry,
        history: peermon_vitals_cache::Limits,
    ) -> Self {
        let now = clock::now();
        let bus = Arc::new(Bus::new(crate::process::memory::ledger()));
        Shared {
            snapshot: ArcSwap::from_pointee(Snapshot::empty(id)),
            snapshot_read_at: AtomicU64::default(),
            samples: ArcSwapOption::empty(),
            workload_rounds: WorkloadRounds::default(),
            faults: Faults::default(),
            jobs: LocalJobs::default(),
            fault_news: Notify::new(),
            samples_wanted_until: AtomicU64::new((now + SAMPLES_IDLE_AFTER_START).as_micros()),
            status: ArcSwap::from_pointee(DaemonStatus::initial(id)),
            api: ArcSwap::default(),
            features: FeatureState::default(),
            daemon_series: Mutex::new(DaemonPublisher::new(Arc::clone(&bus))),
            collisions: Collisions::default(),
            bus,
            fanout: Fanout::default(),
            sender,
            registry,
            started: now,
            stopped: AtomicBool::new(false),
            failed: AtomicBool::new(false),
            restarting: AtomicBool::new(false),
            counter_sources: Mutex::default(),
            claim_ledger: Mutex::default(),
            gpus: Mutex::default(),
            history: Mutex::new(peermon_vitals_cache::Head::new(history)),
            rejected_requests: AtomicU64::new(0),
        }
    }

    /// Locks the local GPUs.
    pub(crate) fn gpus(&self) -> std::sync::MutexGuard<'_, GpuPool> {
        self.gpus.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the features' context, or `None` if the runtime is not running.
    pub(crate) fn context(&self) -> Option<Context> {
        self.features.context.load().as_deref().cloned()
    }

    /// Sets or clears a problem that `peermon status` shows.
    pub(crate) fn set_problem(&self, component: &str, problem: Option<String>) {
        if let Some(cx) = &*self.features.context.load() {
            cx.set_problem(component, problem);
        }
    }

    /// Sets or removes an extension of the local record.
    pub(crate) fn advertise(&self, extension: Extension, value: Option<Vec<u8>>) {
        if value
            .as_ref()
            .is_some_and(|value| value.len() > EXTENSION_BYTES_MAX)
        {
            return tracing::error!(?extension, "cannot advertise an oversized record extension");
        }
        let changed = self.features.extensions.send_if_modified(|extensions| {
            let changed = extensions.remove(&extension) != value;
            extensions.extend(value.map(|value| (extension, value)));
            changed
        });
        if changed {
            // If the mailbox is full, the next tick applies the change.
            self.sender.try_send(Message::ExtensionsChanged);
        }
    }

    /// Warns about custom vitals that match no metric, which usually indicates a typo.
    pub(crate) fn warn_unknown_vitals(&self, vitals: &[VitalConfig]) {
        for vital in vitals.iter().filter(|v| v.file.is_none()) {
            let name = &*vital.published.name;
            let selector = vital.selector();
            let mut metrics = self.registry.iter();
            let problem = match metrics.find(|metric| selector.matches_name(&metric.name)) {
                None if vital.series.is_some() => {
                    "`series` matches no built-in metric; `peermon metrics` lists them"
                }
                None => "no collector provides this vital; push it, check its name or set `file`",
                Some(metric) if vital.series.is_none() && !metric.labels.is_empty() => {
                    "this metric has labels; select its series with `series`"
                }
                Some(_) => continue,
            };
            tracing::warn!(vital = name, "{problem}");
        }
    }

    /// Returns the latest samples and records the read.
    pub(crate) fn read_samples(&self) -> Option<Arc<(Arc<Samples>, Instant)>> {
        let until = clock::now() + SAMPLES_IDLE_AFTER;
        self.samples_wanted_until
            .store(until.as_micros(), Ordering::Relaxed);
        self.samples.load_full()
    }

    /// Locks the publisher of the daemon's own series.
    pub(crate) fn daemon_series(&self) -> MutexGuard<'_, DaemonPublisher> {
        // Poisoning is harmless: the next round replaces one that was interrupted.
        let publisher = self.daemon_series.lock();
        publisher.unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns whether samples were read recently.
    pub(crate) fn has_sample_readers(&self, now: Instant) -> bool {
        now.as_micros() < self.samples_wanted_until.load(Ordering::Relaxed)
    }

    /// Returns the latest snapshot without waiting, and keeps snapshots at the full rate for 2 s.
    pub(crate) fn read_snapshot(&self) -> Arc<Snapshot> {
        self.mark_snapshot_read(clock::now());
        self.snapshot.load_full()
    }

    pub(crate) fn mark_snapshot_read(&self, now: Instant) {
        self.snapshot_read_at
            .store(now.as_micros(), Ordering::Relaxed);
    }

    /// Returns whether a snapshot was read recently.
    pub(crate) fn has_snapshot_readers(&self, now: Instant) -> bool {
        now.since(Instant::from_micros(
            self.snapshot_read_at.load(Ordering::Relaxed),
        )) < SNAPSHOT_IDLE_AFTER
    }

    /// Publishes a snapshot and appends its rows to the history. Returns the previous snapshot for
    /// reuse if no reader holds it.
    pub(crate) fn publish(&self, snapshot: Snapshot) -> Option<Snapshot> {
        self.history
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .append(&snapshot);
        Arc::into_inner(self.snapshot.swap(Arc::new(snapshot)))
    }
}

/// A callback that returns a frontend's counters.
pub(crate) struct CounterSource(pub(crate) Box<dyn Fn() -> Vec<(String, u64)> + Send>);

impl std::fmt::Debug for CounterSource {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("CounterSource")
    }
}

/// Delivers events to subscribers without blocking. A slow subscriber loses events and receives a
/// count of them.
#[derive(Debug, Default)]
pub(crate) struct Fanout(Mutex<Vec<EventSink>>);

impl Fanout {
    /// Adds a subscriber. Returns `None` if there are already [`SUBSCRIBERS_MAX`].
    pub(crate) fn subscribe(&self) -> Option<EventStream> {
        let mut sinks = self.lock();
        // Free the slots of subscribers that disconnected since the last event.
        sinks.retain(EventSink::is_connected);
        if sinks.len() >= SUBSCRIBERS_MAX {
            return None;
        }

        let (sink, stream) = EventStream::pair();
        sinks.push(sink);
        Some(stream)
    }

    /// Sends an event to all subscribers and removes those that have disconnected.
    pub(crate) fn broadcast(&self, event: &Event) {
        self.lock().retain(|s| s.send(event.clone()));
    }

    /// Returns whether there are no subscribers.
    pub(crate) fn is_empty(&self) -> bool {
        self.lock().is_empty()
    }

    /// Closes all streams.
    pub(crate) fn close(&self) {
        self.lock().clear();
    }

    fn lock(&self) -> MutexGuard<'_, Vec<EventSink>> {
        // Poisoning is harmless: no operation can leave the list inconsistent.
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use peermon_api::Next;

    #[test]
    fn subscribers_are_limited_and_removed_on_disconnect() {
        let fanout = Fanout::default();
        let mut streams: Vec<_> = (0..SUBSCRIBERS_MAX)
            .map(|_| fanout.subscribe().expect("capacity is available"))
            .collect();
        assert!(fanout.subscribe().is_none());

        streams.truncate(1);
        streams.push(
            fanout
                .subscribe()
                .expect("dropped streams free their slots"),
        );
        let event = Event::Record {
            time_ms: 1_700_000_000_123,
            name: "a".into(),
            id: "b".into(),
            incarnation: 1,
            sequence: 2,
        };
        fanout.broadcast(&event);
        assert_eq!(streams[0].next(Duration::ZERO), Next::Item(event));
        assert!(fanout.subscribe().is_some());

        fanout.close();
        assert!(fanout.is_empty());
        assert_eq!(streams[0].next(Duration::ZERO), Next::Closed);
    }
}
