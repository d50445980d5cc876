//! Stores module files by their hash, and exchanges them with peers.

use crate::deployment::{Deployment, is_hash};
use crate::manifest::FILE_BYTES_MAX;
use data_encoding::HEXLOWER;
use peermon_api::Error;
use peermon_model::{Backoff, NodeId, rendezvous};
use peermon_runtime::{
    Context, Download, DownloadError, FileKind, blocking, live_peers, write_durably,
};
use std::fs::{self, File};
use std::io::Read;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Mutex, MutexGuard};

/// Peers asked in one attempt, in addition to the node that deployed the module.
const PEERS_PER_ATTEMPT: usize = 3;
const RETRY: Backoff = Backoff::new(Duration::from_millis(250), Duration::from_secs(30));

/// The files of modules, which are named by their hash.
pub(crate) const MODULE_FILES: FileKind = FileKind {
    name: "module",
    bytes_max: FILE_BYTES_MAX as u64,
    timeout: Duration::from_secs(20),
};

/// The `modules` directory. Every read checks the hash, so a damaged file counts as missing.
#[derive(Clone)]
pub(crate) struct Files {
    cx: Context,
    editing: Arc<Mutex<()>>,
    /// Held while a file is stored, because two deployments can fetch one file at the same time.
    saving: Arc<Mutex<()>>,
}

impl Files {
    pub(crate) fn start(cx: &Context) -> Files {
        let files = Files {
            cx: cx.clone(),
            editing: Arc::default(),
            saving: Arc::default(),
        };
        let directory = files.directory();
        cx.serve_files(MODULE_FILES, move |sha256, offset, length| {
            read_part(&directory, sha256, offset, length)
        });
        files
    }

    /// Delays [`Files::remove_unused`] and other changes to deployments until the guard is dropped.
    pub(crate) async fn lock(&self) -> MutexGuard<'_, ()> {
        self.editing.lock().await
    }

    /// Stores a file and returns its hash.
    pub(crate) async fn save(&self, bytes: Vec<u8>) -> Result<String, Error> {
        let directory = self.directory();
        let saving = Arc::clone(&self.saving).lock_owned().await;
        blocking(move || {
            let _saving = saving;
            let sha256 = hash(&bytes);
            if read(&directory, &sha256).is_none() {
                fs::create_dir_all(&directory)
                    .and_then(|()| write_durably(&directory.join(&sha256), &bytes))
                    .map_err(|error| {
                        let path = directory.display();
                        Error::Unavailable(format!("cannot store the module in {path}: {error}"))
                    })?;
            }
            Ok(sha256)
        })
        .await?
    }

    /// Returns the file that an administrator signed, asking peers until one has it.
    pub(crate) async fn obtain(&self, deployment: &Deployment, report: impl Fn(String)) -> Vec<u8> {
        let mut attempt = 0;
        let mut backoff = RETRY;
        loop {
            if let Some(bytes) = self.load(&deployment.sha256).await {
                return bytes;
            }

            let mut problem = "no other node is up".to_string();
            for (peer, name) in self.sources(deployment, attempt) {
                match self.fetch(peer, &deployment.sha256).await {
                    Ok(bytes) => return bytes,
                    Err(error) => problem = format!("{name}: {error}"),
                }
            }
            report(format!(
                "cannot get a file with the signed hash ({problem}); deploy the module again"
            ));
            tokio::time::sleep(backoff.next_delay()).await;
            attempt += 1;
        }
    }

    /// Deletes the files that no deployment refers to.
    pub(crate) async fn remove_unused(&self) {
        let _exclusive = self.lock().await;
        let directory = self.directory();
        let deployments = Deployment::all(&self.cx);
        let remove = move || {
            for entry in fs::read_dir(directory).into_iter().flatten().flatten() {
                let path = entry.path();
                // A file that is being written has an extension.
                let stem = path.file_stem().unwrap_or_default();
                if !deployments.values().any(|d| stem == d.sha256.as_str())
                    && let Err(error) = fs::remove_file(&path)
                {
                    tracing::warn!(?path, %error, "cannot delete a module");
                }
            }
        };
        blocking(remove).await.ok();
    }

    async fn load(&self, sha256: &str) -> Option<Vec<u8>> {
        let directory = self.directory();
        let sha256 = sha256.to_string();
        blocking(move || read(&directory, &sha256)).await.ok()?
    }

    async fn fetch(&self, peer: NodeId, sha256: &str) -> Result<Vec<u8>, Error> {
        let download = Download::new(&self.cx, peer, MODULE_FILES, sha256);
        let bytes = match download.read_to_end().await {
            Ok(bytes) if hash(&bytes) == sha256 => bytes,
            Ok(_) | Err(DownloadError::TooLarge(_)) => {
                self.cx.count("modules.altered", 1);
                return Err(Error::Unavailable("it sent an altered file".into()));
            }
            Err(error) => return Err(Error::Unavailable(error.to_string())),
        };
        if let Err(error) = self.save(bytes.clone()).await {
            tracing::warn!(%error, "the module will be fetched again after a restart");
        }
        Ok(bytes)
    }

    /// Returns different peers for each node and attempt. The origin comes second, so that it
    /// serves fewer nodes as the file spreads.
    fn sources(&self, deployment: &Deployment, attempt: u64) -> Vec<(NodeId, String)> {
        let table = self.cx.host.table();
        let key = format!("{} {attempt}", table.me.short());
        let mut ids = rendezvous::rank(&key, live_peers(&table).map(|node| node.record.id));
        ids.truncate(PEERS_PER_ATTEMPT);
        let origin = live_peers(&table).find(|node| node.record.name.as_str() == deployment.origin);
        if let Some(id) = origin.map(|node| node.record.id)
            && !ids.contains(&id)
        {
            ids.insert(1, id);
        }
        ids.into_iter()
            .filter_map(|id| Some((id, table.node(&id)?.record.name.to_string())))
            .collect()
    }

    fn directory(&self) -> PathBuf {
        self.cx.host.state_dir().join("modules")
    }
}

pub(crate) fn hash(bytes: &[u8]) -> String {
    HEXLOWER.encode(ring::digest::digest(&ring::digest::SHA256, bytes).as_ref())
}

fn read_part(directory: &Path, sha256: &str, offset: u64, length: usize) -> Result<Vec<u8>, Error> {
    let file = read(directory, sha256)
        .ok_or_else(|| Error::NotFound("its copy is missing or altered".into()))?;
    let start = offset.min(file.len() as u64) as usize;
    let end = file.len().min(start + length);
    Ok(file[start..end].to_vec())
}

fn read(directory: &Path, sha256: &str) -> Option<Vec<u8>> {
    let path = is_hash(sha256).then(|| directory.join(sha256))?;
    let mut bytes = Vec::new();
    let mut file = File::open(&path).ok()?.take(FILE_BYTES_MAX as u64 + 1);
    file.read_to_end(&mut bytes).ok()?;
    if hash(&bytes) != sha256 {
        tracing::warn!(?path, "deleting a module that does not match its hash");
        fs::remove_file(&path).ok();
        return None;
    }
    Some(bytes)
}
