//! Copies data from members by digest and pull.
//!
//! A member advertises a digest of its data in its record, and whoever wants the data fetches it when
//! the digest changes. This module decides when to fetch: it limits concurrent requests, retries with
//! a backoff, and withdraws the copy of a member that has gone. Each kind of data has its own request
//! and its own merge.

use crate::{Context, is_live};
use async_trait::async_trait;
use peermon_api::Error;
use peermon_model::{Backoff, Extension, NodeId, Snapshot};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Semaphore, watch};
use tokio::time::Instant;

/// Concurrent requests, which bounds the connections that are opened at once.
const PULLS_MAX: usize = 64;
const RETRY: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(8));

/// A kind of data that members pull from each other.
#[async_trait]
pub trait Pulled: Send + Sync + 'static {
    /// Fetches the data of `node`, and merges it.
    async fn pull(&self, node: NodeId) -> Result<(), Error>;

    /// Drops what depends on `node`, which is no longer up, no longer has data, or was revoked.
    fn withdraw(&self, node: NodeId);
}

/// The state of the copy from one member.
#[derive(Clone, Debug)]
pub struct Source {
    /// What the member advertised before the last pull that succeeded. The copy is at least as new.
    pub digest: Option<Vec<u8>>,
    /// Whether a request is in progress.
    pub is_pulling: bool,
    /// Why the last pull failed, if it did.
    pub failure: Option<Error>,
    /// The digest for which another pull must follow the one in progress.
    next: Option<Vec<u8>>,
    retry_at: Instant,
    backoff: Backoff,
}

/// Keeps copies of one kind of data up to date. Clones share their state.
#[derive(Clone)]
pub struct Puller {
    cx: Context,
    data: Arc<dyn Pulled>,
    sources: watch::Sender<BTreeMap<NodeId, Source>>,
    permits: Arc<Semaphore>,
}

impl Puller {
    /// Creates a puller that has pulled nothing yet.
    pub fn new(cx: &Context, data: Arc<dyn Pulled>) -> Puller {
        Puller {
            cx: cx.clone(),
            data,
            sources: watch::Sender::default(),
            permits: Arc::new(Semaphore::new(PULLS_MAX)),
        }
    }

    /// Returns the digests that the live members advertise under `extension`.
    pub fn advertised(table: &Snapshot, extension: Extension) -> Vec<(NodeId, &[u8])> {
        let live = table.nodes.iter().filter(|node| is_live(node));
        let digests = live.map(|node| (node.record.id, node.record.extensions.get(&extension)));
        digests
            .filter_map(|(id, digest)| Some((id, digest?.as_slice())))
            .collect()
    }

    /// Returns the state of each source, and notifications of its changes.
    pub fn sources(&self) -> watch::Receiver<BTreeMap<NodeId, Source>> {
        self.sources.subscribe()
    }

    /// Withdraws the members that are not `wanted`, and starts pulling from the first `count` whose
    /// digests have changed. Call it when the table changes, and every few seconds while a source has
    /// a failure.
    pub fn follow(&self, wanted: &[(NodeId, &[u8])], count: usize) {
        let listed = BTreeMap::from_iter(wanted.iter().copied());
        let mut gone = Vec::new();
        self.sources.send_if_modified(|sources| {
            // Removing a source during its request would allow a second, concurrent one.
            let is_gone = |id: &NodeId, s: &mut Source| !s.is_pulling && !listed.contains_key(id);
            gone.extend(sources.extract_if(.., is_gone).map(|(id, _)| id));
            !gone.is_empty()
        });
        for node in gone {
            self.data.withdraw(node);
        }

        let due = wanted.iter().filter(|(node, digest)| {
            let sources = self.sources.borrow();
            sources.get(node).is_none_or(|source| source.is_due(digest))
        });
        for (node, digest) in due.take(count) {
            self.pull(*node, digest.to_vec());
        }
    }

    /// Pulls from `node` now, or as soon as the request in progress has ended.
    pub fn pull(&self, node: NodeId, digest: Vec<u8>) {
        let mut start = None;
        self.sources.send_if_modified(|sources| {
            let source = sources.entry(node).or_insert_with(Source::new);
            if std::mem::replace(&mut source.is_pulling, true) {
                source.next = Some(digest);
            } else {
                start = Some(digest);
            }
            false
        });
        if let Some(digest) = start {
            self.cx.spawn(self.clone().run(node, digest));
        }
    }

    async fn run(self, node: NodeId, digest: Vec<u8>) {
        let mut next = Some(digest);
        while let Some(digest) = next.take() {
            let permit = self.permits.acquire().await;
            let result = self.data.pull(node).await;
            drop(permit);
            if let Err(error) = &result {
                tracing::debug!(?node, %error, "cannot pull");
            }
            self.sources.send_modify(|sources| {
                let source = sources.get_mut(&node).expect("it stays during a request");
                source.finish(result.map(|()| digest));
                next = source.next.take();
                source.is_pulling = next.is_some();
            });
        }
    }
}

impl std::fmt::Debug for Puller {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Puller").finish_non_exhaustive()
    }
}

impl Source {
    fn new() -> Source {
        Source {
            digest: None,
            is_pulling: false,
            failure: None,
            next: None,
            retry_at: Instant::now(),
            backoff: RETRY,
        }
    }

    fn is_due(&self, digest: &[u8]) -> bool {
        match &self.failure {
            _ if self.is_pulling => false,
            Some(_) => Instant::now() >= self.retry_at,
            None => self.digest.as_deref() != Some(digest),
        }
    }

    fn finish(&mut self, result: Result<Vec<u8>, Error>) {
        match result {
            Ok(digest) => {
                self.digest = Some(digest);
                self.failure = None;
                self.backoff = RETRY;
            }
            Err(error) => {
                self.failure = Some(error);
                self.retry_at = Instant::now() + self.backoff.next_delay();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::Cluster;
    use parking_lot::Mutex;

    const NODE: NodeId = NodeId([1; 32]);

    /// Fails the first pull, and notes all calls.
    #[derive(Default)]
    struct Calls(Mutex<Vec<&'static str>>);

    #[async_trait]
    impl Pulled for Calls {
        async fn pull(&self, _: NodeId) -> Result<(), Error> {
            let mut calls = self.0.lock();
            calls.push("pull");
            match calls.len() {
                1 => Err(Error::Unavailable("down".into())),
                _ => Ok(()),
            }
        }

        fn withdraw(&self, _: NodeId) {
            self.0.lock().push("withdraw");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn each_digest_is_pulled_once_and_failures_are_retried() {
        let cluster = Cluster::new(1, &[]);
        let calls = Arc::new(Calls::default());
        let puller = Puller::new(&cluster.node(0), calls.clone());
        for (digest, seconds, expected) in [
            (Some("a"), 0.1, 1),
            (Some("a"), 2.0, 1),
            (Some("a"), 20.0, 2),
            (Some("a"), 0.1, 2),
            (Some("b"), 0.1, 3),
            (None, 0.1, 4),
        ] {
            let wanted = Vec::from_iter(digest.map(|digest| (NODE, digest.as_bytes())));
            puller.follow(&wanted, usize::MAX);
            tokio::time::sleep(Duration::from_secs_f64(seconds)).await;
            assert_eq!(calls.0.lock().len(), expected);
        }
        assert_eq!(calls.0.lock().last(), Some(&"withdraw"));
    }
}
