//! Size limits, timeouts and default collection intervals.
//!
//! A limit on the devices reported applies only to the series of healthy devices. Collectors read
//! every device for their summaries. CPUs, sensors and other hardware have no limit.

pub use peermon_host::limits::{DISKS_MAX, FILE_BYTES_MAX};

use std::time::Duration;

/// Time after which a round stops waiting for a collector. Most take about 1 ms; the margin allows
/// for heavily overloaded hosts.
pub const COLLECTOR_TIMEOUT: Duration = Duration::from_millis(250);
/// The longest run whose samples are still published. They get the time of the round that follows
/// the run, so older ones would distort rates.
pub const LATE_SAMPLES_MAX: Duration = Duration::from_secs(10);
/// Timeout for a whole round. It is half the default interval, so rounds never overlap.
pub const ROUND_TIMEOUT: Duration = Duration::from_millis(500);
/// Collection interval while there are no readers. This bounds the age of the values that the first
/// reader sees.
pub const IDLE_INTERVAL: Duration = Duration::from_secs(30);
/// Longest interval to which the CPU budget can slow a collector. Older values would mislead.
pub const THROTTLED_INTERVAL_MAX: Duration = Duration::from_mins(2);
/// Longest interval to which the CPU budget can slow a collector that history, an alert rule or
/// another subscriber reads.
pub const SUBSCRIBED_INTERVAL_MAX: Duration = Duration::from_secs(15);
/// Largest factor by which the CPU budget lengthens an interval. Larger ones save almost nothing.
pub const SLOWDOWN_MAX: u32 = 16;
/// Number of series above which a collector of vitals does not refresh its details in every round
/// for a reader. It corresponds to about 75 CPUs, 40 disks or 35 network interfaces.
pub const DETAILS_PER_ROUND: usize = 1000;
/// Maximum number of unhealthy devices that a collector reports in addition to its limit.
pub const UNHEALTHY_DEVICES_MAX: usize = 1024;
/// Time for which a device beyond a limit keeps its series after it recovers. Alert rules need
/// them to resolve.
pub const UNHEALTHY_HOLD: Duration = Duration::from_hours(1);
/// Longest configurable collection interval.
pub const INTERVAL_MAX: Duration = Duration::from_hours(1);
/// Longest configurable interval for collectors of gossiped metrics. Peers know only the age of a
/// whole row, so all values in it must be recent.
pub const PUBLISHED_INTERVAL_MAX: Duration = Duration::from_secs(10);
/// Default and maximum window for peak system CPU usage. The value comes from CoDeeN.
pub const SYSTEM_WINDOW_MAX: Duration = Duration::from_mins(3);
/// Maximum backoff, in rounds, for a collector that times out repeatedly.
pub const BACKOFF_ROUNDS_MAX: u64 = 64;
/// Maximum number of threads stuck in collectors. Each collector can hold at most one.
pub const HUNG_COLLECTORS_MAX: usize = 8;
/// Time after which a `statfs` call is abandoned and its file system skipped.
pub const STATFS_TIMEOUT: Duration = Duration::from_millis(60);
/// Timeout for a batch of `statfs` calls. Both batches (local and remote) must fit in
/// [`COLLECTOR_TIMEOUT`].
pub const STATFS_BATCH_TIMEOUT: Duration = Duration::from_millis(100);
/// Maximum number of threads stuck in `statfs`, at 8 KB each. A host rarely has more mounts from
/// one server.
pub const HUNG_STATFS_MAX: usize = 8;
/// The part of [`HUNG_STATFS_MAX`] reserved for local file systems, so that dead servers cannot
/// prevent their collection.
pub const HUNG_STATFS_LOCAL: usize = 2;
/// Interval for file system usage, which changes slowly and costs a request per network mount.
pub const FILE_SYSTEMS_INTERVAL: Duration = Duration::from_secs(10);
/// Maximum number of file systems reported. Additional mounts usually belong to containers.
pub const FILE_SYSTEMS_MAX: usize = 256;
/// Maximum number of network interfaces reported. Container hosts can have thousands.
pub const INTERFACES_MAX: usize = 256;
/// Interval for link speed, duplex and MTU, for which some drivers query the hardware.
pub const LINK_INTERVAL: Duration = Duration::from_secs(15);
/// Interval for sensors, some of which take milliseconds to read.
pub const SENSORS_INTERVAL: Duration = Duration::from_secs(10);
/// Interval for hardware error counters and drive states, which rarely change.
pub const HARDWARE_INTERVAL: Duration = Duration::from_secs(30);
/// Interval for the checks that find missing devices, flapping links and failing drives.
pub const FAULTS_INTERVAL: Duration = Duration::from_secs(10);
/// Interval for CPU frequencies and throttling, which take two to five file reads per CPU.
pub const CLOCKS_INTERVAL: Duration = Duration::from_secs(30);
/// Time budget per round for reading CPU frequencies. The scan resumes in the next round. Linux
/// 4.13 to 5.17 takes 10 ms per CPU.
pub const CLOCKS_TIME_PER_ROUND: Duration = Duration::from_millis(2);
/// Interval between checks for changed container limits.
pub const CONTAINER_LIMITS_INTERVAL: Duration = Duration::from_secs(30);
/// Fraction of space or inodes in use from which a file system is reported as a problem.
pub const FILE_SYSTEM_FULL: f64 = 0.95;
/// Fraction in use from which a file system always has series. The rule `filesystem-filling` needs
/// a trend by 80%.
pub const FILE_SYSTEM_FILLING: f64 = 0.75;
/// Fraction of time busy from which a disk always has series.
pub const DISK_SATURATED: f64 = 0.8;
/// Interval for workloads while a node has jobs. What a job uses after its last sample is lost.
pub const JOBS_INTERVAL: Duration = Duration::from_secs(2);
/// Interval for NUMA statistics.
pub const NUMA_INTERVAL: Duration = Duration::from_secs(10);
/// Interval for the status of software RAID and ZFS pools.
pub const RAID_INTERVAL: Duration = Duration::from_secs(10);
/// Maximum number of RAID arrays reported, and of ZFS pools.
pub const RAID_ARRAYS_MAX: usize = 64;
/// Interval for InfiniBand ports. Some adapters query their firmware for each counter.
pub const INFINIBAND_INTERVAL: Duration = Duration::from_secs(5);
/// Maximum number of InfiniBand ports reported. Large GPU servers have about a dozen.
pub const INFINIBAND_PORTS_MAX: usize = 32;
/// Interval for NIC queue counts and ring sizes, which change only when reconfigured.
pub const RINGS_INTERVAL: Duration = Duration::from_secs(60);
/// Maximum number of interfaces whose rings are queried. Each query calls into the driver.
pub const RINGS_INTERFACES_MAX: usize = 32;
/// Interval for the clock synchronisation state.
pub const TIMEX_INTERVAL: Duration = Duration::from_secs(5);
/// Interval for kernel statistics that only dashboards use, such as ARP, NFS and scheduler
/// counters. A third of the usual Prometheus scrape interval.
pub const KERNEL_TABLES_INTERVAL: Duration = Duration::from_secs(5);
/// Number of processes scanned per round, at 10 to 20 µs each. A full scan of 300 processes takes
/// 50 rounds.
pub const PROCESSES_PER_ROUND: usize = 6;
/// Number of top CPU consumers that are also sampled in every round.
pub const PROCESSES_HOT: usize = 3;
/// Maximum number of processes sampled in every round because each uses much of a CPU.
pub const PROCESSES_BUSY_MAX: usize = 128;
/// Maximum number of processes that a sweep samples per round, which keeps it within the collector
/// timeout.
pub const PROCESSES_PER_SWEEP: usize = 4096;
/// Processes sampled by sweeps per second while unexplained CPU usage is steady.
pub const PROCESS_SWEEP_RATE: f64 = 150.0;
/// Time from one sweep until a change in usage can start the next. With three rounds for the sweep,
/// the cause is found among 10,000 processes within 10 s.
pub const PROCESS_SWEEP_PAUSE: Duration = Duration::from_secs(5);
/// Maximum number of processes sampled by sweeps per second, however often usage changes.
pub const PROCESS_SWEEP_RATE_MAX: f64 = 2000.0;
/// Maximum number of processes tracked, at about 150 bytes each. The others are sampled too, and
/// replace those that use least.
pub const PROCESSES_MAX: usize = 28_000;
/// Maximum number of processes in the list of one user, busiest first.
pub const USER_PROCESSES_MAX: usize = 8192;
/// Number of top processes and users reported for each of CPU, memory and disk I/O.
pub const TOP_PROCESSES: usize = 16;
/// Interval between updates of the process ranking on an idle host.
pub const PROCESSES_INTERVAL: Duration = Duration::from_secs(2);
/// Number of full scans for which a kernel thread is skipped between samples.
pub const KERNEL_THREADS_SKIPPED: u32 = 4;
/// Interval between checks for changes to `/etc/passwd`, and between lookups of a user without a
/// name.
pub const USER_NAMES_INTERVAL: Duration = Duration::from_secs(60);
/// Interval between lookups of a directory's user, which notice a new name.
pub const DIRECTORY_NAME_INTERVAL: Duration = Duration::from_mins(15);
/// Time without an answer after which a user's series are recorded under the number. It is SSSD's
/// timeout for a request.
pub const DIRECTORY_PATIENCE: Duration = Duration::from_mins(5);
/// Maximum number of concurrent lookups. Each occupies a thread.
pub const DIRECTORY_LOOKUPS_MAX: usize = 8;
/// Maximum number of a directory's users that are remembered. A large login node sees a few
/// thousand.
pub const DIRECTORY_USERS_MAX: usize = 16_384;
/// Time for which the cgroup and script of a listed process are remembered.
pub const PROCESS_NAMES_INTERVAL: Duration = Duration::from_secs(60);
/// Interval for workloads, which take three file reads each while idle and up to nine otherwise.
pub const WORKLOADS_INTERVAL: Duration = Duration::from_secs(10);
/// Interval for the limits and names of workloads other than jobs.
pub const WORKLOAD_REFRESH_INTERVAL: Duration = Duration::from_secs(60);
/// Maximum number of workloads reported. A large node runs a job on each of a few hundred CPUs.
pub const WORKLOADS_MAX: usize = 512;
/// Maximum number of the system's cgroups examined. A typical host has a few hundred.
pub const CGROUPS_MAX: usize = 8192;
/// Maximum number of cgroups examined that one user has created. A desktop session has about 100.
pub const CGROUPS_PER_USER_MAX: usize = 512;
/// Maximum number of cgroups examined inside a workload. Slurm creates one for each task.
pub const CGROUPS_PER_WORKLOAD_MAX: usize = 512;
/// Maximum depth of a workload's cgroup. That of a rootless container is about 6.
pub const CGROUP_DEPTH_MAX: usize = 24;
/// Maximum size of a cgroup's statistics file. `io.stat` has about 100 bytes for each disk.
pub const CGROUP_FILE_BYTES_MAX: usize = 128 << 10;
/// Maximum number of one unprivileged user's containers that are reported.
pub const USER_CONTAINERS_MAX: usize = 32;
/// Rate at which a user can replace them. Each adds series to the index of the history.
pub const USER_CONTAINERS_PER_SECOND: f64 = 1.0 / 60.0;
/// Interval for the names and health of containers, unless one is new. Health checks usually run
/// every 30 s.
pub const ENGINE_INTERVAL: Duration = Duration::from_secs(30);
/// Maximum size of a container engine's list, which has a few KB for each container.
pub const ENGINE_RESPONSE_BYTES_MAX: u64 = 8 << 20;
/// Time that a round waits for another program. A slower answer is used in a later round.
pub const BACKGROUND_WAIT: Duration = Duration::from_millis(50);
/// Timeout for each read from systemd or a container engine.
pub const LOCAL_SERVICE_TIMEOUT: Duration = Duration::from_secs(10);
/// Interval between checks for systemd units that have started or stopped.
pub const UNITS_INTERVAL: Duration = Duration::from_secs(10);
/// Interval between checks of the console, which is about as long as a desktop takes to start.
pub(crate) const CONSOLE_INTERVAL: Duration = Duration::from_secs(5);
/// Interval between queries to systemd while no unit starts, stops or has failed.
pub const UNITS_IDLE_INTERVAL: Duration = Duration::from_mins(2);
/// Time for which systemd's last answer remains valid.
pub const UNITS_TTL: Duration = Duration::from_mins(3);
/// Maximum number of units reported. A server has about 50 services.
pub const UNITS_MAX: usize = 256;
/// Time for which a faulty unit keeps its series after systemd forgets it. The rule `restart-loop`
/// looks back 10 minutes.
pub const UNIT_HOLD: Duration = Duration::from_mins(15);
/// Minimum interval between dumps of all TCP connections.
pub const NETWORKS_INTERVAL: Duration = Duration::from_secs(10);
/// Minimum pause after a dump, as a multiple of its duration. This limits dumps to 0.1% of a CPU.
pub const NETWORKS_PAUSE_FACTOR: u32 = 1000;
/// Number of TCP connections processed per round, at about 1 µs each.
pub const CONNECTIONS_PER_ROUND: usize = 2000;
/// Maximum number of TCP connections tracked, at about 60 bytes each. Rates cover only the tracked
/// connections.
pub const TRACKED_CONNECTIONS_MAX: usize = 16_384;
/// Number of busiest remote networks reported individually. The others are aggregated.
pub const TOP_NETWORKS: usize = 16;
/// Maximum number of distinct networks accumulated during a dump.
pub const NETWORKS_GATHERED_MAX: usize = 4096;
/// Interval for GPUs. Some queries wake an idle GPU.
pub const GPU_INTERVAL: Duration = Duration::from_secs(2);
/// Interval between attempts to detect a GPU driver.
pub const GPU_DETECT_INTERVAL: Duration = Duration::from_secs(60);
/// Time that a round waits for the GPU driver. Slower results are reported in a later round; the
/// first query takes about a second.
pub const GPU_TIMEOUT: Duration = Duration::from_millis(50);
/// Time for which a GPU reading remains valid.
pub const GPU_READING_TTL: Duration = Duration::from_secs(10);
/// Maximum number of processes listed per GPU, largest memory usage first.
pub const GPU_PROCESSES_MAX: usize = 64;
/// Maximum number of custom metrics.
pub const CUSTOM_VALUES_MAX: usize = 64;
/// Maximum number of interfaces included in the facts, which must fit in a record of about 1 KB.
pub const FACT_INTERFACES_MAX: usize = 8;
/// Time to wait for facts, during which no round can run. If a network driver is slower, the next
/// call returns the result.
pub const FACTS_TIMEOUT: Duration = Duration::from_millis(250);
/// Maximum size of a replay trace, enough for one day at one line per second.
pub const TRACE_BYTES_MAX: usize = 16 << 20;
