//! Discord's webhooks.

use crate::notify::fields::{Fields, ellipsis, without_empty};
use serde_json::{Value, json};

const TITLE_CHARACTERS_MAX: usize = 256;
const DESCRIPTION_CHARACTERS_MAX: usize = 4_096;
const CONTENT_CHARACTERS_MAX: usize = 2_000;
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

/// Returns a message with one embed. As in Alertmanager, the user and the avatar are no templates.
pub(crate) fn payload(fields: &Fields<'_>) -> Value {
    let options: Options = fields.integration.options();
    let title = fields.text(options.title, "discord.default.title");
    let description = fields.text(options.message, "discord.default.message");
    let mut payload = without_empty(json!({
        "username": options.username,
        "avatar_url": options.avatar_url,
        "embeds": [{
            "title": ellipsis(title, TITLE_CHARACTERS_MAX),
            "description": ellipsis(description, DESCRIPTION_CHARACTERS_MAX),
            "color": if fields.message.is_firing() { RED } else { GREEN },
        }],
    }));
    payload["content"] = ellipsis(fields.text(options.content, ""), CONTENT_CHARACTERS_MAX).into();
    payload
}
