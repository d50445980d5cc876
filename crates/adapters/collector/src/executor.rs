//! A serial executor for tasks that may block indefinitely.
//!
//! Tasks run in order on one thread of a [`Pool`]. If a task times out, the remaining tasks move
//! to another thread. When the hung task finishes, [`TimeoutExecutor::take_recovered`] returns
//! its state. A caller that can be replaced if it hangs may instead run the tasks itself, which saves
//! the hand-overs; see [`TimeoutExecutor::stage`].
//!
//! The state of a task always has exactly one owner: the caller, the queue or a worker.

use crate::source::Work;
use peermon_host::pool::Pool;
use std::collections::VecDeque;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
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
    pool: Pool,
    work: fn(&mut S, &A) -> R,
    timeouts: Timeouts,
    stuck: Vec<Stuck<K, S, R>>,
}

struct Stuck<K, S, R> {
    key: K,
    since: Instant,
    batch: Arc<Batch<K, S, R>>,
    /// Whether the thread is one of the pool's.
    is_in_pool: bool,
}

/// Tasks that any thread may have started. Pass them to [`TimeoutExecutor::finish`].
pub(crate) struct Staged<K, S, A, R> {
    batch: Arc<Batch<K, S, R>>,
    context: A,
    deadline: Instant,
}

struct Batch<K, S, R> {
    state: Mutex<WorkQueue<K, S, R>>,
    work_done: Condvar,
}

/// State shared by the executor and one worker.
struct WorkQueue<K, S, R> {
    queue: VecDeque<(K, S)>,
    running: Option<(K, Instant)>,
    done: Vec<(K, Outcome<S, R>)>,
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
            pool: Pool::new(name),
            work,
            timeouts,
            stuck: Vec::new(),
        }
    }

    /// Runs the tasks in order and returns their outcomes. Blocks for at most `timeouts.total`.
    pub(crate) fn run(&mut self, tasks: Vec<(K, S)>, context: &A) -> Vec<(K, Outcome<S, R>)> {
        self.finish(self.stage(tasks, context.clone()))
    }

    /// Starts the total timeout of `tasks`, but does not run them.
    pub(crate) fn stage(&self, tasks: Vec<(K, S)>, context: A) -> Staged<K, S, A, R> {
        Staged {
            batch: Batch::new(tasks.into()),
            context,
            deadline: Instant::now() + self.timeouts.total,
        }
    }

    /// Returns the work of running `staged`, unless too many threads are stuck.
    pub(crate) fn work(&self, staged: &Staged<K, S, A, R>) -> Option<Work> {
        let has_room = self.stuck.len() < self.timeouts.stuck_max;
        has_room.then(|| self.job(&staged.batch, &staged.context))
    }

    /// Waits for the thread that runs `staged`, if any, and gives what remains to the pool. Returns all outcomes.
    pub(crate) fn finish(&mut self, staged: Staged<K, S, A, R>) -> Vec<(K, Outcome<S, R>)> {
        let Staged {
            batch,
            context,
            deadline,
        } = staged;
        let mut outcomes = Vec::new();
        let mut remaining = self.wait(&batch, false, deadline, &mut outcomes);

        while !remaining.is_empty() {
            if Instant::now() >= deadline {
                skip_all(&mut outcomes, remaining, &NotRun::DeadlineExceeded);
                break;
            }
            if let Err(reason) = self.ensure_worker() {
                skip_all(&mut outcomes, remaining, &reason);
                break;
            }
            let batch = Batch::new(remaining);
            self.pool.submit(self.job(&batch, &context));
            remaining = self.wait(&batch, true, deadline, &mut outcomes);
        }

        outcomes
    }

    fn job(&self, batch: &Arc<Batch<K, S, R>>, context: &A) -> Work {
        let (batch, work, context) = (Arc::clone(batch), self.work, context.clone());
        Box::new(move || run_tasks(&batch, |state| work(state, &context)))
    }

    /// Waits until the tasks of `batch` finish or one times out. Returns those that were not started.
    ///
    /// Only the pool is given time to start the first one.
    fn wait(
        &mut self,
        batch: &Arc<Batch<K, S, R>>,
        is_in_pool: bool,
        deadline: Instant,
        outcomes: &mut Vec<(K, Outcome<S, R>)>,
    ) -> VecDeque<(K, S)> {
        let mut guard = batch.lock();
        let started = Instant::now();
        let timed_out = loop {
            if guard.running.is_none() && (guard.queue.is_empty() || !is_in_pool) {
                break None;
            }
            let now = Instant::now();
            let task_started = guard.running.as_ref().map_or(started, |(_, since)| *since);
            let until = (task_started + self.timeouts.task).min(deadline);
            if until <= now {
                break guard.running.clone();
            }
            guard = batch
                .work_done
                .wait_timeout(guard, until - now)
                .unwrap_or_else(PoisonError::into_inner)
                .0;
        };

        outcomes.append(&mut guard.done);
        let remaining = std::mem::take(&mut guard.queue);
        if let Some((key, since)) = timed_out {
            outcomes.push((key.clone(), Outcome::Hung));
            self.stuck.push(Stuck {
                key,
                since,
                batch: Arc::clone(batch),
                is_in_pool,
            });
        }
        remaining
    }

    /// Returns the keys and states of timed-out tasks that have since finished.
    pub(crate) fn take_recovered(&mut self) -> Vec<(K, S)> {
        let mut recovered = Vec::new();
        self.stuck.retain(|s| {
            let mut guard = s.batch.lock();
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

    /// Ensures that the pool has a thread that is not stuck.
    fn ensure_worker(&self) -> Result<(), NotRun> {
        if self.stuck.len() >= self.timeouts.stuck_max {
            return Err(NotRun::TooManyStuck);
        }
        let stuck = self.stuck.iter().filter(|stuck| stuck.is_in_pool);
        self.pool
            .grow_to(stuck.count() + 1)
            .map_err(|e| NotRun::SpawnFailed(e.to_string()))
    }
}

impl<K, S, R> Batch<K, S, R> {
    fn new(tasks: VecDeque<(K, S)>) -> Arc<Self> {
        Arc::new(Batch {
            state: Mutex::new(WorkQueue {
                done: Vec::with_capacity(tasks.len()),
                queue: tasks,
                running: None,
            }),
            work_done: Condvar::new(),
        })
    }

    fn lock(&self) -> MutexGuard<'_, WorkQueue<K, S, R>> {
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

/// Runs tasks until the batch is finished or the executor takes back the remaining ones.
fn run_tasks<K: Clone, S, R>(batch: &Batch<K, S, R>, work: impl Fn(&mut S) -> R) {
    let mut guard = batch.lock();
    while let Some((key, mut state)) = guard.queue.pop_front() {
        let started = Instant::now();
        guard.running = Some((key.clone(), started));
        drop(guard);

        let result = work(&mut state);
        let outcome = Outcome::Done {
            state,
            result,
            elapsed: started.elapsed(),
        };

        guard = batch.lock();
        guard.running = None;
        guard.done.push((key, outcome));
    }
    drop(guard);
    batch.work_done.notify_one();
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
            std::thread::yield_now();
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
    fn staged_tasks_run_once_whoever_starts_them() {
        let mut executor = test_executor(4);
        for is_run_first in [true, false] {
            let staged = executor.stage(vec![("a", Task::Quick), ("b", Task::Quick)], 1);
            let mut work = executor.work(&staged);
            if let Some(work) = work.take_if(|_| is_run_first) {
                work();
            }
            assert_eq!(summarise(&executor.finish(staged)), ["a 2", "b 2"]);
            work.into_iter().for_each(|late| late());
        }
    }

    #[test]
    fn pool_takes_over_from_a_caller_that_hangs() {
        let mut executor = test_executor(2);
        let (open, blocked) = gate();
        let staged = executor.stage(vec![("stuck", blocked), ("b", Task::Quick)], 1);
        let caller = std::thread::spawn(executor.work(&staged).expect("nothing is stuck"));
        while staged.batch.lock().running.is_none() {
            std::thread::yield_now();
        }
        assert_eq!(summarise(&executor.finish(staged)), ["stuck hung", "b 2"]);

        drop(open);
        caller.join().expect("the caller returns");
        assert_eq!(wait_for_recovery(&mut executor), ["stuck"]);
    }

    #[test]
    fn stuck_threads_are_bounded() {
        let mut executor = test_executor(2);
        let (open1, w1) = gate();
        let (_open2, w2) = gate();
        let outcomes = executor.run(vec![("1", w1), ("2", w2), ("3", Task::Quick)], &0);
        assert_eq!(summarise(&outcomes), ["1 hung", "2 hung", "3 TooManyStuck"]);
        assert!(executor.work(&executor.stage(Vec::new(), 0)).is_none());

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
