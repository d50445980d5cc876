//! Keeps the daemons of several machines apart in one home directory.
//!
//! The first machine has the user's state directory. Each other one has its own below it, in `machines`. History, which
//! is written all the time, goes to a local disk.

use super::machine::{MACHINE, Machine};
use super::{StateError, file, random};
use crate::Config;
use data_encoding::HEXLOWER;
use peermon_api::{local_directory, local_socket, user_state};
use rustix::fs::{FlockOperation, flock};
use rustix::process::geteuid;
use std::fs::{self, DirBuilder, File, Permissions};
use std::io;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, PermissionsExt, symlink};
use std::path::{Path, PathBuf};

const MACHINES: &str = "machines";
const HISTORY: &str = "history";
/// The types that `statfs` gives for NFS, SMB, CIFS, SMB2, Ceph, Lustre, GPFS, BeeGFS, two AFS clients, 9P and FUSE.
const REMOTE_TYPES: [u32; 12] = [
    0x6969,
    0x517b,
    0xff53_4d42,
    0xfe53_4d42,
    0x00c3_6400,
    0x0bd0_0bd0,
    0x4750_4653,
    0x1983_0326,
    0x5346_414f,
    0x6b41_4653,
    0x0102_1997,
    0x6573_5546,
];

impl Config {
    /// Replaces the user's state directory with this machine's. With `claims`, it becomes this machine's if it is nobody's.
    pub(crate) fn in_own_directory(mut self, claims: bool) -> Config {
        let Some(first) = first_directory().filter(|first| *first == self.node.state_dir) else {
            return self;
        };
        let Some(machine) = Machine::read(&self.root(), self.node_name().as_str()) else {
            return self;
        };
        self.node.state_dir = directory_of(&machine, &first, claims);
        let socket = self.api.socket.as_mut();
        if let Some(socket) =
            socket.filter(|socket| socket.parent() == Some(&first) && self.node.state_dir != first)
        {
            *socket = local_socket(geteuid().as_raw());
        }
        self
    }

    /// Prepares the user's directory on the local disk, if the socket or the history belongs there.
    ///
    /// While the returned lock is held, systemd-tmpfiles deletes nothing in it.
    ///
    /// # Errors
    ///
    /// Fails if the directory cannot be created, or belongs to another user.
    pub fn prepare_local_directory(&self) -> Result<Option<File>, StateError> {
        let local = local_directory(geteuid().as_raw());
        let has_socket = self
            .api
            .socket
            .as_ref()
            .is_some_and(|socket| socket.starts_with(&local));
        let state = &self.node.state_dir;
        let link = state.join(HISTORY);
        let mut history = fs::read_link(&link)
            .ok()
            .filter(|target| target.starts_with(&local));
        let is_shared =
            |first: PathBuf| state.starts_with(&first) && (*state != first || is_remote(state));
        let is_new = link.symlink_metadata().is_err() && first_directory().is_some_and(is_shared);
        if !has_socket && !is_new && history.is_none() {
            return Ok(None);
        }

        let lock = open_own(&local).map_err(file::io_error("use the directory", &local))?;
        if is_new {
            let target = history
                .insert(local.join(format!("{HISTORY}-{}", HEXLOWER.encode(&random()[..4]))));
            file::ensure_private_directory(state)?;
            symlink(target, &link).map_err(file::io_error("create", &link))?;
        }
        history
            .as_deref()
            .map_or(Ok(()), file::ensure_private_directory)?;
        Ok(Some(lock))
    }
}

fn first_directory() -> Option<PathBuf> {
    user_state(|name| std::env::var_os(name).map(PathBuf::from)).filter(|_| !geteuid().is_root())
}

fn directory_of(machine: &Machine, first: &Path, claims: bool) -> PathBuf {
    let named = first.join(MACHINES).join(machine.name());
    if named.exists() {
        return named;
    }
    let others = fs::read_dir(first.join(MACHINES))
        .into_iter()
        .flatten()
        .flatten();
    let mut all = [first.into()]
        .into_iter()
        .chain(others.map(|entry| entry.path()));
    if let Some(own) =
        all.find(|directory| owner(directory).is_some_and(|owner| machine.continues(&owner)))
    {
        return own;
    }
    // If this fails, opening the directory says why.
    if claims && owner(first).is_none() {
        claim(machine, first).ok();
    }
    match owner(first) {
        Some(owner) if !machine.continues(&owner) => named,
        _ => first.into(),
    }
}

fn owner(directory: &Path) -> Option<Machine> {
    serde_json::from_slice(&fs::read(directory.join(MACHINE)).ok()?).ok()
}

/// Of several machines that start together, only one can create the link, on NFS too.
fn claim(machine: &Machine, directory: &Path) -> Result<(), StateError> {
    let draft = directory.join(format!("{MACHINE}.{}", machine.name()));
    file::ensure_private_directory(directory)?;
    file::write_bytes(
        &draft,
        &serde_json::to_vec(machine).expect("a machine has no map"),
    )?;
    let linked = fs::hard_link(&draft, directory.join(MACHINE));
    fs::remove_file(&draft)
        .and(linked)
        .map_err(file::io_error("create", &draft))
}

fn is_remote(path: &Path) -> bool {
    let file_system = path
        .ancestors()
        .find_map(|part| rustix::fs::statfs(part).ok());
    file_system.is_some_and(|file_system| REMOTE_TYPES.contains(&(file_system.f_type as u32)))
}

/// Any user can create the name first, so its owner is checked.
fn open_own(directory: &Path) -> io::Result<File> {
    let created = DirBuilder::new().mode(0o700).create(directory);
    let found = directory
        .symlink_metadata()
        .map_err(|error| created.err().unwrap_or(error))?;
    if !found.is_dir() || found.uid() != geteuid().as_raw() {
        return Err(io::Error::other(
            "another user has created it, and must remove it",
        ));
    }
    fs::set_permissions(directory, Permissions::from_mode(0o755))?;
    let lock = File::open(directory)?;
    flock(&lock, FlockOperation::NonBlockingLockShared).ok();
    Ok(lock)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::TempDir;

    #[test]
    fn each_machine_keeps_its_own_directory_also_under_a_new_name() {
        let home = TempDir::new();
        let first = home.path().join("state");
        let start = |text: &str| {
            let machine = Machine::parse(text);
            let directory = directory_of(&machine, &first, true);
            let state = super::super::StateDir::open(&directory, None).expect("open");
            state.bind_to(machine, false).expect("bind");
            directory
                .strip_prefix(&first)
                .expect("inside")
                .to_str()
                .expect("UTF-8")
                .to_string()
        };
        // `c` is a clone with the ID of `a`, and `b` is later renamed.
        for (machine, directory) in [
            ("a 1 x", ""),
            ("b 2 y", "machines/b"),
            ("c 1 z", "machines/c"),
            ("a 1 x", ""),
            ("new-a 1 x", ""),
            ("new-b 2 y", "machines/b"),
            ("c 1 z", "machines/c"),
        ] {
            assert_eq!(start(machine), directory, "{machine}");
        }
        assert!(!first.join("original").exists());
    }

    #[test]
    fn one_of_the_machines_that_start_together_gets_the_first_directory() {
        let home = TempDir::new();
        let first = &home.path().join("state");
        let directories = std::thread::scope(|scope| {
            let start = |n| {
                scope.spawn(move || {
                    directory_of(&Machine::parse(&format!("n{n} {n} {n}")), first, true)
                })
            };
            let threads = Vec::from_iter((0..8).map(start));
            std::collections::BTreeSet::from_iter(
                threads
                    .into_iter()
                    .map(|thread| thread.join().expect("no panic")),
            )
        });
        assert!(
            directories.len() == 8 && directories.contains(first),
            "{directories:?}"
        );
    }
}
