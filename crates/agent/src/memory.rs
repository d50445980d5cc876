//! Creates the memory ledger from the limit of the daemon's cgroup.

use peermon_model::memory::Ledger;
use std::fs;
use std::path::Path;

/// Returns a ledger whose total suits this process.
pub(crate) fn ledger() -> Ledger {
    let memberships = fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
    let limit = cgroup_limit(&memberships, Path::new("/sys/fs/cgroup"));
    let system = rustix::system::sysinfo();
    let machine = (system.totalram as usize).saturating_mul(system.mem_unit as usize);

    let ledger = Ledger::within(limit, machine);
    tracing::debug!(?limit, total = ledger.total(), "created the memory ledger");
    ledger
}

/// Returns the lowest limit, in bytes, of the process's cgroup and those above it.
fn cgroup_limit(memberships: &str, mount: &Path) -> Option<usize> {
    let version_1 = memberships.lines().find_map(|l| l.split_once(":memory:/"));
    let (root, own, file) = match version_1 {
        Some((_, own)) => (mount.join("memory"), own, "memory.limit_in_bytes"),
        None => {
            let own = memberships.lines().find_map(|l| l.strip_prefix("0::/"))?;
            (mount.to_path_buf(), own, "memory.max")
        }
    };

    // In a container, only the top of the path may exist.
    let ancestors = Path::new(own).ancestors();
    let texts = ancestors.filter_map(|path| fs::read_to_string(root.join(path).join(file)).ok());
    texts.filter_map(|text| text.trim().parse().ok()).min()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lowest_limit_above_the_process_applies() -> std::io::Result<()> {
        let mount = tempfile::tempdir()?;
        for (file, text) in [
            ("a/memory.max", "300\n"),
            ("a/b/memory.max", "max\n"),
            ("memory/memory.limit_in_bytes", "200\n"),
        ] {
            let path = mount.path().join(file);
            fs::create_dir_all(path.parent().expect("it is below the mount"))?;
            fs::write(path, text)?;
        }
        for (memberships, expected) in [
            ("0::/a/b\n", Some(300)),
            ("0::/\n", None),
            ("4:memory:/docker/1\n0::/a\n", Some(200)),
        ] {
            assert_eq!(cgroup_limit(memberships, mount.path()), expected);
        }
        Ok(())
    }
}
