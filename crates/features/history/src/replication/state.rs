//! What this node knows about the transfers of each log, and the receiving end of them.

use crate::recording::holdings::Held;
use crate::seconds;
use crate::store::worker::{READ_TIMEOUT, Worker};
use peermon_api::{Call, Error, Route};
use peermon_model::{NodeId, Principal, Snapshot};
use peermon_page_log::{PageId, Receipt};
use peermon_runtime::{Context, Slots, now};
use peermon_storage::{Delivery, Shipment};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use tokio::sync::watch;
use tokio::time::Instant;

/// Requests that wait for the store, and those of one peer.
const REQUESTS_MAX: usize = 16;
const REQUESTS_PER_PEER_MAX: usize = 2;

/// Offers and sends pages of one log.
#[derive(Serialize, Deserialize)]
pub(super) struct SendPages(pub(super) Shipment);

#[derive(Serialize, Deserialize)]
pub(super) struct Answer {
    pub(super) receipt: Receipt,
    /// Whether the sender can rely on the receiver to keep the log, and to have it copied.
    pub(super) keeps: bool,
    /// The Unix millisecond up to which the receiver lacks the log's oldest samples, if it lacks any.
    #[serde(default)]
    pub(super) whole_since: Option<i64>,
}

impl Call for SendPages {
    type Response = Answer;
    const ROUTE: Route = Route::peer_binary("history/pages").timeout(READ_TIMEOUT);
}

/// The author of a log, and the node at the other end of a transfer.
pub(super) type Transfer = (NodeId, NodeId);

/// It is sent only when a field changes, which the steady flow of pages does not cause.
#[derive(Default)]
pub(super) struct State {
    pub(super) outgoing: BTreeMap<Transfer, Outgoing>,
    pub(super) incoming: BTreeMap<Transfer, Incoming>,
    /// The logs for which this node answers that it [keeps](Answer::keeps) them.
    pub(super) kept: BTreeSet<NodeId>,
    /// [`Answer::whole_since`] of each log, as of the last review or request.
    pub(super) whole_since: BTreeMap<NodeId, i64>,
}

#[derive(Clone, Default, PartialEq, Eq)]
pub(super) struct Outgoing {
    pub(super) is_caught_up: bool,
    /// Whether the receiver has asked for old pages that it does not have yet.
    pub(super) is_behind: bool,
    pub(super) keeps: bool,
    pub(super) whole_since: Option<i64>,
    /// Since when requests have failed, and the last error.
    pub(super) failure: Option<(Instant, String)>,
    /// Whether the receiver reports that failure itself, as a problem of its disk.
    pub(super) is_reported_by_receiver: bool,
    /// The last page that the receiver has or does not want. Changing it notifies nobody.
    pub(super) delivered: PageId,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Incoming {
    /// The sender's own generation. If it changes, the sender may lack pages itself.
    pub(super) generation: u64,
    pub(super) is_complete: bool,
}

/// What the tasks of replication share.
#[derive(Clone)]
pub(super) struct Replication {
    pub(super) cx: Context,
    pub(super) worker: Worker,
    pub(super) held: Held,
    pub(super) state: watch::Sender<State>,
    pub(super) is_enabled: bool,
    requests: Slots,
}

impl Replication {
    pub(super) fn new(cx: &Context, worker: &Worker, held: &Held, is_enabled: bool) -> Replication {
        let replication = Replication {
            cx: cx.clone(),
            worker: worker.clone(),
            held: held.clone(),
            state: watch::Sender::default(),
            is_enabled,
            requests: Slots::new(REQUESTS_MAX, REQUESTS_PER_PEER_MAX),
        };
        if is_enabled {
            cx.router.peer_call(&replication, Replication::receive);
        }
        replication
    }

    async fn receive(
        self,
        sender: NodeId,
        SendPages(shipment): SendPages,
    ) -> Result<Answer, Error> {
        let _slot = self.requests.acquire(&Principal::Peer(sender)).await;
        let author = shipment.author;
        let delivery = Delivery {
            sender,
            is_author_known: self.cx.host.table().node(&author).is_some(),
            now: seconds(now()),
        };
        let (generation, caught_up_with) = (shipment.generation, shipment.caught_up_with);
        let is_returned = author == self.cx.host.id() && !shipment.pieces.is_empty();
        let held = self.held.clone();
        // The start of a copy changes quickly only while it is being made. Otherwise the last review's is good enough.
        let known = self.state.borrow().incoming.get(&(author, sender)).copied();
        let is_filling = known.is_none_or(|incoming| !incoming.is_complete);
        let receipt = self.worker.run(move |store| {
            if is_returned {
                held.list_again();
            }
            let receipt = store.receive(shipment, delivery)?;
            Ok((receipt, is_filling.then(|| store.whole_since(author))))
        });
        let (receipt, whole_since) = match receipt.await {
            // This node reports its own disk. The senders must not each raise another alert for it.
            Err(error) if self.cx.has_storage_problem() => Err(Error::Conflict(error.to_string())),
            receipt => receipt,
        }?;
        if is_returned {
            tracing::debug!(?sender, "a holder has returned pages of this node");
        }

        let incoming = Incoming {
            generation,
            is_complete: caught_up_with == Some(receipt.generation),
        };
        // A sender can name any author, so only the logs that exist here are remembered.
        if self.worker.arrivals().borrow().contains_key(&author) {
            let insert = |state: &mut State| state.incoming.insert((author, sender), incoming);
            self.state
                .send_if_modified(|state| insert(state) != Some(incoming));
        }
        if let Some(whole_since) = whole_since {
            self.state.send_if_modified(|state| {
                state.whole_since.remove(&author);
                state
                    .whole_since
                    .extend(whole_since.map(|since| (author, since)));
                false
            });
        }
        let state = self.state.borrow();
        Ok(Answer {
            receipt,
            keeps: state.kept.contains(&author),
            whole_since: state.whole_since.get(&author).copied(),
        })
    }
}

/// Returns the name of a node, or its short ID if the table does not list it.
pub(super) fn name(table: &Snapshot, id: NodeId) -> String {
    table
        .node(&id)
        .map_or_else(|| id.short(), |node| node.record.name.to_string())
}
