//! Keeps the results of recent range queries, so that a dashboard's refresh evaluates only the steps that can differ.
//!
//! Nothing is ever invalidated. A result comes with all that it was computed from, and its user compares that with the
//! present.

use crate::reading::types::node_labels::NodeLabels;
use parking_lot::Mutex;
use peermon_api::history::HistorySource;
use peermon_model::memory::Pool;
use peermon_model::{Principal, Timestamp};
use peermon_promql::{Grid, Millis, Part, Partial};
use peermon_runtime::{Context, Reservation};
use peermon_storage::Basis;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// The memory of all results, which is enough for a day of several large dashboards.
const BYTES_MAX: usize = 16 << 20;
/// They take at most this fraction of the memory that is free for series.
const FREE_DIVISOR: usize = 8;
/// One result takes at most this fraction of the memory of all.
const ENTRY_DIVISOR: usize = 4;
/// The memory of an entry besides its texts, series and pages. It also bounds the number of entries.
const ENTRY_BYTES: usize = 2048;
/// The memory of a name besides its text.
const NAME_BYTES: usize = 48;
/// A result is dropped if it has not been refreshed for at least this long, and at most twice as long.
const LIFETIME: Duration = Duration::from_mins(6);

/// The results of the parts that this node has evaluated lately.
pub(crate) struct KeptSteps(Arc<Mutex<Entries>>);

/// What the refreshes of one part have in common.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Key {
    query: String,
    step: Millis,
    /// The remainder of the time of each step.
    phase: Millis,
    is_in_subquery: bool,
}

/// What decides a result, besides its [`Key`] and the pages.
#[derive(PartialEq, Eq)]
pub(crate) struct Conditions {
    pub(crate) instances: Arc<BTreeSet<String>>,
    pub(crate) labels: NodeLabels,
    pub(crate) source: HistorySource,
    pub(crate) present_since: Timestamp,
    pub(crate) is_any_node_down: bool,
}

/// The result of a part.
pub(crate) struct Kept {
    pub(crate) conditions: Conditions,
    pub(crate) basis: Basis,
    pub(crate) grid: Grid,
    pub(crate) partial: Partial,
    /// The names in its selectors for which series were found.
    pub(crate) metrics: Vec<String>,
}

struct Entries {
    by_key: BTreeMap<Key, Entry>,
    memory: Reservation,
    /// Whether the task that drops old entries is running.
    is_expiring: bool,
}

struct Entry {
    kept: Kept,
    bytes: usize,
    stored: Instant,
}

impl Key {
    /// Returns `None` unless the part has steps.
    pub(crate) fn of(part: &Part) -> Option<Key> {
        let step = part.grid.step()?;
        Some(Key {
            query: part.query.to_string(),
            step,
            phase: part.grid.start().rem_euclid(step),
            is_in_subquery: part.is_in_subquery,
        })
    }
}

impl KeptSteps {
    pub(crate) fn new(cx: &Context) -> KeptSteps {
        KeptSteps(Arc::new(Mutex::new(Entries {
            by_key: BTreeMap::new(),
            memory: cx.memory.reservation(Pool::Series, Principal::Daemon),
            is_expiring: false,
        })))
    }

    /// Removes a result and returns it. Whoever refreshes it inserts the next one.
    pub(crate) fn take(&self, key: &Key) -> Option<Kept> {
        self.0.lock().remove(key)
    }

    /// Returns whether a result is small enough to be kept.
    pub(crate) fn has_room_for(&self, partial: &Partial) -> bool {
        partial.memory_bytes() <= self.0.lock().bytes_max() / ENTRY_DIVISOR
    }

    /// Keeps a result, in place of the oldest ones if necessary.
    pub(crate) fn insert(&self, cx: &Context, key: Key, kept: Kept) {
        let names = kept.conditions.instances.iter().chain(&kept.metrics);
        let bytes = ENTRY_BYTES
            + key.query.len()
            + names.map(|name| name.len() + NAME_BYTES).sum::<usize>()
            + kept.basis.memory_bytes()
            + kept.partial.memory_bytes();

        let mut entries = self.0.lock();
        entries.remove(&key);
        let Some(others_max) = entries.bytes_max().checked_sub(bytes) else {
            return;
        };
        while entries.memory.bytes() > others_max
            && let Some((oldest, _)) = entries.by_key.iter().min_by_key(|(_, one)| one.stored)
        {
            let oldest = oldest.clone();
            entries.remove(&oldest);
        }
        let total = entries.memory.bytes() + bytes;
        entries.memory.set(total);
        let entry = Entry {
            kept,
            bytes,
            stored: Instant::now(),
        };
        entries.by_key.insert(key, entry);
        if !std::mem::replace(&mut entries.is_expiring, true) {
            cx.spawn(expire(Arc::downgrade(&self.0)));
        }
    }
}

impl Entries {
    fn bytes_max(&self) -> usize {
        BYTES_MAX.min(self.memory.limit() / FREE_DIVISOR)
    }

    fn remove(&mut self, key: &Key) -> Option<Kept> {
        let entry = self.by_key.remove(key)?;
        self.memory.shrink(entry.bytes);
        Some(entry.kept)
    }
}

/// Drops old entries until none is left.
async fn expire(entries: Weak<Mutex<Entries>>) {
    loop {
        sleep(LIFETIME).await;
        let Some(entries) = entries.upgrade() else {
            return;
        };
        let mut entries = entries.lock();
        entries
            .by_key
            .retain(|_, one| one.stored.elapsed() < LIFETIME);
        let bytes = entries.by_key.values().map(|one| one.bytes).sum();
        entries.memory.set(bytes);
        entries.is_expiring = !entries.by_key.is_empty();
        if !entries.is_expiring {
            return;
        }
    }
}
