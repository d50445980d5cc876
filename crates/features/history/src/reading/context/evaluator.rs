//! What all reads on one node share.

use super::catalogue_cache::Catalogues;
use super::kept_steps::KeptSteps;
use super::shared::SharedResults;
use super::silent::SilentPeers;
use crate::recording::evictions;
use crate::recording::holdings::Held;
use crate::recording::recorder::PresentSince;
use crate::recording::renames::first_heartbeat;
use crate::store::worker::Worker;
use parking_lot::Mutex;
use peermon_api::history::QUERY_TIMEOUT;
use peermon_promql::Millis;
use peermon_runtime::{Context, Slots, now};
use peermon_storage::Store;
use std::ops::Deref;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::time::{Instant, timeout};

/// The time limit of a query. It is 2 s shorter than the API endpoint's [`QUERY_TIMEOUT`], so that the caller of a
/// slow query gets the PromQL engine's timeout error before the API call itself times out.
pub(crate) const TIMEOUT_MAX: Duration = QUERY_TIMEOUT.saturating_sub(Duration::from_secs(2));
/// The most concurrent evaluations on this node. Each occupies a thread.
const EVALUATIONS_MAX: usize = 11;
/// The most concurrent evaluations for one caller or peer.
const EVALUATIONS_PER_CALLER_MAX: usize = 3;
/// The most concurrent reads of samples on this node.
const SCANS_MAX: usize = 16;
/// The most concurrent scans (reads of samples) for one caller or peer. A single SQL query can need several at once:
/// a join runs one scan for each time that it names the table of samples.
const SCANS_PER_CALLER_MAX: usize = 6;
/// The most queries that this node relays to its zone at once.
const RELAYS_MAX: usize = 32;
/// The most queries that this node relays at once for one peer.
const RELAYS_PER_PEER_MAX: usize = 8;
/// How long the result of [`Evaluator::store_start`] is cached.
const START_TTL: Duration = Duration::from_mins(1);
/// How long [`Evaluator::store_start`] waits for the store.
const START_TIMEOUT: Duration = Duration::from_secs(2);

/// The state that all queries share on this node: access to the store, caches, and the slots that limit how much work
/// runs at once.
#[derive(Clone)]
pub(crate) struct Evaluator(Arc<Shared>);

/// The fields of an [`Evaluator`].
pub(crate) struct Shared {
    pub(crate) cx: Context,
    pub(crate) worker: Worker,
    pub(crate) held: Held,
    pub(crate) catalogues: Catalogues,
    pub(crate) results: SharedResults,
    pub(crate) kept_steps: KeptSteps,
    pub(crate) silent: SilentPeers,
    pub(crate) present_since: PresentSince,
    pub(crate) evaluations: Slots,
    pub(crate) scans: Slots,
    pub(crate) relays: Slots,
    /// The slots for retrying a query that exceeded a limit, such as that on memory. Each caller has one slot, so a
    /// caller's retries do not compete with each other for memory.
    pub(crate) retries: Slots,
    /// The cached result of [`Evaluator::store_start`], and when it was cached.
    start: Mutex<Option<(Instant, Start)>>,
    /// The runtime whose tasks pass the samples of the bus to the store and to the holdings.
    runtime: Handle,
    /// How many batches of the bus they are known to have handled.
    batches_handled: AtomicU64,
}

impl Deref for Evaluator {
    type Target = Shared;

    fn deref(&self) -> &Shared {
        &self.0
    }
}

/// How far back the history in this node's store reaches. If the store cannot be read, [`Evaluator::store_start`]
/// sets both fields to the current time, as if the store were empty.
#[derive(Clone, Copy)]
pub(crate) struct Start {
    /// The time from which the store has the host's own series.
    pub(crate) of_host: Millis,
    /// The time from which the store has all series. This can be later than `of_host`, because a full store evicts
    /// the old samples of large sources first.
    pub(crate) of_all: Millis,
}

impl Evaluator {
    pub(crate) fn new(
        cx: &Context,
        worker: &Worker,
        held: &Held,
        present_since: PresentSince,
    ) -> Evaluator {
        Evaluator(Arc::new(Shared {
            cx: cx.clone(),
            worker: worker.clone(),
            evaluations: Slots::new(EVALUATIONS_MAX, EVALUATIONS_PER_CALLER_MAX),
            held: held.clone(),
            catalogues: Catalogues::default(),
            results: SharedResults::default(),
            silent: SilentPeers::default(),
            present_since,
            scans: Slots::new(SCANS_MAX, SCANS_PER_CALLER_MAX),
            relays: Slots::new(RELAYS_MAX, RELAYS_PER_PEER_MAX),
            retries: Slots::new(EVALUATIONS_MAX, 1),
            kept_steps: KeptSteps::new(cx),
            start: Mutex::default(),
            runtime: Handle::current(),
            batches_handled: AtomicU64::new(0),
        }))
    }

    /// Waits until the store and the holdings have been given all samples that have been published on the bus. A query
    /// then sees what a client has just pushed, and what the preceding recording rule has computed.
    pub(crate) async fn catch_up(&self) {
        let sent = self.cx.bus.batches_sent();
        if self.batches_handled.load(Ordering::Acquire) >= sent {
            return;
        }
        // Those batches have woken their consumers, which run before a task that yields.
        let turn = {
            let _runtime = self.runtime.enter();
            peermon_platform::spawn(tokio::task::yield_now())
        };
        if turn.await.is_ok() {
            self.batches_handled.fetch_max(sent, Ordering::Release);
        }
    }

    /// Returns the time from which the nodes have all series. Before it, a query also reads the external store.
    pub(crate) async fn complete_since(&self) -> Millis {
        let own = self.store_start().await.of_all;
        evictions::latest(&self.cx.host.table()).map_or(own, |other| own.max(other))
    }

    pub(crate) async fn store_start(&self) -> Start {
        let known = *self.start.lock();
        if let Some((_, start)) = known.filter(|(found, _)| found.elapsed() < START_TTL) {
            return start;
        }

        let read = |store: &mut Store| Ok((first_heartbeat(store)?, store.evicted_until()));
        let Ok(Ok((first, evicted_until))) = timeout(START_TIMEOUT, self.worker.run(read)).await
        else {
            let present = now().as_millis();
            return Start {
                of_host: present,
                of_all: present,
            };
        };
        let of_host = first.unwrap_or_else(now).as_millis();
        let of_all = of_host.max(evicted_until.unwrap_or(of_host));
        let start = Start { of_host, of_all };
        *self.start.lock() = Some((Instant::now(), start));
        start
    }
}
