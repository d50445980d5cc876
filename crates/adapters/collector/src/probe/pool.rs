//! Thread pool for probes. It uses one thread, and grows only while probes are blocked.

use super::{Probe, ProbeContext, ProbeOutcome, Report};
use crate::limits::{HUNG_PROBES_MAX, THREAD_STACK_BYTES};
use std::collections::VecDeque;
use std::sync::mpsc::Sender;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

/// Queueing delay after which another thread is started.
const QUEUE_DELAY_MAX: Duration = Duration::from_millis(50);
/// Idle time after which a thread exits, unless it is the last one.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);

/// Identifies a probe target. IDs are never reused.
pub(super) type TargetId = u64;

/// A message to the scheduler thread.
pub(super) enum Message {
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

struct Job {
    id: TargetId,
    probe: Box<dyn Probe>,
    context: Arc<ProbeContext>,
    queued_at: Instant,
}

#[derive(Default)]
struct State {
    queue: VecDeque<Job>,
    threads: usize,
    idle: usize,
    shutdown: bool,
}

struct Shared {
    state: Mutex<State>,
    work: Condvar,
}

/// Runs probes on worker threads and sends the results to the scheduler.
pub(super) struct Pool {
    shared: Arc<Shared>,
    results: Sender<Message>,
}

impl Pool {
    pub(super) fn new(results: Sender<Message>) -> Self {
        Pool {
            shared: Arc::new(Shared {
                state: Mutex::default(),
                work: Condvar::new(),
            }),
            results,
        }
    }

    /// Queues one run of a probe.
    pub(super) fn submit(&self, id: TargetId, probe: Box<dyn Probe>, context: &Arc<ProbeContext>) {
        let mut state = self.shared.lock();
        state.queue.push_back(Job {
            id,
            probe,
            context: Arc::clone(context),
            queued_at: Instant::now(),
        });
        if state.threads == 0 {
            self.spawn(&mut state);
        }
        self.shared.work.notify_one();
    }

    /// Starts a thread if a job has waited too long. Returns the time until the next check, or
    /// `None` if the queue is empty.
    pub(super) fn grow_if_stalled(&self, now: Instant) -> Option<Duration> {
        let mut state = self.shared.lock();
        let waited = now.saturating_duration_since(state.queue.front()?.queued_at);
        if waited >= QUEUE_DELAY_MAX && state.idle == 0 && state.threads < HUNG_PROBES_MAX {
            self.spawn(&mut state);
        }
        Some(QUEUE_DELAY_MAX)
    }

    fn spawn(&self, state: &mut State) {
        let (shared, results) = (Arc::clone(&self.shared), self.results.clone());
        let thread = thread::Builder::new()
            .name("probe".into())
            .stack_size(THREAD_STACK_BYTES);
        // If spawning fails, the jobs stay queued and are reported as late.
        if thread.spawn(move || worker_loop(&shared, &results)).is_ok() {
            state.threads += 1;
        }
    }
}

impl Drop for Pool {
    fn drop(&mut self) {
        self.shared.lock().shutdown = true;
        self.shared.work.notify_all();
    }
}

impl Shared {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn worker_loop(shared: &Shared, results: &Sender<Message>) {
    let mut state = shared.lock();
    while !state.shutdown {
        if let Some(mut job) = state.queue.pop_front() {
            drop(state);
            let started = Instant::now();
            let result = job.probe.run(&job.context);
            let done = Message::Done {
                id: job.id,
                probe: job.probe,
                result,
                elapsed: started.elapsed(),
            };
            let sent = results.send(done).is_ok();
            state = shared.lock();
            if !sent {
                break;
            }
            continue;
        }

        state.idle += 1;
        let (guard, waited) = shared
            .work
            .wait_timeout(state, IDLE_TIMEOUT)
            .unwrap_or_else(PoisonError::into_inner);
        state = guard;
        state.idle -= 1;
        if waited.timed_out() && state.queue.is_empty() && state.threads > 1 {
            break;
        }
    }
    state.threads -= 1;
}

/// Callback that receives reports. It returns `false` to stop the scheduler.
pub(super) type ReportFn = Box<dyn Fn(Report) -> bool + Send>;
