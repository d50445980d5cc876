//! Lets the detached jobs of a user share one ssh connection to a node.
//!
//! A login can take a third of a second, during which the job's GPUs are idle. A detached job needs its
//! connection only until it has started, so the loss of a shared one ends no job.

use crate::hosts::ssh_settings;
use std::fs::{self, DirBuilder};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::Path;

/// The connection closes after a minute without a job, or when the node is silent for 20 s.
const SETTINGS: [&str; 3] = [
    "-oControlMaster=auto",
    "-oControlPersist=60",
    "-oServerAliveInterval=5",
];

/// Returns the arguments for ssh that follow the user's `options`. There are none if the user has
/// set up sharing.
pub(super) fn arguments(host: &str, options: &[String]) -> Vec<String> {
    // `XDG_RUNTIME_DIR` goes when the user logs out, and the home directory may not be local.
    let directory = format!("/tmp/peermon-ssh-{}", rustix::process::geteuid().as_raw());
    let settings = ssh_settings(host, options);
    let has_own = settings.iter().any(|(name, _)| name == "controlpath");
    if settings.is_empty() || has_own || !make_private(directory.as_ref()) {
        return Vec::new();
    }

    // Containers can share `/tmp`, and mean different nodes by one name.
    let network = fs::read_link("/proc/self/ns/net").ok();
    let mut key = DefaultHasher::new();
    (settings, network).hash(&mut key);
    let path = format!("-oControlPath={directory}/{:016x}", key.finish());
    SETTINGS
        .map(String::from)
        .into_iter()
        .chain([path])
        .collect()
}

/// Creates a directory. Returns whether it is this user's alone.
fn make_private(directory: &Path) -> bool {
    DirBuilder::new().mode(0o700).create(directory).ok();
    fs::symlink_metadata(directory).is_ok_and(|found| {
        let is_own = found.uid() == rustix::process::geteuid().as_raw();
        found.is_dir() && is_own && found.mode() & 0o777 == 0o700
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::{PermissionsExt, symlink};

    #[test]
    fn only_a_private_directory_holds_sockets() -> std::io::Result<()> {
        let parent = tempfile::tempdir()?;
        let [directory, link] = ["sockets", "link"].map(|name| parent.path().join(name));
        assert!(make_private(&directory) && make_private(&directory));
        symlink(&directory, &link)?;
        assert!(!make_private(&link));
        fs::set_permissions(&directory, fs::Permissions::from_mode(0o770))?;
        assert!(!make_private(&directory));
        Ok(())
    }
}
