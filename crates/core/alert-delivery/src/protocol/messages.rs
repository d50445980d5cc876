//! The messages with which nodes copy the alert log, and agree on who sends a notification.

use crate::attempt::AttemptId;
use crate::log::Changes;
use peermon_alert_rules::query::episode_id::{EpisodeId, StartId};
use peermon_api::{Alert, Call, Route};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::sync::Arc;

/// One side of an exchange of changes to the alert log.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct SyncLog {
    pub(crate) run: StartId,
    pub(crate) want: Want,
    /// The next changes for the peer. `None` until the peer has sent its [`Want`].
    pub(crate) page: Option<Page>,
    pub(crate) attempts: InProgress,
    /// Asks for the peer's pending alerts, which are not in the log.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) wants_pending: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) pending: Option<Vec<Arc<Alert>>>,
}

impl Call for SyncLog {
    type Response = SyncLog;
    const ROUTE: Route = Route::peer("alerts/peer/sync");
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Want {
    pub(crate) cursor: Cursor,
    /// Whether the requesting node wants all episodes, and not only its own.
    pub(crate) episodes: bool,
    /// The receivers whose entries the requesting node wants.
    pub(crate) receivers: BTreeSet<String>,
}

/// How much of a peer's log a node has.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Cursor {
    /// Changes whenever the reading node starts over from the beginning of the peer's log. Each page repeats the token,
    /// so a delayed page with an old token does not advance the cursor.
    pub(crate) token: u64,
    pub(crate) run: StartId,
    pub(crate) serial: u64,
}

impl Cursor {
    /// Returns the serial number up to which the peer's log has been read, given the peer's current `run`. Returns 0 if
    /// the cursor is from another run, because serial numbers restart with each run.
    pub(crate) fn position(self, run: StartId) -> u64 {
        if self.run == run { self.serial } else { 0 }
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Page {
    /// The token of the [`Want`] that this page answers.
    pub(crate) token: u64,
    pub(crate) after: u64,
    pub(crate) upto: u64,
    pub(crate) is_last: bool,
    #[serde(default, skip_serializing_if = "Changes::is_empty")]
    pub(crate) changes: Changes,
}

/// Asks another sender for permission to send a message. The reply names the alerts to leave out.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ClaimAlerts {
    pub(crate) run: StartId,
    pub(crate) attempt: AttemptId,
    /// How much of the called node's log the caller has.
    pub(crate) cursor: Cursor,
    /// For how many seconds other senders have blocked the caller. Of two competing claims, the longer wait wins.
    pub(crate) waited: u32,
    /// If the caller's last message with these alerts has hung: into parts of how many alerts it will divide this one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) part_after_hang: Option<usize>,
    pub(crate) intent: Arc<Intent>,
}

impl ClaimAlerts {
    /// Returns the attempt that this claim announces.
    pub fn attempt(&self) -> AttemptId {
        self.attempt
    }
}

impl Call for ClaimAlerts {
    type Response = ClaimReply;
    const ROUTE: Route = Route::peer("alerts/peer/claim");
}

/// The response to [`ClaimAlerts`].
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct ClaimReply {
    /// The IDs of the alerts that another node is sending, or about which the caller lacks newer records.
    pub(crate) refused: BTreeSet<String>,
    /// Some of the newer records because of which alerts were refused. They are included so that the caller need not
    /// wait for a log exchange to get them.
    #[serde(default, skip_serializing_if = "Changes::is_empty")]
    pub(crate) news: Changes,
}

/// The message that a sender intends to send in one attempt: its receiver and its alerts. Claims and leases carry this.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Intent {
    pub(crate) receiver: String,
    pub(crate) alerts: Vec<Claimed>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Claimed {
    pub(crate) alert: String,
    pub(crate) episode: EpisodeId,
    pub(crate) is_firing: bool,
    /// The write count of the claiming sender's entry for the alert, which shows whether that entry is outdated.
    pub(crate) count: u64,
}

/// The send attempts of one node. Every attempt below `next` that is not in `open` has ended.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct InProgress {
    pub(crate) open: BTreeSet<AttemptId>,
    pub(crate) next: u64,
}
