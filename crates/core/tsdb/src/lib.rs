//! Short memory: the last hour of every node's vitals, in little and bounded memory, so that whoever looks sees the past at once.
//!
//! A row is kept as often as it came, with the bytes it travelled as ([`peermon_model::vitals`]). It is packed at once, by what
//! differs from the one before; every [`CHUNK_ROWS`] of them make a [`Chunk`]. The oldest chunks go when they are too old, or when all
//! together take too much.

mod bits;
mod chunk;
mod resample;

pub use chunk::{CHUNK_ROWS, Chunk, Row};
pub use resample::{Fold, Grid, resample};

use chunk::Packer;
use peermon_model::vitals::SLOTS;
use peermon_model::{Instant, NodeEntry, NodeId, Record, Snapshot};
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

/// Two rows of one node closer than this are one: a row's moment is known as well as the cluster's clocks agree.
const SAME: Duration = Duration::from_millis(30);
/// Nodes of which nothing is left are looked for so often at most.
const SWEEP_EVERY: Duration = Duration::from_secs(10);
/// What a node costs besides its rows: its entry, the list of its chunks.
const NODE_BYTES: usize = 200;

/// How much is kept.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Bounds {
    /// Rows older than this go.
    pub keep: Duration,
    /// Bytes that all rows may take; beyond it the oldest go.
    pub bytes_max: usize,
}

/// What is kept, and what it takes.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Size {
    /// Nodes of which anything is kept.
    pub nodes: usize,
    /// Rows kept.
    pub rows: u64,
    /// Bytes they take, lists and all.
    pub bytes: usize,
    /// Rows that went before their time, since all together took too much.
    pub rows_dropped: u64,
}

/// The rows of all nodes.
#[derive(Debug)]
pub struct Memory {
    bounds: Bounds,
    /// In order of id.
    nodes: Vec<Past>,
    /// Whose oldest chunk is the next oldest of all.
    order: VecDeque<NodeId>,
    /// When nodes of which nothing is left were last looked for.
    swept: Instant,
    size: Size,
}

#[derive(Debug)]
struct Past {
    /// As in the last table: mostly the next has the very same, which tells whose row it is without a look inside.
    record: Arc<Record>,
    /// Oldest first.
    chunks: VecDeque<Arc<Chunk>>,
    /// The rows after those, one at least.
    newest: Packer,
    /// Since when its custom vitals are those of the record.
    custom_since: Instant,
}

/// One node's rows, to be read without holding up whoever adds to them.
#[derive(Clone, Debug)]
pub struct Kept {
    chunks: Vec<Arc<Chunk>>,
    /// Custom vitals of rows before this were others.
    pub custom_since: Instant,
}

impl Kept {
    /// The rows from `from` on, oldest first, and the one before, which still held then.
    pub fn rows(&self, from: Instant) -> Vec<Row> {
        // The one before may be the last of a chunk that ends before `from`.
        let chunk = self.chunks.partition_point(|c| c.to() < from).saturating_sub(1);
        let mut rows: Vec<Row> = self.chunks.iter().skip(chunk).flat_map(|c| c.rows()).collect();
        let first = rows.partition_point(|r| r.at < from).saturating_sub(1);
        rows.drain(..first);
        rows
    }
}

impl Memory {
    /// Nothing yet.
    pub fn new(bounds: Bounds) -> Self {
        Memory { bounds, nodes: Vec::new(), order: VecDeque::new(), swept: Instant::ZERO, size: Size::default() }
    }

    /// Takes from a table the rows that are new. To keep every row, show it every table, or one a period.
    pub fn take(&mut self, snapshot: &Snapshot) {
        // both are in order of id: one step each, where a search for each node would be most of what a table costs
        let (mut known, mut others) = (self.nodes.iter_mut().peekable(), Vec::new());
        for node in &snapshot.nodes {
            let is_same = |past: &Past| Arc::ptr_eq(&past.record, &node.record);
            while known.next_if(|past| !is_same(past) && past.record.id < node.record.id).is_some() {}
            let past = known.next_if(|past| is_same(past) || past.record.id == node.record.id);
            let Some(row) = row_of(node, snapshot.taken) else { continue };
            match past {
                Some(past) => self.order.extend(past.take(&node.record, &row, self.bounds.keep, &mut self.size)),
                None => others.push(Past::new(&node.record, &row, &mut self.size)),
            }
        }
        if !others.is_empty() {
            self.nodes.reserve_exact(others.len());
            self.nodes.append(&mut others);
            self.nodes.sort_by_key(|past| past.record.id);
        }
        self.forget(snapshot.taken);
    }

    /// What is kept of a node.
    pub fn of(&self, node: &NodeId) -> Option<Kept> {
        let past = &self.nodes[self.place(node)?];
        let chunks = past.chunks.iter().cloned().chain([Arc::new(past.newest.chunk())]).collect();
        Some(Kept { chunks, custom_since: past.custom_since })
    }

    fn place(&self, node: &NodeId) -> Option<usize> {
        self.nodes.binary_search_by(|past| past.record.id.cmp(node)).ok()
    }

    /// What is kept, and what it takes.
    pub fn size(&self) -> Size {
        Size { nodes: self.nodes.len(), ..self.size }
    }

    /// How far back it is meant to reach.
    pub fn keep(&self) -> Duration {
        self.bounds.keep
    }

    /// Lets go of what is too old or too much.
    fn forget(&mut self, now: Instant) {
        let oldest = now.before(self.bounds.keep);
        while let Some(id) = self.order.front() {
            let place = self.place(id).expect("a node with chunks is there");
            let past = &mut self.nodes[place];
            let chunk = past.chunks.front().expect("the order lists chunks that are there");
            let too_much = self.size.bytes > self.bounds.bytes_max;
            if chunk.to() >= oldest && !too_much {
                break;
            }
            self.size.bytes -= chunk.bytes();
            self.size.rows -= chunk.len() as u64;
            if chunk.to() >= oldest {
                self.size.rows_dropped += chunk.len() as u64;
            }
            past.chunks.pop_front();
            self.order.pop_front();
        }
        if now.since(self.swept) < SWEEP_EVERY {
            return;
        }
        self.swept = now;
        let size = &mut self.size;
        self.nodes.retain_mut(|past| {
            if let Some(record) = Arc::get_mut(&mut past.record) {
                // no table has it any more, and here only id and custom vitals count
                (record.facts, record.notices) = Default::default();
            }
            let stays = !past.chunks.is_empty() || past.newest.to() >= oldest;
            if !stays {
                size.bytes -= NODE_BYTES + past.newest.bytes();
                size.rows -= past.newest.len() as u64;
            }
            stays
        });
    }
}

/// A node's row in a table of this time, unless it has none or that is from before this machine's own clock began.
fn row_of(node: &NodeEntry, taken: Instant) -> Option<Row> {
    let at = taken.as_nanos().checked_sub(node.age?.as_nanos().try_into().ok()?)?;
    Some(Row { at: Instant::from_nanos(at), codes: *node.vitals.codes() })
}

impl Past {
    fn new(record: &Arc<Record>, first: &Row, size: &mut Size) -> Self {
        let newest = Packer::new(first);
        size.bytes += NODE_BYTES + newest.bytes();
        size.rows += 1;
        Past { record: Arc::clone(record), chunks: VecDeque::new(), newest, custom_since: first.at }
    }

    /// Takes a row, if it is a new one; the node's id if a chunk was closed before it.
    fn take(&mut self, record: &Arc<Record>, row: &Row, keep: Duration, size: &mut Size) -> Option<NodeId> {
        if row.at < self.newest.to() + SAME {
            return None;
        }
        let mut closes = self.newest.len() == CHUNK_ROWS || self.newest.from() + keep < row.at;
        if !Arc::ptr_eq(&self.record, record) && std::mem::replace(&mut self.record, Arc::clone(record)).custom != record.custom {
            self.custom_since = row.at;
            // a chunk begins at an exact moment, so no row falls on the wrong side of `custom_since`
            closes = true;
        }
        size.bytes -= self.newest.bytes();
        if closes {
            let chunk = std::mem::replace(&mut self.newest, Packer::new(row)).chunk();
            size.bytes += chunk.bytes();
            self.chunks.push_back(Arc::new(chunk));
        } else {
            self.newest.push(row);
        }
        size.bytes += self.newest.bytes();
        size.rows += 1;
        closes.then(|| record.id)
    }
}

/// The bytes that a row takes unpacked: how well packing does is told against it.
pub const ROW_BYTES: usize = SLOTS;

#[cfg(test)]
mod tests;
