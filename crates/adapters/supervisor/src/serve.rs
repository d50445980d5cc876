//! The course of one job: its checks, its start, the end of its processes, and its last report.

use crate::cgroup::Anchor;
use crate::client::{Excerpt, GREETING, Notice, Order, Refusal, RefusalKind, Stream};
use crate::command::{Ends, Prepared};
use crate::daemon::Verdict;
use crate::excerpt::Reader;
use crate::job::Job;
use crate::reporter::Reporter;
use crate::spec::Spec;
use crate::streams::{Outbox, Relay};
use crate::{cancel, frame};
use peermon_job_report::JobOutcome;
use rustix::process::{getpid, set_child_subreaper, setsid};
use signal_hook::consts::{SIGCHLD, SIGHUP, SIGINT, SIGQUIT, SIGTERM, SIGUSR1};
use signal_hook::iterator::Signals;
use std::fs::File;
use std::io::{self, BufReader, Write};
use std::net::{Ipv4Addr, TcpListener};
use std::os::fd::AsFd;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::thread;
use std::time::{Duration, Instant};

/// The time for which the outcome is offered to a daemon that is down.
const REPORT_TIME: Duration = Duration::from_hours(7 * 24);
/// The same after SIGTERM, so that the supervisor does not delay a shutdown.
const REPORT_TIME_AT_SHUTDOWN: Duration = Duration::from_secs(3);
/// The time between two looks at a file that is followed. inotify misses what another machine writes.
const FOLLOW_INTERVAL: Duration = Duration::from_millis(200);

enum Event {
    Order(Order),
    ClientGone,
    Signal(i32),
    /// The job has been cancelled.
    Cancel,
    /// The daemon needs no further report.
    Reported,
}

/// Serves the client on the standard streams, and returns when nothing is left to do.
pub(crate) fn run(id: &str, anchor: Option<&Anchor>) -> io::Result<()> {
    setsid()?;
    set_child_subreaper(Some(getpid()))?;
    let mut output = File::from(io::stdout().as_fd().try_clone_to_owned()?);
    let (sender, events) = listen()?;
    output.write_all(GREETING)?;

    let mut supervisor = Supervisor {
        id,
        outbox: Outbox::new(output),
        sender,
        events,
        is_reported: true,
        is_shutting_down: false,
    };
    match supervisor.next_order() {
        Some(Order::Prepare(spec)) => supervisor.run_job(*spec, anchor)?,
        Some(Order::Cancel(ids)) => supervisor.outbox.send(&Notice::Cancelled(cancel::run(ids))),
        Some(Order::Show(excerpt)) => {
            let error = supervisor.show(&excerpt).err();
            let reason = error.map(|error| error.to_string());
            supervisor.outbox.send(&Notice::Shown(reason));
        }
        _ => {}
    }
    supervisor.release_login()?;
    supervisor.await_report();
    Ok(())
}

/// Starts the threads that turn the client's orders and this process's signals into events.
fn listen() -> io::Result<(Sender<Event>, Receiver<Event>)> {
    let (sender, events) = channel();
    // A signal that has a handler here has its default effect in the job, even if the login ignored it.
    let mut signals = Signals::new([SIGCHLD, SIGHUP, SIGINT, SIGQUIT, SIGTERM, SIGUSR1])?;
    let signalled = sender.clone();
    thread::Builder::new().spawn(move || {
        for signal in signals.forever() {
            let is_cancel = signal == cancel::SIGNAL.as_raw();
            let event = if is_cancel {
                Event::Cancel
            } else {
                Event::Signal(signal)
            };
            signalled.send(event).ok();
        }
    })?;

    let mut input = BufReader::new(File::from(io::stdin().as_fd().try_clone_to_owned()?));
    let ordered = sender.clone();
    thread::Builder::new().spawn(move || {
        while let Ok(order) = frame::read(&mut input) {
            ordered.send(Event::Order(order)).ok();
        }
        ordered.send(Event::ClientGone).ok();
    })?;
    Ok((sender, events))
}

struct Supervisor<'a> {
    id: &'a str,
    outbox: Outbox,
    sender: Sender<Event>,
    events: Receiver<Event>,
    /// Whether the daemon has all that it needs.
    is_reported: bool,
    is_shutting_down: bool,
}

impl Supervisor<'_> {
    /// Waits for an order before the job's start. Returns `None` if the job must not start.
    fn next_order(&self) -> Option<Order> {
        loop {
            match self.events.recv().ok()? {
                Event::Order(order) => return Some(order),
                Event::Signal(SIGCHLD | SIGHUP) | Event::Reported => {}
                Event::ClientGone | Event::Signal(_) => return None,
                Event::Cancel => {
                    self.refuse(Refusal::new(RefusalKind::Cancelled, "cancelled"));
                    return None;
                }
            }
        }
    }

    fn refuse(&self, refusal: Refusal) {
        self.outbox.send(&Notice::Refused(refusal));
    }

    fn show(&self, excerpt: &Excerpt) -> io::Result<()> {
        let mut reader = Reader::open(excerpt)?;
        let mut follows = excerpt.follows;
        loop {
            while let Some(bytes) = reader.next()? {
                if !self.outbox.try_send(&Notice::Output(Stream::Out, bytes)) {
                    return Ok(());
                }
            }
            if !follows {
                return Ok(());
            }
            let event = self.events.recv_timeout(FOLLOW_INTERVAL);
            follows = matches!(event, Err(RecvTimeoutError::Timeout));
        }
    }

    fn run_job(&mut self, mut spec: Spec, anchor: Option<&Anchor>) -> io::Result<()> {
        let contact = spec.contact.take();
        // Without a record, nothing could show what a cgroup has counted.
        let anchor = anchor.filter(|_| contact.is_some());
        let prepared = match Prepared::new(self.id, spec, anchor) {
            Ok(prepared) => prepared,
            Err(refusal) => {
                self.refuse(refusal);
                return Ok(());
            }
        };
        let reporter = contact
            .map(|contact| Reporter::new(self.id, contact, prepared.output()))
            .transpose()?;
        if let Ok(port) = free_port() {
            self.outbox.send(&Notice::Port(port));
        }
        self.outbox.send(&Notice::Ready);
        let Some(Order::Go {
            needs_daemon,
            variables,
        }) = self.next_order()
        else {
            return Ok(());
        };

        if let Some(reporter) = &reporter
            && let Err(refusal) = reporter.ask_to_start(needs_daemon)
        {
            // The daemon may have saved a start without answering.
            reporter.report_end(JobOutcome::moved());
            self.refuse(refusal);
            return self.follow(reporter);
        }
        self.execute(prepared, variables, reporter.as_ref())
    }

    fn execute(
        &mut self,
        mut prepared: Prepared,
        variables: Vec<(String, String)>,
        reporter: Option<&Reporter>,
    ) -> io::Result<()> {
        let output = prepared.output();
        let time_limit = prepared.time_limit;
        let cgroup = prepared.cgroup.take();
        let (command, ends) = prepared.spawn(variables);
        if let Some(reporter) = reporter {
            let group = command.as_ref().map_or(0, |pid| pid.as_raw_pid());
            reporter.report_start(group.cast_unsigned());
            self.follow(reporter)?;
        }

        let file = match &ends {
            Ends::File(opened, _) => Some(opened.try_clone()?),
            Ends::Pipes { .. } | Ends::Terminal(_) => None,
        };
        self.outbox.send(&Notice::Started { output });
        if file.is_some() {
            self.release_login()?;
        }

        let mut relay = Relay::start(ends, &self.outbox)?;
        let mut remarks = Vec::new();
        let outcome = match command {
            Ok(command) => {
                let mut job = Job::new(command, time_limit);
                self.watch(&mut job, &mut relay, file.is_some());
                remarks.extend(job.remark(self.id));
                match &cgroup {
                    Some(cgroup) => job.outcome().with_usage(cgroup.usage()),
                    None => job.outcome(),
                }
            }
            Err(error) => {
                remarks.push(format!("cannot run the command: {error}"));
                // These are the statuses of a shell.
                JobOutcome::exited(if error.kind() == io::ErrorKind::NotFound {
                    127
                } else {
                    126
                })
            }
        };

        if outcome.usage.is_some_and(|usage| usage.oom_kills > Some(0)) {
            remarks.push(format!(
                "job {} ran out of memory, and the kernel killed processes of it",
                self.id
            ));
        }
        // Whoever sees the job end must find its file complete.
        let mut text = String::from_iter(remarks.iter().map(|text| format!("peermon: {text}\n")));
        if let Some(mut file) = file {
            text += &match outcome.exit_status {
                Some(status) => format!("peermon: job {} exited with status {status}\n", self.id),
                None => format!("peermon: job {} ended: {}\n", self.id, outcome.text),
            };
            file.write_all(text.as_bytes()).ok();
        }
        reporter.inspect(|reporter| reporter.report_end(outcome.clone()));

        relay.finish();
        if !text.is_empty() {
            let remarks = Notice::Output(Stream::Err, text.into_bytes());
            self.outbox.send(&remarks);
        }
        self.outbox.send(&Notice::Ended(outcome));
        Ok(())
    }

    /// Starts the thread that stays connected to the daemon.
    fn follow(&mut self, reporter: &Reporter) -> io::Result<()> {
        let reporter = reporter.clone();
        let sender = self.sender.clone();
        thread::Builder::new().spawn(move || {
            reporter.follow(|verdict| {
                let event = match verdict {
                    Verdict::Abort => Event::Order(Order::Abort),
                    _ => Event::Cancel,
                };
                sender.send(event).ok();
            });
            sender.send(Event::Reported).ok();
        })?;
        self.is_reported = false;
        Ok(())
    }

    /// Returns when all processes of the job have ended, or have survived SIGKILL.
    fn watch(&mut self, job: &mut Job, relay: &mut Relay, is_detached: bool) {
        while job.advance() {
            let timeout = job.deadline().map_or(Duration::MAX, time_until);
            match self.events.recv_timeout(timeout) {
                Ok(Event::Order(Order::Interrupt) | Event::Signal(SIGINT)) => job.interrupt(),
                Ok(Event::Order(Order::Abort)) => job.abort(),
                Ok(Event::Order(order)) => {
                    if relay.is_ctrl_c(&order) {
                        job.note_interrupt();
                    }
                    relay.handle(order);
                }
                Ok(Event::ClientGone) if !is_detached => job.end(JobOutcome::abandoned()),
                Ok(Event::Cancel) => job.end(JobOutcome::cancelled()),
                Ok(Event::Signal(SIGTERM)) => {
                    self.is_shutting_down = true;
                    let reason = "its node shut down, or its supervisor got SIGTERM";
                    job.end(JobOutcome::lost(reason));
                }
                Ok(Event::Reported) => self.is_reported = true,
                Ok(Event::ClientGone | Event::Signal(_)) | Err(_) => {}
            }
        }
    }

    /// Closes the streams of the login, which lets ssh exit.
    fn release_login(&self) -> io::Result<()> {
        self.outbox.close();
        let null = File::options().read(true).write(true).open("/dev/null")?;
        rustix::stdio::dup2_stdin(&null)?;
        rustix::stdio::dup2_stdout(&null)?;
        Ok(rustix::stdio::dup2_stderr(&null)?)
    }

    fn await_report(&mut self) {
        let ended = Instant::now();
        while !self.is_reported {
            let time = if self.is_shutting_down {
                REPORT_TIME_AT_SHUTDOWN
            } else {
                REPORT_TIME
            };
            match self.events.recv_timeout(time_until(ended + time)) {
                Ok(Event::Reported) | Err(_) => return,
                Ok(Event::Signal(SIGTERM)) => self.is_shutting_down = true,
                Ok(_) => {}
            }
        }
    }
}

fn free_port() -> io::Result<u16> {
    let listener = TcpListener::bind((Ipv4Addr::UNSPECIFIED, 0))?;
    Ok(listener.local_addr()?.port())
}

fn time_until(deadline: Instant) -> Duration {
    deadline.saturating_duration_since(Instant::now())
}
