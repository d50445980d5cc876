//! Signs, merges and compacts changes, as the store and the upkeep of `features/admin` do.

use peermon_model::Timestamp;
use peermon_settings::{Body, Position, Replica, RootSecret, SignedEntry, Statement};
use serde_json::Value;
use std::fmt;

/// A key, its new value unless it is deleted, and the time at which that expires.
pub(super) type Change = (String, Option<Value>, Option<Timestamp>);

pub(super) const AUTHOR: &str = "root@node0000";

/// The replica of the node that holds the root secret, and the entries that it has yet to merge.
pub(super) struct Writer {
    root: RootSecret,
    replica: Replica,
    pending: Vec<SignedEntry>,
    position: Position,
}

/// Why the daemon would have refused a change.
pub(super) enum Refusal {
    Full,
    /// The replica did not accept this many entries.
    Entries(usize),
}

impl Writer {
    pub(super) fn new(root: RootSecret) -> Writer {
        Writer {
            replica: Replica::new(root.cluster(), root.initial_key()),
            root,
            pending: Vec::new(),
            position: Position(1, 0),
        }
    }

    pub(super) fn replica(&self) -> &Replica {
        &self.replica
    }

    /// Writes or deletes settings, with one audit entry.
    pub(super) fn write(&mut self, now: Timestamp, changes: Vec<Change>) {
        let mut details = Vec::new();
        for (key, value, expires) in changes {
            let verb = if value.is_some() { "set" } else { "delete" };
            details.push(format!("{verb} {key}"));
            let statement = self.replica.set(key, value, expires, now);
            self.sign(now, AUTHOR, statement.expect("a valid setting"));
        }
        self.audit(now, "settings", details.join(", "));
    }

    pub(super) fn audit(&mut self, now: Timestamp, action: &str, detail: String) {
        let action = action.into();
        self.sign(now, AUTHOR, Statement::Audit { action, detail });
    }

    pub(super) fn sign(&mut self, time: Timestamp, author: &str, statement: Statement) {
        self.position.1 = (self.position.1 + 1).max(time.0 as u64);
        let body = Body {
            position: self.position,
            ..Body::new(author.into(), time, statement)
        };
        let entry = SignedEntry::new(self.root.cluster(), self.root.key(), &body);
        self.pending.push(entry);
    }

    /// Compacts the replica if that is worth it.
    pub(super) fn compact(&mut self, now: Timestamp) -> Result<(), Refusal> {
        let garbage = self.replica.garbage(Some(now));
        if !garbage.is_worth_compacting() {
            return Ok(());
        }
        let compaction = self
            .replica
            .compaction(self.replica.horizon(), &garbage, now);
        self.sign(now, AUTHOR, Statement::Compact(compaction));
        self.flush()
    }

    /// Merges the pending entries, among which there must be an addition.
    pub(super) fn flush(&mut self) -> Result<(), Refusal> {
        match self.replica.merge(std::mem::take(&mut self.pending)) {
            0 if self.replica.is_full() => Err(Refusal::Full),
            0 => Ok(()),
            count => Err(Refusal::Entries(count)),
        }
    }
}

impl Refusal {
    /// Returns the name of the cause in the list of known differences.
    pub(super) fn tag(&self) -> &'static str {
        match self {
            Refusal::Full => "settings-full",
            Refusal::Entries(_) => "settings-entries-refused",
        }
    }
}

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Refusal::Full => f.write_str("the cluster settings are full"),
            Refusal::Entries(count) => write!(f, "{count} entries were not accepted"),
        }
    }
}
