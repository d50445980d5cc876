//! Measures the jobs of `peermon run`.
//!
//! A job is its supervisor and that process's descendants. The supervisor adopts the orphans among them. If the job has
//! a cgroup of its own, that adds its pressure, I/O and OOM kills. Its memory is still that of its processes, because the
//! cgroup's includes the page cache, which a node can give to other jobs.

use super::cgroup::{Hierarchy, Reader};
use super::{GpuJob, Members, Reading, Report};
use crate::limits::FILE_BYTES_MAX;
use crate::process_info::ProcessInfo;
use peermon_api::workloads::LocalJob;
use peermon_host::Root;
use peermon_host::file::{read_bounded, read_prefix};
use peermon_host::text::{parse_u64, split_fields};
use peermon_model::{Workload, WorkloadKind};
use std::cmp::Reverse;
use std::collections::{BTreeMap, HashMap};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::DirEntryExt;
use std::sync::{Arc, Mutex, PoisonError};

/// The jobs that have series, and those of one user.
const JOBS_MAX: usize = 128;
const JOBS_PER_USER_MAX: usize = 64;
/// New processes that one run examines, at about 15 µs each. The others wait for the next run.
const NEW_PROCESSES_MAX: usize = 2048;
/// The size of `/proc/PID/stat`.
const STAT_BYTES_MAX: usize = 2048;

/// The jobs that the node has granted resources to. Clones share them.
#[derive(Clone, Debug, Default)]
pub struct LocalJobs(Arc<Mutex<Arc<[LocalJob]>>>);

impl LocalJobs {
    /// Replaces the jobs.
    pub fn set(&self, jobs: Vec<LocalJob>) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = jobs.into();
    }

    fn get(&self) -> Arc<[LocalJob]> {
        Arc::clone(&self.0.lock().unwrap_or_else(PoisonError::into_inner))
    }
}

/// The jobs of `peermon run` on this node.
pub(super) struct RunJobs {
    root: Root,
    granted: LocalJobs,
    /// The processes that belong to no job, by ID.
    others: HashMap<u32, Other>,
    /// By ID and owner.
    jobs: BTreeMap<(String, u32), Job>,
    omitted: usize,
}

#[derive(Clone, Copy)]
struct Other {
    /// The inode of its directory, which changes when the ID is reused.
    inode: u64,
    /// In clock ticks since boot.
    start: u64,
}

struct Job {
    grant: LocalJob,
    start_time: Option<f64>,
    members: BTreeMap<u32, Stat>,
    /// The CPU time of the members that have exited with no member to inherit it, in clock ticks.
    exited_ticks: u64,
    /// The highest CPU time so far, in clock ticks.
    ticks: u64,
    memory_peak: u64,
    /// The absolute path of its own cgroup.
    cgroup: Option<String>,
    has_series: bool,
}

/// Fields of `/proc/PID/stat`.
#[derive(Clone, Copy)]
struct Stat {
    /// Whether it is a zombie, and no other thread of it is left.
    has_exited: bool,
    parent: u32,
    /// Its CPU time and that of the children that it has waited for, in clock ticks.
    ticks: u64,
    /// In clock ticks since boot.
    start: u64,
    resident_pages: u64,
}

impl RunJobs {
    pub(super) fn new(root: &Root, granted: &LocalJobs) -> RunJobs {
        RunJobs {
            root: root.clone(),
            granted: granted.clone(),
            others: HashMap::new(),
            jobs: BTreeMap::new(),
            omitted: 0,
        }
    }

    /// Appends a report for each running job.
    pub(super) fn update(&mut self, reports: &mut Vec<Report>) {
        self.follow_grants();
        for job in self.jobs.values_mut() {
            job.refresh(&self.root);
        }
        self.adopt_new_processes();
        self.jobs.retain(|_, job| job.is_running());

        self.admit();
        for ((_, uid), job) in &mut self.jobs {
            reports.push(job.report(*uid, &self.root));
        }
    }

    pub(super) fn gpu_jobs(&self) -> Arc<[GpuJob]> {
        let jobs = self.jobs.values().filter(|job| !job.grant.gpus.is_empty());
        let describe = |job: &Job| GpuJob {
            pids: job.members.keys().copied().collect(),
            gpus: Vec::from_iter(job.grant.gpus.iter().map(|gpu| gpu.visible_as.clone())),
        };
        jobs.map(describe).collect()
    }

    /// Returns the number of jobs that a limit leaves without series.
    pub(super) fn omitted(&self) -> usize {
        self.omitted
    }

    /// Adds the jobs whose supervisors have reported, and removes those that have no grant any more.
    fn follow_grants(&mut self) {
        let mut previous = std::mem::take(&mut self.jobs);
        for grant in self.granted.get().iter() {
            let Some(process) = grant.process else {
                continue;
            };
            let key = (grant.id.clone(), process.uid);
            if let Some(job) = previous.remove(&key) {
                self.jobs.insert(key, job);
            } else if let Some(job) = Job::start(&self.root, grant) {
                // Its processes may have been examined before the job was known.
                let start = job.members[&process.pid].start;
                self.others.retain(|_, other| other.start < start);
                self.jobs.insert(key, job);
            }
        }
    }

    fn adopt_new_processes(&mut self) {
        if self.jobs.is_empty() {
            return self.others.clear();
        }
        let mut job_of = HashMap::new();
        for (key, job) in &self.jobs {
            job_of.extend(job.members.keys().map(|pid| (*pid, key.clone())));
        }

        for (pid, stat) in self.read_new_processes(|pid| job_of.contains_key(&pid)) {
            let Some(key) = job_of.get(&stat.parent).cloned() else {
                continue;
            };
            if let Some(job) = self.jobs.get_mut(&key) {
                job.members.insert(pid, stat);
                job_of.insert(pid, key);
                self.others.remove(&pid);
            }
        }
    }

    /// Returns the processes that have not been examined, with parents before their children.
    fn read_new_processes(&mut self, is_member: impl Fn(u32) -> bool) -> Vec<(u32, Stat)> {
        let previous = std::mem::take(&mut self.others);
        let mut due = Vec::new();
        let entries = std::fs::read_dir(self.root.path("proc"));
        for entry in entries.into_iter().flatten().flatten() {
            let pid = parse_u64(entry.file_name().as_bytes());
            let pid = pid.and_then(|pid| u32::try_from(pid).ok());
            let Some(pid) = pid.filter(|pid| !is_member(*pid)) else {
                continue;
            };
            match previous
                .get(&pid)
                .filter(|known| known.inode == entry.ino())
            {
                Some(known) => drop(self.others.insert(pid, *known)),
                None => due.push((pid, entry.ino())),
            }
        }

        due.sort_by_key(|(pid, _)| Reverse(*pid));
        due.truncate(NEW_PROCESSES_MAX);
        let mut found = Vec::new();
        for (pid, inode) in due {
            if let Some(stat) = Stat::read(&self.root, pid) {
                let start = stat.start;
                self.others.insert(pid, Other { inode, start });
                found.push((pid, stat));
            }
        }
        found.sort_by_key(|(pid, stat)| (stat.start, *pid));
        found
    }

    /// Gives series to as many jobs as the limits allow. A job that has them keeps them.
    fn admit(&mut self) {
        let mut by_user = HashMap::<u32, usize>::new();
        for ((_, uid), job) in &self.jobs {
            *by_user.entry(*uid).or_default() += usize::from(job.has_series);
        }
        let mut total: usize = by_user.values().sum();
        for ((_, uid), job) in &mut self.jobs {
            let count = by_user.entry(*uid).or_default();
            if !job.has_series && total < JOBS_MAX && *count < JOBS_PER_USER_MAX {
                job.has_series = true;
                *count += 1;
                total += 1;
            }
        }
        self.omitted = self.jobs.len() - total;
    }
}

impl Job {
    /// Returns `None` if the supervisor is hidden or gone, or belongs to another user than its reporter.
    fn start(root: &Root, grant: &LocalJob) -> Option<Job> {
        let process = grant.process?;
        let stat = Stat::read(root, process.pid)?;
        let owner = ProcessInfo::new(root, process.pid).credentials()?.uid;
        (owner == process.uid).then(|| Job {
            grant: grant.clone(),
            start_time: boot_time(root)
                .map(|boot| boot + stat.start as f64 / root.ticks_per_second()),
            members: [(process.pid, stat)].into(),
            exited_ticks: 0,
            ticks: 0,
            memory_peak: 0,
            cgroup: job_cgroup(root, process.pid),
            has_series: false,
        })
    }

    /// Zombies do not count, because a container's init may never wait for them.
    fn is_running(&self) -> bool {
        self.members.values().any(|stat| !stat.has_exited)
    }

    /// Reads the members again, and removes those that have exited.
    fn refresh(&mut self, root: &Root) {
        let previous = std::mem::take(&mut self.members);
        for (pid, old) in &previous {
            let new = Stat::read(root, *pid).filter(|new| new.start == old.start);
            self.members.extend(new.map(|new| (*pid, new)));
        }

        for (pid, stat) in &previous {
            let ancestors = std::iter::successors(Some(*pid), |p| Some(previous.get(p)?.parent));
            let mut ancestors = ancestors.take(previous.len());
            if !ancestors.any(|pid| self.members.contains_key(&pid)) {
                self.exited_ticks = self.exited_ticks.saturating_add(stat.ticks);
            }
        }
    }

    fn report(&mut self, uid: u32, root: &Root) -> Report {
        let sum = |field: fn(&Stat) -> u64| {
            let values = self.members.values().map(field);
            values.fold(0, u64::saturating_add)
        };
        let memory = sum(|stat| stat.resident_pages).saturating_mul(root.page_bytes());
        let ticks = sum(|stat| stat.ticks).saturating_add(self.exited_ticks);
        // The sum dips if a child exits between the reads of its parent and of itself.
        self.ticks = self.ticks.max(ticks);
        self.memory_peak = self.memory_peak.max(memory);

        let mut reading = Reading {
            cpu_seconds: Some(self.ticks as f64 / root.ticks_per_second()),
            cpu_limit: Some(self.grant.cpus.into()).filter(|cpus| *cpus > 0.0),
            memory: Some(memory),
            memory_peak: Some(self.memory_peak),
            memory_limit: Some(self.grant.memory).filter(|bytes| *bytes > 0),
            start_time: self.start_time,
            ..Reading::default()
        };
        if let Some(path) = &self.cgroup {
            // The cgroup can be gone at any time, and the job's other figures hold without it.
            let (hierarchy, mut reader) = (Hierarchy::detect(root), Reader::new(root));
            hierarchy.read_activity(path, &mut reader, &mut reading);
            reading.oom_kills = hierarchy.kills(path, &mut reader);
        }
        Report {
            workload: Workload {
                kind: WorkloadKind::Job,
                id: self.grant.id.clone(),
                name: Some(self.grant.name.clone()).filter(|name| !name.is_empty()),
                user: None,
            },
            uid: Some(uid),
            reading: self.has_series.then_some(reading),
            members: Members::Pids(self.members.keys().copied().collect()),
        }
    }
}

impl Stat {
    fn read(root: &Root, pid: u32) -> Option<Stat> {
        let line = read_prefix(&root.path(&format!("proc/{pid}/stat")), STAT_BYTES_MAX)?;
        let name_end = line.iter().rposition(|byte| *byte == b')')?;
        let fields: Vec<_> = split_fields(&line[name_end + 1..]).collect();
        // The numbers are those of proc_pid_stat(5), in which the name is field 2.
        let field = |number: usize| parse_u64(fields.get(number - 3)?);
        let times = [field(14)?, field(15)?, field(16)?, field(17)?];
        Some(Stat {
            has_exited: *fields.first()? == b"Z" && field(20)? <= 1,
            parent: field(4)?.try_into().ok()?,
            ticks: times.into_iter().fold(0, u64::saturating_add),
            start: field(22)?,
            resident_pages: field(24)?,
        })
    }
}

/// Returns the cgroup that a supervisor has created beside its own, if it has.
fn job_cgroup(root: &Root, supervisor: u32) -> Option<String> {
    let cgroups = ProcessInfo::new(root, supervisor).cgroups();
    let scope = cgroups
        .iter()
        .find_map(|path| path.strip_suffix("/peermon-supervisor"))?;
    Some(format!("{scope}/peermon-job"))
}

/// Returns the Unix time of the boot. `/proc/stat` has it too, but only in whole seconds.
fn boot_time(root: &Root) -> Option<f64> {
    let uptime = read_bounded(&root.path("proc/uptime"), FILE_BYTES_MAX).ok()??;
    let uptime = str::from_utf8(split_fields(&uptime).next()?).ok()?;
    let now = std::time::UNIX_EPOCH.elapsed().ok()?;
    Some(now.as_secs_f64() - uptime.parse::<f64>().ok()?)
}

#[cfg(test)]
mod tests {
    use super::*;
    use peermon_api::workloads::JobProcess;
    use std::fs;

    /// An invented `/proc`, whose processes start in the order of their IDs.
    struct Host {
        directory: tempfile::TempDir,
        granted: Vec<LocalJob>,
        jobs: RunJobs,
    }

    impl Host {
        fn new() -> Host {
            let directory = tempfile::tempdir().expect("a directory");
            let jobs = RunJobs::new(&Root::host_at(directory.path()), &LocalJobs::default());
            let host = Host {
                directory,
                granted: Vec::new(),
                jobs,
            };
            host.process(1, 0, 0, 0);
            host
        }

        fn process(&self, pid: u32, parent: u32, uid: u32, ticks: u64) {
            let path = self.directory.path().join(format!("proc/{pid}"));
            fs::create_dir_all(&path).expect("a directory");
            let stat = format!(
                "{pid} (sh) S {parent} 0 {pid} 0 0 0 0 0 0 0 {ticks} 0 0 0 0 0 1 0 {pid} 0 1"
            );
            let status = format!("PPid:\t{parent}\nUid:\t{uid}\nGid:\t0\n");
            fs::write(path.join("stat"), stat).expect("a file");
            fs::write(path.join("status"), status).expect("a file");
        }

        fn grant(&mut self, pid: u32, uid: u32) {
            self.granted.push(LocalJob {
                id: format!("run-{pid:08x}"),
                process: Some(JobProcess { pid, uid }),
                ..LocalJob::default()
            });
        }

        fn exit(&self, pid: u32) {
            fs::remove_dir_all(self.directory.path().join(format!("proc/{pid}")))
                .expect("a process");
        }

        fn reports(&mut self) -> Vec<Report> {
            let mut reports = Vec::new();
            self.jobs.granted.set(self.granted.clone());
            self.jobs.update(&mut reports);
            reports
        }

        fn ticks(&mut self) -> Vec<u64> {
            self.reports();
            self.jobs.jobs.values().map(|job| job.ticks).collect()
        }
    }

    #[test]
    fn time_of_exited_processes_is_counted_once() {
        let mut host = Host::new();
        host.grant(10, 1000);
        host.process(10, 1, 1000, 1);
        host.process(11, 10, 1000, 20);
        host.process(12, 10, 1000, 300);
        assert_eq!(host.ticks(), [321]);

        // The supervisor has waited for 11, and is then killed.
        host.exit(11);
        host.process(10, 1, 1000, 21);
        host.process(12, 10, 1000, 400);
        assert_eq!(host.ticks(), [421]);
        host.process(12, 1, 1000, 400);
        assert_eq!(host.ticks(), [421]);

        host.exit(10);
        host.process(12, 1, 1000, 500);
        assert_eq!(host.ticks(), [521]);
        host.exit(12);
        assert!(host.ticks().is_empty());
    }

    #[test]
    fn processes_that_were_seen_before_their_job_are_counted() {
        let mut host = Host::new();
        host.grant(5, 1000);
        host.process(5, 1, 1000, 7);
        host.process(10, 1, 1000, 1);
        host.process(11, 10, 1000, 20);
        assert_eq!(host.ticks(), [7]);

        host.grant(10, 1000);
        assert_eq!(host.ticks(), [7, 21]);
    }

    #[test]
    fn job_of_only_zombies_has_ended() {
        let mut host = Host::new();
        host.grant(10, 1000);
        host.process(10, 1, 1000, 0);
        host.process(11, 10, 1000, 0);
        assert_eq!(host.reports().len(), 1);

        host.exit(10);
        let stat = host.directory.path().join("proc/11/stat");
        let running = fs::read_to_string(&stat).expect("a process");
        fs::write(&stat, running.replace(") S ", ") Z ")).expect("a file");
        assert!(host.reports().is_empty());
    }

    #[test]
    fn job_cannot_name_another_user_s_process() {
        let mut host = Host::new();
        host.process(10, 1, 2000, 0);
        host.grant(10, 1000);
        assert!(host.reports().is_empty());
    }

    #[test]
    fn one_user_cannot_take_all_series() {
        let mut host = Host::new();
        for pid in 100..300 {
            host.process(pid, 1, 1000, 0);
            host.grant(pid, 1000);
        }
        host.reports();
        host.process(300, 1, 2000, 0);
        host.grant(300, 2000);
        let reports = host.reports();
        assert!(reports.last().is_some_and(|last| last.reading.is_some()));
        assert_eq!(host.jobs.omitted(), 200 - JOBS_PER_USER_MAX);
    }
}
