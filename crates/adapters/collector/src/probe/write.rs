//! Whether files can be written where programs write them: a full or read-only file system stops jobs that look fine otherwise.

use super::{Kind, Plan, Probe, Told, Tried, attributes_of};
use peermon_model::{Outcome, Severity};
use rustix::fs::{Mode, OFlags, StatVfsMountFlags};
use rustix::io::Errno;
use std::collections::BTreeSet;
use std::hash::{BuildHasher, Hasher, RandomState};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

/// Between two looks, which ask no disk.
const EVERY: Duration = Duration::from_secs(2);
/// Between two files written, while the looks find nothing: disks that sleep shall sleep for a while.
const WRITE_EVERY: Duration = Duration::from_mins(1);
/// Names and links that lead to a directory.
const STEPS_MAX: usize = 256;
/// Bytes of the file: a block of most file systems.
const FILE_BYTES: usize = 4096;

attributes_of!("write.{}", "writing a small file and having it on the disk");
pub(super) const KIND: Kind = Kind { name: "write", failed: &FAILED, time: &TIME, list };

fn list(told: &Told) -> Vec<Plan> {
    let mounts = super::mounts::places(&std::fs::read("/proc/self/mounts").unwrap_or_default());
    let mut seen = BTreeSet::new();
    let distinct = told.write.iter().filter(|dir| match ground(dir, &mounts) {
        Ok(ground) => ground.is_some_and(|g| seen.insert(g)),
        // XFS says so of everything once its disk has failed: that is to be told, not forgotten.
        Err(e) => Errno::from_io_error(&e) == Some(Errno::IO),
    });
    distinct
        .map(|dir| {
            let place = dir.clone();
            Plan {
                instance: Some(dir.display().to_string().into()),
                every: EVERY,
                late: Duration::from_secs(5),
                fails: Duration::from_secs(20),
                words: format!("writing to {} takes long", dir.display()),
                severity: Severity::Avoid,
                once_good: false,
                make: Box::new(move || Box::new(Write { dir: place.clone(), written: None, may: true })),
            }
        })
        .collect()
}

/// What a directory lies on.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Ground {
    /// A device of this machine, by number.
    Device(u64),
    /// What is mounted there from elsewhere, or may be.
    Remote(PathBuf),
}

/// What a directory lies on, `None` if it is none. Links are followed one by one, since whoever asks a dead server waits for it: all probes
/// would.
fn ground(dir: &Path, mounts: &[(PathBuf, bool)]) -> io::Result<Option<Ground>> {
    // Of two mounts at one point the later one is seen.
    let around = |path: &Path| mounts.iter().filter(|(p, _)| path.starts_with(p)).max_by_key(|(p, _)| p.as_os_str().len());
    let steps = |path: &Path| path.components().rev().map(|c| c.as_os_str().to_owned()).collect::<Vec<_>>();
    let (mut path, mut rest) = (PathBuf::from("/"), steps(dir));
    for _ in 0..STEPS_MAX {
        let Some(step) = rest.pop() else {
            if let Some((point, true)) = around(&path) {
                return Ok(Some(Ground::Remote(point.clone())));
            }
            let found = std::fs::metadata(&path)?;
            return Ok(found.is_dir().then(|| Ground::Device(found.dev())));
        };
        if step == ".." {
            path.pop();
            continue;
        }
        path.push(step);
        // If the root itself hangs, this program does anyway.
        if around(&path).is_some_and(|(point, remote)| *remote && point.parent().is_some()) {
            let whole = rest.iter().rev().fold(path, |path, step| path.join(step));
            return Ok(around(&whole).map(|(point, _)| Ground::Remote(point.clone())));
        }
        if std::fs::symlink_metadata(&path)?.is_symlink() {
            let target = std::fs::read_link(&path)?;
            path.pop();
            rest.extend(steps(&target));
        }
    }
    Ok(None)
}

struct Write {
    dir: PathBuf,
    /// When a file was written last.
    written: Option<Instant>,
    /// This user may write there.
    may: bool,
}

impl Probe for Write {
    fn try_once(&mut self, _: &Told) -> Option<Tried> {
        if !self.may {
            return None;
        }
        let vfs = rustix::fs::statvfs(&self.dir).ok();
        let full = vfs.as_ref().is_some_and(|v| v.f_bavail == 0 && v.f_blocks > 0);
        let suspect = full || vfs.is_some_and(|v| v.f_flag.contains(StatVfsMountFlags::RDONLY));
        let due = self.written.is_none_or(|at| at.elapsed() >= WRITE_EVERY);
        if !suspect && !due {
            return Tried::good();
        }
        let first = self.written.is_none();
        let tried = match write(&self.dir.join(name())) {
            // root may write into what is reserved for it; others cannot
            Ok(()) if full => failed(&self.dir, Errno::NOSPC),
            Ok(()) => Tried::good(),
            // there is none here
            Err(Errno::NOENT | Errno::NOTDIR) => return None,
            Err(Errno::ACCESS | Errno::PERM) if first => {
                self.may = false;
                return None;
            }
            // a service manager may have made it read-only for this program alone
            Err(Errno::ROFS) if first && others_may_write(&self.dir) => {
                self.may = false;
                return None;
            }
            Err(e) => failed(&self.dir, e),
        };
        // one that fails is written to at each try, so that its end is seen
        let good = tried.as_ref().is_some_and(|t| t.outcome == Outcome::Good);
        self.written = if good { Some(Instant::now()) } else { Instant::now().checked_sub(WRITE_EVERY) };
        tried
    }
}

fn others_may_write(dir: &Path) -> bool {
    let by_file_system = |_| std::fs::read("/proc/self/mountinfo").map(|info| crate::mounts::by_file_system(&info));
    let first = std::fs::read("/proc/1/mounts").or_else(by_file_system).unwrap_or_default();
    let dir = std::fs::canonicalize(dir).unwrap_or_else(|_| dir.to_path_buf());
    crate::mounts::is_read_only_for_all(&first, &dir) == Some(false)
}

fn failed(dir: &Path, e: Errno) -> Option<Tried> {
    let what = match e {
        Errno::ROFS => "is on a read-only file system".to_string(),
        Errno::NOSPC => "is on a full file system".to_string(),
        Errno::DQUOT => "is full: the quota is used up".to_string(),
        Errno::IO => "cannot be written to: I/O error".to_string(),
        other => format!("cannot be written to: {}", std::io::Error::from(other)),
    };
    Tried::failed(Severity::Avoid, format!("{} {what}", dir.display()))
}

/// One that nobody can guess: whatever is there already would look like a disk that fails.
fn name() -> String {
    format!(".peermon-probe-{:016x}", RandomState::new().build_hasher().finish())
}

/// Writes a file, has it on the disk, and removes it.
fn write(path: &Path) -> Result<(), Errno> {
    // Where everybody may write, somebody may have put something of this name there: it is never written to.
    let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let file = rustix::fs::open(path, flags, Mode::RUSR | Mode::WUSR)?;
    let done = fill(&file).and_then(|()| rustix::fs::fsync(&file));
    let removed = rustix::fs::unlink(path);
    done.and(removed)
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
    fn a_disk_that_fails_from_the_start_goes_on_failing() {
        let mut probe = Write { dir: Path::new("/").join("x".repeat(300)), written: None, may: true };
        for _ in 0..3 {
            assert_eq!(probe.try_once(&Told::default()).expect("something to say").outcome, Outcome::Failed);
        }
    }

    #[test]
    fn a_directory_is_written_to_and_left_as_it_was() {
        let dir = tempfile::tempdir().expect("a directory");
        let mut probe = Write { dir: dir.path().into(), written: None, may: true };
        assert_eq!(probe.try_once(&Told::default()).expect("something to say").words, "");
        assert_eq!(std::fs::read_dir(dir.path()).expect("it is there").count(), 0);
        let mut gone = Write { dir: dir.path().join("gone"), written: None, may: true };
        assert!(gone.try_once(&Told::default()).is_none(), "there is nothing to write to");
    }

    #[test]
    fn what_lies_there_is_not_written_to() {
        let dir = tempfile::tempdir().expect("a directory");
        let (victim, trap) = (dir.path().join("victim"), dir.path().join(name()));
        std::fs::write(&victim, "untouched").expect("a file");
        for link in [std::os::unix::fs::symlink::<&Path, &Path>, std::fs::hard_link::<&Path, &Path>] {
            link(&victim, &trap).expect("a link");
            assert_eq!(write(&trap), Err(Errno::EXIST));
            assert_eq!(std::fs::read_to_string(&victim).expect("it is there"), "untouched");
            std::fs::remove_file(&trap).expect("it is there");
        }
    }

    #[test]
    fn no_server_is_asked_what_a_directory_lies_on() {
        let dir = tempfile::tempdir().expect("a directory");
        let dir = dir.path().canonicalize().expect("a path");
        for name in ["nas", "auto", "local"] {
            std::fs::create_dir(dir.join(name)).expect("a directory");
        }
        // Whoever looked there would find that there is nothing.
        let links = [
            ("scratch", "nas/scratch"),
            ("far", "auto/ada/x"),
            ("near", "local"),
            ("back", "../nowhere/../near"),
            ("ring", "ring"),
        ];
        for (link, to) in links {
            std::os::unix::fs::symlink(to, dir.join(link)).expect("a link");
        }
        let check = |root_is_remote: bool, name: &str, expected: Option<Ground>| {
            let mounts =
                [("/".into(), root_is_remote), (dir.join("nas"), true), (dir.join("auto"), true), (dir.join("local"), false)];
            assert_eq!(ground(&dir.join(name), &mounts).ok().flatten(), expected, "{name}");
        };
        let device = || Some(Ground::Device(std::fs::metadata(&dir).expect("it is there").dev()));
        let remote = |name: &str| Some(Ground::Remote(dir.join(name)));
        for root_is_remote in [false, true] {
            check(root_is_remote, "scratch", remote("nas"));
            check(root_is_remote, "far", remote("auto"));
            check(root_is_remote, "nas", remote("nas"));
            check(root_is_remote, "near", device());
            check(root_is_remote, "ring", None);
        }
        check(false, "", device());
        check(true, "", Some(Ground::Remote("/".into())));
        check(false, "back", None);
    }

    #[test]
    fn one_file_system_is_probed_once() {
        let dir = tempfile::tempdir().expect("a directory");
        let sub = dir.path().join("sub");
        std::fs::create_dir(&sub).expect("a directory");
        let told = Told { write: vec![dir.path().into(), sub, dir.path().join("no such")], ..Told::default() };
        assert_eq!(list(&told).len(), 1);
    }
}
