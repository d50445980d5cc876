//! Reads pages and the head, in short slices between which the store can do other work.
//!
//! A read works on the pages that a log had at its start, so it needs no lock and sees each sample
//! once, whatever is merged or deleted meanwhile.

mod basis;
mod export;
mod listing;
mod pages_read;
mod range;
mod records;
mod scan;
mod tiers;

pub use basis::Basis;
pub use export::ExportCursor;
pub use listing::Listing;
pub use pages_read::PagesRead;
pub use range::{RangeQuery, SeriesData};
pub use records::{EventFilter, EventPage, ProcessList, StoredEvent};
pub(crate) use records::{EventSearch, nearest_list, records_of};
pub use scan::IMPORT_MARGIN;
pub(crate) use scan::{Group, Scan, Snapshot, Walk, as_recorded};
pub use tiers::{TierCursor, TierQuery, TieredSeries};
pub(crate) use tiers::{has_finer_from, with_import_margin};

use peermon_model::{Selector, SeriesKey};
use serde::{Deserialize, Serialize};

/// Chooses stored series.
#[derive(Clone, Default, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct SeriesFilter {
    /// A series must match one of these.
    #[serde(deserialize_with = "peermon_api::select::deserialize_selectors")]
    pub selectors: Vec<Selector>,
    /// The targets to include, or `None` for all.
    pub targets: Option<Vec<String>>,
    /// Whether to include the copies of other nodes' logs.
    pub replicas: bool,
}

impl SeriesFilter {
    /// Returns whether a series has one of the targets and matches a selector.
    pub fn matches(&self, key: &SeriesKey) -> bool {
        let has_target = self
            .targets
            .as_ref()
            .is_none_or(|all| all.contains(&key.target));
        has_target && self.selectors.iter().any(|one| one.matches(key))
    }
}
