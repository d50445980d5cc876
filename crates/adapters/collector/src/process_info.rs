//! Facts about one process, from its files in `/proc`.

use peermon_host::file::{read_bounded, read_prefix};
use peermon_host::text::{lossy_str, parse_u64, split_fields};
use peermon_host::{Root, read_command_line};
use peermon_model::{Workload, WorkloadIndex};
use std::path::PathBuf;
use std::sync::Arc;

/// Maximum size of `stat` and `cgroup`, and the part of `status` that is read.
const FILE_BYTES_MAX: usize = 16 << 10;
/// The position of the start time among the fields that follow the command name in `stat`.
const START_FIELD: usize = 19;

/// A process, which may have exited. Every method then returns nothing.
pub(crate) struct ProcessInfo(PathBuf);

/// The fields of `/proc/PID/status` that a process cannot choose.
#[derive(Clone, Copy)]
pub(crate) struct Credentials {
    /// The real user ID, which a set-user-ID program inherits from whoever started it.
    pub(crate) uid: u32,
    /// The real group ID.
    pub(crate) gid: u32,
    pub(crate) parent: u32,
}

impl ProcessInfo {
    pub(crate) fn new(root: &Root, pid: u32) -> Self {
        ProcessInfo(root.path(&format!("proc/{pid}")))
    }

    pub(crate) fn credentials(&self) -> Option<Credentials> {
        let status = read_prefix(&self.0.join("status"), FILE_BYTES_MAX)?;
        // The kernel escapes line breaks in the process's name, so it cannot add a line.
        let field = |key: &[u8]| {
            let mut lines = status.split(|byte| *byte == b'\n');
            let value = lines.find_map(|line| line.strip_prefix(key))?;
            u32::try_from(parse_u64(split_fields(value).next()?)?).ok()
        };
        Some(Credentials {
            uid: field(b"Uid:")?,
            gid: field(b"Gid:")?,
            parent: field(b"PPid:")?,
        })
    }

    /// Returns the start of the command line, or nothing if the process is stuck. The process can
    /// set it to anything.
    pub(crate) fn arguments(&self) -> Vec<String> {
        let bytes = read_command_line(&self.0).unwrap_or_default();
        let end = bytes.iter().rposition(|byte| *byte != 0);
        let Some(end) = end else {
            return Vec::new();
        };
        let arguments = bytes[..=end].split(|byte| *byte == 0);
        arguments.map(|text| lossy_str(text).into()).collect()
    }

    /// Returns the start time in clock ticks since boot.
    pub(crate) fn start_ticks(&self) -> Option<u64> {
        let stat = read_prefix(&self.0.join("stat"), FILE_BYTES_MAX)?;
        let name_end = stat.iter().rposition(|byte| *byte == b')')?;
        parse_u64(split_fields(&stat[name_end + 1..]).nth(START_FIELD)?)
    }

    /// Returns the paths of the cgroups that account for the process's CPU and memory.
    pub(crate) fn cgroups(&self) -> Vec<Box<str>> {
        let bytes = read_bounded(&self.0.join("cgroup"), FILE_BYTES_MAX);
        let bytes = bytes.ok().flatten().unwrap_or_default();

        // Each line is `NUMBER:CONTROLLERS:PATH`. Version 2 lists no controllers.
        // The process is in both versions, whichever of them is mounted.
        let text = lossy_str(&bytes);
        let paths = text.lines().filter_map(|line| {
            let mut fields = line.splitn(3, ':').skip(1);
            let mut controllers = fields.next()?.split(',');
            let is_accounting = controllers.any(|name| matches!(name, "" | "memory" | "cpuacct"));
            fields.next().filter(|_| is_accounting).map(Box::from)
        });
        let mut paths = Vec::from_iter(paths);
        paths.dedup();
        paths
    }
}

/// Returns the innermost workload that contains a process, given its [`ProcessInfo::cgroups`].
pub(crate) fn find_workload<'a>(
    index: &'a WorkloadIndex,
    pid: u32,
    cgroups: &[Box<str>],
) -> Option<&'a Arc<Workload>> {
    let ancestors = cgroups.iter().flat_map(|path| {
        std::iter::successors(Some(&**path), |path| Some(path.rsplit_once('/')?.0))
    });
    let containing = ancestors.filter_map(|path| Some((path.len(), index.by_cgroup.get(path)?)));
    let innermost = containing.max_by_key(|(length, _)| *length);
    index
        .by_pid
        .get(&pid)
        .or(innermost.map(|(_, workload)| workload))
}

/// Returns the arguments of a process, or `None` if it has exited. If `owner` is given, it must be
/// the process's real user ID.
pub fn process_arguments(root: &Root, pid: u32, owner: Option<u32>) -> Option<Vec<String>> {
    let process = ProcessInfo::new(root, pid);
    let is_allowed = || {
        let credentials = process.credentials();
        credentials.is_some_and(|found| owner.is_none_or(|uid| uid == found.uid))
    };
    // The second check notices if another user's process has taken over the ID meanwhile.
    let arguments = is_allowed().then(|| process.arguments())?;
    is_allowed().then_some(arguments)
}
