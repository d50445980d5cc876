//! Delivery over HTTP.

use crate::notify::limit::Limit;
use crate::notify::message::Message;
use crate::notify::reply::{FindComplaint, Reply};
use crate::notify::{Error, PROBE_TIMEOUT};
use peermon_alert::SendOutcome;
use peermon_outbound::connection::Connection;
use peermon_outbound::http;
use reqwest::header::{DATE, RETRY_AFTER};
use reqwest::redirect::Policy;
use reqwest::{RequestBuilder, Response, StatusCode};
use serde_json::Value;
use std::time::{Duration, UNIX_EPOCH};
use url::Url;

/// The longest delay that a server can ask for, so that a wrong value cannot stop alerts for long.
const RETRY_AFTER_MAX: Duration = Duration::from_mins(5);
/// How much of a reply is read. Some services repeat the message in it.
const REPLY_BYTES_MAX: usize = 256 << 10;
/// The sizes to which a refused text is shortened, in turn. Services that imitate Slack
/// have limits from 2,000 characters up, and those that a site runs itself can be set lower.
const SHORTER: [Limit; 2] = [Limit::Bytes(1_900), Limit::Bytes(450)];

/// The server of a receiver, during one attempt to deliver a message.
pub(crate) struct Server<'a> {
    pub(crate) connection: Connection,
    pub(crate) url: Url,
    pub(crate) message: &'a Message,
}

impl Server<'_> {
    pub(crate) fn post(&self) -> RequestBuilder {
        self.connection.post(self.url.clone())
    }

    pub(crate) fn json(&self, body: &Value) -> RequestBuilder {
        self.post().json(body)
    }

    /// Sends one request. The body of the reply is read only for a service that can report an error there.
    pub(crate) async fn send(
        &self,
        request: RequestBuilder,
        find_complaint: Option<FindComplaint>,
    ) -> Result<(), Error> {
        let request = request.header("Idempotency-Key", &self.message.notification.id);
        let response = http::send(request).await?;
        let status = response.status();
        let delay = retry_after(&response, self.message);
        let complaint = match find_complaint {
            Some(find) => find(&read(response).await?),
            None => None,
        };

        match (complaint, delay) {
            (None, _) if status.is_success() => Ok(()),
            (_, Some(delay)) => Err(Error::RetryAfter { status, delay }),
            (None, None) => Err(Error::Status(status)),
            (Some(complaint), None) => Err(Error::Complaint {
                status,
                // Error pages often repeat a part of the request's URL.
                code: complaint
                    .code
                    .filter(|code| !self.url.as_str().contains(code)),
                outcome: complaint.outcome,
            }),
        }
    }

    /// Sends what `compose` writes for people within `limit`, and then within lower limits if the service refuses it.
    pub(crate) async fn send_text<T: PartialEq>(
        &self,
        limit: Limit,
        compose: impl Fn(Limit) -> T,
        request: impl Fn(&T) -> RequestBuilder,
        find_complaint: FindComplaint,
    ) -> Result<(), Error> {
        let mut content = compose(limit);
        let mut result = self.send(request(&content), Some(find_complaint)).await;
        for limit in SHORTER {
            let outcome = result.as_ref().err().map(Error::outcome);
            if !matches!(outcome, Some(SendOutcome::TooLarge | SendOutcome::Refused)) {
                break;
            }
            let shorter = compose(limit);
            if shorter != content {
                content = shorter;
                result = self.send(request(&content), Some(find_complaint)).await;
            }
        }
        result
    }
}

/// Follows the redirects that repeat a request on the same host, and keep TLS. Others would turn a POST
/// into a GET that appears to succeed, or let the server choose where the daemon sends.
pub(crate) fn redirects() -> Policy {
    Policy::custom(|attempt| {
        let to = attempt.url();
        let is_safe = |from: &Url| {
            from.host() == to.host() && ["https", from.scheme()].contains(&to.scheme())
        };
        match attempt.status() {
            StatusCode::TEMPORARY_REDIRECT | StatusCode::PERMANENT_REDIRECT
                if attempt.previous().iter().all(is_safe) =>
            {
                Policy::default().redirect(attempt)
            }
            _ => attempt.stop(),
        }
    })
}

/// Asks for the headers of the server's front page, because any request to the receiver's own path
/// could have an effect.
pub(crate) async fn probe(client: &Connection, url: &Url) -> Result<(), Error> {
    let root = url
        .origin()
        .ascii_serialization()
        .parse()
        .expect("an HTTP origin is a URL");
    let request = client.request(reqwest::Method::HEAD, root);
    let response = http::send(request.timeout(PROBE_TIMEOUT)).await;
    let status = response?.status();
    match status.as_u16() {
        407 | 502..=504 => Err(Error::Proxy(status)),
        _ => Ok(()),
    }
}

/// Returns a delay that a server asks for, within [`RETRY_AFTER_MAX`].
pub(crate) fn delay(seconds: f64) -> Option<Duration> {
    (seconds > 0.0)
        .then(|| Duration::from_secs_f64(seconds.ceil().min(RETRY_AFTER_MAX.as_secs_f64())))
}

async fn read(mut response: Response) -> Result<Reply, http::Error> {
    let status = response.status();
    let mut body = Vec::new();
    while body.len() < REPLY_BYTES_MAX {
        match response.chunk().await {
            Ok(Some(chunk)) => body.extend_from_slice(&chunk),
            Err(error) if status.is_success() => return Err(error.into()),
            Ok(None) | Err(_) => break,
        }
    }
    Ok(Reply::new(status, &body))
}

fn retry_after(response: &Response, message: &Message) -> Option<Duration> {
    let header = |name| response.headers().get(name)?.to_str().ok();
    // A date is on the server's clock, which may differ from this node's.
    let now = header(DATE).and_then(parse_date);
    parse_delay(
        header(RETRY_AFTER)?,
        now.unwrap_or(message.time.as_seconds()),
    )
}

/// Parses seconds or a date (RFC 9110, section 10.2.3). Some services send fractions of seconds.
fn parse_delay(text: &str, now: f64) -> Option<Duration> {
    let until_date = || Some(parse_date(text)? - now);
    delay(text.parse::<f64>().ok().or_else(until_date)?)
}

/// Returns an HTTP date in Unix seconds.
fn parse_date(text: &str) -> Option<f64> {
    let date = httpdate::parse_http_date(text).ok()?;
    Some(date.duration_since(UNIX_EPOCH).ok()?.as_secs_f64())
}
