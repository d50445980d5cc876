//! The kinds of receiver, and their options.

use crate::notify::{ReceiverError, discord, msteams, pagerduty, slack, smtp, telegram, webhook};
use serde::de::{DeserializeSeed, Deserializer};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};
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

    /// Converts an option from the command line, which is JSON unless the option is a text.
    pub fn parse_option(self, name: &str, text: String) -> Value {
        match DeserializeSeed::deserialize(self, json!({ name: text })) {
            Ok(_) => text.into(),
            Err(_) => serde_json::from_str(&text).unwrap_or(text.into()),
        }
    }

    /// Parses a receiver's URL.
    ///
    /// # Errors
    ///
    /// Fails if the URL is malformed or does not suit this kind of receiver.
    pub fn parse_url(self, text: &str) -> Result<Url, ReceiverError> {
        let schemes = if self == ReceiverKind::Smtp {
            ["smtp", "smtps"]
        } else {
            ["http", "https"]
        };
        let url = Url::parse(text)
            .ok()
            .filter(|url| schemes.contains(&url.scheme()) && url.has_host());
        let url = url.ok_or(ReceiverError::Url(schemes[0]))?;
        match self {
            ReceiverKind::Smtp => smtp::secure(url),
            ReceiverKind::Ntfy if url.path() == "/" => {
                Err(ReceiverError::Invalid("add the ntfy topic to the URL"))
            }
            _ => Ok(url),
        }
    }
}

/// Decodes the options of a kind, which have the names and meanings that they have in Alertmanager,
/// and returns those that are set.
impl<'de> DeserializeSeed<'de> for ReceiverKind {
    type Value = Map<String, Value>;

    fn deserialize<D: Deserializer<'de>>(self, input: D) -> Result<Self::Value, D::Error> {
        peermon_outbound::section! { struct NoOptions {} }
        let options = match self {
            ReceiverKind::Discord => json!(discord::Options::deserialize(input)?),
            ReceiverKind::Msteams => json!(msteams::ConnectorOptions::deserialize(input)?),
            ReceiverKind::Msteamsv2 => json!(msteams::WorkflowOptions::deserialize(input)?),
            ReceiverKind::Pagerduty => json!(pagerduty::Options::deserialize(input)?),
            ReceiverKind::Slack => json!(slack::Options::deserialize(input)?),
            ReceiverKind::Smtp => json!(smtp::Options::deserialize(input)?),
            ReceiverKind::Telegram => json!(telegram::Options::deserialize(input)?),
            ReceiverKind::Webhook => json!(webhook::Options::deserialize(input)?),
            _ => json!(NoOptions::deserialize(input)?),
        };
        let fields = options.as_object().cloned().into_iter().flatten();
        Ok(fields.filter(|(_, value)| !value.is_null()).collect())
    }
}
