//! Reads from the external store on behalf of any node, so that only some nodes need credentials.

use crate::readers::Readers;
use futures_util::future::BoxFuture;
use peermon_api::archive::{
    ArchivedSeries, ListArchivedKeys, ListArchivedTargets, ReadArchive, ReadArchivedEvents,
};
use peermon_api::select::check_selectors;
use peermon_api::{Call, Error, JournalEvent};
use peermon_backends::Store;
use peermon_model::{Extension, NodeId, Selector, SeriesKey, rendezvous};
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
    readers: Arc<Readers>,
}

impl Archive {
    pub(crate) fn register(cx: &Context) -> Archive {
        let archive = Archive {
            cx: cx.clone(),
            store: watch::Sender::default(),
            queries: Slots::new(QUERIES_MAX, QUERIES_PER_NODE_MAX),
            readers: Arc::default(),
        };
        cx.router.peer_call(&archive, Archive::samples);
        cx.router.peer_call(&archive, Archive::targets);
        cx.router.peer_call(&archive, Archive::keys);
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
        let mut memory = self.cx.memory.for_request(&requester(from));
        memory.grow(query.selectors.iter().map(Selector::memory_bytes).sum())?;

        let read = async {
            let Some(store) = self.store() else {
                return Ok(None);
            };
            let _slot = self.queries.acquire(&requester(from)).await;
            let series = peermon_backends::read(&*store, &query).await;
            series.map(Some).map_err(api_error)
        };
        self.read_anywhere(from, &query, Box::pin(read)).await
    }

    async fn targets(
        self,
        from: NodeId,
        query: ListArchivedTargets,
    ) -> Result<Option<Vec<String>>, Error> {
        check_selectors(&query.selectors)?;
        let mut memory = self.cx.memory.for_request(&requester(from));
        memory.grow(query.selectors.iter().map(Selector::memory_bytes).sum())?;

        let read = async {
            let Some(store) = self.store() else {
                return Ok(None);
            };
            let _slot = self.queries.acquire(&requester(from)).await;
            let targets = peermon_backends::list_targets(&*store, &query).await;
            targets.map(Some).map_err(api_error)
        };
        self.read_anywhere(from, &query, Box::pin(read)).await
    }

    async fn keys(
        self,
        from: NodeId,
        query: ListArchivedKeys,
    ) -> Result<Option<Vec<SeriesKey>>, Error> {
        check_selectors(std::slice::from_ref(&query.selector))?;
        let read = async {
            let Some(store) = self.store() else {
                return Ok(None);
            };
            let _slot = self.queries.acquire(&requester(from)).await;
            let keys = peermon_backends::list_keys(&*store, &query).await;
            keys.map(Some).map_err(api_error)
        };
        self.read_anywhere(from, &query, Box::pin(read)).await
    }

    async fn events(
        self,
        from: NodeId,
        query: ReadArchivedEvents,
    ) -> Result<Option<Vec<JournalEvent>>, Error> {
        let read = async {
            let Some(store) = self.store() else {
                return Ok(None);
            };
            let _slot = self.queries.acquire(&requester(from)).await;
            store.events(&query).await.map(Some).map_err(api_error)
        };
        self.read_anywhere(from, &query, Box::pin(read)).await
    }

    fn store(&self) -> Option<Arc<dyn Store>> {
        self.store.borrow().clone()
    }

    /// Answers a query through any node that has a store, and prefers this one, which runs `local`. A
    /// query from another node is not forwarded again.
    async fn read_anywhere<T, R>(
        &self,
        from: NodeId,
        query: &R,
        local: BoxFuture<'_, Result<Option<T>, Error>>,
    ) -> Result<Option<T>, Error>
    where
        T: Send,
        R: Call<Response = Option<T>> + Sync,
    {
        let table = self.cx.host.table();
        if from != table.me {
            return local.await;
        }
        let (live, down): (Vec<_>, Vec<_>) = table
            .nodes
            .iter()
            .filter(|node| node.record.extensions.contains_key(&Extension::ARCHIVE))
            .filter(|node| node.record.id != from && !node.hidden)
            .partition(|node| is_live(node));

        let mut ids = Vec::from_iter(self.store().map(|_| from));
        let peers = live.iter().map(|node| node.record.id);
        ids.extend(rendezvous::rank(&self.cx.host.name(), peers));
        if let ([], [node, ..]) = (&ids[..], &down[..]) {
            return Err(Error::Unavailable(format!(
                "{}, which reads the external store, is not running",
                node.record.name
            )));
        }

        let mut local = Some(local);
        let ask = |id| match local.take_if(|_| id == from) {
            Some(read) => read,
            None => Box::pin(self.cx.peer_call(id, query)),
        };
        self.readers.first_answer(ids, ask).await
    }
}

fn api_error(error: peermon_backends::Error) -> Error {
    match error {
        peermon_backends::Error::Invalid(message) => Error::TooMany(message),
        error => Error::Unavailable(format!("cannot read the external store: {error}")),
    }
}
