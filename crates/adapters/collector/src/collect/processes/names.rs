//! Adds the workload and an interpreter's script to the processes that are listed.

use super::{TrackedProcess, script};
use crate::limits::PROCESS_NAMES_INTERVAL;
use crate::process_info::{ProcessInfo, find_workload};
use peermon_host::Root;
use peermon_model::{Instant, Usage, WorkloadIndex};
use std::collections::{HashMap, HashSet};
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
        let listed = HashSet::<u32>::from_iter(usage.processes.iter().map(|process| process.pid));
        self.0.retain(|pid, names| {
            let is_same =
                |p: &TrackedProcess| p.sample.start == names.start && p.command == names.command;
            (now < names.expires || listed.contains(pid)) && tracked.get(pid).is_some_and(is_same)
        });

        for listed in &mut usage.processes {
            let pid = listed.pid;
            let Some(process) = tracked.get(&pid).filter(|process| !process.sample.kernel) else {
                continue;
            };
            // A process is often moved to its cgroup just after it starts.
            let age = listed.running.unwrap_or(Duration::MAX);
            let expires = now + age.min(PROCESS_NAMES_INTERVAL);
            let names = self.0.entry(pid).or_insert_with(|| Names::new(process));
            if names.expires <= now {
                names.read(&ProcessInfo::new(root, pid));
                names.expires = expires;
            }
            listed.command = Some(Arc::clone(&names.with_script));
            listed.workload = find_workload(&workloads, pid, &names.cgroups).cloned();
        }
        usage.workloads = workloads;
    }
}

impl Names {
    fn new(process: &TrackedProcess) -> Self {
        Names {
            start: process.sample.start,
            command: Arc::clone(&process.command),
            with_script: Arc::clone(&process.command),
            cgroups: Vec::new(),
            expires: Instant::ZERO,
        }
    }

    fn read(&mut self, info: &ProcessInfo) {
        self.cgroups = info.cgroups();
        // A process that has become stuck has no arguments to read, and keeps its script.
        if script::is_interpreter(&self.command)
            && let Some(script) = script::script(&info.arguments())
        {
            self.with_script = format!("{} {script}", self.command).into();
        }
    }
}
