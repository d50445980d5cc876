//! A cgroup that acts as a small machine.

use super::MEMORY;
use super::task::{Load, Task};
use anyhow::{Context, Result, ensure};
use peermon_testbed::{Daemon, DaemonSpec, TestDir};
use std::fs;
use std::io::Read;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

/// The period of the CPU quota, in microseconds. It is short compared with a job.
const PERIOD_MICROS: f64 = 50_000.0;
/// Moves the shell to the cgroups before `--`, and runs the command after it.
const ENTER: &str = r#"while [ "$1" != -- ]; do echo $$ >"$1/cgroup.procs" || exit; shift; done
shift; exec "$@""#;

/// Its processes are killed, and its cgroups removed, on drop.
pub(super) struct Machine {
    pub(super) name: String,
    cpus: f64,
    /// One directory in version 2, and one for each controller in version 1.
    cgroups: Vec<PathBuf>,
    daemon: Option<Daemon>,
    load: Option<Child>,
}

impl Machine {
    /// Starts `count` machines with `cpus` each, whose daemons form a cluster.
    pub(super) fn start_all(
        peermon: &Path,
        directory: &TestDir,
        count: usize,
        cpus: f64,
    ) -> Result<Vec<Machine>> {
        let mut machines: Vec<Machine> = Vec::new();
        for index in 0..count {
            let name = format!("m{index}");
            let mut machine = Machine {
                name,
                cpus,
                cgroups: Vec::new(),
                daemon: None,
                load: None,
            };
            let created = machine.create_cgroups();
            created.context("cannot create a cgroup")?;
            let seed = machines.first().and_then(Machine::daemon);
            machine.start_daemon(peermon, directory, seed)?;
            machines.push(machine);
        }
        Ok(machines)
    }

    pub(super) fn daemon(&self) -> Option<&Daemon> {
        self.daemon.as_ref()
    }

    /// Replaces the background load.
    pub(super) fn set_load(&mut self, load: &Load) -> Result<()> {
        kill(&mut self.load);
        let task = Task::Load {
            threads: load.threads,
            cpus: load.cpu * self.cpus,
            bytes: (load.memory * MEMORY as f64) as u64,
        };
        let mut command = self.worker(&task)?;
        self.load = Some(
            command
                .stdin(Stdio::piped())
                .stdout(Stdio::piped())
                .spawn()?,
        );
        Ok(())
    }

    /// Waits until the background load has its memory.
    pub(super) fn await_load(&mut self) -> Result<()> {
        let output = self.load.as_mut().and_then(|load| load.stdout.as_mut());
        let count = output.context("no load was set")?.read(&mut [0])?;
        ensure!(count == 1, "the load on {} has exited", self.name);
        Ok(())
    }

    /// Returns the command that runs `task` on this machine.
    pub(super) fn worker(&self, task: &Task) -> Result<Command> {
        let mut command = self.command();
        command.arg(std::env::current_exe()?).arg("speedup-worker");
        command.args(task.arguments());
        Ok(command)
    }

    fn command(&self) -> Command {
        let mut command = Command::new("sh");
        command.args(["-c", ENTER, "sh"]);
        command.args(&self.cgroups).arg("--");
        command
    }

    fn create_cgroups(&mut self) -> Result<()> {
        let root = Path::new("/sys/fs/cgroup");
        let name = format!("peermon-speedup-{}-{}", std::process::id(), self.name);
        let quota = (self.cpus * PERIOD_MICROS).round();
        if root.join("cgroup.controllers").exists() {
            let dir = self.create(root.join(name))?;
            fs::write(dir.join("cpu.max"), format!("{quota} {PERIOD_MICROS}"))?;
            fs::write(dir.join("memory.max"), MEMORY.to_string())?;
            // This file is missing if the kernel has no swap.
            fs::write(dir.join("memory.swap.max"), "0").ok();
            return Ok(());
        }

        let memberships = fs::read_to_string("/proc/self/cgroup")?;
        let own = memberships
            .lines()
            .find_map(|line| Some(line.split_once(":memory:/")?.1));
        let memory = self.create(root.join("memory").join(own.unwrap_or("")).join(&name))?;
        fs::write(memory.join("memory.limit_in_bytes"), MEMORY.to_string())?;
        fs::write(memory.join("memory.swappiness"), "0")?;
        let cpu = self.create(root.join("cpu").join(&name))?;
        fs::write(cpu.join("cpu.cfs_period_us"), PERIOD_MICROS.to_string())?;
        fs::write(cpu.join("cpu.cfs_quota_us"), quota.to_string())?;
        self.create(root.join("cpuacct").join(&name)).map(drop)
    }

    /// Creates a cgroup, unless it exists because two controllers share a tree.
    fn create(&mut self, dir: PathBuf) -> Result<PathBuf> {
        if !dir.exists() {
            fs::create_dir(&dir)?;
            self.cgroups.push(dir.clone());
        }
        Ok(dir)
    }

    fn start_daemon(
        &mut self,
        peermon: &Path,
        directory: &TestDir,
        seed: Option<&Daemon>,
    ) -> Result<()> {
        let mut spec = DaemonSpec::loopback(&self.name)?
            .joining(seed)
            .without_probes()
            .with_config("history.enabled = false");
        let enter = self.command();
        let words = std::iter::once(enter.get_program()).chain(enter.get_args());
        spec.wrapper = words.map(|word| word.display().to_string()).collect();
        // As process 1, the daemon takes the cgroup's limits for those of its node.
        spec.is_init = true;

        let daemon = Daemon::start(peermon, None, directory, spec)?;
        self.daemon = Some(daemon);
        Ok(())
    }
}

impl Drop for Machine {
    fn drop(&mut self) {
        kill(&mut self.load);
        self.daemon = None;
        for dir in &self.cgroups {
            // The daemon dies a moment after `unshare`.
            for _ in 0..100 {
                if fs::remove_dir(dir).is_ok() {
                    break;
                }
                std::thread::sleep(Duration::from_millis(50));
            }
        }
    }
}

fn kill(process: &mut Option<Child>) {
    if let Some(mut process) = process.take() {
        process.kill().ok();
        process.wait().ok();
    }
}
