//! Chooses among the nodes that can read the external store.

use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use parking_lot::Mutex;
use peermon_api::Error;
use peermon_model::NodeId;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::{Instant, timeout};

/// The time after which the next reader is asked as well. A query has 20 s.
const PATIENCE: Duration = Duration::from_secs(3);
/// The readers that run one query at once. If it is merely slow, each adds to the store's load.
const CONCURRENT_MAX: usize = 3;
/// The readers that one query tries. If all fail, the next query starts with others.
const ATTEMPTS_MAX: usize = 16;
/// How long a reader that failed or was slow is asked after the others.
const FAILURE_RETENTION: Duration = Duration::from_mins(5);

/// The recent failures of readers.
#[derive(Default)]
pub(crate) struct Readers {
    failed: Mutex<BTreeMap<NodeId, Instant>>,
}

impl Readers {
    /// Asks the nodes in `ids` in turn, and returns the first answer. A node answers `None` if it has
    /// no store.
    ///
    /// # Errors
    ///
    /// Returns the first error if no node answers, and at once if the query itself is at fault.
    pub(crate) async fn first_answer<T, F>(
        &self,
        ids: Vec<NodeId>,
        mut ask: impl FnMut(NodeId) -> F,
    ) -> Result<Option<T>, Error>
    where
        F: Future<Output = Result<Option<T>, Error>>,
    {
        let mut waiting = self.in_order(ids).into_iter();
        let mut running = FuturesUnordered::new();
        let mut first_error = None;
        loop {
            let has_room = running.len() < CONCURRENT_MAX;
            let started = has_room.then(|| waiting.next()).flatten();
            running.extend(started.map(|id| ask(id).map(move |answer| (id, answer))));

            match timeout(PATIENCE, running.next()).await {
                Ok(Some((id, Ok(Some(found))))) => {
                    self.failed.lock().remove(&id);
                    return Ok(Some(found));
                }
                Ok(Some((_, Ok(None)))) => {}
                Ok(Some((_, Err(error @ (Error::BadRequest(_) | Error::TooMany(_)))))) => {
                    return Err(error);
                }
                Ok(Some((id, Err(error)))) => {
                    tracing::debug!(?id, %error, "a node cannot read the external store");
                    self.failed.lock().insert(id, Instant::now());
                    first_error.get_or_insert(error);
                }
                Ok(None) => return first_error.map_or(Ok(None), Err),
                Err(_) => self
                    .failed
                    .lock()
                    .extend(started.map(|id| (id, Instant::now()))),
            }
        }
    }

    /// Moves the readers that have failed to the end, with the latest failure last.
    fn in_order(&self, mut ids: Vec<NodeId>) -> Vec<NodeId> {
        let mut failed = self.failed.lock();
        failed.retain(|_, time| time.elapsed() < FAILURE_RETENTION);
        ids.sort_by_key(|id| failed.get(id).copied());
        ids.truncate(ATTEMPTS_MAX);
        ids
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const WORKS: u8 = 0;
    const FAILS: u8 = 1;
    const HANGS: u8 = 2;
    const HAS_NO_STORE: u8 = 3;
    const REFUSES_QUERY: u8 = 4;

    async fn answer(id: NodeId) -> Result<Option<()>, Error> {
        match id.0[0] {
            WORKS => Ok(Some(())),
            FAILS => Err(Error::Unavailable("no route".into())),
            HANGS => std::future::pending().await,
            HAS_NO_STORE => Ok(None),
            _ => Err(Error::TooMany("too many series".into())),
        }
    }

    /// Returns the result of a query, and the readers that it has asked.
    async fn query(readers: &Readers, kinds: &[u8]) -> (Result<Option<()>, Error>, Vec<u8>) {
        let ids = kinds.iter().map(|kind| NodeId([*kind; 32])).collect();
        let mut asked = Vec::new();
        let result = readers.first_answer(ids, |id| {
            asked.push(id.0[0]);
            answer(id)
        });
        (result.await, asked)
    }

    #[tokio::test(start_paused = true)]
    async fn readers_that_fail_or_hang_are_passed_over_and_then_asked_last() {
        let readers = Readers::default();
        let all = [FAILS, HANGS, HAS_NO_STORE, WORKS];
        assert_eq!(query(&readers, &all).await, (Ok(Some(())), all.into()));
        assert_eq!(query(&readers, &all).await.1, [HAS_NO_STORE, WORKS]);

        tokio::time::advance(FAILURE_RETENTION).await;
        assert_eq!(query(&readers, &all).await.1, all);
    }

    #[tokio::test(start_paused = true)]
    async fn failure_is_never_taken_for_an_empty_store() {
        let readers = Readers::default();
        assert_eq!(query(&readers, &[]).await.0, Ok(None));
        assert!(query(&readers, &[FAILS, HAS_NO_STORE]).await.0.is_err());
        assert!(query(&readers, &[REFUSES_QUERY, WORKS]).await.0.is_err());
    }
}
