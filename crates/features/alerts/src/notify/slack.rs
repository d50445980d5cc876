//! Incoming webhooks of Slack and compatible services.

use crate::notify::fields::{Fields, ellipsis, without_empty};
use crate::notify::message::Message;
use serde_json::{Value, json};

const TITLE_CHARACTERS_MAX: usize = 1_024;

peermon_outbound::section! {
    pub(crate) struct Options {
        actions: Vec<Action>,
        callback_id: Option<String>,
        channel: Option<String>,
        color: Option<String>,
        fallback: Option<String>,
        fields: Vec<Column>,
        footer: Option<String>,
        icon_emoji: Option<String>,
        icon_url: Option<String>,
        image_url: Option<String>,
        link_names: bool,
        mrkdwn_in: Option<Vec<String>>,
        pretext: Option<String>,
        short_fields: bool,
        text: Option<String>,
        thumb_url: Option<String>,
        title: Option<String>,
        title_link: Option<String>,
        username: Option<String>,
    }
}

peermon_outbound::section! {
    struct Column {
        title: Option<String>,
        value: Option<String>,
        short: Option<bool>,
    }
}

peermon_outbound::section! {
    struct Action {
        r#type: Option<String>,
        text: Option<String>,
        url: Option<String>,
        style: Option<String>,
        name: Option<String>,
        value: Option<String>,
        confirm: Option<Confirmation>,
    }
}

peermon_outbound::section! {
    struct Confirmation {
        text: Option<String>,
        title: Option<String>,
        ok_text: Option<String>,
        dismiss_text: Option<String>,
    }
}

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
    let mut options: Options = fields.integration.options();
    for column in &mut options.fields {
        column.short.get_or_insert(options.short_fields);
    }
    let marked = Some(fields.nested(options.mrkdwn_in)).filter(|list| !list.is_null());

    let mut attachment = without_empty(json!({
        "title": ellipsis(fields.text(options.title, "slack.default.title"), TITLE_CHARACTERS_MAX),
        "title_link": fields.text(options.title_link, "slack.default.titlelink"),
        "pretext": fields.text(options.pretext, "slack.default.pretext"),
        "fields": fields.nested(options.fields),
        "actions": fields.nested(options.actions).as_array().map(|all| Vec::from_iter(all.iter().cloned().map(without_empty))),
        "image_url": fields.text(options.image_url, ""),
        "thumb_url": fields.text(options.thumb_url, ""),
        "color": fields.text(options.color, "slack.default.color"),
        "mrkdwn_in": marked.unwrap_or(json!(["fallback", "pretext", "text"])),
    }));
    attachment["text"] = fields.text(options.text, "slack.default.text").into();
    attachment["fallback"] = fields
        .text(options.fallback, "slack.default.fallback")
        .into();
    attachment["callback_id"] = fields
        .text(options.callback_id, "slack.default.callbackid")
        .into();
    attachment["footer"] = fields.text(options.footer, "slack.default.footer").into();
    without_empty(json!({
        "channel": fields.text(options.channel, ""),
        "username": fields.text(options.username, "slack.default.username"),
        "icon_emoji": fields.text(options.icon_emoji, "slack.default.iconemoji"),
        "icon_url": fields.text(options.icon_url, "slack.default.iconurl"),
        "link_names": options.link_names,
        "attachments": [attachment],
    }))
}
