//! Microsoft Teams, through a workflow or an older connector.

use crate::notify::error::outcome_of_status;
use crate::notify::fields::Fields;
use crate::notify::limit::Limit;
use crate::notify::post::Server;
use crate::notify::reply::{Complaint, Reply};
use crate::notify::{Error, ReceiverKind};
use reqwest::StatusCode;
use serde_json::{Value, json};

/// Teams takes about 28 kB, but can count two bytes for each character, and so refuse a request of 14 kB. A workflow
/// answers before it posts the card, so the sender would not learn of that.
const TEXT: Limit = Limit::Json(11_000);
const TITLE: Limit = Limit::Json(1_000);

peermon_outbound::section! {
    pub(crate) struct ConnectorOptions {
        summary: Option<String>,
        text: Option<String>,
        title: Option<String>,
    }
}

peermon_outbound::section! {
    pub(crate) struct WorkflowOptions {
        text: Option<String>,
        title: Option<String>,
    }
}

pub(crate) async fn send(server: &Server<'_>, fields: &Fields<'_>) -> Result<(), Error> {
    let card = |limit| match fields.integration.kind {
        ReceiverKind::Msteams => message_card(fields, limit),
        _ => adaptive_card(fields, limit),
    };
    server
        .send_text(TEXT, card, |card| server.json(card), complaint)
        .await
}

/// A connector answers with status 200 even if Teams refuses the card. The body then has the real status.
fn complaint(reply: &Reply) -> Option<Complaint> {
    let text = reply.text.to_lowercase();
    let Some((_, rest)) = text.split_once("http error ") else {
        let has_failed = text.contains("delivery failed") || reply.json["error"].is_object();
        return (has_failed && reply.status.is_success()).then(Complaint::default);
    };
    let status = rest
        .get(..3)
        .and_then(|digits| digits.parse::<StatusCode>().ok());
    Some(Complaint {
        code: status.map(|status| status.to_string()),
        outcome: status.map(outcome_of_status),
    })
}

/// Returns the message for a connector.
fn message_card(fields: &Fields<'_>, limit: Limit) -> Value {
    let options: ConnectorOptions = fields.integration.options();
    json!({
        "@context": "http://schema.org/extensions",
        "type": "MessageCard",
        "title": TITLE.cut(&fields.text(options.title, "msteams.default.title")),
        "summary": TITLE.cut(&fields.text(options.summary, "msteams.default.summary")),
        "text": fields.body(options.text, "msteams.default.text", limit),
        "themeColor": if fields.message.is_firing() { "8C1A1A" } else { "2DC72D" },
    })
}

/// Returns the message for a workflow.
fn adaptive_card(fields: &Fields<'_>, limit: Limit) -> Value {
    let options: WorkflowOptions = fields.integration.options();
    let heading = json!({
        "type": "TextBlock",
        "text": TITLE.cut(&fields.text(options.title, "msteamsv2.default.title")),
        "style": "heading",
        "size": "Medium",
        "weight": "Bolder",
        "color": if fields.message.is_firing() { "Attention" } else { "Good" },
        "wrap": true,
    });
    let text = fields.body(options.text, "msteamsv2.default.text", limit);
    json!({
        "type": "message",
        "attachments": [{
            "contentType": "application/vnd.microsoft.card.adaptive",
            "contentUrl": null,
            "content": {
                "$schema": "http://adaptivecards.io/schemas/adaptive-card.json",
                "type": "AdaptiveCard",
                "version": "1.2",
                "body": [heading, {"type": "TextBlock", "text": text, "wrap": true}],
                "msteams": {"width": "full"},
            },
        }],
    })
}
