//! Publishing to an ntfy topic.

use crate::notify::Error;
use crate::notify::limit::Limit;
use crate::notify::post::Server;
use crate::notify::reply::{Complaint, Reply};
use peermon_alert::SendOutcome;
use peermon_alert::template::Markup;
use peermon_api::AlertSeverity;
use url::Url;

/// ntfy treats a body of 4,096 bytes or more as an attachment.
const BODY: Limit = Limit::Bytes(4_000);
const TITLE: Limit = Limit::Bytes(250);
/// The link is a part of the request's URL, of which proxies take about 8 kB, and is percent-encoded there.
const LINK: Limit = Limit::Bytes(2_000);

pub(crate) async fn send(server: &Server<'_>) -> Result<(), Error> {
    let message = server.message;
    let priority = match (message.is_firing(), message.severity()) {
        (true, AlertSeverity::Critical) => "urgent",
        (true, AlertSeverity::Warning) => "default",
        _ => "low",
    };
    let link = message.alerts().next().map(|alert| message.link(alert));
    let link = link.filter(|link| LINK.fits(link));

    // Unlike headers, query parameters can carry any text.
    let parameters = [
        ("title", TITLE.cut(&message.subject())),
        ("priority", priority.into()),
        ("click", link.unwrap_or_else(|| message.list_link())),
    ];
    let text = |limit| message.text_within(limit, "", markup(&server.url));
    let request = |text: &String| server.post().query(&parameters).body(text.clone());
    server.send_text(BODY, text, request, complaint).await
}

/// A body is plain text, unless the topic's URL asks for Markdown.
fn markup(topic: &Url) -> Markup {
    let is_markdown = topic.query_pairs().any(|(name, value)| {
        ["x-markdown", "markdown", "md"].contains(&&*name)
            && ["1", "yes", "true"].contains(&&*value.to_lowercase())
    });
    match is_markdown {
        true => Markup::Markdown,
        false => Markup::Text,
    }
}

fn complaint(reply: &Reply) -> Option<Complaint> {
    // A server whose limit is lower has published a file, and its notification has none of the text.
    if reply.json["attachment"]["size"].is_number() {
        return Some(Complaint::new("too long", Some(SendOutcome::TooLarge)));
    }
    let code = reply.json["code"].as_u64();
    let code = code.filter(|code| !reply.status.is_success() && *code < 100_000)?;
    Some(Complaint::new(code.to_string(), None))
}
