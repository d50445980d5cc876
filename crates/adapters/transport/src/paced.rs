//! Keeps the queues inside the HTTP/2 library short, because they are not charged to a budget.
//!
//! The library reads for as long as the socket has data, and flow control covers neither headers
//! nor the cost of small frames. [`Paced`] gives it one frame at a time, so that each is handled
//! and charged before the next one arrives.

use crate::budget::Meter;
use crate::limits::{HEADER_BYTES_MAX, PING_INTERVAL, PING_TIMEOUT, SLOT_BYTES};
use h2::{Ping, PingPong};
use parking_lot::Mutex;
use std::future::poll_fn;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Instant, timeout, timeout_at};

/// What a client sends before its first frame (RFC 9113, section 3.4).
pub(crate) const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
pub(crate) const FRAME_HEADER_BYTES: usize = 9;
pub(crate) const HEADERS: u8 = 1;
const CONTINUATION: u8 = 9;
/// At least the size of a frame that the library sends in reply to one, such as a reset.
const REPLY_BYTES: usize = 32;

/// A stream of HTTP/2 frames that yields to other tasks after each frame it reads.
pub(crate) struct Paced<T> {
    io: T,
    meter: Meter,
    position: Position,
    activity: Activity,
    is_write_blocked: bool,
    /// The replies that may be queued because the peer sends without reading, and their peak.
    backlog: usize,
    backlog_peak: usize,
}

enum Position {
    Header([u8; FRAME_HEADER_BYTES], usize),
    /// The bytes that remain.
    Payload(usize),
}

impl<T> Paced<T> {
    /// Wraps a stream whose first frame follows `preface`.
    pub(crate) fn new(io: T, preface: &[u8], meter: &Meter) -> Self {
        Paced {
            io,
            meter: meter.clone(),
            position: Position::Payload(preface.len()),
            activity: Activity(Arc::new(Mutex::new(Instant::now()))),
            is_write_blocked: false,
            backlog: 0,
            backlog_peak: 0,
        }
    }

    pub(crate) fn activity(&self) -> Activity {
        self.activity.clone()
    }

    /// Checks and accounts for a frame, and returns the length of its payload.
    fn begin_frame(&mut self, header: [u8; FRAME_HEADER_BYTES]) -> io::Result<usize> {
        let [high, middle, low, kind, ..] = header;
        let length = u32::from_be_bytes([0, high, middle, low]);
        if kind == CONTINUATION || (kind == HEADERS && length > HEADER_BYTES_MAX) {
            self.meter.count("peer.dropped.oversized");
            return Err(io::Error::other("the headers are too large"));
        }

        *self.activity.0.lock() = Instant::now();
        self.backlog += usize::from(self.is_write_blocked);
        if self.backlog > self.backlog_peak {
            self.backlog_peak = self.backlog;
            self.meter.grow(SLOT_BYTES)?;
        }
        Ok(length as usize)
    }

    fn record_write(&mut self, result: Poll<io::Result<usize>>) -> Poll<io::Result<usize>> {
        self.is_write_blocked = result.is_pending();
        if let Poll::Ready(Ok(bytes)) = &result {
            self.backlog = self.backlog.saturating_sub(bytes / REPLY_BYTES);
        }
        result
    }
}

impl<T: AsyncRead + Unpin> AsyncRead for Paced<T> {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        if this.meter.closed().is_cancelled() {
            return Poll::Ready(Err(io::ErrorKind::ConnectionAborted.into()));
        }
        let wanted = match this.position {
            Position::Payload(0) => {
                this.position = Position::Header([0; _], 0);
                cx.waker().wake_by_ref();
                return Poll::Pending;
            }
            Position::Payload(remaining) => remaining,
            Position::Header(_, filled) => FRAME_HEADER_BYTES - filled,
        };

        let wanted = wanted.min(buffer.remaining());
        let mut part = ReadBuf::new(buffer.initialize_unfilled_to(wanted));
        ready!(Pin::new(&mut this.io).poll_read(cx, &mut part))?;
        let count = part.filled().len();
        this.position = match this.position {
            Position::Payload(remaining) => Position::Payload(remaining - count),
            Position::Header(mut header, filled) => {
                header[filled..filled + count].copy_from_slice(part.filled());
                match filled + count {
                    FRAME_HEADER_BYTES => Position::Payload(this.begin_frame(header)?),
                    filled => Position::Header(header, filled),
                }
            }
        };
        buffer.advance(count);
        Poll::Ready(Ok(()))
    }
}

impl<T: AsyncWrite + Unpin> AsyncWrite for Paced<T> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let result = Pin::new(&mut self.io).poll_write(cx, bytes);
        self.record_write(result)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let result = Pin::new(&mut self.io).poll_write_vectored(cx, slices);
        self.record_write(result)
    }

    fn is_write_vectored(&self) -> bool {
        self.io.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let result = Pin::new(&mut self.io).poll_flush(cx);
        self.is_write_blocked = result.is_pending();
        result
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_shutdown(cx)
    }
}

/// When a connection last received a frame.
#[derive(Clone)]
pub(crate) struct Activity(Arc<Mutex<Instant>>);

impl Activity {
    /// Pings the peer whenever it is silent. Returns when it fails to answer.
    ///
    /// Poll it in the task that reads the connection. Each frame then puts off the timer, which wakes nobody while
    /// frames arrive.
    pub(crate) async fn keep_alive(self, mut pings: PingPong) -> io::Error {
        loop {
            let last = *self.0.lock();
            if last.elapsed() < PING_INTERVAL {
                let has_frame = poll_fn(|_| match *self.0.lock() == last {
                    true => Poll::Pending,
                    false => Poll::Ready(()),
                });
                timeout_at(last + PING_INTERVAL, has_frame).await.ok();
                continue;
            }
            match timeout(PING_TIMEOUT, pings.ping(Ping::opaque())).await {
                Ok(Ok(_)) => {}
                Ok(Err(error)) => return io::Error::other(error),
                Err(elapsed) => return elapsed.into(),
            }
        }
    }
}
