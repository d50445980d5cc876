//! The position of an export of the whole cluster, which its sender shares with two standbys.

use crate::cursor::{self, Cursor};
use crate::imported::Senders;
use futures_util::future::join_all;
use parking_lot::Mutex;
use peermon_api::{Call, Error, Route};
use peermon_model::NodeId;
use peermon_promql::Millis;
use peermon_runtime::Context;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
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
        positions
    }

    /// Reads the saved position of an export, and serves it until the result is dropped.
    pub(crate) async fn open(&self, cx: &Context, name: &str, senders: Senders) -> Arc<Replica> {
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
            path,
            position: position.into(),
            is_sending: false.into(),
        });

        let mut all = self.0.lock();
        all.retain(|_, replica| replica.strong_count() > 0);
        all.insert(name.into(), Arc::downgrade(&replica));
        replica
    }

    async fn exchange(self, peer: NodeId, request: Exchange) -> Result<Option<Position>, Error> {
        let replica = self.0.lock().get(&request.name).and_then(Weak::upgrade);
        match replica.filter(|replica| replica.nodes().contains(&peer)) {
            None => Err(Error::Unavailable(
                "a standby does not count this node as a sender yet".into(),
            )),
            Some(replica) if replica.is_sending.load(Ordering::Relaxed) => Ok(None),
            Some(replica) => Ok(Some(replica.merge(request.position).await)),
        }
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
            .set_problem(&format!("export.{}.position", self.name), problem);
    }
}

impl Drop for Replica {
    fn drop(&mut self) {
        self.set_problem(None);
    }
}
