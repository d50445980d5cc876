//! Incoming webhooks of Slack and compatible services.

use crate::notify::Error;
use crate::notify::fields::{Fields, without_empty};
use crate::notify::limit::Limit;
use crate::notify::message::Message;
use crate::notify::post::Server;
use crate::notify::reply::{Complaint, Reply, error_code};
use peermon_alert::SendOutcome;
use peermon_alert::template::Markup;
use serde_json::{Value, json};

const TITLE: Limit = Limit::Characters(1_024);
/// Slack splits a longer text into several messages, and cuts a much longer one without an error.
const TEXT: Limit = Limit::Characters(4_000);
/// Slack cuts the text of an attachment at about 8,000 bytes, without an error.
const ATTACHMENT_TEXT: Limit = Limit::Bytes(7_500);
/// The bodies other than JSON with which Slack and its imitations confirm a message.
const CONFIRMATIONS: [&str; 5] = ["", "ok", "1", "accepted", "success"];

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

pub(crate) async fn send(server: &Server<'_>, fields: &Fields<'_>) -> Result<(), Error> {
    let request = |body: &Value| server.json(body);
    if fields.are_used() {
        let compose = |limit| attachment(fields, limit);
        server
            .send_text(ATTACHMENT_TEXT, compose, request, complaint)
            .await
    } else {
        let compose = |limit| plain(fields.message, limit);
        server.send_text(TEXT, compose, request, complaint).await
    }
}

/// Slack's Web API reports an error as `"ok": false` with status 200, and Rocket.Chat as `"success": false`. The body of a
/// webhook's reply is the error code, or `ok`.
fn complaint(reply: &Reply) -> Option<Complaint> {
    let Reply { text, json, .. } = reply;
    let has_error = match json {
        Value::Object(_) => json["ok"] == false || json["success"] == false,
        _ => !CONFIRMATIONS.contains(&text.trim_matches('"').to_lowercase().as_str()),
    };
    let name = json["error"].as_str().unwrap_or(text);
    let outcome = match name {
        "msg_too_long" | "msg_blocks_too_long" => Some(SendOutcome::TooLarge),
        "invalid_attachments" | "invalid_payload" => Some(SendOutcome::Refused),
        "ratelimited" | "rate_limited" => Some(SendOutcome::TryLater(None)),
        _ => None,
    };
    let code = outcome.map(|_| name.into()).or_else(|| error_code(name));
    // The body of an ordinary error page adds nothing to its status.
    (has_error && (reply.status.is_success() || code.is_some()))
        .then_some(Complaint { code, outcome })
}

fn plain(message: &Message, limit: Limit) -> Value {
    let subject = limit
        .of_title()
        .cut(&Markup::Slack.escape(&message.subject()));
    json!({ "text": message.text_within(limit, &format!("*{subject}*\n"), Markup::Slack) })
}

/// Returns a message with one attachment, as Alertmanager sends it.
fn attachment(fields: &Fields<'_>, limit: Limit) -> Value {
    let mut options: Options = fields.integration.options();
    for column in &mut options.fields {
        column.short.get_or_insert(options.short_fields);
    }
    let marked = Some(fields.nested(options.mrkdwn_in)).filter(|list| !list.is_null());

    let mut attachment = without_empty(json!({
        "title": TITLE.cut(&fields.text(options.title, "slack.default.title")),
        "title_link": fields.text(options.title_link, "slack.default.titlelink"),
        "pretext": fields.body(options.pretext, "slack.default.pretext", limit),
        "fields": fields.nested(options.fields),
        "actions": fields.nested(options.actions).as_array().map(|all| Vec::from_iter(all.iter().cloned().map(without_empty))),
        "image_url": fields.text(options.image_url, ""),
        "thumb_url": fields.text(options.thumb_url, ""),
        "color": fields.text(options.color, "slack.default.color"),
        "mrkdwn_in": marked.unwrap_or(json!(["fallback", "pretext", "text"])),
    }));
    attachment["text"] = fields
        .body(options.text, "slack.default.text", limit)
        .into();
    attachment["fallback"] = limit
        .cut(&fields.text(options.fallback, "slack.default.fallback"))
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
