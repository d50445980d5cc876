//! The two directions of an HTTP/2 stream, with their buffers charged to a [`Meter`].

use crate::budget::{Buffer, Meter};
use crate::limits::{SEND_BUFFER_BYTES, STREAM_BYTES, STREAM_WINDOW};
use bytes::Bytes;
use futures_util::stream::{self, BoxStream, StreamExt};
use h2::{RecvStream, SendStream};
use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use tokio::io::{AsyncWrite, Join};
use tokio::sync::mpsc;
use tokio_util::io::StreamReader;
use tokio_util::task::AbortOnDropHandle;

/// The data that a peer sends on a stream.
pub(crate) type Incoming = StreamReader<BoxStream<'static, io::Result<Bytes>>, Bytes>;

/// A tunnel.
pub(crate) type Duplex = Join<Incoming, Outgoing>;

/// Starts to receive `body`. `guard` is kept for as long as the result.
///
/// Data is copied as soon as it arrives, even if nobody reads it, because a frame of one byte would
/// otherwise keep a whole read buffer allocated. The peer may send more only once it has been read.
pub(crate) fn receive(body: RecvStream, meter: &Meter, guard: impl Send + 'static) -> Incoming {
    let (sender, mut receiver) = mpsc::channel(1);
    let task_meter = meter.clone();
    let task = AbortOnDropHandle::new(meter.spawn(async move {
        let end = forward(body, &task_meter, &sender).await;
        sender.send(end.map(|()| None)).await.ok();
    }));

    let chunks = stream::poll_fn(move |cx| {
        let _kept = (&task, &guard);
        let message = ready!(receiver.poll_recv(cx));
        let message = message.unwrap_or_else(|| Err(io::ErrorKind::ConnectionAborted.into()));
        Poll::Ready(message.transpose())
    });
    StreamReader::new(chunks.fuse().boxed())
}

/// Passes on whatever has arrived each time the reader has room, until the stream ends.
async fn forward(
    mut body: RecvStream,
    meter: &Meter,
    reader: &mpsc::Sender<io::Result<Option<Bytes>>>,
) -> io::Result<()> {
    let _charge = meter.charge(STREAM_BYTES)?;
    let mut unread = Buffer::new(meter)?;
    let end = loop {
        tokio::select! {
            biased;
            Ok(room) = reader.reserve(), if !unread.as_ref().is_empty() => {
                let chunk = std::mem::replace(&mut unread, Buffer::new(meter)?);
                body.flow_control().release_capacity(chunk.as_ref().len()).ok();
                room.send(Ok(Some(Bytes::from_owner(chunk))));
            }
            data = body.data() => match data {
                Some(Ok(data)) => unread.extend(&data, STREAM_WINDOW as usize)?,
                Some(Err(error)) => break Err(io::Error::other(error)),
                None => break Ok(()),
            }
        }
    };

    if !unread.as_ref().is_empty() {
        reader.send(Ok(Some(Bytes::from_owner(unread)))).await.ok();
    }
    end
}

/// The data that this node sends on a stream.
pub(crate) struct Outgoing {
    stream: SendStream<Bytes>,
    meter: Meter,
}

impl Outgoing {
    pub(crate) fn new(stream: SendStream<Bytes>, meter: &Meter) -> Self {
        Outgoing {
            stream,
            meter: meter.clone(),
        }
    }

    /// Queues `bytes`, which stay charged until they have been sent.
    pub(crate) fn send(&mut self, bytes: Vec<u8>) -> io::Result<()> {
        self.queue(bytes, false)
    }

    /// Like [`Outgoing::send`], and ends the stream.
    pub(crate) fn finish(&mut self, bytes: Vec<u8>) -> io::Result<()> {
        self.queue(bytes, true)
    }

    /// Waits until the peer has room for more than what is queued.
    pub(crate) async fn ready(&mut self) -> io::Result<()> {
        poll_fn(|cx| self.poll_ready(cx)).await
    }

    /// Waits until the peer cancels the stream, or the connection fails.
    pub(crate) async fn cancelled(&mut self) {
        poll_fn(|cx| self.stream.poll_reset(cx)).await.ok();
    }

    fn queue(&mut self, bytes: Vec<u8>, is_last: bool) -> io::Result<()> {
        let bytes = self.meter.hold(bytes)?;
        let queued = self.stream.send_data(bytes, is_last);
        queued.map_err(io::Error::other)
    }

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.stream.reserve_capacity(1);
        while self.stream.capacity() == 0 {
            let capacity = ready!(self.stream.poll_capacity(cx));
            let capacity = capacity.ok_or(io::Error::from(io::ErrorKind::BrokenPipe))?;
            capacity.map_err(io::Error::other)?;
        }
        self.stream.reserve_capacity(0);
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Outgoing {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        ready!(self.poll_ready(cx))?;
        let count = bytes.len().min(SEND_BUFFER_BYTES);
        Poll::Ready(self.send(bytes[..count].to_vec()).map(|()| count))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(self.finish(Vec::new()))
    }
}
