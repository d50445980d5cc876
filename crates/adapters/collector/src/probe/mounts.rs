//! Whether network file systems answer: a dead server stops every program that touches its mount, and no counter shows it.

use super::{Kind, Plan, Probe, Told, Tried, attributes_of, spared};
use crate::mounts::{comes_and_goes, server, unescape};
use peermon_model::Severity;
use rustix::fs::{AtFlags, CWD, StatxFlags};
use std::collections::BTreeSet;
use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;
use std::path::PathBuf;
use std::time::Duration;

const EVERY: Duration = Duration::from_secs(2);
/// A server that takes this long to say what it has is no use to a job.
const LATE: Duration = Duration::from_millis(1_500);

/// Kinds that ask a server, or a program that may be dead.
const KINDS: &[&str] = &[
    "9p", "afs", "beegfs", "ceph", "cifs", "fhgfs", "fuse", "gfs2", "gpfs", "lustre", "ncpfs", "nfs", "nfs4", "ocfs2",
    "orangefs", "pvfs2", "smb3", "virtiofs",
];
/// Programs of one user's desktop, who may forbid others to look.
const NOT: &[&str] = &["fuse.gvfsd-fuse", "fuse.portal", "fuse.snapfuse", "fuse.lxcfs"];

attributes_of!("mount.{}", "asking a network file system's server for its root");
pub(super) const KIND: Kind = Kind { name: "mount", failed: &FAILED, time: &TIME, list };

fn list(told: &Told) -> Vec<Plan> {
    let text = std::fs::read("/proc/self/mounts").unwrap_or_default();
    let plan = |(point, server): (PathBuf, String)| Plan {
        instance: Some(point.display().to_string().into()),
        every: spared(EVERY, told),
        late: LATE,
        fails: LATE,
        // Of another server it is another thing to try, so the server is in the words.
        words: format!("the file system at {} does not answer ({server})", point.display()),
        severity: Severity::Avoid,
        once_good: false,
        make: Box::new(move || Box::new(Mount { point: point.clone(), worked: false })),
    };
    points(&text).into_iter().map(plan).collect()
}

/// Where network file systems are mounted, and of which server. Of those that are mounted when somebody comes (autofs), one of each server:
/// who looks at them keeps them mounted.
fn points(mounts: &[u8]) -> Vec<(PathBuf, String)> {
    let (mut points, automatic) = all(mounts);
    let mut asked = BTreeSet::new();
    points.retain(|(point, server)| !comes_and_goes(point, &automatic) || asked.insert(server.clone()));
    points
}

/// Where network file systems are mounted, and of which server; and where some are mounted when somebody comes. Of two mounts at one point
/// the later one is seen.
pub(super) fn all(mounts: &[u8]) -> (Vec<(PathBuf, String)>, Vec<PathBuf>) {
    let (mut points, mut automatic) = (Vec::<(PathBuf, String)>::new(), Vec::new());
    for line in mounts.split(|b| *b == b'\n') {
        let mut words = line.split(|b| *b == b' ');
        let (Some(device), Some(point), Some(kind)) = (words.next(), words.next(), words.next()) else { continue };
        let kind = String::from_utf8_lossy(kind);
        let point = PathBuf::from(OsString::from_vec(unescape(point)));
        points.retain(|(p, _)| *p != point);
        if kind == "autofs" {
            automatic.push(point);
        } else if is_remote(&kind) {
            let device = String::from_utf8_lossy(device);
            points.push((point, server(&device).unwrap_or(&device).to_string()));
        }
    }
    (points, automatic)
}

/// Everything that is mounted: where, and whether looking at it asks a server or has something mounted first.
pub(super) fn places(mounts: &[u8]) -> Vec<(PathBuf, bool)> {
    let places = mounts.split(|b| *b == b'\n').filter_map(|line| {
        let mut words = line.split(|b| *b == b' ').skip(1);
        let (point, kind) = (words.next()?, String::from_utf8_lossy(words.next()?));
        Some((PathBuf::from(OsString::from_vec(unescape(point))), kind == "autofs" || is_remote(&kind)))
    });
    places.collect()
}

fn is_remote(kind: &str) -> bool {
    (KINDS.contains(&kind) || kind.starts_with("fuse.")) && !NOT.contains(&kind)
}

struct Mount {
    point: PathBuf,
    worked: bool,
}

impl Probe for Mount {
    fn try_once(&mut self, _: &Told) -> Option<Tried> {
        // what the kernel remembers is no answer
        let flags = AtFlags::STATX_FORCE_SYNC | AtFlags::NO_AUTOMOUNT;
        let asked = rustix::fs::statx(CWD, &self.point, flags, StatxFlags::BASIC_STATS)
            .map(drop)
            .and_then(|()| rustix::fs::statfs(&self.point).map(drop));
        match asked {
            Ok(()) => {
                self.worked = true;
                Tried::good()
            }
            // never to be looked at by this user
            Err(rustix::io::Errno::ACCESS | rustix::io::Errno::PERM) if !self.worked => None,
            Err(e) => {
                let why = std::io::Error::from(e);
                Tried::failed(Severity::Avoid, format!("the file system at {} fails: {why}", self.point.display()))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn network_mounts_are_found() {
        let text = b"proc /proc proc rw 0 0\nsrv:/home /home nfs4 rw 0 0\nx /a\\040b fuse.sshfs rw 0 0\n\
            gvfsd /run/user/1/gvfs fuse.gvfsd-fuse rw 0 0\nsrv:/old /mnt nfs rw 0 0\n/dev/sda1 /mnt ext4 rw 0 0\nbad\n";
        assert_eq!(points(text), [("/home", "srv"), ("/a b", "x")].map(|(p, s)| (PathBuf::from(p), s.to_string())));
    }

    #[test]
    fn automatic_mounts_may_go_again() {
        let text = b"auto.people /people autofs rw 0 0\nnas:/h/ada /people/ada nfs4 rw 0 0\nnas:/h/bob /people/bob nfs4 rw 0 0\n\
            old:/h/eve /people/eve nfs4 rw 0 0\nsystemd-1 /sw autofs rw 0 0\nnas:/sw /sw nfs4 rw 0 0\n";
        let found: Vec<_> = points(text).into_iter().map(|(point, _)| point).collect();
        assert_eq!(found, ["/people/ada", "/people/eve", "/sw"].map(PathBuf::from));
    }

    proptest! {
        #[test]
        fn any_text_is_read(text in proptest::collection::vec(any::<u8>(), 0..200)) {
            points(&text);
        }
    }
}
