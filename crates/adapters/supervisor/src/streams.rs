//! Relays the standard streams between a job and its client.

use crate::client::{CHUNK_BYTES, Notice, Order, Stream};
use crate::command::{self, Ends};
use crate::frame;
use parking_lot::Mutex;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::Errno;
use std::fs::File;
use std::io::{self, PipeReader, PipeWriter, Read, Write};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::thread::{self, JoinHandle};
use std::time::Duration;

const CTRL_C: u8 = 3;
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(30);
/// What is still relayed after the job's end. It is more than a pipe holds, and bounds the output of
/// a process that has survived.
const REMAINDER_BYTES_MAX: usize = 4 << 20;

/// The way to the client. Clones share it. Sending blocks while the client does not read.
#[derive(Clone)]
pub(crate) struct Outbox(Arc<Mutex<Option<File>>>);

impl Outbox {
    pub(crate) fn new(output: File) -> Outbox {
        Outbox(Arc::new(Mutex::new(Some(output))))
    }

    /// Sends a message, unless the client has gone.
    pub(crate) fn send(&self, notice: &Notice) {
        self.try_send(notice);
    }

    /// Sends a message, and returns whether the client is still there.
    pub(crate) fn try_send(&self, notice: &Notice) -> bool {
        let mut output = self.0.lock();
        output.take_if(|output| frame::write(output, notice).is_err());
        output.is_some()
    }

    pub(crate) fn close(&self) {
        self.0.lock().take();
    }
}

/// The threads that relay a job's streams.
pub(crate) struct Relay {
    /// `None` after the end of the input.
    input: Option<Sender<Vec<u8>>>,
    terminal: Option<File>,
    /// The thread of each output stream, and whether the client has closed that.
    outputs: Vec<(Stream, Arc<AtomicBool>, JoinHandle<()>)>,
    /// Closing it tells those threads that the job has ended.
    running: PipeWriter,
}

impl Relay {
    /// Starts the threads. There are none for a job that writes to a file.
    pub(crate) fn start(ends: Ends, outbox: &Outbox) -> io::Result<Relay> {
        let (has_ended, running) = io::pipe()?;
        let mut relay = Relay {
            input: None,
            terminal: None,
            outputs: Vec::new(),
            running,
        };
        let (input, outputs) = match ends {
            Ends::File(..) => return Ok(relay),
            Ends::Pipes {
                input,
                output,
                errors,
            } => (input, vec![(Stream::Out, output), (Stream::Err, errors)]),
            Ends::Terminal(terminal) => {
                relay.terminal = Some(terminal.try_clone()?);
                (terminal.try_clone()?, vec![(Stream::Out, terminal)])
            }
        };

        for (stream, file) in outputs {
            let is_closed = Arc::new(AtomicBool::new(false));
            let pump = Pump {
                stream,
                file,
                has_ended: has_ended.try_clone()?,
                is_closed: is_closed.clone(),
                outbox: outbox.clone(),
            };
            let thread = thread::Builder::new().spawn(|| pump.run())?;
            relay.outputs.push((stream, is_closed, thread));
        }

        let (sender, chunks) = channel();
        relay.input = Some(sender);
        let acknowledged = outbox.clone();
        thread::Builder::new().spawn(move || write_input(input, &chunks, &acknowledged))?;

        let outbox = outbox.clone();
        thread::Builder::new().spawn(move || {
            loop {
                thread::sleep(HEARTBEAT_INTERVAL);
                outbox.send(&Notice::Heartbeat);
            }
        })?;
        Ok(relay)
    }

    /// Returns whether an order types Ctrl-C on the job's terminal.
    pub(crate) fn is_ctrl_c(&self, order: &Order) -> bool {
        self.terminal.is_some() && matches!(order, Order::Input(keys) if keys.contains(&CTRL_C))
    }

    /// Acts on an order that concerns the streams.
    pub(crate) fn handle(&mut self, order: Order) {
        match (order, &self.input, &self.terminal) {
            (Order::Input(bytes), Some(input), _) => drop(input.send(bytes)),
            (Order::EndOfInput, ..) => self.input = None,
            (Order::Resize(size), _, Some(terminal)) => drop(command::resize(terminal, size)),
            (Order::Close(closed), ..) => {
                for (_, is_closed, _) in self.outputs.iter().filter(|(s, ..)| *s == closed) {
                    is_closed.store(true, Ordering::Relaxed);
                }
            }
            _ => {}
        }
    }

    /// Returns when the client has been sent all output of a job that has ended.
    pub(crate) fn finish(self) {
        drop(self.running);
        for (.., thread) in self.outputs {
            thread.join().ok();
        }
    }
}

fn write_input(mut input: File, chunks: &Receiver<Vec<u8>>, outbox: &Outbox) {
    for chunk in chunks {
        if input.write_all(&chunk).is_err() {
            return;
        }
        outbox.send(&Notice::Consumed(chunk.len()));
    }
}

/// Copies one output stream to the client.
struct Pump {
    stream: Stream,
    file: File,
    has_ended: PipeReader,
    /// If it is set, the pump closes its pipe, and the job gets SIGPIPE.
    is_closed: Arc<AtomicBool>,
    outbox: Outbox,
}

impl Pump {
    fn run(mut self) {
        let mut buffer = vec![0; CHUNK_BYTES];
        let mut remainder = 0;
        while remainder < REMAINDER_BYTES_MAX && !self.is_closed.load(Ordering::Relaxed) {
            // The kernel looks at them in order. A job can write and end between the two looks, so
            // only an empty file after the end means that nothing is left.
            let mut files = [
                PollFd::new(&self.has_ended, PollFlags::IN),
                PollFd::new(&self.file, PollFlags::IN),
            ];
            match poll(&mut files, None::<&Timespec>) {
                Err(Errno::INTR) => continue,
                Ok(_) if !files[1].revents().is_empty() => {}
                _ => return,
            }
            let has_ended = !files[0].revents().is_empty();

            let Ok(count @ 1..) = self.file.read(&mut buffer) else {
                return;
            };
            remainder += if has_ended { count } else { 0 };
            let bytes = buffer[..count].to_vec();
            self.outbox.send(&Notice::Output(self.stream, bytes));
        }
    }
}
