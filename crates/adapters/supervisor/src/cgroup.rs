//! Gives a job a cgroup of its own, where its owner's systemd allows it.
//!
//! The supervisor moves itself into a new scope that is delegated to it, and starts the command in the cgroup
//! [`JOB_CGROUP`] below that. Its own presence keeps the job's counters readable after the job's end.

use peermon_job_report::FinalUsage;
use rustix::process::{getpid, getuid};
use std::fs::{self, File};
use std::io::{self, PipeWriter};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

const ROOT: &str = "/sys/fs/cgroup";
/// The daemon's collector of workloads looks for a job's cgroup by these names.
const SUPERVISOR_CGROUP: &str = "peermon-supervisor";
const JOB_CGROUP: &str = "peermon-job";
/// The time that systemd has to create the scope.
const MOVE_TIMEOUT: Duration = Duration::from_secs(3);

/// A process that stays in the cgroup of the login for as long as this exists.
///
/// When a user's last login has no process left, logind stops that user's systemd and all its scopes.
pub(crate) struct Anchor {
    _input: PipeWriter,
}

/// The cgroup of a job.
pub(crate) struct Cgroup(PathBuf);

impl Anchor {
    /// Returns `None` if this is no login of systemd with cgroup v2. The new process must not become a child of the supervisor.
    ///
    /// A login that is in any other cgroup, such as that of a Slurm job, must stay there.
    pub(crate) fn start() -> Option<Anchor> {
        let session = format!("/user.slice/user-{}.slice/session-", getuid().as_raw());
        if !own_cgroup()?.starts_with(&session)
            || !Path::new(ROOT).join("cgroup.controllers").exists()
        {
            return None;
        }
        let (output, input) = io::pipe().ok()?;
        let mut command = Command::new("cat");
        command
            .stdin(output)
            .stdout(Stdio::null())
            .stderr(Stdio::null());
        command.current_dir("/").process_group(0).spawn().ok()?;
        Some(Anchor { _input: input })
    }
}

impl Cgroup {
    /// Moves this process into a new scope, and creates the job's cgroup there.
    pub(crate) fn create(_: &Anchor, id: &str) -> io::Result<Cgroup> {
        let scope = enter_scope(id)?;
        let own = scope.join(SUPERVISOR_CGROUP);
        fs::create_dir(&own)?;
        fs::write(own.join("cgroup.procs"), "0")?;
        // Each is there only if it is delegated to the user. The CPU controller would change the job's share.
        let controllers = fs::read_to_string(scope.join("cgroup.controllers"))?;
        for name in controllers
            .split_whitespace()
            .filter(|name| ["memory", "io"].contains(name))
        {
            fs::write(scope.join("cgroup.subtree_control"), format!("+{name}"))?;
        }
        let job = scope.join(JOB_CGROUP);
        fs::create_dir(&job)?;
        Ok(Cgroup(job))
    }

    /// Has the kernel kill all processes of the job if they need more than `bytes`, with or without swap.
    pub(crate) fn limit_memory(&self, bytes: u64) -> io::Result<()> {
        if !self.0.join("memory.max").exists() {
            return Err(io::Error::other(
                "systemd does not delegate the memory controller to users",
            ));
        }
        fs::write(self.0.join("memory.max"), bytes.to_string())?;
        fs::write(self.0.join("memory.oom.group"), "1")?;
        // A kernel without swap accounting lacks the file.
        let swap = self.0.join("memory.swap.max");
        if swap.exists() {
            fs::write(swap, "0")?;
        }
        Ok(())
    }

    /// Opens the file to which a process writes `0` to enter the cgroup.
    pub(crate) fn entrance(&self) -> io::Result<File> {
        File::options()
            .write(true)
            .open(self.0.join("cgroup.procs"))
    }

    /// Returns the job's usage. Call it once all its processes have been waited for.
    pub(crate) fn usage(&self) -> FinalUsage {
        // The kernel adds a child's I/O to that of the process that waits for it. Users seldom have the I/O controller.
        let io = Path::new("/proc/self/io");
        let read = value(io, "read_bytes:").unwrap_or(0);
        let dirtied = value(io, "write_bytes:").unwrap_or(0);
        let peak = fs::read_to_string(self.0.join("memory.peak")).ok();
        let peak = peak.and_then(|text| text.trim().parse::<u64>().ok());
        FinalUsage {
            // The peak includes the page cache, which cannot be more than what the job has read and written.
            memory_peak: peak
                .map(|bytes| bytes.saturating_sub(read + dirtied))
                .filter(|bytes| *bytes > 0),
            oom_kills: value(&self.0.join("memory.events"), "oom_kill"),
            read,
            written: dirtied.saturating_sub(value(io, "cancelled_write_bytes:").unwrap_or(0)),
        }
    }
}

/// Returns the directory of the new scope.
fn enter_scope(id: &str) -> io::Result<PathBuf> {
    let pid = getpid().as_raw_pid().to_string();
    let unit = format!("peermon-{id}-{pid}.scope");
    let mut call = Command::new("busctl");
    call.args([
        "--user",
        &format!("--timeout={}", MOVE_TIMEOUT.as_secs()),
        "call",
    ]);
    call.args(["org.freedesktop.systemd1", "/org/freedesktop/systemd1"]);
    call.args(["org.freedesktop.systemd1.Manager", "StartTransientUnit"]);
    call.args(["ssa(sv)a(sa(sv))", &unit, "fail", "3"]);
    call.args(["PIDs", "au", "1", &pid, "Delegate", "b", "true"]);
    call.args(["CollectMode", "s", "inactive-or-failed", "0"]);
    let output = call.stdin(Stdio::null()).output()?;
    if !output.status.success() {
        let error = String::from_utf8_lossy(&output.stderr);
        return Err(io::Error::other(format!(
            "the user's systemd does not answer: {}",
            error.trim()
        )));
    }

    // The call only queues the move.
    let began = Instant::now();
    while began.elapsed() < MOVE_TIMEOUT {
        if let Some(path) = own_cgroup().filter(|path| path.ends_with(&unit)) {
            return Ok(format!("{ROOT}{path}").into());
        }
        std::thread::sleep(Duration::from_millis(2));
    }
    Err(io::Error::other(
        "the user's systemd has not created a scope",
    ))
}

fn own_cgroup() -> Option<String> {
    let text = fs::read_to_string("/proc/self/cgroup").ok()?;
    text.lines()
        .find_map(|line| Some(line.strip_prefix("0::")?.into()))
}

/// Returns the number after `key` in a file that has one pair on each line.
fn value(file: &Path, key: &str) -> Option<u64> {
    let text = fs::read_to_string(file).ok()?;
    text.lines()
        .find_map(|line| line.strip_prefix(key)?.strip_prefix(' ')?.parse().ok())
}
