//! Deliveries to scripted servers. The modules have servers that enforce the rules of each service.

mod chat;
mod mail;
mod pagerduty;
mod programs;
mod service;

use crate::notify::message::tests::message;
use crate::notify::{Delivery, Error, Integration, ReceiverKind};
use peermon_alert::SendOutcome;
use serde_json::json;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::{Arc, mpsc};
use std::time::Duration;

/// Serves connections on a thread. Returns the address, and the texts that `serve` accepts.
fn server(
    serve: impl Fn(&TcpStream, &mpsc::Sender<String>) -> io::Result<()> + Send + 'static,
) -> (SocketAddr, mpsc::Receiver<String>) {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let address = listener.local_addr().expect("bound");
    let (sender, accepted) = mpsc::channel();
    std::thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            serve(&stream, &sender).ok();
        }
    });
    (address, accepted)
}

/// Starts an HTTP server that answers bodies of more than `limit` bytes with `refusal`.
fn http_server(limit: usize, refusal: String) -> (SocketAddr, mpsc::Receiver<String>) {
    server(move |mut stream, accepted| {
        let mut reader = BufReader::new(stream);
        let mut head = String::new();
        while reader.read_line(&mut head)? > "\r\n".len() {}
        let length = head
            .lines()
            .find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
        let body = io::read_to_string(reader.take(length.unwrap_or(0)))?;

        let mut status = refusal.as_str();
        if body.len() <= limit {
            accepted.send(body).ok();
            status = "200 OK";
        }
        write!(stream, "HTTP/1.1 {status}\r\nConnection: close\r\n\r\n")
    })
}

fn integration(kind: ReceiverKind, target: String) -> Integration {
    Integration {
        kind,
        target: target.into(),
        to: Vec::new(),
        from: None,
        options: [].into(),
        http_config: Default::default(),
    }
}

async fn post(kind: ReceiverKind, server: SocketAddr, text: &str) -> Result<Delivery, Error> {
    let integration = integration(kind, format!("http://{server}/topic"));
    integration.send(&message("n1", text)).await
}

#[tokio::test]
async fn alerts_arrive_although_their_template_fails() -> Result<(), Error> {
    let (server, accepted) = http_server(usize::MAX, String::new());
    let mut slack = integration(ReceiverKind::Slack, format!("http://{server}/"));
    slack
        .options
        .insert("text".into(), "{{ (index .Alerts 5).Status }}".into());

    let delivery = slack.send(&message("n1", "the queue is long")).await?;
    assert!(delivery.template_error.is_some());
    let body = accepted.recv().expect("a message");
    assert!(
        body.contains("the queue is long") && body.contains("a template failed"),
        "{body}"
    );
    Ok(())
}

#[tokio::test]
async fn retry_after_is_returned_within_its_limit() {
    for (header, seconds) in [
        ("30", Some(30)),
        ("1.5", Some(2)),
        ("Thu, 01 Jan 1970 00:01:00 GMT", Some(60)),
        (
            "Fri, 01 Jan 2027 00:01:00 GMT\r\nDate: Fri, 01 Jan 2027 00:00:40 GMT",
            Some(20),
        ),
        ("99999999999999999999999", Some(300)),
        ("-1", None),
        ("NaN", None),
        ("soon", None),
    ] {
        let (server, _) = http_server(0, format!("429 Too Many Requests\r\nRetry-After: {header}"));
        let error = post(ReceiverKind::Webhook, server, "").await;
        let expected = SendOutcome::TryLater(seconds.map(Duration::from_secs));
        assert_eq!(error.expect_err("refused").outcome(), expected, "{header}");
    }
}

#[tokio::test]
async fn status_tells_whether_to_try_again_and_whether_the_server_is_reachable() -> Result<(), Error>
{
    let later = SendOutcome::TryLater(None);
    for (status, expected, probed) in [
        (
            "400 Bad Request",
            SendOutcome::Refused,
            SendOutcome::Accepted,
        ),
        ("404 Not Found", later, SendOutcome::Accepted),
        (
            "413 Payload Too Large",
            SendOutcome::TooLarge,
            SendOutcome::Accepted,
        ),
        (
            "500 Internal Server Error",
            SendOutcome::Failed,
            SendOutcome::Accepted,
        ),
        ("503 Service Unavailable", later, later),
    ] {
        let (server, _) = server(move |mut stream, _| {
            let _request = stream.read(&mut [0; 8_192])?;
            write!(stream, "HTTP/1.1 {status}\r\nContent-Length: 0\r\n\r\n")?;
            io::copy(&mut stream, &mut io::sink()).map(drop)
        });
        let kind = ReceiverKind::Webhook;
        let error = post(kind, server, "").await.expect_err("refused");
        assert_eq!(error.outcome(), expected, "{status}");
        assert_eq!(
            integration(kind, format!("http://{server}/x"))
                .probe()
                .await,
            probed,
            "{status}"
        );
    }

    let closed = "127.0.0.1:1".parse().expect("an address");
    let error = post(ReceiverKind::Webhook, closed, "")
        .await
        .expect_err("no server");
    assert_eq!(error.outcome(), SendOutcome::Unreachable);
    Ok(())
}

#[tokio::test]
async fn text_that_a_service_finds_too_long_is_shortened() -> Result<(), Error> {
    for (kind, limit, refusal) in [
        (ReceiverKind::Slack, 2_000, "400 Bad Request"),
        (ReceiverKind::Ntfy, 500, "413 Payload Too Large"),
    ] {
        let (server, accepted) = http_server(limit, refusal.into());
        post(kind, server, &"<é".repeat(1_000)).await?;
        let text: String = accepted.try_iter().collect();
        assert!(
            text.len() > limit / 2 && text.contains("/#/alerts"),
            "{text}"
        );
    }
    Ok(())
}

#[tokio::test]
async fn url_of_a_webhook_is_a_template() -> Result<(), Error> {
    let (server, accepted) = http_server(usize::MAX, String::new());
    let url = format!("http://{{{{ print `{server}` }}}}/");
    integration(ReceiverKind::Webhook, url)
        .send(&message("n1", ""))
        .await?;
    accepted.recv().expect("a message");
    Ok(())
}

#[tokio::test]
async fn redirect_is_followed_if_it_keeps_the_message_and_the_host() {
    for (status, host, arrives) in [
        (308, "127.0.0.1", true),
        (302, "127.0.0.1", false),
        (307, "localhost", false),
    ] {
        let (last, accepted) = http_server(usize::MAX, String::new());
        let port = last.port();
        let (first, _) = http_server(0, format!("{status} X\r\nLocation: http://{host}:{port}/"));
        let result = post(ReceiverKind::Webhook, first, "").await;
        assert_eq!(
            (result.is_ok(), accepted.try_recv().is_ok()),
            (arrives, arrives),
            "{status}"
        );
    }
}

#[tokio::test]
async fn title_says_that_an_alert_was_closed_unless_the_receiver_is_imported() -> Result<(), Error>
{
    let (server, accepted) = http_server(usize::MAX, String::new());
    let mut message = message("n1", "");
    let alert = Arc::make_mut(&mut message.notification.alerts[0].alert);
    alert.state = peermon_api::AlertState::Resolved;
    let closed_because = peermon_alert::CLOSED_BECAUSE.to_string();
    alert.annotations.insert(closed_because, "no data".into());

    for (kind, routed_as, expected) in [
        (ReceiverKind::Slack, None, "[CLOSED]"),
        (ReceiverKind::Discord, None, "[CLOSED]"),
        (ReceiverKind::Msteamsv2, None, "[CLOSED]"),
        (ReceiverKind::Webhook, None, "[CLOSED]"),
        (ReceiverKind::Webhook, None, r#""status":"resolved""#),
        (ReceiverKind::Discord, Some("ops"), "[RESOLVED]"),
    ] {
        message.routed_as = routed_as.map(String::from);
        let receiver = integration(kind, format!("http://{server}/"));
        receiver.send(&message).await?;
        let body = accepted.recv().expect("a message");
        assert!(body.contains(expected), "{body}");
    }
    Ok(())
}

#[tokio::test]
async fn payload_has_typed_values_and_the_labels_of_the_route() -> Result<(), Error> {
    let (server, accepted) = http_server(usize::MAX, String::new());
    let mut webhook = integration(ReceiverKind::Webhook, format!("http://{server}/"));
    let payload = json!({"{{ .Status }}": ["{{ len .Alerts }}", "{{ routeLabels `a` }}"]});
    webhook.options.insert("payload".into(), payload);
    let mut message = message("n1", "");
    let labels = [("a", "is {{ routeLabels `b` }}"), ("b", "{{ .Status }}")];
    message.notification.route_labels =
        labels.map(|(name, text)| (name.into(), text.into())).into();

    webhook.send(&message).await?;
    assert_eq!(
        accepted.recv().expect("a message"),
        r#"{"resolved":[1,"is resolved"]}"#
    );
    Ok(())
}

#[tokio::test]
async fn receiver_gets_a_token_of_oauth2_over_tls_with_another_server_name()
-> Result<(), Box<dyn std::error::Error>> {
    let (tokens, _) = server(|mut stream, _| {
        let _request = stream.read(&mut [0; 8_192])?;
        let body = r#"{"access_token":"t0ken","token_type":"bearer"}"#;
        write!(
            stream,
            "HTTP/1.0 200 OK\r\nContent-Type: application/json\r\nContent-Length: {}\r\n\r\n{body}",
            body.len()
        )?;
        io::copy(&mut stream, &mut io::sink()).map(drop)
    });
    let identity = rcgen::generate_simple_self_signed(["hook.test".to_string()])?;
    let key = rustls::pki_types::PrivateKeyDer::Pkcs8(identity.signing_key.serialize_der().into());
    let provider = Arc::clone(peermon_outbound::http::tls_config().crypto_provider());
    let tls = rustls::ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()?
        .with_no_client_auth();
    let tls = Arc::new(tls.with_single_cert(vec![identity.cert.der().clone()], key)?);
    let (address, accepted) = server(move |stream, accepted| {
        let connection =
            rustls::ServerConnection::new(Arc::clone(&tls)).map_err(io::Error::other)?;
        let mut reader = BufReader::new(rustls::StreamOwned::new(connection, stream));
        let mut head = String::new();
        while reader.read_line(&mut head)? > "\r\n".len() {}
        accepted.send(head).ok();
        reader
            .get_mut()
            .write_all(b"HTTP/1.0 200 OK\r\nContent-Length: 0\r\n\r\n")?;
        io::copy(&mut reader, &mut io::sink()).map(drop)
    });

    let mut webhook = integration(ReceiverKind::Webhook, format!("https://{address}/"));
    let oauth2 =
        json!({"client_id": "a", "client_secret": "b", "token_url": format!("http://{tokens}/")});
    for (name, arrives) in [("other.test", false), ("hook.test", true)] {
        let tls = json!({"ca": identity.cert.pem(), "server_name": name});
        webhook.http_config = serde_json::from_value(json!({"oauth2": oauth2, "tls_config": tls}))?;
        let result = webhook.send(&message("n1", "")).await;
        assert_eq!(result.is_ok(), arrives, "{result:?}");
    }
    assert!(accepted.recv()?.contains("Bearer t0ken"));
    Ok(())
}
