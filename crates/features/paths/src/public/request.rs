//! One HTTP request per connection. Transfers need the socket itself, which hyper does not lend.

use peermon_api::Error;
use serde::Deserialize;
use std::io;
use std::time::Duration;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;

const HEAD_BYTES_MAX: u64 = 16 << 10;
/// For reading a request's head, and for writing a response.
const TIMEOUT: Duration = Duration::from_secs(5);

pub(super) struct Request {
    /// The method and path, such as `GET /`.
    pub(super) route: String,
    pub(super) query: Box<Query>,
    /// What is left of the body.
    pub(super) unread_bytes: u64,
    pub(super) stream: TcpStream,
}

/// The parameters of all routes.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct Query {
    pub(super) ticket: String,
    pub(super) test: String,
    pub(super) format: String,
    pub(super) anonymize: bool,
    pub(super) id: String,
    pub(super) name: String,
    pub(super) system: String,
    pub(super) cpus: Option<usize>,
    pub(super) tcp_rmem: String,
    pub(super) tcp_wmem: String,
    pub(super) tcp_window_scaling: String,
}

impl Request {
    /// Returns `None` if the request is malformed, too long or too slow.
    pub(super) async fn read(stream: TcpStream) -> Option<Request> {
        tokio::time::timeout(TIMEOUT, Self::parse(stream))
            .await
            .ok()?
    }

    async fn parse(mut stream: TcpStream) -> Option<Request> {
        let mut lines = BufReader::new((&mut stream).take(HEAD_BYTES_MAX)).lines();
        let first = lines.next_line().await.ok()??;
        let (target, _version) = first.rsplit_once(' ')?;
        let (route, query) = target.split_once('?').unwrap_or((target, ""));

        let mut length: u64 = 0;
        while let Some((name, value)) = lines.next_line().await.ok()??.split_once(':') {
            if name.eq_ignore_ascii_case("content-length") {
                length = value.trim().parse().ok()?;
            }
        }
        let unread_bytes = length.saturating_sub(lines.into_inner().buffer().len() as u64);
        Some(Request {
            route: route.into(),
            query: serde_urlencoded::from_str(query).ok()?,
            unread_bytes,
            stream,
        })
    }

    pub(super) async fn respond(mut self, content_type: &str, body: &str) {
        self.write("200 OK", content_type, body).await.ok();
    }

    pub(super) async fn refuse(mut self, error: &Error) {
        let status = match error {
            Error::Forbidden(_) => "403 Forbidden",
            Error::NotFound(_) => "404 Not Found",
            _ => "503 Service Unavailable",
        };
        self.write(status, "text/plain", &error.to_string())
            .await
            .ok();
    }

    /// Starts a response whose body ends when the connection closes.
    pub(super) async fn write(
        &mut self,
        status: &str,
        content_type: &str,
        body: &str,
    ) -> io::Result<()> {
        let response = format!(
            "HTTP/1.1 {status}\r\nContent-Type: {content_type}; charset=utf-8\r\n\
             Cache-Control: no-store\r\nX-Content-Type-Options: nosniff\r\n\
             Connection: close\r\n\r\n{body}"
        );
        tokio::time::timeout(TIMEOUT, self.stream.write_all(response.as_bytes())).await?
    }
}
