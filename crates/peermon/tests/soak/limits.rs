//! Keeps each daemon under the memory limit of the packaged unit.

use anyhow::Result;
use peermon_testbed::{Daemon, MemoryCgroup, report};
use std::fs;

/// A cgroup for each daemon, with the process that was last moved into it.
pub(super) struct Limits(Vec<(MemoryCgroup, Option<u32>)>);

impl Limits {
    pub(super) fn new(count: usize) -> Result<Limits> {
        let cgroups = (0..count).map(|_| Ok((MemoryCgroup::create()?, None)));
        Ok(Limits(cgroups.collect::<Result<_>>()?))
    }

    /// Moves the daemons that have started since the last call into their cgroups.
    pub(super) fn apply(&mut self, daemons: &[Daemon]) -> Result<()> {
        for ((cgroup, moved), daemon) in self.0.iter_mut().zip(daemons) {
            if let Some(pid) = daemon.pid()
                && moved.replace(pid) != Some(pid)
            {
                fs::write(cgroup.processes_file(), pid.to_string())?;
            }
        }
        Ok(())
    }

    pub(super) fn report(&self) -> Result<()> {
        let mut peak = 0;
        for (cgroup, _) in &self.0 {
            peak = peak.max(cgroup.peak()? >> 20);
        }
        report(&format!(
            "highest memory use of a daemon, with its page cache: {peak} MiB"
        ));
        Ok(())
    }
}
