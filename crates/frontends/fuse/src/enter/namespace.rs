//! Starts a command in namespaces that show another node.

use super::filesystem::{NodeFs, Tree};
use super::owners::{self, Owners};
use super::remote::{Access, RemoteNode};
use super::seccomp::{Listener, Verdict};
use super::signals::{self, SignalGuard};
use super::view::{LOCAL_PROC, PASSWD, SYS_DIRECTORIES, View, parse_uptime};
use fuser::{Config, Session, SessionACL};
use rustix::fs::CWD;
use rustix::mount::{self, MountFlags, MountPropagationFlags, MoveMountFlags, OpenTreeFlags};
use rustix::process::{getegid, geteuid};
use rustix::thread::UnshareFlags;
use rustix::time::{ClockId, clock_gettime};
use std::ffi::CString;
use std::fs::{self, File};
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::fs::MetadataExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::sync::{Arc, mpsc};
use std::{io, thread};

/// Why a command did not start.
#[derive(Debug, thiserror::Error)]
pub enum SpawnError {
    /// The file system could not be mounted.
    #[error("cannot mount the node's files: {0}; check that you can write to /dev/fuse")]
    Mount(io::Error),
    /// The command could not be kept from signalling local processes.
    #[error(
        "cannot install a seccomp filter: {0}; this needs Linux 5.5, and does not work under \
         another program that intercepts system calls, such as `peermon enter`"
    )]
    Filter(io::Error),
    /// The program could not be run.
    #[error(transparent)]
    Program(io::Error),
}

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
        let user = geteuid().as_raw();
        let group = getegid().as_raw();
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

    /// Starts `command` with the `/proc`, `/sys`, host name and uptime of `node`. They are served
    /// until this process exits, and this process keeps the local ones.
    ///
    /// # Errors
    ///
    /// See [`SpawnError`].
    pub fn spawn(self, node: &Arc<RemoteNode>, command: &mut Command) -> Result<Child, SpawnError> {
        let passwd = fs::read(absolute(PASSWD)).unwrap_or_default();
        let passwd = String::from_utf8_lossy(&passwd).into_owned();
        let tree = Arc::new(Tree::new(View::new(Arc::clone(node), passwd)));
        let source = serve(&tree).map_err(SpawnError::Mount)?;
        let device = source.metadata().map_err(SpawnError::Mount)?.dev();

        let (sender, receiver) = mpsc::channel();
        let supervisor = thread::Builder::new()
            .name("seccomp".into())
            .spawn(move || {
                if let Ok((listener, guard)) = receiver.recv() {
                    supervise(&listener, &guard, &Owners { tree, device });
                }
            });
        supervisor.map_err(SpawnError::Filter)?;

        // Namespaces and filters belong to a thread, and the command inherits them from it.
        let start = || {
            let rules: Vec<_> = signals::rules().chain(owners::rules()).collect();
            // Older kernels have no time namespaces, and only some programs need one.
            set_uptime(node, command).ok();
            let guard = SignalGuard {
                node: Arc::clone(node),
                namespace: replace_files(node, &source).map_err(SpawnError::Mount)?,
            };
            let listener = Listener::install(&rules).map_err(SpawnError::Filter)?;
            sender.send((listener, guard)).ok();
            command.spawn().map_err(SpawnError::Program)
        };
        let result = thread::scope(|scope| scope.spawn(start).join());
        result.unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    }
}

/// Mounts the tree and returns where.
fn serve(tree: &Arc<Tree>) -> io::Result<PathBuf> {
    // This directory is not used, and leaves nothing to clean up.
    let directory = fs::canonicalize("/proc/self/net")?;
    let device = File::options().read(true).write(true).open("/dev/fuse")?;
    // A command that root starts may change its user.
    let options = CString::new(format!(
        "fd={},rootmode=40000,user_id={},group_id={},allow_other",
        device.as_raw_fd(),
        geteuid().as_raw(),
        getegid().as_raw()
    ))?;
    let flags = MountFlags::RDONLY | MountFlags::NOSUID | MountFlags::NODEV | MountFlags::NOEXEC;
    mount::mount("peermon", &directory, "fuse", flags, options.as_c_str())?;

    let filesystem = NodeFs::new(Arc::clone(tree));
    let config = Config::default();
    let session = Session::from_fd(filesystem, device.into(), SessionACL::All, config)?;
    let thread = thread::Builder::new().name("fuse".into());
    thread.spawn(|| session.run())?;
    Ok(directory)
}

fn supervise(listener: &Listener, guard: &SignalGuard, owners: &Owners) {
    while let Some(call) = listener.next() {
        let verdict = guard
            .check(&call)
            .or_else(|| owners.answer(listener, &call));
        listener.answer(&call, verdict.unwrap_or(Verdict::Continue));
    }
}

/// Gives this thread the node's host name and the files in `source`. Returns the identity of its new
/// mount namespace.
fn replace_files(node: &RemoteNode, source: &Path) -> io::Result<PathBuf> {
    unshare(UnshareFlags::NEWNS | UnshareFlags::NEWUTS)?;
    rustix::system::sethostname(node.name().as_bytes())?;
    let namespace = fs::read_link("/proc/thread-self/ns/mnt")?;

    for path in SYS_DIRECTORIES.iter().chain([&PASSWD]) {
        if absolute(path).exists() {
            attach(clone_tree(&source.join(path))?, &absolute(path))?;
        }
    }
    let remote = clone_tree(&source.join("proc"))?;
    let local = clone_tree(Path::new("/proc"))?;
    attach(remote, Path::new("/proc"))?;
    attach(local, &absolute(LOCAL_PROC))?;

    // The working directory may be one that has just been covered.
    if let Ok(directory) = std::env::current_dir()
        && (directory.starts_with("/proc") || directory.starts_with("/sys"))
    {
        std::env::set_current_dir(directory)?;
    }
    Ok(namespace)
}

/// Gives the command the node's `CLOCK_BOOTTIME`, from which some versions of `ps` compute ages.
fn set_uptime(node: &RemoteNode, command: &mut Command) -> io::Result<()> {
    let files = node
        .files("proc/uptime", Access::Lookup)
        .map_err(io::Error::other)?;
    let remote = files.values().find_map(|text| parse_uptime(text));
    let remote = remote.ok_or(io::ErrorKind::NotFound)?;
    let local = clock_gettime(ClockId::Boottime);

    // The offset replaces any that this process already has.
    let file = format!("/proc/{}/timens_offsets", rustix::thread::gettid());
    let inherited: f64 = fs::read_to_string(&file)?
        .lines()
        .filter_map(|line| line.strip_prefix("boottime"))
        .find_map(parse_uptime)
        .unwrap_or(0.0);
    let offset = inherited + remote - local.tv_sec as f64 - local.tv_nsec as f64 / 1e9;
    let seconds = offset.floor();
    let nanoseconds = ((offset - seconds) * 1e9) as u32;

    unshare(UnshareFlags::NEWTIME)?;
    #[expect(unsafe_code, reason = "`Command` has no other way to avoid vfork")]
    // SAFETY: The hook does nothing. Before Linux 6.2, vfork cannot enter a time namespace.
    unsafe {
        command.pre_exec(|| Ok(()));
    }
    fs::write(file, format!("boottime {seconds} {nanoseconds}"))
}

fn unshare(flags: UnshareFlags) -> io::Result<()> {
    #[expect(unsafe_code, reason = "rustix has no safe unshare")]
    // SAFETY: Only `UnshareFlags::FILES` is unsafe, and it is not used.
    Ok(unsafe { rustix::thread::unshare_unsafe(flags) }?)
}

fn clone_tree(path: &Path) -> io::Result<OwnedFd> {
    let flags = OpenTreeFlags::OPEN_TREE_CLONE
        | OpenTreeFlags::OPEN_TREE_CLOEXEC
        | OpenTreeFlags::AT_RECURSIVE;
    Ok(mount::open_tree(CWD, path, flags)?)
}

fn attach(tree: OwnedFd, target: &Path) -> io::Result<()> {
    let flags = MoveMountFlags::MOVE_MOUNT_F_EMPTY_PATH | MoveMountFlags::MOVE_MOUNT_T_SYMLINKS;
    Ok(mount::move_mount(tree, "", CWD, target, flags)?)
}

fn absolute(path: &str) -> PathBuf {
    Path::new("/").join(path)
}
