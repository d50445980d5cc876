//! An HTTP server that imitates a service, and messages to send to it.

use super::{integration, server};
use crate::notify::message::tests::message;
use crate::notify::{Integration, Message, ReceiverKind};
use parking_lot::Mutex;
use peermon_alert::NotifiedAlert;
use peermon_api::{Alert, AlertState};
use peermon_model::Timestamp;
use serde_json::Value;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::SocketAddr;
use std::sync::Arc;
use url::Url;

pub(super) struct Request {
    pub(super) url: Url,
    pub(super) text: String,
    /// The body, or null if it is not JSON.
    pub(super) json: Value,
}

/// The reply of a service, and what it shows to people because of the request.
pub(super) struct Answer {
    status: u16,
    body: String,
    shown: Option<String>,
}

pub(super) struct Service {
    address: SocketAddr,
    shown: Arc<Mutex<Vec<String>>>,
}

impl Request {
    /// Returns the text at a JSON pointer, or an empty one.
    pub(super) fn field(&self, pointer: &str) -> &str {
        self.json
            .pointer(pointer)
            .and_then(Value::as_str)
            .unwrap_or_default()
    }

    pub(super) fn parameter(&self, name: &str) -> Option<String> {
        let mut pairs = self.url.query_pairs();
        pairs
            .find(|(key, _)| key == name)
            .map(|(_, value)| value.into())
    }
}

pub(super) fn answer(status: u16, body: impl Into<String>) -> Answer {
    Answer {
        status,
        body: body.into(),
        shown: None,
    }
}

impl Answer {
    pub(super) fn showing(self, text: impl Into<String>) -> Answer {
        Answer {
            shown: Some(text.into()),
            ..self
        }
    }
}

impl Service {
    pub(super) fn start(rules: impl Fn(&Request) -> Answer + Send + 'static) -> Service {
        let shown = Arc::<Mutex<Vec<String>>>::default();
        let all = Arc::clone(&shown);
        let (address, _) = server(move |mut stream, _| {
            let mut reader = BufReader::new(stream);
            let mut head = String::new();
            while reader.read_line(&mut head)? > "\r\n".len() {}
            let mut lines = head.lines();
            let length = lines.find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
            let text = io::read_to_string(reader.take(length.unwrap_or(0)))?;
            let path = head.split(' ').nth(1).unwrap_or_default();

            let Answer {
                status,
                body,
                shown,
            } = rules(&Request {
                url: format!("http://service{path}")
                    .parse()
                    .map_err(io::Error::other)?,
                json: serde_json::from_str(&text).unwrap_or_default(),
                text,
            });
            all.lock().extend(shown);
            let length = body.len();
            write!(
                stream,
                "HTTP/1.1 {status} X\r\nContent-Length: {length}\r\nConnection: close\r\n\r\n{body}"
            )
        });
        Service { address, shown }
    }

    /// Returns a receiver whose requests go to this server. `options` is an object.
    pub(super) fn receiver(&self, kind: ReceiverKind, options: &Value) -> Integration {
        let url = format!("http://{}/api/webhooks/1/secret_path", self.address);
        let mut receiver = integration(kind, url.clone());
        receiver
            .options
            .extend(options.as_object().cloned().unwrap_or_default());
        if kind.has_key() {
            let option = if kind == ReceiverKind::Telegram {
                "api_url"
            } else {
                "url"
            };
            receiver.options.insert(option.into(), url.into());
            receiver.target = String::from("1:key").into();
        }
        receiver
    }

    /// Returns what people have been shown since the last call.
    pub(super) fn take_shown(&self) -> Vec<String> {
        std::mem::take(&mut self.shown.lock())
    }
}

pub(super) fn utf16_length(text: &str) -> usize {
    text.encode_utf16().count()
}

/// Returns a firing alert with the label `target`.
pub(super) fn firing(target: &str) -> NotifiedAlert {
    let labels = [("alertname", "down"), ("target", target)];
    let alert = Alert {
        id: format!("id-{}", target.len()),
        name: "down".into(),
        state: AlertState::Firing,
        labels: labels
            .map(|(name, value)| (name.into(), value.into()))
            .into(),
        message: "a check fails".into(),
        ..Alert::default()
    };
    NotifiedAlert {
        alert: Arc::new(alert),
        end: None,
        was_missed: false,
        sequence: 1,
    }
}

/// Returns the end of an alert that the receiver has heard of.
pub(super) fn resolved(target: &str) -> NotifiedAlert {
    let mut notified = firing(target);
    Arc::make_mut(&mut notified.alert).state = AlertState::Resolved;
    NotifiedAlert {
        end: Some(Timestamp(0)),
        sequence: 2,
        ..notified
    }
}

pub(super) fn about(news: Vec<NotifiedAlert>, unchanged: Vec<NotifiedAlert>) -> Message {
    let mut message = message("", "");
    message.notification.alerts = news;
    message.notification.unchanged = unchanged;
    message.notification.group = [("alertname".into(), "down".into())].into();
    message.notification.group_key = r#"{}:{alertname="down"}"#.into();
    message
}

/// Returns a message about 200 alerts. The news, `zz-new` and `zz-ended`, would be last in the order of their labels.
pub(super) fn outage(padding: &str) -> Message {
    let old = (0..198).map(|number| firing(&format!("old-{number:03}-{padding}")));
    about(vec![firing("zz-new"), resolved("zz-ended")], old.collect())
}

/// Checks that a text about [`outage`] has the news, and that what it lists and what it leaves out add up.
#[track_caller]
pub(super) fn check_excerpt(text: &str) {
    assert!(
        text.contains("zz-new") && text.contains("zz-ended"),
        "{text}"
    );
    let left_out = 198 - text.matches("old-").count();
    assert!(
        text.contains(&format!("and {left_out} more")),
        "{left_out}: {text}"
    );
}
