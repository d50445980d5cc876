//! Adds the workload and an interpreter's script to the processes that are listed.

use super::{TrackedProcess, script};
use crate::limits::PROCESS_NAMES_INTERVAL;
use crate::process_info::{ProcessInfo, find_workload};
use peermon_host::Root;
use peermon_model::{Instant, Usage, WorkloadIndex};
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

/// What has been read about the listed processes, by PID.
#[derive(Default)]
pub(super) struct ProcessNames(HashMap<u32, Names>);

struct Names {
    /// The start time and command name, which change with the process or its program.
    start: u64,
    command: Arc<str>,
    with_script: Arc<str>,
    cgroups: Vec<Box<str>>,
    expires: Instant,
}

impl ProcessNames {
    /// Completes the processes in `usage`, whose names must not be hidden.
    pub(super) fn apply(
        &mut self,
        usage: &mut Usage,
        tracked: &HashMap<u32, TrackedProcess>,
        workloads: Arc<WorkloadIndex>,
        root: &Root,
        now: Instant,
    ) {
        self.0.retain(|pid, names| {
            let is_same =
                |p: &TrackedProcess| p.sample.start == names.start && p.command == names.command;
            now < names.expires && tracked.get(pid).is_some_and(is_same)
        });

        for listed in &mut usage.processes {
            let pid = listed.pid;
            let Some(process) = tracked.get(&pid).filter(|process| !process.sample.kernel) else {
                continue;
            };
            // A process is often moved to its cgroup just after it starts.
            let age = listed.running.unwrap_or(Duration::MAX);
            let expires = now + age.min(PROCESS_NAMES_INTERVAL);
            let read = || Names::read(&ProcessInfo::new(root, pid), process, expires);

            let names = self.0.entry(pid).or_insert_with(read);
            listed.command = Some(Arc::clone(&names.with_script));
            listed.workload = find_workload(&workloads, pid, &names.cgroups).cloned();
        }
        usage.workloads = workloads;
    }
}

impl Names {
    fn read(info: &ProcessInfo, process: &TrackedProcess, expires: Instant) -> Self {
        // Reading the command line blocks while a stuck process holds the lock on its memory map.
        let may_read = script::is_interpreter(&process.command) && process.sample.state != b'D';
        let script = may_read
            .then(|| script::script(&info.arguments()))
            .flatten();
        Names {
            start: process.sample.start,
            command: Arc::clone(&process.command),
            with_script: match script {
                Some(script) => format!("{} {script}", process.command).into(),
                None => Arc::clone(&process.command),
            },
            cgroups: info.cgroups(),
            expires,
        }
    }
}
