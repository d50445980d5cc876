//! Discovers probe targets, and runs them on worker threads when the node asks.
//!
//! The caller gives runs directly to the workers, and takes their reports. The runner thread wakes only to discover
//! targets, and to add workers if runs are stuck.

use crate::kinds::KINDS;
use crate::probe::{Kind, Probe, ProbeContext, TargetSpec};
use peermon_health::{DEPTH, ProbeId, ProbeOutcome, ProbeTarget, ProbeTiming};
use peermon_host::limits::THREAD_STACK_BYTES;
use peermon_host::pool::{Pool, QUEUE_DELAY_MAX};
use peermon_model::{Outcome, Severity};
use peermon_platform::Alarm;
use std::collections::VecDeque;
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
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

/// An event from [`Probes`].
#[derive(Debug)]
pub enum Report {
    /// The list of targets has changed. An ID is never reused for another target.
    Targets(Vec<ProbeTarget>),
    /// A run has finished.
    Done {
        /// The target.
        id: ProbeId,
        /// `None` if the run was inconclusive.
        result: Option<ProbeOutcome>,
        /// The duration of the run.
        elapsed: Duration,
        /// When it finished.
        ended: Instant,
    },
}

/// Handle to the probes. No method waits for a probe.
///
/// Dropping it stops the runner. Blocked workers exit when their probe returns.
pub struct Probes(Arc<Runner>);

impl Probes {
    /// Starts discovering the targets of all probes that are not named in `disabled`.
    ///
    /// Another thread calls `notify` when [`Probes::take_reports`] has news. That a healthy target is still healthy is
    /// no news, so the caller must also take the reports more often than it runs a target.
    ///
    /// # Errors
    ///
    /// Returns an error if the thread cannot be spawned.
    pub fn start(
        disabled: &[String],
        context: ProbeContext,
        notify: impl Fn() + Send + Sync + 'static,
    ) -> io::Result<Self> {
        let kinds = KINDS
            .iter()
            .filter(|k| !disabled.iter().any(|w| w == k.name))
            .collect();
        Self::start_kinds(kinds, context, Box::new(notify))
    }

    fn start_kinds(
        kinds: Vec<&'static Kind>,
        context: ProbeContext,
        notify: Box<dyn Fn() + Send + Sync>,
    ) -> io::Result<Self> {
        let state = State {
            context: Arc::new(context),
            targets: Vec::new(),
            waiting: VecDeque::new(),
            unfinished: 0,
            reports: Vec::new(),
            omitted: 0,
            next_id: 0,
            next_discovery: Instant::now(),
            stall_check: None,
            is_stopped: false,
        };
        let runner = Arc::new(Runner {
            state: Mutex::new(state),
            pool: Pool::new("probe"),
            alarm: Alarm::new()?,
            notify,
        });
        let probes = Probes(Arc::clone(&runner));
        std::thread::Builder::new()
            .name("probes".into())
            .stack_size(THREAD_STACK_BYTES)
            .spawn(move || runner.serve(&kinds))?;
        Ok(probes)
    }

    /// Returns the number of targets that are not probed because their probe has too many.
    pub fn omitted(&self) -> usize {
        self.0.lock().omitted
    }

    /// Starts a run of each target, unless it no longer exists or is still running.
    pub fn run(&self, ids: &[ProbeId]) {
        if ids.is_empty() {
            return;
        }
        let now = Instant::now();
        let mut state = self.0.lock();
        state.waiting.extend(ids.iter().map(|id| (*id, now)));
        self.0.start_waiting(state);
    }

    /// Returns the reports since the previous call, oldest first.
    pub fn take_reports(&self) -> Vec<Report> {
        std::mem::take(&mut self.0.lock().reports)
    }

    /// Replaces the context for subsequent runs.
    pub fn set_context(&self, context: ProbeContext) {
        let mut state = self.0.lock();
        if context.peers.is_empty() != state.context.peers.is_empty() {
            state.next_discovery = Instant::now();
            self.0.set_alarm(&state);
        }
        state.context = Arc::new(context);
    }
}

impl Drop for Probes {
    fn drop(&mut self) {
        let mut state = self.0.lock();
        state.is_stopped = true;
        self.0.set_alarm(&state);
    }
}

struct Runner {
    /// Nothing that can block is done under this lock.
    state: Mutex<State>,
    pool: Pool,
    /// Wakes the runner thread.
    alarm: Alarm,
    notify: Box<dyn Fn() + Send + Sync>,
}

struct State {
    context: Arc<ProbeContext>,
    targets: Vec<Target>,
    /// The runs that wait for their server, oldest first, with the times of their requests.
    waiting: VecDeque<(ProbeId, Instant)>,
    /// The number of runs that the workers have.
    unfinished: usize,
    reports: Vec<Report>,
    omitted: usize,
    next_id: u64,
    next_discovery: Instant,
    /// When to see whether the runs need more workers.
    stall_check: Option<Instant>,
    is_stopped: bool,
}

/// One probe target.
struct Target {
    description: ProbeTarget,
    server: Option<String>,
    /// `None` while a run is in progress.
    check: Option<Check>,
    /// How many of the next runs are news even if they succeed: the first, and those that follow a problem.
    newsworthy_runs: u32,
}

/// The part of a target that moves to a worker for each run.
struct Check {
    /// `None` before the first run and after a panic.
    probe: Option<Box<dyn Probe>>,
    make: Box<dyn Fn() -> Box<dyn Probe> + Send>,
}

/// A run for a worker.
struct Run {
    id: ProbeId,
    requested: Instant,
    check: Check,
    context: Arc<ProbeContext>,
}

impl Runner {
    fn serve(self: Arc<Self>, kinds: &[&'static Kind]) {
        // If this fails, the stall checks try again.
        self.pool.grow_to(1).ok();
        loop {
            let now = Instant::now();
            let mut state = self.lock();
            if state.is_stopped {
                let targets = std::mem::take(&mut state.targets);
                drop(state);
                return drop(targets);
            }
            let checks_stall = state.stall_check.take_if(|due| *due <= now).is_some();
            let context = (state.next_discovery <= now).then(|| {
                state.next_discovery = now + DISCOVERY_INTERVAL;
                Arc::clone(&state.context)
            });
            drop(state);

            if checks_stall && let Some(delay) = self.pool.grow_if_stalled(now, THREADS_MAX) {
                self.lock().stall_check = Some(now + delay);
            }
            if let Some(context) = context {
                self.discover(kinds, &context);
            }
            self.set_alarm(&self.lock());
            self.alarm.wait();
        }
    }

    /// Updates the list of targets, and reports it if it has changed.
    fn discover(self: &Arc<Self>, kinds: &[&'static Kind], context: &ProbeContext) {
        let mut found = Vec::new();
        let mut omitted = 0;
        for kind in kinds {
            let specs = catch_unwind(AssertUnwindSafe(|| (kind.discover)(context)));
            let specs = specs.unwrap_or_default();
            omitted += specs.len().saturating_sub(PROBE_TARGETS_MAX);
            let specs = specs.into_iter().take(PROBE_TARGETS_MAX);
            found.extend(specs.map(|spec| (*kind, spec)));
        }

        let mut state = self.lock();
        let before = state.descriptions();
        let removed = state.replace_targets(found);
        state.omitted = omitted;
        let after = state.descriptions();
        let has_changed = after != before;
        if has_changed {
            state.reports.push(Report::Targets(after));
        }
        self.start_waiting(state);
        if has_changed {
            (self.notify)();
        }
        drop(removed);
    }

    /// Gives the workers the runs that need not wait for their server.
    fn start_waiting(self: &Arc<Self>, mut state: MutexGuard<'_, State>) {
        let runs = state.take_startable();
        if runs.is_empty() {
            if state.unfinished == 0 && state.stall_check.take().is_some() {
                self.set_alarm(&state);
            }
            return;
        }
        drop(state);

        self.pool.submit_all(runs.into_iter().map(|mut run| {
            let runner = Arc::downgrade(self);
            move || {
                let started = Instant::now();
                let result = run.check.run(&run.context);
                if let Some(runner) = runner.upgrade() {
                    runner.finish(run, result, started);
                }
            }
        }));

        // The check must not precede the jobs, or it would find nothing to wait for.
        let mut state = self.lock();
        if state.unfinished > 0 && state.stall_check.is_none() {
            state.stall_check = Some(Instant::now() + QUEUE_DELAY_MAX);
            self.set_alarm(&state);
        }
    }

    /// Takes back the probe of a run, and queues its report.
    fn finish(self: &Arc<Self>, run: Run, result: Option<ProbeOutcome>, started: Instant) {
        let ended = Instant::now();
        let mut state = self.lock();
        state.unfinished -= 1;

        let mut is_news = false;
        if let Some(target) = state.target(run.id) {
            target.check = Some(run.check);
            is_news = target.record(result.as_ref(), ended - run.requested);
        }
        state.reports.push(Report::Done {
            id: run.id,
            result,
            elapsed: ended - started,
            ended,
        });
        self.start_waiting(state);
        if is_news {
            (self.notify)();
        }
    }

    fn set_alarm(&self, state: &State) {
        let now = Instant::now();
        let due = [state.stall_check, state.is_stopped.then_some(now)];
        let due = due.into_iter().flatten();
        let due = due.fold(state.next_discovery, Instant::min);
        self.alarm.set(due.saturating_duration_since(now));
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl State {
    /// Keeps the IDs and probes of the targets that remain, and returns the others.
    fn replace_targets(&mut self, found: Vec<(&Kind, TargetSpec)>) -> Vec<Target> {
        let mut old = std::mem::take(&mut self.targets);
        for (kind, spec) in found {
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
            let target = if let Some(index) = old.iter().position(same) {
                let target = old.swap_remove(index);
                Target {
                    description: describe(target.description.id, kind, &spec),
                    server: spec.server,
                    ..target
                }
            } else {
                self.next_id += 1;
                Target {
                    description: describe(ProbeId(self.next_id), kind, &spec),
                    server: spec.server,
                    check: Some(Check {
                        probe: None,
                        make: spec.make,
                    }),
                    newsworthy_runs: 1,
                }
            };
            self.targets.push(target);
        }
        old
    }

    fn descriptions(&self) -> Vec<ProbeTarget> {
        self.targets.iter().map(|t| t.description.clone()).collect()
    }

    fn target(&mut self, id: ProbeId) -> Option<&mut Target> {
        self.targets.iter_mut().find(|t| t.description.id == id)
    }

    /// Takes the waiting runs whose server has room. Those of targets that are gone or still running are dropped.
    fn take_startable(&mut self) -> Vec<Run> {
        let mut runs = Vec::new();
        for (id, requested) in std::mem::take(&mut self.waiting) {
            if self.is_server_busy(id) {
                self.waiting.push_back((id, requested));
            } else if let Some(check) = self.target(id).and_then(|target| target.check.take()) {
                runs.push(Run {
                    id,
                    requested,
                    check,
                    context: Arc::clone(&self.context),
                });
            }
        }
        self.unfinished += runs.len();
        runs
    }

    fn is_server_busy(&self, id: ProbeId) -> bool {
        let target = self.targets.iter().find(|t| t.description.id == id);
        let Some(target) = target.filter(|t| t.server.is_some() && t.check.is_some()) else {
            return false;
        };
        let is_running = |other: &&Target| other.check.is_none() && other.server == target.server;
        self.targets.iter().filter(is_running).count() >= RUNS_PER_SERVER_MAX
    }
}

impl Target {
    /// Returns whether a run is news, given its result and the time since its request.
    fn record(&mut self, result: Option<&ProbeOutcome>, waited: Duration) -> bool {
        // The node's timer began a little earlier, and may have reported the run as late.
        let is_slow = waited >= self.description.timing.late_after / 2;
        if is_slow || result.is_some_and(|result| result.outcome != Outcome::Good) {
            self.newsworthy_runs = DEPTH;
            return true;
        }
        let is_news = self.newsworthy_runs > 0;
        self.newsworthy_runs -= u32::from(is_news);
        is_news
    }
}

impl Check {
    fn run(&mut self, context: &ProbeContext) -> Option<ProbeOutcome> {
        let run = || self.probe.get_or_insert_with(&self.make).run(context);
        // A bug must neither look healthy nor exclude the node from placement.
        catch_unwind(AssertUnwindSafe(run)).unwrap_or_else(|_| {
            self.probe = None;
            ProbeOutcome::failed(
                Severity::Degraded,
                "the probe panicked; see the daemon's log",
            )
        })
    }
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
    use std::sync::atomic::{AtomicUsize, Ordering};
    use std::sync::mpsc::{Receiver, channel};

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

    /// Probes whose reports are taken one at a time.
    struct Watched {
        probes: Probes,
        reports: VecDeque<Report>,
        news: Receiver<()>,
    }

    impl Watched {
        fn start(kinds: Vec<&'static Kind>) -> Watched {
            let (sender, news) = channel();
            let notify = Box::new(move || sender.send(()).unwrap_or_default());
            Watched {
                probes: Probes::start_kinds(kinds, context(1), notify).expect("a thread"),
                reports: VecDeque::new(),
                news,
            }
        }

        /// Waits for a report that is news.
        fn next(&mut self) -> Report {
            loop {
                if let Some(report) = self.reports.pop_front() {
                    return report;
                }
                self.news.recv().expect("the runner is running");
                self.reports.extend(self.probes.take_reports());
            }
        }

        fn next_targets(&mut self) -> Vec<ProbeTarget> {
            match self.next() {
                Report::Targets(targets) => targets,
                other => panic!("expected targets, not {other:?}"),
            }
        }

        fn next_ids(&mut self) -> (ProbeId, ProbeId) {
            let targets = self.next_targets();
            (targets[0].id, targets[1].id)
        }

        fn next_message(&mut self) -> String {
            match self.next() {
                Report::Done {
                    result: Some(result),
                    ..
                } => result.message,
                other => panic!("expected a result, not {other:?}"),
            }
        }
    }

    #[test]
    fn only_a_target_that_stays_healthy_is_no_news() {
        let spec = discover(&context(1)).remove(0);
        let mut target = Target {
            description: describe(ProbeId(1), &KIND, &spec),
            server: None,
            check: None,
            newsworthy_runs: 1,
        };
        let (good, failed) = (
            ProbeOutcome::good(),
            ProbeOutcome::failed(spec.severity, ""),
        );
        let count_news = |target: &mut Target| {
            let runs = [good.as_ref(), None].into_iter().cycle().take(100);
            runs.filter(|result| target.record(*result, Duration::ZERO))
                .count()
        };
        assert_eq!(count_news(&mut target), 1);

        for (result, waited) in [(&failed, Duration::ZERO), (&good, spec.late_after)] {
            assert!(target.record(result.as_ref(), waited));
            assert_eq!(count_news(&mut target), DEPTH as usize);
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
        let mut watched = Watched::start(vec![&MANY, &KIND]);

        let targets = watched.next_targets();
        assert_eq!(targets.iter().filter(|t| t.probe == KIND.name).count(), 2);
        assert_eq!(watched.probes.omitted(), PROBE_TARGETS_MAX);
    }

    #[test]
    fn changed_port_recreates_only_its_probe() {
        let mut watched = Watched::start(vec![&KIND]);
        let (fixed, old) = watched.next_ids();

        watched.probes.set_context(context(2));
        let (same, new) = watched.next_ids();
        assert!(same == fixed && new != old);

        watched.probes.run(&[old, new]);
        assert_eq!(watched.next_message(), "port 2 with 2 members");
    }

    #[test]
    fn hung_probe_does_not_block_others_or_run_twice() {
        let closed = GATE.lock();
        let mut watched = Watched::start(vec![&KIND]);
        let (hung, other) = watched.next_ids();

        watched.probes.run(&[hung, hung, other]);
        assert_eq!(watched.next_message(), "port 1 with 1 members");

        drop(closed);
        assert_eq!(watched.next_message(), "port 0 with 1 members");
        let runner = Arc::clone(&watched.probes.0);
        assert!(watched.reports.is_empty());
        let state = runner.lock();
        assert_eq!((state.unfinished, state.reports.len()), (0, 0));
        drop(state);

        drop((runner, watched.probes));
        watched.news.iter().for_each(drop);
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
        let mut watched = Watched::start(vec![&SERVERS]);
        let targets = watched.next_targets();
        watched
            .probes
            .run(&Vec::from_iter(targets.iter().map(|target| target.id)));
        assert_eq!(watched.next_message(), "port 1 with 1 members");
        assert!(STARTED.load(Ordering::Relaxed) <= RUNS_PER_SERVER_MAX);

        drop(outage);
        for _ in 0..MOUNTS {
            assert_eq!(watched.next_message(), "");
        }
    }

    #[test]
    fn probe_that_panics_fails_and_runs_again() {
        let mut watched = Watched::start(vec![&KIND]);
        watched.next_ids();
        watched.probes.set_context(context(PANICKING));
        let (_, moving) = watched.next_ids();

        for _ in 0..2 {
            watched.probes.run(&[moving]);
            assert!(watched.next_message().contains("panicked"));
        }
    }
}
