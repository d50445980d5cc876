//! Delivers alerts to webhooks, mail servers, chat and paging services, and commands.
//!
//! Each function makes one attempt. Errors never contain a URL, which can be a secret.
//!
//! Each kind of receiver has a module, with the limits of its service and the way to read its replies. They share these:
//!
//! | Module | Purpose |
//! | --- | --- |
//! | `message` | Describes the alerts in peermon's own words |
//! | `fields` | Expands templates, with as many alerts as fit |
//! | `limit` | Measures and cuts a text |
//! | `post`, `reply` | Send a request, and judge the answer |
//! | `recipients` | Finds out what became of each recipient of a mail |

mod alertmanager;
pub(crate) mod command;
mod discord;
mod error;
mod fields;
mod heartbeat;
pub(crate) mod job_message;
mod kind;
mod limit;
pub(crate) mod message;
mod msteams;
mod ntfy;
mod options;
mod pagerduty;
mod post;
mod recipients;
mod reply;
mod slack;
mod smtp;
mod telegram;
#[cfg(test)]
mod tests;
mod webhook;

pub(crate) use error::Error;
pub use error::ReceiverError;
pub use kind::ReceiverKind;
pub(crate) use message::Message;
pub(crate) use recipients::{DeferredMail, MailRefusal};

use fields::Fields;
use peermon_alert::SendOutcome;
use peermon_alert::template::{Markup, Templates};
use peermon_outbound::config::{self, HttpConfig};
use peermon_outbound::connection::Connection;
use serde_json::Value;
use std::collections::BTreeMap;
use std::time::Duration;
use url::Url;

/// What responses show in place of a secret.
pub(crate) const HIDDEN: &str = "<secret>";
/// The time limit for a probe. It is longer than that for connecting.
const PROBE_TIMEOUT: Duration = Duration::from_secs(6);

/// How to reach one receiver, and how to write its messages.
#[derive(Clone, Debug)]
pub(crate) struct Integration {
    /// The protocol.
    pub(crate) kind: ReceiverKind,
    /// The URL, or the key of PagerDuty or Telegram.
    pub(crate) target: peermon_model::Secret,
    /// The recipients of mail. Each is a template for a list of addresses.
    pub(crate) to: Vec<String>,
    /// The sender of mail. The default is the first recipient.
    pub(crate) from: Option<String>,
    /// The fields of the `Options` of its kind. Their texts are templates.
    pub(crate) options: BTreeMap<String, Value>,
    /// Authentication, TLS and the proxy.
    pub(crate) http_config: HttpConfig,
}

/// A message that reached its receiver.
#[derive(Debug, Default)]
pub(crate) struct Delivery {
    /// Describes each mail address that was refused while others were accepted.
    pub(crate) refusals: Vec<String>,
    /// The mail for each address that was refused for now. The caller must send it again.
    pub(crate) deferred: Vec<DeferredMail>,
    /// Describes the first template that failed. Its field had the error and the default text.
    pub(crate) template_error: Option<String>,
}

impl Integration {
    /// Checks everything but the target, which may be in a secret.
    ///
    /// # Errors
    ///
    /// Returns the first mistake. `templates` are those that the options can include, if they are known.
    pub(crate) fn check(&self, templates: Option<&Templates>) -> Result<(), ReceiverError> {
        fields::check(self, templates)?;
        if serde_json::json!(self.http_config)
            .to_string()
            .contains(HIDDEN)
        {
            return Err(ReceiverError::Invalid(
                "give http_config again; it is never shown",
            ));
        }
        if !config::is_default(&self.http_config) {
            self.http_config.check_complete()?;
        }
        match self.kind {
            ReceiverKind::Smtp => smtp::check(self),
            ReceiverKind::Telegram => telegram::check(&self.options()),
            ReceiverKind::Pagerduty => pagerduty::check(&self.options()),
            _ => Ok(()),
        }
    }

    /// Returns the options, which [`Integration::check`] has accepted, without those of newer versions.
    fn options<T: serde::de::DeserializeOwned + Default>(&self) -> T {
        let options = peermon_runtime::decode_tolerantly(&serde_json::json!(self.options));
        options.map(|(options, _)| options).unwrap_or_default()
    }

    async fn connect(&self, url: &Url) -> Result<Connection, Error> {
        let adjust = |client: reqwest::ClientBuilder| match self.http_config.follow_redirects {
            Some(false) => client,
            _ => client.redirect(post::redirects()).referer(false),
        };
        Ok(Box::pin(self.http_config.connect(url, adjust)).await?)
    }

    /// Returns the URL to which messages go.
    ///
    /// # Errors
    ///
    /// Fails if it is malformed or does not suit the kind of receiver.
    pub(crate) fn url(&self) -> Result<Url, ReceiverError> {
        match self.kind {
            ReceiverKind::Pagerduty => self.kind.parse_url(&pagerduty::url(self)?),
            ReceiverKind::Telegram => self.kind.parse_url(&telegram::url(self)?),
            _ => self.kind.parse_url(self.target.expose()),
        }
    }

    /// Returns the URL of a webhook, if it is a template.
    fn url_template(&self) -> Option<&str> {
        Some(self.target.expose())
            .filter(|url| self.kind == ReceiverKind::Webhook && url.contains("{{"))
    }

    /// Sends a message. The caller sets the time limit.
    ///
    /// # Errors
    ///
    /// Fails unless the server accepts the message: for mail, to at least one address, and for chat
    /// and push services, at least in a shortened form.
    pub(crate) async fn send(&self, message: &Message) -> Result<Delivery, Error> {
        let fields = Fields::new(self, message);
        let url = match self.url_template() {
            Some(template) => {
                let url = message
                    .templates
                    .expand(template, fields.data(), Markup::Text);
                // The cause could show a part of the URL.
                let url =
                    url.map_err(|_| ReceiverError::Invalid("the template in the URL failed"))?;
                self.kind.parse_url(&url)?
            }
            None => self.url()?,
        };
        let delivery = match self.kind {
            ReceiverKind::Smtp => Box::pin(recipients::send(&url, &fields)).await?,
            _ => {
                Box::pin(self.send_over_http(url, &fields)).await?;
                Delivery::default()
            }
        };
        Ok(Delivery {
            template_error: fields.into_error(),
            ..delivery
        })
    }

    /// Sends mail that [`Integration::send`] has returned as deferred.
    pub(crate) async fn resend(&self, mail: &DeferredMail) -> Result<(), MailRefusal> {
        let url = self.url().map_err(Error::from)?;
        Box::pin(recipients::resend(&url, self, mail)).await
    }

    /// Returns whether a mail address can be among the recipients.
    pub(crate) fn may_write_to(&self, address: &str) -> bool {
        smtp::may_write_to(self, address)
    }

    /// Finds out whether the server can be reached, without sending it a message. If the settings are
    /// unusable, an attempt will say why.
    pub(crate) async fn probe(&self) -> SendOutcome {
        match (self.kind, self.url()) {
            (ReceiverKind::Command | ReceiverKind::Heartbeat, ..) => SendOutcome::Accepted,
            (ReceiverKind::Smtp, Ok(url)) => Box::pin(smtp::probe(&url)).await,
            (_, Ok(url)) => match self.connect(&url).await {
                Ok(client) => match post::probe(&client, &url).await {
                    Err(error) if error.outcome() != SendOutcome::Unconfirmed => error.outcome(),
                    _ => SendOutcome::Accepted,
                },
                Err(error) if error.outcome() == SendOutcome::Unreachable => error.outcome(),
                Err(_) => SendOutcome::Accepted,
            },
            _ => SendOutcome::Accepted,
        }
    }

    /// Like [`Integration::probe`], but also logs in to a mail server. The caller sets the time limit.
    ///
    /// # Errors
    ///
    /// Fails unless the settings are usable and the server answers.
    pub(crate) async fn reach(&self) -> Result<(), Error> {
        let url = self.url()?;
        match self.kind {
            ReceiverKind::Smtp => Box::pin(smtp::log_in(&url, self)).await,
            _ => post::probe(&self.connect(&url).await?, &url).await,
        }
    }

    async fn send_over_http(&self, url: Url, fields: &Fields<'_>) -> Result<(), Error> {
        let server = &post::Server {
            connection: self.connect(&url).await?,
            url,
            message: fields.message,
        };
        match self.kind {
            ReceiverKind::Webhook => {
                let options: webhook::Options = self.options();
                let body = match options.payload {
                    Some(templates) => fields.structured(templates),
                    None => webhook::payload(fields.message, options.max_alerts),
                };
                server.send(server.json(&body), None).await
            }
            ReceiverKind::Slack => slack::send(server, fields).await,
            ReceiverKind::Ntfy => ntfy::send(server).await,
            ReceiverKind::Pagerduty => pagerduty::send(server, fields).await,
            ReceiverKind::Discord => discord::send(server, fields).await,
            ReceiverKind::Msteams | ReceiverKind::Msteamsv2 => msteams::send(server, fields).await,
            ReceiverKind::Telegram => telegram::send(server, fields).await,
            ReceiverKind::Alertmanager => alertmanager::send(server).await,
            ReceiverKind::Heartbeat => heartbeat::send(server).await,
            ReceiverKind::Smtp | ReceiverKind::Command => {
                unreachable!("a {} receiver does not use HTTP", self.kind.name())
            }
        }
    }
}
