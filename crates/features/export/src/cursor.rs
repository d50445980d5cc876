//! The position of an export in each node's history.

use peermon_model::Timestamp;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;

/// A position in one node's history.
#[derive(Clone, Copy, PartialEq, Debug, Serialize, Deserialize)]
pub(crate) struct Cursor {
    /// Everything before this time has been written.
    pub(crate) from: Timestamp,
    /// The end of a page that was sent but not acknowledged. The retry ends there too: if the first
    /// attempt did arrive, Prometheus rejects the whole retry, which must contain nothing new.
    pub(crate) pending: Option<Timestamp>,
    /// The position before the node's clock stepped back. For the same reason, a page ends there.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) rewound_from: Option<Timestamp>,
}

impl Cursor {
    /// Returns the time at which the next page must end, if any.
    pub(crate) fn until(&self) -> Option<Timestamp> {
        let ends = [self.pending, self.rewound_from].into_iter().flatten();
        ends.filter(|end| *end > self.from).min()
    }

    /// Returns the position after a page that ends at `next`.
    pub(crate) fn moved_to(self, next: Timestamp) -> Cursor {
        Cursor {
            from: next,
            pending: None,
            rewound_from: [Some(self.from), self.rewound_from]
                .into_iter()
                .flatten()
                .find(|old| *old > next),
        }
    }
}

/// The cursors of one export, with one file per node.
pub(crate) struct Cursors {
    directory: PathBuf,
    start: Timestamp,
    by_node: BTreeMap<String, Cursor>,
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

    pub(crate) async fn get(&self, node: &str) -> Cursor {
        if let Some(cursor) = self.by_node.get(node) {
            return *cursor;
        }
        let bytes = tokio::fs::read(self.path(node)).await.unwrap_or_default();
        serde_json::from_slice(&bytes).unwrap_or(Cursor {
            from: self.start,
            pending: None,
            rewound_from: None,
        })
    }

    /// Moves a cursor. The new position applies even if it cannot be saved.
    pub(crate) async fn set(&mut self, node: &str, cursor: Cursor) -> io::Result<()> {
        if self.by_node.insert(node.into(), cursor) == Some(cursor) {
            return Ok(());
        }
        let path = self.path(node);
        let bytes = serde_json::to_vec(&cursor)?;
        tokio::fs::create_dir_all(&self.directory).await?;
        tokio::task::spawn_blocking(move || peermon_runtime::write_durably(&path, &bytes)).await?
    }

    fn path(&self, node: &str) -> PathBuf {
        self.directory.join(format!("{node}.json"))
    }
}
