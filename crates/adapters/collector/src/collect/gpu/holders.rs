//! Names the processes that use GPUs, and their users and workloads.

use super::Gpu;
use crate::collect::workloads::WorkloadExchange;
use crate::collect::{ProcessPrivacy, Setup};
use crate::limits::GPU_PROCESSES_MAX;
use crate::metrics::{push_labelled, push_labelled_opt};
use crate::privacy::Privacy;
use crate::process_info::{ProcessInfo, find_workload};
use crate::user_names::UserNames;
use peermon_api::gpus::{HOLDER, HOLDER_BUSY, HOLDER_MEMORY};
use peermon_host::Root;
use peermon_host::file::read_trimmed;
use peermon_model::{GpuUsage, Instant, LabelValues, Sample, Workload};
use std::collections::BTreeMap;
use std::sync::Arc;

/// The users of the GPUs at their last reading.
pub(super) struct Holders {
    root: Root,
    privacy: Privacy,
    users: UserNames,
    workloads: WorkloadExchange,
    usage: Option<Arc<[GpuUsage]>>,
    /// By the labels of [`HOLDER`].
    totals: BTreeMap<LabelValues, Totals>,
}

/// The sums over the compute processes of one holder.
#[derive(Clone, Default)]
struct Totals {
    count: u64,
    memory: Option<u64>,
    busy: Option<f64>,
}

impl Holders {
    pub(super) fn new(setup: &Setup) -> Self {
        Holders {
            root: setup.root.clone(),
            privacy: setup.privacy(),
            users: UserNames::new(&setup.root),
            workloads: setup.workloads.clone(),
            usage: None,
            totals: BTreeMap::new(),
        }
    }

    pub(super) fn update(&mut self, now: Instant, gpus: &[&Gpu]) {
        let privacy = self.privacy.level(now);
        self.users.refresh(now);
        self.totals.clear();

        let mut usage = Vec::new();
        for (index, gpu) in (0..).zip(gpus) {
            let mut largest: Vec<_> = gpu.processes.iter().flatten().collect();
            largest.sort_by_key(|p| std::cmp::Reverse((p.is_compute, p.memory)));
            for process in largest.into_iter().take(GPU_PROCESSES_MAX) {
                let mut described = GpuUsage {
                    gpu: index,
                    pid: process.pid,
                    user: None,
                    command: None,
                    memory: process.memory,
                };
                if privacy == ProcessPrivacy::Names {
                    self.add_names(&mut described);
                }
                // A hidden process still holds its GPU.
                if process.is_compute {
                    let labels = self.labels(&described);
                    let totals = self.totals.entry(labels).or_default();
                    totals.count += 1;
                    if let Some(bytes) = process.memory {
                        *totals.memory.get_or_insert_default() += bytes;
                    }
                    if let Some(busy) = process.busy {
                        totals.busy = Some((totals.busy.unwrap_or(0.0) + busy).min(1.0));
                    }
                }
                usage.push(described);
            }
        }

        let is_known = gpus.iter().any(|gpu| gpu.processes.is_some());
        self.usage = (is_known && privacy != ProcessPrivacy::Off).then(|| usage.into());
        self.workloads.set_gpu_usage(self.usage.clone());
    }

    /// Returns the processes, unless they are unknown or hidden.
    pub(super) fn usage(&self) -> Option<Arc<[GpuUsage]>> {
        self.usage.clone()
    }

    /// Appends the holders. Jobs of `peermon run` hold the GPUs that they name, even without a
    /// process on them, and whether or not the daemon still knows their claims.
    pub(super) fn push_samples(&self, gpus: &[&Gpu], out: &mut Vec<Sample>) {
        let mut holders = self.totals.clone();
        let index = self.workloads.index();
        // The list of jobs can be several seconds old.
        let is_running = |pid: &&u32| self.root.path(&format!("proc/{pid}")).exists();
        for job in self.workloads.gpu_jobs().iter() {
            let pid = job.pids.iter().find(is_running);
            let Some(workload) = pid.and_then(|pid| index.by_pid.get(pid)) else {
                continue;
            };
            for (number, gpu) in (0..).zip(gpus) {
                if job.gpus.contains(&gpu.identity.visible_as) {
                    let labels = holder_labels(number, Some(workload), workload.user.as_deref());
                    holders.entry(labels).or_default();
                }
            }
        }

        for (labels, totals) in holders {
            push_labelled(out, &HOLDER, &labels, totals.count);
            push_labelled_opt(out, &HOLDER_MEMORY, &labels, totals.memory);
            push_labelled_opt(out, &HOLDER_BUSY, &labels, totals.busy);
        }
    }

    fn add_names(&mut self, process: &mut GpuUsage) {
        let credentials = ProcessInfo::new(&self.root, process.pid).credentials();
        process.user = credentials.and_then(|found| self.users.name(found.uid));
        let command = self.root.path(&format!("proc/{}/comm", process.pid));
        process.command = read_trimmed(&command).map(Into::into);
    }

    fn labels(&self, process: &GpuUsage) -> LabelValues {
        let index = self.workloads.index();
        let workload = process.user.as_ref().and_then(|_| {
            let cgroups = ProcessInfo::new(&self.root, process.pid).cgroups();
            find_workload(&index, process.pid, &cgroups)
        });
        holder_labels(process.gpu, workload, process.user.as_deref())
    }
}

fn holder_labels(gpu: u32, workload: Option<&Arc<Workload>>, user: Option<&str>) -> LabelValues {
    LabelValues::from([
        gpu.to_string().as_str(),
        workload.map_or("", |found| found.kind.name()),
        workload.map_or("", |found| &found.id),
        workload
            .and_then(|found| found.name.as_deref())
            .unwrap_or_default(),
        user.unwrap_or_default(),
    ])
}
