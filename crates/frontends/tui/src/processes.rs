//! State and sorting of the process list.

use crate::text::sanitise;
use crate::units;
use peermon_api::gpus::GpuStatus;
use peermon_api::workloads::WorkloadKind;
use peermon_api::{DeviceStats, HealthResponse, PeerHealthView, ProcessView, ProcessesResponse};
use peermon_model::Instant;
use std::cmp::Ordering;

/// Details fetched from one node. Each report holds the response or an error message.
#[derive(Clone, Debug)]
pub struct NodeStats {
    /// ID of the node.
    pub id: String,
    /// Resource usage by process and by user.
    pub usage: Result<ProcessesResponse, String>,
    /// Probe results.
    pub health: Result<HealthResponse, String>,
    /// Statistics for each CPU, disk, file system and network interface.
    pub devices: Result<DeviceStats, String>,
    /// The state and holders of each GPU. Empty if there are none, or if the request failed.
    pub gpus: Vec<GpuStatus>,
    /// Results of the local node's probes of this node.
    pub peer: Option<PeerHealthView>,
}

impl NodeStats {
    /// Creates the result for a node that could not be queried.
    pub fn failed(id: String, error: String) -> NodeStats {
        NodeStats {
            id,
            usage: Err(error.clone()),
            health: Err(error.clone()),
            devices: Err(error),
            gpus: Vec::new(),
            peer: None,
        }
    }
}

/// Details of a local process, read with the permissions of the user running the UI. Unreadable
/// fields are `None`.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ProcessDetails {
    /// The arguments, joined into one line.
    pub command_line: Option<String>,
    /// Path of the executable.
    pub executable: Option<String>,
    /// Current working directory.
    pub working_dir: Option<String>,
    /// Number of open file descriptors, including sockets and pipes.
    pub open_files: Option<usize>,
    /// Control group path.
    pub cgroup: Option<String>,
}

/// The latest [`NodeStats`] and the state of the process views.
#[derive(Debug, Default)]
pub(crate) struct NodeState {
    pub(crate) stats: Option<NodeStats>,
    /// Time at which `stats` was received.
    pub(crate) updated_at: Instant,
    /// The sort column, as an index into [`COLUMNS`].
    pub(crate) sort: usize,
    pub(crate) reversed: bool,
    /// PID of the selected process.
    pub(crate) cursor: Option<u32>,
    /// Index of the first visible row.
    pub(crate) top: usize,
    /// Latest sample of the open process, and whether the daemon has stopped listing it.
    pub(crate) process: Option<(ProcessView, bool)>,
    pub(crate) details: Option<(u32, ProcessDetails)>,
}

/// A column of the process list.
pub(crate) struct Column {
    pub(crate) title: &'static str,
    pub(crate) width: u16,
    /// Narrow terminals drop the columns with the lowest priority first.
    pub(crate) priority: u8,
    pub(crate) content: Content,
}

pub(crate) enum Content {
    /// The PID, sorted in ascending order.
    Pid,
    Text(fn(&ProcessView) -> Option<&str>),
    /// A number and its formatter, sorted in descending order.
    Number(
        fn(&ProcessView, &ProcessesResponse) -> Option<f64>,
        fn(f64) -> String,
    ),
}
use Content::{Number, Pid, Text};

const fn column(title: &'static str, width: u16, priority: u8, content: Content) -> Column {
    Column {
        title,
        width,
        priority,
        content,
    }
}

/// All columns, in display order. The last one fills the remaining width.
pub(crate) static COLUMNS: &[Column] = &[
    column("PID", 8, 250, Pid),
    column("USER", 10, 230, Text(|p| p.user.as_deref())),
    column("CPU", 6, 249, Number(|p, _| p.cpus, format_cpu)),
    column(
        "MEM",
        6,
        248,
        Number(|p, _| Some(p.mem as f64), units::short_bytes),
    ),
    column("GPU MEM", 8, 225, Number(gpu_memory, units::short_bytes)),
    column("READ", 6, 215, Number(|p, _| p.read, units::short_rate)),
    column("WRITE", 6, 216, Number(|p, _| p.written, units::short_rate)),
    column(
        "THREADS",
        8,
        205,
        Number(|p, _| p.threads.map(f64::from), units::short_count),
    ),
    column(
        "TIME",
        5,
        210,
        Number(|p, _| p.running_seconds, units::short_seconds),
    ),
    column("STATE", 8, 200, Text(|p| p.state.as_deref())),
    column("WORKLOAD", 16, 220, Text(workload_name)),
    column("COMMAND", 15, 255, Text(|p| p.command.as_deref())),
];
/// The default sort column.
const CPU_COLUMN: usize = 2;

/// Returns the ID of a process's job, or the name of its other workload.
fn workload_name(process: &ProcessView) -> Option<&str> {
    let workload = process.workload.as_ref()?;
    let name = workload.name.as_deref();
    let name = name.filter(|_| workload.kind != WorkloadKind::Job);
    Some(name.unwrap_or(workload.short_id()))
}

/// Formats CPU usage, where `100%` is one CPU.
pub(crate) fn format_cpu(cpus: f64) -> String {
    let percent = cpus * 100.0;
    if !percent.is_finite() {
        "?".into()
    } else if percent.abs() < 9.95 {
        format!("{percent:.1}%")
    } else {
        format!("{:.0}%", percent.clamp(-9_999.0, 99_999.0))
    }
}

/// Returns the memory that a process uses across all GPUs, in bytes.
pub(crate) fn gpu_memory(p: &ProcessView, usage: &ProcessesResponse) -> Option<f64> {
    let allocations = usage
        .gpus
        .iter()
        .filter(|g| g.pid == p.pid)
        .filter_map(|g| g.mem);
    allocations.map(|m| m as f64).reduce(|a, b| a + b)
}

impl NodeState {
    pub(crate) fn new() -> NodeState {
        NodeState {
            sort: CPU_COLUMN,
            ..NodeState::default()
        }
    }

    /// Discards everything except the sort order.
    pub(crate) fn clear(&mut self) {
        *self = NodeState {
            sort: self.sort,
            reversed: self.reversed,
            ..NodeState::default()
        };
    }

    /// Returns the error of the first report that failed.
    pub(crate) fn error(&self) -> Option<&String> {
        let stats = self.stats.as_ref()?;
        let errors = [
            stats.health.as_ref().err(),
            stats.usage.as_ref().err(),
            stats.devices.as_ref().err(),
        ];
        errors.into_iter().flatten().next()
    }

    pub(crate) fn usage(&self) -> Option<&ProcessesResponse> {
        self.stats.as_ref()?.usage.as_ref().ok()
    }

    pub(crate) fn health(&self) -> Option<&HealthResponse> {
        self.stats.as_ref()?.health.as_ref().ok()
    }

    pub(crate) fn devices(&self) -> Option<&DeviceStats> {
        self.stats.as_ref()?.devices.as_ref().ok()
    }

    pub(crate) fn gpus(&self) -> &[GpuStatus] {
        self.stats.as_ref().map_or(&[], |stats| &stats.gpus)
    }

    /// Stores new statistics after removing control characters from their strings.
    pub(crate) fn update(&mut self, mut stats: NodeStats, now: Instant) {
        let texts = [
            stats.health.as_mut().err(),
            stats.usage.as_mut().err(),
            stats.devices.as_mut().err(),
            stats.peer.as_mut().map(|p| &mut p.history),
        ];
        texts.into_iter().flatten().for_each(sanitise);

        if let Ok(usage) = &mut stats.usage {
            sanitise(&mut usage.name);
            let users = usage.users.iter_mut().map(|u| &mut u.user);
            let gpus = usage
                .gpus
                .iter_mut()
                .flat_map(|g| [&mut g.user, &mut g.command])
                .flatten();
            let processes = usage
                .processes
                .iter_mut()
                .flat_map(|p| [&mut p.user, &mut p.command, &mut p.state])
                .flatten();
            users.chain(gpus).chain(processes).for_each(sanitise);
            for workload in usage.processes.iter_mut().flat_map(|p| &mut p.workload) {
                sanitise(&mut workload.id);
                workload.name.iter_mut().for_each(sanitise);
            }
        }

        if let Ok(health) = &mut stats.health {
            let reasons = health
                .reasons
                .iter_mut()
                .chain(health.probes.iter_mut().filter_map(|p| p.reason.as_mut()));
            reasons
                .flat_map(|r| [&mut r.probe, &mut r.text, &mut r.severity])
                .for_each(sanitise);
            for p in &mut health.probes {
                p.instance
                    .iter_mut()
                    .chain([&mut p.probe, &mut p.history])
                    .for_each(sanitise);
            }
            for p in &mut health.peers {
                p.reason
                    .iter_mut()
                    .chain(&mut p.http)
                    .chain([&mut p.name, &mut p.history])
                    .for_each(sanitise);
            }
        }

        if let Ok(devices) = &mut stats.devices {
            let file_systems = devices
                .file_systems
                .iter_mut()
                .flat_map(|f| [&mut f.mountpoint, &mut f.device, &mut f.kind]);
            let cores = devices.cpus.iter_mut().map(|c| &mut c.name);
            let disks = devices.disks.iter_mut().map(|d| &mut d.name);
            let interfaces = devices.interfaces.iter_mut().map(|i| &mut i.name);
            file_systems
                .chain(cores)
                .chain(disks)
                .chain(interfaces)
                .chain(devices.gpus.iter_mut().map(|gpu| &mut gpu.name))
                .for_each(sanitise);
        }

        if let (Some((process, removed)), Ok(usage)) = (&mut self.process, &stats.usage) {
            match usage.processes.iter().find(|p| p.pid == process.pid) {
                Some(p) => (*process, *removed) = (p.clone(), false),
                None => *removed = true,
            }
        }
        self.stats = Some(stats);
        self.updated_at = now;
    }

    pub(crate) fn set_details(&mut self, pid: u32, mut details: ProcessDetails) {
        let ProcessDetails {
            command_line,
            executable,
            working_dir,
            cgroup,
            ..
        } = &mut details;
        [command_line, executable, working_dir, cgroup]
            .into_iter()
            .flatten()
            .for_each(sanitise);
        self.details = Some((pid, details));
    }

    /// Returns the processes in display order.
    pub(crate) fn sorted_processes(&self) -> Vec<&ProcessView> {
        let Some(usage) = self.usage() else {
            return Vec::new();
        };
        let mut processes: Vec<&ProcessView> = usage.processes.iter().collect();
        let compare = |a: &&ProcessView, b: &&ProcessView| {
            let directed = |order: Ordering| {
                if self.reversed {
                    order.reverse()
                } else {
                    order
                }
            };
            let order = match &COLUMNS[self.sort].content {
                Pid => directed(a.pid.cmp(&b.pid)),
                Text(get) => known_first(get(a), get(b), |x, y| directed(x.cmp(y))),
                Number(get, _) => known_first(get(a, usage), get(b, usage), |x, y| {
                    directed(y.total_cmp(x))
                }),
            };
            order.then(a.pid.cmp(&b.pid))
        };
        processes.sort_by(compare);
        processes
    }

    /// Sorts by `column`, or reverses the order if it is already the sort column.
    pub(crate) fn sort_by(&mut self, column: usize) {
        self.reversed = self.sort == column && !self.reversed;
        self.sort = column;
    }
}

fn known_first<T>(a: Option<T>, b: Option<T>, compare: impl Fn(&T, &T) -> Ordering) -> Ordering {
    match (a, b) {
        (Some(a), Some(b)) => compare(&a, &b),
        (a, b) => b.is_some().cmp(&a.is_some()),
    }
}
