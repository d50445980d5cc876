//! Serves the files that features offer to other members, such as modules and releases.

use crate::{Router, blocking};
use parking_lot::Mutex;
use peermon_api::{Call, Error, Route};
use peermon_model::NodeId;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// The size of one response, which is small enough not to delay the runtime's other tasks.
const CHUNK_BYTES: usize = 256 << 10;

/// A kind of file that members copy from each other, with the limits of one download.
#[derive(Clone, Copy, Debug)]
pub struct FileKind {
    /// A noun that identifies the kind between nodes and in messages. It must never change.
    pub name: &'static str,
    /// The largest file, which bounds the memory or disk space that a peer can fill.
    pub bytes_max: u64,
    /// The time limit for a whole file, so that a slow peer cannot stall the caller.
    pub timeout: Duration,
}

/// Asks a member for a part of a file.
#[derive(Serialize, Deserialize)]
pub(crate) struct ReadChunk {
    pub(crate) kind: String,
    pub(crate) name: String,
    pub(crate) offset: u64,
}

/// A part of a file. It is empty at the end of the file.
#[derive(Serialize, Deserialize)]
pub(crate) struct Chunk {
    #[serde(with = "serde_bytes")]
    pub(crate) bytes: Vec<u8>,
}

impl Call for ReadChunk {
    type Response = Chunk;
    const ROUTE: Route = Route::peer_binary("transfer/chunk").timeout(Duration::from_secs(20));
}

type Reader = Arc<dyn Fn(&str, u64, usize) -> Result<Vec<u8>, Error> + Send + Sync>;

/// The reader of each kind of file.
#[derive(Clone, Default)]
pub(crate) struct FileServer(Arc<Mutex<BTreeMap<&'static str, Reader>>>);

impl FileServer {
    /// Adds a kind of file. The first one also registers the endpoint.
    pub(crate) fn add(&self, router: &Router, kind: FileKind, reader: Reader) {
        let mut readers = self.0.lock();
        if readers.is_empty() {
            router.peer_call(self, FileServer::read);
        }
        let previous = readers.insert(kind.name, reader);
        assert!(previous.is_none(), "{} is registered twice", kind.name);
    }

    async fn read(self, _: NodeId, request: ReadChunk) -> Result<Chunk, Error> {
        let reader = self.0.lock().get(request.kind.as_str()).cloned();
        let reader = reader.ok_or_else(|| {
            Error::NotFound(format!(
                "the daemon serves no {:.64} files; check its version",
                request.kind
            ))
        })?;
        let bytes = blocking(move || reader(&request.name, request.offset, CHUNK_BYTES)).await??;
        Ok(Chunk { bytes })
    }
}
