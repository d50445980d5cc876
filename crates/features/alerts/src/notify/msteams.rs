//! Microsoft Teams, through a workflow or an older connector.

use crate::notify::fields::Fields;
use serde_json::{Value, json};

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

/// Returns the message for a connector.
pub(crate) fn message_card(fields: &Fields<'_>) -> Value {
    let options: ConnectorOptions = fields.integration.options();
    json!({
        "@context": "http://schema.org/extensions",
        "type": "MessageCard",
        "title": fields.text(options.title, "msteams.default.title"),
        "summary": fields.text(options.summary, "msteams.default.summary"),
        "text": fields.text(options.text, "msteams.default.text"),
        "themeColor": if fields.message.is_firing() { "8C1A1A" } else { "2DC72D" },
    })
}

/// Returns the message for a workflow.
pub(crate) fn adaptive_card(fields: &Fields<'_>) -> Value {
    let options: WorkflowOptions = fields.integration.options();
    let heading = json!({
        "type": "TextBlock",
        "text": fields.text(options.title, "msteamsv2.default.title"),
        "style": "heading",
        "size": "Medium",
        "weight": "Bolder",
        "color": if fields.message.is_firing() { "Attention" } else { "Good" },
        "wrap": true,
    });
    let text = fields.text(options.text, "msteamsv2.default.text");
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
