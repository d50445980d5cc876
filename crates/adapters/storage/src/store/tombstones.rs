//! Remembers the parts of which a store has deleted every page.
//!
//! The remaining pages of a part show what it has lost. A part without pages, such as the last one of a dead node,
//! needs this record for that. Nodes pass the newest ones to their holders, so that they outlast the machines.

use crate::page::Files;
use peermon_model::NodeId;
use serde::{Deserialize, Serialize};
use std::io;

const FILE: &str = "deleted-parts.json";
/// The oldest are forgotten beyond this number. Others then reach further than they did.
const TOMBSTONES_MAX: usize = 2048;
/// The tombstones that one request passes on.
pub(super) const PASSED_MAX: usize = 64;

/// A part whose pages have all been deleted.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Tombstone {
    pub(super) author: NodeId,
    /// The author's name.
    pub(super) name: String,
    pub(super) part: String,
    /// The Unix millisecond of its newest sample.
    pub(super) until: i64,
}

#[derive(Debug, Default)]
pub(super) struct Tombstones {
    /// Newest first.
    all: Vec<Tombstone>,
    is_unsaved: bool,
}

impl Tombstones {
    pub(super) fn load(files: &Files) -> Tombstones {
        let read = || -> io::Result<Vec<Tombstone>> {
            Ok(serde_json::from_slice(&std::fs::read(
                files.directory().join(FILE),
            )?)?)
        };
        let all = read().unwrap_or_else(|error| {
            if error.kind() != io::ErrorKind::NotFound {
                tracing::warn!(file = FILE, %error, "cannot read which history was deleted");
            }
            Vec::new()
        });
        Tombstones {
            all,
            is_unsaved: false,
        }
    }

    pub(super) fn add(&mut self, new: Tombstone) {
        let is_same = |old: &Tombstone| old.author == new.author && old.part == new.part;
        if self
            .all
            .iter()
            .any(|old| is_same(old) && old.until >= new.until)
        {
            return;
        }
        self.all.retain(|old| !is_same(old));
        let position = self.all.partition_point(|old| old.until > new.until);
        self.all.insert(position, new);
        self.all.truncate(TOMBSTONES_MAX);
        self.is_unsaved = true;
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &Tombstone> {
        self.all.iter()
    }

    /// Writes the file if it lacks a change.
    pub(super) fn save(&mut self, files: &Files) -> io::Result<()> {
        if self.is_unsaved {
            files.replace(FILE, &serde_json::to_vec(&self.all)?)?;
            self.is_unsaved = false;
        }
        Ok(())
    }
}
