//! The read path: finds the data of a query in the cluster. `dev/docs/queries.md` describes how.
//!
//! A query passes these stages in order, and its result returns through them:
//!
//! 1. [`request`] parses the request, on the *asking node* that received it.
//! 2. [`assign`] chooses one node, the *evaluator*, for each instance.
//! 3. [`evaluate`] sends the evaluators their assignments, and runs each assignment there.
//! 4. [`fetch`] reads what other stores have of the evaluator's instances.
//! 5. [`merge`] turns all recordings of a series into one series.
//!
//! A stage imports only later stages, the shared state in [`context`], and [`types`].
//! `dev/docs/terms.md` defines the terms.

mod assign;
pub(crate) mod context;
mod evaluate;
mod fetch;
mod merge;
pub(crate) mod request;
pub(crate) mod types;

use crate::recording::holdings::Held;
use crate::recording::recorder::PresentSince;
use crate::store::worker::Worker;
use assign::{absence, gaps};
use context::evaluator::Evaluator;
use context::scope::Scope;
use evaluate::former;
use fetch::peer;
use peermon_api::history::HistorySource;
use peermon_api::{Caller, Error, Role};
use peermon_runtime::{Context, Slots};
use request::{events, holders, processes, promql, select};

/// The most queries that can be in progress on this node at once. A query spends most of its time waiting for other
/// nodes, so this limit is higher than the limit on evaluations, which each occupy a thread.
const QUERIES_MAX: usize = 32;
/// The most queries in progress for one caller.
const QUERIES_PER_CALLER_MAX: usize = 6;
/// The most requests of `peermon compare` in progress. Each runs several queries.
const COMPARISONS_MAX: usize = 4;
/// The most requests of `peermon compare` in progress for one caller.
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
    cx.router
        .peer_call(&queries.evaluator, former::serve_witness);
    cx.router.peer_call(&queries.evaluator, gaps::serve_window);
    queries
}

/// The entry point for queries of all kinds, which limits how many run at once.
#[derive(Clone)]
pub(crate) struct Queries {
    pub(crate) cx: Context,
    slots: Slots,
    pub(crate) comparisons: Slots,
    evaluator: Evaluator,
}

impl Queries {
    /// Waits for a free query slot, and returns the scope of the query. The slot is held until the scope and its
    /// clones are dropped.
    ///
    /// `nodes` is the request's node selector, such as `n[1-8]`, or `None` for all instances. `source` says which
    /// stores the query may read.
    pub(crate) async fn begin(
        &self,
        caller: &Caller,
        nodes: Option<&str>,
        source: HistorySource,
    ) -> Result<Scope, Error> {
        let slot = self.slots.acquire(&caller.principal).await;
        let mut scope = Scope::new(&self.evaluator, &caller.principal, slot, nodes, source)?;
        scope.is_admin = caller.role == Role::Admin;
        Ok(scope)
    }
}
