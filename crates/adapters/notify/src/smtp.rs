//! Mail.

use crate::message::{Message, truncate};
use lettre::message::header::ContentType;
use lettre::message::{Mailbox, MessageBuilder};
use lettre::{AsyncSmtpTransport, AsyncTransport, Tokio1Executor};
use peermon_outbound::describe;
use url::Url;

/// Keeps a long node set within the line length that SMTP allows.
const SUBJECT_BYTES_MAX: usize = 250;

/// The addresses of a mail.
#[derive(Clone, Debug, Default)]
pub struct Envelope {
    /// The sender. The default is the first recipient.
    pub from: Option<String>,
    /// The recipients.
    pub to: Vec<String>,
}

impl Envelope {
    /// Checks the addresses.
    ///
    /// # Errors
    ///
    /// Fails if an address is malformed or there is no recipient.
    pub fn check(&self) -> Result<(), String> {
        self.builder().map(drop)
    }

    fn builder(&self) -> Result<MessageBuilder, String> {
        let parse = |text: &String| {
            text.parse::<Mailbox>()
                .map_err(|_| format!("{text:?} is not a mail address"))
        };
        let first = self
            .to
            .first()
            .ok_or("mail needs a recipient; add --to ADDRESS")?;
        let builder = MessageBuilder::new().from(parse(self.from.as_ref().unwrap_or(first))?);
        self.to
            .iter()
            .try_fold(builder, |builder, to| Ok(builder.to(parse(to)?)))
    }
}

/// Requires STARTTLS if the URL has a password, unless it says `tls=none`.
pub(crate) fn secure(mut url: Url) -> Result<Url, String> {
    match url.query() {
        None if url.password().is_some() => url.set_query(Some("tls=required")),
        Some("tls=none") => url.set_query(None),
        None | Some("tls=required" | "tls=opportunistic") => {}
        Some(_) => return Err("expected ?tls=required, ?tls=opportunistic or ?tls=none".into()),
    }
    Ok(url)
}

pub(crate) async fn send(
    server: &Url,
    envelope: &Envelope,
    message: &Message,
) -> Result<(), String> {
    // Mail systems discard a repeated ID forever, but a notification's ID is unique for a week.
    let day = message.time.as_seconds() as i64 / 86_400;
    let mail = envelope
        .builder()?
        .subject(truncate(&message.subject(), SUBJECT_BYTES_MAX))
        .message_id(Some(format!(
            "<{}.{day}@peermon.invalid>",
            message.notification.id
        )))
        .header(ContentType::TEXT_PLAIN)
        .body(message.body())
        .map_err(|error| describe(&error))?;

    let builder = AsyncSmtpTransport::<Tokio1Executor>::from_url(server.as_str());
    let transport = builder
        .map_err(|error| describe(&error))?
        .build::<Tokio1Executor>();
    transport
        .send(mail)
        .await
        .map(drop)
        .map_err(|error| describe(&error))
}
