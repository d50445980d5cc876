//! Discovers probe targets, and runs them on worker threads when the node asks.

use crate::kinds::KINDS;
use crate::probe::{Kind, Probe, ProbeContext, TargetSpec};
use peermon_health::{ProbeId, ProbeOutcome, ProbeTarget, ProbeTiming};
use peermon_host::limits::THREAD_STACK_BYTES;
use peermon_host::pool::Pool;
use peermon_model::Severity;
use std::collections::VecDeque;
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

/// Maximum number of threads in probes. Hung mounts alone cannot take them all.
const THREADS_MAX: usize = PROBE_TARGETS_MAX + 32;
/// Maximum number of concurrent runs for the mounts of one server. The others wait, and so time
/// out without taking a thread if the server is dead. One hung export does not hold them up.
const RUNS_PER_SERVER_MAX: usize = 4;
/// Maximum number of targets of each probe, such as mounts. One mount per server comes first.
const PROBE_TARGETS_MAX: usize = 128;
/// Interval between discoveries of targets, since mounts and name servers can change.
const DISCOVERY_INTERVAL: Duration = Duration::from_secs(10);
/// The longest time for which a report waits for those of the other runs, so that they wake the
/// runner and the receiver only once.
const REPORT_DELAY_MAX: Duration = Duration::from_millis(20);

/// Callback that receives reports. It returns `false` to stop the runner.
type ReportFn = Box<dyn Fn(Vec<Report>) -> bool + Send>;

/// An event from [`Probes`].
#[derive(Debug)]
pub enum Report {
    /// The list of targets has changed. An ID is never reused for another target.
    Targets(Vec<ProbeTarget>),
    /// A run has finished, with this result and duration. `None` means it was inconclusive.
    Done(ProbeId, Option<ProbeOutcome>, Duration),
}

/// A message to the runner thread.
enum Message {
    Run(Vec<ProbeId>),
    /// [`Runs::finished`] has new entries.
    Finished,
    Context(ProbeContext),
    Shutdown,
}

/// A probe with the report of its run. A probe that panicked is not returned.
type FinishedRun = (ProbeId, Option<Box<dyn Probe>>, Report);

/// The runs that the runner has given to the workers.
#[derive(Default)]
struct Runs {
    unfinished: usize,
    finished: Vec<FinishedRun>,
    /// When the runner will take `finished` by itself. Only the last run has to wake it before that.
    collect_at: Option<Instant>,
}

/// Handle to the probe runner thread.
///
/// Dropping it stops the runner. Blocked workers exit when their probe returns.
#[derive(Debug)]
pub struct Probes {
    sender: Sender<Message>,
    omitted: Arc<AtomicUsize>,
}

impl Probes {
    /// Starts discovering the targets of all probes that are not named in `disabled`.
    ///
    /// `report` is called on the runner thread, and returns `false` to stop probing.
    ///
    /// # Errors
    ///
    /// Returns an error if the thread cannot be spawned.
    pub fn start(
        disabled: &[String],
        context: ProbeContext,
        report: impl Fn(Vec<Report>) -> bool + Send + 'static,
    ) -> io::Result<Self> {
        let kinds = KINDS
            .iter()
            .filter(|k| !disabled.iter().any(|w| w == k.name))
            .collect();
        Self::start_kinds(kinds, context, Box::new(report))
    }

    fn start_kinds(
        kinds: Vec<&'static Kind>,
        context: ProbeContext,
        report: ReportFn,
    ) -> io::Result<Self> {
        let (sender, receiver) = channel();
        let results = sender.clone();
        let omitted = Arc::new(AtomicUsize::new(0));
        let runner_omitted = Arc::clone(&omitted);
        let work = move || {
            let runner = Runner {
                kinds,
                context: Arc::new(context),
                targets: Vec::new(),
                waiting: VecDeque::new(),
                omitted: runner_omitted,
                next_id: 0,
                pool: Pool::new("probe"),
                runs: Arc::default(),
                results,
                report,
            };
            runner.serve(&receiver);
        };
        std::thread::Builder::new()
            .name("probes".into())
            .stack_size(THREAD_STACK_BYTES)
            .spawn(work)?;
        Ok(Probes { sender, omitted })
    }

    /// Returns the number of targets that are not probed because their probe has too many.
    pub fn omitted(&self) -> usize {
        self.omitted.load(Ordering::Relaxed)
    }

    /// Starts a run of each target, unless it no longer exists or is still running.
    pub fn run(&self, ids: Vec<ProbeId>) {
        if !ids.is_empty() {
            self.sender.send(Message::Run(ids)).ok();
        }
    }

    /// Replaces the context for subsequent runs.
    pub fn set_context(&self, context: ProbeContext) {
        // Sending fails only if the runner has already stopped.
        self.sender.send(Message::Context(context)).ok();
    }
}

impl Drop for Probes {
    fn drop(&mut self) {
        self.sender.send(Message::Shutdown).ok();
    }
}

/// One probe target.
struct Target {
    description: ProbeTarget,
    server: Option<String>,
    /// `None` while a run is in progress.
    probe: Option<Box<dyn Probe>>,
    make: Box<dyn Fn() -> Box<dyn Probe>>,
}

struct Runner {
    kinds: Vec<&'static Kind>,
    context: Arc<ProbeContext>,
    targets: Vec<Target>,
    /// The runs that wait for their server, oldest first.
    waiting: VecDeque<ProbeId>,
    omitted: Arc<AtomicUsize>,
    next_id: u64,
    pool: Pool,
    runs: Arc<Mutex<Runs>>,
    results: Sender<Message>,
    report: ReportFn,
}

impl Runner {
    fn serve(mut self, messages: &Receiver<Message>) {
        let mut next_discovery = Instant::now();
        loop {
            let now = Instant::now();
            if next_discovery <= now {
                next_discovery = now + DISCOVERY_INTERVAL;
                if let Some(targets) = self.discover()
                    && !(self.report)(vec![Report::Targets(targets)])
                {
                    return;
                }
            }

            let reports = self.collect(now);
            if !reports.is_empty() && !(self.report)(reports) {
                return;
            }

            let stall_check = self.pool.grow_if_stalled(now, THREADS_MAX);
            let due = lock(&self.runs).collect_at.unwrap_or(next_discovery);
            let wait = stall_check.unwrap_or(Duration::MAX).min(due - now);
            match messages.recv_timeout(wait) {
                Ok(Message::Run(ids)) => {
                    let due = Instant::now() + REPORT_DELAY_MAX;
                    lock(&self.runs).collect_at.get_or_insert(due);
                    for id in ids {
                        self.start_run(id);
                    }
                }
                Ok(Message::Context(context)) => {
                    if context.peers.is_empty() != self.context.peers.is_empty() {
                        next_discovery = now;
                    }
                    self.context = Arc::new(context);
                }
                Ok(Message::Shutdown) | Err(RecvTimeoutError::Disconnected) => return,
                Ok(Message::Finished) | Err(RecvTimeoutError::Timeout) => {}
            }
        }
    }

    /// Takes back the probes that have finished, and returns their reports, unless those should
    /// wait for others.
    fn collect(&mut self, now: Instant) -> Vec<Report> {
        let mut runs = lock(&self.runs);
        // A run that waits for its server can start only when another is taken back.
        let may_wait = runs.unfinished > 0 && self.waiting.is_empty();
        runs.collect_at = runs.collect_at.filter(|due| may_wait && now < *due);
        if runs.collect_at.is_some() {
            return Vec::new();
        }
        let finished = std::mem::take(&mut runs.finished);
        drop(runs);

        let mut reports = Vec::new();
        for (id, probe, report) in finished {
            if let Some(target) = self.target(id) {
                target.probe = Some(probe.unwrap_or_else(&target.make));
            }
            reports.push(report);
        }
        self.start_waiting();
        reports
    }

    /// Updates the list of targets, and returns it if it has changed.
    fn discover(&mut self) -> Option<Vec<ProbeTarget>> {
        let before = self.descriptions();
        let mut old = std::mem::take(&mut self.targets);
        let mut omitted = 0;
        for kind in &self.kinds {
            let specs = catch_unwind(AssertUnwindSafe(|| (kind.discover)(&self.context)));
            let specs = specs.unwrap_or_default();
            omitted += specs.len().saturating_sub(PROBE_TARGETS_MAX);
            for spec in specs.into_iter().take(PROBE_TARGETS_MAX) {
                // The message includes details such as the SSH port, so it is part of the identity.
                let same = |Target { description: t, .. }: &Target| {
                    (t.probe, &t.instance, &t.timeout_message, t.severity)
                        == (
                            kind.name,
                            &spec.instance,
                            &spec.timeout_message,
                            spec.severity,
                        )
                };
                let (id, probe) = if let Some(index) = old.iter().position(same) {
                    let target = old.swap_remove(index);
                    (target.description.id, target.probe)
                } else {
                    self.next_id += 1;
                    (ProbeId(self.next_id), Some((spec.make)()))
                };
                let description = describe(id, kind, &spec);
                self.targets.push(Target {
                    description,
                    server: spec.server,
                    probe,
                    make: spec.make,
                });
            }
        }
        self.start_waiting();
        self.omitted.store(omitted, Ordering::Relaxed);
        Some(self.descriptions()).filter(|after| *after != before)
    }

    fn descriptions(&self) -> Vec<ProbeTarget> {
        self.targets.iter().map(|t| t.description.clone()).collect()
    }

    fn target(&mut self, id: ProbeId) -> Option<&mut Target> {
        self.targets.iter_mut().find(|t| t.description.id == id)
    }

    fn start_waiting(&mut self) {
        for id in std::mem::take(&mut self.waiting) {
            self.start_run(id);
        }
    }

    fn is_server_busy(&self, id: ProbeId) -> bool {
        let target = self.targets.iter().find(|t| t.description.id == id);
        let Some(target) = target.filter(|t| t.server.is_some() && t.probe.is_some()) else {
            return false;
        };
        let is_running = |other: &&Target| other.probe.is_none() && other.server == target.server;
        self.targets.iter().filter(is_running).count() >= RUNS_PER_SERVER_MAX
    }

    fn start_run(&mut self, id: ProbeId) {
        if self.is_server_busy(id) {
            return self.waiting.push_back(id);
        }
        let Some(mut probe) = self.target(id).and_then(|target| target.probe.take()) else {
            return;
        };
        let context = Arc::clone(&self.context);
        let results = self.results.clone();
        let runs = Arc::clone(&self.runs);
        lock(&runs).unfinished += 1;
        self.pool.submit(move || {
            let started = Instant::now();
            let result = catch_unwind(AssertUnwindSafe(|| probe.run(&context)));
            let probe = result.is_ok().then_some(probe);
            // A bug must neither look healthy nor exclude the node from placement.
            let result = result.unwrap_or_else(|_| {
                ProbeOutcome::failed(
                    Severity::Degraded,
                    "the probe panicked; see the daemon's log",
                )
            });
            let report = Report::Done(id, result, started.elapsed());

            let mut runs = lock(&runs);
            runs.unfinished -= 1;
            runs.finished.push((id, probe, report));
            let wakes_runner = runs.unfinished == 0 || runs.collect_at.is_none();
            drop(runs);
            if wakes_runner {
                // The runner may have stopped in the meantime.
                results.send(Message::Finished).ok();
            }
        });
    }
}

fn lock(runs: &Mutex<Runs>) -> MutexGuard<'_, Runs> {
    runs.lock().unwrap_or_else(PoisonError::into_inner)
}

fn describe(id: ProbeId, kind: &Kind, spec: &TargetSpec) -> ProbeTarget {
    ProbeTarget {
        id,
        probe: kind.name,
        instance: spec.instance.clone(),
        timing: ProbeTiming {
            interval: spec.interval,
            late_after: spec.late_after,
            timeout: spec.timeout,
            optional: spec.optional,
        },
        severity: spec.severity,
        timeout_message: spec.timeout_message.clone(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    static KIND: Kind = Kind {
        name: "test",
        discover,
    };
    /// The probe of port 0 blocks while this is locked.
    static GATE: Mutex<()> = Mutex::new(());

    /// The number of members at which probes panic.
    const PANICKING: usize = 13;

    struct OnPort(usize);

    impl Probe for OnPort {
        fn run(&mut self, context: &ProbeContext) -> Option<ProbeOutcome> {
            assert!(context.members != PANICKING, "a deliberate panic");
            let _open = (self.0 == 0).then(|| GATE.lock());
            let message = format!("port {} with {} members", self.0, context.members);
            ProbeOutcome::failed(Severity::Avoid, message)
        }
    }

    /// Returns a target on port 0, and one whose port is the number of members.
    fn discover(context: &ProbeContext) -> Vec<TargetSpec> {
        let spec = |(name, port): (&str, usize)| TargetSpec {
            instance: Some(name.into()),
            server: None,
            interval: Duration::from_secs(1),
            late_after: Duration::from_secs(1),
            timeout: Duration::from_secs(1),
            timeout_message: format!("port {port} hangs"),
            severity: Severity::Avoid,
            optional: false,
            make: Box::new(move || Box::new(OnPort(port))),
        };
        [("fixed", 0), ("moving", context.members)].map(spec).into()
    }

    fn context(members: usize) -> ProbeContext {
        ProbeContext {
            members,
            ..ProbeContext::default()
        }
    }

    fn report_channel() -> (ReportFn, Receiver<Report>) {
        let (sender, receiver) = channel();
        let send = move |reports: Vec<Report>| reports.into_iter().all(|r| sender.send(r).is_ok());
        (Box::new(send), receiver)
    }

    fn start() -> (Probes, Receiver<Report>) {
        let (report, reports) = report_channel();
        let probes = Probes::start_kinds(vec![&KIND], context(1), report);
        (probes.expect("a thread"), reports)
    }

    fn next_targets(reports: &Receiver<Report>) -> (ProbeId, ProbeId) {
        match reports.recv().expect("the runner is running") {
            Report::Targets(targets) => (targets[0].id, targets[1].id),
            other => panic!("expected targets, not {other:?}"),
        }
    }

    fn next_message(reports: &Receiver<Report>) -> String {
        match reports.recv().expect("the runner is running") {
            Report::Done(_, Some(result), _) => result.message,
            other => panic!("expected a result, not {other:?}"),
        }
    }

    #[test]
    fn probe_with_many_targets_does_not_displace_others() {
        static MANY: Kind = Kind {
            name: "many",
            discover: |context| {
                (0..PROBE_TARGETS_MAX)
                    .flat_map(|_| discover(context))
                    .collect()
            },
        };
        let (report, reports) = report_channel();
        let probes = Probes::start_kinds(vec![&MANY, &KIND], context(1), report).expect("a thread");

        let Ok(Report::Targets(targets)) = reports.recv() else {
            panic!("expected targets");
        };
        assert_eq!(targets.iter().filter(|t| t.probe == KIND.name).count(), 2);
        assert_eq!(probes.omitted(), PROBE_TARGETS_MAX);
    }

    #[test]
    fn changed_port_recreates_only_its_probe() {
        let (probes, reports) = start();
        let (fixed, old) = next_targets(&reports);

        probes.set_context(context(2));
        let (same, new) = next_targets(&reports);
        assert!(same == fixed && new != old);

        probes.run(vec![old, new]);
        assert_eq!(next_message(&reports), "port 2 with 2 members");
    }

    #[test]
    fn hung_probe_does_not_block_others_or_run_twice() {
        let closed = GATE.lock();
        let (probes, reports) = start();
        let (hung, other) = next_targets(&reports);

        probes.run(vec![hung, hung, other]);
        assert_eq!(next_message(&reports), "port 1 with 1 members");

        drop(closed);
        assert_eq!(next_message(&reports), "port 0 with 1 members");
        drop(probes);
        assert!(reports.recv().is_err(), "no further reports");
    }

    #[test]
    fn dead_server_takes_few_threads_and_delays_no_other_server() {
        const MOUNTS: usize = 100;
        static DEAD: Mutex<()> = Mutex::new(());
        static STARTED: AtomicUsize = AtomicUsize::new(0);
        static SERVERS: Kind = Kind {
            name: "servers",
            discover: |context| {
                let mount = |index: usize| TargetSpec {
                    instance: Some(index.to_string().into()),
                    server: Some((index / MOUNTS).to_string()),
                    make: Box::new(move || match index {
                        MOUNTS => Box::new(OnPort(1)),
                        _ => Box::new(OnDeadServer),
                    }),
                    ..discover(context).remove(0)
                };
                (0..=MOUNTS).map(mount).collect()
            },
        };
        struct OnDeadServer;
        impl Probe for OnDeadServer {
            fn run(&mut self, _: &ProbeContext) -> Option<ProbeOutcome> {
                STARTED.fetch_add(1, Ordering::Relaxed);
                drop(DEAD.lock());
                ProbeOutcome::good()
            }
        }

        let outage = DEAD.lock();
        let (report, reports) = report_channel();
        let probes = Probes::start_kinds(vec![&SERVERS], context(1), report).expect("a thread");
        let Ok(Report::Targets(targets)) = reports.recv() else {
            panic!("expected targets");
        };
        probes.run(targets.iter().map(|target| target.id).collect());
        assert_eq!(next_message(&reports), "port 1 with 1 members");
        assert!(STARTED.load(Ordering::Relaxed) <= RUNS_PER_SERVER_MAX);

        drop(outage);
        for _ in 0..MOUNTS {
            assert_eq!(next_message(&reports), "");
        }
    }

    #[test]
    fn probe_that_panics_fails_and_runs_again() {
        let (probes, reports) = start();
        next_targets(&reports);
        probes.set_context(context(PANICKING));
        let (_, moving) = next_targets(&reports);

        for _ in 0..2 {
            probes.run(vec![moving]);
            assert!(next_message(&reports).contains("panicked"));
        }
    }
}
