//! The method `sendMessage` of Telegram's Bot API.

use crate::notify::fields::{Fields, inclusion, without_empty};
use crate::notify::limit::Limit;
use crate::notify::message::Message;
use crate::notify::post::{self, Server};
use crate::notify::reply::{Complaint, Reply};
use crate::notify::{Error, Integration, ReceiverError};
use peermon_alert::SendOutcome;
use peermon_alert::template::Markup;
use serde_json::{Value, json};

const API_URL: &str = "https://api.telegram.org";
const TEXT: Limit = Limit::Characters(4_096);
/// The parts of Telegram's descriptions that are shown, for errors that no other text would avoid.
const CHAT_ERRORS: [&str; 6] = [
    "chat not found",
    "thread not found",
    "upgraded to a supergroup",
    "not enough rights",
    "bot was blocked",
    "bot was kicked",
];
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

/// Sends the text of the template, or else peermon's own without markup: Telegram refuses a text that is empty, or whose
/// markup is unbalanced or cut off.
pub(crate) async fn send(server: &Server<'_>, fields: &Fields<'_>) -> Result<(), Error> {
    let options: Options = fields.integration.options();
    let mode = options.parse_mode.as_deref().unwrap_or("HTML");
    if let Some(text) = templated(fields, &options, mode) {
        let request = server.json(&payload(&options, &text, mode));
        match server.send(request, Some(complaint)).await {
            Err(error) if error.outcome() == SendOutcome::Refused => {}
            result => return result,
        }
    }
    let compose = |limit| payload(&options, &plain(fields.message, limit), "");
    server
        .send_text(TEXT, compose, |body| server.json(body), complaint)
        .await
}

fn templated(fields: &Fields<'_>, options: &Options, mode: &str) -> Option<String> {
    let markup = match mode {
        "HTML" => Markup::Html,
        "Markdown" => Markup::TelegramMarkdown,
        "MarkdownV2" => Markup::TelegramMarkdownV2,
        _ => Markup::Text,
    };
    let is_imported = fields.message.routed_as.is_some();
    let default = || is_imported.then(|| inclusion(DEFAULT_TEMPLATE));
    let template = options.message.clone().or_else(default)?;
    let text = match markup {
        Markup::Text => fields.body(Some(template), "", TEXT),
        _ => fields.fit(&template, markup, TEXT)?,
    };
    (!text.trim().is_empty()).then_some(text)
}

fn plain(message: &Message, limit: Limit) -> String {
    let subject = limit.of_title().cut(&message.subject());
    message.text_within(limit, &format!("{subject}\n\n"), Markup::Text)
}

/// All values are texts, as in Alertmanager's requests.
fn payload(options: &Options, text: &str, mode: &str) -> Value {
    without_empty(json!({
        "chat_id": options.chat_id.to_string(),
        "message_thread_id": options.message_thread_id.map(|id| id.to_string()),
        "text": text,
        "parse_mode": mode,
        "disable_web_page_preview": "true",
        "disable_notification": options.disable_notifications.then_some("true"),
    }))
}

fn complaint(Reply { json, .. }: &Reply) -> Option<Complaint> {
    if json["ok"] != false {
        return None;
    }
    if let Some(seconds) = json["parameters"]["retry_after"].as_f64() {
        let outcome = SendOutcome::TryLater(post::delay(seconds));
        return Some(Complaint::new("rate limited", Some(outcome)));
    }
    let description = json["description"].as_str().unwrap_or_default();
    Some(
        match CHAT_ERRORS
            .into_iter()
            .find(|part| description.contains(part))
        {
            Some(code) => Complaint::new(code, Some(SendOutcome::TryLater(None))),
            None => Complaint {
                code: None,
                outcome: (json["error_code"] == 400).then_some(SendOutcome::Refused),
            },
        },
    )
}
