//! Copies a file that another member offers with [`Context::serve_files`].

use crate::Context;
use crate::file_server::{FileKind, ReadChunk};
use peermon_api::Error;
use peermon_model::NodeId;
use tokio::time::{Instant, timeout_at};

/// The reason why a [`Download`] failed.
#[derive(Debug, thiserror::Error)]
pub enum DownloadError {
    /// The peer is unreachable, or does not have the file.
    #[error(transparent)]
    Peer(#[from] Error),
    /// The peer sent more than [`FileKind::bytes_max`].
    #[error("the {} is larger than {} MiB", .0.name, .0.bytes_max >> 20)]
    TooLarge(FileKind),
    /// The download took longer than [`FileKind::timeout`].
    #[error("timed out")]
    TimedOut,
}

/// A file that is being copied from one peer. The peer can send anything, so the caller must check
/// the result against a hash or a signature.
pub struct Download<'a> {
    cx: &'a Context,
    peer: NodeId,
    kind: FileKind,
    request: ReadChunk,
    deadline: Instant,
}

impl<'a> Download<'a> {
    /// Prepares to copy the file `name`, and starts the time limit.
    pub fn new(cx: &'a Context, peer: NodeId, kind: FileKind, name: &str) -> Download<'a> {
        Download {
            cx,
            peer,
            kind,
            request: ReadChunk {
                kind: kind.name.into(),
                name: name.into(),
                offset: 0,
            },
            deadline: Instant::now() + kind.timeout,
        }
    }

    /// Returns the next part of the file, or `None` at its end.
    ///
    /// # Errors
    ///
    /// Fails if the request fails, or the download exceeds a limit of its [`FileKind`].
    pub async fn next_chunk(&mut self) -> Result<Option<Vec<u8>>, DownloadError> {
        let response = timeout_at(self.deadline, self.cx.peer_call(self.peer, &self.request));
        let bytes = response.await.map_err(|_| DownloadError::TimedOut)??.bytes;

        self.request.offset += bytes.len() as u64;
        if self.request.offset > self.kind.bytes_max {
            return Err(DownloadError::TooLarge(self.kind));
        }
        Ok((!bytes.is_empty()).then_some(bytes))
    }

    /// Returns the rest of the file.
    ///
    /// # Errors
    ///
    /// Fails like [`Download::next_chunk`].
    pub async fn read_to_end(mut self) -> Result<Vec<u8>, DownloadError> {
        let mut file = Vec::new();
        while let Some(bytes) = self.next_chunk().await? {
            file.extend(bytes);
        }
        Ok(file)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Feature;
    use crate::testing::Cluster;
    use std::time::Duration;

    const KIND: FileKind = FileKind {
        name: "sample",
        bytes_max: 1 << 20,
        timeout: Duration::from_mins(1),
    };

    /// Serves files whose name is their length.
    const SERVER: Feature = Feature {
        name: "samples",
        options: &[],
        start: |cx| {
            cx.serve_files(KIND, |name, offset, length| {
                let size = name.parse().map_err(|_| Error::NotFound(name.into()))?;
                Ok(contents(offset..size).take(length).collect())
            });
        },
    };

    fn contents(positions: std::ops::Range<u64>) -> impl Iterator<Item = u8> {
        positions.map(|position| (position % 251) as u8)
    }

    #[tokio::test]
    async fn files_arrive_whole_up_to_their_limit() -> Result<(), DownloadError> {
        let cluster = Cluster::new(2, &[SERVER]);
        let cx = cluster.node(0);
        let peer = cluster.node(1).host.id();

        for size in [0, 1, KIND.bytes_max] {
            let download = Download::new(&cx, peer, KIND, &size.to_string());
            let file = download.read_to_end().await?;
            assert!(file.into_iter().eq(contents(0..size)), "{size}");
        }

        let too_large = Download::new(&cx, peer, KIND, &(KIND.bytes_max + 1).to_string());
        let result = too_large.read_to_end().await;
        assert!(matches!(result, Err(DownloadError::TooLarge(_))));

        let unknown = FileKind {
            name: "other",
            ..KIND
        };
        let result = Download::new(&cx, peer, unknown, "1").read_to_end().await;
        assert!(matches!(
            result,
            Err(DownloadError::Peer(Error::NotFound(_)))
        ));
        Ok(())
    }
}
