//! Checks that files can be written, since a full or read-only file system makes jobs fail.

use crate::probe::{Kind, Probe, ProbeContext, TargetSpec};
use peermon_health::ProbeOutcome;
use peermon_model::{Outcome, Severity};
use rustix::fs::{Mode, OFlags, StatVfsMountFlags};
use rustix::io::Errno;
use std::collections::BTreeSet;
use std::hash::{BuildHasher, Hasher, RandomState};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

/// Interval between `statvfs` checks, which cause no disk I/O.
const INTERVAL: Duration = Duration::from_secs(2);
/// Interval between test writes on a healthy file system, long enough to let disks idle.
const WRITE_INTERVAL: Duration = Duration::from_mins(1);
/// Maximum number of path components resolved, which stops symlink loops.
const COMPONENTS_MAX: usize = 256;
/// Size of the test file: one block on most file systems.
const FILE_BYTES: usize = 4096;

pub(crate) const KIND: Kind = Kind {
    name: "write",
    discover,
};

fn discover(context: &ProbeContext) -> Vec<TargetSpec> {
    let mounts =
        crate::mounts::classify_mounts(&std::fs::read("/proc/self/mounts").unwrap_or_default());
    let mut seen = BTreeSet::new();
    let distinct = context.write_dirs.iter().filter(|dir| {
        match file_system_id(&context.root.locate(dir), &mounts) {
            Ok(id) => id.is_some_and(|id| seen.insert(id)),
            // XFS returns EIO for everything after a disk failure. Keep the target so that this is
            // reported.
            Err(e) => Errno::from_io_error(&e) == Some(Errno::IO),
        }
    });

    distinct
        .map(|dir| {
            let path = dir.clone();
            TargetSpec {
                instance: Some(dir.display().to_string().into()),
                server: None,
                interval: INTERVAL,
                late_after: Duration::from_secs(5),
                timeout: Duration::from_secs(20),
                timeout_message: format!("writing to {} is slow", dir.display()),
                severity: Severity::Avoid,
                optional: false,
                make: Box::new(move || {
                    Box::new(Write {
                        dir: path.clone(),
                        last_write: None,
                        permitted: true,
                    })
                }),
            }
        })
        .collect()
}

/// Identifies a file system, so that each is probed only once.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
enum FileSystemId {
    /// A local file system, by device number.
    Device(u64),
    /// A network or autofs file system, by mount point.
    Remote(PathBuf),
}

/// Returns the file system that contains `dir`, or `None` if `dir` is not a directory.
///
/// Symlinks are resolved manually, stopping at the first remote mount. This runs on the discovery
/// thread, where a dead server would block all probes.
fn file_system_id(dir: &Path, mounts: &[(PathBuf, bool)]) -> io::Result<Option<FileSystemId>> {
    // On a tie, `max_by_key` returns the last mount, which shadows the others.
    let containing_mount = |path: &Path| {
        mounts
            .iter()
            .filter(|(p, _)| path.starts_with(p))
            .max_by_key(|(p, _)| p.as_os_str().len())
    };
    let components = |path: &Path| {
        path.components()
            .rev()
            .map(|c| c.as_os_str().to_owned())
            .collect::<Vec<_>>()
    };

    let mut path = PathBuf::from("/");
    let mut rest = components(dir);
    for _ in 0..COMPONENTS_MAX {
        let Some(component) = rest.pop() else {
            if let Some((mountpoint, true)) = containing_mount(&path) {
                return Ok(Some(FileSystemId::Remote(mountpoint.clone())));
            }
            let metadata = std::fs::metadata(&path)?;
            return Ok(metadata
                .is_dir()
                .then(|| FileSystemId::Device(metadata.dev())));
        };
        if component == ".." {
            path.pop();
            continue;
        }

        path.push(component);
        // A remote root needs no protection: if it hangs, so does the daemon.
        if containing_mount(&path)
            .is_some_and(|(mountpoint, remote)| *remote && mountpoint.parent().is_some())
        {
            let full_path = rest
                .iter()
                .rev()
                .fold(path, |path, component| path.join(component));
            return Ok(containing_mount(&full_path)
                .map(|(mountpoint, _)| FileSystemId::Remote(mountpoint.clone())));
        }
        if std::fs::symlink_metadata(&path)?.is_symlink() {
            let target = std::fs::read_link(&path)?;
            path.pop();
            rest.extend(components(&target));
        }
    }
    Ok(None)
}

struct Write {
    dir: PathBuf,
    last_write: Option<Instant>,
    /// False if the first write showed that the daemon lacks permission.
    permitted: bool,
}

impl Probe for Write {
    fn run(&mut self, context: &ProbeContext) -> Option<ProbeOutcome> {
        if !self.permitted {
            return None;
        }

        let path = context.root.locate(&self.dir);
        let vfs = rustix::fs::statvfs(&path).ok();
        let full = vfs
            .as_ref()
            .is_some_and(|v| v.f_bavail == 0 && v.f_blocks > 0);
        let suspect = full || vfs.is_some_and(|v| v.f_flag.contains(StatVfsMountFlags::RDONLY));
        let due = self
            .last_write
            .is_none_or(|at| at.elapsed() >= WRITE_INTERVAL);
        if !suspect && !due {
            return ProbeOutcome::good();
        }

        let is_first_write = self.last_write.is_none();
        let result = match write_test_file(&path.join(random_name())) {
            // Root can write to reserved blocks, but ordinary users cannot.
            Ok(()) if full => failed(&self.dir, Errno::NOSPC),
            Ok(()) => ProbeOutcome::good(),
            // The directory does not exist.
            Err(Errno::NOENT | Errno::NOTDIR) => return None,
            Err(Errno::ACCESS | Errno::PERM) if is_first_write => {
                self.permitted = false;
                return None;
            }
            // The directory is read-only only inside the daemon's sandbox.
            Err(Errno::ROFS) if is_first_write && is_writable_on_host(&context.root, &self.dir) => {
                self.permitted = false;
                return None;
            }
            Err(e) => failed(&self.dir, e),
        };

        // After a failure, write on every run so that recovery is detected quickly.
        let good = result.as_ref().is_some_and(|t| t.outcome == Outcome::Good);
        self.last_write = if good {
            Some(Instant::now())
        } else {
            Instant::now().checked_sub(WRITE_INTERVAL)
        };
        result
    }
}

fn is_writable_on_host(root: &peermon_host::Root, dir: &Path) -> bool {
    let from_mountinfo = |_| {
        std::fs::read("/proc/self/mountinfo")
            .map(|info| peermon_host::mounts::mountinfo_to_mounts(&info))
    };
    let init_mounts = std::fs::read(root.path("proc/1/mounts"))
        .or_else(from_mountinfo)
        .unwrap_or_default();
    let dir = std::fs::canonicalize(dir).unwrap_or_else(|_| dir.to_path_buf());
    peermon_host::mounts::is_read_only_on_host(&init_mounts, &dir) == Some(false)
}

fn failed(dir: &Path, e: Errno) -> Option<ProbeOutcome> {
    let problem = match e {
        Errno::ROFS => "is on a read-only file system".to_string(),
        Errno::NOSPC => "is on a full file system".to_string(),
        Errno::DQUOT => "is over its disk quota".to_string(),
        Errno::IO => "cannot be written to: I/O error".to_string(),
        other => format!("cannot be written to: {}", std::io::Error::from(other)),
    };
    ProbeOutcome::failed(Severity::Avoid, format!("{} {problem}", dir.display()))
}

/// Returns an unpredictable file name, so that other users cannot cause a false failure by creating
/// the file first.
fn random_name() -> String {
    format!(
        ".peermon-probe-{:016x}",
        RandomState::new().build_hasher().finish()
    )
}

/// Creates, writes, syncs and removes a file.
fn write_test_file(path: &Path) -> Result<(), Errno> {
    // `O_EXCL` and `O_NOFOLLOW` prevent link attacks in world-writable directories.
    let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let file = rustix::fs::open(path, flags, Mode::RUSR | Mode::WUSR)?;
    let synced = fill(&file).and_then(|()| rustix::fs::fsync(&file));
    let removed = rustix::fs::unlink(path);
    synced.and(removed)
}

fn fill(file: &std::os::fd::OwnedFd) -> Result<(), Errno> {
    let bytes = [b'.'; FILE_BYTES];
    let mut rest = &bytes[..];
    while !rest.is_empty() {
        let n = rustix::io::write(file, rest)?;
        if n == 0 {
            return Err(Errno::NOSPC);
        }
        rest = &rest[n..];
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn initial_failure_is_reported_on_every_run() {
        let mut probe = Write {
            dir: Path::new("/").join("x".repeat(300)),
            last_write: None,
            permitted: true,
        };
        for _ in 0..3 {
            assert_eq!(
                probe
                    .run(&ProbeContext::default())
                    .expect("probe returns a result")
                    .outcome,
                Outcome::Failed
            );
        }
    }

    #[test]
    fn probe_leaves_no_files_behind() {
        let dir = tempfile::tempdir().expect("a directory");
        let mut probe = Write {
            dir: dir.path().into(),
            last_write: None,
            permitted: true,
        };
        assert_eq!(
            probe
                .run(&ProbeContext::default())
                .expect("probe returns a result")
                .message,
            ""
        );
        assert_eq!(
            std::fs::read_dir(dir.path())
                .expect("directory exists")
                .count(),
            0
        );

        let mut missing = Write {
            dir: dir.path().join("gone"),
            last_write: None,
            permitted: true,
        };
        assert!(
            missing.run(&ProbeContext::default()).is_none(),
            "a missing directory is skipped"
        );
    }

    #[test]
    fn existing_links_are_not_followed() {
        let dir = tempfile::tempdir().expect("a directory");
        let victim = dir.path().join("victim");
        let trap = dir.path().join(random_name());
        std::fs::write(&victim, "untouched").expect("a file");
        for link in [
            std::os::unix::fs::symlink::<&Path, &Path>,
            std::fs::hard_link::<&Path, &Path>,
        ] {
            link(&victim, &trap).expect("a link");
            assert_eq!(write_test_file(&trap), Err(Errno::EXIST));
            assert_eq!(
                std::fs::read_to_string(&victim).expect("file exists"),
                "untouched"
            );
            std::fs::remove_file(&trap).expect("link exists");
        }
    }

    #[test]
    fn path_resolution_stops_at_remote_mounts() {
        let dir = tempfile::tempdir().expect("a directory");
        let dir = dir.path().canonicalize().expect("a path");
        for name in ["nas", "auto", "local"] {
            std::fs::create_dir(dir.join(name)).expect("a directory");
        }

        // The remote link targets do not exist, so accessing them would fail the test.
        let links = [
            ("scratch", "nas/scratch"),
            ("far", "auto/ada/x"),
            ("near", "local"),
            ("back", "../nowhere/../near"),
            ("ring", "ring"),
        ];
        for (link, target) in links {
            std::os::unix::fs::symlink(target, dir.join(link)).expect("a link");
        }

        let check = |root_is_remote: bool, name: &str, expected: Option<FileSystemId>| {
            let mounts = [
                ("/".into(), root_is_remote),
                (dir.join("nas"), true),
                (dir.join("auto"), true),
                (dir.join("local"), false),
            ];
            assert_eq!(
                file_system_id(&dir.join(name), &mounts).ok().flatten(),
                expected,
                "{name}"
            );
        };
        let device = || {
            Some(FileSystemId::Device(
                std::fs::metadata(&dir).expect("directory exists").dev(),
            ))
        };
        let remote = |name: &str| Some(FileSystemId::Remote(dir.join(name)));

        for root_is_remote in [false, true] {
            check(root_is_remote, "scratch", remote("nas"));
            check(root_is_remote, "far", remote("auto"));
            check(root_is_remote, "nas", remote("nas"));
            check(root_is_remote, "near", device());
            check(root_is_remote, "ring", None);
        }
        check(false, "", device());
        check(true, "", Some(FileSystemId::Remote("/".into())));
        check(false, "back", None);
    }

    #[test]
    fn one_file_system_is_probed_once() {
        let dir = tempfile::tempdir().expect("a directory");
        let sub = dir.path().join("sub");
        std::fs::create_dir(&sub).expect("a directory");
        let context = ProbeContext {
            write_dirs: vec![dir.path().into(), sub, dir.path().join("no such")],
            ..ProbeContext::default()
        };
        assert_eq!(discover(&context).len(), 1);
    }
}
