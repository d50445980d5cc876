//! Reads the interfaces of a container's network namespace, through one of its processes.

use super::cgroup::processes;
use crate::limits::FILE_BYTES_MAX;
use crate::process_info::ProcessInfo;
use peermon_host::Root;
use peermon_host::file::read_bounded;
use peermon_host::text::{lossy_str, parse_u64};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

/// Interfaces of one container that have series. Its owner can create any number.
const INTERFACES_MAX: usize = 4;
/// Processes among which the oldest is taken to be in the container's own namespace.
const PROCESSES_MAX: usize = 16;
/// The loopback interface, those that lead to nested containers, and the placeholders that tunnel
/// modules put in every namespace.
const IGNORED_PREFIXES: [&str; 10] = [
    "lo", "veth", "docker", "br-", "tunl", "sit", "gre", "erspan", "ip6", "ip_vti",
];
/// The columns of `/proc/net/dev` with the bytes, packets, errors and drops, received and then sent.
const COLUMNS: [usize; 8] = [0, 1, 2, 3, 8, 9, 10, 11];

/// The counters of one interface.
#[derive(Clone, PartialEq, Debug)]
pub(super) struct Interface {
    pub(super) name: String,
    /// In the order of [`super::cadvisor::NETWORK`].
    pub(super) counters: [u64; COLUMNS.len()],
}

/// The network namespace of a container.
pub(super) struct Namespace {
    file: PathBuf,
    /// Each namespace's file has its own inode, which shows whether the process is still in it.
    inode: u64,
}

impl Namespace {
    /// Returns `None` if the container in the cgroup `dir` uses the host's network, whose traffic is not
    /// its own.
    pub(super) fn find(root: &Root, dir: &Path) -> Option<Namespace> {
        let of_process = |pid: u32| Namespace::at(root.path(&format!("proc/{pid}/net/dev")));
        let host = of_process(1)?;
        let pids = processes(dir).take(PROCESSES_MAX).map(|(_, pid)| pid);
        let own = pids.filter_map(|pid| Some((pid, of_process(pid)?)));
        own.filter(|(_, namespace)| namespace.inode != host.inode)
            .min_by_key(|(pid, _)| {
                ProcessInfo::new(root, *pid)
                    .start_ticks()
                    .unwrap_or(u64::MAX)
            })
            .map(|(_, namespace)| namespace)
    }

    /// Returns `None` if the process has gone.
    pub(super) fn read(&self) -> Option<Vec<Interface>> {
        let bytes = read_bounded(&self.file, FILE_BYTES_MAX).ok()??;
        let is_same = self.file.metadata().ok()?.ino() == self.inode;
        let text = lossy_str(&bytes);
        let interfaces = text.lines().filter_map(parse_line).take(INTERFACES_MAX);
        is_same.then(|| interfaces.collect())
    }

    fn at(file: PathBuf) -> Option<Namespace> {
        let inode = file.metadata().ok()?.ino();
        Some(Namespace { file, inode })
    }
}

fn parse_line(line: &str) -> Option<Interface> {
    let (name, values) = line.trim_start().split_once(':')?;
    if IGNORED_PREFIXES.iter().any(|start| name.starts_with(start)) {
        return None;
    }
    let values = Vec::from_iter(values.split_whitespace());
    let mut counters = [0; COLUMNS.len()];
    for (counter, column) in counters.iter_mut().zip(COLUMNS) {
        *counter = parse_u64(values.get(column)?.as_bytes())?;
    }
    Some(Interface {
        name: name.chars().filter(|c| !c.is_control()).collect(),
        counters,
    })
}
