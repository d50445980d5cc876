//! The kinds of receiver, and their options.

use crate::notify::smtp;
use serde::{Deserialize, Serialize};
use url::Url;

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
    /// Alertmanager's API.
    Alertmanager,
    /// A command that the node's configuration allows.
    Command,
    /// A URL that is requested regularly, so that another system notices when the cluster is lost.
    Heartbeat,
}

/// What the value of an option is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OptionShape {
    /// A template.
    Text,
    /// True or false.
    Flag,
    /// An integer.
    Number,
    /// Templates by name.
    Map,
    /// A list of templates, or of objects with templates.
    List,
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

    /// Lists its options, which have the names and meanings that they have in Alertmanager.
    pub fn options(self) -> &'static [(&'static str, OptionShape)] {
        use OptionShape::{Flag, List, Map, Number, Text};
        match self {
            ReceiverKind::Webhook => &[("max_alerts", Number)],
            ReceiverKind::Smtp => &[("headers", Map), ("html", Text), ("text", Text)],
            ReceiverKind::Slack => &[
                ("actions", List),
                ("callback_id", Text),
                ("channel", Text),
                ("color", Text),
                ("fallback", Text),
                ("fields", List),
                ("footer", Text),
                ("icon_emoji", Text),
                ("icon_url", Text),
                ("image_url", Text),
                ("link_names", Flag),
                ("mrkdwn_in", List),
                ("pretext", Text),
                ("short_fields", Flag),
                ("text", Text),
                ("thumb_url", Text),
                ("title", Text),
                ("title_link", Text),
                ("username", Text),
            ],
            ReceiverKind::Pagerduty => &[
                ("api_version", Number),
                ("class", Text),
                ("client", Text),
                ("client_url", Text),
                ("component", Text),
                ("description", Text),
                ("details", Map),
                ("group", Text),
                ("images", List),
                ("links", List),
                ("severity", Text),
                ("source", Text),
                ("url", Text),
            ],
            ReceiverKind::Telegram => &[
                ("api_url", Text),
                ("chat_id", Number),
                ("disable_notifications", Flag),
                ("message", Text),
                ("message_thread_id", Number),
                ("parse_mode", Text),
            ],
            ReceiverKind::Ntfy
            | ReceiverKind::Alertmanager
            | ReceiverKind::Command
            | ReceiverKind::Heartbeat => &[],
        }
    }

    /// Parses a receiver's URL.
    ///
    /// # Errors
    ///
    /// Fails if the URL is malformed or does not suit this kind of receiver.
    pub fn parse_url(self, text: &str) -> Result<Url, String> {
        let schemes = if self == ReceiverKind::Smtp {
            ["smtp", "smtps"]
        } else {
            ["http", "https"]
        };
        let url = Url::parse(text)
            .ok()
            .filter(|url| schemes.contains(&url.scheme()) && url.has_host());
        let url = url.ok_or_else(|| {
            format!(
                "expected a URL that starts with {}:// or {}://",
                schemes[0], schemes[1]
            )
        })?;
        match self {
            ReceiverKind::Smtp => smtp::secure(url),
            ReceiverKind::Ntfy if url.path() == "/" => Err("add the ntfy topic to the URL".into()),
            _ => Ok(url),
        }
    }
}
