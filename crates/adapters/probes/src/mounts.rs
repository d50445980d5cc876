//! Checks that network file systems are mounted and respond. A dead server blocks every process
//! that uses its mounts, which no kernel counter reveals.

use crate::probe::{Kind, Probe, ProbeContext, TargetSpec, scaled_interval};
use peermon_health::ProbeOutcome;
use peermon_host::mounts::{VisibleMounts, interleave, is_automounted, server, unescape};
use peermon_model::Severity;
use rustix::fs::{AtFlags, CWD, StatxFlags};
use rustix::io::Errno;
use std::borrow::Cow;
use std::collections::HashSet;
use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;
use std::path::PathBuf;
use std::time::Duration;

const INTERVAL: Duration = Duration::from_secs(2);
/// A server that takes this long for a metadata request is too slow for jobs.
const TIMEOUT: Duration = Duration::from_millis(1_500);

/// File system types that depend on a server or a user-space daemon.
const REMOTE_TYPES: &[&str] = &[
    "9p",
    "afs",
    "beegfs",
    "ceph",
    "cifs",
    "fhgfs",
    "fuse",
    "gfs2",
    "glusterfs",
    "gpfs",
    "lustre",
    "ncpfs",
    "nfs",
    "nfs4",
    "ocfs2",
    "orangefs",
    "pvfs2",
    "smb3",
    "virtiofs",
];
/// Desktop and container FUSE helpers, which often deny access to other users.
const IGNORED_TYPES: &[&str] = &[
    "fuse.gvfsd-fuse",
    "fuse.portal",
    "fuse.snapfuse",
    "fuse.lxcfs",
];

pub(crate) const KIND: Kind = Kind {
    name: "mount",
    discover,
};

fn discover(context: &ProbeContext) -> Vec<TargetSpec> {
    let text = std::fs::read(context.root.path("proc/mounts")).unwrap_or_default();
    let spec = |(mountpoint, server): (PathBuf, String)| TargetSpec {
        instance: Some(mountpoint.display().to_string().into()),
        server: Some(server.clone()),
        interval: scaled_interval(INTERVAL, context),
        late_after: TIMEOUT,
        timeout: TIMEOUT,
        // Including the server makes a remount from another server a new target.
        timeout_message: format!(
            "file system {} is not responding ({server})",
            mountpoint.display()
        ),
        severity: Severity::Avoid,
        optional: false,
        make: Box::new(move || {
            Box::new(Mount {
                mountpoint: mountpoint.clone(),
                has_succeeded: false,
            })
        }),
    };
    let mut specs = Vec::from_iter(select_mounts(&text).into_iter().map(spec));

    let fstab = std::fs::read(context.root.path("etc/fstab")).unwrap_or_default();
    for mountpoint in missing_mounts(&fstab, &text) {
        let message = format!("file system {} is not mounted", mountpoint.display());
        specs.push(TargetSpec {
            timeout_message: message.clone(),
            make: Box::new(move || Box::new(Missing(message.clone()))),
            ..spec((mountpoint, String::new()))
        });
    }
    specs
}

/// Returns the network file systems that `fstab` mounts at boot, and that are not in `mounts`.
fn missing_mounts(fstab: &[u8], mounts: &[u8]) -> Vec<PathBuf> {
    let mut wanted = Vec::from_iter(entries(fstab).filter(|entry| {
        let is_manual = entry
            .options
            .split(|b| *b == b',')
            .any(|option| option == b"noauto");
        entry.is_needed_remote() && !is_manual
    }));
    // The table is empty only if it cannot be read.
    if wanted.is_empty() || mounts.is_empty() {
        return Vec::new();
    }

    for mounted in entries(mounts) {
        // The kernel lists a mount point with its symbolic links resolved.
        wanted.retain(|entry| {
            entry.mountpoint != mounted.mountpoint
                && entry.device.trim_end_matches('/') != mounted.device.trim_end_matches('/')
        });
    }
    wanted.into_iter().map(|entry| entry.mountpoint).collect()
}

/// A line of `/proc/mounts` or `/etc/fstab`.
struct Entry<'a> {
    device: Cow<'a, str>,
    mountpoint: PathBuf,
    fs_type: Cow<'a, str>,
    options: &'a [u8],
}

impl Entry<'_> {
    /// Jobs can run without `peermon mount`, so its failure must not affect placement.
    fn is_needed_remote(&self) -> bool {
        is_remote(&self.fs_type) && self.device != "peermon"
    }
}

fn entries(table: &[u8]) -> impl Iterator<Item = Entry<'_>> {
    table.split(|b| *b == b'\n').filter_map(|line| {
        let mut fields = line
            .split(|b| matches!(b, b' ' | b'\t'))
            .filter(|field| !field.is_empty());
        Some(Entry {
            device: String::from_utf8_lossy(
                fields.next().filter(|first| !first.starts_with(b"#"))?,
            ),
            mountpoint: OsString::from_vec(unescape(fields.next()?)).into(),
            fs_type: String::from_utf8_lossy(fields.next()?),
            options: fields.next().unwrap_or_default(),
        })
    })
}

/// Returns the mount points to probe and their servers, starting with one of each server.
///
/// Only one automounted file system per server is included, because probing prevents it from
/// expiring.
fn select_mounts(mounts: &[u8]) -> Vec<(PathBuf, String)> {
    let (mut remote, autofs_dirs) = parse_remote_mounts(mounts);
    let mut servers = HashSet::new();
    remote.retain(|(mountpoint, server)| {
        !is_automounted(mountpoint, &autofs_dirs) || servers.insert(server.clone())
    });
    interleave(remote, |(_, server)| server)
}

/// Returns all network mounts with their servers, and all autofs directories. A later mount
/// replaces an earlier one at the same path.
fn parse_remote_mounts(mounts: &[u8]) -> (Vec<(PathBuf, String)>, HashSet<PathBuf>) {
    let mut remote = VisibleMounts::default();
    let mut autofs_dirs = HashSet::new();
    for entry in entries(mounts) {
        remote.hide(&entry.mountpoint);
        if entry.fs_type == "autofs" {
            autofs_dirs.insert(entry.mountpoint);
        } else if entry.is_needed_remote() {
            let server = server(&entry.device).unwrap_or(&entry.device).to_string();
            remote.push(entry.mountpoint.clone(), (entry.mountpoint, server));
        }
    }
    (remote.into_vec(), autofs_dirs)
}

/// Returns every mount point, and whether accessing it can contact a server or trigger an
/// automount.
pub(crate) fn classify_mounts(mounts: &[u8]) -> Vec<(PathBuf, bool)> {
    entries(mounts)
        .map(|entry| {
            (
                entry.mountpoint,
                entry.fs_type == "autofs" || is_remote(&entry.fs_type),
            )
        })
        .collect()
}

fn is_remote(fs_type: &str) -> bool {
    (REMOTE_TYPES.contains(&fs_type) || fs_type.starts_with("fuse."))
        && !IGNORED_TYPES.contains(&fs_type)
}

/// Fails with this message, until discovery finds the file system mounted.
struct Missing(String);

impl Probe for Missing {
    fn run(&mut self, _: &ProbeContext) -> Option<ProbeOutcome> {
        ProbeOutcome::failed(Severity::Avoid, &self.0)
    }
}

struct Mount {
    mountpoint: PathBuf,
    has_succeeded: bool,
}

impl Probe for Mount {
    fn run(&mut self, context: &ProbeContext) -> Option<ProbeOutcome> {
        let path = context.root.locate(&self.mountpoint);
        // Bypass the client's cache so that the server has to respond.
        let flags = AtFlags::STATX_FORCE_SYNC | AtFlags::NO_AUTOMOUNT;
        let result = rustix::fs::statx(CWD, &path, flags, StatxFlags::BASIC_STATS)
            .map(drop)
            .and_then(|()| rustix::fs::statfs(&path).map(drop));

        match result {
            Ok(()) => {
                self.has_succeeded = true;
                ProbeOutcome::good()
            }
            // A mount that this user could never access is not faulty.
            Err(Errno::ACCESS | Errno::PERM | Errno::NOENT) if !self.has_succeeded => None,
            Err(e) => {
                let error = std::io::Error::from(e);
                ProbeOutcome::failed(
                    Severity::Avoid,
                    format!(
                        "cannot access file system {}: {error}",
                        self.mountpoint.display()
                    ),
                )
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
        assert_eq!(
            select_mounts(text),
            [("/home", "srv"), ("/a b", "x")].map(|(p, s)| (PathBuf::from(p), s.to_string()))
        );
    }

    #[test]
    fn every_server_precedes_a_second_mount() {
        let text = b"a:/1 /1 nfs rw\na:/2 /2 nfs rw\nb:/3 /3 nfs rw\n";
        let servers: Vec<_> = select_mounts(text).into_iter().map(|(_, s)| s).collect();
        assert_eq!(servers, ["a", "b", "a"]);
    }

    #[test]
    fn cluster_file_system_is_not_probed() {
        assert_eq!(select_mounts(b"peermon /cluster fuse rw 0 0\n"), []);
    }

    #[test]
    fn one_automount_per_server_is_probed() {
        let text = b"auto.people /people autofs rw 0 0\nnas:/h/ada /people/ada nfs4 rw 0 0\nnas:/h/bob /people/bob nfs4 rw 0 0\n\
            old:/h/eve /people/eve nfs4 rw 0 0\nsystemd-1 /sw autofs rw 0 0\nnas:/sw /sw nfs4 rw 0 0\n";
        let found: Vec<_> = select_mounts(text)
            .into_iter()
            .map(|(mountpoint, _)| mountpoint)
            .collect();
        assert_eq!(
            found,
            ["/people/ada", "/people/eve", "/sw"].map(PathBuf::from)
        );
    }

    proptest! {
        #[test]
        fn parser_accepts_any_input(text in proptest::collection::vec(any::<u8>(), 0..200)) {
            select_mounts(&text);
        }
    }

    #[test]
    fn network_file_system_in_fstab_must_be_mounted() {
        let mounts = b"s:/users /var/users nfs4 rw 0 0\nsystemd-1 /sw autofs rw 0 0\n";
        for (line, expected) in [
            ("s:/data\t/data   nfs defaults,nofail 0 0", 1),
            ("#s:/data /data nfs defaults", 0),
            ("s:/data /data nfs user,noauto", 0),
            ("s:/users/ /users nfs defaults", 0),
            ("s:/sw /sw/ nfs x-systemd.automount", 0),
            ("/dev/sdb /usb ext4 nofail", 0),
        ] {
            assert_eq!(
                missing_mounts(line.as_bytes(), mounts).len(),
                expected,
                "{line}"
            );
        }
    }
}
