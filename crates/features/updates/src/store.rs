//! The `updates` directory in the state directory. All methods block, except [`Store::run`].
//!
//! The launcher can be older than the daemon, so later versions may only add to this layout.

use crate::release::{RELEASE_BYTES_MAX, Release};
use minisign_verify::PublicKey;
use peermon_runtime::{blocking, rename_durably, write_durably};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::fs::{self, DirBuilder, File};
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

const STATE: &str = "state.json";
/// The file in which a release on trial reports its health.
const HEALTH: &str = "health";
/// The contents of the health file after the probation. Any other text is a problem.
pub(crate) const PASSED: &str = "passed";
/// The name of each release's executable, which becomes the name of the process.
const EXECUTABLE: &str = "peermon";

/// Which release runs. Replacing this file is the only step that changes it.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct State {
    /// The last release that passed its trial.
    pub(crate) current: Option<Attempt>,
    /// The release to try at the next start.
    pub(crate) pending: Option<Attempt>,
    pub(crate) failure: Option<Failure>,
    pub(crate) baseline: Baseline,
}

/// A release and the rollout that delivered it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Attempt {
    pub(crate) rollout: u64,
    pub(crate) release: Release,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Failure {
    pub(crate) rollout: u64,
    pub(crate) reason: String,
}

/// The node's condition before an update, which the new release must match.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Baseline {
    pub(crate) had_peers: bool,
    /// The components that already had a problem.
    pub(crate) problems: BTreeSet<String>,
}

/// Where an incomplete file comes from. Each origin has its own file.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Origin {
    Upload,
    Url,
    Peer,
}

#[derive(Clone, Debug)]
pub(crate) struct Store(PathBuf);

impl Store {
    pub(crate) fn new(state_dir: &Path) -> Store {
        Store(state_dir.join("updates"))
    }

    /// Runs `work` on a worker thread.
    pub(crate) async fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Store) -> Result<T, String> + Send + 'static,
    ) -> Result<T, String> {
        let store = self.clone();
        let result = blocking(move || work(&store)).await;
        result.map_err(|error| error.to_string())?
    }

    pub(crate) fn directory(&self) -> &Path {
        &self.0
    }

    pub(crate) fn executable(&self, release: &Release) -> PathBuf {
        self.0.join(release.id()).join(EXECUTABLE)
    }

    pub(crate) fn health_file(&self) -> PathBuf {
        self.0.join(HEALTH)
    }

    pub(crate) fn load(&self) -> Result<State, String> {
        let path = self.0.join(STATE);
        match fs::read(&path).and_then(|bytes| Ok(serde_json::from_slice(&bytes)?)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(State::default()),
            result => result.map_err(|error| format!("cannot read {}: {error}", path.display())),
        }
    }

    /// Replaces the state atomically and durably.
    pub(crate) fn save(&self, state: &State) -> Result<(), String> {
        let path = self.0.join(STATE);
        let write = || {
            create_directory(&self.0)?;
            write_durably(&path, &serde_json::to_vec(state)?)
        };
        write().map_err(|error| format!("cannot write {}: {error}", path.display()))
    }

    /// Adds to an incomplete file that has `offset` bytes, and returns its new length.
    pub(crate) fn append(
        &self,
        release: &Release,
        origin: Origin,
        offset: u64,
        bytes: &[u8],
    ) -> Result<u64, String> {
        let length = offset.saturating_add(bytes.len() as u64);
        if length > RELEASE_BYTES_MAX {
            let limit = RELEASE_BYTES_MAX >> 20;
            return Err(format!("the release is larger than {limit} MiB"));
        }

        let path = self.incomplete(release, origin);
        let write = || {
            create_directory(&self.0.join(release.id()))?;
            let mut options = File::options();
            options.create(true).write(true).truncate(offset == 0);
            let mut file = options.mode(0o700).open(&path)?;
            if file.seek(SeekFrom::End(0))? != offset {
                return Err(io::Error::other("a part is missing; start again"));
            }
            file.write_all(bytes)
        };
        write().map_err(|error| format!("cannot write {}: {error}", path.display()))?;
        Ok(length)
    }

    /// Verifies an incomplete file, and either makes it the release's executable or deletes it.
    pub(crate) fn complete(
        &self,
        release: &Release,
        origin: Origin,
        keys: &[PublicKey],
    ) -> Result<(), String> {
        let path = self.incomplete(release, origin);
        if let Err(reason) = release.verify(&path, keys) {
            fs::remove_file(&path).ok();
            return Err(reason);
        }
        rename_durably(&path, &self.executable(release))
            .map_err(|error| format!("cannot rename {}: {error}", path.display()))
    }

    /// Reads up to `length` bytes of the verified release with this [ID](Release::id).
    pub(crate) fn read(&self, id: &str, offset: u64, length: usize) -> io::Result<Vec<u8>> {
        // A peer chooses the ID, which must not lead out of the directory.
        if !id.bytes().all(|byte| byte.is_ascii_hexdigit()) {
            return Err(io::ErrorKind::InvalidFilename.into());
        }
        let mut file = File::open(self.0.join(id).join(EXECUTABLE))?;
        file.seek(SeekFrom::Start(offset))?;
        let mut bytes = Vec::new();
        file.take(length as u64).read_to_end(&mut bytes)?;
        Ok(bytes)
    }

    /// Deletes all releases except those in `keep` and in the state.
    pub(crate) fn prune(&self, keep: &[Release]) -> Result<(), String> {
        let state = self.load()?;
        let attempts = state.current.iter().chain(&state.pending);
        let in_use = attempts.map(|attempt| &attempt.release).chain(keep);
        let in_use: Vec<_> = in_use.map(|release| self.0.join(release.id())).collect();

        for entry in fs::read_dir(&self.0).into_iter().flatten().flatten() {
            let path = entry.path();
            if path.is_dir() && !in_use.contains(&path) {
                fs::remove_dir_all(&path)
                    .map_err(|error| format!("cannot delete {}: {error}", path.display()))?;
            }
        }
        Ok(())
    }

    fn incomplete(&self, release: &Release, origin: Origin) -> PathBuf {
        self.executable(release).with_extension(match origin {
            Origin::Upload => "upload",
            Origin::Url => "url",
            Origin::Peer => "peer",
        })
    }
}

fn create_directory(path: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(path)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unverified_bytes_never_become_an_executable() -> Result<(), Box<dyn std::error::Error>> {
        let directory = tempfile::tempdir()?;
        let store = Store::new(directory.path());
        let release = Release::unsigned("peermon 9.0.0 x86_64")?;

        assert_eq!(store.append(&release, Origin::Peer, 0, b"abc")?, 3);
        for offset in [2, 4, u64::MAX] {
            assert!(store.append(&release, Origin::Peer, offset, b"d").is_err());
        }
        assert!(store.complete(&release, Origin::Peer, &[]).is_err());
        assert!(store.read(&release.id(), 0, 3).is_err());

        store.prune(&[])?;
        assert_eq!(fs::read_dir(store.directory())?.count(), 0);
        Ok(())
    }

    #[test]
    fn peers_cannot_read_outside_the_directory() -> io::Result<()> {
        let directory = tempfile::tempdir()?;
        let store = Store::new(directory.path());
        create_directory(store.directory())?;
        fs::write(directory.path().join(EXECUTABLE), "private")?;

        for id in ["..", &directory.path().to_string_lossy()] {
            assert!(store.read(id, 0, 7).is_err(), "{id}");
        }
        Ok(())
    }
}
