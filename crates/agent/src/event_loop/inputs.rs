//! Waits for datagrams, messages, signals and address changes.

use super::network::Network;
use crate::process::clock::{self, timespec};
use crate::process::signals::{Signal, Signals};
use crate::threads::mailbox::Mailbox;
use crate::threads::message::Message;
use peermon_model::Instant;
use peermon_platform::thread::block_on_within;
use peermon_platform::{Machine, simulated};
use rustix::event::{PollFd, PollFlags, poll};
use std::future::poll_fn;
use std::task::{Context, Poll};
use std::time::Duration;

/// Maximum mailbox messages per iteration.
const MESSAGE_BATCH: usize = 16;
/// Maximum `poll` timeout. The timeout does not advance while the host is suspended.
const POLL_TIMEOUT_MAX: Duration = Duration::from_secs(1);

pub(super) struct Inputs {
    mailbox: Mailbox<Message>,
    signals: Option<Signals>,
}

impl Inputs {
    pub(super) fn new(mailbox: Mailbox<Message>, signals: Option<Signals>) -> Self {
        Inputs { mailbox, signals }
    }

    /// Blocks until an input is ready or `deadline` has passed.
    pub(super) fn wait(&mut self, network: &Network, deadline: Instant) -> Ready {
        let timeout = (deadline - clock::now()).min(POLL_TIMEOUT_MAX);
        if let Some(machine) = simulated() {
            let ready = poll_fn(|cx| self.poll_simulated(&*machine, cx));
            return block_on_within(timeout, ready).unwrap_or_default();
        }

        let timeout = timespec(timeout);
        let mut ready = Ready::default();

        let mut fds: Vec<PollFd<'_>> = Vec::with_capacity(16);
        let input = |fd| PollFd::from_borrowed_fd(fd, PollFlags::IN);
        fds.push(input(self.mailbox.waker()));
        let signals = self
            .signals
            .as_ref()
            .map(|s| (fds.len(), fds.push(input(s.fd()))).0);
        let watch = network
            .watch_fd()
            .map(|fd| (fds.len(), fds.push(input(fd))).0);
        let first_socket = fds.len();
        fds.extend(network.sockets().fds().map(input));

        if poll(&mut fds, Some(&timeout)).is_err() {
            // After `EINTR` or `ENOMEM`, try the inputs anyway. They are all non-blocking.
            return Ready {
                mailbox: true,
                signal: true,
                addresses: false,
                sockets: u32::MAX >> (32 - (fds.len() - first_socket)),
            };
        }

        let is_ready = |i: usize| !fds[i].revents().is_empty();
        ready.mailbox = is_ready(0);
        ready.signal = signals.is_some_and(is_ready);
        ready.addresses = watch.is_some_and(is_ready);
        for i in first_socket..fds.len() {
            ready.sockets |= u32::from(is_ready(i)) << (i - first_socket);
        }
        ready
    }

    fn poll_simulated(&mut self, machine: &dyn Machine, cx: &mut Context<'_>) -> Poll<Ready> {
        let ready = Ready {
            mailbox: self.mailbox.poll_ready(cx).is_ready(),
            sockets: machine.poll_datagram(cx).is_ready().into(),
            ..Ready::default()
        };
        if ready.mailbox || ready.sockets > 0 {
            Poll::Ready(ready)
        } else {
            Poll::Pending
        }
    }

    pub(super) fn take_signal(&mut self) -> Option<Signal> {
        self.signals.as_mut().and_then(Signals::take)
    }

    /// Takes a batch of messages. Any others make the next [`Inputs::wait`] return immediately.
    pub(super) fn take_messages(&mut self) -> Vec<Message> {
        self.mailbox.reset();
        let messages = std::iter::from_fn(|| self.mailbox.try_recv());
        let batch: Vec<_> = messages.take(MESSAGE_BATCH).collect();
        if batch.len() == MESSAGE_BATCH {
            self.mailbox.wake();
        }
        batch
    }
}

/// The inputs that are ready to read.
#[derive(Clone, Copy, Default, Debug)]
pub(super) struct Ready {
    pub(super) mailbox: bool,
    pub(super) signal: bool,
    pub(super) addresses: bool,
    /// One bit per socket (at most nine).
    sockets: u32,
}

impl Ready {
    pub(super) fn sockets(self) -> impl Iterator<Item = usize> {
        (0..32).filter(move |i| self.sockets >> i & 1 == 1)
    }
}
