//! The cgroups and configuration of the daemons in a soak test.

use anyhow::Result;
use peermon_scenario::{Soak, node_name};
use peermon_testbed::{DaemonSpec, MemoryCgroup};
use std::path::{Path, PathBuf};

/// What a soak test needs before its daemons start, and until they have ended.
pub(super) struct Setup<'a> {
    pub(super) soak: Soak,
    pub(super) directory: &'a Path,
    pub(super) cgroups: Vec<MemoryCgroup>,
    /// Without a CPU cgroup, the workers of a daemon would yield to all other daemons and clients.
    cpu_files: Vec<PathBuf>,
}

impl<'a> Setup<'a> {
    pub(super) fn new(soak: Soak, directory: &'a Path) -> Result<Setup<'a>> {
        let cgroups = (0..soak.nodes).map(|_| MemoryCgroup::create());
        let mut cgroups: Vec<_> = cgroups.collect::<Result<_>>()?;
        let cpu_files = cgroups.iter_mut().map(MemoryCgroup::add_cpu_weight);
        Ok(Setup {
            soak,
            directory,
            cpu_files: cpu_files.collect::<Result<_>>()?,
            cgroups,
        })
    }

    /// Gives the daemon of `node` all features, and the memory limit and CPU weight of the packaged unit.
    pub(super) fn extend(&self, node: usize, mut spec: DaemonSpec) -> DaemonSpec {
        // `ip netns exec` hides the cgroups, in which the daemon finds its limit and the containers.
        spec.wrapper = vec![
            "nsenter".into(),
            format!("--mount=/proc/{}/ns/mnt", std::process::id()),
            "sh".into(),
            "-c".into(),
            r#"echo $$ >"$0" && echo $$ >"$1" && shift && exec "$@""#.into(),
            self.cgroups[node - 1]
                .processes_file()
                .display()
                .to_string(),
            self.cpu_files[node - 1].display().to_string(),
        ];
        let directory = self.directory.join(node_name(node));
        spec.with_config(
            &include_str!("soak/peermon.toml").replace("@DIR@", &directory.to_string_lossy()),
        )
    }
}
