//! Signs and merges changes, as `Transaction::commit` in `features/admin` does.

use peermon_model::Timestamp;
use peermon_settings::{Body, Replica, RootSecret, SignedEntry, Statement};
use serde_json::Value;
use std::fmt;

pub(super) const AUTHOR: &str = "root@node0000";

/// The replica of the node that holds the root secret, and the entries that it has yet to merge.
pub(super) struct Writer {
    root: RootSecret,
    replica: Replica,
    pending: Vec<SignedEntry>,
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
        }
    }

    pub(super) fn replica(&self) -> &Replica {
        &self.replica
    }

    /// Writes or deletes settings, with one audit entry.
    pub(super) fn write(&mut self, now: Timestamp, changes: Vec<(String, Option<Value>)>) {
        let mut details = Vec::new();
        for (key, value) in changes {
            let verb = if value.is_some() { "set" } else { "delete" };
            details.push(format!("{verb} {key}"));
            let statement = self.replica.set(key, value, now);
            self.sign(now, AUTHOR, statement.expect("a valid setting"));
        }
        self.audit(now, "settings", details.join(", "));
    }

    pub(super) fn audit(&mut self, now: Timestamp, action: &str, detail: String) {
        let action = action.into();
        self.sign(now, AUTHOR, Statement::Audit { action, detail });
    }

    pub(super) fn sign(&mut self, time: Timestamp, author: &str, statement: Statement) {
        let body = Body {
            author: author.into(),
            time,
            statement,
        };
        let entry = SignedEntry::new(self.root.cluster(), self.root.key(), &body);
        self.pending.push(entry);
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
