//! Reads from the external store on behalf of any node, so that only some nodes need credentials.

use peermon_api::archive::{ArchivedSeries, ReadArchive, ReadArchivedEvents};
use peermon_api::select::check_selectors;
use peermon_api::{Call, Error, JournalEvent};
use peermon_backends::Store;
use peermon_model::{Extension, NodeId, Selector, rendezvous};
use peermon_runtime::requester;
use peermon_runtime::{Context, Slots, is_live};
use std::sync::Arc;
use tokio::sync::watch;

/// Concurrent queries, each of which uses a database connection. Others wait.
const QUERIES_MAX: usize = 4;
const QUERIES_PER_NODE_MAX: usize = 2;

/// The state of the archive endpoints.
#[derive(Clone)]
pub(crate) struct Archive {
    cx: Context,
    store: watch::Sender<Option<Arc<dyn Store>>>,
    queries: Slots,
}

impl Archive {
    pub(crate) fn register(cx: &Context) -> Archive {
        let archive = Archive {
            cx: cx.clone(),
            store: watch::Sender::default(),
            queries: Slots::new(QUERIES_MAX, QUERIES_PER_NODE_MAX),
        };
        cx.router.peer_call(&archive, Archive::samples);
        cx.router.peer_call(&archive, Archive::events);
        archive
    }

    pub(crate) fn set_store(&self, store: Option<Arc<dyn Store>>) {
        self.cx
            .host
            .advertise(Extension::ARCHIVE, store.is_some().then(Vec::new));
        self.store.send_replace(store);
    }

    async fn samples(
        self,
        from: NodeId,
        query: ReadArchive,
    ) -> Result<Option<Vec<ArchivedSeries>>, Error> {
        check_selectors(&query.selectors)?;
        let mut memory = (self.cx.memory).for_request(&requester(from));
        memory.grow(query.selectors.iter().map(Selector::memory_bytes).sum())?;

        let Some(store) = self.store() else {
            return self.forward(from, &query).await;
        };
        let _slot = self.queries.acquire(&requester(from)).await;
        peermon_backends::read(&*store, &query)
            .await
            .map(Some)
            .map_err(api_error)
    }

    async fn events(
        self,
        from: NodeId,
        query: ReadArchivedEvents,
    ) -> Result<Option<Vec<JournalEvent>>, Error> {
        let Some(store) = self.store() else {
            return self.forward(from, &query).await;
        };
        let _slot = self.queries.acquire(&requester(from)).await;
        store.events(&query).await.map(Some).map_err(api_error)
    }

    fn store(&self) -> Option<Arc<dyn Store>> {
        self.store.borrow().clone()
    }

    /// Sends a query to a node that has a store. A query is forwarded at most once.
    async fn forward<R: Call<Response: Default>>(
        &self,
        from: NodeId,
        query: &R,
    ) -> Result<R::Response, Error> {
        let table = self.cx.host.table();
        let (live, down): (Vec<_>, Vec<_>) = table
            .nodes
            .iter()
            .filter(|node| node.record.extensions.contains_key(&Extension::ARCHIVE))
            .filter(|node| from == table.me && node.record.id != from && !node.hidden)
            .partition(|node| is_live(node));

        let ranked = rendezvous::rank(&self.cx.host.name(), live.iter().map(|node| node.record.id));
        match (ranked.first(), down.first()) {
            (Some(peer), _) => self.cx.peer_call(*peer, query).await,
            (None, Some(node)) => Err(Error::Unavailable(format!(
                "{}, which reads the external store, is not running",
                node.record.name
            ))),
            (None, None) => Ok(R::Response::default()),
        }
    }
}

fn api_error(error: peermon_backends::Error) -> Error {
    match error {
        peermon_backends::Error::Invalid(message) => Error::TooMany(message),
        error => Error::Unavailable(format!("cannot read the external store: {error}")),
    }
}
