//! The kinds of receiver.

use serde::{Deserialize, Serialize};

/// How a receiver is reached.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, utoipa::ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum ReceiverKind {
    /// An HTTP POST with Alertmanager's webhook payload.
    Webhook,
    /// Mail.
    Smtp,
    /// A Slack-compatible incoming webhook.
    Slack,
    /// An ntfy topic.
    Ntfy,
    /// PagerDuty's Events API.
    Pagerduty,
    /// A Telegram chat.
    Telegram,
    /// A Discord webhook.
    Discord,
    /// A connector of Microsoft Teams.
    Msteams,
    /// A workflow of Microsoft Teams.
    Msteamsv2,
    /// Alertmanager's API.
    Alertmanager,
    /// A command that the node's configuration allows.
    Command,
    /// A URL that is requested regularly, so that another system notices when the cluster is lost.
    Heartbeat,
}

impl ReceiverKind {
    /// Returns the name used in JSON and for display.
    pub fn name(self) -> String {
        format!("{self:?}").to_lowercase()
    }

    /// Returns whether its target is a key instead of a URL.
    pub fn has_key(self) -> bool {
        matches!(self, ReceiverKind::Pagerduty | ReceiverKind::Telegram)
    }
}
