//! The position of an export of the whole cluster, which its sender shares with two standbys.
//!
//! A sender that cannot reach the destination keeps its duty, and writes through a standby. The order of the samples
//! then needs no handover, and nothing moves while the destination itself is down.

use crate::config::WRITE_TIMEOUT;
use crate::cursor::{self, Cursor};
use crate::imported::Senders;
use async_trait::async_trait;
use futures_util::future::join_all;
use parking_lot::Mutex;
use peermon_api::archive::LogPage;
use peermon_api::{Call, Error, Route};
use peermon_backends::{Rejection, WriteReport, Writer};
use peermon_model::NodeId;
use peermon_promql::Millis;
use peermon_runtime::Context;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Weak};

/// The sender and its standbys.
const REPLICAS: usize = 3;

/// What has been sent of all logs.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Position {
    pub(crate) logs: BTreeMap<NodeId, Progress>,
    /// A sample from before this time is late: the destination may have a newer one from another log.
    pub(crate) time: Option<Millis>,
}

/// What has been sent of one log.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Progress {
    /// Counts its changes. Of two copies, the one with more is kept.
    pub(crate) version: u64,
    pub(crate) cursor: Cursor,
    /// The time up to which the cursor's pending batch has been acknowledged.
    pub(crate) sent: Option<Millis>,
    /// The time up to which that batch may have arrived. The next sender repeats exactly this.
    pub(crate) attempted: Option<Millis>,
}

/// This node's replicas, by the name of their export.
#[derive(Clone, Default)]
pub(crate) struct Positions(Arc<Mutex<BTreeMap<String, Weak<Replica>>>>);

/// This node's copy of one position.
pub(crate) struct Replica {
    cx: Context,
    name: String,
    senders: Senders,
    destination: Arc<dyn Writer>,
    /// The index in [`Replica::nodes`] of the node that makes the next write.
    route: AtomicUsize,
    path: PathBuf,
    position: tokio::sync::Mutex<Position>,
    /// While it is set, this node does not let another take over.
    pub(crate) is_sending: AtomicBool,
}

/// Gives a standby the position. The response has its own, or is `None` while it is still sending.
#[derive(Serialize, Deserialize)]
struct Exchange {
    name: String,
    position: Position,
}

impl Call for Exchange {
    type Response = Option<Position>;
    const ROUTE: Route = Route::peer("exports/peer/position");
}

/// Has a standby write some samples to the destination.
#[derive(Serialize, Deserialize)]
struct Relay {
    name: String,
    page: LogPage,
}

/// The samples that the destination has rejected, and why.
#[derive(Serialize, Deserialize)]
struct Rejected {
    samples: u64,
    reason: String,
}

impl Call for Relay {
    type Response = Option<Rejected>;
    const ROUTE: Route = Route::peer("exports/peer/relay").timeout(WRITE_TIMEOUT);
}

impl Progress {
    /// Returns that of a new log, whose samples before `time` are not wanted.
    pub(crate) fn since(time: Millis) -> Progress {
        let mut progress = Progress::default();
        progress.cursor.since = Some(peermon_model::Timestamp::from_millis(time));
        progress
    }
}

impl Positions {
    pub(crate) fn register(cx: &Context) -> Positions {
        let positions = Positions::default();
        cx.router.peer_call(&positions, Positions::exchange);
        cx.router.peer_call(&positions, Positions::relay);
        positions
    }

    /// Reads the saved position of an export, and serves it until the result is dropped.
    pub(crate) async fn open(
        &self,
        cx: &Context,
        name: &str,
        senders: Senders,
        destination: Arc<dyn Writer>,
    ) -> Arc<Replica> {
        let path = cx
            .host
            .state_dir()
            .join("export")
            .join(name)
            .join("position.json");
        let position: Position = cursor::load(path.clone()).await.unwrap_or_default();
        let replica = Arc::new(Replica {
            cx: cx.clone(),
            name: name.into(),
            senders,
            destination,
            route: 0.into(),
            path,
            position: position.into(),
            is_sending: false.into(),
        });

        let mut all = self.0.lock();
        all.retain(|_, replica| replica.strong_count() > 0);
        all.insert(name.into(), Arc::downgrade(&replica));
        replica
    }

    /// Returns the replica of an export that `peer` may send.
    fn for_sender(&self, name: &str, peer: NodeId) -> Result<Arc<Replica>, Error> {
        let replica = self.0.lock().get(name).and_then(Weak::upgrade);
        replica
            .filter(|replica| replica.nodes().contains(&peer))
            .ok_or_else(|| {
                Error::Unavailable("a standby does not count this node as a sender yet".into())
            })
    }

    async fn exchange(self, peer: NodeId, request: Exchange) -> Result<Option<Position>, Error> {
        let replica = self.for_sender(&request.name, peer)?;
        if replica.is_sending.load(Ordering::Relaxed) {
            return Ok(None);
        }
        Ok(Some(replica.merge(request.position).await))
    }

    async fn relay(self, peer: NodeId, request: Relay) -> Result<Option<Rejected>, Error> {
        let replica = self.for_sender(&request.name, peer)?;
        let report = replica.destination.write(&request.page).await;
        let report = report.map_err(|error| Error::Unavailable(error.to_string()))?;
        Ok(report
            .rejection
            .map(|Rejection { samples, reason }| Rejected { samples, reason }))
    }
}

impl Replica {
    /// Lists the sender, and then its standbys.
    pub(crate) fn nodes(&self) -> Vec<NodeId> {
        self.senders
            .ranked(&self.name, REPLICAS, &self.cx.host.table())
    }

    /// Saves `position` here and on the standbys, and adds what they know. Returns false if one of them is sending.
    ///
    /// # Errors
    ///
    /// Fails if a standby does not answer. The others still have the position.
    pub(crate) async fn share(&self, position: &mut Position) -> Result<bool, Error> {
        *position = self.merge(position.clone()).await;
        let request = Exchange {
            name: self.name.clone(),
            position: position.clone(),
        };
        let standbys = self
            .nodes()
            .into_iter()
            .filter(|node| *node != self.cx.host.id());

        let mut result = Ok(true);
        for answer in join_all(standbys.map(|node| self.cx.peer_call(node, &request))).await {
            match answer {
                Ok(Some(theirs)) => *position = self.merge(theirs).await,
                Ok(None) => return Ok(false),
                Err(error) => result = Err(error),
            }
        }
        result
    }

    async fn merge(&self, other: Position) -> Position {
        let mut position = self.position.lock().await;
        let before = position.clone();
        position.time = position.time.max(other.time);
        for (node, theirs) in other.logs {
            if position
                .logs
                .get(&node)
                .is_none_or(|ours| ours.version < theirs.version)
            {
                position.logs.insert(node, theirs);
            }
        }
        let table = self.cx.host.table();
        position.logs.retain(|node, _| table.node(node).is_some());

        if *position != before {
            let failure = cursor::save(self.path.clone(), &*position).await.err();
            self.set_problem(
                failure.map(|error| {
                    format!("cannot save the position in the state directory: {error}")
                }),
            );
        }
        position.clone()
    }

    fn set_problem(&self, problem: Option<String>) {
        self.cx
            .set_storage_problem(&format!("export.{}.position", self.name), problem);
    }
}

#[async_trait]
impl Writer for Replica {
    /// Writes through the node that succeeded last. After a failure or a cancellation, the next one has its turn.
    async fn write(&self, page: &LogPage) -> Result<WriteReport, peermon_backends::Error> {
        let nodes = self.nodes();
        let route = self.route.fetch_add(1, Ordering::Relaxed) % nodes.len().max(1);
        let report = match nodes.get(route).filter(|node| **node != self.cx.host.id()) {
            None => self.destination.write(page).await?,
            Some(&standby) => {
                tracing::debug!(export = self.name, ?standby, "writing through a standby");
                let request = Relay {
                    name: self.name.clone(),
                    page: page.clone(),
                };
                let rejected = self.cx.peer_call(standby, &request).await;
                let rejected = rejected
                    .map_err(|error| peermon_backends::Error::Unavailable(error.to_string()))?;
                WriteReport {
                    rejection: rejected
                        .map(|Rejected { samples, reason }| Rejection { samples, reason }),
                    ..WriteReport::default()
                }
            }
        };
        self.route.store(route, Ordering::Relaxed);
        Ok(report)
    }
}

impl Drop for Replica {
    fn drop(&mut self) {
        self.set_problem(None);
    }
}
