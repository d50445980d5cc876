//! A negative cache of nodes whose records were rejected, so that they are not requested again.

use crate::config::consts;
use peermon_model::Instant;
use std::collections::BTreeMap;

/// The time of each rejection, by nid.
#[derive(Debug, Default)]
pub(crate) struct Rejected(BTreeMap<u64, Instant>);

impl Rejected {
    pub(crate) fn insert(&mut self, nid: u64, now: Instant) {
        self.0.retain(|_, at| now - *at < consts::REJECTED_TTL);
        if self.0.len() < consts::REJECTED_MAX {
            self.0.insert(nid, now);
        }
    }

    /// Returns whether a node whose nid is in this range was rejected recently.
    pub(crate) fn any(&self, nids: impl std::ops::RangeBounds<u64>, now: Instant) -> bool {
        let mut entries = self.0.range(nids);
        entries.any(|(_, at)| now - *at < consts::REJECTED_TTL)
    }

    pub(crate) fn contains_session(&self, session: u64, now: Instant) -> bool {
        let low = u64::from(u32::MAX);
        self.any(session & !low..=session | low, now)
    }
}
