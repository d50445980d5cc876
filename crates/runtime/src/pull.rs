//! Copies data from members by digest and pull.
//!
//! [`Pull`] decides when to fetch. This module runs the requests, limits how many run at once, and
//! withdraws the copy of a member that has gone. Each kind of data has its own request and its own
//! merge.

use crate::{Context, is_live};
use async_trait::async_trait;
use peermon_api::Error;
use peermon_model::pull::{PULLS_MAX, Progress, Pull};
use peermon_model::{Extension, Instant, NodeId, Snapshot};
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::sync::{Semaphore, watch};

/// A kind of data that members pull from each other.
#[async_trait]
pub trait Pulled: Send + Sync + 'static {
    /// Fetches the data of `node`, and merges it.
    async fn pull(&self, node: NodeId) -> Result<(), Error>;

    /// Drops what depends on `node`, which is no longer up, no longer has data, or was revoked.
    fn withdraw(&self, node: NodeId);
}

/// The state of the copy from one member.
#[derive(Clone, Debug, Default)]
pub struct Source {
    /// The copy, and the request in progress.
    pub pull: Pull<Vec<u8>>,
    /// Why the last pull failed, if it did.
    pub failure: Option<Error>,
    /// The digest for which another pull must follow the one in progress.
    next: Option<Vec<u8>>,
}

/// Keeps copies of one kind of data up to date. Clones share their state.
#[derive(Clone)]
pub struct Puller {
    cx: Context,
    data: Arc<dyn Pulled>,
    sources: watch::Sender<BTreeMap<NodeId, Source>>,
    permits: Arc<Semaphore>,
    created: tokio::time::Instant,
}

impl Puller {
    /// Creates a puller that has pulled nothing yet.
    pub fn new(cx: &Context, data: Arc<dyn Pulled>) -> Puller {
        Puller {
            cx: cx.clone(),
            data,
            sources: watch::Sender::default(),
            permits: Arc::new(Semaphore::new(PULLS_MAX)),
            created: tokio::time::Instant::now(),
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
            let is_gone =
                |id: &NodeId, s: &mut Source| !s.pull.is_pulling() && !listed.contains_key(id);
            gone.extend(sources.extract_if(.., is_gone).map(|(id, _)| id));
            !gone.is_empty()
        });
        for node in gone {
            self.data.withdraw(node);
        }

        let due = wanted.iter().filter(|(node, digest)| {
            let sources = self.sources.borrow();
            sources
                .get(node)
                .is_none_or(|source| source.pull.is_due(self.now(), &digest.to_vec()))
        });
        for (node, digest) in due.take(count) {
            self.pull(*node, digest.to_vec());
        }
    }

    /// Pulls from `node` now, or as soon as the request in progress has ended.
    pub fn pull(&self, node: NodeId, digest: Vec<u8>) {
        self.sources.send_if_modified(|sources| {
            let source = sources.entry(node).or_default();
            if source.pull.is_pulling() {
                source.next = Some(digest);
            } else {
                source.pull.start(digest);
                self.cx.spawn(self.clone().run(node));
            }
            false
        });
    }

    async fn run(self, node: NodeId) {
        let mut is_due = true;
        while is_due {
            let permit = self.permits.acquire().await;
            let result = self.data.pull(node).await;
            drop(permit);
            let progress = match &result {
                Ok(()) => Progress::Complete,
                Err(error) => {
                    tracing::debug!(?node, %error, "cannot pull");
                    Progress::Failed
                }
            };
            self.sources.send_modify(|sources| {
                let source = sources.get_mut(&node).expect("it stays during a request");
                source.pull.finish(self.now(), progress);
                source.failure = result.err();
                if let Some(digest) = source.next.take() {
                    source.pull.start(digest);
                }
                is_due = source.pull.is_pulling();
            });
        }
    }

    fn now(&self) -> Instant {
        Instant::ZERO + self.created.elapsed()
    }
}

impl std::fmt::Debug for Puller {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Puller").finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::Cluster;
    use parking_lot::Mutex;
    use std::time::Duration;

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
