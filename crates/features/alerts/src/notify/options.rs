//! Parses the URL and options of each kind of receiver.

use crate::notify::{
    ReceiverError, ReceiverKind, discord, msteams, pagerduty, slack, smtp, telegram, webhook,
};
use serde::Deserialize;
use serde::de::{DeserializeSeed, Deserializer};
use serde_json::{Map, Value, json};
use url::Url;

impl ReceiverKind {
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
