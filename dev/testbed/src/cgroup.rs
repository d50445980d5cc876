use crate::wait::unique_name;
use anyhow::Result;
use std::fs;
use std::path::{Path, PathBuf};

/// `MemoryMax=` in the packaged unit.
const MEMORY_MAX: usize = 256 << 20;

/// A cgroup with the memory limit of the packaged unit and no swap, which is removed on drop.
#[derive(Debug)]
pub struct MemoryCgroup {
    path: PathBuf,
    peak_file: &'static str,
}

impl MemoryCgroup {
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
        let limit = MEMORY_MAX.to_string();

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
        let cgroup = MemoryCgroup { path, peak_file };
        cgroup.peak()?;
        Ok(cgroup)
    }

    /// Returns the file to which a process ID is written to move the process into the cgroup.
    pub fn processes_file(&self) -> PathBuf {
        self.path.join("cgroup.procs")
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
        fs::remove_dir(&self.path).ok();
    }
}
