//! Keeps the node's daemon informed about a job, through restarts of the daemon.

use crate::daemon::{self, Challenge, Contact, Proof, Report, Verdict};
use crate::frame;
use crate::process::ProcessId;
use crate::refusal::{Refusal, RefusalKind};
use parking_lot::Mutex;
use peermon_job_report::{JobOutcome, Launch};
use peermon_model::{Backoff, NodeId};
use rustix::rand::{GetRandomFlags, getrandom};
use std::io;
use std::os::unix::net::UnixStream;
use std::sync::Arc;
use std::thread::sleep;
use std::time::{Duration, Instant};

/// The time that the daemon has to agree to a start, which covers a restart.
const START_TIMEOUT: Duration = Duration::from_secs(10);
/// The pauses between attempts to connect.
const PAUSES: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(1));

/// The reports of one job. Clones share them.
#[derive(Clone)]
pub(crate) struct Reporter {
    node: NodeId,
    state: Arc<Mutex<State>>,
}

struct State {
    report: Report,
    started: Instant,
    ended: Option<Instant>,
    connection: Option<UnixStream>,
}

impl State {
    /// After a failure, the reader of the connection fails too, and connects again.
    fn send(&mut self) {
        self.report.seconds = self.started.elapsed().as_secs_f64();
        self.report.seconds_since_end = self.ended.map_or(0.0, |at| at.elapsed().as_secs_f64());
        if let Some(connection) = &mut self.connection {
            frame::write(connection, &self.report).ok();
        }
    }
}

impl Reporter {
    pub(crate) fn new(id: &str, contact: Contact, output: Option<String>) -> io::Result<Reporter> {
        let state = State {
            report: Report {
                id: id.into(),
                attempt: contact.attempt,
                supervisor: ProcessId::current(),
                output: output
                    .filter(|path| Launch::can_hold(path))
                    .unwrap_or_default(),
                ..Report::default()
            },
            started: Instant::now(),
            ended: None,
            connection: None,
        };
        Ok(Reporter {
            node: contact.node.parse().map_err(io::Error::other)?,
            state: Arc::new(Mutex::new(state)),
        })
    }

    /// Asks the daemon whether the job may start. Unless `needs_daemon`, it may if there is none.
    pub(crate) fn ask_to_start(&self, needs_daemon: bool) -> Result<(), Refusal> {
        let asked = Instant::now();
        let mut pauses = PAUSES;
        let refusal = |kind, reason: &str| Err(Refusal::new(kind, reason));
        loop {
            self.state.lock().started = Instant::now();
            match self
                .connect()
                .and_then(|mut daemon| frame::read(&mut daemon))
            {
                Ok(Verdict::Proceed) => return Ok(()),
                Ok(Verdict::Cancel) => return refusal(RefusalKind::Cancelled, "cancelled"),
                Ok(_) => return refusal(RefusalKind::Grant, "the job's grant has expired"),
                Err(_) => self.state.lock().connection = None,
            }
            if !needs_daemon {
                return Ok(());
            }
            if asked.elapsed() > START_TIMEOUT {
                return refusal(RefusalKind::Grant, "its daemon does not answer the job");
            }
            sleep(pauses.next_delay());
        }
    }

    pub(crate) fn report_start(&self, group: u32) {
        let mut state = self.state.lock();
        state.report.group = Some(group);
        state.send();
    }

    pub(crate) fn report_end(&self, outcome: JobOutcome) {
        let mut state = self.state.lock();
        state.report.outcome = Some(outcome);
        state.ended = Some(Instant::now());
        state.send();
    }

    /// Stays connected until the daemon has saved the outcome, or has no use for it. Call it after a
    /// report of the start or of the end. `on_end` gets each verdict that ends the job.
    pub(crate) fn follow(&self, on_end: impl Fn(Verdict)) {
        let mut pauses = PAUSES;
        let mut connection = match &self.state.lock().connection {
            Some(connection) => connection.try_clone(),
            None => Err(io::ErrorKind::NotConnected.into()),
        };
        loop {
            if let Ok(mut daemon) = connection {
                daemon.set_read_timeout(None).ok();
                while let Ok(verdict) = frame::read(&mut daemon) {
                    match verdict {
                        Verdict::Proceed => pauses = PAUSES,
                        Verdict::Cancel | Verdict::Abort => on_end(verdict),
                        Verdict::Saved | Verdict::Unknown => return,
                    }
                }
            }
            self.state.lock().connection = None;
            sleep(pauses.next_delay());
            connection = self.connect();
        }
    }

    /// Connects, checks that the listener is the node's daemon, and sends it the report.
    fn connect(&self) -> io::Result<UnixStream> {
        let mut daemon = UnixStream::connect_addr(&daemon::address(self.node)?)?;
        daemon.set_read_timeout(Some(START_TIMEOUT))?;
        let mut challenge = Challenge(Default::default());
        getrandom(&mut challenge.0, GetRandomFlags::empty())?;
        frame::write(&mut daemon, &challenge)?;
        let Proof(signature) = frame::read(&mut daemon)?;
        if !peermon_trust::verify(&self.node, &challenge.message(), &signature) {
            return Err(io::ErrorKind::PermissionDenied.into());
        }

        let mut state = self.state.lock();
        state.connection = Some(daemon.try_clone()?);
        state.send();
        Ok(daemon)
    }
}
