//! Bounds the memory of responses that clients have not read yet.

use crate::clients::Slot;
use crate::limits;
use axum::body::{Body, Bytes, HttpBody};
use hyper::body::{Frame, SizeHint};
use parking_lot::Mutex;
use peermon_model::Principal;
use peermon_model::memory::{Ledger, Pool, Reservation};
use std::cmp::Reverse;
use std::collections::{BTreeMap, HashMap};
use std::pin::Pin;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll};

/// The parts of responses that have been produced but not yet written to their sockets.
#[derive(Clone)]
pub(crate) struct Unread(Arc<Mutex<Chunks>>);

struct Chunks {
    /// Oldest first. An evicted chunk is not listed, but stays charged until its connection has freed it.
    by_id: BTreeMap<u64, Chunk>,
    last_id: u64,
    memory: Reservation,
}

struct Chunk {
    bytes: usize,
    client: Principal,
    connection: Weak<Slot>,
}

impl Unread {
    pub(crate) fn new(ledger: &Ledger) -> Unread {
        Unread(Arc::new(Mutex::new(Chunks {
            by_id: BTreeMap::new(),
            last_id: 0,
            memory: ledger.reservation(Pool::Responses, Principal::Daemon),
        })))
    }

    /// Counts each chunk of `body` until it has been written to `connection`.
    pub(crate) fn track(&self, body: Body, connection: &Arc<Slot>) -> Body {
        Body::new(TrackedBody {
            body,
            unread: self.clone(),
            connection: Arc::clone(connection),
        })
    }

    fn add(&self, data: Bytes, connection: &Arc<Slot>) -> Bytes {
        if data.len() <= limits::SMALL_RESPONSE_BYTES_MAX {
            return data;
        }
        let mut chunks = self.0.lock();
        chunks.last_id += 1;
        let bytes = chunks.memory.bytes() + data.len();
        chunks.memory.set(bytes);
        let id = chunks.last_id;
        let chunk = Chunk {
            bytes: data.len(),
            client: connection.client(),
            connection: Arc::downgrade(connection),
        };
        chunks.by_id.insert(id, chunk);

        while let Some(chunk) = chunks
            .choose_eviction()
            .and_then(|id| chunks.by_id.remove(&id))
        {
            chunks.memory.note_refusal(&chunk.client);
            if let Some(connection) = chunk.connection.upgrade() {
                connection.evict();
            }
        }
        Bytes::from_owner(TrackedData {
            data,
            id,
            unread: self.clone(),
        })
    }
}

impl Chunks {
    /// Returns the oldest chunk of the client with the most bytes, if the pool is over its limit
    /// even without its largest chunk.
    fn choose_eviction(&self) -> Option<u64> {
        let kept: usize = self.by_id.values().map(|chunk| chunk.bytes).sum();
        let excess = kept.checked_sub(self.memory.limit())?;
        if self.by_id.values().any(|chunk| chunk.bytes >= excess) {
            return None;
        }

        let mut held = HashMap::<&Principal, usize>::new();
        for chunk in self.by_id.values() {
            *held.entry(&chunk.client).or_default() += chunk.bytes;
        }
        let chunks = self.by_id.iter();
        let (id, _) = chunks.max_by_key(|(id, chunk)| (held[&chunk.client], Reverse(**id)))?;
        Some(*id)
    }
}

struct TrackedBody {
    body: Body,
    unread: Unread,
    connection: Arc<Slot>,
}

impl HttpBody for TrackedBody {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        let polled = Pin::new(&mut self.body).poll_frame(cx);
        polled.map_ok(|frame| frame.map_data(|data| self.unread.add(data, &self.connection)))
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

/// A chunk's data, which hyper drops when it has written all of it.
struct TrackedData {
    data: Bytes,
    id: u64,
    unread: Unread,
}

impl AsRef<[u8]> for TrackedData {
    fn as_ref(&self) -> &[u8] {
        &self.data
    }
}

impl Drop for TrackedData {
    fn drop(&mut self) {
        // The charge must outlast the memory.
        let bytes = std::mem::take(&mut self.data).len();
        let mut chunks = self.unread.0.lock();
        chunks.by_id.remove(&self.id);
        chunks.memory.shrink(bytes);
    }
}
