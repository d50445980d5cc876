//! A stream wrapper that adds a write timeout and replaces hyper's empty error responses with JSON
//! errors.

use crate::error::{ApiError, Counters};
use crate::limits;
use axum::body::Bytes;
use axum::http::StatusCode;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Sleep, sleep};

/// Wraps the socket that hyper reads and writes.
pub(crate) struct GuardedStream<S> {
    stream: S,
    counters: Arc<Counters>,
    /// Maximum time for which a write may stay blocked.
    write_timeout: Duration,
    /// Timer that runs while a write is blocked.
    stalled: Option<Pin<Box<Sleep>>>,
    /// The response being sent instead of hyper's, and the number of bytes written so far.
    replacement: Option<(Vec<u8>, usize)>,
    /// The response to a head that has filled hyper's buffer. It is not sent, because the request may still be valid.
    pub(crate) head_too_large: Option<ApiError>,
    /// What to read before the socket.
    pub(crate) unread: Bytes,
}

impl<S> GuardedStream<S> {
    pub(crate) fn new(stream: S, write_timeout: Duration, counters: Arc<Counters>) -> Self {
        GuardedStream {
            stream,
            counters,
            write_timeout,
            stalled: None,
            replacement: None,
            head_too_large: None,
            unread: Bytes::new(),
        }
    }
}

impl<S: AsyncWrite + Unpin> GuardedStream<S> {
    /// Returns `result`, or a timeout error if writes have been blocked for too long.
    fn apply_timeout(
        &mut self,
        cx: &mut Context<'_>,
        result: Poll<io::Result<usize>>,
    ) -> Poll<io::Result<usize>> {
        if result.is_ready() {
            self.stalled = None;
            return result;
        }

        let timeout = self.write_timeout;
        let timer = self.stalled.get_or_insert_with(|| Box::pin(sleep(timeout)));
        ready!(timer.as_mut().poll(cx));
        self.counters.increment("unread");
        Poll::Ready(Err(io::Error::new(
            io::ErrorKind::TimedOut,
            "the client stopped reading the response",
        )))
    }

    fn write_replacement(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        while let Some((response, written)) = &mut self.replacement {
            if *written == response.len() {
                self.replacement = None;
                break;
            }
            let result = Pin::new(&mut self.stream).poll_write(cx, &response[*written..]);
            let n = ready!(self.apply_timeout(cx, result))?;
            if n == 0 {
                return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
            }
            if let Some((_, written)) = &mut self.replacement {
                *written += n;
            }
        }
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for GuardedStream<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        let this = &mut *self;
        if this.replacement.is_none() {
            let Some(error) = replace_hyper_error(buf) else {
                let result = Pin::new(&mut this.stream).poll_write(cx, buf);
                return this.apply_timeout(cx, result);
            };
            if error.status == StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE {
                this.head_too_large = Some(error);
                return Poll::Ready(Ok(buf.len()));
            }
            this.counters.increment(error.code);
            this.replacement = Some((error.to_raw_response(), 0));
        }
        ready!(this.write_replacement(cx))?;
        Poll::Ready(Ok(buf.len()))
    }

    // Without vectored writes, hyper copies responses into a buffer that never shrinks.
    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let [first, ..] = bufs else {
            return Poll::Ready(Ok(0));
        };
        if self.replacement.is_some() || replace_hyper_error(first).is_some() {
            return self.poll_write(cx, first);
        }
        let this = &mut *self;
        let result = Pin::new(&mut this.stream).poll_write_vectored(cx, bufs);
        this.apply_timeout(cx, result)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for GuardedStream<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.unread.is_empty() {
            return Pin::new(&mut self.stream).poll_read(cx, buf);
        }
        let length = self.unread.len().min(buf.remaining());
        buf.put_slice(&self.unread.split_to(length));
        Poll::Ready(Ok(()))
    }
}

/// Returns a replacement if hyper generated `response`. Only hyper sends errors with an empty body.
fn replace_hyper_error(response: &[u8]) -> Option<ApiError> {
    let status = response
        .strip_prefix(b"HTTP/1.1 ")
        .or_else(|| response.strip_prefix(b"HTTP/1.0 "))?
        .get(..3)?;
    let empty = response.ends_with(b"\r\n\r\n")
        && response.windows(19).any(|w| w == b"content-length: 0\r\n");
    if !empty {
        return None;
    }

    match status {
        b"400" => Some(ApiError::new(
            StatusCode::BAD_REQUEST,
            "bad_request",
            "malformed HTTP/1 request; GET / lists all endpoints",
        )),
        b"414" => {
            let message = format!(
                "the URL is too long; the limit is {} bytes",
                limits::URL_BYTES_MAX
            );
            Some(ApiError::new(
                StatusCode::URI_TOO_LONG,
                "uri_too_long",
                message,
            ))
        }
        b"431" => {
            let message = format!(
                "the request headers are too large; the limit is {} bytes and 100 headers",
                limits::HEADER_BYTES_MAX
            );
            Some(ApiError::new(
                StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE,
                "head_too_large",
                message,
            ))
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_hyper_errors_are_replaced() {
        for (response, status) in [
            (
                "HTTP/1.1 400 Bad Request\r\ncontent-length: 0\r\ndate: now\r\n\r\n",
                Some(400),
            ),
            (
                "HTTP/1.1 431 Request Header Fields Too Large\r\nconnection: \
                 close\r\ncontent-length: 0\r\n\r\n",
                Some(431),
            ),
            (
                "HTTP/1.1 414 URI Too Long\r\ncontent-length: 0\r\n\r\n",
                Some(414),
            ),
            (
                "HTTP/1.1 400 Bad Request\r\ncontent-length: 05\r\n\r\n",
                None,
            ),
            ("HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n", None),
            (
                "HTTP/1.1 400 Bad Request\r\ncontent-length: 3\r\n\r\nabc",
                None,
            ),
            ("", None),
            ("HTTP/1.1 4", None),
        ] {
            assert_eq!(
                replace_hyper_error(response.as_bytes()).map(|r| r.status.as_u16()),
                status,
                "{response}"
            );
        }
    }
}
