//! Resource usage and limits of jobs, services, containers, virtual machines and users.
//!
//! A run finds the cgroups that a recogniser knows (`scan`, `recognise`), keeps their identities
//! and latest readings (`tracker`), and publishes a [`Report`] for each.

mod cadvisor;
mod cgroup;
mod engine;
mod last_kills;
mod network;
mod recognise;
mod run;
mod scan;
mod stacks;
mod tracker;

pub use run::LocalJobs;

use super::{Collector, ProcessPrivacy, Round, Setup};
use crate::metrics::push_labelled_opt;
use crate::privacy::Privacy;
use crate::process_info::{ProcessInfo, find_workload};
use crate::user_names::UserNames;
use peermon_api::workloads::{
    CPU, CPU_LIMIT, CPU_PRESSURE, GPU_ERRORS, GPUS, HEALTHY, IO_PRESSURE, MEMORY, MEMORY_LIMIT,
    MEMORY_PEAK, MEMORY_PRESSURE, OOM_KILLS, READ, START_TIME, THROTTLED, WRITTEN, label_values,
};
use peermon_faults::Faults;
use peermon_host::CollectError;
use peermon_host::Root;
use peermon_model::{GpuUsage, LabelValues, Metric, Sample, Workload, WorkloadIndex, WorkloadKind};
use run::RunJobs;
use std::collections::{BTreeSet, HashMap};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use tracker::Tracker;

pub(crate) static METRICS: &[&Metric] = &[
    &CPU,
    &CPU_LIMIT,
    &THROTTLED,
    &MEMORY,
    &MEMORY_PEAK,
    &MEMORY_LIMIT,
    &OOM_KILLS,
    &READ,
    &WRITTEN,
    &START_TIME,
    &CPU_PRESSURE,
    &MEMORY_PRESSURE,
    &IO_PRESSURE,
    &GPUS,
    &GPU_ERRORS,
    &HEALTHY,
    &cadvisor::CPU,
    &cadvisor::THROTTLED,
    &cadvisor::MEMORY,
    &cadvisor::WORKING_SET,
    &cadvisor::MEMORY_LIMIT,
    &cadvisor::OOM_KILLS,
    &cadvisor::READ,
    &cadvisor::WRITTEN,
    &cadvisor::START_TIME,
    &cadvisor::HEALTH,
    &cadvisor::NETWORK[0],
    &cadvisor::NETWORK[1],
    &cadvisor::NETWORK[2],
    &cadvisor::NETWORK[3],
    &cadvisor::NETWORK[4],
    &cadvisor::NETWORK[5],
    &cadvisor::NETWORK[6],
    &cadvisor::NETWORK[7],
];

/// See [`super::changes_rarely`].
pub(super) static RARELY_CHANGING: &[&Metric] = &[
    &CPU_LIMIT,
    &MEMORY_LIMIT,
    &OOM_KILLS,
    &START_TIME,
    &GPUS,
    &HEALTHY,
    &cadvisor::MEMORY_LIMIT,
    &cadvisor::OOM_KILLS,
    &cadvisor::START_TIME,
    &cadvisor::HEALTH,
];

/// A workload as one run found it.
struct Report {
    /// The kind, ID and name. The user is filled in from `uid`.
    workload: Workload,
    /// The owner according to the kernel.
    uid: Option<u32>,
    /// `None` if the workload has no series, because of a limit or until its user's name is known.
    /// Its processes are still named.
    reading: Option<Reading>,
    members: Members,
}

/// The processes that belong to a workload.
enum Members {
    Cgroup {
        /// The absolute path within the hierarchy.
        path: String,
        /// The values of [`cadvisor::LABELS`], for a container.
        container: Option<LabelValues>,
    },
    /// For a workload without a cgroup of its own.
    Pids(Vec<u32>),
}

/// A workload's usage and limits, in the units of the metrics with the same names.
#[derive(Clone, Default, PartialEq, Debug)]
struct Reading {
    cpu_seconds: Option<f64>,
    cpu_limit: Option<f64>,
    throttled_seconds: Option<f64>,
    memory: Option<u64>,
    /// Inactive page cache, which is part of `memory`. Only for containers.
    inactive_file: Option<u64>,
    memory_peak: Option<u64>,
    memory_limit: Option<u64>,
    oom_kills: Option<u64>,
    read: Option<u64>,
    written: Option<u64>,
    start_time: Option<f64>,
    cpu_pressure: Option<f64>,
    memory_pressure: Option<f64>,
    io_pressure: Option<f64>,
    healthy: Option<bool>,
    /// Only for containers with a network of their own.
    interfaces: Vec<network::Interface>,
}

/// What this collector exchanges with those of processes and GPUs.
#[derive(Clone, Default)]
pub(crate) struct WorkloadExchange(Arc<Mutex<Exchanged>>);

#[derive(Default)]
struct Exchanged {
    index: Arc<WorkloadIndex>,
    gpu_usage: Option<Arc<[GpuUsage]>>,
    gpu_jobs: Arc<[GpuJob]>,
}

/// A job of `peermon run` that was given GPUs.
pub(crate) struct GpuJob {
    pub(crate) pids: Vec<u32>,
    /// The names by which the job selects them.
    pub(crate) gpus: Vec<String>,
}

impl WorkloadExchange {
    /// Returns the workloads of the last run.
    pub(crate) fn index(&self) -> Arc<WorkloadIndex> {
        Arc::clone(&self.lock().index)
    }

    /// Returns the jobs of the last run that were given GPUs.
    pub(crate) fn gpu_jobs(&self) -> Arc<[GpuJob]> {
        Arc::clone(&self.lock().gpu_jobs)
    }

    /// Sets the processes that use GPUs.
    pub(crate) fn set_gpu_usage(&self, usage: Option<Arc<[GpuUsage]>>) {
        self.lock().gpu_usage = usage;
    }

    fn lock(&self) -> MutexGuard<'_, Exchanged> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

struct Workloads {
    root: Root,
    privacy: Privacy,
    users: UserNames,
    exchange: WorkloadExchange,
    faults: Faults,
    cgroups: Tracker,
    runs: RunJobs,
}

pub(super) fn make(setup: &Setup) -> Box<dyn Collector> {
    Box::new(Workloads {
        root: setup.root.clone(),
        privacy: setup.privacy(),
        users: UserNames::new(&setup.root),
        exchange: setup.workloads.clone(),
        faults: setup.faults.clone(),
        cgroups: Tracker::new(&setup.root),
        runs: RunJobs::new(&setup.root, &setup.jobs),
    })
}

impl Collector for Workloads {
    fn collect(&mut self, round: &Round, out: &mut Vec<Sample>) -> Result<(), CollectError> {
        let shows_users = self.privacy.level(round.now) == ProcessPrivacy::Names;
        let mut reports = Vec::new();
        let result = self.cgroups.update(round, shows_users, &mut reports);

        if shows_users {
            self.runs.update(&mut reports);
            self.users.refresh(round.now);
            for report in &mut reports {
                self.name_user(report);
            }
        }
        let index = Arc::new(index(&reports));
        let gpus = self.gpus_in_use(&index);
        for report in &reports {
            push_samples(report, gpus.get(&report.workload).map(BTreeSet::len), out);
            if let Some(errors) = self.faults.with_gpus(|gpus| gpus.errors(&report.workload)) {
                let labels = label_values(&report.workload);
                out.push(Sample::labelled(&GPU_ERRORS, labels, errors as f64));
            }
        }
        self.exchange.lock().index = Arc::clone(&index);
        self.exchange.lock().gpu_jobs = self.runs.gpu_jobs();
        result
    }

    fn omitted(&self) -> usize {
        self.cgroups.omitted() + self.runs.omitted()
    }
}

impl Workloads {
    fn name_user(&mut self, report: &mut Report) {
        let workload = &mut report.workload;
        if let Some(uid) = report.uid {
            workload.user = self.users.name(uid).map(|name| name.to_string());
            // The name is a label, so the series cannot begin without it.
            if workload.user.is_none() {
                report.reading = None;
            }
        }
        if workload.kind == WorkloadKind::User {
            workload.name.clone_from(&workload.user);
        }
    }

    /// Returns the indices of the GPUs that each workload's processes have open.
    fn gpus_in_use<'a>(&self, index: &'a WorkloadIndex) -> HashMap<&'a Workload, BTreeSet<u32>> {
        let usage = self.exchange.lock().gpu_usage.clone();
        let mut gpus = HashMap::<_, BTreeSet<_>>::new();
        for process in usage.as_deref().unwrap_or_default() {
            let cgroups = ProcessInfo::new(&self.root, process.pid).cgroups();
            if let Some(workload) = find_workload(index, process.pid, &cgroups) {
                gpus.entry(&**workload).or_default().insert(process.gpu);
            }
        }
        gpus
    }
}

fn index(reports: &[Report]) -> WorkloadIndex {
    let mut index = WorkloadIndex::default();
    for report in reports {
        let workload = Arc::new(report.workload.clone());
        match &report.members {
            Members::Cgroup { path, .. } => {
                index.by_cgroup.insert(path.clone(), workload);
            }
            Members::Pids(pids) => {
                let entries = pids.iter().map(|pid| (*pid, Arc::clone(&workload)));
                index.by_pid.extend(entries);
            }
        }
    }
    index
}

fn push_samples(report: &Report, gpus: Option<usize>, out: &mut Vec<Sample>) {
    let Some(reading) = &report.reading else {
        return;
    };

    let labels = &label_values(&report.workload);
    push_labelled_opt(out, &CPU, labels, reading.cpu_seconds);
    push_labelled_opt(out, &CPU_LIMIT, labels, reading.cpu_limit);
    push_labelled_opt(out, &THROTTLED, labels, reading.throttled_seconds);
    push_labelled_opt(out, &MEMORY, labels, reading.memory);
    push_labelled_opt(out, &MEMORY_PEAK, labels, reading.memory_peak);
    push_labelled_opt(out, &MEMORY_LIMIT, labels, reading.memory_limit);
    push_labelled_opt(out, &OOM_KILLS, labels, reading.oom_kills);
    push_labelled_opt(out, &READ, labels, reading.read);
    push_labelled_opt(out, &WRITTEN, labels, reading.written);
    push_labelled_opt(out, &START_TIME, labels, reading.start_time);
    push_labelled_opt(out, &CPU_PRESSURE, labels, reading.cpu_pressure);
    push_labelled_opt(out, &MEMORY_PRESSURE, labels, reading.memory_pressure);
    push_labelled_opt(out, &IO_PRESSURE, labels, reading.io_pressure);
    push_labelled_opt(out, &GPUS, labels, gpus.map(|count| count as u64));
    push_labelled_opt(out, &HEALTHY, labels, reading.healthy);

    if let Members::Cgroup {
        container: Some(labels),
        ..
    } = &report.members
    {
        cadvisor::push_samples(reading, labels, out);
    }
}

/// Returns whether a cgroup's path is that of a workload. See [`crate::fuzzing`].
pub(crate) fn is_recognised(path: &str) -> bool {
    let names = Vec::from_iter(path.split('/').filter(|name| !name.is_empty()));
    // A scan tries each ancestor first.
    let mut ancestors = (1..=names.len()).map(|depth| &names[..depth]);
    ancestors.any(|names| recognise::recognise(names, false).is_some())
}
