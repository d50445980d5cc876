//! What the endpoints share: finding a node, and reading this host's files.

use peermon_api::{Error, find_node};
use peermon_collector::Root;
use peermon_model::NodeId;
use peermon_runtime::Context;
use std::fs::File;
use std::io::{self, Read};
use std::path::Path;
use std::sync::Arc;
use tokio::sync::Semaphore;

/// `cpuinfo` is the largest file, with up to 3 KiB for each CPU.
const FILE_BYTES_MAX: u64 = 4 << 20;
/// Threads that may be reading for one endpoint at once, in case reads block.
const READS_MAX: usize = 2;

/// Runs the reads of one endpoint off the runtime thread.
#[derive(Clone)]
pub(crate) struct Reader {
    pub(crate) cx: Context,
    reads: Arc<Semaphore>,
}

impl Reader {
    pub(crate) fn new(cx: &Context) -> Reader {
        Reader {
            cx: cx.clone(),
            reads: Arc::new(Semaphore::new(READS_MAX)),
        }
    }

    /// Runs `read`. An error names this node and `what`.
    pub(crate) async fn run<T: Send + 'static>(
        &self,
        what: &str,
        read: impl FnOnce(&Root) -> io::Result<T> + Send + 'static,
    ) -> Result<T, Error> {
        // The thread holds the permit, so that cancelled requests cannot accumulate work.
        let permit = Arc::clone(&self.reads).acquire_owned().await;
        let root = host_root(&self.cx);
        let task = peermon_runtime::blocking(move || {
            let _permit = permit;
            read(&root)
        });

        let result = task.await?;
        result.map_err(|error| {
            let name = self.cx.host.name();
            Error::Unavailable(format!("{name} cannot read {what}: {error}"))
        })
    }
}

/// Returns the ID of the node with this name or ID, unless it is known not to run.
pub(crate) fn find_live_node(cx: &Context, name: &str) -> Result<NodeId, Error> {
    let table = cx.host.table();
    let node = find_node(&table, name)?;
    if node.state.is_gone() {
        return Err(Error::Unavailable(format!(
            "the state of {} is {}; check its daemon",
            node.record.name, node.state
        )));
    }
    Ok(node.record.id)
}

pub(crate) fn host_root(cx: &Context) -> Root {
    match cx.host.host_root() {
        base if base == Path::new("/") => Root::host(),
        base => Root::host_at(base),
    }
}

/// Reads a whole file of limited size.
pub(crate) fn read_file(path: &Path) -> io::Result<String> {
    let bytes = read_prefix(path, FILE_BYTES_MAX + 1)?;
    if bytes.len() as u64 > FILE_BYTES_MAX {
        return Err(io::Error::from(io::ErrorKind::FileTooLarge));
    }
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

pub(crate) fn read_prefix(path: &Path, bytes_max: u64) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::with_capacity(8192);
    File::open(path)?.take(bytes_max).read_to_end(&mut bytes)?;
    Ok(bytes)
}
