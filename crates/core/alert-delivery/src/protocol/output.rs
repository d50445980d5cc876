//! The work that an alerter asks its caller to do, and its results.

use super::messages::{ClaimAlerts, SyncLog};
use crate::attempt::AttemptId;
use peermon_alert_rules::definition::config::AlertAction;
use peermon_alert_rules::query::EvaluateRule;
use peermon_alert_rules::scheduling::output::{FillWindows, RuleOutput};
use peermon_alert_rules::tracking::expansion::Expansion;
use peermon_alert_rules::tracking::recording::Recording;
use peermon_alert_template::Reason;
use peermon_api::Alert;
use peermon_model::{Extension, Labels, NodeId, Timestamp};
use peermon_targets::ListHeld;
use std::sync::Arc;

/// Work for the caller of `Alerter`. Every request must get a result.
#[derive(Clone, Debug)]
pub enum Output {
    /// Set an extension field of this node's gossiped record to the given bytes, or remove the field if they are
    /// `None`.
    Advertise(Extension, Option<Vec<u8>>),
    /// Send this request for an exchange of alert log changes to the given peer, then call `handle_sync_reply`.
    Sync(NodeId, Box<SyncLog>),
    /// Send this claim to the given sender, so that it does not send the same alerts. Then call `handle_claim_reply`.
    Claim(NodeId, Arc<ClaimAlerts>),
    /// Deliver a message within [`SEND_TIMEOUT`](crate::attempt::SEND_TIMEOUT), then call `handle_sent`.
    Send(AttemptId, Notification),
    /// Find out whether a receiver can be reached, without sending it a message. Then call
    /// `handle_probe`.
    Probe(String),
    /// Record in history that an alert fired, began to flap or was resolved.
    Record(Arc<Alert>),
    /// Record in history an event of an alert that is not a change of its state, such as being muted.
    Note(Arc<Alert>, Note),
    /// Run an action's command. The number counts attempts from 1.
    Run(AlertAction, Arc<Alert>, u32),
    /// Read windows from the store. Call `handle_window` for their series, and then
    /// `handle_windows_filled`, even after a failure.
    FillWindows(FillWindows),
    /// Evaluate a rule over the whole cluster, then call `handle_evaluation`.
    Evaluate(Box<EvaluateRule>),
    /// Expand templates on another thread, then call `handle_expanded`, even after a failure.
    Expand(Box<Expansion>),
    /// Ask the given peer which jobs and metrics it records, then call `handle_held` with the answer.
    ListHeld(NodeId, ListHeld),
    /// Publish a rule's results on the bus, and end the series that the rule published before but no longer returns.
    Publish(Recording),
}

impl From<RuleOutput> for Output {
    fn from(output: RuleOutput) -> Output {
        match output {
            RuleOutput::FillWindows(request) => Output::FillWindows(request),
            RuleOutput::Evaluate(request) => Output::Evaluate(request),
            RuleOutput::Expand(expansion) => Output::Expand(expansion),
            RuleOutput::ListHeld(node, request) => Output::ListHeld(node, request),
            RuleOutput::Publish(recording) => Output::Publish(recording),
        }
    }
}

/// An event in the course of an alert, other than a change of its state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Note {
    /// The alert is not sent, for this reason.
    Muted(String),
    /// The alert is no longer muted.
    Unmuted,
    /// This node no longer has the alert's data, so another node must continue or end the episode.
    Unobserved,
    /// This node ended an episode that its origin no longer evaluates, for the given reason.
    Closed(String),
    /// An episode that was owed to a receiver will not be sent to it.
    Dropped {
        /// The name of the receiver.
        receiver: String,
        /// Why the episode was dropped.
        reason: DropReason,
    },
}

/// Why an episode is not sent to a receiver that it was owed to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DropReason {
    /// A minority recorded the episode, and the history of all nodes shows that its condition did not hold.
    Refuted,
    /// The episode's origin was revoked.
    Revoked,
    /// A silence now covers the alert.
    Silenced,
    /// Another alert or a time interval muted the episode until its end.
    Muted,
    /// The receiver keeps refusing this alert, although it accepts other alerts.
    Refused,
    /// The episode could not be delivered for a week.
    Expired,
    /// Too many later episodes of the same alert are waiting for delivery.
    Superseded,
    /// The log is full, and newer episodes need the memory.
    MemoryFull,
}

impl DropReason {
    /// Returns the reason as a clause for the user, worded to complete a sentence such as "The alert was not sent,
    /// because ...".
    pub fn describe(self) -> &'static str {
        match self {
            DropReason::Refuted => {
                "a partition caused it, and the history shows that its condition did not hold"
            }
            DropReason::Revoked => "its node was revoked",
            DropReason::Silenced => "a silence covers it",
            DropReason::Muted => "it was inhibited or muted by a time interval until it ended",
            DropReason::Refused => "the receiver refuses it",
            DropReason::Expired => "it was owed for a week",
            DropReason::Superseded => "too many later episodes of the alert are owed",
            DropReason::MemoryFull => "the memory for alerts is full",
        }
    }

    /// Returns whether the drop loses a notification, as opposed to suppressing it on purpose.
    pub fn is_loss(self) -> bool {
        !matches!(
            self,
            DropReason::Refuted | DropReason::Revoked | DropReason::Silenced | DropReason::Muted
        )
    }
}

/// One message to a receiver, about one group.
#[derive(Clone, Debug, Default)]
pub struct Notification {
    /// The message's unique ID. Every attempt to deliver these changes uses this ID, whichever node makes the attempt.
    pub id: String,
    /// The name of the receiver.
    pub receiver: String,
    /// Why the message is sent.
    pub reason: Reason,
    /// The labels by which the alerts were grouped.
    pub group: Labels,
    /// Identifies the route and the group, as in Alertmanager.
    pub group_key: String,
    /// The templates of the route's labels.
    pub route_labels: Labels,
    /// The alerts that have changed, or are due to be repeated. An alert that has had several episodes since the last
    /// message appears once for each.
    pub alerts: Vec<NotifiedAlert>,
    /// The group's firing alerts that are not in `alerts`, as many as fit in the message.
    pub unchanged: Vec<NotifiedAlert>,
    /// The number of the group's firing alerts that the message does not list.
    pub unlisted: usize,
}

/// One episode in a message.
#[derive(Clone, Debug)]
pub struct NotifiedAlert {
    /// The alert. Its field `since` is the start time of the episode.
    pub alert: Arc<Alert>,
    /// The end, if the alert is resolved.
    pub end: Option<Timestamp>,
    /// Whether the episode has ended before the receiver heard of it.
    pub was_missed: bool,
    /// The position of this update among all that the receiver has been sent about the alert, counting from 1.
    pub sequence: u32,
}
