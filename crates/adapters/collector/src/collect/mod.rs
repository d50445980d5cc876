//! The [`Collector`] trait and the list of built-in collectors.

pub use filesystems::full_file_systems;
pub use peermon_model::ProcessPrivacy;

use crate::container::CachedLimits;
use crate::limits::{self, SYSTEM_WINDOW_MAX};
use crate::privacy::{Hidepid, Privacy};
use peermon_faults::Faults;
use peermon_host::CollectError;
use peermon_host::Root;
use peermon_host::file::PolledFile;
use peermon_host::procfs::cpu_lines;
use peermon_host::text::Text;
use peermon_model::{Instant, Metric, Sample, Samples, Selector};
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// Reads the metrics of one subsystem. Implementations keep the state needed to calculate rates.
pub trait Collector: Send {
    /// Appends the current samples to `out`, omitting metrics that the kernel does not provide.
    ///
    /// # Errors
    ///
    /// Returns an error if a file cannot be read or parsed. Samples already appended remain valid.
    fn collect(&mut self, round: &Round, out: &mut Vec<Sample>) -> Result<(), CollectError>;

    /// Adds data other than samples, such as the process list, to the round. Called after
    /// `collect`.
    fn attach_details(&self, _: &mut Samples) {}

    /// Returns the number of devices or processes that a limit left out of the last run.
    fn omitted(&self) -> usize {
        0
    }
}

/// Context for one collection round.
#[derive(Clone)]
pub struct Round {
    /// Start time of the round.
    pub now: Instant,
    /// The collector's current interval. Only collectors marked [`ScheduledBy::Collector`] need to
    /// observe it.
    pub interval: Duration,
    /// Whether details are due. It is always true, except for collectors with
    /// [`Entry::has_summary`], which can save the work for them.
    pub with_details: bool,
    /// `/proc/stat`, which several collectors use.
    stat: Arc<SharedFile>,
}

impl Round {
    /// Creates a round at `now` with a zero interval, so that every collector is due.
    pub fn new(now: Instant, setup: &Setup) -> Self {
        Round {
            now,
            interval: Duration::ZERO,
            with_details: true,
            stat: Arc::clone(&setup.stat),
        }
    }

    /// Returns a copy with the given collection interval.
    #[must_use]
    pub fn with_interval(&self, interval: Duration) -> Self {
        Round {
            interval,
            ..self.clone()
        }
    }

    /// Returns `/proc/stat`, which is read only once per round because it is expensive on large
    /// hosts.
    pub(crate) fn stat(&self) -> Result<SharedText<'_>, CollectError> {
        self.stat.read(self.now)
    }

    /// Returns the fraction of the host's CPUs that the node may use, which is 1 on a host.
    ///
    /// Scaling the host's run queue by this keeps the load per CPU correct in a container.
    fn cpu_fraction(&self, limits: &mut CachedLimits) -> f64 {
        let Some(limit) = &limits.get(self.now).cpu else {
            return 1.0;
        };
        let Ok(stat) = self.stat() else { return 1.0 };
        let online = cpu_lines(&stat.text()).skip(1).count();
        (limit.cpus.ceil() / online as f64).min(1.0)
    }
}

/// Parameters for constructing collectors.
#[derive(Clone)]
pub struct Setup {
    /// The host to read.
    pub root: Root,
    /// Custom metrics from the configuration.
    pub custom: Arc<[custom::CustomMetric]>,
    /// Level of detail reported for individual processes.
    pub processes: ProcessPrivacy,
    /// Window for peak system CPU usage.
    pub system_window: Duration,
    /// Whether to open hardware performance counters.
    pub hardware_counters: bool,
    /// The jobs of `peermon run` to measure.
    pub jobs: workloads::LocalJobs,
    /// The node's hardware faults.
    pub faults: Faults,
    pub(crate) gpus: gpu::GpuFacts,
    pub(crate) workloads: workloads::WorkloadExchange,
    hidepid: Hidepid,
    stat: Arc<SharedFile>,
}

impl Setup {
    /// Creates a setup for the host at `root` with the given custom metrics and default options.
    pub fn new(root: &Root, custom: impl Into<Arc<[custom::CustomMetric]>>) -> Self {
        let stat = Arc::new(SharedFile::new(root, "proc/stat"));
        Setup {
            root: root.clone(),
            custom: custom.into(),
            processes: ProcessPrivacy::default(),
            system_window: SYSTEM_WINDOW_MAX,
            hardware_counters: false,
            jobs: workloads::LocalJobs::default(),
            faults: Faults::default(),
            gpus: gpu::GpuFacts::default(),
            workloads: workloads::WorkloadExchange::default(),
            hidepid: Hidepid::default(),
            stat,
        }
    }

    /// Sets the level of detail reported for individual processes.
    #[must_use]
    pub fn with_processes(mut self, processes: ProcessPrivacy) -> Self {
        self.processes = processes;
        self
    }

    /// Sets the window for peak system CPU usage.
    #[must_use]
    pub fn with_system_window(mut self, window: Duration) -> Self {
        self.system_window = window;
        self
    }

    pub(crate) fn privacy(&self) -> Privacy {
        Privacy::new(&self.root, self.processes, &self.hidepid)
    }

    pub(crate) fn polled_file(&self, path: &str) -> PolledFile {
        PolledFile::new(self.root.path(path))
    }
}

/// An entry in [`COLLECTORS`].
#[derive(Clone, Copy)]
pub struct Entry {
    /// The collector's name in reports and in configuration.
    pub name: &'static str,
    /// All metrics that the collector can report, excluding custom metrics.
    pub metrics: &'static [&'static Metric],
    /// Constructs the collector without doing any I/O.
    pub make: fn(&Setup) -> Box<dyn Collector>,
    /// Default collection interval. Zero means every round.
    pub interval: Duration,
    /// Determines when the interval may be lengthened.
    pub priority: Priority,
    /// The component that enforces the interval.
    pub scheduled_by: ScheduledBy,
    /// Whether the collector reports its details less often than its other metrics.
    pub has_summary: bool,
    /// A shorter interval, which applies while a subscriber wants this metric at least that often.
    pub fast: Option<(&'static Metric, Duration)>,
}

/// Determines when a collector may run less often than configured.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Priority {
    /// Never slowed down, because some of its metrics are gossiped.
    Published,
    /// Never slowed down, because it limits its own cost and matters most when the host is busy.
    Continuous,
    /// Slowed down while there are no readers, but not by the CPU budget, because it detects faults.
    FaultDetector,
    /// Slowed down by the CPU budget and while there are no readers.
    OnDemand,
}

/// The component that enforces a collector's interval.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ScheduledBy {
    /// The runner calls the collector when it is due and reuses its samples in between.
    Runner,
    /// The collector is called in every round, so that it can spread work over several rounds.
    Collector,
}

impl Entry {
    const fn new(
        name: &'static str,
        metrics: &'static [&'static Metric],
        make: fn(&Setup) -> Box<dyn Collector>,
    ) -> Self {
        Entry {
            name,
            metrics,
            make,
            interval: Duration::ZERO,
            priority: Priority::OnDemand,
            scheduled_by: ScheduledBy::Runner,
            has_summary: false,
            fast: None,
        }
    }

    /// Returns whether the collector has a metric with a name that `selector` matches.
    pub(crate) fn provides(&self, selector: &Selector) -> bool {
        self.metrics.iter().any(|m| selector.matches_name(&m.name))
    }

    /// Like [`Self::provides`], but only for details.
    pub(crate) fn provides_detail(&self, selector: &Selector) -> bool {
        let mut details = self.metrics.iter().filter(|m| is_detail(m));
        details.any(|m| selector.matches_name(&m.name))
    }

    const fn with_interval(self, interval: Duration) -> Self {
        Entry { interval, ..self }
    }

    /// Runs as often as the summaries of jobs need while the node has any.
    const fn fast_for_jobs(self) -> Self {
        let start_time = &peermon_api::workloads::START_TIME;
        Entry {
            fast: Some((start_time, limits::JOBS_INTERVAL)),
            ..self
        }
    }

    const fn published(self) -> Self {
        Entry {
            priority: Priority::Published,
            ..self
        }
    }

    const fn continuous(self) -> Self {
        Entry {
            priority: Priority::Continuous,
            ..self
        }
    }

    const fn fault_detector(self) -> Self {
        Entry {
            priority: Priority::FaultDetector,
            ..self
        }
    }

    const fn with_summary(self) -> Self {
        Entry {
            has_summary: true,
            ..self
        }
    }

    const fn self_scheduled(self) -> Self {
        Entry {
            scheduled_by: ScheduledBy::Collector,
            ..self
        }
    }
}

/// Declares each collector's module, which defines `METRICS` and `make`, and lists it in
/// [`COLLECTORS`]. Methods of [`Entry`] can follow the name.
macro_rules! collectors {
    ($($name:ident $(.$method:ident($($argument:expr)?))*,)*) => {
        $(pub(crate) mod $name;)*

        /// All collectors in execution order.
        pub static COLLECTORS: &[Entry] = &[$(
            Entry::new(stringify!($name), $name::METRICS, $name::make)$(.$method($($argument)?))*,
        )*];
    };
}

// Collectors that can block on hardware or the network come last.
collectors! {
    cpu.published().with_summary(),
    load.published().with_summary(),
    procs.published().with_summary(),
    memory.published().with_summary(),
    pressure.published().with_summary(),
    disks.published().with_summary(),
    tcp,
    sockets,
    softnet,
    conntrack,
    arp.with_interval(limits::KERNEL_TABLES_INTERVAL),
    udp_queues.with_interval(limits::KERNEL_TABLES_INTERVAL),
    nfs.with_interval(limits::KERNEL_TABLES_INTERVAL),
    mountstats.with_interval(limits::KERNEL_TABLES_INTERVAL),
    schedstat.with_interval(limits::KERNEL_TABLES_INTERVAL),
    entropy.with_interval(limits::KERNEL_TABLES_INTERVAL),
    os.with_interval(limits::HARDWARE_INTERVAL),
    timex.fault_detector().with_interval(limits::TIMEX_INTERVAL),
    uptime,
    process,
    processes.continuous(),
    users.published(),
    kernel_log.continuous(),
    perf,
    numa.with_interval(limits::NUMA_INTERVAL),
    raid.fault_detector().with_interval(limits::RAID_INTERVAL),
    zfs.fault_detector().with_interval(limits::RAID_INTERVAL),
    net.published().with_summary(),
    bonding.fault_detector().with_interval(limits::KERNEL_TABLES_INTERVAL),
    rings.with_interval(limits::RINGS_INTERVAL),
    infiniband.with_interval(limits::INFINIBAND_INTERVAL),
    networks.with_interval(limits::NETWORKS_INTERVAL).self_scheduled(),
    workloads.fault_detector().with_interval(limits::WORKLOADS_INTERVAL).fast_for_jobs(),
    console.published().with_interval(limits::CONSOLE_INTERVAL),
    systemd.fault_detector().with_interval(limits::UNITS_INTERVAL),
    clocks.with_interval(limits::CLOCKS_INTERVAL).self_scheduled(),
    power_supply.fault_detector().with_interval(limits::SENSORS_INTERVAL),
    edac.fault_detector().with_interval(limits::HARDWARE_INTERVAL),
    drives.fault_detector().with_interval(limits::HARDWARE_INTERVAL),
    smart.continuous().with_interval(limits::FAULTS_INTERVAL),
    inventory.continuous().with_interval(limits::FAULTS_INTERVAL),
    links.continuous().with_interval(limits::FAULTS_INTERVAL),
    sensors.fault_detector().with_interval(limits::HARDWARE_INTERVAL),
    fans.fault_detector().with_interval(limits::SENSORS_INTERVAL),
    temperature.published().with_interval(limits::SENSORS_INTERVAL),
    gpu.published().with_interval(limits::GPU_INTERVAL).self_scheduled(),
    filesystems.published().with_interval(limits::FILE_SYSTEMS_INTERVAL).self_scheduled(),
    custom.published(),
}

/// Returns the metrics of all collectors and of the runner, for [`peermon_model::Registry::new`].
pub fn metric_lists() -> impl Iterator<Item = &'static [&'static Metric]> {
    COLLECTORS
        .iter()
        .map(|e| e.metrics)
        .chain([crate::run_metrics::METRICS])
}

/// Returns whether `metric` is about one device, or is one of node_exporter's. No vital is.
pub(crate) fn is_detail(metric: &Metric) -> bool {
    !metric.labels.is_empty() || metric.name.starts_with(peermon_model::NODE_EXPORTER_PREFIX)
}

/// Returns whether `metric` has many series that seldom change, such as limits. Publishing them in
/// every run would mostly store repetitions.
pub fn changes_rarely(metric: &Metric) -> bool {
    let mut metrics = workloads::RARELY_CHANGING.iter().chain(systemd::METRICS);
    metrics.any(|other| std::ptr::eq(*other, metric))
}

/// A file and its cached contents, with the time of the round in which they were read.
type Reading = (PolledFile, Option<(Instant, Vec<u8>)>);

/// A file that is read once per round and shared between collectors.
struct SharedFile {
    state: Mutex<Reading>,
    path: std::path::PathBuf,
}

impl SharedFile {
    fn new(root: &Root, path: &str) -> Self {
        let path = root.path(path);
        SharedFile {
            state: Mutex::new((PolledFile::new(path.clone()), None)),
            path,
        }
    }

    fn read(&self, now: Instant) -> Result<SharedText<'_>, CollectError> {
        let mut guard = self.state.lock().unwrap_or_else(PoisonError::into_inner);
        let (file, cached) = &mut *guard;
        if cached.as_ref().is_none_or(|(at, _)| *at != now) {
            let mut bytes = cached.take().map(|(_, b)| b).unwrap_or_default();
            let text = file.read()?;
            bytes.clear();
            bytes.extend_from_slice(text.bytes);
            *cached = Some((now, bytes));
        }

        Ok(SharedText {
            guard,
            path: &self.path,
        })
    }
}

/// A lock guard that gives access to the contents of a [`SharedFile`].
pub(crate) struct SharedText<'a> {
    guard: MutexGuard<'a, Reading>,
    path: &'a Path,
}

impl SharedText<'_> {
    pub(crate) fn text(&self) -> Text<'_> {
        let bytes = self
            .guard
            .1
            .as_ref()
            .map(|(_, b)| b.as_slice())
            .unwrap_or_default();
        Text {
            file: self.path,
            bytes,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_host_vital_has_one_published_collector() {
        let not_collected = ["health"];
        for vital in peermon_model::vitals::VITALS {
            let n = COLLECTORS
                .iter()
                .filter(|e| e.metrics.iter().any(|a| a.name == vital.metric.name))
                .count();
            assert_eq!(
                n,
                usize::from(!not_collected.contains(&vital.name)),
                "{}",
                vital.name
            );
            let provider = COLLECTORS
                .iter()
                .find(|e| e.metrics.iter().any(|a| a.name == vital.metric.name));
            assert!(
                provider.is_none_or(|e| e.priority == Priority::Published),
                "the collector of {} must be published",
                vital.name
            );
        }
    }
}
