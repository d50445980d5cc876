//! Discord's webhooks.

use crate::notify::Error;
use crate::notify::fields::{Fields, without_empty};
use crate::notify::limit::Limit;
use crate::notify::post::{self, Server};
use crate::notify::reply::{Complaint, Reply};
use peermon_alert::SendOutcome;
use serde_json::{Value, json};
use url::Url;

const TITLE: Limit = Limit::Characters(256);
const DESCRIPTION: Limit = Limit::Characters(4_096);
const CONTENT: Limit = Limit::Characters(2_000);
const USERNAME: Limit = Limit::Characters(80);
const RED: u32 = 0x99_2D_22;
const GREEN: u32 = 0x2E_CC_71;

peermon_outbound::section! {
    pub(crate) struct Options {
        avatar_url: Option<String>,
        content: Option<String>,
        message: Option<String>,
        title: Option<String>,
        username: Option<String>,
    }
}

pub(crate) async fn send(server: &Server<'_>, fields: &Fields<'_>) -> Result<(), Error> {
    let url = waiting_url(&server.url);
    let request = server.connection.post(url).json(&payload(fields));
    server.send(request, Some(complaint)).await
}

/// Adds `wait=true` to the URL of Discord's endpoint `/webhooks/ID/TOKEN`. Otherwise Discord answers before it has saved
/// the message, and reports no failure to do so. Another URL, such as that of a relay, is used as it is written.
fn waiting_url(webhook: &Url) -> Url {
    let mut url = webhook.clone();
    if webhook.path().contains("/webhooks/") {
        let others = webhook.query_pairs().filter(|(name, _)| name != "wait");
        url.query_pairs_mut()
            .clear()
            .extend_pairs(others)
            .append_pair("wait", "true");
    }
    url
}

fn complaint(reply: &Reply) -> Option<Complaint> {
    if reply.status.is_success() {
        return None;
    }
    if let Some(seconds) = reply.json["retry_after"].as_f64() {
        let outcome = SendOutcome::TryLater(post::delay(seconds));
        return Some(Complaint::new("rate limited", Some(outcome)));
    }
    let code = reply.json["code"]
        .as_u64()
        .filter(|code| *code < 1_000_000)?;
    Some(Complaint::new(code.to_string(), None))
}

/// Returns a message with one embed. As in Alertmanager, the user and the avatar are no templates.
fn payload(fields: &Fields<'_>) -> Value {
    let options: Options = fields.integration.options();
    let mut payload = without_empty(json!({
        "username": options.username.map(|name| USERNAME.cut(&name)),
        "avatar_url": options.avatar_url,
        "embeds": [{
            "title": TITLE.cut(&fields.text(options.title, "discord.default.title")),
            "description": fields.body(options.message, "discord.default.message", DESCRIPTION),
            "color": if fields.message.is_firing() { RED } else { GREEN },
        }],
    }));

    // Only a site's own `content` may mention people. An imported receiver sends what Alertmanager does, in which
    // nothing else can.
    if options.content.is_none() && fields.message.routed_as.is_none() {
        payload["allowed_mentions"] = json!({"parse": []});
    }
    payload["content"] = fields
        .body(options.content.or(Some(String::new())), "", CONTENT)
        .into();
    payload
}
