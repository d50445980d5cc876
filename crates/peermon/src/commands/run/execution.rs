//! Starts a job on the nodes that it has got, and follows it to its end.
//!
//! Each node's part logs in and becomes ready by itself. The parts of a job that has chosen its nodes
//! then start together, so a node that fails can still be replaced, or the whole job can wait again.

use super::guard::Guard;
use super::login::{Route, Stopper};
use super::plain::Plain;
use super::printer::Printer;
use super::ranks::Ranks;
use super::session::{EVENT_QUEUE_CAPACITY, End, Event, Events, Obstacle};
use super::supervised::Link;
use super::targets::{Job, Placement, Target, cancelled, outcome_of};
use super::terminal::RawTerminal;
use super::{remote, surroundings};
use crate::Failure;
use crate::gpu_claims::{shell_prefix, variables};
use crate::hosts::host_of_each;
use crate::output::Output;
use crate::ssh_log::UNREACHABLE_MAX;
use peermon_api::{BestNode, ConnectionExt, Error};
use peermon_jobs::api::{JobEnding, JobOutcome, PartStep, SetbackCause};
use peermon_supervisor::client::Order;
use peermon_supervisor::daemon::Contact;
use signal_hook::consts::SIGINT;
use std::ffi::OsString;
use std::sync::atomic::Ordering;
use std::sync::mpsc::{SyncSender, sync_channel};
use std::time::{Duration, Instant};

/// Maximum delay before a signal is noticed.
const SIGNAL_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Closing terminals and `timeout` signal twice within this time.
const REPEATED_SIGNAL_TIME: Duration = Duration::from_millis(500);
/// The time for an ssh without a supervisor to restore the terminal and exit after SIGTERM.
const SSH_EXIT_TIMEOUT: Duration = Duration::from_secs(1);
/// The least time between two reports that nothing waits for, and between attempts to reach the daemon.
const REPORT_INTERVAL: Duration = Duration::from_millis(500);
/// A third of the time for which a node keeps a grant whose job has not started.
const RENEWAL_INTERVAL: Duration = Duration::from_secs(10);
/// The time for a supervisor to become ready. The node's home directories may hang.
const LOGIN_TIMEOUT: Duration = Duration::from_mins(2);
/// The time for which a user in the foreground waits for a daemon that must answer.
const DAEMON_TIMEOUT: Duration = Duration::from_secs(30);

/// What has come of an [`Execution`].
pub(super) enum Conclusion {
    /// Nothing has run, and the job must wait for other nodes.
    WaitAgain,
    /// How each node's part has ended, or `None` where it has not.
    Ended(Vec<(BestNode, Option<End>)>),
}

#[derive(Debug)]
enum Stage {
    /// It waits for one of the `--parallel` sessions.
    Queued,
    LoggingIn(Instant),
    Ready(Instant),
    /// Its supervisor has been told to start, with the agreement of its daemon or without.
    Released {
        needs_daemon: bool,
    },
    /// The connection was lost then, for this reason. Only its daemon knows whether it has started.
    Doubted(Instant, String),
    Running,
    Ended(End),
}

struct Part {
    target: Target,
    host: Result<String, Error>,
    stage: Stage,
    link: Option<Link>,
    stopper: Stopper,
    /// A TCP port that is free on its node.
    port: Option<u16>,
}

impl Part {
    fn is_unreleased(&self) -> bool {
        matches!(
            self.stage,
            Stage::Queued | Stage::LoggingIn(_) | Stage::Ready(_)
        )
    }

    fn has_session(&self) -> bool {
        !matches!(self.stage, Stage::Queued | Stage::Ended(_))
    }

    fn close(&mut self) {
        self.stopper.stop();
        self.link = None;
    }
}

/// A job whose nodes have been chosen.
pub(super) struct Execution<'a, 'b> {
    job: &'a mut Job<'b>,
    parts: Vec<Part>,
    printer: Printer,
    guard: Option<Guard>,
    terminal: Option<RawTerminal>,
    /// The names of the nodes that have been replaced.
    replaced: Vec<String>,
    has_released: bool,
    /// Whether the parts of a coupled job have been told to start, so that its nodes cannot change any more.
    is_bound: bool,
    is_aborted: bool,
    must_wait: bool,
    interrupted: Option<Instant>,
    /// When the daemon may next be called, and when the grants are next renewed.
    call_at: Instant,
    renew_at: Instant,
}

impl<'a, 'b> Execution<'a, 'b> {
    pub(super) fn new(job: &'a mut Job<'b>, targets: Vec<Target>) -> Self {
        let nodes = Vec::from_iter(targets.iter().map(|target| target.node.clone()));
        let hosts = host_of_each(job.api, &nodes, job.args.addresses);
        Execution {
            printer: Printer::new(job.args, job.record.id(), &nodes),
            parts: targets
                .into_iter()
                .zip(hosts)
                .map(|(target, host)| new_part(target, host))
                .collect(),
            guard: job.spec.is_none().then(Guard::spawn),
            job,
            terminal: None,
            replaced: Vec::new(),
            has_released: false,
            is_bound: false,
            is_aborted: false,
            must_wait: false,
            interrupted: None,
            call_at: Instant::now(),
            renew_at: Instant::now() + RENEWAL_INTERVAL,
        }
    }

    /// Runs the job. Returns early after an error or a signal, which ends it.
    pub(super) fn run(mut self, output: &mut Output<'_>) -> (Conclusion, Result<(), Failure>) {
        let result = self.follow(output);
        self.terminal = None;
        self.printer.hide_progress(output).ok();
        self.parts.iter_mut().for_each(Part::close);
        if self.must_wait {
            return (Conclusion::WaitAgain, result);
        }

        self.record_end(result.as_ref().err(), output);
        let is_cancelled = |part: &Part| matches!(&part.stage, Stage::Ended(End::Outcome(o)) if o.kind == JobEnding::Cancelled);
        if self.interrupted.is_some() && self.parts.iter().any(is_cancelled) {
            self.job.stop.store(SIGINT as usize, Ordering::Relaxed);
        }
        let ends = self.parts.into_iter().map(|part| match part.stage {
            Stage::Ended(end) => (part.target.node, Some(end)),
            _ => (part.target.node, None),
        });
        (Conclusion::Ended(ends.collect()), result)
    }

    fn follow(&mut self, output: &mut Output<'_>) -> Result<(), Failure> {
        let (sender, events) = sync_channel(EVENT_QUEUE_CAPACITY);
        self.tell_guard();
        while self.handle_signal(output)? {
            self.open_sessions(&sender, output)?;
            self.call_daemon(output)?;
            let ended = self
                .parts
                .iter()
                .filter(|part| matches!(part.stage, Stage::Ended(_)))
                .count();
            if self.must_wait || ended == self.parts.len() {
                break;
            }
            self.printer.show_progress(ended, output)?;
            if let Some(size) = self.terminal.as_mut().and_then(RawTerminal::new_size) {
                self.parts[0]
                    .link
                    .iter()
                    .for_each(|link| link.send(Order::Resize(size)));
            }

            let first = events.recv_timeout(SIGNAL_POLL_INTERVAL).ok();
            for (index, event) in first
                .into_iter()
                .chain(events.try_iter().take(EVENT_QUEUE_CAPACITY))
            {
                if !self.must_wait {
                    self.handle_event(index, event, output)?;
                }
            }
        }
        Ok(())
    }

    /// Passes a first SIGINT on to the running parts. Returns `false` if a signal ends the job instead.
    fn handle_signal(&mut self, output: &mut Output<'_>) -> Result<bool, Failure> {
        let signal = self.job.stop.load(Ordering::Relaxed);
        let is_running = |part: &Part| match part.stage {
            Stage::Running => part.link.is_some(),
            // The command starts before the notice of that arrives.
            Stage::Released { .. } => !self.job.args.detach,
            _ => false,
        };
        let is_first = self.interrupted.is_none() && self.parts.iter().any(is_running);
        let is_repeated = self
            .interrupted
            .is_some_and(|at| at.elapsed() < REPEATED_SIGNAL_TIME);
        if signal != SIGINT as usize || !(is_first || is_repeated) {
            return Ok(signal == 0);
        }

        self.job
            .stop
            .compare_exchange(signal, 0, Ordering::Relaxed, Ordering::Relaxed)
            .ok();
        if is_first {
            self.interrupted = Some(Instant::now());
            self.printer.say_interrupted(output)?;
            self.end_unreleased(&End::Outcome(JobOutcome::cancelled()), output)?;
            let links = self.parts.iter().filter_map(|part| part.link.as_ref());
            links.for_each(|link| link.send(Order::Interrupt));
        }
        Ok(true)
    }

    fn open_sessions(
        &mut self,
        sender: &SyncSender<(usize, Event)>,
        output: &mut Output<'_>,
    ) -> Result<(), Failure> {
        let counts = |part: &&Part| match self.is_coupled() {
            true => matches!(part.stage, Stage::LoggingIn(_)),
            false => part.has_session(),
        };
        let mut open = self.parts.iter().filter(counts).count();
        for index in 0..self.parts.len() {
            if let Stage::LoggingIn(since) = self.parts[index].stage
                && since.elapsed() > LOGIN_TIMEOUT
            {
                // The session's last event tells the rest.
                self.parts[index].close();
            }
            // A node that takes the place of another can fail at once too.
            while matches!(self.parts[index].stage, Stage::Queued)
                && open < self.job.args.sessions_max()
                && !self.must_wait
            {
                let events = Events {
                    index,
                    sender: sender.clone(),
                };
                match self.open_session(index, events)? {
                    Ok(()) => open += 1,
                    Err(obstacle) => self.handle_obstacle(index, obstacle, output)?,
                }
            }
        }
        if self.job.spec.is_none() && !self.has_released && open > 0 {
            self.announce(output)?;
        }
        Ok(())
    }

    fn open_session(
        &mut self,
        index: usize,
        events: Events,
    ) -> Result<Result<(), Obstacle>, Failure> {
        let Job { args, record, .. } = &*self.job;
        let streams = self.printer.streams();
        let part = &mut self.parts[index];
        let Target { node, gpus, .. } = &part.target;
        let host = match (&part.target.obstacle, &part.host) {
            (Some(reason), _) => return Ok(Err(Obstacle::new(None, reason))),
            (None, Err(error)) => {
                return Ok(Err(Obstacle::new(
                    Some(SetbackCause::Login),
                    error.to_string(),
                )));
            }
            (None, Ok(host)) => host.clone(),
        };
        let has_gpus = args.query().gpu_count() > 0;
        let options = args.ssh_option.clone();

        let Some(mut spec) = self.job.spec.clone() else {
            let mut command = OsString::new();
            if has_gpus {
                command.push(shell_prefix(&node.name, gpus)?);
            }
            command.push(remote::command_line(&args.command));
            let plain = Plain {
                host,
                options,
                command,
                streams,
                is_movable: args.uses_placement(),
            };
            plain.start(part.stopper.clone(), events);
            part.stage = Stage::Running;
            return Ok(Ok(()));
        };

        if has_gpus {
            let devices = variables(&node.name, gpus)?.into_iter();
            spec.variables
                .extend(devices.map(|(name, value)| (name.into(), value.into())));
        }
        let name = (!self.printer.is_single()).then_some(&*node.name);
        spec.streams = surroundings::streams(args, record.id(), name, streams.has_terminal());
        spec.contact = part.target.attempt.clone().map(|attempt| Contact {
            node: node.id.clone(),
            attempt,
        });
        let route = Route {
            host,
            options,
            is_shared: args.detach,
            executable: part.target.executable.clone(),
        };
        let id = record.id().into();
        part.link = Some(Link::open(
            route,
            id,
            spec,
            streams,
            part.stopper.clone(),
            events,
        ));
        part.stage = Stage::LoggingIn(Instant::now());
        Ok(Ok(()))
    }

    /// Makes the calls that are due.
    fn call_daemon(&mut self, output: &mut Output<'_>) -> Result<(), Failure> {
        let now = Instant::now();
        let ready = self.select(|part| matches!(part.stage, Stage::Ready(_)));
        let is_logging_in = |part: &Part| match part.stage {
            Stage::LoggingIn(_) => true,
            Stage::Queued => self.is_coupled(),
            _ => false,
        };
        let awaits_others = self.job.args.uses_placement()
            && !self.has_released
            && self.parts.iter().any(is_logging_in);
        if !ready.is_empty() && !awaits_others {
            self.release(&ready, output)?;
        }
        if now < self.call_at {
            return Ok(());
        }

        let doubted = self.select(|part| matches!(part.stage, Stage::Doubted(..)));
        let is_due = self.renew_at <= now;
        if !doubted.is_empty() {
            self.call_at = now + REPORT_INTERVAL;
            self.resolve_doubts(&doubted, output)?;
        } else if is_due && self.parts.iter().any(Part::is_unreleased) && self.job.spec.is_some() {
            self.renew_at = now + RENEWAL_INTERVAL;
            self.renew();
        } else if self.job.record.has_news() {
            self.call_at = now + REPORT_INTERVAL;
            self.job.record.flush(self.job.api).ok();
            self.tell_guard();
        }
        Ok(())
    }

    fn renew(&mut self) {
        let asked = std::time::SystemTime::now();
        let parts = Vec::from_iter(self.parts.iter_mut().filter(|part| part.is_unreleased()));
        let nodes = parts.iter().map(|part| &part.target.node);
        let Ok(updated) = self.job.record.ask(self.job.api, PartStep::Renew, nodes) else {
            return;
        };
        for part in parts
            .into_iter()
            .filter(|part| !updated.failed.contains_key(&part.target.node.id))
        {
            part.target.confirmed = asked;
        }
    }

    /// Starts the parts that are ready, if the job has not been cancelled and they still have their grants.
    fn release(&mut self, ready: &[usize], output: &mut Output<'_>) -> Result<(), Failure> {
        let Job {
            args, api, record, ..
        } = &mut *self.job;
        let nodes = ready.iter().map(|index| &self.parts[*index].target.node);
        let updated = match record.ask(*api, PartStep::Ready, nodes) {
            Ok(updated) if updated.cancelled => return Err(cancelled()),
            Ok(updated) => Some(updated),
            // A command for named nodes runs whatever the state of the daemons.
            Err(Error::Unavailable(_) | Error::TooMany(_)) if !args.uses_placement() => None,
            Err(error @ (Error::Unavailable(_) | Error::TooMany(_))) => {
                let since = matches!(self.parts[ready[0]].stage, Stage::Ready(at) if at.elapsed() > DAEMON_TIMEOUT);
                std::thread::sleep(REPORT_INTERVAL);
                return if since && args.wait.is_none() {
                    Err(error.into())
                } else {
                    Ok(())
                };
            }
            Err(error) => return Err(error.into()),
        };

        let ranks = self.ranks();
        let mut orders = Vec::new();
        for &index in ready {
            let target = &self.parts[index].target;
            let id = &target.node.id;
            let failure = updated.as_ref().and_then(|updated| updated.failed.get(id));
            let is_silent = updated
                .as_ref()
                .is_none_or(|updated| updated.silent.contains(id));
            let may_go_alone = !self.job.args.uses_placement() || target.is_lease_certain();
            match failure.filter(|_| target.attempt.is_some()) {
                Some(reason) if !(is_silent && may_go_alone) => {
                    // The others are asked about again, with this part's replacement.
                    return self.handle_obstacle(index, Obstacle::new(None, reason), output);
                }
                _ => orders.push((index, !is_silent, ranks.variables(&target.node))),
            }
        }

        self.announce(output)?;
        self.is_bound = self.is_coupled();
        for (index, needs_daemon, variables) in orders {
            let part = &mut self.parts[index];
            self.job.record.set_released(&part.target.node);
            if let Some(link) = &part.link {
                link.send(Order::Go {
                    needs_daemon,
                    variables,
                });
            }
            part.stage = Stage::Released { needs_daemon };
        }
        self.call_at = Instant::now() + REPORT_INTERVAL;
        Ok(())
    }

    fn is_coupled(&self) -> bool {
        self.job.record.job().terms.coupled
    }

    /// A command for named nodes has no ranks, and a coupled job has them only where it starts.
    fn ranks(&self) -> Ranks<'_> {
        let is_member = |part: &&Part| {
            let is_dropped = self.is_coupled() && matches!(part.stage, Stage::Ended(_));
            self.job.args.uses_placement() && !is_dropped
        };
        let members = self.parts.iter().filter(is_member);
        Ranks(members.map(|part| (&part.target.node, part.port)).collect())
    }

    fn announce(&mut self, output: &mut Output<'_>) -> Result<(), Failure> {
        if std::mem::replace(&mut self.has_released, true) {
            return Ok(());
        }
        self.printer
            .say_starting(&self.parts[0].target.node, output)
    }

    /// Asks the daemons of the parts whose connections were lost as they started.
    fn resolve_doubts(
        &mut self,
        doubted: &[usize],
        output: &mut Output<'_>,
    ) -> Result<(), Failure> {
        let nodes = doubted.iter().map(|index| &self.parts[*index].target.node);
        let updated = self
            .job
            .record
            .ask(self.job.api, PartStep::Withdraw, nodes)
            .ok();
        for &index in doubted {
            let Stage::Doubted(since, reason) = &self.parts[index].stage else {
                continue;
            };
            let id = &self.parts[index].target.node.id;
            let answer = updated
                .as_ref()
                .filter(|updated| !updated.silent.contains(id));
            let reason = reason.clone();
            match answer {
                Some(updated) if !updated.failed.contains_key(id) => {
                    self.handle_obstacle(
                        index,
                        Obstacle::new(Some(SetbackCause::Login), reason),
                        output,
                    )?;
                }
                None if self.job.is_resumed || since.elapsed() < DAEMON_TIMEOUT => {}
                _ if self.job.args.detach => self.end(index, End::Detached, output)?,
                _ => self.end(index, End::Disconnected(reason), output)?,
            }
        }
        Ok(())
    }

    fn handle_event(
        &mut self,
        index: usize,
        event: Event,
        output: &mut Output<'_>,
    ) -> Result<(), Failure> {
        let part = &mut self.parts[index];
        let node = &part.target.node;
        match (event, &part.stage) {
            (_, Stage::Ended(_)) => {}
            (Event::Failed(failure), _) => return Err(failure),
            (Event::Spawned(pid), _) => self
                .guard
                .iter_mut()
                .for_each(|guard| guard.watch(index, Some(pid))),
            (Event::Port(port), _) => part.port = Some(port),
            (Event::Ready, _) => part.stage = Stage::Ready(Instant::now()),
            (Event::Started(file), _) => {
                part.stage = Stage::Running;
                self.job.record.set_started(node);
                if let Some(file) = file {
                    self.printer.say_output_file(node, &file, output)?;
                }
            }
            (Event::Terminal(terminal), _) => self.terminal = Some(terminal),
            (Event::Line { is_stderr, line }, _) => {
                self.printer.line(node, is_stderr, &line, output)?;
            }
            (Event::End(end), _) => return self.handle_end(index, end, output),
        }
        Ok(())
    }

    fn handle_end(
        &mut self,
        index: usize,
        end: End,
        output: &mut Output<'_>,
    ) -> Result<(), Failure> {
        self.terminal = None;
        self.guard
            .iter_mut()
            .for_each(|guard| guard.watch(index, None));
        let part = &mut self.parts[index];
        match (end, &part.stage) {
            // A signal to the process group also ends an ssh without a supervisor.
            (End::Disconnected(_), _) if self.job.stop.load(Ordering::Relaxed) != 0 => Ok(()),
            (End::NotStarted(obstacle), _) => self.handle_obstacle(index, obstacle, output),
            (End::Disconnected(reason), Stage::LoggingIn(_) | Stage::Ready(_)) => self
                .handle_obstacle(
                    index,
                    Obstacle::new(Some(SetbackCause::Login), reason),
                    output,
                ),
            (End::Disconnected(reason), Stage::Released { needs_daemon: true })
                if part.target.attempt.is_some() =>
            {
                part.stage = Stage::Doubted(Instant::now(), reason);
                Ok(())
            }
            (end, _) => self.end(index, end, output),
        }
    }

    /// Handles a part that has certainly not started: replaces its node, lets the job wait, or fails it.
    fn handle_obstacle(
        &mut self,
        index: usize,
        obstacle: Obstacle,
        output: &mut Output<'_>,
    ) -> Result<(), Failure> {
        if self.interrupted.is_some() {
            return self.end(index, End::Outcome(JobOutcome::cancelled()), output);
        }

        let args = self.job.args;
        self.parts[index].close();
        self.parts[index].stage = Stage::Queued;
        let node = self.parts[index].target.node.clone();
        let is_alone = self.parts.len() == 1;
        // Only while nothing has run can the job as a whole wait again, or be called off.
        let is_untouched = self.parts.iter().all(Part::is_unreleased);
        let may_wait = args.wait.is_some() && is_untouched;

        if args.uses_placement() {
            self.printer.say_obstacle(&node, &obstacle, output)?;
            if !(self.is_bound || (may_wait && is_alone)) && self.replace(index, &obstacle, output)
            {
                return Ok(());
            }
        }
        if may_wait {
            self.must_wait = true;
            for (other, part) in self.parts.iter().enumerate() {
                let setback = obstacle.to_setback().filter(|_| other == index);
                self.job.record.leave(&part.target.node, setback);
            }
            self.guard
                .iter_mut()
                .for_each(|guard| guard.set_report(None));
            return Ok(());
        }

        self.end(index, End::NotStarted(obstacle), output)?;
        if args.uses_placement() && is_untouched && !args.allow_fewer && self.job.spec.is_some() {
            let reason = format!("{} cannot run its part", node.name);
            self.end_unreleased(&End::NotStarted(Obstacle::new(None, reason)), output)?;
        }
        Ok(())
    }

    /// Puts the next best node in the place of one on which nothing has run. Returns whether there is one.
    fn replace(&mut self, index: usize, obstacle: &Obstacle, output: &mut Output<'_>) -> bool {
        let mut others = Vec::from_iter(self.parts.iter().map(|part| part.target.node.clone()));
        let old = others.remove(index);
        self.replaced.push(old.name.clone());
        if self.replaced.len() > UNREACHABLE_MAX {
            return false;
        }
        let next = Placement::new(self.job).and_then(|placement| {
            placement
                .replacing(&self.replaced, &others)
                .acquire(self.job, output)
        });
        let Some(target) = next.ok().flatten().and_then(|mut targets| targets.pop()) else {
            return false;
        };

        self.job.record.leave(&old, obstacle.to_setback());
        self.tell_guard();
        let host = host_of_each(
            self.job.api,
            std::slice::from_ref(&target.node),
            self.job.args.addresses,
        );
        self.parts[index] = new_part(target, host.into_iter().next().expect("one for each node"));
        self.has_released &= self.parts.iter().any(|part| !part.is_unreleased());
        true
    }

    fn end_unreleased(&mut self, end: &End, output: &mut Output<'_>) -> Result<(), Failure> {
        for index in self.select(Part::is_unreleased) {
            self.end(index, end.clone(), output)?;
        }
        Ok(())
    }

    fn end(&mut self, index: usize, end: End, output: &mut Output<'_>) -> Result<(), Failure> {
        let part = &mut self.parts[index];
        let node = &part.target.node;
        let record = &mut self.job.record;
        match &end {
            End::Outcome(outcome) => record.end(node, outcome.clone(), None),
            End::NotStarted(obstacle) => {
                record.end(
                    node,
                    JobOutcome::not_started(&obstacle.reason),
                    obstacle.to_setback(),
                );
            }
            End::Disconnected(_) if part.target.attempt.is_none() => {
                record.end(node, JobOutcome::lost("ssh lost its connection"), None);
            }
            End::Detached | End::Disconnected(_) => record.set_left(node),
        }
        let has_failed = match &end {
            End::Outcome(outcome) => outcome.ends_other_parts(),
            End::NotStarted(_) => true,
            // Its supervisor ends a part that is not detached.
            End::Disconnected(_) => !self.job.args.detach,
            End::Detached => false,
        };
        let printed = self.printer.end(node, &end, output);
        part.close();
        part.stage = Stage::Ended(end);
        if has_failed && self.is_bound && self.interrupted.is_none() {
            self.abort();
        }
        printed
    }

    /// Ends the parts that may be running, through their connections and through their daemons.
    fn abort(&mut self) {
        if std::mem::replace(&mut self.is_aborted, true) {
            return;
        }
        for part in &self.parts {
            if !matches!(
                part.stage,
                Stage::Ended(End::Outcome(_) | End::NotStarted(_))
            ) {
                part.link.iter().for_each(|link| link.send(Order::Abort));
                self.job.record.abort(&part.target.node);
            }
        }
    }

    fn select(&self, keep: impl Fn(&Part) -> bool) -> Vec<usize> {
        Vec::from_iter((0..self.parts.len()).filter(|index| keep(&self.parts[*index])))
    }

    /// Tells the guard what to report if this process is killed now.
    fn tell_guard(&mut self) {
        if let Some(guard) = &mut self.guard {
            guard.set_report(self.job.record.last_report(&JobOutcome::abandoned()));
        }
    }

    /// Records the end of the job, or that it is left to its nodes.
    fn record_end(&mut self, error: Option<&Failure>, output: &mut Output<'_>) {
        let is_untouched = self.parts.iter().all(Part::is_unreleased);
        let rest = match error {
            Some(error) if is_untouched => outcome_of(error),
            _ => JobOutcome::cancelled(),
        };
        let report = self.job.record.last_report(&rest);
        if let Some(guard) = &mut self.guard {
            guard.await_ssh(SSH_EXIT_TIMEOUT);
            guard.set_report(report.clone());
        }

        match report.map(|report| self.job.api.call(&report)) {
            // The guard tries again, and a supervisor reports by itself.
            Some(Err(Error::Unavailable(_))) => return,
            Some(Err(error)) => {
                let warning = format!(
                    "warning: cannot record job {}: {error}",
                    self.job.record.id()
                );
                output.hint(&warning).ok();
            }
            Some(Ok(_)) | None => {}
        }
        self.guard
            .iter_mut()
            .for_each(|guard| guard.set_report(None));
    }
}

fn new_part(target: Target, host: Result<String, Error>) -> Part {
    Part {
        target,
        host,
        stage: Stage::Queued,
        link: None,
        stopper: Stopper::default(),
        port: None,
    }
}
