//! Discovers probe targets and runs them on worker threads, as their [`ProbeTimer`]s direct.

use super::{KINDS, Kind, Probe, ProbeContext, ProbeOutcome, Report, TargetSpec};
use crate::limits::{HUNG_PROBES_MAX, PROBE_TARGETS_MAX, THREAD_STACK_BYTES};
use crate::pool::Pool;
use peermon_health::{ProbeAction, ProbeTimer, ProbeTiming};
use peermon_model::{Instant, Outcome, ProbeResult, Severity};
use std::io;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::time::Duration;

/// Interval between discoveries of targets, since mounts and name servers can change.
const DISCOVERY_INTERVAL: Duration = Duration::from_secs(2);

/// Identifies a probe target. IDs are never reused.
type TargetId = u64;
/// Callback that receives reports. It returns `false` to stop the scheduler.
type ReportFn = Box<dyn Fn(Report) -> bool + Send>;

/// A message to the scheduler thread.
enum Message {
    /// A probe run has finished.
    Done {
        id: TargetId,
        probe: Box<dyn Probe>,
        result: Option<ProbeOutcome>,
        elapsed: Duration,
    },
    /// The probe context has changed.
    Context(ProbeContext),
    /// The scheduler should exit.
    Shutdown,
}

/// Handle to the probe scheduler thread.
///
/// Dropping it stops the scheduler. Blocked workers exit when their probe returns.
#[derive(Debug)]
pub struct Probes(Sender<Message>);

impl Probes {
    /// Starts all probes that are not named in `disabled`.
    ///
    /// `report` is called on the scheduler thread, and returns `false` to stop probing.
    ///
    /// # Errors
    ///
    /// Returns an error if the thread cannot be spawned.
    pub fn start(
        disabled: &[String],
        context: ProbeContext,
        report: impl Fn(Report) -> bool + Send + 'static,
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
        let work = move || {
            let scheduler = Scheduler {
                kinds,
                context: Arc::new(context),
                targets: Vec::new(),
                next_id: 0,
                pool: Pool::new("probe"),
                results,
                report,
            };
            scheduler.run(&receiver);
        };
        std::thread::Builder::new()
            .name("probes".into())
            .stack_size(THREAD_STACK_BYTES)
            .spawn(work)?;
        Ok(Probes(sender))
    }

    /// Replaces the context for subsequent runs.
    pub fn set_context(&self, context: ProbeContext) {
        // Sending fails only if the scheduler has already stopped.
        self.0.send(Message::Context(context)).ok();
    }
}

impl Drop for Probes {
    fn drop(&mut self) {
        self.0.send(Message::Shutdown).ok();
    }
}

/// One probe target.
struct Target {
    id: TargetId,
    kind: &'static Kind,
    spec: TargetSpec,
    timer: ProbeTimer,
    /// `None` while a run is in progress.
    probe: Option<Box<dyn Probe>>,
}

struct Scheduler {
    kinds: Vec<&'static Kind>,
    context: Arc<ProbeContext>,
    targets: Vec<Target>,
    next_id: TargetId,
    pool: Pool,
    results: Sender<Message>,
    report: ReportFn,
}

impl Scheduler {
    fn run(mut self, messages: &Receiver<Message>) {
        let started = std::time::Instant::now();
        let clock = || Instant::ZERO + started.elapsed();
        let mut next_discovery = Instant::ZERO;
        loop {
            let now = clock();
            if next_discovery <= now {
                next_discovery = now + DISCOVERY_INTERVAL;
                if !self.discover(now) {
                    return;
                }
            }
            if !self.poll_targets(now) {
                return;
            }

            let deadlines = self.targets.iter().map(|t| t.timer.deadline());
            let mut next = deadlines.fold(next_discovery, Instant::min) - now;
            let system_now = started + (now - Instant::ZERO);
            if let Some(wait) = self.pool.grow_if_stalled(system_now, HUNG_PROBES_MAX) {
                next = next.min(wait);
            }

            let running = match messages.recv_timeout(next) {
                Ok(Message::Done {
                    id,
                    probe,
                    result,
                    elapsed,
                }) => self.handle_done(clock(), id, probe, result, elapsed),
                Ok(Message::Context(context)) => {
                    self.context = Arc::new(context);
                    true
                }
                Ok(Message::Shutdown) | Err(RecvTimeoutError::Disconnected) => false,
                Err(RecvTimeoutError::Timeout) => true,
            };
            if !running {
                return;
            }
        }
    }

    /// Updates the list of targets. Returns `false` if the scheduler should stop.
    fn discover(&mut self, now: Instant) -> bool {
        let mut current = Vec::new();
        for kind in &self.kinds {
            for spec in (kind.discover)(&self.context) {
                // The message includes details such as the SSH port, so it is part of the identity.
                let same = |t: &Target| {
                    let (a, b) = (&t.spec, &spec);
                    t.kind.name == kind.name
                        && (&a.instance, &a.timeout_message, a.severity)
                            == (&b.instance, &b.timeout_message, b.severity)
                };
                if let Some(i) = self.targets.iter().position(same) {
                    let mut target = self.targets.swap_remove(i);
                    target.timer.set_timing(timing(&spec));
                    target.spec = spec;
                    current.push(target);
                } else if current.len() < PROBE_TARGETS_MAX {
                    self.next_id += 1;
                    current.push(Target {
                        id: self.next_id,
                        kind,
                        timer: ProbeTimer::new(now, timing(&spec)),
                        probe: Some((spec.make)()),
                        spec,
                    });
                }
            }
        }

        let removed = std::mem::replace(&mut self.targets, current);
        removed
            .into_iter()
            .all(|t| (self.report)(Report::Removed(t.kind.name, t.spec.instance)))
    }

    /// Starts due runs and reports overdue ones. Returns `false` if the scheduler should stop.
    fn poll_targets(&mut self, now: Instant) -> bool {
        let mut running = true;
        for target in &mut self.targets {
            let action = target.timer.poll(now);
            if let Some(ProbeAction::ReportSlow(outcome, elapsed)) = action {
                running &= (self.report)(target.slow(outcome, elapsed));
            } else if let Some(probe) = target.probe.take_if(|_| action == Some(ProbeAction::Run)) {
                let (id, context) = (target.id, Arc::clone(&self.context));
                let results = self.results.clone();
                self.pool
                    .submit(move || run_probe(id, probe, &context, &results));
            }
        }
        running
    }

    /// Reports a finished run and schedules the next. Returns `false` if the scheduler should stop.
    fn handle_done(
        &mut self,
        now: Instant,
        id: TargetId,
        probe: Box<dyn Probe>,
        result: Option<ProbeOutcome>,
        elapsed: Duration,
    ) -> bool {
        let Some(target) = self.targets.iter_mut().find(|t| t.id == id) else {
            return true;
        };
        target.probe = Some(probe);

        let outcome = result.as_ref().map(|result| result.outcome);
        (self.report)(match (target.timer.handle_done(now, outcome), result) {
            (Some(ProbeAction::ReportResult), Some(result)) => {
                target.report(result.outcome, result.severity, &result.message, elapsed)
            }
            (Some(ProbeAction::ReportSlow(outcome, _)), _) => target.slow(outcome, elapsed),
            (Some(ProbeAction::Withdraw), _) => {
                Report::Removed(target.kind.name, target.spec.instance.clone())
            }
            _ => return true,
        })
    }
}

impl Target {
    fn slow(&self, outcome: Outcome, elapsed: Duration) -> Report {
        let spec = &self.spec;
        self.report(outcome, spec.severity, &spec.timeout_message, elapsed)
    }

    fn report(
        &self,
        outcome: Outcome,
        severity: Severity,
        message: &str,
        elapsed: Duration,
    ) -> Report {
        let message = if outcome == Outcome::Good {
            ""
        } else {
            message
        };
        Report::Result(ProbeResult {
            probe: self.kind.name,
            instance: self.spec.instance.clone(),
            outcome,
            severity,
            elapsed,
            message: message.into(),
        })
    }
}

fn timing(spec: &TargetSpec) -> ProbeTiming {
    ProbeTiming {
        interval: spec.interval,
        late_after: spec.late_after,
        timeout: spec.timeout,
        optional: spec.optional,
    }
}

/// Runs a probe on a worker thread and returns it to the scheduler with its result.
fn run_probe(
    id: TargetId,
    mut probe: Box<dyn Probe>,
    context: &ProbeContext,
    results: &Sender<Message>,
) {
    let started = std::time::Instant::now();
    let result = probe.run(context);
    let done = Message::Done {
        id,
        probe,
        result,
        elapsed: started.elapsed(),
    };
    // The scheduler may have stopped in the meantime.
    results.send(done).ok();
}

#[cfg(test)]
mod tests {
    use super::*;
    use peermon_model::{Metric, Unit};
    use std::sync::Mutex;
    use std::sync::mpsc;

    static METRIC: Metric = Metric::gauge("probe.test.failed", Unit::Count, "A test.");
    static GATE: Mutex<Option<Receiver<()>>> = Mutex::new(None);

    struct Gated;

    impl Probe for Gated {
        fn run(&mut self, context: &ProbeContext) -> Option<ProbeOutcome> {
            let gate = GATE.lock().expect("lock is not poisoned").take();
            if let Some(gate) = gate {
                gate.recv().ok();
            }
            if context.members == 7 {
                ProbeOutcome::failed(Severity::Avoid, "seven")
            } else {
                ProbeOutcome::good()
            }
        }
    }

    fn discover(context: &ProbeContext) -> Vec<TargetSpec> {
        let spec = |name: &str| TargetSpec {
            instance: Some(name.into()),
            interval: Duration::from_millis(20),
            late_after: Duration::from_millis(300),
            timeout: Duration::from_millis(500),
            timeout_message: "it hangs".into(),
            severity: Severity::Avoid,
            optional: false,
            make: Box::new(|| Box::new(Gated)),
        };
        if context.members == 9 {
            Vec::new()
        } else {
            vec![spec("a"), spec("b")]
        }
    }

    static KIND: Kind = Kind {
        name: "test",
        failed: &METRIC,
        time: &METRIC,
        discover,
    };

    static OTHER_GATE: Mutex<Option<Receiver<()>>> = Mutex::new(None);

    struct Silent;

    impl Probe for Silent {
        fn run(&mut self, _: &ProbeContext) -> Option<ProbeOutcome> {
            let gate = OTHER_GATE.lock().expect("lock is not poisoned").take();
            gate.and_then(|g| g.recv().ok());
            None
        }
    }

    fn silent(context: &ProbeContext) -> Vec<TargetSpec> {
        vec![TargetSpec {
            make: Box::new(|| Box::new(Silent)),
            ..discover(context).remove(0)
        }]
    }

    static SILENT: Kind = Kind {
        name: "silent",
        failed: &METRIC,
        time: &METRIC,
        discover: silent,
    };

    struct OnPort(usize);

    impl Probe for OnPort {
        fn run(&mut self, _: &ProbeContext) -> Option<ProbeOutcome> {
            ProbeOutcome::failed(Severity::Avoid, format!("nothing on port {}", self.0))
        }
    }

    fn moving(context: &ProbeContext) -> Vec<TargetSpec> {
        let port = context.members;
        let spec = discover(&ProbeContext::default()).remove(0);
        vec![TargetSpec {
            timeout_message: format!("port {port} hangs"),
            make: Box::new(move || Box::new(OnPort(port))),
            ..spec
        }]
    }

    static MOVING: Kind = Kind {
        name: "moving",
        failed: &METRIC,
        time: &METRIC,
        discover: moving,
    };

    #[test]
    fn changed_port_recreates_probe() {
        let (sender, reports) = mpsc::channel();
        let context = |members| ProbeContext {
            members,
            ..ProbeContext::default()
        };
        let probes = Probes::start_kinds(
            vec![&MOVING],
            context(1),
            Box::new(move |r| sender.send(r).is_ok()),
        )
        .expect("a thread");
        wait_for(&reports, vec![("a", "failed nothing on port 1")]);
        probes.set_context(context(2));
        wait_for(&reports, vec![("a", "failed nothing on port 2")]);
    }

    /// Blocks until all expected `(instance, report)` pairs have arrived, in order for each
    /// instance.
    fn wait_for(reports: &Receiver<Report>, mut expected: Vec<(&str, &str)>) {
        while !expected.is_empty() {
            let reported = match reports.recv().expect("scheduler is running") {
                Report::Result(r) => (
                    r.instance.unwrap_or_default().to_string(),
                    format!("{} {}", r.outcome, r.message),
                ),
                Report::Removed(_, instance) => {
                    (instance.unwrap_or_default().to_string(), "gone".into())
                }
            };
            let next = expected
                .iter()
                .position(|(instance, _)| *instance == reported.0);
            if let Some(i) = next.filter(|i| reported.1.trim() == expected[*i].1) {
                expected.remove(i);
            }
        }
    }

    #[test]
    fn timeout_is_withdrawn_when_probe_has_no_result() {
        let (open, gate) = mpsc::channel();
        *OTHER_GATE.lock().expect("lock is not poisoned") = Some(gate);
        let (sender, reports) = mpsc::channel();
        let probes = Probes::start_kinds(
            vec![&SILENT],
            ProbeContext::default(),
            Box::new(move |r| sender.send(r).is_ok()),
        )
        .expect("a thread");

        wait_for(
            &reports,
            vec![("a", "late it hangs"), ("a", "failed it hangs")],
        );
        drop(open);
        wait_for(&reports, vec![("a", "gone")]);
        drop(probes);
        assert!(reports.recv().is_err(), "no further reports");
    }

    #[test]
    fn hung_probe_times_out_without_blocking_others() {
        let (open, gate) = mpsc::channel();
        *GATE.lock().expect("lock is not poisoned") = Some(gate);
        let (sender, reports) = mpsc::channel();
        let probes = Probes::start_kinds(
            vec![&KIND],
            ProbeContext::default(),
            Box::new(move |r| sender.send(r).is_ok()),
        )
        .expect("a thread");

        // One target blocks on the gate while the other keeps running.
        let first = loop {
            if let Report::Result(r) = reports.recv().expect("scheduler is running")
                && r.outcome == Outcome::Good
            {
                break r.instance.unwrap_or_default();
            }
        };
        let stuck = if &*first == "a" { "b" } else { "a" };
        wait_for(
            &reports,
            vec![
                (stuck, "late it hangs"),
                (stuck, "failed it hangs"),
                (&first, "good"),
            ],
        );

        drop(open);
        wait_for(&reports, vec![(stuck, "good"), (&first, "good")]);

        probes.set_context(ProbeContext {
            members: 7,
            ..ProbeContext::default()
        });
        wait_for(&reports, vec![("a", "failed seven"), ("b", "failed seven")]);

        probes.set_context(ProbeContext {
            members: 9,
            ..ProbeContext::default()
        });
        wait_for(&reports, vec![("a", "gone"), ("b", "gone")]);

        drop(probes);
        while reports.recv().is_ok() {}
    }
}
