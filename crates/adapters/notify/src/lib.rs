//! Delivers alerts to webhooks, mail servers, chat services and commands.
//!
//! Each function makes one attempt. Errors never contain a URL, which can be a secret.

mod alertmanager;
pub mod command;
mod message;
mod ntfy;
mod slack;
mod smtp;
mod webhook;

pub use message::Message;
pub use smtp::Envelope;

use peermon_outbound::http;
use serde::{Deserialize, Serialize};
use url::Url;

/// Only the status of a response matters.
const RESPONSE_BYTES_MAX: usize = 4096;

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

/// Sends a message to a receiver that has a URL. The caller sets the time limit.
///
/// # Errors
///
/// Fails unless the server accepts the message.
pub async fn send(
    kind: ReceiverKind,
    url: &Url,
    envelope: &Envelope,
    message: &Message,
) -> Result<(), String> {
    let client = http::client();
    let request = match kind {
        ReceiverKind::Webhook => client.post(url.clone()).json(&webhook::payload(message)),
        ReceiverKind::Slack => client.post(url.clone()).json(&slack::payload(message)),
        ReceiverKind::Ntfy => ntfy::request(&client, url, message),
        ReceiverKind::Alertmanager => alertmanager::request(&client, url, message),
        ReceiverKind::Heartbeat => client.get(url.clone()),
        ReceiverKind::Smtp => return Box::pin(smtp::send(url, envelope, message)).await,
        ReceiverKind::Command => return Err("a command receiver has no URL".into()),
    };

    let request = request.header("Idempotency-Key", &message.notification.id);
    match http::fetch(request, RESPONSE_BYTES_MAX).await {
        Ok(_) | Err(http::Error::TooLarge(_)) => Ok(()),
        // Error pages often repeat the path of the request.
        Err(http::Error::Status(status, _)) => Err(format!("the server returned {status}")),
        Err(error) => Err(error.to_string()),
    }
}
