//! A bounded channel to the event loop, with an eventfd that wakes it from `poll`.

use peermon_platform::thread::{block_on, block_on_within};
use rustix::event::{EventfdFlags, eventfd};
use rustix::fd::{AsFd, BorrowedFd, OwnedFd};
use std::io;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::sync::mpsc;

/// The sending half. Clones share one queue.
#[derive(Debug)]
pub(crate) struct Sender<T> {
    queue: mpsc::Sender<T>,
    waker: Arc<OwnedFd>,
}

/// The receiving half, owned by the event loop.
#[derive(Debug)]
pub(crate) struct Mailbox<T> {
    queue: mpsc::Receiver<T>,
    /// The message that [`Mailbox::poll_ready`] has taken from the queue.
    next: Option<T>,
    waker: Arc<OwnedFd>,
}

impl<T> Clone for Sender<T> {
    fn clone(&self) -> Self {
        Sender {
            queue: self.queue.clone(),
            waker: Arc::clone(&self.waker),
        }
    }
}

/// Creates a channel that holds up to `capacity` messages.
pub(crate) fn mailbox<T>(capacity: usize) -> io::Result<(Sender<T>, Mailbox<T>)> {
    let (tx, rx) = mpsc::channel(capacity);
    let waker = Arc::new(eventfd(0, EventfdFlags::NONBLOCK | EventfdFlags::CLOEXEC)?);
    Ok((
        Sender {
            queue: tx,
            waker: Arc::clone(&waker),
        },
        Mailbox {
            queue: rx,
            next: None,
            waker,
        },
    ))
}

impl<T> Sender<T> {
    /// Sends without blocking. Returns `false` if the mailbox is full or closed.
    pub(crate) fn try_send(&self, message: T) -> bool {
        let sent = self.queue.try_send(message).is_ok();
        wake(&self.waker);
        sent
    }

    /// Sends a message, blocking while the mailbox is full. Returns `false` if it is closed.
    pub(crate) fn send(&self, message: T) -> bool {
        let sent = block_on(self.queue.send(message)).is_ok();
        wake(&self.waker);
        sent
    }

    /// Wakes the event loop without a message.
    pub(crate) fn wake(&self) {
        wake(&self.waker);
    }
}

fn wake(waker: &OwnedFd) {
    // The write can fail only if the eventfd is already readable.
    rustix::io::write(waker, &1u64.to_ne_bytes()).ok();
}

impl<T> Mailbox<T> {
    /// Returns the descriptor that becomes readable when a message arrives.
    pub(crate) fn waker(&self) -> BorrowedFd<'_> {
        self.waker.as_fd()
    }

    /// Clears the waker until the next message is sent.
    pub(crate) fn reset(&self) {
        rustix::io::read(&*self.waker, &mut [0u8; 8]).ok();
    }

    /// Sets the waker so that remaining messages are handled in the next iteration.
    pub(crate) fn wake(&self) {
        wake(&self.waker);
    }

    /// Returns the next message without blocking.
    pub(crate) fn try_recv(&mut self) -> Option<T> {
        self.next.take().or_else(|| self.queue.try_recv().ok())
    }

    /// Is ready when a message has arrived, or all senders are gone.
    pub(crate) fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        if self.next.is_none() {
            self.next = ready!(self.queue.poll_recv(cx));
        }
        Poll::Ready(())
    }

    /// Returns the next message, blocking for up to `timeout`.
    pub(crate) fn recv_timeout(&mut self, timeout: Duration) -> Option<T> {
        block_on_within(timeout, std::future::poll_fn(|cx| self.poll_ready(cx)));
        self.next.take()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rustix::event::{PollFd, PollFlags, Timespec, poll};

    fn is_readable(m: &Mailbox<u32>) -> bool {
        let mut fds = [PollFd::from_borrowed_fd(m.waker(), PollFlags::IN)];
        poll(
            &mut fds,
            Some(&Timespec {
                tv_sec: 0,
                tv_nsec: 0,
            }),
        )
        .expect("poll")
            == 1
    }

    #[test]
    fn send_wakes_receiver_and_respects_capacity() {
        let (sender, mut mailbox) = mailbox(2).expect("create mailbox");
        assert!(!is_readable(&mailbox));
        assert!(sender.try_send(1) && sender.try_send(2) && !sender.try_send(3));
        assert!(is_readable(&mailbox));
        mailbox.reset();
        assert!(!is_readable(&mailbox));
        assert_eq!(mailbox.try_recv(), Some(1));
        mailbox.wake();
        assert!(is_readable(&mailbox), "one message remains");
        assert_eq!((mailbox.try_recv(), mailbox.try_recv()), (Some(2), None));

        assert!(sender.try_send(4) && sender.try_send(5));
        let producer = std::thread::spawn(move || (sender.send(6), sender.send(7), sender.send(8)));
        let received = std::iter::from_fn(|| mailbox.recv_timeout(Duration::from_secs(30)));
        assert_eq!(received.take(3).collect::<Vec<_>>(), [4, 5, 6]);
        assert_eq!(mailbox.recv_timeout(Duration::from_secs(30)), Some(7));
        drop(mailbox);
        let (first, second, _) = producer.join().expect("producer exits");
        assert!(first && second);
    }
}
