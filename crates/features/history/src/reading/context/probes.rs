//! Checks once per query whether a peer responds at all, if it does not answer a request at once.
//!
//! A peer that has crashed still counts as live until gossip declares it down. Without this check, a query that
//! consists of several reads would wait for that peer to time out in each read.

use futures_util::future::{Either, select};
use parking_lot::Mutex;
use peermon_api::{Call, Error, Route};
use peermon_model::NodeId;
use peermon_runtime::Context;
use serde::{Deserialize, Serialize};
use std::collections::HashMap;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::OnceCell;
use tokio::time::timeout;

/// How long an interactive read waits for a peer to answer a ping. This is enough to connect to another continent, or
/// for a peer that cannot be dialled to open the connection from its side.
pub(crate) const QUICK_PROBE_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a query waits for a holder of replicas to answer a ping or another small request. The wait is short,
/// because most holders that are asked have nothing for the query.
pub(crate) const HOLDER_PROBE_TIMEOUT: Duration = Duration::from_secs(3);
/// A peer that answers a request within this time is not pinged.
const PING_DELAY: Duration = Duration::from_millis(20);

/// A request that tests whether a node responds. The node answers without reading its store.
#[derive(Serialize, Deserialize)]
pub(crate) struct Ping {}

impl Call for Ping {
    type Response = ();
    const ROUTE: Route = Route::peer("history/ping");
}

type Outcome = OnceCell<Result<(), Error>>;

/// The result of each ping that one query has sent, kept so that the query pings each peer only once. Clones share
/// the results.
#[derive(Clone)]
pub(crate) struct Probes {
    timeout: Duration,
    outcomes: Arc<Mutex<HashMap<NodeId, Arc<Outcome>>>>,
}

impl Probes {
    pub(crate) fn new(timeout: Duration) -> Probes {
        Probes {
            timeout,
            outcomes: Arc::default(),
        }
    }

    /// Waits for a `request` to `peer`. If that fails or takes a while, it pings the peer, and fails if the peer is
    /// unreachable or does not answer within `self.timeout`. Further calls for the same peer use the result of that ping.
    pub(crate) async fn guard<T>(
        &self,
        cx: &Context,
        peer: NodeId,
        request: impl Future<Output = Result<T, Error>>,
    ) -> Result<T, Error> {
        let outcome = Arc::clone(self.outcomes.lock().entry(peer).or_default());
        if let Some(known) = outcome.get() {
            known.clone()?;
            return request.await;
        }
        let ping = async { outcome.get_or_init(|| self.probe(cx, peer)).await.clone() };
        let mut request = pin!(request);
        let Ok(result) = timeout(PING_DELAY, &mut request).await else {
            return match select(request, pin!(ping)).await {
                Either::Left((Err(error), ping)) => ping.await.and(Err(error)),
                Either::Left((result, _)) => result,
                Either::Right((Ok(()), request)) => request.await,
                Either::Right((Err(error), _)) => Err(error),
            };
        };
        if result.is_err() {
            ping.await?;
        }
        result
    }

    async fn probe(&self, cx: &Context, peer: NodeId) -> Result<(), Error> {
        // Ping in a separate task, which keeps running if the timeout below expires. A connection that is slow to
        // open is then still completed, and is ready for the next query.
        let cx = cx.clone();
        let ping = peermon_platform::spawn(async move { cx.peer_call(peer, &Ping {}).await });
        match timeout(self.timeout, ping).await {
            Ok(Ok(Err(error @ Error::Unavailable(_)))) => Err(error),
            Ok(_) => Ok(()),
            Err(_) => Err(Error::Unavailable(format!(
                "no response within {} s",
                self.timeout.as_secs_f64()
            ))),
        }
    }
}

/// Like [`Probes::guard`] if there are `probes`. Otherwise it only waits for the request.
pub(crate) async fn guarded<T>(
    probes: Option<&Probes>,
    cx: &Context,
    peer: NodeId,
    request: impl Future<Output = Result<T, Error>>,
) -> Result<T, Error> {
    match probes {
        Some(probes) => Box::pin(probes.guard(cx, peer, request)).await,
        None => request.await,
    }
}
