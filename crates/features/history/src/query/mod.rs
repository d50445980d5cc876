//! Cluster-wide queries, which run on the node that the client is connected to.

mod archive;
mod compare;
mod events;
mod gather;
mod probes;
mod processes;
mod promql;
mod range;
mod report;
mod scan;
mod scope;
mod select;
mod sql;
mod why;

use crate::worker::Worker;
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

pub(crate) fn register(cx: &Context, worker: &Worker) {
    let queries = Queries {
        cx: cx.clone(),
        slots: Slots::new(QUERIES_MAX, QUERIES_PER_CALLER_MAX),
        comparisons: Slots::new(COMPARISONS_MAX, COMPARISONS_PER_CALLER_MAX),
        evaluator: promql::Evaluator::new(cx, worker),
    };
    promql::register(&queries);
    cx.router.call(&queries, select::serve);
    cx.router.call(&queries, range::serve);
    cx.router.call(&queries, events::serve);
    cx.router.call(&queries, processes::serve);
    cx.router.call(&queries, report::serve);
    cx.router.call(&queries, why::serve);
    cx.router.call(&queries, compare::serve);
    cx.router
        .call(&sql::Engine::new(queries), sql::Engine::serve);
}

/// Admits queries of all kinds.
#[derive(Clone)]
struct Queries {
    cx: Context,
    slots: Slots,
    comparisons: Slots,
    evaluator: promql::Evaluator,
}

impl Queries {
    /// Waits for the caller's turn, which lasts until the scope and its clones are dropped.
    async fn begin(
        &self,
        caller: &Caller,
        nodes: Option<&str>,
        source: HistorySource,
    ) -> Result<Scope, Error> {
        let slot = self.slots.acquire(&caller.principal).await;
        Scope::new(&self.cx, &caller.principal, slot, nodes, source)
    }
}
