//! Recognises the jobs of `peermon run`, which have no cgroup.
//!
//! `peermon run` puts a [`RunMarker`] before its command, where anybody can read it in the arguments
//! of the shell. The job is that shell, its descendants and the rest of its session. Its owner is
//! the shell's real user ID, so a user who forges a marker only misnames their own processes.

use super::{GpuJob, Members, Reading, Report};
use crate::limits::FILE_BYTES_MAX;
use crate::process_info::ProcessInfo;
use peermon_host::Root;
use peermon_host::file::{read_bounded, read_prefix};
use peermon_host::text::{parse_u64, split_fields};
use peermon_model::{Workload, WorkloadKind};
use std::cmp::Reverse;
use std::collections::{BTreeMap, HashMap};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::DirEntryExt;

/// The start of a marker. `true` ignores its arguments in every shell.
const MARKER: &str = "true peermon-job ";
/// Commands that run the program after them, and words that say nothing about a job.
const WRAPPERS: [&str; 5] = ["env", "exec", "nice", "nohup", "time"];
const KEYWORDS: [&str; 6] = ["export", "for", "if", "set", "source", "while"];
/// The length of a job's name.
const NAME_BYTES_MAX: usize = 32;
/// The jobs that have series, and those of one user.
const JOBS_MAX: usize = 128;
const JOBS_PER_USER_MAX: usize = 64;
/// New processes that one run examines, at about 15 µs each. The others wait for the next run.
const NEW_PROCESSES_MAX: usize = 2048;
/// The size of `/proc/PID/stat`.
const STAT_BYTES_MAX: usize = 2048;

/// What `peermon run` tells the collector about a job.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RunMarker {
    /// `run-` and eight hexadecimal digits.
    pub id: String,
    /// The node that should report the job. Others can see it too if that node is a container.
    pub node: String,
    /// The program's name, or empty.
    pub name: String,
    /// The requested CPUs.
    pub cpus: Option<u32>,
    /// The requested memory in bytes.
    pub memory: Option<u64>,
    /// The GPUs that it was given, as it names them to the GPU runtime.
    pub gpus: Vec<String>,
}

impl RunMarker {
    /// Returns the name of the first program in a command. It has no arguments or variables, which
    /// can hold secrets, and is empty if in doubt.
    pub fn program_name(command: &str) -> String {
        let commands = command.split("&&").map(str::trim_start);
        let first = commands.into_iter().find(|text| !text.starts_with("cd "));
        let mut words = first.unwrap_or_default().split([' ', '\t', '\n', ';']);
        let word = words.find(|word| !WRAPPERS.contains(word));
        let word = word.filter(|word| !word.starts_with('-') && !KEYWORDS.contains(word));
        let path = word.filter(|word| !word.contains('='));
        let name = path.and_then(|path| path.rsplit('/').next());
        name.filter(|name| is_name(name)).unwrap_or_default().into()
    }

    /// Returns the text to put before the script of the job's shell, which must outlive the job.
    pub fn prefix(&self) -> String {
        let mut text = format!("{MARKER}{}", self.id);
        let fields = [
            ("node", Some(self.node.clone()).filter(|n| is_word(n))),
            ("name", Some(self.name.clone()).filter(|n| is_name(n))),
            ("cpus", self.cpus.map(|cpus| cpus.to_string())),
            ("memory", self.memory.map(|bytes| bytes.to_string())),
            ("gpus", Some(self.gpus.join("+")).filter(|g| is_word(g))),
        ];
        for (key, value) in fields {
            text.extend(value.map(|value| format!(" {key}={value}")));
        }
        text + "; "
    }

    pub(crate) fn parse(command: &str) -> Option<RunMarker> {
        let (fields, _) = command.strip_prefix(MARKER)?.split_once(';')?;
        let mut fields = fields.split(' ');
        let id = fields.next()?;
        let digits = id.strip_prefix("run-")?;
        if digits.len() != 8 || !digits.bytes().all(|byte| byte.is_ascii_hexdigit()) {
            return None;
        }

        let mut marker = RunMarker {
            id: id.into(),
            ..RunMarker::default()
        };
        for field in fields.filter_map(|field| field.split_once('=')) {
            match field {
                ("node", node) => marker.node = node.into(),
                ("name", name) if is_name(name) => marker.name = name.into(),
                ("cpus", cpus) => marker.cpus = cpus.parse().ok().filter(|n| *n > 0),
                ("gpus", gpus) => marker.gpus = gpus.split('+').map(String::from).collect(),
                ("memory", bytes) => marker.memory = bytes.parse().ok().filter(|n| *n > 0),
                _ => {}
            }
        }
        Some(marker)
    }
}

fn is_word(text: &str) -> bool {
    let is_safe = |byte: u8| byte.is_ascii_alphanumeric() || b"._+-".contains(&byte);
    !text.is_empty() && text.bytes().all(is_safe)
}

fn is_name(text: &str) -> bool {
    is_word(text) && text.len() <= NAME_BYTES_MAX
}

/// The jobs of `peermon run` on this node.
pub(super) struct RunJobs {
    root: Root,
    /// This node's name, or empty to accept every job.
    node: String,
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
    /// A process is examined twice, because it may not have started its shell the first time.
    is_settled: bool,
}

struct Job {
    marker: RunMarker,
    /// The session that its shell leads.
    session: Option<u32>,
    start_time: Option<f64>,
    members: BTreeMap<u32, Stat>,
    /// The CPU time of the members that have exited with no member to inherit it, in clock ticks.
    exited_ticks: u64,
    /// The highest CPU time so far, in clock ticks.
    ticks: u64,
    memory_peak: u64,
    has_series: bool,
}

/// Fields of `/proc/PID/stat`.
#[derive(Clone, Copy)]
struct Stat {
    is_shell: bool,
    /// Whether it is a zombie, and no other thread of it is left.
    has_exited: bool,
    parent: u32,
    session: u32,
    /// Its CPU time and that of the children that it has waited for, in clock ticks.
    ticks: u64,
    /// In clock ticks since boot.
    start: u64,
    resident_pages: u64,
}

impl RunJobs {
    pub(super) fn new(root: &Root, node: &str) -> RunJobs {
        RunJobs {
            root: root.clone(),
            node: node.into(),
            others: HashMap::new(),
            jobs: BTreeMap::new(),
            omitted: 0,
        }
    }

    /// Appends a report for each running job.
    pub(super) fn update(&mut self, reports: &mut Vec<Report>) {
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

    pub(super) fn gpu_jobs(&self) -> std::sync::Arc<[GpuJob]> {
        let jobs = self.jobs.values().filter(|job| !job.marker.gpus.is_empty());
        let describe = |job: &Job| GpuJob {
            pids: job.members.keys().copied().collect(),
            gpus: job.marker.gpus.clone(),
        };
        jobs.map(describe).collect()
    }

    /// Returns the number of jobs that a limit leaves without series.
    pub(super) fn omitted(&self) -> usize {
        self.omitted
    }

    fn adopt_new_processes(&mut self) {
        let mut job_of = HashMap::new();
        let mut job_of_session = HashMap::new();
        for (key, job) in &self.jobs {
            job_of.extend(job.members.keys().map(|pid| (*pid, key.clone())));
            job_of_session.extend(job.session.map(|session| (session, key.clone())));
        }

        for (pid, stat) in self.read_new_processes(|pid| job_of.contains_key(&pid)) {
            let inherited = job_of.get(&stat.parent);
            let inherited = inherited.or_else(|| job_of_session.get(&stat.session));
            let Some(key) = inherited.cloned().or_else(|| self.start_job(pid, &stat)) else {
                continue;
            };
            if let Some(job) = self.jobs.get_mut(&key) {
                job.members.insert(pid, stat);
                job_of_session.extend(job.session.map(|session| (session, key.clone())));
                job_of.insert(pid, key);
                self.others.remove(&pid);
            }
        }
    }

    /// Returns the processes that are not settled, with parents before their children.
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
            let inode = entry.ino();
            let known = previous.get(&pid).filter(|known| known.inode == inode);
            self.others.extend(known.map(|known| (pid, *known)));
            if !known.is_some_and(|known| known.is_settled) {
                let is_settled = known.is_some();
                due.push((pid, Other { inode, is_settled }));
            }
        }

        due.sort_by_key(|(pid, other)| (other.is_settled, Reverse(*pid)));
        due.truncate(NEW_PROCESSES_MAX);
        let read = |(pid, _): &(u32, Other)| Some((*pid, Stat::read(&self.root, *pid)?));
        let mut found: Vec<_> = due.iter().filter_map(read).collect();
        self.others.extend(due);
        found.sort_by_key(|(pid, stat)| (stat.start, *pid));
        found
    }

    /// Returns the key of the job whose shell this process is, after adding the job if it is new.
    fn start_job(&mut self, pid: u32, stat: &Stat) -> Option<(String, u32)> {
        // Reading the arguments takes a lock on the process's memory, so others are left alone.
        if !stat.is_shell {
            return None;
        }
        let process = ProcessInfo::new(&self.root, pid);
        let marker = RunMarker::parse(process.arguments().get(2)?)?;
        if !self.node.is_empty() && !marker.node.is_empty() && marker.node != self.node {
            return None;
        }

        // A set-user-ID program can take root's ID and keep the arguments that its caller chose.
        // Its parent is then that caller, or init.
        let uid = process.credentials()?.uid;
        let parent = ProcessInfo::new(&self.root, stat.parent).credentials()?;
        if stat.parent <= 1 || (parent.uid != uid && parent.uid != 0) {
            return None;
        }

        let key = (marker.id.clone(), uid);
        self.jobs.entry(key.clone()).or_insert_with(|| Job {
            marker,
            session: (stat.session == pid).then_some(pid),
            start_time: boot_time(&self.root)
                .map(|boot| boot + stat.start as f64 / self.root.ticks_per_second()),
            members: BTreeMap::new(),
            exited_ticks: 0,
            ticks: 0,
            memory_peak: 0,
            has_series: false,
        });
        Some(key)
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

        let reading = Reading {
            cpu_seconds: Some(self.ticks as f64 / root.ticks_per_second()),
            cpu_limit: self.marker.cpus.map(f64::from),
            memory: Some(memory),
            memory_peak: Some(self.memory_peak),
            memory_limit: self.marker.memory,
            start_time: self.start_time,
            ..Reading::default()
        };
        Report {
            workload: Workload {
                kind: WorkloadKind::Job,
                id: self.marker.id.clone(),
                name: Some(self.marker.name.clone()).filter(|name| !name.is_empty()),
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
            is_shell: line[..name_end].ends_with(b"sh"),
            has_exited: *fields.first()? == b"Z" && field(20)? <= 1,
            parent: field(4)?.try_into().ok()?,
            session: field(6)?.try_into().ok()?,
            ticks: times.into_iter().fold(0, u64::saturating_add),
            start: field(22)?,
            resident_pages: field(24)?,
        })
    }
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
    use std::fs;
    use std::io::{BufRead, BufReader};
    use std::process::{Command, Stdio};

    fn marker(number: u32) -> RunMarker {
        RunMarker {
            id: format!("run-{number:08x}"),
            node: "n1".into(),
            name: "solver".into(),
            cpus: Some(4),
            memory: Some(1 << 30),
            gpus: vec!["GPU-a1".into(), "GPU-b2".into()],
        }
    }

    /// An invented `/proc`, in which process 2 is root's sshd and process 3 belongs to user 1000.
    struct Host {
        directory: tempfile::TempDir,
        jobs: RunJobs,
    }

    impl Host {
        fn new() -> Host {
            let directory = tempfile::tempdir().expect("a directory");
            let jobs = RunJobs::new(&Root::host_at(directory.path()), "n1");
            let host = Host { directory, jobs };
            host.process(1, 0, 0, 0, "");
            host.process(2, 1, 0, 0, "");
            host.process(3, 2, 1000, 0, "");
            host
        }

        /// Writes a shell that leads its own session.
        fn process(&self, pid: u32, parent: u32, uid: u32, ticks: u64, command: &str) {
            let path = self.directory.path().join(format!("proc/{pid}"));
            fs::create_dir_all(&path).expect("a directory");
            let stat = format!(
                "{pid} (sh) S {parent} 0 {pid} 0 0 0 0 0 0 0 {ticks} 0 0 0 0 0 1 0 {pid} 0 1"
            );
            for (file, text) in [
                ("stat", stat),
                ("status", format!("PPid:\t{parent}\nUid:\t{uid}\nGid:\t0\n")),
                ("cmdline", format!("sh\0-c\0{command}\0")),
            ] {
                fs::write(path.join(file), text).expect("a file");
            }
        }

        fn exit(&self, pid: u32) {
            fs::remove_dir_all(self.directory.path().join(format!("proc/{pid}")))
                .expect("a process");
        }

        fn reports(&mut self) -> Vec<Report> {
            let mut reports = Vec::new();
            self.jobs.update(&mut reports);
            reports
        }

        fn ticks(&mut self) -> Vec<u64> {
            self.reports();
            self.jobs.jobs.values().map(|job| job.ticks).collect()
        }
    }

    #[test]
    fn name_has_no_arguments_or_variables() {
        for (command, name) in [
            ("./bin/solver --key secret", "solver"),
            ("cd /data && python3 train.py", "python3"),
            ("cd / && exec nohup prog", "prog"),
            ("KEY=a/secret solver", ""),
            ("'my program'", ""),
            ("", ""),
        ] {
            assert_eq!(RunMarker::program_name(command), name);
        }
    }

    #[test]
    fn real_shells_keep_the_marker_and_the_exit_code() {
        for shell in ["sh", "bash"] {
            let marker = marker(std::process::id());
            let command = format!("{}echo; read line; exit 7", marker.prefix());
            let mut child = Command::new(shell)
                .args(["-c", &command])
                .stdin(Stdio::piped())
                .stdout(Stdio::piped())
                .spawn()
                .expect("a shell");
            let mut output = BufReader::new(child.stdout.take().expect("a pipe"));
            output.read_line(&mut String::new()).expect("a line");

            let arguments = ProcessInfo::new(&Root::host(), child.id()).arguments();
            assert_eq!(RunMarker::parse(&arguments[2]), Some(marker), "{shell}");
            assert!(Stat::read(&Root::host(), child.id()).is_some_and(|stat| stat.is_shell));
            assert_eq!(child.wait().expect("a status").code(), Some(7));
        }
    }

    #[test]
    fn time_of_exited_processes_is_counted_once() {
        let mut host = Host::new();
        host.process(10, 3, 1000, 1, &marker(1).prefix());
        host.process(11, 10, 1000, 20, "");
        host.process(12, 10, 1000, 300, "");
        assert_eq!(host.ticks(), [321]);

        // The shell has waited for 11, and 12 has become a daemon.
        host.exit(11);
        host.process(10, 3, 1000, 21, &marker(1).prefix());
        host.process(12, 1, 1000, 400, "");
        assert_eq!(host.ticks(), [421]);

        host.exit(10);
        host.process(12, 1, 1000, 500, "");
        assert_eq!(host.ticks(), [521]);
        host.exit(12);
        assert!(host.ticks().is_empty());
    }

    #[test]
    fn job_of_only_zombies_has_ended() {
        let mut host = Host::new();
        host.process(10, 3, 1000, 0, &marker(1).prefix());
        host.process(11, 10, 1000, 0, "");
        assert_eq!(host.reports().len(), 1);

        host.exit(10);
        let stat = host.directory.path().join("proc/11/stat");
        let running = fs::read_to_string(&stat).expect("a process");
        fs::write(&stat, running.replace(") S ", ") Z ")).expect("a file");
        assert!(host.reports().is_empty());
    }

    #[test]
    fn forged_markers_cannot_name_another_owner() {
        let mut host = Host::new();
        let genuine = marker(1).prefix();
        host.process(10, 2, 2000, 0, &genuine);
        // User 1000 copies it, runs it as root through a set-user-ID program, and orphans that.
        host.process(
            11,
            3,
            1000,
            0,
            &genuine.replace(" name=", " user=root name="),
        );
        host.process(12, 3, 0, 0, &genuine);
        host.process(13, 1, 0, 0, &genuine);
        // A Slurm job's ID, and the job of a container on this host.
        host.process(14, 3, 1000, 0, "true peermon-job 4711; ");
        host.process(15, 3, 1000, 0, &marker(2).prefix().replace("n1", "n2"));

        let reports = host.reports();
        let owners: Vec<_> = reports.iter().map(|r| (&*r.workload.id, r.uid)).collect();
        let id = "run-00000001";
        assert_eq!(owners, [(id, Some(1000)), (id, Some(2000))]);
    }

    #[test]
    fn one_user_cannot_take_all_series() {
        let mut host = Host::new();
        for pid in 100..300 {
            host.process(pid, 3, 1000, 0, &marker(pid).prefix());
        }
        host.reports();
        host.process(300, 2, 2000, 0, &marker(300).prefix());
        let reports = host.reports();
        assert!(reports.last().is_some_and(|last| last.reading.is_some()));
        assert_eq!(host.jobs.omitted(), 200 - JOBS_PER_USER_MAX);
    }
}
