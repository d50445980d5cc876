//! Tells other nodes which queries must ask this store what it lacks, and answers them.
//!
//! Nearly all queries are about times that every store has. They learn that from [`Extension::GAPS`], at no cost.

use super::holdings::Held;
use crate::store::worker::Worker;
use peermon_api::{Call, Error, Route};
use peermon_model::names::{JOB, NAME_LABEL};
use peermon_model::{Extension, NodeEntry, NodeId, Selector};
use peermon_page_log::Level;
use peermon_promql::Millis;
use peermon_runtime::{Context, now};
use peermon_storage::{Store, StoredPart};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::ops::{Range, RangeInclusive};
use std::time::Duration;
use tokio::time::{Instant, sleep_until};

/// The advertised times are rounded up to a multiple of this, so that they seldom change.
const ROUNDING: Millis = 600_000;
/// A query waits no longer for a store that hangs.
const TIMEOUT: Duration = Duration::from_secs(2);
/// The least time between two looks at the store.
const REVIEW_PAUSE: Duration = Duration::from_secs(1);

/// What a node says about the gaps in the logs that it serves, in Unix milliseconds.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct GapNotice {
    /// No gap is later than this.
    pub(crate) until: Millis,
    /// A query that begins before this must ask. It is ahead of what the store may delete before the next notice.
    pub(crate) ask_before: Millis,
}

impl GapNotice {
    /// Returns the notice of a node, unless its store has no gaps and expects none.
    pub(crate) fn of(node: &NodeEntry) -> Option<GapNotice> {
        let (until, rest) = node
            .record
            .extensions
            .get(&Extension::GAPS)?
            .split_first_chunk()?;
        Some(GapNotice {
            until: Millis::from_le_bytes(*until),
            ask_before: Millis::from_le_bytes(*rest.first_chunk()?),
        })
    }

    fn of_store(store: &Store, served: &BTreeSet<NodeId>, present: Millis) -> Option<GapNotice> {
        let parts = store.parts(|author| served.contains(&author));
        let gaps = parts.iter().flat_map(|part| part.gaps(present));
        let until = gaps.map(|gap| gap.end).max();
        let expected = if store.is_unwritable() {
            Some(present + ROUNDING)
        } else if store.is_full() {
            // The next page to go is among the oldest, and covers only a fraction of the store's time.
            let oldest = store
                .summaries()
                .into_iter()
                .filter_map(|log| log.whole_since.or(log.since));
            let start = oldest.min().max(until);
            start.map(|start| start + ((present - start) / 2).clamp(0, Level::Hours.span() * 1000))
        } else {
            None
        };
        let round = |time: Millis| (time.div_euclid(ROUNDING) + 1).saturating_mul(ROUNDING);
        Some(GapNotice {
            ask_before: round(until.max(expected)?),
            until: until.map_or(Millis::MIN, round),
        })
    }

    fn encode(self) -> Vec<u8> {
        [self.until, self.ask_before]
            .map(Millis::to_le_bytes)
            .concat()
    }
}

/// Keeps [`Extension::GAPS`] up to date.
pub(crate) async fn advertise(cx: Context, worker: Worker, held: Held) {
    let mut advertised = None;
    let mut saves = worker.saves();
    let mut exposed = held.exposed();
    loop {
        saves.mark_unchanged();
        let before = exposed.borrow().clone();
        let served = served_logs(&cx, &held);
        let read =
            move |store: &mut Store| Ok(GapNotice::of_store(store, &served, now().as_millis()));
        // The store's own problem is reported elsewhere, and the last notice remains the best guess.
        if let Ok(notice) = worker.run(read).await
            && std::mem::replace(&mut advertised, notice) != notice
        {
            tracing::debug!(?notice, "advertising the gaps of the history");
            cx.host
                .advertise(Extension::GAPS, notice.map(GapNotice::encode));
        }

        let earliest = Instant::now() + REVIEW_PAUSE;
        tokio::select! {
            _ = saves.changed() => {}
            _ = exposed.wait_for(|authors| *authors != before) => {}
        }
        sleep_until(earliest).await;
    }
}

/// Returns the authors whose logs queries read on this node.
fn served_logs(cx: &Context, held: &Held) -> BTreeSet<NodeId> {
    let mut authors = held.exposed().borrow().clone();
    authors.insert(cx.host.id());
    authors
}

/// Asks a node for which times it has the parts of the logs that it serves.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct ListParts {
    /// The selectors of the query.
    #[serde(deserialize_with = "peermon_api::select::deserialize_selectors")]
    pub(crate) selectors: Vec<Selector>,
    /// The Unix milliseconds that it reads.
    pub(crate) times: RangeInclusive<Millis>,
}

/// One part in the answer to [`ListParts`].
#[derive(Serialize, Deserialize)]
pub(crate) struct ListedPart {
    pub(crate) part: StoredPart,
    /// Whether the part has a metric and job of the query, next to its gap. `None` if that was not examined.
    pub(crate) is_selected: Option<bool>,
}

impl Call for ListParts {
    type Response = Vec<ListedPart>;
    const ROUTE: Route = Route::peer_binary("history/parts").timeout(TIMEOUT);
}

pub(crate) async fn serve(
    (cx, worker, held): (Context, Worker, Held),
    _: NodeId,
    request: ListParts,
) -> Result<Vec<ListedPart>, Error> {
    let served = served_logs(&cx, &held);
    // Other labels come and go, so the page beside a gap says nothing about them.
    let widen =
        |selector: &Selector| selector.filtered(|one| [NAME_LABEL, JOB].contains(&one.label()));
    let selectors = Vec::from_iter(request.selectors.iter().map(widen));
    let list = move |store: &mut Store| {
        let examine = |part: StoredPart| {
            let gap = part
                .gaps(now().as_millis())
                .into_iter()
                .rfind(|gap| overlaps(gap, &request.times));
            let is_selected = match gap {
                Some(gap) => store.has_series_beside(&part, &gap, &selectors)?,
                None => None,
            };
            Ok(ListedPart { part, is_selected })
        };
        let parts = store.parts(|author| served.contains(&author));
        parts.into_iter().map(examine).collect()
    };
    worker.run(list).await
}

/// Returns whether a gap, which excludes its start and includes its end, has any of `times`.
pub(crate) fn overlaps(gap: &Range<Millis>, times: &RangeInclusive<Millis>) -> bool {
    gap.start < *times.end() && gap.end >= *times.start()
}
