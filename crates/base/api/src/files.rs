//! The endpoints behind `peermon mount` and `peermon enter`: procfs and sysfs files, and node states.

use crate::{Call, Error, Route, State, Subscribe};
use peermon_model::Timestamp;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::time::Duration;

/// The only files that a node streams, relative to `/proc`.
pub const PROC_FILES: &[&str] = &[
    "cpuinfo",
    "diskstats",
    "loadavg",
    "meminfo",
    "net/dev",
    "net/snmp",
    "pressure/cpu",
    "pressure/io",
    "pressure/memory",
    "stat",
    "swaps",
    "uptime",
    "version",
    "vmstat",
];

/// Streams the contents of a node's procfs file, starting immediately.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize, utoipa::ToSchema)]
#[serde(deny_unknown_fields)]
pub struct WatchFile {
    /// The node's name or ID.
    pub node: String,
    /// The path below `/proc`, such as `meminfo` or `net/dev`. The list of files is fixed.
    pub file: String,
    /// Seconds between reads, from 0.01 to 86,400. Defaults to 1.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub interval: Option<f64>,
}

impl Subscribe for WatchFile {
    type Item = FileSample;
    const ROUTE: Route = Route::query("files");
}

impl WatchFile {
    /// Checks the request and returns the interval.
    ///
    /// # Errors
    ///
    /// Returns [`Error::BadRequest`] if the file is not in [`PROC_FILES`] or the interval is out of
    /// range.
    pub fn validate(&self) -> Result<Duration, Error> {
        if !PROC_FILES.contains(&self.file.as_str()) {
            return Err(Error::BadRequest(format!(
                "this file is not served; choose one of {}",
                PROC_FILES.join(", ")
            )));
        }
        match self.interval.unwrap_or(1.0) {
            seconds @ 0.01..=86_400.0 => Ok(Duration::from_secs_f64(seconds)),
            seconds => Err(Error::BadRequest(format!(
                "the interval must be between 10ms and 24h, got {seconds}s"
            ))),
        }
    }
}

/// One read of a procfs file.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize, utoipa::ToSchema)]
pub struct FileSample {
    /// The time of the read in Unix seconds, on the source node's clock.
    pub time: Timestamp,
    /// The contents, or null if they equal those of the previous read.
    pub text: Option<String>,
}

/// Streams the names and states of all nodes: at the start, and whenever they change.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, utoipa::ToSchema)]
#[serde(deny_unknown_fields)]
pub struct WatchMembers {}

impl WatchMembers {
    /// The longest time between updates, by which a client can detect a suspended daemon.
    pub const HEARTBEAT: Duration = Duration::from_secs(1);
}

impl Subscribe for WatchMembers {
    type Item = MemberStates;
    const ROUTE: Route = Route::query("files/members");
}

/// An update of the node states, sent at least once a second.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, utoipa::ToSchema)]
pub struct MemberStates {
    /// The state of every node by name, or null if nothing has changed.
    pub nodes: Option<BTreeMap<String, State>>,
}

/// Files that [`ReadFiles`] returns together.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct FileGroup {
    /// The directory, without a leading slash.
    pub directory: &'static str,
    /// Shell patterns for the files below it.
    pub patterns: &'static [&'static str],
}

/// The directory of the group with disks. Its `stat` and `dev` files come from `/proc/diskstats`.
pub const BLOCK_DIRECTORY: &str = "sys/block";
/// The directory of the group with CPUs.
pub const CPU_DIRECTORY: &str = "sys/devices/system/cpu";

/// The only files that [`ReadFiles`] returns in addition to [`PROC_FILES`]. Every user of a host can
/// read them.
pub const FILE_GROUPS: &[FileGroup] = &[
    FileGroup {
        directory: "proc/net",
        patterns: &[
            "netstat",
            "rpc/nfs",
            "rpc/nfsd",
            "snmp6",
            "sockstat*",
            "softnet_stat",
        ],
    },
    FileGroup {
        directory: "proc/sys/fs",
        patterns: &["dentry-state", "file-nr", "inode-state"],
    },
    FileGroup {
        directory: "proc/sys/kernel",
        patterns: &["hostname", "osrelease", "pid_max", "pty/nr", "threads-max"],
    },
    FileGroup {
        directory: "proc/tty",
        patterns: &["drivers"],
    },
    FileGroup {
        directory: BLOCK_DIRECTORY,
        patterns: &["*/size", "*/dm/name", "zram*/disksize", "zram*/mm_stat"],
    },
    FileGroup {
        directory: "sys/class/net",
        patterns: &["*/duplex", "*/mtu", "*/operstate", "*/speed"],
    },
    FileGroup {
        directory: CPU_DIRECTORY,
        patterns: &[
            "kernel_max",
            "online",
            "possible",
            "present",
            "cpu[0-9]*/online",
            "cpu[0-9]*/topology/*_id",
            "cpu[0-9]*/topology/*_siblings*",
        ],
    },
    FileGroup {
        directory: "sys/devices/system/node",
        patterns: &["online", "node[0-9]*/cpu[lm]*", "node[0-9]*/meminfo"],
    },
    FileGroup {
        directory: "sys/kernel/mm/hugepages",
        patterns: &["*/free_hugepages", "*/nr_hugepages"],
    },
];

/// Reads one of a node's procfs files, or one group of its procfs or sysfs files.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, utoipa::ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ReadFiles {
    /// The node's name or ID.
    pub node: String,
    /// A file such as `proc/meminfo`, or a group such as `sys/block`. The list is fixed.
    pub path: String,
}

impl Call for ReadFiles {
    type Response = FileContents;
    const ROUTE: Route = Route::query("files/contents");
}

/// The current contents of some files.
#[derive(Clone, Default, PartialEq, Eq, Debug, Serialize, Deserialize, utoipa::ToSchema)]
pub struct FileContents {
    /// The text of each file that the node has, by path without a leading slash.
    pub files: BTreeMap<String, String>,
}

/// Reads the `/proc/PID` files of a node's processes, one page at a time.
///
/// The node applies its privacy setting.
#[derive(Clone, Default, PartialEq, Eq, Debug, Serialize, Deserialize, utoipa::ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ReadProcessFiles {
    /// The node's name or ID.
    pub node: String,
    /// The lowest PID to return: 0, or `next` of the previous page.
    #[serde(default)]
    pub from: u32,
    /// Whether to return threads.
    #[serde(default)]
    pub threads: bool,
    /// Whether to return the command lines that the caller may see.
    #[serde(default)]
    pub command_lines: bool,
}

impl Call for ReadProcessFiles {
    type Response = ProcessFilesPage;
    const ROUTE: Route = Route::query("files/processes");
}

/// Some of a node's processes.
#[derive(Clone, Default, PartialEq, Eq, Debug, Serialize, Deserialize, utoipa::ToSchema)]
pub struct ProcessFilesPage {
    /// Whether the node lists its processes at all.
    pub listed: bool,
    /// The processes, by ascending PID.
    pub processes: Vec<ProcessFiles>,
    /// The names of their owners by UID, as far as the node knows them.
    #[schema(value_type = BTreeMap<String, String>)]
    pub users: BTreeMap<u32, String>,
    /// The first PID of the next page, or null if this is the last one.
    pub next: Option<u32>,
}

/// The files of one process, in the formats of proc(5). Addresses are 0.
#[derive(Clone, Default, PartialEq, Eq, Debug, Serialize, Deserialize, utoipa::ToSchema)]
pub struct ProcessFiles {
    /// The process ID.
    pub pid: u32,
    /// The effective user ID, or 4294967294 if it is hidden.
    pub uid: u32,
    /// The effective group ID, or 4294967294 if it is hidden.
    pub gid: u32,
    /// The `stat` file. A hidden program name is `?`.
    pub stat: String,
    /// The `statm` file.
    pub statm: String,
    /// The lines of the `status` file about identity, memory and scheduling.
    pub status: String,
    /// The `cgroup` file, or null if it is hidden.
    pub cgroup: Option<String>,
    /// The start of the `cmdline` file, or null if it is hidden or was not requested.
    pub cmdline: Option<String>,
    /// The `stat` file of each thread by its ID, if requested.
    #[schema(value_type = BTreeMap<String, String>)]
    pub threads: BTreeMap<u32, String>,
}

impl ProcessFiles {
    /// The user and group ID of a process whose owner is hidden.
    pub const HIDDEN_ID: u32 = u32::MAX - 1;
}

/// A `/proc/PID/stat` file, split into its parts.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ProcessStat<'a> {
    /// The process or thread ID.
    pub id: &'a str,
    /// The program name, which can contain any character.
    pub name: &'a str,
    /// The remaining fields, from number 3 on.
    pub rest: &'a str,
}

impl<'a> ProcessStat<'a> {
    /// The number of the field with the parent's PID.
    pub const PARENT: usize = 4;
    /// The number of the field with the process group.
    pub const GROUP: usize = 5;
    /// The number of the field with the kernel's flags.
    pub const FLAGS: usize = 9;
    /// The number of the field with the number of threads.
    pub const THREADS: usize = 20;
    /// The number of the field with the start time, in clock ticks since boot.
    pub const START: usize = 22;

    /// Splits `text`, or returns `None` if it has no name in parentheses.
    pub fn parse(text: &'a str) -> Option<Self> {
        let (id, text) = text.split_once(" (")?;
        let (name, rest) = text.rsplit_once(") ")?;
        Some(ProcessStat { id, name, rest })
    }

    /// Returns the fields after the name, with their numbers in proc(5).
    pub fn fields(&self) -> impl Iterator<Item = (usize, &'a str)> + use<'a> {
        (3..).zip(self.rest.split_ascii_whitespace())
    }

    /// Returns a numeric field, or `None` if it is missing or invalid.
    pub fn field<T: std::str::FromStr>(&self, number: usize) -> Option<T> {
        let (_, text) = self.fields().find(|(other, _)| *other == number)?;
        text.parse().ok()
    }
}
