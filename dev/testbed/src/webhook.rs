//! An HTTP server that records the requests it gets.

use anyhow::Result;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

/// An HTTP server that records requests. It stops when dropped.
#[derive(Debug)]
pub struct Webhook {
    address: SocketAddr,
    listener: TcpListener,
    state: Arc<Mutex<State>>,
}

/// A recorded request.
#[derive(Clone, Debug)]
pub struct WebhookRequest {
    /// When it arrived.
    pub time: Instant,
    /// The request line and headers.
    pub head: String,
    /// The body.
    pub body: String,
    /// Whether the response had status 200 instead of 503.
    pub accepted: bool,
}

#[derive(Debug, Default)]
struct State {
    requests: Vec<WebhookRequest>,
    is_failing: bool,
    retry_after: Option<Duration>,
    is_stopped: bool,
}

impl Webhook {
    /// Starts a server on a free loopback port.
    ///
    /// # Errors
    ///
    /// Fails if no port can be bound.
    pub fn start() -> Result<Webhook> {
        Webhook::bind(([127, 0, 0, 1], 0).into())
    }

    /// Starts a server in the calling thread's network namespace.
    ///
    /// # Errors
    ///
    /// Fails if `address` cannot be bound.
    pub fn bind(address: SocketAddr) -> Result<Webhook> {
        let listener = TcpListener::bind(address)?;
        let webhook = Webhook {
            address: listener.local_addr()?,
            listener: listener.try_clone()?,
            state: Arc::default(),
        };
        let state = Arc::clone(&webhook.state);
        std::thread::spawn(move || {
            for stream in listener
                .incoming()
                .take_while(|_| !lock(&state).is_stopped)
                .flatten()
            {
                let state = Arc::clone(&state);
                // Tests kill or disconnect senders in the middle of a request.
                std::thread::spawn(move || serve(&stream, &state).ok());
            }
        });
        Ok(webhook)
    }

    /// Returns the URL of `path`, which has no leading slash.
    pub fn url(&self, path: &str) -> String {
        format!("http://{}/{path}", self.address)
    }

    /// Makes the server answer with status 503, or with 200 again.
    pub fn set_failing(&self, is_failing: bool) {
        lock(&self.state).is_failing = is_failing;
    }

    /// Adds a `Retry-After` header to all later responses.
    pub fn set_retry_after(&self, delay: Duration) {
        lock(&self.state).retry_after = Some(delay);
    }

    /// Returns the requests since the last call, and forgets them.
    pub fn take_requests(&self) -> Vec<WebhookRequest> {
        std::mem::take(&mut lock(&self.state).requests)
    }

    /// Returns the requests so far, oldest first.
    pub fn requests(&self) -> Vec<WebhookRequest> {
        lock(&self.state).requests.clone()
    }
}

impl Drop for Webhook {
    fn drop(&mut self) {
        lock(&self.state).is_stopped = true;
        // This interrupts `accept`, even if the server is in another network namespace.
        rustix::net::shutdown(&self.listener, rustix::net::Shutdown::Both).ok();
    }
}

fn lock(state: &Mutex<State>) -> MutexGuard<'_, State> {
    state.lock().unwrap_or_else(PoisonError::into_inner)
}

fn serve(mut stream: &TcpStream, state: &Mutex<State>) -> Result<()> {
    stream.set_read_timeout(Some(Duration::from_secs(10)))?;
    let mut reader = BufReader::new(stream);
    let mut head = String::new();
    while reader.read_line(&mut head)? > "\r\n".len() {}

    let length = head.lines().find_map(|line| {
        line.to_lowercase()
            .strip_prefix("content-length: ")?
            .parse()
            .ok()
    });
    let mut body = vec![0; length.unwrap_or(0)];
    reader.read_exact(&mut body)?;

    let mut state = lock(state);
    let time = Instant::now();
    let body = String::from_utf8(body)?;
    let accepted = !state.is_failing;
    // A probe is no message.
    if !head.starts_with("HEAD ") {
        state.requests.push(WebhookRequest {
            time,
            head,
            body,
            accepted,
        });
    }
    let status = if accepted {
        "200 OK"
    } else {
        "503 Service Unavailable"
    };
    let retry_after = state
        .retry_after
        .map(|delay| format!("Retry-After: {}\r\n", delay.as_secs()))
        .unwrap_or_default();
    // A client of Telegram's or Slack's API tries again unless it gets this.
    let body = r#"{"ok":true,"result":{"message_id":1,"chat":{"id":1}}}"#;
    let response = format!(
        "HTTP/1.1 {status}\r\n{retry_after}Content-Type: application/json\r\nContent-Length: {}\r\nConnection: close\r\n\r\n{body}",
        body.len()
    );
    Ok(stream.write_all(response.as_bytes())?)
}

/// Tells the alerts for which a message was sent from the unchanged ones of their group.
#[derive(Debug, Default)]
pub struct News(std::collections::BTreeMap<String, String>);

impl News {
    /// Returns the alerts of a payload that are news. A payload without any is a duplicate, so all
    /// its alerts are returned.
    pub fn of<'a>(&mut self, payload: &'a serde_json::Value) -> Vec<&'a serde_json::Value> {
        let all = Vec::from_iter(payload["alerts"].as_array().into_iter().flatten());
        let mut news = all.clone();
        news.retain(|alert| {
            let key = format!("{} {}", payload["receiver"], alert["fingerprint"]);
            let state = format!("{} {}", alert["status"], alert["sequence"]);
            self.0.insert(key, state.clone()) != Some(state) || alert["status"] != "firing"
        });
        if news.is_empty() { all } else { news }
    }
}
