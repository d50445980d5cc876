//! A serial executor for tasks that may block indefinitely.
//!
//! Tasks run in order on one worker thread. If a task times out, its thread is abandoned and the
//! remaining tasks move to a new thread. When the hung task finishes, its thread exits and
//! [`TimeoutExecutor::take_recovered`] returns its state.
//!
//! The state of a task always has exactly one owner: the caller, the queue or a worker.

use crate::limits::THREAD_STACK_BYTES;
use std::collections::VecDeque;
use std::io;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

/// Limits of a [`TimeoutExecutor`].
#[derive(Clone, Copy, Debug)]
pub(crate) struct Timeouts {
    /// Timeout for one task.
    pub(crate) task: Duration,
    /// Timeout for all tasks in one call to `run`.
    pub(crate) total: Duration,
    /// Maximum number of abandoned threads. At the limit, no task runs until one of them finishes.
    pub(crate) stuck_max: usize,
}

/// The outcome of one task.
#[derive(Debug, PartialEq)]
pub(crate) enum Outcome<S, R> {
    /// The task finished in time.
    Done {
        /// The task's state, for reuse in the next run.
        state: S,
        /// The task's return value.
        result: R,
        /// Wall-clock run time.
        elapsed: Duration,
    },
    /// The task timed out. The abandoned thread still owns its state.
    Hung,
    /// The task was not started.
    NotRun {
        /// The task's state, for reuse in the next run.
        state: S,
        reason: NotRun,
    },
}

/// The reason a task was not started.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum NotRun {
    /// Earlier tasks used up the total timeout.
    DeadlineExceeded,
    /// The limit on abandoned threads was reached.
    TooManyStuck,
    /// A worker thread could not be spawned.
    SpawnFailed(String),
}

/// Runs tasks in order on a worker thread, abandoning any that time out.
///
/// `K` identifies a task, `S` is its state, `A` is the context shared by all tasks of a run, and
/// `R` is a task's result.
pub(crate) struct TimeoutExecutor<K, S, A, R> {
    name: &'static str,
    work: fn(&mut S, &A) -> R,
    timeouts: Timeouts,
    worker: Option<Arc<Shared<K, S, A, R>>>,
    stuck: Vec<Stuck<K, S, A, R>>,
}

struct Stuck<K, S, A, R> {
    key: K,
    since: Instant,
    worker: Arc<Shared<K, S, A, R>>,
}

struct Shared<K, S, A, R> {
    state: Mutex<WorkQueue<K, S, A, R>>,
    work_ready: Condvar,
    work_done: Condvar,
}

/// State shared by the executor and one worker.
struct WorkQueue<K, S, A, R> {
    queue: VecDeque<(K, S)>,
    context: Option<A>,
    running: Option<(K, Instant)>,
    done: Vec<(K, Outcome<S, R>)>,
    shutdown: bool,
}

impl<K, S, A, R> TimeoutExecutor<K, S, A, R>
where
    K: Clone + Send + 'static,
    S: Send + 'static,
    A: Clone + Send + 'static,
    R: Send + 'static,
{
    /// Creates an executor whose threads are named `name`. `work` must not panic.
    pub(crate) fn new(name: &'static str, work: fn(&mut S, &A) -> R, timeouts: Timeouts) -> Self {
        TimeoutExecutor {
            name,
            work,
            timeouts,
            worker: None,
            stuck: Vec::new(),
        }
    }

    /// Runs the tasks in order and returns their outcomes. Blocks for at most `timeouts.total`.
    pub(crate) fn run(&mut self, tasks: Vec<(K, S)>, context: &A) -> Vec<(K, Outcome<S, R>)> {
        let deadline = Instant::now() + self.timeouts.total;
        let mut outcomes = Vec::with_capacity(tasks.len());
        let mut remaining = VecDeque::from(tasks);

        while !remaining.is_empty() {
            if Instant::now() >= deadline {
                skip_all(&mut outcomes, remaining, &NotRun::DeadlineExceeded);
                break;
            }
            let worker = match self.worker() {
                Ok(w) => w,
                Err(reason) => {
                    skip_all(&mut outcomes, remaining, &reason);
                    break;
                }
            };
            remaining = self.run_batch(&worker, remaining, context, deadline, &mut outcomes);
        }

        outcomes
    }

    /// Submits `tasks` to a worker and waits until they finish or one times out. Returns the tasks
    /// that were not started.
    fn run_batch(
        &mut self,
        worker: &Arc<Shared<K, S, A, R>>,
        tasks: VecDeque<(K, S)>,
        context: &A,
        deadline: Instant,
        outcomes: &mut Vec<(K, Outcome<S, R>)>,
    ) -> VecDeque<(K, S)> {
        let mut guard = worker.lock();
        guard.queue = tasks;
        guard.context = Some(context.clone());
        worker.work_ready.notify_one();

        let started = Instant::now();
        let timed_out = loop {
            if guard.queue.is_empty() && guard.running.is_none() {
                break None;
            }
            let now = Instant::now();
            let task_started = guard.running.as_ref().map_or(started, |(_, since)| *since);
            let until = (task_started + self.timeouts.task).min(deadline);
            if until <= now {
                break guard.running.clone();
            }
            guard = worker
                .work_done
                .wait_timeout(guard, until - now)
                .unwrap_or_else(PoisonError::into_inner)
                .0;
        };

        outcomes.append(&mut guard.done);
        let remaining = std::mem::take(&mut guard.queue);
        if let Some((key, since)) = timed_out {
            guard.shutdown = true;
            outcomes.push((key.clone(), Outcome::Hung));
            self.worker = None;
            self.stuck.push(Stuck {
                key,
                since,
                worker: Arc::clone(worker),
            });
        }
        remaining
    }

    /// Returns the keys and states of timed-out tasks that have since finished.
    pub(crate) fn take_recovered(&mut self) -> Vec<(K, S)> {
        let mut recovered = Vec::new();
        self.stuck.retain(|s| {
            let mut guard = s.worker.lock();
            if guard.running.is_some() {
                return true;
            }
            recovered.extend(
                guard
                    .done
                    .drain(..)
                    .filter_map(|(key, outcome)| match outcome {
                        Outcome::Done { state, .. } | Outcome::NotRun { state, .. } => {
                            Some((key, state))
                        }
                        Outcome::Hung => None,
                    }),
            );
            false
        });
        recovered
    }

    /// Returns the keys of hung tasks and how long each has been running.
    pub(crate) fn hung(&self) -> impl Iterator<Item = (&K, Duration)> {
        self.stuck.iter().map(|s| (&s.key, s.since.elapsed()))
    }

    fn worker(&mut self) -> Result<Arc<Shared<K, S, A, R>>, NotRun> {
        if let Some(w) = &self.worker {
            return Ok(Arc::clone(w));
        }
        if self.stuck.len() >= self.timeouts.stuck_max {
            return Err(NotRun::TooManyStuck);
        }

        let worker =
            spawn_worker(self.name, self.work).map_err(|e| NotRun::SpawnFailed(e.to_string()))?;
        self.worker = Some(Arc::clone(&worker));
        Ok(worker)
    }
}

impl<K, S, A, R> Drop for TimeoutExecutor<K, S, A, R> {
    /// Signals the worker to exit without joining it. Abandoned workers exit when their task ends.
    fn drop(&mut self) {
        if let Some(w) = &self.worker {
            w.lock().shutdown = true;
            w.work_ready.notify_one();
        }
    }
}

impl<K, S, A, R> Shared<K, S, A, R> {
    fn lock(&self) -> MutexGuard<'_, WorkQueue<K, S, A, R>> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn skip_all<K, S, R>(
    outcomes: &mut Vec<(K, Outcome<S, R>)>,
    remaining: VecDeque<(K, S)>,
    reason: &NotRun,
) {
    outcomes.extend(remaining.into_iter().map(|(k, state)| {
        (
            k,
            Outcome::NotRun {
                state,
                reason: reason.clone(),
            },
        )
    }));
}

fn spawn_worker<K, S, A, R>(
    name: &'static str,
    work: fn(&mut S, &A) -> R,
) -> io::Result<Arc<Shared<K, S, A, R>>>
where
    K: Clone + Send + 'static,
    S: Send + 'static,
    A: Clone + Send + 'static,
    R: Send + 'static,
{
    let queue = WorkQueue {
        queue: VecDeque::new(),
        context: None,
        running: None,
        done: Vec::new(),
        shutdown: false,
    };
    let shared = Arc::new(Shared {
        state: Mutex::new(queue),
        work_ready: Condvar::new(),
        work_done: Condvar::new(),
    });
    let worker = Arc::clone(&shared);
    thread::Builder::new()
        .name(name.into())
        .stack_size(THREAD_STACK_BYTES)
        .spawn(move || worker_loop(&worker, work))?;
    Ok(shared)
}

/// Runs queued tasks until shutdown is requested.
fn worker_loop<K: Clone, S, A: Clone, R>(shared: &Shared<K, S, A, R>, work: fn(&mut S, &A) -> R) {
    let mut guard = shared.lock();
    while !guard.shutdown {
        let (Some(context), Some((key, mut state))) =
            (guard.context.clone(), guard.queue.pop_front())
        else {
            guard = shared
                .work_ready
                .wait(guard)
                .unwrap_or_else(PoisonError::into_inner);
            continue;
        };

        let started = Instant::now();
        guard.running = Some((key.clone(), started));
        drop(guard);

        let result = work(&mut state, &context);
        let elapsed = started.elapsed();

        guard = shared.lock();
        guard.running = None;
        guard.done.push((
            key,
            Outcome::Done {
                state,
                result,
                elapsed,
            },
        ));
        if guard.queue.is_empty() {
            guard.context = None;
            shared.work_done.notify_one();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::mpsc::{Receiver, Sender, channel};

    /// A task that finishes immediately or blocks until the test releases it.
    enum Task {
        Quick,
        Blocked(Receiver<()>),
    }

    fn work(task: &mut Task, context: &u32) -> u32 {
        if let Task::Blocked(gate) = task {
            // Dropping the sender releases the task.
            let _: Result<(), _> = gate.recv();
        }
        context + 1
    }

    fn test_executor(stuck_max: usize) -> TimeoutExecutor<&'static str, Task, u32, u32> {
        // The timeout is long enough for quick tasks to finish even on a slow host.
        let timeouts = Timeouts {
            task: Duration::from_millis(800),
            total: Duration::from_secs(60),
            stuck_max,
        };
        TimeoutExecutor::new("test-executor", work, timeouts)
    }

    fn gate() -> (Sender<()>, Task) {
        let (open, wait) = channel();
        (open, Task::Blocked(wait))
    }

    fn summarise(outcomes: &[(&'static str, Outcome<Task, u32>)]) -> Vec<String> {
        let describe = |o: &Outcome<Task, u32>| match o {
            Outcome::Done { result, .. } => result.to_string(),
            Outcome::Hung => "hung".into(),
            Outcome::NotRun { reason, .. } => format!("{reason:?}"),
        };
        outcomes
            .iter()
            .map(|(k, o)| format!("{k} {}", describe(o)))
            .collect()
    }

    fn wait_for_recovery(
        executor: &mut TimeoutExecutor<&'static str, Task, u32, u32>,
    ) -> Vec<&'static str> {
        loop {
            let recovered = executor.take_recovered();
            if !recovered.is_empty() {
                return recovered.into_iter().map(|(k, _)| k).collect();
            }
            thread::yield_now();
        }
    }

    #[test]
    fn hung_task_does_not_block_others_and_recovers() {
        let mut executor = test_executor(4);
        assert_eq!(
            summarise(&executor.run(vec![("a", Task::Quick), ("b", Task::Quick)], &1)),
            ["a 2", "b 2"]
        );

        let (open, blocked) = gate();
        let outcomes = executor.run(
            vec![("a", Task::Quick), ("stuck", blocked), ("b", Task::Quick)],
            &2,
        );
        assert_eq!(summarise(&outcomes), ["a 3", "stuck hung", "b 3"]);
        assert_eq!(
            executor.hung().map(|(k, _)| *k).collect::<Vec<_>>(),
            ["stuck"]
        );
        assert!(executor.take_recovered().is_empty());
        assert_eq!(
            summarise(&executor.run(vec![("a", Task::Quick)], &3)),
            ["a 4"]
        );

        drop(open);
        assert_eq!(wait_for_recovery(&mut executor), ["stuck"]);
        assert_eq!(executor.hung().count(), 0);
    }

    #[test]
    fn stuck_threads_are_bounded() {
        let mut executor = test_executor(2);
        let (open1, w1) = gate();
        let (_open2, w2) = gate();
        let outcomes = executor.run(vec![("1", w1), ("2", w2), ("3", Task::Quick)], &0);
        assert_eq!(summarise(&outcomes), ["1 hung", "2 hung", "3 TooManyStuck"]);

        drop(open1);
        assert_eq!(wait_for_recovery(&mut executor), ["1"]);
        assert_eq!(
            summarise(&executor.run(vec![("3", Task::Quick)], &0)),
            ["3 1"]
        );
    }

    #[test]
    fn total_timeout_skips_remaining_tasks() {
        let timeouts = Timeouts {
            task: Duration::from_secs(3600),
            total: Duration::from_millis(800),
            stuck_max: 9,
        };
        let mut executor = TimeoutExecutor::new("test-executor", work, timeouts);
        let (_open, blocked) = gate();
        assert_eq!(
            summarise(&executor.run(vec![("1", blocked), ("2", Task::Quick)], &0)),
            ["1 hung", "2 DeadlineExceeded"]
        );
        assert_eq!(
            summarise(&executor.run(vec![("2", Task::Quick)], &0)),
            ["2 1"]
        );
    }
}
