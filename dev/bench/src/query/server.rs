//! A Prometheus or VictoriaMetrics server on loopback.

use anyhow::Result;
use peermon_api::archive::LogPage;
use peermon_backends::prometheus::RemoteWrite;
use peermon_backends::{Endpoint, Writer};
use peermon_outbound::http;
use peermon_testbed::{Listen, Process, ReferenceServer, TestDir};
use std::net::SocketAddr;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;
use tokio::runtime::Runtime;

const RESPONSE_BYTES_MAX: usize = 16 << 20;
/// VictoriaMetrics writes and merges parts in the background.
const MERGE_WAIT: Duration = Duration::from_secs(3);

#[derive(Clone, Copy, Debug)]
pub(super) enum Product {
    Prometheus,
    VictoriaMetrics,
}

/// The server is killed on drop.
pub(super) struct Server {
    product: Product,
    child: Process,
    address: SocketAddr,
    writer: RemoteWrite,
    client: reqwest::Client,
    runtime: Runtime,
    directory: TestDir,
}

impl Server {
    pub(super) fn start(product: Product, address: SocketAddr) -> Result<Server> {
        let endpoint = Endpoint::new(format!("http://{address}/api/v1/write").parse()?, None);
        let writer = RemoteWrite::new(endpoint, peermon_model::Escaping::default());
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()?;

        let directory = TestDir::new()?;
        let child = match product {
            Product::Prometheus => {
                let flags = [
                    "--web.enable-admin-api",
                    "--web.enable-remote-write-receiver",
                ];
                ReferenceServer::prometheus(Listen::At(address), directory.path(), "", &flags)?
                    .process
            }
            Product::VictoriaMetrics => Process::spawn(
                Command::new("victoria-metrics")
                    .args(["-storageDataPath=data", "-search.disableCache"])
                    .arg(format!("-httpListenAddr={address}"))
                    .current_dir(directory.path())
                    .stderr(Stdio::null()),
            )?,
        };
        Ok(Server {
            product,
            child,
            address,
            writer,
            client: http::client(),
            runtime,
            directory,
        })
    }

    pub(super) fn pid(&self) -> u32 {
        self.child.id()
    }

    pub(super) fn check_ready(&self) -> Result<()> {
        self.post("api/v1/query?query=1").map(drop)
    }

    pub(super) fn write(&self, page: &LogPage) -> Result<()> {
        let report = self.runtime.block_on(self.writer.write(page))?;
        anyhow::ensure!(report.rejection.is_none(), "{report:?}");
        Ok(())
    }

    /// Moves all samples to their final form on disk, and returns its size in bytes.
    pub(super) fn compact(&self) -> Result<u64> {
        let store = self.directory.path().join("data");
        match self.product {
            Product::Prometheus => {
                self.post("api/v1/admin/tsdb/snapshot")?;
                Ok(size(&store.join("snapshots")))
            }
            Product::VictoriaMetrics => {
                for path in [
                    "internal/force_flush",
                    "snapshot/create",
                    "internal/force_merge",
                ] {
                    self.post(path)?;
                    std::thread::sleep(MERGE_WAIT);
                }
                self.post("snapshot/delete_all")?;
                Ok(size(&store.join("data")) + size(&store.join("indexdb")))
            }
        }
    }

    fn post(&self, path: &str) -> Result<Vec<u8>> {
        let request = self.client.post(format!("http://{}/{path}", self.address));
        Ok(self
            .runtime
            .block_on(http::fetch(request, RESPONSE_BYTES_MAX))?)
    }
}

/// Returns the bytes of a file, or of all files below a directory.
pub(super) fn size(path: &Path) -> u64 {
    match std::fs::read_dir(path) {
        Ok(entries) => entries.flatten().map(|entry| size(&entry.path())).sum(),
        Err(_) => path.metadata().map_or(0, |metadata| metadata.len()),
    }
}
