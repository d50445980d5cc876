use crate::wait::unique_name;
use anyhow::{Context, Result};
use std::fs;
use std::path::{Path, PathBuf};

/// A cgroup with the memory limit of the packaged unit and no swap, which is removed on drop.
#[derive(Debug)]
pub struct MemoryCgroup {
    path: PathBuf,
    peak_file: &'static str,
    /// Its counterpart in the CPU hierarchy of version 1.
    cpu_path: Option<PathBuf>,
}

impl MemoryCgroup {
    /// `MemoryMax=` in the packaged unit, in bytes.
    pub const MEMORY_MAX: usize = 256 << 20;
    /// `CPUWeight=` in the packaged unit. The default of 100 is 1,024 shares in version 1.
    pub const CPU_WEIGHT: usize = 200;

    /// Creates the cgroup, in version 1 or 2.
    ///
    /// # Errors
    ///
    /// Fails without root privileges or the memory controller.
    pub fn create() -> Result<MemoryCgroup> {
        let name = unique_name();
        let memberships = fs::read_to_string("/proc/self/cgroup")?;
        let version_1 = memberships
            .lines()
            .find_map(|line| line.split_once(":memory:/"));
        let limit = MemoryCgroup::MEMORY_MAX.to_string();

        if let Some((_, own)) = version_1 {
            let path = Path::new("/sys/fs/cgroup/memory").join(own).join(name);
            let cgroup = MemoryCgroup::at(path, "memory.max_usage_in_bytes")?;
            fs::write(cgroup.path.join("memory.limit_in_bytes"), limit)?;
            fs::write(cgroup.path.join("memory.swappiness"), "0")?;
            return Ok(cgroup);
        }
        // In version 2, a cgroup that has processes cannot limit its children, except at the root.
        let cgroup = MemoryCgroup::at(Path::new("/sys/fs/cgroup").join(name), "memory.peak")?;
        fs::write(cgroup.path.join("memory.max"), limit)?;
        // This file is missing if the kernel has no swap.
        fs::write(cgroup.path.join("memory.swap.max"), "0").ok();
        Ok(cgroup)
    }

    fn at(path: PathBuf, peak_file: &'static str) -> Result<MemoryCgroup> {
        fs::create_dir(&path)?;
        let cgroup = MemoryCgroup {
            path,
            peak_file,
            cpu_path: None,
        };
        cgroup.peak()?;
        Ok(cgroup)
    }

    /// Returns the file to which a process ID is written to move the process into the cgroup.
    pub fn processes_file(&self) -> PathBuf {
        self.path.join("cgroup.procs")
    }

    /// Adds the CPU weight of the packaged unit. Returns another file to which a process ID must then be written.
    ///
    /// # Errors
    ///
    /// Fails without the CPU controller.
    pub fn add_cpu_weight(&mut self) -> Result<PathBuf> {
        let version_2 = self.path.join("cpu.weight");
        if version_2.exists() {
            fs::write(version_2, MemoryCgroup::CPU_WEIGHT.to_string())?;
            return Ok(self.processes_file());
        }
        let path = self
            .cpu_path
            .insert(Path::new("/sys/fs/cgroup/cpu").join(unique_name()));
        fs::create_dir(&path).context("cannot create a CPU cgroup")?;
        fs::write(
            path.join("cpu.shares"),
            (MemoryCgroup::CPU_WEIGHT * 1024 / 100).to_string(),
        )?;
        Ok(path.join("cgroup.procs"))
    }

    /// Returns the highest usage so far, in bytes.
    ///
    /// # Errors
    ///
    /// Fails if the kernel does not report it.
    pub fn peak(&self) -> Result<u64> {
        Ok(fs::read_to_string(self.path.join(self.peak_file))?
            .trim()
            .parse()?)
    }
}

impl Drop for MemoryCgroup {
    fn drop(&mut self) {
        for path in self.cpu_path.iter().chain([&self.path]) {
            fs::remove_dir(path).ok();
        }
    }
}
