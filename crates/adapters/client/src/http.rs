//! A minimal HTTP/1.1 client (RFC 9112) that sends one request per connection.

use crate::limits;
use crate::target::Stream;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use std::io;
use std::time::{Duration, Instant};

/// A transport or protocol error.
#[derive(Debug)]
pub(crate) enum HttpError {
    /// The connection failed or timed out.
    Io(io::Error),
    /// The response is malformed or too large.
    Protocol(String),
}

impl From<io::Error> for HttpError {
    fn from(e: io::Error) -> Self {
        HttpError::Io(e)
    }
}

fn protocol_error<T>(detail: impl Into<String>) -> Result<T, HttpError> {
    Err(HttpError::Protocol(detail.into()))
}

/// An HTTP request.
pub(crate) struct Request<'a> {
    pub(crate) method: &'static str,
    /// Percent-encoded path and query.
    pub(crate) path: &'a str,
    pub(crate) host: &'a str,
    pub(crate) token: Option<&'a str>,
    pub(crate) accept: &'static str,
    pub(crate) body: Option<&'a [u8]>,
}

impl Request<'_> {
    fn encode(&self) -> Vec<u8> {
        let Request {
            method,
            path,
            host,
            accept,
            ..
        } = self;
        let mut head = format!(
            "{method} {path} HTTP/1.1\r\nHost: {host}\r\nAccept: {accept}\r\nConnection: close\r\n"
        );
        if let Some(token) = self.token {
            head += &format!("Authorization: Bearer {token}\r\n");
        }
        let body = match (self.body, *method) {
            (Some(body), _) => {
                head += &format!(
                    "Content-Type: application/json\r\nContent-Length: {}\r\n",
                    body.len()
                );
                body
            }
            (None, "POST") => {
                head += "Content-Length: 0\r\n";
                &[]
            }
            (None, _) => &[],
        };
        head += "\r\n";
        [head.as_bytes(), body].concat()
    }
}

/// A response whose headers have been read.
pub(crate) struct Response {
    pub(crate) status: u16,
    framing: Framing,
    stream: Box<dyn Stream>,
    /// Received bytes. Those before `consumed` have been processed.
    buffer: Vec<u8>,
    consumed: usize,
    deadline: Option<Instant>,
}

/// The way the end of the body is delimited.
#[derive(Clone, Copy, PartialEq, Debug)]
enum Framing {
    /// `Content-Length`, with the number of bytes remaining.
    Length(u64),
    /// Chunked encoding, with the number of bytes remaining in the current chunk.
    Chunked(u64),
    /// The body is complete.
    Ended,
    /// The body ends when the connection closes.
    UntilClose,
}

/// Sends a request and reads the response headers.
///
/// `timeout` also covers the body unless [`Response::clear_deadline`] is called.
pub(crate) fn send_request(
    stream: Box<dyn Stream>,
    request: &Request<'_>,
    timeout: Duration,
) -> Result<Response, HttpError> {
    stream.set_write_limit(timeout)?;
    let deadline = Some(Instant::now() + timeout);
    let mut response = Response {
        status: 0,
        framing: Framing::Ended,
        stream,
        buffer: Vec::new(),
        consumed: 0,
        deadline,
    };

    // A server may send an error and close before reading the entire request, so try to read even
    // if writing fails.
    let sent = response.stream.write_all(&request.encode());
    loop {
        match (response.read_headers(request.method), sent.as_ref().err()) {
            (Err(HttpError::Io(_)), Some(e)) => {
                return Err(io::Error::new(e.kind(), e.to_string()).into());
            }
            (Err(e), _) => return Err(e),
            // Skip interim 1xx responses.
            (Ok(()), _) if response.status < 200 => {}
            (Ok(()), _) => return Ok(response),
        }
    }
}

impl Response {
    /// Removes the overall deadline, leaving only [`Response::set_read_timeout`].
    pub(crate) fn clear_deadline(&mut self) {
        self.deadline = None;
    }

    pub(crate) fn set_read_timeout(&self, timeout: Duration) -> io::Result<()> {
        self.stream.set_read_limit(timeout)
    }

    /// Reads the rest of the body.
    pub(crate) fn read_body(&mut self) -> Result<Vec<u8>, HttpError> {
        let mut body = Vec::new();
        while let Some(chunk) = self.read_chunk()? {
            if body.len() + chunk.len() > limits::BODY_BYTES_MAX {
                return protocol_error(format!(
                    "the body is larger than {} bytes",
                    limits::BODY_BYTES_MAX
                ));
            }
            body.extend_from_slice(&chunk);
        }
        Ok(body)
    }

    /// Returns the next available bytes of the body, or `None` at its end.
    pub(crate) fn read_chunk(&mut self) -> Result<Option<Vec<u8>>, HttpError> {
        let remaining = match self.framing {
            Framing::Ended | Framing::Length(0) => return Ok(None),
            Framing::Length(n) | Framing::Chunked(n @ 1..) => n,
            Framing::Chunked(0) => {
                let size = self.read_chunk_size()?;
                if size == 0 {
                    self.skip_trailers()?;
                    self.framing = Framing::Ended;
                    return Ok(None);
                }
                self.framing = Framing::Chunked(size);
                size
            }
            Framing::UntilClose => u64::MAX,
        };

        if self.unread().is_empty() && !self.fill_buffer()? {
            return match self.framing {
                Framing::UntilClose => Ok(None),
                _ => Err(
                    io::Error::new(io::ErrorKind::UnexpectedEof, "truncated response body").into(),
                ),
            };
        }

        let n = usize::try_from(remaining)
            .unwrap_or(usize::MAX)
            .min(self.unread().len());
        let chunk = self.unread()[..n].to_vec();
        self.consumed += n;
        match &mut self.framing {
            Framing::Length(remaining) => *remaining -= n as u64,
            Framing::Chunked(remaining) => {
                *remaining -= n as u64;
                if *remaining == 0 && !self.read_line()?.is_empty() {
                    return protocol_error("chunk is longer than its declared size");
                }
            }
            Framing::UntilClose | Framing::Ended => {}
        }
        Ok(Some(chunk))
    }

    fn unread(&self) -> &[u8] {
        &self.buffer[self.consumed..]
    }

    /// Reads from the socket into the buffer. Returns `false` at end of file.
    fn fill_buffer(&mut self) -> io::Result<bool> {
        if let Some(deadline) = self.deadline {
            let remaining = deadline.saturating_duration_since(Instant::now());
            if remaining.is_zero() {
                return Err(io::ErrorKind::TimedOut.into());
            }
            self.stream.set_read_limit(remaining)?;
        }

        self.buffer.drain(..self.consumed);
        self.consumed = 0;
        let mut chunk = [0; 16 * 1024];
        loop {
            match self.stream.read(&mut chunk) {
                Ok(n) => {
                    self.buffer.extend_from_slice(&chunk[..n]);
                    return Ok(n > 0);
                }
                Err(e) if e.kind() == io::ErrorKind::Interrupted => {}
                Err(e) => return Err(e),
            }
        }
    }

    /// Reads one line and strips its line ending.
    fn read_line(&mut self) -> Result<String, HttpError> {
        let mut searched = 0;
        let end = loop {
            if let Some(at) = self.unread()[searched..].iter().position(|&b| b == b'\n') {
                break searched + at;
            }
            searched = self.unread().len();
            if searched > limits::HEADER_BYTES_MAX {
                return protocol_error(format!(
                    "a header line is longer than {} bytes",
                    limits::HEADER_BYTES_MAX
                ));
            }
            if !self.fill_buffer()? {
                return Err(io::Error::new(
                    io::ErrorKind::UnexpectedEof,
                    "truncated response headers",
                )
                .into());
            }
        };

        let line = String::from_utf8_lossy(&self.unread()[..end])
            .trim_end_matches('\r')
            .to_string();
        self.consumed += end + 1;
        Ok(line)
    }

    fn read_headers(&mut self, method: &str) -> Result<(), HttpError> {
        let status_line = self.read_line()?;
        let status = status_line
            .strip_prefix("HTTP/1.")
            .and_then(|rest| rest.split(' ').nth(1))
            .and_then(|s| s.parse::<u16>().ok());
        self.status = match status {
            Some(s @ 100..600) => s,
            _ => {
                return protocol_error(format!(
                    "invalid status line {:?}",
                    status_line.chars().take(40).collect::<String>()
                ));
            }
        };

        let mut size = status_line.len();
        let mut length = None;
        let mut chunked = false;
        loop {
            let line = self.read_line()?;
            size += line.len();
            if size > limits::HEADER_BYTES_MAX {
                return protocol_error(format!(
                    "the headers are larger than {} bytes",
                    limits::HEADER_BYTES_MAX
                ));
            }
            if line.is_empty() {
                break;
            }

            let Some((name, value)) = line.split_once(':') else {
                return protocol_error("a header has no colon");
            };
            let value = value.trim();
            match name.to_ascii_lowercase().as_str() {
                "content-length" => match value.parse::<u64>() {
                    Ok(n) if length.is_none_or(|l| l == n) => length = Some(n),
                    _ => return protocol_error("invalid Content-Length"),
                },
                "transfer-encoding" if value.eq_ignore_ascii_case("chunked") => chunked = true,
                "transfer-encoding" => return protocol_error("unsupported Transfer-Encoding"),
                _ => {}
            }
        }

        self.framing = match length {
            _ if method == "HEAD" || self.status < 200 || matches!(self.status, 204 | 304) => {
                Framing::Ended
            }
            _ if chunked => Framing::Chunked(0),
            Some(n) if n > limits::BODY_BYTES_MAX as u64 => {
                return protocol_error(format!(
                    "the body is larger than {} bytes",
                    limits::BODY_BYTES_MAX
                ));
            }
            Some(n) => Framing::Length(n),
            None => Framing::UntilClose,
        };
        Ok(())
    }

    fn read_chunk_size(&mut self) -> Result<u64, HttpError> {
        let line = self.read_line()?;
        let digits = line.split(';').next().unwrap_or_default().trim();
        // `from_str_radix` alone would accept a sign.
        if digits.is_empty() || !digits.bytes().all(|b| b.is_ascii_hexdigit()) {
            return protocol_error("invalid chunk size");
        }
        u64::from_str_radix(digits, 16).or_else(|_| protocol_error("chunk size is too large"))
    }

    fn skip_trailers(&mut self) -> Result<(), HttpError> {
        let mut size = 0;
        loop {
            let line = self.read_line()?;
            size += line.len();
            if line.is_empty() {
                return Ok(());
            }
            if size > limits::HEADER_BYTES_MAX {
                return protocol_error("the trailer is too large");
            }
        }
    }
}

/// Percent-encodes a path segment or query value.
pub(crate) fn percent_encode(text: &str) -> String {
    /// Everything except the unreserved characters of RFC 3986.
    const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC
        .remove(b'-')
        .remove(b'.')
        .remove(b'_')
        .remove(b'~');
    utf8_percent_encode(text, ESCAPED).to_string()
}
