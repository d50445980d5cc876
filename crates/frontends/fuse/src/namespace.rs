//! Replaces files in `/proc` for this process and its children.

use crate::{Daemon, Options};
use peermon_api::files::PROC_FILES;
use rustix::fs::CWD;
use rustix::mount::{self, MountFlags, MountPropagationFlags, MoveMountFlags, OpenTreeFlags};
use rustix::process::{getegid, geteuid};
use rustix::thread::UnshareFlags;
use std::os::unix::fs::symlink;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use std::{fs, io};

/// Short, because a command's files are sampled often.
const IDLE_TIMEOUT: Duration = Duration::from_secs(5);

/// A mount namespace whose mounts the rest of the system does not see.
#[derive(Debug)]
pub struct Namespace(());

impl Namespace {
    /// Moves this process, which must have only one thread, into a new mount namespace. Without
    /// privileges it also enters a user namespace, in which it keeps its user and group.
    ///
    /// # Errors
    ///
    /// Fails if the process is unprivileged and user namespaces are disabled.
    pub fn enter() -> io::Result<Namespace> {
        #[expect(unsafe_code, reason = "rustix has no safe unshare")]
        // SAFETY: Only `UnshareFlags::FILES` is unsafe, and it is not used.
        let unshare = |flags| unsafe { rustix::thread::unshare_unsafe(flags) };

        let (user, group) = (geteuid().as_raw(), getegid().as_raw());
        if unshare(UnshareFlags::NEWNS).is_err() {
            unshare(UnshareFlags::NEWUSER | UnshareFlags::NEWNS)?;
            fs::write("/proc/self/setgroups", "deny")?;
            fs::write("/proc/self/uid_map", format!("{user} {user} 1"))?;
            fs::write("/proc/self/gid_map", format!("{group} {group} 1"))?;
        }
        mount::mount_change(
            "/",
            MountPropagationFlags::DOWNSTREAM | MountPropagationFlags::REC,
        )?;
        Ok(Namespace(()))
    }

    /// Mounts each of the node's [`PROC_FILES`] over the local one, sampled every `interval`. They
    /// are served until this process exits.
    ///
    /// # Errors
    ///
    /// Fails like [`mount`](crate::mount()), and before Linux 5.2.
    pub fn replace_proc_files(
        self,
        node: &str,
        daemon: Arc<dyn Daemon>,
        interval: Duration,
    ) -> io::Result<()> {
        // `/proc/net` links to a different directory in each process, so the link itself must be
        // replaced. Its new target covers this process's own directory, which leaves nothing to
        // clean up.
        let net = fs::canonicalize("/proc/self/net")?;
        let net_files: Vec<_> = fs::read_dir("/proc/self/net")?.collect::<io::Result<_>>()?;
        mount::mount("peermon", &net, "tmpfs", MountFlags::NOEXEC, c"mode=755")?;
        for file in net_files {
            symlink(file.path(), net.join(file.file_name()))?;
        }
        let link = net.join(".link");
        symlink(&net, &link)?;
        bind(&link, Path::new("/proc/net"))?;

        let cluster = net.join(".cluster");
        fs::create_dir(&cluster)?;
        // A command that root starts may change its user.
        let options = Options {
            interval,
            idle_timeout: IDLE_TIMEOUT,
            allow_other: true,
        };
        crate::mount(&cluster, daemon, options)?;

        for file in PROC_FILES {
            let local = Path::new("/proc").join(file);
            if local.symlink_metadata().is_ok() {
                bind(&cluster.join(format!("@{node}/{file}")), &local)?;
            }
        }
        crate::unmount(&cluster)
    }
}

/// Makes a bind mount without following a symbolic link at the end of either path.
fn bind(source: &Path, target: &Path) -> io::Result<()> {
    let flags = OpenTreeFlags::OPEN_TREE_CLONE
        | OpenTreeFlags::OPEN_TREE_CLOEXEC
        | OpenTreeFlags::AT_SYMLINK_NOFOLLOW;
    let tree = mount::open_tree(CWD, source, flags)?;
    Ok(mount::move_mount(
        tree,
        "",
        CWD,
        target,
        MoveMountFlags::MOVE_MOUNT_F_EMPTY_PATH,
    )?)
}
