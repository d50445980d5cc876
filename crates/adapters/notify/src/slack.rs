//! Incoming webhooks of Slack and compatible services.

use crate::message::Message;
use serde_json::{Value, json};

pub(crate) fn text(message: &Message) -> String {
    // Any user can name a process, and `<!channel>` would notify everyone.
    let text = format!("*{}*\n{}", message.subject(), message.body());
    text.replace('&', "&amp;")
        .replace('<', "&lt;")
        .replace('>', "&gt;")
}

pub(crate) fn payload(text: &str) -> Value {
    json!({ "text": text })
}
