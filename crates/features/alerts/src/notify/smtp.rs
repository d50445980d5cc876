//! Writes mail, and connects to its server.

use crate::notify::PROBE_TIMEOUT;
use crate::notify::fields::Fields;
use crate::notify::limit::Limit;
use crate::notify::{Error, Integration, ReceiverError};
use lettre::message::header::{ContentType, HeaderName, HeaderValue};
use lettre::message::{Mailbox, Mailboxes, MessageBuilder, MultiPart};
use lettre::transport::smtp;
use lettre::transport::smtp::client::{
    self, Certificate, CertificateStore, Identity, Tls, TlsParameters,
};
use lettre::transport::smtp::extension::ClientId;
use lettre::{AsyncSmtpTransport, Tokio1Executor};
use peermon_alert::SendOutcome;
use peermon_alert::template::Markup;
use peermon_outbound::config::{TlsConfig, TlsVersion};
use peermon_outbound::describe;
use std::collections::BTreeMap;
use tokio::net::TcpStream;
use url::Url;

/// Keeps a long node set within the line length that SMTP allows.
const SUBJECT: Limit = Limit::Bytes(250);

/// The template that a site defines to change the body of all mail.
const DEFAULT_HTML: &str = "email.default.html";

peermon_outbound::section! {
    pub(crate) struct Options {
        headers: BTreeMap<String, String>,
        html: Option<String>,
        text: Option<String>,
    }
}

/// Checks the settings of TLS, and the addresses that are not templates.
pub(crate) fn check(integration: &Integration) -> Result<(), ReceiverError> {
    let tls = &integration.http_config.tls_config;
    if integration.http_config != tls.clone().into() || tls.max_version == Some(TlsVersion::Tls12) {
        return Err(ReceiverError::Invalid(
            "mail takes only tls_config, without max_version; remove the rest",
        ));
    }
    if integration.to.is_empty() {
        return Err(ReceiverError::Invalid(
            "mail needs a recipient; add --to ADDRESS",
        ));
    }
    let all = integration.to.iter().chain(&integration.from);
    all.filter(|text| !text.contains("{{"))
        .try_for_each(|text| parse_addresses(text).map(drop))
}

/// Returns whether an address is one of the recipients, or could come from a template for them.
pub(crate) fn may_write_to(integration: &Integration, address: &str) -> bool {
    integration.to.iter().any(|text| {
        let mut listed = parse_addresses(text).into_iter().flatten();
        text.contains("{{") || listed.any(|mailbox| mailbox.email.to_string() == address)
    })
}

fn parse_addresses(text: &str) -> Result<Vec<Mailbox>, ReceiverError> {
    // A template that loops over alerts leaves a comma at the end.
    let list = text.trim_matches(|c: char| c == ',' || c.is_whitespace());
    let parsed = list.parse::<Mailboxes>().ok().map(Vec::from);
    parsed
        .filter(|list| !list.is_empty())
        .ok_or_else(|| ReceiverError::Address(text.into()))
}

pub(super) fn compose(fields: &Fields<'_>) -> Result<lettre::Message, Error> {
    let Fields {
        integration,
        message,
        ..
    } = fields;
    let addresses = |text: &String| parse_addresses(&fields.expand(text, Markup::Text));
    let to: Result<Vec<_>, _> = integration.to.iter().map(addresses).collect();
    let to = to?.concat();
    let from = integration.from.as_ref().map(addresses).transpose()?;
    let from = from.iter().flatten().chain(&to).next();
    let from = from.ok_or(ReceiverError::Invalid("mail needs a recipient"))?;

    let mut recipients = Vec::from_iter(to.iter().map(|mailbox| mailbox.email.clone()));
    let mut seen = std::collections::BTreeSet::new();
    recipients.retain(|address| seen.insert(address.clone()));
    let envelope = lettre::address::Envelope::new(Some(from.email.clone()), recipients)?;
    let mut builder = MessageBuilder::new()
        .envelope(envelope)
        .from(from.clone())
        .message_id(Some(format!(
            "<{}@peermon.invalid>",
            message.notification.id
        )));
    builder = to.into_iter().fold(builder, MessageBuilder::to);

    let options: Options = fields.integration.options();
    let mut subject = match message.routed_as {
        Some(_) => fields.named("email.default.subject", Markup::Text),
        None => message.subject(),
    };
    for (name, value) in fields
        .nested(options.headers)
        .as_object()
        .into_iter()
        .flatten()
    {
        let value = value
            .as_str()
            .unwrap_or_default()
            .replace(['\r', '\n'], " ");
        match HeaderName::new_from_ascii(name.clone()) {
            _ if name.eq_ignore_ascii_case("subject") => subject = value,
            Ok(name) => builder = builder.raw_header(HeaderValue::new(name, value)),
            Err(_) => return Err(Error::MailHeader(name.clone())),
        }
    }
    builder = builder.subject(SUBJECT.cut(subject.trim()).replace('\n', " "));

    let html = match &options.html {
        Some(template) => fields.expand(template, Markup::Html),
        None if message.templates.is_custom(DEFAULT_HTML) => {
            fields.named(DEFAULT_HTML, Markup::Html)
        }
        None => String::new(),
    };
    let mail = match (fields.text(options.text, ""), html) {
        (text, html) if html.is_empty() => {
            let text = if text.is_empty() {
                message.body()
            } else {
                text
            };
            builder.header(ContentType::TEXT_PLAIN).body(text)
        }
        (text, html) if text.is_empty() => builder.header(ContentType::TEXT_HTML).body(html),
        (text, html) => builder.multipart(MultiPart::alternative_plain_html(text, html)),
    };
    Ok(mail?)
}

/// Requires STARTTLS if the URL has a password, unless it says `tls=none`.
pub(crate) fn secure(mut url: Url) -> Result<Url, ReceiverError> {
    match url.query() {
        None if url.password().is_some() => url.set_query(Some("tls=required")),
        Some("tls=none") if url.scheme() == "smtps" => {
            return Err(ReceiverError::Invalid(
                "smtps:// always uses TLS; write smtp://, or remove ?tls=none",
            ));
        }
        Some("tls=none") => url.set_query(None),
        None | Some("tls=required" | "tls=opportunistic") => {}
        Some(_) => {
            return Err(ReceiverError::Invalid(
                "expected ?tls=required, ?tls=opportunistic or ?tls=none",
            ));
        }
    }
    Ok(url)
}

pub(super) fn transport(
    server: &Url,
    integration: &Integration,
) -> Result<AsyncSmtpTransport<Tokio1Executor>, Error> {
    let mut builder = AsyncSmtpTransport::<Tokio1Executor>::from_url(server.as_str())?;
    // The library greets with the URL's path if there is one, and otherwise as 127.0.0.1.
    if server.path().len() <= 1
        && let Some(name) = host_name()
    {
        builder = builder.hello_name(ClientId::Domain(name));
    }
    let host = server.host_str().unwrap_or_default();
    let tls = &integration.http_config.tls_config;
    if *tls != TlsConfig::default() {
        let parameters = tls_parameters(tls, host)?;
        builder = builder.tls(match (server.scheme(), server.query()) {
            ("smtps", _) => Tls::Wrapper(parameters),
            (_, Some("tls=required")) => Tls::Required(parameters),
            (_, Some(_)) => Tls::Opportunistic(parameters),
            (_, None) => Tls::None,
        });
    }
    Ok(builder.build())
}

/// Opens a session with TLS and the login, and sends no mail.
pub(crate) async fn log_in(server: &Url, integration: &Integration) -> Result<(), Error> {
    let result = transport(server, integration)?.test_connection().await;
    result.map(drop).map_err(|error| Error::MailSession {
        redacted: describe_failure(server, &error),
        may_have_arrived: false,
    })
}

fn tls_parameters(tls: &TlsConfig, host: &str) -> Result<TlsParameters, smtp::Error> {
    let name = Some(tls.server_name.as_str()).filter(|name| !name.is_empty());
    let mut builder = TlsParameters::builder(name.unwrap_or(host).into())
        .dangerous_accept_invalid_certs(tls.insecure_skip_verify);
    if tls.min_version == Some(TlsVersion::Tls13) {
        builder = builder.set_min_tls_version(client::TlsVersion::Tlsv13);
    }
    if let Some(pem) = &tls.ca {
        builder = builder
            .certificate_store(CertificateStore::None)
            .add_root_certificate(Certificate::from_pem(pem.as_bytes())?);
    }
    if let Some((chain, key)) = tls.cert.as_ref().zip(tls.key.as_ref()) {
        let identity = Identity::from_pem(chain.expose().as_bytes(), key.expose().as_bytes())?;
        builder = builder.identify_with(identity);
    }
    builder.build_rustls()
}

/// Connects to the server, and sends no mail.
pub(crate) async fn probe(server: &Url) -> SendOutcome {
    let port = server
        .port()
        .unwrap_or(match (server.scheme(), server.query()) {
            ("smtps", _) => 465,
            (_, Some(_)) => 587,
            (_, None) => 25,
        });
    let host = server
        .host_str()
        .unwrap_or_default()
        .trim_matches(['[', ']']);
    match tokio::time::timeout(PROBE_TIMEOUT, TcpStream::connect((host, port))).await {
        Ok(Ok(_)) => SendOutcome::Accepted,
        _ => SendOutcome::Unreachable,
    }
}

fn host_name() -> Option<String> {
    let hosts = std::fs::read_to_string("/etc/hosts").unwrap_or_default();
    greeting_name(rustix::system::uname().nodename().to_str().ok()?, &hosts)
}

/// Returns the host's `name` for EHLO, which should be fully qualified (RFC 5321, section 4.1.4). A
/// short name gets its domain from `hosts`, the text of `/etc/hosts`.
fn greeting_name(name: &str, hosts: &str) -> Option<String> {
    let entries = hosts.lines().filter_map(|line| line.split('#').next());
    let mut known = entries.flat_map(|entry| entry.split_whitespace().skip(1));
    let qualified = known.find(|other| other.split_once('.').is_some_and(|(own, _)| own == name));
    let name = qualified.unwrap_or(name).replace('_', "-");

    let is_allowed = |c: char| c.is_ascii_alphanumeric() || c == '-' || c == '.';
    (!name.is_empty() && name.chars().all(is_allowed)).then_some(name)
}

/// Describes a failure for viewers. The server's text is omitted if it could repeat a credential,
/// or come from a service that only this node can reach.
pub(super) fn describe_failure(server: &Url, error: &smtp::Error) -> String {
    let is_local = server.host_str().is_some_and(peermon_outbound::is_loopback);
    match error.status() {
        Some(code) if is_local || server.password().is_some() => {
            format!("the server returned {code}")
        }
        None if error.is_response() => "the reply is not SMTP; check the port and scheme".into(),
        _ => describe(error),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::Write;

    #[test]
    fn greeting_is_the_host_s_full_name() {
        let hosts = "127.0.0.1 localhost # n8.old.org\n10.0.0.7 n7.example.org n7\n";
        for (name, expected) in [
            ("n7", Some("n7.example.org")),
            ("n8", Some("n8")),
            ("n7.other.org", Some("n7.other.org")),
            ("(none)", None),
        ] {
            assert_eq!(greeting_name(name, hosts).as_deref(), expected);
        }
    }

    #[tokio::test]
    async fn reply_of_a_local_service_is_not_quoted() -> std::io::Result<()> {
        for (greeting, expected) in [("hunter2\r\n", "not SMTP"), ("554 hunter2\r\n", "554")] {
            let listener = std::net::TcpListener::bind("127.0.0.1:0")?;
            let server = format!("smtp://{}", listener.local_addr()?);
            std::thread::spawn(move || listener.accept()?.0.write_all(greeting.as_bytes()));

            let builder = AsyncSmtpTransport::<Tokio1Executor>::from_url(&server);
            let transport = builder.expect("a URL").build::<Tokio1Executor>();
            let error = transport.test_connection().await.expect_err("a refusal");
            let text = describe_failure(&server.parse().expect("a URL"), &error);
            assert!(
                text.contains(expected) && !text.contains("hunter2"),
                "{text}"
            );
        }
        Ok(())
    }
}
