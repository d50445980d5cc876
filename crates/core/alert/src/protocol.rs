//! Messages between nodes, and the work that an alerter asks its caller to do.

use crate::config::AlertAction;
use crate::live::Window;
use crate::log::{Log, Sourced};
use crate::observation::Element;
use crate::rule::CompiledRule;
use peermon_api::{Alert, Call, Route};
use peermon_model::Principal;
use peermon_model::{Extension, Labels, NodeId, Timestamp};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

/// Work for the caller of [`Alerter`](crate::Alerter). Every request must get a result.
#[derive(Clone, Debug)]
pub enum Output {
    /// Set or remove an extension of the node's record.
    Advertise(Extension, Option<Vec<u8>>),
    /// Send [`FetchReport`] to a node, then call `handle_report`.
    Fetch(NodeId),
    /// Send the request to a node, then call `handle_sync_reply`.
    Sync(NodeId, SyncLog),
    /// Deliver a message within [`SEND_TIMEOUT`](crate::SEND_TIMEOUT), then call `handle_sent`.
    Send(Notification),
    /// Record in history that an alert fired, began to flap or was resolved.
    Record(Arc<Alert>),
    /// Run an action's command. The number counts attempts from 1.
    Run(AlertAction, Arc<Alert>, u32),
    /// Read windows from the store. Call `handle_window` for their series, and then
    /// `handle_windows_filled`, even after a failure.
    FillWindows(FillWindows),
    /// Evaluate a rule over the whole cluster, then call `handle_evaluation`.
    Evaluate(EvaluateRule),
    /// Publish the result of a recording rule on the bus, and end the series that it lacks.
    Publish(Recording),
}

/// The stored samples that a rule needs before its first evaluation.
#[derive(Clone, Debug)]
pub struct FillWindows {
    /// The rule.
    pub rule: Arc<CompiledRule>,
    /// Its windows.
    pub windows: Vec<Window>,
}

/// A rule that spans nodes and is due.
#[derive(Clone, Debug)]
pub struct EvaluateRule {
    /// The rule.
    pub rule: Arc<CompiledRule>,
    /// Whether it has alerts. If not, `clear` is not needed, and nor is the subject of an empty result.
    pub is_active: bool,
}

/// The result of a recording rule.
#[derive(Clone, Debug)]
pub struct Recording {
    /// The rule.
    pub rule: Arc<CompiledRule>,
    /// The time of the samples.
    pub time: Timestamp,
    /// The time until the next result.
    pub interval: Duration,
    /// The series that the query returned.
    pub elements: Vec<Element>,
}

/// One message to a receiver. Its alerts are either all firing or all resolved.
#[derive(Clone, Debug)]
pub struct Notification {
    /// The same for every attempt to deliver these changes, whichever node makes it.
    pub id: String,
    /// The name of the receiver.
    pub receiver: String,
    /// The labels by which the alerts were grouped.
    pub group: Labels,
    /// Each alert, and the number of this message among those about it.
    pub alerts: Vec<(Arc<Alert>, u32)>,
}

/// Asks a node for the alerts about its own series.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct FetchReport {}

impl Call for FetchReport {
    type Response = Report;
    const ROUTE: Route = Route::peer("alerts/peer/report");
}

/// The alerts about a node's own series, those of the rules that it owns, and those that it has
/// recently closed without a recovery.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Report {
    pub(crate) digest: u32,
    pub(crate) alerts: Vec<Arc<Alert>>,
    /// The producers some of whose alerts did not fit, with `None` for the host.
    #[serde(default)]
    pub(crate) omitted: BTreeSet<Option<Principal>>,
}

/// Exchanges a receiver's notification log, and takes or releases the lease to send to it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct SyncLog {
    pub(crate) receiver: String,
    /// Orders one node's requests, so that a delayed release cannot end a later lease.
    pub(crate) serial: u64,
    /// Distinguishes a restarted node from the holder of a lease.
    pub(crate) incarnation: u32,
    pub(crate) claim: bool,
    /// The IDs of the alerts that the caller is about to resolve.
    pub(crate) resolving: BTreeSet<String>,
    /// The alerts that the caller is about to send, and that its log does not list as firing.
    #[serde(default)]
    pub(crate) raising: Vec<Sourced>,
    /// The members that the caller is about to report from its table.
    pub(crate) members: BTreeSet<String>,
    /// Whether the caller has messages that it failed to deliver earlier, or that only it knows to
    /// be due.
    pub(crate) is_retry: bool,
    pub(crate) log: Log,
}

impl Call for SyncLog {
    type Response = SyncReply;
    const ROUTE: Route = Route::peer("alerts/peer/sync");
}

/// The response to [`SyncLog`].
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct SyncReply {
    pub(crate) granted: bool,
    pub(crate) log: Log,
    /// The IDs of the firing alerts in `log` whose nodes the responder's table lists.
    #[serde(default)]
    pub(crate) listed: BTreeSet<String>,
}
