//! One HTTP request per connection. Transfers need the socket itself, which hyper does not lend.

use peermon_api::Error;
use rustix::net::{SendFlags, send};
use serde::Deserialize;
use std::io;
use std::net::SocketAddr;
use std::time::Duration;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, BufReader, Interest};
use tokio::net::TcpStream;

const HEAD_BYTES_MAX: u64 = 16 << 10;
/// For reading a request's head, and for writing a response.
const TIMEOUT: Duration = Duration::from_secs(5);
/// The bytes of a response in one packet, so that a report also passes an MTU black hole.
const PIECE_BYTES: usize = 500;

pub(super) struct Request {
    /// The method and path, such as `GET /`.
    pub(super) route: String,
    pub(super) query: Box<Query>,
    /// What is left of the body.
    pub(super) unread_bytes: u64,
    pub(super) stream: TcpStream,
    /// The two ends of the connection.
    pub(super) own: SocketAddr,
    pub(super) peer: SocketAddr,
}

/// The parameters of all routes.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct Query {
    pub(super) ticket: String,
    pub(super) test: String,
    /// The options of a full test, in JSON.
    pub(super) options: String,
    /// The message of a full test that asked for this connection.
    pub(super) stream: u32,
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
    pub(super) async fn read(
        stream: TcpStream,
        own: SocketAddr,
        peer: SocketAddr,
    ) -> Option<Request> {
        tokio::time::timeout(TIMEOUT, Self::parse(stream, own, peer))
            .await
            .ok()?
    }

    async fn parse(mut stream: TcpStream, own: SocketAddr, peer: SocketAddr) -> Option<Request> {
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
            own: canonical(own),
            peer: canonical(peer),
        })
    }

    pub(super) async fn respond(mut self, content_type: &str, body: &str) {
        self.write("200 OK", content_type, body).await.ok();
    }

    pub(super) async fn refuse(mut self, error: &Error) {
        let status = match error {
            Error::BadRequest(_) => "400 Bad Request",
            Error::Forbidden(_) => "403 Forbidden",
            Error::NotFound(_) => "404 Not Found",
            Error::Conflict(_) => "409 Conflict",
            Error::TooMany(_) => "429 Too Many Requests",
            _ => "503 Service Unavailable",
        };
        self.write(status, "text/plain", &error.to_string())
            .await
            .ok();
    }

    /// Starts a response whose body ends when the connection closes.
    pub(super) async fn accept(&mut self, content_type: &str) -> io::Result<()> {
        self.write("200 OK", content_type, "").await
    }

    async fn write(&mut self, status: &str, content_type: &str, body: &str) -> io::Result<()> {
        let response = format!(
            "HTTP/1.1 {status}\r\nContent-Type: {content_type}; charset=utf-8\r\n\
             Cache-Control: no-store\r\nX-Content-Type-Options: nosniff\r\n\
             Connection: close\r\n\r\n{body}"
        );
        tokio::time::timeout(TIMEOUT, self.write_in_pieces(response.as_bytes())).await?
    }

    async fn write_in_pieces(&self, mut bytes: &[u8]) -> io::Result<()> {
        self.stream.set_nodelay(true)?;
        // The kernel does not merge what is marked as the end of a record.
        let flags = SendFlags::EOR | SendFlags::NOSIGNAL;
        while let Some(piece) = bytes.chunks(PIECE_BYTES).next() {
            let write = || Ok(send(&self.stream, piece, flags)?);
            bytes = &bytes[self.stream.async_io(Interest::WRITABLE, write).await?..];
        }
        Ok(())
    }
}

/// Returns the IPv4 address that a listener on `[::]` shows as an IPv6 one.
fn canonical(mut address: SocketAddr) -> SocketAddr {
    address.set_ip(address.ip().to_canonical());
    address
}
