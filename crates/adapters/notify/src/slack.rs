//! Incoming webhooks of Slack and compatible services.

use crate::message::Message;
use serde_json::{Value, json};

pub(crate) fn payload(message: &Message) -> Value {
    // Any user can name a process, and `<!channel>` would notify everyone.
    let text = format!("*{}*\n{}", message.subject(), message.body());
    json!({ "text": text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;") })
}
