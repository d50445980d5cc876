//! The state directory, which holds everything that must survive a restart.
//!
//! | File | Contents |
//! | --- | --- |
//! | `node.key` | The node's private key, as 64 hexadecimal digits |
//! | `cluster.keys` | The cluster keys, unless `cluster_key_file` is set |
//! | `incarnation` | The last incarnation number |
//! | `peers` | Member addresses to try at the next start |
//! | `pid` | Process ID of the daemon using the directory |
//!
//! Files have mode 0600 and are replaced atomically, so a crash or a full disk cannot corrupt them.

mod error;
mod file;
mod lock;
mod worker;

pub use error::StateError;
pub use lock::PID;
pub(crate) use worker::StateWorker;

use data_encoding::HEXLOWER;
use peermon_model::{Incarnation, NodeId};
use peermon_trust::{ClusterKey, Invitation, Keyring, KeyringError, NodeKey};
use std::cell::RefCell;
use std::net::SocketAddr;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// Maximum number of stored peers: enough that some survive a long outage, and few enough to try
/// them all.
pub const PEERS_MAX: usize = 32;

const NODE_KEY: &str = "node.key";
const CLUSTER_KEYS: &str = "cluster.keys";
const INCARNATION: &str = "incarnation";
const PEERS: &str = "peers";

/// An exclusively locked state directory. Its methods block on disk I/O.
#[derive(Debug)]
pub struct StateDir {
    dir: PathBuf,
    key_file: PathBuf,
    /// Contents of the key file when it last matched the daemon's keyring.
    last_synced: RefCell<Option<Keyring>>,
    _lock: lock::Lock,
}

/// A new incarnation number and the outcome of storing it.
#[derive(Debug)]
pub struct StoredIncarnation {
    /// Greater than any previously stored incarnation.
    pub incarnation: Incarnation,
    /// The error, if the incarnation file could not be read or written.
    pub error: Option<StateError>,
}

impl StoredIncarnation {
    /// Derives an incarnation from the clock when storage is unavailable.
    pub(crate) fn unstored(unix_seconds: u64, error: StateError) -> Self {
        StoredIncarnation {
            incarnation: Incarnation(incarnation_from_time(unix_seconds)),
            error: Some(error),
        }
    }
}

/// Converts a Unix time to an incarnation number.
fn incarnation_from_time(unix_seconds: u64) -> u32 {
    u32::try_from(unix_seconds).unwrap_or(u32::MAX - 1)
}

impl StateDir {
    /// Creates the directory if necessary and locks it. `cluster_key_file` overrides the location
    /// of the cluster keys.
    ///
    /// # Errors
    ///
    /// Fails if the directory is inaccessible, writable by other users or locked by another daemon.
    pub fn open(dir: &Path, cluster_key_file: Option<&Path>) -> Result<Self, StateError> {
        file::ensure_private_directory(dir)?;
        let lock = lock::Lock::acquire(dir)?;
        let key_file = cluster_key_file.map_or_else(|| dir.join(CLUSTER_KEYS), Path::to_path_buf);
        Ok(StateDir {
            dir: dir.to_path_buf(),
            key_file,
            last_synced: RefCell::default(),
            _lock: lock,
        })
    }

    /// Loads the node key, generating it on first use.
    ///
    /// # Errors
    ///
    /// Fails if the file is accessible to other users, is corrupt or cannot be created.
    pub fn node_key(&self) -> Result<NodeKey, StateError> {
        let path = self.dir.join(NODE_KEY);
        match file::read_secret(&path)? {
            Some(text) => Ok(NodeKey::from_seed(&parse_seed(&text).ok_or_else(|| {
                StateError::Corrupt {
                    path,
                    expected: "a node key (64 hexadecimal digits)".to_string(),
                    hint: "restore it from a backup, or remove it to give this node a new identity",
                }
            })?)),
            None => self.new_node_key(),
        }
    }

    /// Replaces the key of `old_id` and saves it as `node.key.old`.
    ///
    /// If an earlier call that timed out has already replaced it, returns that replacement.
    ///
    /// # Errors
    ///
    /// Fails if the new key cannot be stored, in which case the old key remains in use.
    pub fn renew_node_key(&self, old_id: NodeId) -> Result<NodeKey, StateError> {
        if let Ok(key) = self.node_key()
            && key.id() != old_id
        {
            return Ok(key);
        }

        let path = self.dir.join(NODE_KEY);
        if let Some(old) = file::read_secret(&path)? {
            file::write(&self.dir.join("node.key.old"), &old)?;
        }
        self.new_node_key()
    }

    fn new_node_key(&self) -> Result<NodeKey, StateError> {
        let seed = random();
        file::write(
            &self.dir.join(NODE_KEY),
            &format!("{}\n", HEXLOWER.encode(&seed)),
        )?;
        Ok(NodeKey::from_seed(&seed))
    }

    /// Removes superseded keys if the key file has been unchanged for `overlap`.
    ///
    /// The running node measures the overlap from its own start, so a daemon that restarts often
    /// would otherwise never expire them.
    pub(crate) fn drop_expired_keys(&self, mut keyring: Keyring, overlap: Duration) -> Keyring {
        // Use ctime, because copying a file can preserve its mtime.
        let changed_at = std::fs::metadata(&self.key_file)
            .ok()
            .and_then(|m| u64::try_from(m.ctime()).ok());
        let expired = changed_at
            .is_some_and(|at| crate::clock::unix_seconds().saturating_sub(at) >= overlap.as_secs());
        if expired && keyring.sending() == keyring.newest() {
            let old_ids: Vec<u8> = keyring
                .iter()
                .map(|k| k.0)
                .filter(|id| *id != keyring.sending())
                .collect();
            old_ids.into_iter().for_each(|id| drop(keyring.remove(id)));
        }
        keyring
    }

    /// Loads the cluster keys. On first use, generates the key of a new single-node cluster.
    ///
    /// # Errors
    ///
    /// Fails if the file is accessible to other users, is corrupt or cannot be created, or if an
    /// explicitly configured file is missing.
    pub fn keyring(&self) -> Result<Keyring, StateError> {
        match self.read_keyring()? {
            Some(keyring) => {
                self.last_synced.replace(Some(keyring.clone()));
                Ok(keyring)
            }
            None => {
                let keyring = Keyring::new(1, ClusterKey::new(random()));
                self.store_keyring(&keyring)?;
                Ok(keyring)
            }
        }
    }

    /// Reconciles the key file with the daemon's `current` keyring.
    ///
    /// If the file was changed externally, returns its keys for the daemon to adopt. If it is
    /// outdated or missing, writes `current` to it.
    ///
    /// # Errors
    ///
    /// See [`StateDir::keyring`].
    pub fn sync_keyring(&self, current: &Keyring) -> Result<Option<Keyring>, StateError> {
        let on_disk = self.read_keyring()?;
        if on_disk.as_ref() == Some(current) {
            self.last_synced.replace(on_disk);
            return Ok(None);
        }
        if on_disk.is_some() && on_disk != *self.last_synced.borrow() {
            return Ok(on_disk);
        }
        self.store_keyring(current).map(|()| None)
    }

    /// Reads the key file. Returns `None` if the default file does not exist yet.
    fn read_keyring(&self) -> Result<Option<Keyring>, StateError> {
        match file::read_secret(&self.key_file)? {
            Some(text) => self.parse_keyring(&text).map(Some),
            None if self.key_file != self.dir.join(CLUSTER_KEYS) => Err(StateError::Missing {
                path: self.key_file.clone(),
            }),
            None => Ok(None),
        }
    }

    fn parse_keyring(&self, text: &str) -> Result<Keyring, StateError> {
        Keyring::from_text(text).map_err(|e: KeyringError| StateError::Corrupt {
            path: self.key_file.clone(),
            expected: format!("a valid cluster key file: {e}"),
            hint: "fix it or copy it from another member",
        })
    }

    /// Writes the cluster key file atomically.
    ///
    /// # Errors
    ///
    /// Returns [`StateError::Io`] if the write fails.
    pub fn store_keyring(&self, keyring: &Keyring) -> Result<(), StateError> {
        let written = file::write(&self.key_file, &keyring.to_text());
        // If only the final directory sync failed, the file already has the new keys.
        if written.is_ok()
            || self
                .read_keyring()
                .is_ok_and(|on_disk| on_disk.as_ref() == Some(keyring))
        {
            self.last_synced.replace(Some(keyring.clone()));
        }
        written
    }

    /// Allocates and stores the next incarnation.
    ///
    /// The number is at least `unix_seconds`, so it supersedes earlier incarnations even if the
    /// state directory was lost. Storage errors are reported in the result.
    pub fn next_incarnation(&self, unix_seconds: u64) -> StoredIncarnation {
        let path = self.dir.join(INCARNATION);
        let from_time = incarnation_from_time(unix_seconds);
        let (last, read_error) = match file::read_secret(&path) {
            Ok(None) => (None, None),
            Ok(Some(text)) => match text.trim().parse::<u32>() {
                Ok(n) => (Some(n), None),
                Err(_) => {
                    let expected = "a valid incarnation file".to_string();
                    (
                        None,
                        Some(StateError::Corrupt {
                            path: path.clone(),
                            expected,
                            hint: "it will be regenerated from the clock",
                        }),
                    )
                }
            },
            Err(e) => (None, Some(e)),
        };

        let incarnation = Incarnation(last.map_or(0, |n| n.saturating_add(1)).max(from_time));
        let write_error = file::write(&path, &format!("{incarnation}\n")).err();
        StoredIncarnation {
            incarnation,
            error: write_error.or(read_error),
        }
    }

    /// Stores an incarnation that was raised while running.
    ///
    /// # Errors
    ///
    /// Returns [`StateError::Io`] if the write fails.
    pub fn store_incarnation(&self, incarnation: Incarnation) -> Result<(), StateError> {
        file::write(&self.dir.join(INCARNATION), &format!("{incarnation}\n"))
    }

    /// Returns the stored peer addresses. They are only hints, so errors and invalid lines are
    /// ignored.
    pub fn peers(&self) -> Vec<SocketAddr> {
        let text = file::read_secret(&self.dir.join(PEERS))
            .ok()
            .flatten()
            .unwrap_or_default();
        text.lines()
            .filter_map(|l| l.trim().parse().ok())
            .take(PEERS_MAX)
            .collect()
    }

    /// Stores up to [`PEERS_MAX`] addresses for the next start.
    ///
    /// # Errors
    ///
    /// Returns [`StateError::Io`] if the write fails.
    pub fn store_peers(&self, peers: &[SocketAddr]) -> Result<(), StateError> {
        file::write(&self.dir.join(PEERS), &format_peers(peers))
    }

    /// Returns the path of the directory.
    pub fn dir(&self) -> &Path {
        &self.dir
    }
}

/// Stores an invitation for a stopped daemon, which joins that cluster at its next start.
///
/// # Errors
///
/// Fails if the directory is locked by a running daemon or cannot be written.
pub fn store_invitation(
    dir: &Path,
    cluster_key_file: Option<&Path>,
    invitation: &Invitation,
) -> Result<(), StateError> {
    let state = StateDir::open(dir, cluster_key_file)?;
    let mut peers = invitation.addresses.clone();
    let known = match file::read_secret(&state.key_file)? {
        Some(text) => state
            .parse_keyring(&text)
            .ok()
            .filter(|k| k.iter().any(|(_, key)| *key == invitation.key)),
        None => None,
    };

    match known {
        // This is the same cluster, so keep the existing keys and peers.
        Some(_) => peers.extend(state.peers()),
        None => {
            state.store_keyring(&Keyring::new(invitation.generation, invitation.key.clone()))?;
        }
    }
    state.store_peers(&peers)
}

fn format_peers(peers: &[SocketAddr]) -> String {
    peers
        .iter()
        .take(PEERS_MAX)
        .map(|p| format!("{p}\n"))
        .collect()
}

fn parse_seed(text: &str) -> Option<[u8; 32]> {
    // Seeds use the same encoding as node IDs: 64 hexadecimal digits.
    text.trim().parse::<NodeId>().ok().map(|id| id.0)
}

/// Returns 32 cryptographically secure random bytes.
pub(crate) fn random() -> [u8; 32] {
    use ring::rand::SecureRandom;
    let mut bytes = [0; 32];
    ring::rand::SystemRandom::new()
        .fill(&mut bytes)
        .expect("getrandom(2) is available since Linux 3.17");
    bytes
}

#[cfg(test)]
mod tests;
