//! Incoming webhooks of Slack and compatible services.

use crate::notify::fields::{Fields, ellipsis, without_empty};
use crate::notify::message::Message;
use serde_json::{Value, json};

const TITLE_CHARACTERS_MAX: usize = 1_024;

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

/// Returns a message with one attachment, as Alertmanager sends it.
pub(crate) fn attachment(fields: &Fields<'_>) -> Value {
    let mut columns = fields.nested("fields");
    let objects = columns.as_array_mut().into_iter().flatten();
    for column in objects.filter_map(Value::as_object_mut) {
        column
            .entry("short")
            .or_insert(fields.flag("short_fields").into());
    }
    let marked = Some(fields.nested("mrkdwn_in")).filter(|list| !list.is_null());
    let color = match fields.written("color") {
        Some(_) => fields.text("color", ""),
        None if fields.message.is_firing() => "danger".into(),
        None => "good".into(),
    };

    let mut attachment = without_empty(json!({
        "title": ellipsis(fields.text("title", "slack.default.title"), TITLE_CHARACTERS_MAX),
        "title_link": fields.text("title_link", "slack.default.titlelink"),
        "pretext": fields.text("pretext", "slack.default.pretext"),
        "fields": columns,
        "actions": fields.nested("actions").as_array().map(|all| Vec::from_iter(all.iter().cloned().map(without_empty))),
        "image_url": fields.text("image_url", ""),
        "thumb_url": fields.text("thumb_url", ""),
        "color": color,
        "mrkdwn_in": marked.unwrap_or(json!(["fallback", "pretext", "text"])),
    }));
    for (name, default) in [
        ("text", "slack.default.text"),
        ("fallback", "slack.default.fallback"),
        ("callback_id", "slack.default.callbackid"),
        ("footer", "slack.default.footer"),
    ] {
        attachment[name] = fields.text(name, default).into();
    }
    without_empty(json!({
        "channel": fields.text("channel", ""),
        "username": fields.text("username", "slack.default.username"),
        "icon_emoji": fields.text("icon_emoji", "slack.default.iconemoji"),
        "icon_url": fields.text("icon_url", "slack.default.iconurl"),
        "link_names": fields.flag("link_names"),
        "attachments": [attachment],
    }))
}
