//! Says up to which time two reads get the same samples, without decoding any.

use super::TierCursor;
use crate::page::Identity;
use peermon_model::NodeId;
use std::collections::BTreeMap;

/// The pages from which a result was computed. It does not keep them.
///
/// Pages never change, so the samples of some time can differ only if a page with that time has come or gone, or if the
/// head has that time. All times are Unix milliseconds.
#[derive(Clone, Debug)]
pub struct Basis {
    /// The name of each log, which is the target of its author's own series.
    names: BTreeMap<Option<NodeId>, String>,
    /// In the order of [`Identity::number`].
    pages: Vec<KnownPage>,
    /// The first time that was read.
    start: i64,
    /// From this time on, samples may have come from elsewhere.
    known_before: i64,
}

#[derive(Clone, Debug)]
struct KnownPage {
    identity: Identity,
    first: i64,
    last: i64,
}

impl Basis {
    /// Describes a read that has been started, and has not returned anything yet.
    pub fn of(cursor: &TierCursor) -> Basis {
        let choices = cursor.logs.iter().flat_map(|log| &log.pages);
        let mut pages = Vec::from_iter(choices.map(|choice| KnownPage {
            identity: Identity::of(&choice.page),
            first: choice.page.info().first,
            last: choice.page.info().last,
        }));
        pages.sort_unstable_by_key(|page| page.identity.number());
        let heads = cursor.logs.iter().filter_map(|log| log.head.as_ref());
        Basis {
            names: cursor
                .logs
                .iter()
                .map(|log| (log.copy_of, log.name.clone()))
                .collect(),
            pages,
            start: *cursor.query.times_with_lookback().start(),
            known_before: heads
                .map(|head| head.lock().first)
                .min()
                .unwrap_or(i64::MAX),
        }
    }

    /// Notes that the result also comes from `later`, a read of some of the same times. A page that has gone in
    /// between needs no note, because it cannot return.
    pub fn include(&mut self, later: &Basis) {
        let new = later.pages.iter().filter(|page| !self.has(page));
        self.known_before = new.map(|page| page.first).fold(self.limit(later), i64::min);
    }

    /// Returns the time before which this read gets the samples that `earlier` got.
    pub fn same_before(&self, earlier: &Basis) -> i64 {
        if self.start < earlier.start {
            return i64::MIN;
        }
        let new = self.pages.iter().filter(|page| !earlier.has(page));
        let gone = earlier.pages.iter();
        let gone = gone.filter(|page| page.last >= self.start && !self.has(page));
        let changes = new.chain(gone).map(|page| page.first);
        changes.fold(self.limit(earlier), i64::min)
    }

    /// Estimates its memory, in bytes.
    pub fn memory_bytes(&self) -> usize {
        self.pages.len() * (size_of::<KnownPage>() + Identity::BYTES)
    }

    /// Returns the time before which the pages of the two reads alone decide whether they are the same.
    fn limit(&self, other: &Basis) -> i64 {
        let is_same = |(log, name)| other.names.get(log).is_none_or(|other| other == name);
        match self.names.iter().all(is_same) {
            true => self.known_before.min(other.known_before),
            false => i64::MIN,
        }
    }

    fn has(&self, page: &KnownPage) -> bool {
        let number = |page: &KnownPage| page.identity.number();
        self.pages
            .binary_search_by_key(&number(page), number)
            .is_ok()
    }
}
