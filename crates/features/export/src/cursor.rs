//! The position of an export in each node's log.

use futures_util::{StreamExt, TryStreamExt, stream};
use peermon_api::archive::{LogPage, RawSeries, ReadLog};
use peermon_api::{Error, Stream, Subscribe};
use peermon_model::{NodeId, Principal, Timestamp};
use peermon_page_log::{Number, Numbers};
use peermon_runtime::{Context, blocking};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::path::PathBuf;

/// Each start of a node adds a range. Beyond this many, the gaps between the oldest count as done.
const RANGES_MAX: usize = 64;
/// The memory of one batch. That is over twice a scrape of the most series that a source can have.
const BATCH_BYTES_MAX: usize = 128 << 20;

/// A position in one node's log.
#[derive(Clone, Default, PartialEq, Debug, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Cursor {
    /// The numbers that have been written.
    pub(crate) done: Numbers,
    /// The start of the backfill, until it is complete. From then on, no time matters.
    pub(crate) since: Option<Timestamp>,
    /// A batch that was sent but not acknowledged. The retry has the same numbers: if the first
    /// attempt did arrive, Prometheus rejects the whole retry, which must contain nothing new.
    pub(crate) pending: Option<Range<Number>>,
}

impl Cursor {
    /// Reads the next batch from `node`. `request` says what is wanted.
    pub(crate) async fn read(
        &self,
        cx: &Context,
        node: NodeId,
        request: ReadLog,
    ) -> Result<LogPage, Error> {
        in_time(join(self.pieces(cx, node, request))).await
    }

    /// Like [`Cursor::read`], but returns the pieces of the batch as they arrive. The last item is an error, or the one
    /// piece without series.
    pub(crate) fn pieces(&self, cx: &Context, node: NodeId, request: ReadLog) -> Stream<LogPage> {
        let request = ReadLog {
            done: self.done.ranges().into(),
            since: self.since,
            again: self.pending.clone(),
            ..request
        };
        let opener = cx.clone();
        let opening = async move { opener.peer_subscribe(node, &request).await };
        let batch = IncomingBatch {
            cx: cx.clone(),
            node,
            done: self.done.clone(),
            pieces: stream::once(opening).try_flatten().boxed(),
            is_complete: false,
        };
        stream::try_unfold(batch, IncomingBatch::next).boxed()
    }

    /// Returns the position after a batch.
    pub(crate) fn after(mut self, batch: &LogPage) -> Cursor {
        if batch.numbers.is_empty() {
            return self;
        }
        self.pending = None;
        self.done.insert(batch.numbers.clone());
        if self.since.take_if(|_| !batch.more).is_some() {
            self.done.insert(0..batch.numbers.end);
        }
        if let ranges @ [first, second, ..] = self.done.ranges()
            && ranges.len() > RANGES_MAX
        {
            self.done.insert(first.start..second.end);
        }
        self
    }
}

struct IncomingBatch {
    cx: Context,
    node: NodeId,
    /// The numbers that were written before this batch.
    done: Numbers,
    pieces: Stream<LogPage>,
    is_complete: bool,
}

impl IncomingBatch {
    async fn next(mut self) -> Result<Option<(LogPage, Self)>, Error> {
        if self.is_complete {
            return Ok(None);
        }
        let piece = in_time(self.pieces.try_next()).await?;
        let mut piece = piece.ok_or_else(ends_early)?;
        self.cx.memory.admit(&Principal::Peer(self.node))?;
        self.is_complete = piece.series.is_empty();
        // Only progress can be followed by another batch at once.
        piece.more &= !self.done.covers(&piece.numbers.clone().into());
        Ok(Some((piece, self)))
    }
}

async fn in_time<T>(read: impl Future<Output = Result<T, Error>>) -> Result<T, Error> {
    let result = tokio::time::timeout(ReadLog::ROUTE.timeout, read).await;
    result.map_err(|_| Error::Unavailable("timed out".into()))?
}

fn ends_early() -> Error {
    Error::Unavailable("the batch ends early".into())
}

async fn join(mut pieces: Stream<LogPage>) -> Result<LogPage, Error> {
    let mut series = Vec::new();
    let mut bytes = 0;
    while let Some(mut piece) = pieces.try_next().await? {
        if piece.series.is_empty() {
            return Ok(LogPage { series, ..piece });
        }
        bytes += piece
            .series
            .iter()
            .map(RawSeries::memory_bytes)
            .sum::<usize>();
        if bytes > BATCH_BYTES_MAX {
            return Err(Error::TooMany(
                "a batch is too large; export fewer metrics".into(),
            ));
        }
        series.append(&mut piece.series);
    }
    Err(ends_early())
}

/// The cursors of one export, with one file per node.
pub(crate) struct Cursors {
    directory: PathBuf,
    start: Timestamp,
    by_node: BTreeMap<NodeId, Cursor>,
}

impl Cursors {
    /// Nodes that have no file in `directory` begin at `start`.
    pub(crate) fn new(directory: PathBuf, start: Timestamp) -> Cursors {
        Cursors {
            directory,
            start,
            by_node: BTreeMap::new(),
        }
    }

    pub(crate) async fn get(&self, node: NodeId) -> Cursor {
        if let Some(cursor) = self.by_node.get(&node) {
            return cursor.clone();
        }
        load(self.path(node)).await.unwrap_or(Cursor {
            since: Some(self.start),
            ..Cursor::default()
        })
    }

    /// Moves a cursor. The new position applies even if it cannot be saved.
    pub(crate) async fn set(&mut self, node: NodeId, cursor: Cursor) -> io::Result<()> {
        if self.by_node.insert(node, cursor.clone()).as_ref() == Some(&cursor) {
            return Ok(());
        }
        save(self.path(node), &cursor).await
    }

    fn path(&self, node: NodeId) -> PathBuf {
        self.directory.join(format!("{node}.json"))
    }
}

/// Reads a position, unless its file is missing or damaged.
pub(crate) async fn load<T: DeserializeOwned>(path: PathBuf) -> Option<T> {
    serde_json::from_slice(&blocking(|| std::fs::read(path)).await.ok()?.ok()?).ok()
}

pub(crate) async fn save(path: PathBuf, position: &impl Serialize) -> io::Result<()> {
    let bytes = serde_json::to_vec(position)?;
    let write = move || {
        path.parent().map_or(Ok(()), std::fs::create_dir_all)?;
        peermon_runtime::write_durably(&path, &bytes)
    };
    blocking(write).await.map_err(io::Error::other)?
}
