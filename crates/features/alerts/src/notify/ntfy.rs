//! Publishing to an ntfy topic.

use crate::notify::message::{Message, truncate};
use peermon_api::AlertSeverity;
use peermon_outbound::connection::Connection;
use reqwest::RequestBuilder;
use url::Url;

/// ntfy treats a body of 4,096 bytes or more as an attachment.
const BODY_BYTES_MAX: usize = 4_000;
const TITLE_BYTES_MAX: usize = 250;

pub(crate) fn text(message: &Message) -> String {
    message.shorten(&message.body(), BODY_BYTES_MAX)
}

pub(crate) fn request(
    client: &Connection,
    topic: &Url,
    message: &Message,
    text: &str,
) -> RequestBuilder {
    let priority = match (message.is_firing(), message.severity()) {
        (true, AlertSeverity::Critical) => "urgent",
        (true, AlertSeverity::Warning) => "default",
        _ => "low",
    };
    let link = message.alerts().next().map(|alert| message.link(alert));

    // Unlike headers, query parameters can carry any text.
    client
        .post(topic.clone())
        .query(&[
            ("title", truncate(&message.subject(), TITLE_BYTES_MAX)),
            ("priority", priority),
            ("click", &link.unwrap_or_default()),
        ])
        .body(text.to_string())
}
