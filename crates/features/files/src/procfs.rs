//! Streams a fixed list of procfs files, byte for byte.

use crate::reader::{find_live_node, host_root, read_file};
use futures_util::{StreamExt, stream};
use peermon_api::files::{FileSample, WatchFile};
use peermon_api::{Caller, Error, Route, Stream, Subscribe};
use peermon_collector::measure_cpu;
use peermon_model::NodeId;
use peermon_runtime::Context;
use serde::{Deserialize, Serialize};
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::Instant;

/// Streams that one node serves at once: every file to more than 70 mounts.
const STREAMS_MAX: usize = 1024;
/// Threads that may be reading at once, in case reads block.
const READS_MAX: usize = 2;
/// The CPU budget lengthens short intervals up to this, at which reading costs almost nothing.
const THROTTLED_INTERVAL_MAX: Duration = Duration::from_millis(500);

#[derive(Serialize, Deserialize)]
struct PeerWatchFile(WatchFile);

impl Subscribe for PeerWatchFile {
    type Item = FileSample;
    const ROUTE: Route = Route::peer("files").costly();
}

#[derive(Clone)]
struct Server {
    cx: Context,
    streams: Arc<Semaphore>,
    reads: Arc<Semaphore>,
}

pub(crate) fn start(cx: &Context) {
    let server = Server {
        cx: cx.clone(),
        streams: Arc::new(Semaphore::new(STREAMS_MAX)),
        reads: Arc::new(Semaphore::new(READS_MAX)),
    };
    cx.router.subscribe(cx, forward);
    cx.router.peer_subscribe(&server, serve);
}

async fn forward(cx: Context, _: Caller, request: WatchFile) -> Result<Stream<FileSample>, Error> {
    request.validate()?;
    let node = find_live_node(&cx, &request.node)?;
    cx.peer_subscribe(node, &PeerWatchFile(request)).await
}

async fn serve(
    server: Server,
    _: NodeId,
    PeerWatchFile(request): PeerWatchFile,
) -> Result<Stream<FileSample>, Error> {
    let interval = request.validate()?;
    let permit = Arc::clone(&server.streams)
        .try_acquire_owned()
        .map_err(|_| {
            server.cx.count("files.refused", 1);
            Error::TooMany(format!(
                "{} already serves {STREAMS_MAX} files; try again later",
                server.cx.host.name()
            ))
        })?;

    let root = host_root(&server.cx);
    let sampler = Sampler {
        server,
        path: root.path(&format!("proc/{}", request.file)),
        interval,
        due: None,
        cost: Duration::ZERO,
        previous: None,
        _permit: permit,
    };
    let samples = stream::try_unfold(sampler, |mut sampler| async move {
        sampler.next().await.map(|sample| Some((sample, sampler)))
    });
    Ok(samples.boxed())
}

/// Reads one file for one subscriber. It reads only when polled, so it needs no queue.
struct Sampler {
    server: Server,
    path: PathBuf,
    interval: Duration,
    due: Option<Instant>,
    /// Moving average of the CPU time of a read.
    cost: Duration,
    previous: Option<String>,
    _permit: OwnedSemaphorePermit,
}

impl Sampler {
    async fn next(&mut self) -> Result<FileSample, Error> {
        let cx = &self.server.cx;
        if let Some(due) = self.due {
            tokio::time::sleep_until(due).await;
        }
        // Each stream gets an equal share of the CPU budget.
        let streams = STREAMS_MAX - self.server.streams.available_permits();
        let load = self.cost.div_duration_f64(self.interval) * streams as f64;
        let throttled = THROTTLED_INTERVAL_MAX.min(self.interval * cx.host.slowdown(load));
        self.due = Some(Instant::now() + self.interval.max(throttled));
        cx.count("files.throttled", u64::from(throttled > self.interval));

        let (text, cost) = self.read().await.map_err(|error| {
            let message = format!("{} cannot read {:?}: {error}", cx.host.name(), self.path);
            match error.kind() {
                io::ErrorKind::NotFound | io::ErrorKind::Unsupported => Error::NotFound(message),
                _ => Error::Unavailable(message),
            }
        })?;

        self.cost = (self.cost * 7 + cost) / 8;
        cx.count("files.samples", 1);
        let changed = self.previous.as_ref() != Some(&text);
        Ok(FileSample {
            time: peermon_runtime::now(),
            text: changed.then(|| self.previous.insert(text).clone()),
        })
    }

    /// Returns the text of the file and the CPU time that reading it took.
    async fn read(&self) -> io::Result<(String, Duration)> {
        let permit = Arc::clone(&self.server.reads).acquire_owned().await;
        let path = self.path.clone();
        let read = move || {
            let _permit = permit;
            read_file(&path)
        };
        let (text, cost) = peermon_runtime::blocking(|| measure_cpu(read))
            .await
            .map_err(io::Error::other)?;
        Ok((text?, cost))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use peermon_runtime::testing::Cluster;

    async fn open(cluster: &Cluster, file: &str) -> Result<Stream<FileSample>, Error> {
        let source = cluster.node(1).host;
        let request = WatchFile {
            node: source.name(),
            file: file.into(),
            interval: Some(0.01),
        };
        cluster
            .node(0)
            .peer_subscribe(source.id(), &PeerWatchFile(request))
            .await
    }

    #[tokio::test]
    async fn peers_cannot_read_unlisted_files() {
        let cluster = Cluster::new(2, &[crate::FEATURE]);
        for file in [
            "../etc/passwd",
            "/etc/passwd",
            "self/environ",
            "net/../kcore",
            "",
        ] {
            assert!(
                matches!(open(&cluster, file).await, Err(Error::BadRequest(_))),
                "{file}"
            );
        }
    }

    #[tokio::test]
    async fn streams_are_limited_and_released() {
        let cluster = Cluster::new(2, &[crate::FEATURE]);
        let mut streams = Vec::new();
        for _ in 0..STREAMS_MAX {
            streams.push(open(&cluster, "version").await.unwrap());
        }
        assert!(matches!(
            open(&cluster, "version").await,
            Err(Error::TooMany(_))
        ));

        streams.pop();
        assert!(open(&cluster, "version").await.is_ok());
    }
}
