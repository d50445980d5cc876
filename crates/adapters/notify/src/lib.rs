//! Delivers alerts to webhooks, mail servers, chat services and commands.
//!
//! Each function makes one attempt. Errors never contain a URL, which can be a secret.

mod alertmanager;
pub mod command;
mod message;
mod ntfy;
mod post;
mod slack;
mod smtp;
/// Finds out whether the server of a receiver can be reached, without sending it a message.
pub async fn probe(kind: ReceiverKind, url: &Url) -> SendOutcome {
    match kind {
        ReceiverKind::Smtp => Box::pin(smtp::probe(url)).await,
        ReceiverKind::Command | ReceiverKind::Heartbeat => SendOutcome::Accepted,
        _ => post::probe(url).await,
    }
}

#[cfg(test)]
mod tests;
mod webhook;

pub use message::Message;
pub use smtp::Envelope;

use peermon_alert::SendOutcome;
use peermon_outbound::http;
use serde::{Deserialize, Serialize};
use std::time::Duration;
use url::Url;

/// The time limit for a probe. It is longer than that for connecting.
const PROBE_TIMEOUT: Duration = Duration::from_secs(6);

/// A message that reached its receiver.
#[derive(Debug, Default)]
pub struct Delivery {
    /// Describes each mail address that was refused while others were accepted.
    pub refusals: Vec<String>,
}

/// A failed attempt.
#[derive(Debug, thiserror::Error)]
#[error("{message}")]
pub struct Error {
    /// The cause.
    pub message: String,
    /// What it means for the next attempt. A wait that the server asks for is at most 5 minutes.
    pub outcome: SendOutcome,
}

/// A failure that has nothing to do with the message, such as a mistake in the settings.
impl From<String> for Error {
    fn from(message: String) -> Error {
        Error {
            message,
            outcome: SendOutcome::TryLater(None),
        }
    }
}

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
/// Fails unless the server accepts the message: for mail, to at least one address, and for chat
/// and push services, at least in a shortened form.
pub async fn send(
    kind: ReceiverKind,
    url: &Url,
    envelope: &Envelope,
    message: &Message,
) -> Result<Delivery, Error> {
    let client = http::client();
    let request = match kind {
        ReceiverKind::Webhook => client.post(url.clone()).json(&webhook::payload(message)),
        ReceiverKind::Slack => {
            let request = |text: &str| client.post(url.clone()).json(&slack::payload(text));
            return post::send_text(&slack::text(message), request, message).await;
        }
        ReceiverKind::Ntfy => {
            let request = |text: &str| ntfy::request(&client, url, message, text);
            return post::send_text(&ntfy::text(message), request, message).await;
        }
        ReceiverKind::Alertmanager => alertmanager::request(&client, url, message),
        ReceiverKind::Heartbeat => client.get(url.clone()),
        ReceiverKind::Smtp => return Box::pin(smtp::send(url, envelope, message)).await,
        ReceiverKind::Command => return Err(String::from("a command receiver has no URL").into()),
    };
    post::send(request, message).await
}
