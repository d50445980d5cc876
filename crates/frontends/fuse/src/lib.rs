//! The cluster as a FUSE file system. `docs/guides/files.md` describes the tree.
//!
//! One thread answers the kernel from memory. A request that needs the daemon moves to a worker
//! thread, so a slow node delays only its own readers. Each subscription has a thread that keeps
//! its file's contents current.
//!
//! `peermon enter` has a file system of its own, which shows one node: see [`Namespace`].

#![cfg_attr(test, allow(clippy::unwrap_used))]

mod cache;
mod conditions;
mod control;
mod enter;
mod failure;
mod filesystem;
mod handle;
mod inodes;
mod layout;
mod members;
mod reports;
mod source;
mod tree;
mod workers;

pub use enter::{Namespace, RemoteNode, SpawnError};

use fuser::{Config, MountOption, Session, SessionACL};
use peermon_api::Connection;
use rustix::io::Errno;
use std::io;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

/// How often a waiting thread checks whether it is still needed.
const TICK: Duration = Duration::from_millis(200);

/// The settings of a mount.
#[derive(Clone, Copy, Debug)]
pub struct Options {
    /// The default time between samples of a procfs file.
    pub interval: Duration,
    /// The time after the last read at which a subscription ends.
    pub idle_timeout: Duration,
    /// Whether other users may read files and create conditions.
    pub allow_other: bool,
}

/// Mounts the file system and returns the thread that serves it until it is unmounted.
///
/// A mount that a killed process left at `directory` is replaced. The timeouts of `daemon` bound
/// the time for which a file operation can block.
///
/// # Errors
///
/// Fails if the daemon does not respond or the mount is refused.
pub fn mount(
    directory: &Path,
    daemon: Arc<dyn Connection>,
    options: Options,
) -> io::Result<JoinHandle<io::Result<()>>> {
    if rustix::fs::statfs(directory).err() == Some(Errno::NOTCONN) {
        unmount(directory)?;
    }
    if directory.read_dir()?.next().is_some() {
        return Err(io::Error::other(
            "it is already mounted or not empty; use an empty directory",
        ));
    }
    let tree = tree::Tree::new(daemon, options).map_err(|e| io::Error::other(e.message))?;

    let mut config = Config::default();
    config.mount_options = vec![
        MountOption::FSName("peermon".into()),
        MountOption::NoExec,
        MountOption::NoAtime,
    ];
    if options.allow_other {
        config.acl = SessionACL::All;
    }
    let session =
        Session::new(filesystem::ClusterFs::new(tree), directory, &config).map_err(|e| {
            io::Error::other(format!(
                "{}; check that fuse3 is installed and that you can write to /dev/fuse",
                e.to_string().trim()
            ))
        })?;
    std::thread::Builder::new()
        .name("fuse".into())
        .spawn(|| session.run())
}

/// Detaches the mount at `directory`, even if it is in use.
///
/// # Errors
///
/// Fails if it is not a mount point or belongs to another user.
pub fn unmount(directory: &Path) -> io::Result<()> {
    match rustix::mount::unmount(directory, rustix::mount::UnmountFlags::DETACH) {
        Err(Errno::PERM) => {}
        result => return Ok(result?),
    }

    let output = Command::new("fusermount3")
        .args(["-uz", "--"])
        .arg(directory)
        .output()?;
    if output.status.success() {
        return Ok(());
    }
    Err(io::Error::other(
        String::from_utf8_lossy(&output.stderr).trim(),
    ))
}
