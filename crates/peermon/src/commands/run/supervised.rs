//! Talks to the supervisor of a job on one node; see [`peermon_supervisor::client`].

use super::login::{Login, LoginError, Route, Stopper};
use super::session::{End, Event, Events, Lines, Obstacle, Streams};
use super::terminal::RawTerminal;
use crate::Failure;
use peermon_jobs::api::{JobOutcome, SetbackCause};
use peermon_supervisor::client::{
    CHUNK_BYTES, INPUT_BYTES_MAX, Notice, Order, Refusal, RefusalKind, Stream,
};
use peermon_supervisor::{Spec, frame};
use rustix::event::{PollFd, PollFlags, poll};
use rustix::io::Errno;
use std::io::{self, Write};
use std::os::fd::{AsFd, BorrowedFd};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::thread;

/// What closes a hung connection from a terminal, as in ssh.
const ESCAPE: &[u8] = b"\r~.";

/// The way to a supervisor. Dropping it closes the connection, which ends a job that is not detached.
pub(super) struct Link(Sender<Option<Order>>);

impl Link {
    /// Logs in and prepares the job in the background.
    pub(super) fn open(
        route: Route,
        id: String,
        spec: Spec,
        streams: Streams,
        stopper: Stopper,
        events: Events,
    ) -> Link {
        let (orders, outbox) = channel();
        let link = Link(orders.clone());
        let conversation = Conversation {
            has_terminal: matches!(spec.streams, peermon_supervisor::Streams::Terminal(_)),
            streams,
            orders,
            events,
        };
        link.send(Order::Prepare(spec.into()));
        thread::spawn(move || match route.log_in(&id, &stopper) {
            Ok(login) => conversation.run(login, outbox),
            Err(error) => conversation
                .events
                .send(Event::End(End::NotStarted(error.into()))),
        });
        link
    }

    pub(super) fn send(&self, order: Order) {
        self.0.send(Some(order)).ok();
    }
}

impl Drop for Link {
    fn drop(&mut self) {
        self.0.send(None).ok();
    }
}

struct Conversation {
    streams: Streams,
    has_terminal: bool,
    orders: Sender<Option<Order>>,
    events: Events,
}

impl Conversation {
    fn run(&self, login: Login, outbox: Receiver<Option<Order>>) {
        let Login {
            mut input,
            mut output,
            ssh,
        } = login;
        thread::spawn(move || {
            let mut orders = outbox.into_iter().map_while(|order| order);
            orders.try_for_each(|order| frame::write(&mut input, &order))
        });

        let end = self.listen(&mut output);
        self.orders.send(None).ok();
        match end {
            Some(end) => {
                self.events.send(Event::End(end));
                ssh.wait();
            }
            None => {
                let reason = ssh.into_error("the connection was lost", &[]).reason;
                self.events.send(Event::End(End::Disconnected(reason)));
            }
        }
    }

    /// Returns the supervisor's last word, or `None` if the connection ends before it.
    fn listen(&self, output: &mut impl io::Read) -> Option<End> {
        let sink = |is_stderr| -> Option<Box<dyn Write>> {
            Some(match self.streams {
                Streams::Lines => Box::new(Lines::new(&self.events, is_stderr)),
                Streams::Attached if is_stderr => Box::new(Unbuffered(io::stderr())),
                Streams::Attached => Box::new(Unbuffered(io::stdout())),
            })
        };
        let mut sinks = [sink(false), sink(true)];
        let (consumed, acknowledgements) = channel();
        let mut acknowledgements = Some(acknowledgements);

        loop {
            match frame::read(output).ok()? {
                Notice::Port(port) => self.events.send(Event::Port(port)),
                Notice::Ready => self.events.send(Event::Ready),
                Notice::Refused(refusal) => return Some(refused(refusal)),
                Notice::Started { output: Some(file) } => {
                    self.events.send(Event::Started(Some(file)));
                    return Some(End::Detached);
                }
                Notice::Started { output: None } => {
                    self.events.send(Event::Started(None));
                    // This precedes the first output and input, which the terminal would translate again.
                    let terminal = self.streams.has_terminal().then(RawTerminal::enter);
                    if let Some(terminal) = terminal.flatten() {
                        self.events.send(Event::Terminal(terminal));
                    }
                    self.pass_input(acknowledgements.take()?);
                }
                Notice::Output(stream, bytes) => {
                    self.write(
                        &mut sinks[usize::from(stream == Stream::Err)],
                        stream,
                        &bytes,
                    );
                }
                Notice::Consumed(count) => drop(consumed.send(count)),
                Notice::Ended(outcome) => return Some(End::Outcome(outcome)),
                Notice::Heartbeat | Notice::Cancelled(_) | Notice::Shown(_) => {}
            }
        }
    }

    fn write(&self, sink: &mut Option<Box<dyn Write>>, stream: Stream, bytes: &[u8]) {
        let Some(Err(error)) = sink.as_mut().map(|sink| sink.write_all(bytes)) else {
            return;
        };
        *sink = None;
        match error.kind() {
            io::ErrorKind::BrokenPipe => drop(self.orders.send(Some(Order::Close(stream)))),
            _ => self.events.send(Event::Failed(error.into())),
        }
    }

    /// Until the job has started, another node can still take it and its input.
    fn pass_input(&self, acknowledgements: Receiver<usize>) {
        let orders = self.orders.clone();
        if !self.streams.has_input() {
            orders.send(Some(Order::EndOfInput)).ok();
            return;
        }
        let mut typed = self.has_terminal.then(Vec::new);
        let events = self.events.clone();
        thread::spawn(move || {
            let mut unconsumed = 0;
            loop {
                while unconsumed + CHUNK_BYTES > INPUT_BYTES_MAX {
                    unconsumed -= acknowledgements.recv().ok()?;
                }
                let mut bytes = vec![0; CHUNK_BYTES];
                let read = |stdin: BorrowedFd<'_>| rustix::io::read(stdin, &mut bytes[..]);
                // An error also ends the input: `nohup` leaves one that cannot be read.
                let Ok(count @ 1..) = when_ready(io::stdin().as_fd(), PollFlags::IN, read) else {
                    return orders.send(Some(Order::EndOfInput)).ok();
                };
                bytes.truncate(count);
                if let Some(typed) = &mut typed {
                    typed.drain(..typed.len().saturating_sub(ESCAPE.len()));
                    typed.extend(&bytes);
                    if typed.ends_with(ESCAPE) {
                        events.send(Event::Failed(Failure::new("closed the connection")));
                    }
                }
                unconsumed += count;
                orders.send(Some(Order::Input(bytes))).ok()?;
            }
        });
    }
}

fn refused(refusal: Refusal) -> End {
    let cause = match refusal.kind {
        RefusalKind::Cancelled => return End::Outcome(JobOutcome::cancelled()),
        RefusalKind::Grant => None,
        RefusalKind::Place => Some(SetbackCause::Place),
    };
    End::NotStarted(Obstacle {
        details: refusal.path.unwrap_or_default(),
        ..Obstacle::new(cause, refusal.reason)
    })
}

impl From<LoginError> for Obstacle {
    fn from(error: LoginError) -> Obstacle {
        Obstacle {
            details: error.messages,
            ..Obstacle::new(Some(SetbackCause::Login), error.reason)
        }
    }
}

/// A standard stream without Rust's buffer.
struct Unbuffered<T>(T);

impl<T: AsFd> Write for Unbuffered<T> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        Ok(when_ready(self.0.as_fd(), PollFlags::OUT, |fd| {
            rustix::io::write(fd, bytes)
        })?)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Reads or writes a stream that another program may have made non-blocking.
fn when_ready(
    stream: BorrowedFd<'_>,
    flags: PollFlags,
    mut transfer: impl FnMut(BorrowedFd<'_>) -> Result<usize, Errno>,
) -> Result<usize, Errno> {
    loop {
        match transfer(stream) {
            Err(Errno::AGAIN) => drop(poll(&mut [PollFd::new(&stream, flags)], None)),
            Err(Errno::INTR) => {}
            result => return result,
        }
    }
}
