//! Remembers who used which GPU, because a process is often gone when its error is logged.

use peermon_model::{Instant, Workload};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// Time for which a process is remembered after it has left its GPU.
const PROCESS_HOLD: Duration = Duration::from_mins(1);
const PROCESSES_MAX: usize = 4096;
/// Workloads whose errors are counted. The one with the oldest error makes room.
const WORKLOADS_MAX: usize = 64;

/// The GPUs, their recent processes, and the errors that workloads have caused.
#[derive(Default, Debug)]
pub struct GpuUsers {
    /// The index of each GPU, by the device name in its faults.
    pub indices: BTreeMap<String, u32>,
    processes: BTreeMap<u32, Process>,
    errors: Vec<(Arc<Workload>, u64)>,
}

#[derive(Debug)]
struct Process {
    device: String,
    workload: Arc<Workload>,
    seen: Instant,
}

impl GpuUsers {
    /// Returns a name such as `GPU 3`.
    pub fn name(&self, device: &str) -> String {
        match self.indices.get(device) {
            Some(index) => format!("GPU {index}"),
            None => format!("GPU {device}"),
        }
    }

    /// Notes that a process of `workload` uses a GPU.
    pub fn add_process(&mut self, now: Instant, pid: u32, device: &str, workload: Arc<Workload>) {
        if self.processes.len() < PROCESSES_MAX || self.processes.contains_key(&pid) {
            let process = Process {
                device: device.into(),
                workload,
                seen: now,
            };
            self.processes.insert(pid, process);
        }
    }

    /// Forgets the processes that have not been seen recently.
    pub fn forget_old_processes(&mut self, now: Instant) {
        self.processes
            .retain(|_, process| now.since(process.seen) < PROCESS_HOLD);
    }

    /// Returns the workload of a process that has recently used a GPU.
    pub fn workload_of(&self, pid: u32) -> Option<Arc<Workload>> {
        Some(Arc::clone(&self.processes.get(&pid)?.workload))
    }

    /// Returns the workload that has used a GPU recently, if there is exactly one.
    pub fn only_user(&self, device: &str) -> Option<Arc<Workload>> {
        let mut processes = self.processes.values().filter(|p| p.device == device);
        let first = &processes.next()?.workload;
        processes
            .all(|p| p.workload == *first)
            .then(|| Arc::clone(first))
    }

    /// Counts a GPU error against a workload.
    pub fn count_error(&mut self, workload: Arc<Workload>) {
        let count = self.errors(&workload).unwrap_or(0) + 1;
        self.errors.retain(|(other, _)| !is_same(other, &workload));
        if self.errors.len() == WORKLOADS_MAX {
            self.errors.remove(0);
        }
        self.errors.push((workload, count));
    }

    /// Returns the number of errors that a workload has caused, if there are any.
    pub fn errors(&self, workload: &Workload) -> Option<u64> {
        let found = self
            .errors
            .iter()
            .find(|(other, _)| is_same(other, workload));
        found.map(|(_, count)| *count)
    }
}

/// A workload's name and user can be found later than its ID.
fn is_same(a: &Workload, b: &Workload) -> bool {
    a.kind == b.kind && a.id == b.id
}
