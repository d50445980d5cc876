//! Says which data of each log a read returns, so that the same read can skip another copy of that log.

use super::Snapshot;
use peermon_model::NodeId;
use peermon_page_log::{Numbers, PageInfo};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The pages that one or more stores have read for a query. It says nothing about any other query.
#[derive(Clone, Default, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct PagesRead {
    shelves: Vec<Shelf>,
}

/// The pages of one part of a log that have the same resolution.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
struct Shelf {
    author: NodeId,
    part: String,
    /// The milliseconds of a rollup, or zero for samples.
    width: i64,
    numbers: Numbers,
}

impl PagesRead {
    /// Describes the pages of `logs`, which are in the store of the node `owner`.
    pub(crate) fn of<'a>(logs: impl Iterator<Item = &'a Snapshot>, owner: NodeId) -> PagesRead {
        let mut shelves = BTreeMap::<_, Numbers>::new();
        for log in logs {
            for info in log.pages.iter().map(|choice| choice.page.info()) {
                let key = (
                    log.copy_of.unwrap_or(owner),
                    &info.part,
                    info.tier().width(),
                );
                shelves.entry(key).or_default().add(&info.numbers);
            }
        }
        let to_shelf = |((author, part, width), numbers): ((_, &String, _), _)| Shelf {
            author,
            part: part.clone(),
            width,
            numbers,
        };
        PagesRead {
            shelves: shelves.into_iter().map(to_shelf).collect(),
        }
    }

    /// Returns whether no page was read.
    pub fn is_empty(&self) -> bool {
        self.shelves.is_empty()
    }

    /// Adds what another store has read for the same query.
    pub fn merge(&mut self, other: PagesRead) {
        self.shelves.extend(other.shelves);
    }

    /// Returns whether reading `log`, which `author` has written, would add nothing.
    ///
    /// A log is skipped either whole or not at all. Some of its pages alone could show a series without its end marker.
    pub(crate) fn includes(&self, author: NodeId, log: &Snapshot) -> bool {
        let mut parts = BTreeMap::<&str, Vec<&Shelf>>::new();
        for shelf in self.shelves.iter().filter(|shelf| shelf.author == author) {
            parts.entry(&shelf.part).or_default().push(shelf);
        }
        let has_page = |info: &PageInfo| {
            let shelves = parts.get(info.part.as_str()).into_iter().flatten();
            let as_fine = shelves.filter(|shelf| shelf.width <= info.tier().width());
            Numbers::from_iter(as_fine.map(|shelf| &shelf.numbers)).covers(&info.numbers)
        };
        log.head.is_none() && log.pages.iter().all(|choice| has_page(choice.page.info()))
    }
}
