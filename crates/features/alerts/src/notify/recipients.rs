//! Hands a mail to its server, and finds out what became of each recipient.

use crate::notify::fields::Fields;
use crate::notify::smtp::{compose, describe_failure, transport};
use crate::notify::{Delivery, Error, Integration};
use lettre::address::Envelope;
use lettre::transport::smtp;
use lettre::{Address, AsyncSmtpTransport, AsyncTransport, Tokio1Executor};
use peermon_alert::SEND_TIMEOUT;
use serde::{Deserialize, Serialize};
use std::time::Duration;
use tokio::time::{Instant, timeout_at};
use url::Url;

/// Replies that concern the login, whichever the recipients are (RFC 4954, section 6).
const LOGIN_FAILURES: [u16; 5] = [432, 530, 534, 535, 538];
/// Temporary replies that can concern either the session or a recipient. Postfix defers relaying with 454.
const AMBIGUOUS_FAILURES: [u16; 2] = [421, 454];
/// The time for all sessions of one attempt. It ends before the caller gives up, so that the caller learns which
/// recipients have the mail.
const SESSIONS_TIMEOUT: Duration = SEND_TIMEOUT.saturating_sub(Duration::from_secs(1));

/// The copy of a mail for one recipient, which the server may accept later.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct DeferredMail {
    pub(crate) from: String,
    pub(crate) to: String,
    /// The headers and the body.
    pub(crate) content: String,
    /// Says why it has not been delivered.
    pub(crate) problem: String,
}

/// Why a recipient has not got a mail, and whether it could later (RFC 5321, section 4.2.1).
#[derive(Debug)]
pub(crate) enum MailRefusal {
    Temporary(String),
    Permanent(String),
}

/// Sends a mail. If any recipient is accepted, the result lists what happened to the others.
pub(crate) async fn send(server: &Url, fields: &Fields<'_>) -> Result<Delivery, Error> {
    let mail = compose(fields)?;
    let from = mail.envelope().from().expect("a mail has a sender");
    let content = String::from_utf8_lossy(&mail.formatted()).into_owned();
    let sessions = Sessions::new(server, fields.integration, from.clone(), &content)?;

    let is_waiting = |to: &Address| fields.message.waiting_addresses.contains(&to.to_string());
    let (mut waiting, mut recipients): (Vec<_>, Vec<_>) =
        mail.envelope().to().iter().cloned().partition(is_waiting);
    if recipients.is_empty() {
        recipients.append(&mut waiting);
    }
    let mut refused = sessions.send_to_each(&recipients).await?;
    let is_delivered = refused.len() < recipients.len();
    let behind = || MailRefusal::Temporary("earlier mail is waiting".into());
    refused.extend(waiting.into_iter().map(|to| (to, behind())));

    let mut delivery = Delivery::default();
    for (to, refusal) in refused {
        match refusal {
            MailRefusal::Temporary(cause) if is_delivered => delivery.deferred.push(DeferredMail {
                from: from.to_string(),
                to: to.to_string(),
                content: content.clone(),
                problem: format!("mail to {to} was deferred: {cause}"),
            }),
            MailRefusal::Temporary(cause) | MailRefusal::Permanent(cause) => {
                delivery
                    .refusals
                    .push(format!("mail to {to} was refused: {cause}"));
            }
        }
    }
    match is_delivered {
        true => Ok(delivery),
        // A filter that refuses the content looks the same.
        false => Err(Error::AllRefused(delivery.refusals)),
    }
}

/// Sends deferred mail again.
pub(crate) async fn resend(
    server: &Url,
    integration: &Integration,
    mail: &DeferredMail,
) -> Result<(), MailRefusal> {
    let (Ok(from), Ok(to)) = (mail.from.parse(), mail.to.parse()) else {
        return Err(MailRefusal::Permanent("an address is invalid".into()));
    };
    let sessions = Sessions::new(server, integration, from, &mail.content)?;
    let mut refused = sessions.send_to_each(&[to]).await?;
    refused.pop().map_or(Ok(()), |(_, refusal)| Err(refusal))
}

/// A failure that has nothing to do with the recipient can pass.
impl From<Error> for MailRefusal {
    fn from(error: Error) -> MailRefusal {
        MailRefusal::Temporary(error.to_string())
    }
}

/// The sessions of one attempt to send a mail.
struct Sessions<'a> {
    server: &'a Url,
    transport: AsyncSmtpTransport<Tokio1Executor>,
    from: Address,
    content: &'a str,
    deadline: Instant,
}

impl<'a> Sessions<'a> {
    fn new(
        server: &'a Url,
        integration: &Integration,
        from: Address,
        content: &'a str,
    ) -> Result<Sessions<'a>, Error> {
        Ok(Sessions {
            server,
            transport: transport(server, integration)?,
            from,
            content,
            deadline: Instant::now() + SESSIONS_TIMEOUT,
        })
    }

    /// Returns the recipients that have not got the mail. Fails if a session does before any recipient has got it.
    ///
    /// The library does not say which recipient was refused. Halving the list finds it with few connections.
    async fn send_to_each(
        &self,
        recipients: &[Address],
    ) -> Result<Vec<(Address, MailRefusal)>, Error> {
        let mut refused = Vec::new();
        let mut has_delivered = false;
        let mut pending = vec![recipients];
        while let Some(group) = pending.pop() {
            let result = timeout_at(self.deadline, self.send(group)).await;
            match (result.unwrap_or(Err(Error::Timeout)), group) {
                (Ok(None), _) => has_delivered = true,
                (Ok(Some(refusal)), [to]) => refused.push((to.clone(), refusal)),
                (Ok(Some(_)), _) => {
                    let (first, second) = group.split_at(group.len() / 2);
                    pending.extend([second, first]);
                }
                (Err(error), _) if has_delivered => {
                    let deferred =
                        |to: &Address| (to.clone(), MailRefusal::Temporary(error.to_string()));
                    refused.extend(group.iter().map(deferred));
                }
                (Err(error), _) => return Err(error),
            }
        }
        Ok(refused)
    }

    /// Makes one session. Returns the refusal if one of the recipients may have caused it.
    async fn send(&self, group: &[Address]) -> Result<Option<MailRefusal>, Error> {
        let envelope = Envelope::new(Some(self.from.clone()), group.to_vec())?;
        let Err(error) = self
            .transport
            .send_raw(&envelope, self.content.as_bytes())
            .await
        else {
            return Ok(None);
        };
        let redacted = describe_failure(self.server, &error);
        match self.may_concern_recipient(&error, group).await {
            true if error.is_transient() => Ok(Some(MailRefusal::Temporary(redacted))),
            true => Ok(Some(MailRefusal::Permanent(redacted))),
            false => Err(Error::MailSession {
                redacted,
                may_have_arrived: error.status().is_none(),
            }),
        }
    }

    async fn may_concern_recipient(&self, error: &smtp::Error, group: &[Address]) -> bool {
        match error.status().map(u16::from) {
            Some(code) if AMBIGUOUS_FAILURES.contains(&code) => {
                self.transport.test_connection().await.is_ok()
            }
            Some(code) => !LOGIN_FAILURES.contains(&code),
            // The library itself refuses an international address that the server does not support.
            None => error.is_client() && group.iter().any(|to| !to.to_string().is_ascii()),
        }
    }
}
