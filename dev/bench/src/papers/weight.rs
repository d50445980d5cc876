//! Divides the CPU among processes as systemd does among units.

use anyhow::{Context, Result};
use peermon_testbed::{Daemon, MemoryCgroup};
use std::fs;
use std::path::{Path, PathBuf};

/// The weight of a unit that sets none, such as the users' slice.
pub(super) const DEFAULT_WEIGHT: usize = 100;

/// A cgroup with a CPU weight. On drop, its processes return to the cgroup that the first came from.
pub(super) struct CpuGroup {
    path: PathBuf,
    origin: PathBuf,
}

impl CpuGroup {
    /// Moves this process to a group of the default weight. Its threads and children then share that weight, as
    /// everything that users start does.
    pub(super) fn for_benchmark() -> Result<CpuGroup> {
        CpuGroup::new(std::process::id(), DEFAULT_WEIGHT)
    }

    /// Moves a daemon to a group with the weight of the packaged unit.
    pub(super) fn for_daemon(daemon: &Daemon) -> Result<CpuGroup> {
        let pid = daemon.pid().context("the daemon has stopped")?;
        CpuGroup::new(pid, MemoryCgroup::CPU_WEIGHT)
    }

    /// Moves a process to a new group at the top of the hierarchy.
    pub(super) fn new(pid: u32, weight: usize) -> Result<CpuGroup> {
        let is_version_2 = Path::new("/sys/fs/cgroup/cgroup.controllers").exists();
        let (root, controller, file, value) = match is_version_2 {
            true => ("/sys/fs/cgroup", "", "cpu.weight", weight),
            false => (
                "/sys/fs/cgroup/cpu",
                "cpu",
                "cpu.shares",
                weight * 1024 / DEFAULT_WEIGHT,
            ),
        };
        let memberships = fs::read_to_string(format!("/proc/{pid}/cgroup"))?;
        let origin = memberships.lines().find_map(|line| {
            let (controllers, path) = line.split_once(':')?.1.split_once(":/")?;
            controllers
                .split(',')
                .any(|name| name == controller)
                .then_some(path)
        });

        let group = CpuGroup {
            path: Path::new(root).join(format!("peermon-weight-{pid}")),
            origin: Path::new(root).join(origin.context("there is no CPU controller")?),
        };
        fs::create_dir(&group.path).context("cannot create a CPU cgroup")?;
        fs::write(group.path.join(file), value.to_string())?;
        fs::write(group.path.join("cgroup.procs"), pid.to_string())?;
        Ok(group)
    }
}

impl Drop for CpuGroup {
    fn drop(&mut self) {
        let members = fs::read_to_string(self.path.join("cgroup.procs")).unwrap_or_default();
        for pid in members.lines() {
            fs::write(self.origin.join("cgroup.procs"), pid).ok();
        }
        fs::remove_dir(&self.path).ok();
    }
}
