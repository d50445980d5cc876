//! The method `sendMessage` of Telegram's Bot API.

use crate::notify::fields::{Fields, ellipsis, without_empty};
use crate::notify::{Integration, ReceiverError};
use peermon_alert::template::Markup;
use serde_json::{Value, json};

const API_URL: &str = "https://api.telegram.org";
const TEXT_CHARACTERS_MAX: usize = 4_096;
const DEFAULT_TEMPLATE: &str = "telegram.default.message";

peermon_outbound::section! {
    pub(crate) struct Options {
        api_url: Option<String>,
        chat_id: i64,
        disable_notifications: bool,
        message: Option<String>,
        message_thread_id: Option<i64>,
        parse_mode: Option<String>,
    }
}

/// Refuses the values for which Telegram would refuse every message.
pub(crate) fn check(options: &Options) -> Result<(), ReceiverError> {
    match options.parse_mode.as_deref().unwrap_or_default() {
        _ if options.chat_id == 0 => Err(ReceiverError::Invalid(
            "Telegram needs a chat; add --option chat_id=NUMBER",
        )),
        "" | "HTML" | "Markdown" | "MarkdownV2" => Ok(()),
        _ => Err(ReceiverError::Invalid(
            "parse_mode must be HTML, Markdown, MarkdownV2 or empty",
        )),
    }
}

pub(crate) fn url(integration: &Integration) -> Result<String, ReceiverError> {
    let token = integration.target.expose();
    if token.is_empty() || token.contains(['/', '?', '#', ' ']) {
        return Err(ReceiverError::Invalid(
            "expected the token of a Telegram bot, such as 123456:ABC",
        ));
    }
    let base = integration.options::<Options>().api_url;
    Ok(format!(
        "{}/bot{token}/sendMessage",
        base.as_deref().unwrap_or(API_URL).trim_end_matches('/')
    ))
}

/// All values are texts, as in Alertmanager's requests.
pub(crate) fn payload(fields: &Fields<'_>) -> Value {
    let message = fields.message;
    let options: Options = fields.integration.options();
    let own_text = || format!("{}\n\n{}", message.subject(), message.body());
    let mut mode = options.parse_mode.as_deref().unwrap_or("HTML");
    let markup = if mode == "HTML" {
        Markup::Html
    } else {
        Markup::Text
    };
    let expanded = match options.message.as_deref() {
        Some(template) => Some(fields.expand(template, markup)),
        None => message
            .routed_as
            .as_ref()
            .map(|_| fields.named(DEFAULT_TEMPLATE, markup)),
    };

    // Telegram refuses an empty text, and markup that is cut off.
    let is_usable = |text: &String| {
        !text.trim().is_empty() && (mode.is_empty() || text.chars().count() <= TEXT_CHARACTERS_MAX)
    };
    let text = expanded.filter(is_usable).unwrap_or_else(|| {
        mode = "";
        own_text()
    });
    without_empty(json!({
        "chat_id": options.chat_id.to_string(),
        "message_thread_id": options.message_thread_id.map(|id| id.to_string()),
        "text": ellipsis(text, TEXT_CHARACTERS_MAX),
        "parse_mode": mode,
        "disable_web_page_preview": "true",
        "disable_notification": options.disable_notifications.then_some("true"),
    }))
}
