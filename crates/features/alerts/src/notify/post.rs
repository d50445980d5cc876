//! Delivery over HTTP.

use crate::notify::message::Message;
use crate::notify::{Delivery, Error, PROBE_TIMEOUT};
use peermon_outbound::http;
use reqwest::header::{DATE, RETRY_AFTER};
use reqwest::redirect::Policy;
use reqwest::{RequestBuilder, Response, StatusCode};
use std::time::{Duration, UNIX_EPOCH};

/// The longest delay that a server can ask for, so that a wrong value cannot stop alerts for long.
const RETRY_AFTER_MAX: Duration = Duration::from_mins(5);
/// The sizes in bytes to which a refused text is shortened, in turn. Services that imitate Slack
/// have limits from 2,000 characters up, and those that a site runs itself can be set lower.
const SHORTER_TEXT_BYTES: [usize; 2] = [1_900, 450];
/// The statuses with which services refuse a text that is too long.
const TOO_LONG: [StatusCode; 3] = [
    StatusCode::BAD_REQUEST,
    StatusCode::PAYLOAD_TOO_LARGE,
    StatusCode::UNPROCESSABLE_ENTITY,
];

/// Follows the redirects that repeat a request on the same host, and keep TLS. Others would turn a POST
/// into a GET that appears to succeed, or let the server choose where the daemon sends.
pub(crate) fn redirects() -> Policy {
    Policy::custom(|attempt| {
        let to = attempt.url();
        let is_safe = |from: &url::Url| {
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

/// Sends one request.
pub(crate) async fn send(request: RequestBuilder, message: &Message) -> Result<Delivery, Error> {
    outcome(&attempt(request, message).await?, message)
}

/// Sends a text for people, and shortens it if the service refuses it.
pub(crate) async fn send_text(
    text: &str,
    request: impl Fn(&str) -> RequestBuilder,
    message: &Message,
) -> Result<Delivery, Error> {
    let mut response = attempt(request(text), message).await?;
    for bytes_max in SHORTER_TEXT_BYTES {
        if TOO_LONG.contains(&response.status()) && text.len() > bytes_max {
            response = attempt(request(&message.shorten(text, bytes_max)), message).await?;
        }
    }
    outcome(&response, message)
}

/// Asks for the headers of the server's front page, because any request to the receiver's own path
/// could have an effect.
pub(crate) async fn probe(
    client: &peermon_outbound::connection::Connection,
    url: &url::Url,
) -> Result<(), Error> {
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

async fn attempt(request: RequestBuilder, message: &Message) -> Result<Response, Error> {
    let request = request.header("Idempotency-Key", &message.notification.id);
    Ok(http::send(request).await?)
}

/// Ignores the body, because error pages often repeat the path of the request.
fn outcome(response: &Response, message: &Message) -> Result<Delivery, Error> {
    let status = response.status();
    if status.is_success() {
        return Ok(Delivery::default());
    }

    let header = response.headers().get(RETRY_AFTER);
    // A date is on the server's clock, which may differ from this node's.
    let date = response.headers().get(DATE);
    let now = date.and_then(|value| parse_date(value.to_str().ok()?));
    let now = now.unwrap_or(message.time.as_seconds());
    let retry_after = header.and_then(|value| parse_delay(value.to_str().ok()?, now));
    Err(match retry_after {
        Some(delay) => Error::RetryAfter { status, delay },
        None => Error::Status(status),
    })
}

/// Parses seconds or a date (RFC 9110, section 10.2.3). Some services send fractions of seconds.
fn parse_delay(text: &str, now: f64) -> Option<Duration> {
    let until_date = || Some(parse_date(text)? - now);
    let seconds = text.parse::<f64>().ok().or_else(until_date)?;
    (seconds > 0.0)
        .then(|| Duration::from_secs_f64(seconds.ceil().min(RETRY_AFTER_MAX.as_secs_f64())))
}

/// Returns an HTTP date in Unix seconds.
fn parse_date(text: &str) -> Option<f64> {
    let date = httpdate::parse_http_date(text).ok()?;
    Some(date.duration_since(UNIX_EPOCH).ok()?.as_secs_f64())
}
