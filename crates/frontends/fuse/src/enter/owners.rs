//! Answers `stat` for the directories of remote processes in a user namespace.
//!
//! There the kernel reports every other user as `nobody`, and `top`, `htop` and `ps` take the owner
//! of a process from its directory.

use super::filesystem::Tree;
use super::seccomp::{Call, Listener, Rule, Verdict};
use super::view::{Kind, Reader, TaskPath};
use fuser::FileAttr;
use std::ffi::CStr;
use std::fs::{self, File};
use std::mem::offset_of;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::UNIX_EPOCH;

/// Longer than any `/proc/PID/task/TID`.
const PATH_BYTES_MAX: usize = 64;

/// Returns the calls to intercept, which are none if every user ID is mapped.
pub(super) fn rules() -> Vec<Rule> {
    let map = fs::read_to_string("/proc/self/uid_map").unwrap_or_default();
    if map.split_ascii_whitespace().eq(["0", "0", "4294967295"]) {
        return Vec::new();
    }
    let rule = |call| Rule {
        call,
        unless_zero: None,
    };
    vec![
        rule(libc::SYS_fstat),
        rule(libc::SYS_newfstatat),
        #[cfg(target_arch = "x86_64")]
        rule(libc::SYS_stat),
    ]
}

pub(super) struct Owners {
    pub(super) tree: Arc<Tree>,
    /// The device number of the file system.
    pub(super) device: u64,
}

impl Owners {
    /// Returns `None` if the kernel should answer the call.
    ///
    /// This must not use the mounted file system. A process that is killed while it waits for its
    /// own file system never exits.
    pub(super) fn answer(&self, listener: &Listener, call: &Call) -> Option<Verdict> {
        let memory = File::options()
            .read(true)
            .write(true)
            .open(format!("/proc/{}/mem", call.thread))
            .ok()?;
        let [first, second, third, ..] = call.arguments;
        let (path, buffer) = match call.number {
            libc::SYS_fstat => (directory_of(call, call.int(0))?, second),
            libc::SYS_newfstatat => (resolve(call, call.int(0), &memory, second)?, third),
            _ => (resolve(call, libc::AT_FDCWD, &memory, first)?, second),
        };

        let path = path.to_str()?.strip_prefix('/')?;
        TaskPath::parse(path)?;
        let reader = Reader {
            thread: call.thread,
            uid: rustix::process::geteuid().as_raw(),
        };
        let entry = self.tree.view.find(path, reader).ok()??;
        if entry.kind != Kind::Directory || !listener.is_waiting(call) {
            return None;
        }

        let stat = self.encode(&self.tree.attributes(&entry));
        memory.write_all_at(&stat, buffer).ok()?;
        Some(Verdict::Done)
    }

    /// Returns the bytes of a directory's `struct stat`.
    fn encode(&self, attributes: &FileAttr) -> [u8; size_of::<libc::stat>()] {
        use libc::stat;

        let mut bytes = [0; size_of::<stat>()];
        let mut set = |offset: usize, value: &[u8]| {
            bytes[offset..][..value.len()].copy_from_slice(value);
        };
        let mode = libc::S_IFDIR | u32::from(attributes.perm);
        let time = attributes.mtime.duration_since(UNIX_EPOCH);
        let seconds = time.unwrap_or_default().as_secs();

        set(offset_of!(stat, st_dev), &self.device.to_ne_bytes());
        set(offset_of!(stat, st_ino), &attributes.ino.0.to_ne_bytes());
        set(offset_of!(stat, st_mode), &mode.to_ne_bytes());
        set(offset_of!(stat, st_uid), &attributes.uid.to_ne_bytes());
        set(offset_of!(stat, st_gid), &attributes.gid.to_ne_bytes());
        set(offset_of!(stat, st_mtime), &seconds.to_ne_bytes());
        // These two are wider on some architectures, all of which are little-endian.
        set(offset_of!(stat, st_nlink), &attributes.nlink.to_le_bytes());
        set(
            offset_of!(stat, st_blksize),
            &attributes.blksize.to_le_bytes(),
        );
        bytes
    }
}

/// Returns the absolute path for the string at `address`, which may be relative to `directory`.
fn resolve(call: &Call, directory: i32, memory: &File, address: u64) -> Option<PathBuf> {
    let mut bytes = [0; PATH_BYTES_MAX];
    let length = memory.read_at(&mut bytes, address).ok()?;
    let path = CStr::from_bytes_until_nul(&bytes[..length]).ok()?;
    let path = match path.to_str().ok()? {
        path if path.starts_with('/') => PathBuf::from(path),
        path => directory_of(call, directory)?.join(path),
    };
    Some(path.components().collect())
}

fn directory_of(call: &Call, descriptor: i32) -> Option<PathBuf> {
    let link = match descriptor {
        libc::AT_FDCWD => format!("/proc/{}/cwd", call.thread),
        _ => format!("/proc/{}/fd/{descriptor}", call.thread),
    };
    fs::read_link(link).ok()
}
