//! The state directory, which holds everything that must survive a restart.
//!
//! | File | Contents |
//! | --- | --- |
//! | `format` | The version of the formats of all files, which is checked before any is read |
//! | `node.key` | The node's private key, as 64 hexadecimal digits |
//! | `cluster.keys` | The root secret, if this node created the cluster |
//! | `settings` | Cluster settings and membership, from which the gossip key derives |
//! | `cluster` | The cluster ID and the revoked keys, by which the node notices a loss of `settings` |
//! | `invitation` | A token that was saved while the daemon was stopped, until it is used |
//! | `incarnation` | The last incarnation number |
//! | `peers` | Member addresses to try at the next start |
//! | `faults` | Hardware faults, and the devices that the machine is expected to have |
//! | `idle-gpus` | Since when GPUs have been held but idle |
//! | `roster` | The last record of each member, which is shown while it is down |
//! | `addresses` | The node's own addresses, at which a copy of the directory finds the original |
//! | `machine` | The machine that the directory is on, by which a copy knows that it is one |
//! | `machines/` | The state directories of other machines with the same home directory |
//! | `original/` | What a copy has set aside |
//! | `pid` | Process ID of the daemon using the directory |
//!
//! Files have mode 0600 and are replaced atomically, so a crash or a full disk cannot corrupt them.

mod error;
mod file;
mod home;
mod lock;
mod machine;
mod worker;

pub use error::StateError;
pub(crate) use file::write as write_file;
pub use lock::PID;
pub(crate) use machine::Machine;
pub(crate) use worker::{Job, StateWorker};

use data_encoding::HEXLOWER;
use peermon_admin::{Receipt, State};
use peermon_model::{Incarnation, NodeId};
use peermon_settings::{RootSecret, Token};
use peermon_trust::NodeKey;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

/// Maximum number of stored peers: enough that some survive a long outage, and few enough to try
/// them all.
pub const PEERS_MAX: usize = 32;

/// The version of the directory. It increases only for a change that an older daemon would misread
/// or take for damage, since it prevents a rollback.
const FORMAT_VERSION: u32 = 1;

const FORMAT: &str = "format";
const NODE_KEY: &str = "node.key";
const CLUSTER_KEYS: &str = "cluster.keys";
const INCARNATION: &str = "incarnation";
const SETTINGS: &str = "settings";
const RECEIPT: &str = "cluster";
const INVITATION: &str = "invitation";
const PEERS: &str = "peers";
const ROSTER: &str = "roster";
pub(crate) const FAULTS: &str = "faults";
const IDLE_GPUS: &str = "idle-gpus";
const ADDRESSES: &str = "addresses";

/// An exclusively locked state directory. Its methods block on disk I/O.
#[derive(Debug)]
pub struct StateDir {
    dir: PathBuf,
    key_file: PathBuf,
    /// Whether the user chose the key file, which must then stay where it is.
    is_key_file_explicit: bool,
    /// The contents of the files that [`StateDir::restore`] can rewrite.
    contents: RefCell<BTreeMap<&'static str, Vec<u8>>>,
    lock: RefCell<Option<lock::Lock>>,
}

/// A new incarnation number and the outcome of storing it.
#[derive(Debug)]
pub struct StoredIncarnation {
    /// Greater than any previously stored incarnation.
    pub incarnation: Incarnation,
    /// The error, if the incarnation file could not be read or written.
    pub error: Option<StateError>,
}

/// Converts a Unix time to an incarnation number.
fn incarnation_from_time(unix_seconds: u64) -> u32 {
    u32::try_from(unix_seconds).unwrap_or(u32::MAX - 1)
}

impl StateDir {
    /// Creates the directory if necessary and locks it. `cluster_key_file` overrides the location
    /// of the root secret.
    ///
    /// # Errors
    ///
    /// Fails if the directory is inaccessible, writable by other users, locked by another daemon or
    /// in a newer format.
    pub fn open(dir: &Path, cluster_key_file: Option<&Path>) -> Result<Self, StateError> {
        file::ensure_private_directory(dir)?;
        let lock = lock::Lock::acquire(dir)?;
        check_format(dir)?;
        let key_file = cluster_key_file.map_or_else(|| dir.join(CLUSTER_KEYS), Path::to_path_buf);
        Ok(StateDir {
            dir: dir.to_path_buf(),
            key_file,
            is_key_file_explicit: cluster_key_file.is_some(),
            contents: RefCell::default(),
            lock: RefCell::new(Some(lock)),
        })
    }

    /// Loads the node key, generating it on first use.
    ///
    /// # Errors
    ///
    /// Fails if the file is accessible to other users, is corrupt or cannot be created.
    pub fn node_key(&self) -> Result<NodeKey, StateError> {
        let path = self.dir.join(NODE_KEY);
        match self.read_text(NODE_KEY)? {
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
    /// If an earlier call has already replaced it, returns that replacement.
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
        self.write(NODE_KEY, format!("{}\n", HEXLOWER.encode(&seed)))?;
        Ok(NodeKey::from_seed(&seed))
    }

    /// Loads the node's cluster. A node that has never had one founds a new one, and a node that has
    /// lost its settings recovers them from a member.
    ///
    /// # Errors
    ///
    /// Fails if a file is accessible to other users, is corrupt or cannot be created, if an explicitly
    /// configured key file is missing, or if the node no longer knows which cluster it belongs to.
    pub fn cluster(&self) -> Result<State, StateError> {
        let root = self.root_secret()?;
        let mut receipt = self.receipt();
        receipt.take_if(|receipt| root.as_ref().is_some_and(|r| receipt.is_superseded_by(r)));
        let was_moved = receipt.is_none() && self.receipt().is_some();

        if let Some(bytes) = self.read(SETTINGS)? {
            let state = State::decode(&bytes, root.clone()).ok_or_else(|| StateError::Corrupt {
                path: self.dir.join(SETTINGS),
                expected: "a settings file".into(),
                hint: "remove it, and the node will fetch the settings from another member",
            })?;
            return Ok(match receipt {
                Some(receipt) if state.is_behind(&receipt) => State::lost(receipt, root),
                _ => state,
            });
        }

        let had_peers = !self.peers().is_empty() && !was_moved;
        let root = match (receipt, root) {
            (Some(receipt), root) => return Ok(State::lost(receipt, root)),
            (None, Some(root)) if had_peers => {
                return Ok(State::lost(Receipt::of_root(&root), Some(root)));
            }
            (None, Some(root)) => root,
            (None, None) if had_peers && self.invitation()?.is_none() => {
                return Err(StateError::Corrupt {
                    path: self.dir.clone(),
                    expected: "a complete state directory: it has peers, but no cluster".into(),
                    hint: "run `peermon join` with a new invitation, or remove `peers` there to found a new cluster",
                });
            }
            (None, None) => {
                let secret = random();
                self.write(CLUSTER_KEYS, format!("{}\n", HEXLOWER.encode(&secret)))?;
                RootSecret::new(&secret)
            }
        };

        // From now on, a missing file is a loss. If this fails, the first change is stored instead.
        let state = State::new(root);
        if let Err(error) = self.store_settings(state.encode(), &state.receipt()) {
            tracing::warn!(%error, "cannot store the cluster settings");
        }
        Ok(state)
    }

    /// Returns what was recorded beside the settings. If it is damaged, they have to do alone.
    fn receipt(&self) -> Option<Receipt> {
        serde_json::from_slice(&self.read(RECEIPT).ok()??).ok()
    }

    fn root_secret(&self) -> Result<Option<RootSecret>, StateError> {
        let path = self.key_file.clone();
        let text = if path == self.dir.join(CLUSTER_KEYS) {
            self.read_text(CLUSTER_KEYS)?
        } else {
            Some(file::read_secret(&path)?.ok_or(StateError::Missing { path: path.clone() })?)
        };

        let corrupt = StateError::Corrupt {
            path,
            expected: "a valid cluster key file (64 hexadecimal digits)".into(),
            hint: "restore it from a backup",
        };
        text.map(|text| RootSecret::parse(&text).ok_or(corrupt))
            .transpose()
    }

    pub(crate) fn store_settings(
        &self,
        encoded: Vec<u8>,
        receipt: &Receipt,
    ) -> Result<(), StateError> {
        self.write(SETTINGS, encoded)?;
        let json = serde_json::to_vec(receipt).expect("a receipt has no map");
        if self.contents.borrow().get(RECEIPT) != Some(&json) {
            self.write(RECEIPT, json)?;
        }
        Ok(())
    }

    /// Returns the token from [`store_invitation`], if it has not been used yet.
    pub(crate) fn invitation(&self) -> Result<Option<Token>, StateError> {
        let path = self.dir.join(INVITATION);
        let token = file::read_secret(&path)?
            .map(|text| text.parse())
            .transpose();
        token.map_err(|_| StateError::Corrupt {
            path,
            expected: "an invitation token".into(),
            hint: "remove it or run `peermon join` again",
        })
    }

    /// Removes the saved token. After a change of cluster, also renames the generated root secret,
    /// which could be mistaken for that of the new cluster.
    pub(crate) fn finish_join(&self, new_cluster: bool) -> Result<(), StateError> {
        let token = self.dir.join(INVITATION);
        if token.exists() {
            std::fs::remove_file(&token).map_err(file::io_error("remove", &token))?;
        }

        if new_cluster
            && !self.is_key_file_explicit
            && self.contents.borrow_mut().remove(CLUSTER_KEYS).is_some()
        {
            std::fs::rename(&self.key_file, self.dir.join("cluster.keys.old"))
                .map_err(file::io_error("rename", &self.key_file))?;
        }
        Ok(())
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
        let write_error = self.store_incarnation(incarnation).err();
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
        self.write(INCARNATION, format!("{incarnation}\n"))
    }

    /// Returns the stored peer addresses. They are only hints, so errors and invalid lines are
    /// ignored.
    pub fn peers(&self) -> Vec<SocketAddr> {
        self.read_addresses(PEERS)
    }

    /// Returns the addresses of the node that last used the directory. Errors are ignored.
    pub(crate) fn own_addresses(&self) -> Vec<SocketAddr> {
        self.read_addresses(ADDRESSES)
    }

    pub(crate) fn store_own_addresses(&self, addresses: &[SocketAddr]) -> Result<(), StateError> {
        self.write(ADDRESSES, format_peers(addresses))
    }

    /// Returns the encoded roster, unless there is none or it belongs to another cluster.
    pub(crate) fn roster(&self, cluster: NodeId) -> Result<Option<Vec<u8>>, StateError> {
        let bytes = file::read_secret_bytes(&self.dir.join(ROSTER))?;
        Ok(bytes.and_then(|bytes| Some(bytes.strip_prefix(&cluster.0)?.to_vec())))
    }

    /// Stores the roster. It can be large, so no copy is kept for [`StateDir::restore`].
    pub(crate) fn store_roster(&self, cluster: NodeId, roster: &[u8]) -> Result<(), StateError> {
        self.restore()?;
        file::write_bytes(&self.dir.join(ROSTER), &[&cluster.0, roster].concat())
    }

    pub(crate) fn idle_gpus(&self) -> Result<Option<Vec<u8>>, StateError> {
        file::read_secret_bytes(&self.dir.join(IDLE_GPUS))
    }

    pub(crate) fn store_idle_gpus(&self, bytes: &[u8]) -> Result<(), StateError> {
        self.restore()?;
        file::write_bytes(&self.dir.join(IDLE_GPUS), bytes)
    }

    fn read_addresses(&self, name: &'static str) -> Vec<SocketAddr> {
        let text = self.read_text(name).ok().flatten().unwrap_or_default();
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
        self.write(PEERS, format_peers(peers))
    }

    /// Returns the path of the directory.
    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// Rewrites files that were deleted while the daemon was running. Otherwise, the next start
    /// would silently create a new cluster.
    pub(crate) fn restore(&self) -> Result<(), StateError> {
        let contents = self.contents.borrow();
        let is_missing = |name: &str| matches!(self.dir.join(name).try_exists(), Ok(false));
        let missing: Vec<_> = contents.keys().filter(|name| is_missing(name)).collect();
        if missing.is_empty() {
            return Ok(());
        }

        file::recreate_directory(&self.dir)?;
        // The old lock may be on a deleted directory.
        self.lock.take();
        self.lock.replace(Some(lock::Lock::acquire(&self.dir)?));
        for name in &missing {
            file::write_bytes(&self.dir.join(name), &contents[*name])?;
        }
        tracing::warn!(dir = %self.dir.display(), ?missing, "rewrote deleted state files");
        Ok(())
    }

    fn read(&self, name: &'static str) -> Result<Option<Vec<u8>>, StateError> {
        let bytes = file::read_secret_bytes(&self.dir.join(name))?;
        self.contents
            .borrow_mut()
            .extend(bytes.clone().map(|bytes| (name, bytes)));
        Ok(bytes)
    }

    fn read_text(&self, name: &'static str) -> Result<Option<String>, StateError> {
        Ok(self
            .read(name)?
            .map(|bytes| String::from_utf8_lossy(&bytes).into()))
    }

    fn write(&self, name: &'static str, bytes: impl Into<Vec<u8>>) -> Result<(), StateError> {
        let bytes = bytes.into();
        self.restore()?;
        file::write_bytes(&self.dir.join(name), &bytes)?;
        self.contents.borrow_mut().insert(name, bytes);
        Ok(())
    }
}

/// Stores an invitation for a stopped daemon, which joins that cluster at its next start.
///
/// # Errors
///
/// Fails if the directory is locked by a running daemon or cannot be written.
pub fn store_invitation(dir: &Path, token: &Token) -> Result<(), StateError> {
    StateDir::open(dir, None)?.write(INVITATION, format!("{token}\n"))
}

/// Refuses a directory of a newer format, and records the format of one that has none.
fn check_format(dir: &Path) -> Result<(), StateError> {
    let path = dir.join(FORMAT);
    let text = std::fs::read_to_string(&path).unwrap_or_default();
    match text.trim().parse::<u32>() {
        Ok(format) if format > FORMAT_VERSION => Err(StateError::NewerFormat {
            path: dir.to_path_buf(),
            format,
        }),
        Ok(_) => Ok(()),
        Err(_) => {
            // The daemon also starts on a full or read-only disk.
            drop(file::write(&path, &format!("{FORMAT_VERSION}\n")));
            Ok(())
        }
    }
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
    peermon_platform::random()
}

#[cfg(test)]
mod tests;
