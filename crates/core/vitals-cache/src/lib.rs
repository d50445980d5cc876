//! An in-memory store for the recent history of every node's vitals.
//!
//! Each row is stored as the quantised codes received by gossip (see [`peermon_model::vitals`]) and
//! delta-encoded against the previous row. A [`Chunk`] holds up to [`CHUNK_ROWS`] rows. The oldest
//! chunks are evicted when they pass the retention time or the store exceeds its size limit.

mod bits;
mod chunk;
mod resample;

pub use chunk::{CHUNK_ROWS, Chunk, Row};
pub use resample::{Grid, resample};

use chunk::ChunkEncoder;
use peermon_model::vitals::SLOTS;
use peermon_model::{Instant, NodeEntry, NodeId, Record, Snapshot};
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

/// Rows of one node closer together than this are duplicates. A row's timestamp varies slightly
/// between snapshots as the cluster clock is adjusted.
const DUPLICATE_WINDOW: Duration = Duration::from_millis(30);
/// Minimum time between scans for nodes whose rows have all expired.
const SWEEP_INTERVAL: Duration = Duration::from_secs(10);
/// Memory used per node in addition to its rows.
const NODE_OVERHEAD_BYTES: usize = 200;

/// Retention limits.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Limits {
    /// Maximum age of a row.
    pub retention: Duration,
    /// Maximum size in bytes. The oldest chunks are evicted to stay within it.
    pub bytes_max: usize,
}

/// Size statistics of a [`Head`].
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Stats {
    /// Number of nodes with stored rows.
    pub nodes: usize,
    /// Number of stored rows.
    pub rows: u64,
    /// Memory used in bytes, including overhead.
    pub bytes: usize,
    /// Number of rows evicted early because of the size limit.
    pub rows_dropped: u64,
}

/// The recent rows of all nodes.
#[derive(Debug)]
pub struct Head {
    limits: Limits,
    /// See [`Head::set_memory_max`].
    memory_max: usize,
    /// Sorted by node id.
    nodes: Vec<NodeSeries>,
    /// The owner of each closed chunk, oldest chunk first.
    eviction_queue: VecDeque<NodeId>,
    /// Time of the last scan for expired nodes.
    last_sweep: Instant,
    stats: Stats,
}

#[derive(Debug)]
struct NodeSeries {
    /// The record in the latest snapshot. It rarely changes, so a pointer comparison usually
    /// identifies the node.
    record: Arc<Record>,
    /// Closed chunks, oldest first.
    chunks: VecDeque<Arc<Chunk>>,
    /// The chunk being written. It always has at least one row.
    open_chunk: ChunkEncoder,
    /// The time at which the record's current custom vitals took effect.
    custom_since: Instant,
}

/// A view of one node's rows that can be read without blocking the writer.
#[derive(Clone, Debug)]
pub struct SeriesView {
    chunks: Vec<Arc<Chunk>>,
    /// Rows before this time used different custom vital definitions.
    pub custom_since: Instant,
}

impl SeriesView {
    /// Returns the rows at or after `from`, oldest first, preceded by the last earlier row.
    pub fn rows(&self, from: Instant) -> Vec<Row> {
        // The preceding row may be in a chunk that ends before `from`.
        let chunk = self
            .chunks
            .partition_point(|c| c.end() < from)
            .saturating_sub(1);
        let mut rows: Vec<Row> = self
            .chunks
            .iter()
            .skip(chunk)
            .flat_map(|c| c.rows())
            .collect();
        let first = rows.partition_point(|r| r.at < from).saturating_sub(1);
        rows.drain(..first);
        rows
    }
}

impl Head {
    /// Creates an empty store.
    pub fn new(limits: Limits) -> Self {
        Head {
            limits,
            memory_max: usize::MAX,
            nodes: Vec::new(),
            eviction_queue: VecDeque::new(),
            last_sweep: Instant::ZERO,
            stats: Stats::default(),
        }
    }

    /// Appends the new rows in `snapshot` and evicts old chunks.
    ///
    /// Call this at least once per period to record every row.
    pub fn append(&mut self, snapshot: &Snapshot) {
        // Both lists are sorted by id, so a merge avoids a search per node.
        let mut existing = self.nodes.iter_mut().peekable();
        let mut added = Vec::new();
        for node in &snapshot.nodes {
            let is_same = |series: &NodeSeries| Arc::ptr_eq(&series.record, &node.record);
            while existing
                .next_if(|series| !is_same(series) && series.record.id < node.record.id)
                .is_some()
            {}
            let series =
                existing.next_if(|series| is_same(series) || series.record.id == node.record.id);
            let Some(row) = latest_row(node, snapshot.taken) else {
                continue;
            };
            match series {
                Some(series) => self.eviction_queue.extend(series.append(
                    &node.record,
                    &row,
                    self.limits.retention,
                    &mut self.stats,
                )),
                None => added.push(NodeSeries::new(&node.record, &row, &mut self.stats)),
            }
        }

        if !added.is_empty() {
            self.nodes.reserve_exact(added.len());
            self.nodes.append(&mut added);
            self.nodes.sort_by_key(|series| series.record.id);
        }

        self.evict(snapshot.taken);
    }

    /// Returns a view of a node's rows, or `None` if none are stored.
    pub fn get(&self, node: &NodeId) -> Option<SeriesView> {
        let series = &self.nodes[self.index_of(node)?];
        let chunks = series
            .chunks
            .iter()
            .cloned()
            .chain([Arc::new(series.open_chunk.to_chunk())])
            .collect();
        Some(SeriesView {
            chunks,
            custom_since: series.custom_since,
        })
    }

    fn index_of(&self, node: &NodeId) -> Option<usize> {
        self.nodes
            .binary_search_by(|series| series.record.id.cmp(node))
            .ok()
    }

    /// Returns the current size statistics.
    pub fn stats(&self) -> Stats {
        Stats {
            nodes: self.nodes.len(),
            ..self.stats
        }
    }

    /// Sets a second limit in bytes, for the memory that is available now. It applies from the next
    /// append.
    pub fn set_memory_max(&mut self, bytes: usize) {
        self.memory_max = bytes;
    }

    /// Returns the configured retention time.
    pub fn retention(&self) -> Duration {
        self.limits.retention
    }

    /// Evicts chunks that exceed the limits, and periodically removes expired nodes.
    fn evict(&mut self, now: Instant) {
        let cutoff = now.before(self.limits.retention);
        while let Some(id) = self.eviction_queue.front() {
            let index = self.index_of(id).expect("a queued node should exist");
            let series = &mut self.nodes[index];
            let chunk = series
                .chunks
                .front()
                .expect("a queued node should have a chunk");
            let over_limit = self.stats.bytes > self.limits.bytes_max.min(self.memory_max);
            if chunk.end() >= cutoff && !over_limit {
                break;
            }

            self.stats.bytes -= chunk.bytes();
            self.stats.rows -= chunk.len() as u64;
            if chunk.end() >= cutoff {
                self.stats.rows_dropped += chunk.len() as u64;
            }
            series.chunks.pop_front();
            self.eviction_queue.pop_front();
        }

        if now.since(self.last_sweep) < SWEEP_INTERVAL {
            return;
        }
        self.last_sweep = now;
        let stats = &mut self.stats;
        self.nodes.retain_mut(|series| {
            if let Some(record) = Arc::get_mut(&mut series.record) {
                // This is the last reference, and only the id and custom vitals are needed.
                (record.facts, record.notices) = Default::default();
            }
            let keep = !series.chunks.is_empty() || series.open_chunk.end() >= cutoff;
            if !keep {
                stats.bytes -= NODE_OVERHEAD_BYTES + series.open_chunk.heap_bytes();
                stats.rows -= series.open_chunk.len() as u64;
            }
            keep
        });
    }
}

/// Returns the node's row, or `None` if it has none or the row predates the local clock's epoch.
fn latest_row(node: &NodeEntry, taken: Instant) -> Option<Row> {
    let at = taken
        .as_nanos()
        .checked_sub(node.age?.as_nanos().try_into().ok()?)?;
    Some(Row {
        at: Instant::from_nanos(at),
        codes: *node.vitals.codes(),
    })
}

impl NodeSeries {
    fn new(record: &Arc<Record>, first: &Row, stats: &mut Stats) -> Self {
        let open_chunk = ChunkEncoder::new(first);
        stats.bytes += NODE_OVERHEAD_BYTES + open_chunk.heap_bytes();
        stats.rows += 1;
        NodeSeries {
            record: Arc::clone(record),
            chunks: VecDeque::new(),
            open_chunk,
            custom_since: first.at,
        }
    }

    /// Appends `row` unless it is a duplicate. Returns the node's id if this closed a chunk.
    fn append(
        &mut self,
        record: &Arc<Record>,
        row: &Row,
        retention: Duration,
        stats: &mut Stats,
    ) -> Option<NodeId> {
        if row.at < self.open_chunk.end() + DUPLICATE_WINDOW {
            return None;
        }

        let mut close_chunk =
            self.open_chunk.len() == CHUNK_ROWS || self.open_chunk.start() + retention < row.at;
        if !Arc::ptr_eq(&self.record, record)
            && std::mem::replace(&mut self.record, Arc::clone(record)).custom != record.custom
        {
            self.custom_since = row.at;
            // A chunk's first timestamp is exact, so rounding cannot move this row to before
            // `custom_since`.
            close_chunk = true;
        }

        stats.bytes -= self.open_chunk.heap_bytes();
        if close_chunk {
            let chunk = std::mem::replace(&mut self.open_chunk, ChunkEncoder::new(row)).to_chunk();
            stats.bytes += chunk.bytes();
            self.chunks.push_back(Arc::new(chunk));
        } else {
            self.open_chunk.push(row);
        }
        stats.bytes += self.open_chunk.heap_bytes();
        stats.rows += 1;
        close_chunk.then(|| record.id)
    }
}

/// The uncompressed size of a row, for calculating compression ratios.
pub const ROW_BYTES: usize = SLOTS;

#[cfg(test)]
mod tests;
