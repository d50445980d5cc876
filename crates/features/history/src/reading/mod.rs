//! The read path: finds the data of a query in the cluster. `docs/internals/queries.md` describes how.

mod absence;
mod archive;
mod budget;
mod catalogues;
mod chart;
pub(crate) mod choice;
mod copies;
mod distribute;
mod evaluator;
pub(crate) mod events;
mod extremes;
mod former;
mod holders;
mod imported;
pub(crate) mod incomplete;
mod inputs;
mod labels;
mod local;
mod lost;
mod need;
mod outcome;
mod overlaps;
pub(crate) mod peer;
mod portions;
pub(crate) mod probes;
pub(crate) mod processes;
pub(crate) mod promql;
mod read;
mod rest;
mod runs;
pub(crate) mod scope;
pub(crate) mod select;
mod series;
mod shared;
mod silent;
mod task;
pub(crate) mod window;

use crate::recording::holdings::Held;
use crate::recording::recorder::PresentSince;
use crate::store::worker::Worker;
use evaluator::Evaluator;
use peermon_api::history::HistorySource;
use peermon_api::{Caller, Error};
use peermon_runtime::{Context, Slots};
use scope::Scope;

/// Queries in progress, and those of one caller. Most of them wait for other nodes.
const QUERIES_MAX: usize = 32;
const QUERIES_PER_CALLER_MAX: usize = 6;
/// Comparisons in progress, and those of one caller. Each runs several queries.
const COMPARISONS_MAX: usize = 4;
const COMPARISONS_PER_CALLER_MAX: usize = 2;

pub(crate) fn register(
    cx: &Context,
    worker: &Worker,
    held: &Held,
    present_since: PresentSince,
) -> Queries {
    peer::register(cx, worker);
    let queries = Queries {
        cx: cx.clone(),
        slots: Slots::new(QUERIES_MAX, QUERIES_PER_CALLER_MAX),
        comparisons: Slots::new(COMPARISONS_MAX, COMPARISONS_PER_CALLER_MAX),
        evaluator: Evaluator::new(cx, worker, held, present_since),
    };
    promql::register(&queries);
    cx.router.call(&queries, select::serve);
    cx.router.call(&queries, events::serve);
    cx.router.call(&queries, processes::serve);
    cx.router.call(&queries, holders::serve);
    cx.router.peer_call(cx, holders::serve_node);
    cx.router.peer_call(&queries.evaluator, absence::serve_node);
    cx.router.peer_call(&queries.evaluator, former::serve_node);
    queries
}

/// Admits queries of all kinds.
#[derive(Clone)]
pub(crate) struct Queries {
    pub(crate) cx: Context,
    slots: Slots,
    pub(crate) comparisons: Slots,
    evaluator: Evaluator,
}

impl Queries {
    /// Waits for the caller's turn, which lasts until the scope and its clones are dropped.
    pub(crate) async fn begin(
        &self,
        caller: &Caller,
        nodes: Option<&str>,
        source: HistorySource,
    ) -> Result<Scope, Error> {
        let slot = self.slots.acquire(&caller.principal).await;
        Scope::new(&self.evaluator, &caller.principal, slot, nodes, source)
    }
}
