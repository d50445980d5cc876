//! Sends one node the pages of one log that it lacks.
//!
//! The sender offers each page once, and sends those that the receiver wants. A receiver that may
//! have lost pages changes its *generation*, and is then offered all of them again.
//!
//! # Invariants
//!
//! - Only a receipt advances the link, so the contents of a failed request are offered or sent
//!   again.
//! - A request has a bounded number of offers and bytes, and leaves at most one page incomplete.

use crate::{Level, ListInfo, Log, PageId, PageInfo};
use serde::{Deserialize, Serialize};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

/// The offers of one request.
pub const OFFERS_MAX: usize = 256;

/// The state of the sender.
#[derive(Clone, Debug)]
pub struct Link {
    /// Whether the receiver can have new pages only from this sender, so that offers are needless.
    is_only_source: bool,
    bytes_max: u64,
    generation: Option<u64>,
    /// See [`Receipt::reads_frames`].
    reads_frames: bool,
    /// The last page that has been offered or sent.
    offered: PageId,
    wanted: BTreeSet<Wanted>,
    /// The page of which some pieces have been sent, and their size.
    upload: Option<(Wanted, u64)>,
    /// The list of series that the receiver got last in each part. Later pages are sent without it.
    lists: BTreeMap<String, ListInfo>,
    /// For a stand-in, the Unix millisecond before which it needs no data.
    since: Option<i64>,
    is_caught_up: bool,
}

/// A page to send. Recent ones come first, and a rollup before the pages that it summarises.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
struct Wanted {
    is_backlog: bool,
    order: Reverse<(i64, Level)>,
    id: PageId,
}

/// The contents of one request.
#[derive(Clone, Debug)]
pub struct Plan {
    /// The pages to offer.
    pub offers: Vec<PageId>,
    /// The data to send. At most one page is incomplete.
    pub pieces: Vec<Piece>,
    offered: PageId,
    upload: Option<(Wanted, u64)>,
    lists: BTreeMap<String, ListInfo>,
    /// The wanted pages that are complete after this request, or no longer exist.
    finished: Vec<Wanted>,
    /// How to queue each offer, and whether it has frames.
    queue: Vec<(Wanted, bool)>,
    has_all_offers: bool,
}

/// Some bytes of a page's data.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Piece {
    /// The page.
    pub page: PageId,
    /// The range within [`PageInfo::bytes`]. The first piece starts after the list of series if an
    /// earlier page had that. A receiver that no longer has it fails the request.
    pub bytes: Range<u64>,
}

/// The receiver's answer to a request whose pieces it has taken.
#[derive(Clone, Default, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Receipt {
    /// Changes whenever the receiver may have lost pages.
    pub generation: u64,
    /// The indices of the offers that it wants.
    pub wanted: Vec<u32>,
    /// Whether it can read pages with [frames](crate::Encoding::Frames). Otherwise it gets none.
    #[serde(default)]
    pub reads_frames: bool,
}

impl Link {
    /// Creates a link whose requests have up to `bytes_max` of data. The author of a log
    /// `is_only_source` of its new pages.
    pub fn new(is_only_source: bool, bytes_max: u64) -> Link {
        Link {
            is_only_source,
            bytes_max,
            generation: None,
            reads_frames: false,
            offered: PageId::default(),
            wanted: BTreeSet::new(),
            upload: None,
            lists: BTreeMap::new(),
            since: None,
            is_caught_up: false,
        }
    }

    /// Leaves out rollups, and the pages that ended more than an hour before the Unix second `now`. What remains fills
    /// the windows of nearly all rules.
    #[must_use]
    pub fn for_stand_in(self, now: i64) -> Link {
        Link {
            since: Some((now - Level::Block.span()) * 1000),
            ..self
        }
    }

    /// Returns whether the receiver has not answered since it or the link started.
    pub fn is_new(&self) -> bool {
        self.generation.is_none()
    }

    /// Returns whether the receiver has had all pages that it wants, and has since been sent new
    /// ones without a failure.
    pub fn is_caught_up(&self) -> bool {
        self.is_caught_up
    }

    /// Returns the receiver's generation if it [is caught up](Link::is_caught_up).
    pub fn caught_up_with(&self) -> Option<u64> {
        self.generation.filter(|_| self.is_caught_up)
    }

    /// Returns whether the receiver has answered, and cannot read frames.
    pub fn refuses_frames(&self) -> bool {
        !self.is_new() && !self.reads_frames
    }

    /// Returns whether the receiver is known to lack pages.
    pub fn has_wanted(&self) -> bool {
        !self.wanted.is_empty()
    }

    /// Returns the last page that needs no further offer.
    pub fn offered(&self) -> PageId {
        self.offered
    }

    /// Returns whether there is something to send besides pages after [`Link::offered`].
    pub fn has_work(&self) -> bool {
        self.is_new() || self.has_wanted()
    }

    /// Returns the next request. An empty one only asks for the receiver's generation.
    pub fn plan<P: AsRef<PageInfo> + Clone>(&self, log: &Log<P>) -> Plan {
        let mut plan = Plan {
            offers: Vec::new(),
            pieces: Vec::new(),
            offered: log.newest(),
            upload: None,
            lists: self.lists.clone(),
            finished: Vec::new(),
            queue: Vec::new(),
            has_all_offers: true,
        };
        let mut room = self.bytes_max;

        for (id, page) in log.after(self.offered) {
            let info = page.as_ref();
            if self
                .since
                .is_some_and(|since| info.last < since || info.level > Level::Block)
            {
                continue;
            }
            let is_expected = self.is_only_source
                && self.is_caught_up
                && info.level <= Level::Recent
                && (self.reads_frames || !info.has_frames());
            let start = plan.start_of(info);
            if is_expected && info.bytes - start <= room {
                room -= info.bytes - start;
                plan.add_piece(id, info, start..info.bytes);
                continue;
            }
            plan.offers.push(id);
            let wanted = Wanted {
                is_backlog: info.level > Level::Recent,
                order: Reverse((info.last, info.level)),
                id,
            };
            plan.queue.push((wanted, info.has_frames()));
            if plan.offers.len() == OFFERS_MAX {
                plan.offered = id;
                plan.has_all_offers = false;
                break;
            }
        }

        let started = self.upload.map(|(wanted, _)| wanted);
        let waiting = self
            .wanted
            .iter()
            .filter(|wanted| Some(**wanted) != started);
        for (wanted, sent) in self.upload.into_iter().chain(waiting.map(|w| (*w, 0))) {
            if let Some(page) = log.get(wanted.id) {
                let info = page.as_ref();
                let size = info.bytes;
                let start = if sent > 0 { sent } else { plan.start_of(info) };
                let end = size.min(start + room);
                room -= end - start;
                if end > start {
                    plan.add_piece(wanted.id, info, start..end);
                }
                if end < size {
                    plan.upload = (sent > 0 || end > start).then_some((wanted, end));
                    break;
                }
            }
            plan.finished.push(wanted);
        }
        plan
    }

    /// Takes the answer to a request.
    pub fn handle_receipt(&mut self, plan: &Plan, receipt: &Receipt) {
        let known = self.generation.replace(receipt.generation);
        if known.is_some_and(|known| known != receipt.generation) {
            *self = Link {
                since: self.since,
                ..Link::new(self.is_only_source, self.bytes_max)
            };
            return;
        }

        self.offered = plan.offered;
        self.upload = plan.upload;
        self.lists.clone_from(&plan.lists);
        for wanted in &plan.finished {
            self.wanted.remove(wanted);
        }
        self.reads_frames = receipt.reads_frames;
        let indices = receipt.wanted.iter();
        for &(wanted, has_frames) in indices.filter_map(|index| plan.queue.get(*index as usize)) {
            if self.reads_frames || !has_frames {
                self.wanted.insert(wanted);
            }
        }
        self.is_caught_up |= plan.has_all_offers && self.wanted.is_empty();
    }

    /// Takes the failure of a request. What it had is offered or sent again.
    pub fn handle_failure(&mut self) {
        self.upload = None;
        self.lists.clear();
        self.is_caught_up = false;
    }
}

impl Plan {
    /// Returns the first byte of a page that the receiver lacks.
    fn start_of(&self, info: &PageInfo) -> u64 {
        match self.lists.get(&info.part) == info.list.as_ref() {
            true => info.list_bytes(),
            false => 0,
        }
    }

    fn add_piece(&mut self, page: PageId, info: &PageInfo, bytes: Range<u64>) {
        if let Some(list) = info.list.filter(|_| bytes.end == info.bytes) {
            self.lists.insert(info.part.clone(), list);
        }
        self.pieces.push(Piece { page, bytes });
    }
}
