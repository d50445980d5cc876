//! Runs hyper on the calling thread.
//!
//! A tokio runtime would cost each subscription either four more file descriptors or a hand-over
//! between threads. With one socket per connection, `poll(2)` is all that is needed.

use hyper::rt::ReadBufCursor;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::{Errno, retry_on_intr};
use rustix::net::{RecvFlags, SendFlags, recv, send};
use rustls::{ClientConnection, StreamOwned};
use std::io::{self, ErrorKind, Read, Write};
use std::os::fd::OwnedFd;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker};
use std::time::Instant;

/// A connected socket on which no operation blocks. Clones refer to the same socket.
#[derive(Clone)]
pub(crate) struct Socket(Arc<State>);

struct State {
    fd: OwnedFd,
    woken: AtomicBool,
    wants_read: AtomicBool,
    wants_write: AtomicBool,
}

impl Socket {
    pub(crate) fn new(fd: OwnedFd) -> Socket {
        Socket(Arc::new(State {
            fd,
            woken: false.into(),
            wants_read: false.into(),
            wants_write: false.into(),
        }))
    }

    /// Polls `step`, which may wait for nothing but this socket, at least once and until it is
    /// ready. Fails with [`ErrorKind::TimedOut`] at `deadline`.
    pub(crate) fn block_on<T>(
        &self,
        deadline: Instant,
        mut step: impl FnMut(&mut Context<'_>) -> Poll<io::Result<T>>,
    ) -> io::Result<T> {
        let state = &self.0;
        let waker = Waker::from(state.clone());
        loop {
            state.woken.store(false, Ordering::Relaxed);
            if let Poll::Ready(result) = step(&mut Context::from_waker(&waker)) {
                return result;
            }
            if state.woken.load(Ordering::Relaxed) {
                continue;
            }

            let remaining = deadline.checked_duration_since(Instant::now());
            let timeout = Timespec::try_from(remaining.ok_or(ErrorKind::TimedOut)?).ok();
            let mut flags = PollFlags::empty();
            flags.set(PollFlags::IN, state.wants_read.load(Ordering::Relaxed));
            flags.set(PollFlags::OUT, state.wants_write.load(Ordering::Relaxed));
            match poll(&mut [PollFd::new(&state.fd, flags)], timeout.as_ref()) {
                Ok(_) | Err(Errno::INTR) => {}
                Err(error) => return Err(error.into()),
            }
        }
    }

    /// Returns the stream for hyper, after completing the handshake of `tls`, if any.
    pub(crate) fn io(&self, tls: Option<ClientConnection>, deadline: Instant) -> io::Result<Io> {
        let mut socket = self.clone();
        let Some(mut tls) = tls else {
            return Ok(Io(Box::new(socket)));
        };
        while tls.is_handshaking() {
            self.block_on(deadline, |_| to_poll(tls.complete_io(&mut socket)))?;
        }
        Ok(Io(Box::new(StreamOwned::new(tls, socket))))
    }
}

impl Wake for State {
    fn wake(self: Arc<Self>) {
        self.woken.store(true, Ordering::Relaxed);
    }
}

impl Read for Socket {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let result = retry_on_intr(|| recv(&self.0.fd, &mut *buffer, RecvFlags::DONTWAIT));
        self.0
            .wants_read
            .store(result == Err(Errno::AGAIN), Ordering::Relaxed);
        Ok(result?.0)
    }
}

impl Write for Socket {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let flags = SendFlags::DONTWAIT | SendFlags::NOSIGNAL;
        let result = retry_on_intr(|| send(&self.0.fd, bytes, flags));
        self.0
            .wants_write
            .store(result == Err(Errno::AGAIN), Ordering::Relaxed);
        Ok(result?)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// A plain or encrypted stream that must be polled inside [`Socket::block_on`].
pub(crate) struct Io(Box<dyn Stream>);

trait Stream: Read + Write + Send {}
impl<T: Read + Write + Send> Stream for T {}

impl hyper::rt::Read for Io {
    fn poll_read(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
        mut cursor: ReadBufCursor<'_>,
    ) -> Poll<io::Result<()>> {
        let mut buffer = [0; 16 * 1024];
        let room = cursor.remaining().min(buffer.len());
        to_poll(self.0.read(&mut buffer[..room])).map_ok(|read| cursor.put_slice(&buffer[..read]))
    }
}

impl hyper::rt::Write for Io {
    fn poll_write(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        to_poll(self.0.write(bytes))
    }

    fn poll_flush(mut self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        to_poll(self.0.flush())
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}

fn to_poll<T>(result: io::Result<T>) -> Poll<io::Result<T>> {
    match result {
        Err(error) if error.kind() == ErrorKind::WouldBlock => Poll::Pending,
        result => Poll::Ready(result),
    }
}
