//! Worker threads for jobs that may block indefinitely.
//!
//! A pool normally has one thread. Its owner adds threads while jobs are blocked, and the surplus
//! threads exit once they are idle. Threads are never joined, so a hung job cannot delay shutdown.

use crate::limits::THREAD_STACK_BYTES;
use std::collections::VecDeque;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};
use std::{io, thread};

/// Queueing delay after which [`Pool::grow_if_stalled`] starts another thread.
pub const QUEUE_DELAY_MAX: Duration = Duration::from_millis(50);

/// A job queue and the threads that serve it.
pub struct Pool {
    name: &'static str,
    shared: Arc<Shared>,
}

#[derive(Default)]
struct Shared {
    state: Mutex<State>,
    job_ready: Condvar,
}

#[derive(Default)]
struct State {
    queue: VecDeque<Job>,
    threads: usize,
    has_idle_thread: bool,
    shutdown: bool,
}

struct Job {
    run: Box<dyn FnOnce() + Send>,
    queued_at: Instant,
}

impl Pool {
    /// Creates a pool without threads. Those started later are named `name`.
    pub fn new(name: &'static str) -> Self {
        Pool {
            name,
            shared: Arc::default(),
        }
    }

    /// Queues a job, which must not panic. Does not start a thread.
    pub fn submit(&self, job: impl FnOnce() + Send + 'static) {
        self.submit_all([job]);
    }

    /// Like [`Pool::submit`], with one wake-up for all `jobs`.
    pub fn submit_all(&self, jobs: impl IntoIterator<Item: FnOnce() + Send + 'static>) {
        let queued_at = Instant::now();
        let jobs = jobs.into_iter().map(|job| Job {
            run: Box::new(job),
            queued_at,
        });
        self.shared.lock().queue.extend(jobs);
        self.shared.job_ready.notify_one();
    }

    /// Starts threads until there are at least `threads`.
    ///
    /// # Errors
    ///
    /// Fails if a thread cannot be started.
    pub fn grow_to(&self, threads: usize) -> io::Result<()> {
        let state = self.shared.lock();
        let count = threads.saturating_sub(state.threads);
        self.spawn(state, count)
    }

    /// Doubles the threads, up to `threads_max`, if the queue is not being served. A job behind
    /// many that block then waits for only a few checks.
    ///
    /// Returns the time until the next check, or `None` if the queue is empty.
    pub fn grow_if_stalled(&self, now: Instant, threads_max: usize) -> Option<Duration> {
        let state = self.shared.lock();
        let waited = now.saturating_duration_since(state.queue.front()?.queued_at);
        let stalled = state.threads == 0 || (waited >= QUEUE_DELAY_MAX && !state.has_idle_thread);
        if stalled {
            let room = threads_max.saturating_sub(state.threads);
            let count = state.threads.clamp(1, state.queue.len()).min(room);
            // If spawning fails, the jobs stay queued until the next check.
            self.spawn(state, count).ok();
        }
        Some(QUEUE_DELAY_MAX)
    }

    /// Starts `count` threads. It releases the lock first, so that submitting a job never waits for that.
    fn spawn(&self, mut state: MutexGuard<'_, State>, count: usize) -> io::Result<()> {
        state.threads += count;
        drop(state);
        for started in 0..count {
            let shared = Arc::clone(&self.shared);
            thread::Builder::new()
                .name(self.name.into())
                .stack_size(THREAD_STACK_BYTES)
                .spawn(move || shared.serve())
                .inspect_err(|_| self.shared.lock().threads -= count - started)?;
        }
        Ok(())
    }
}

impl Drop for Pool {
    fn drop(&mut self) {
        self.shared.lock().shutdown = true;
        self.shared.job_ready.notify_all();
    }
}

impl Shared {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Runs jobs until the pool is dropped or this thread becomes surplus.
    fn serve(&self) {
        let mut state = self.lock();
        while !state.shutdown {
            if let Some(job) = state.queue.pop_front() {
                drop(state);
                (job.run)();
                state = self.lock();
            } else if state.has_idle_thread {
                break;
            } else {
                state.has_idle_thread = true;
                state = self
                    .job_ready
                    .wait(state)
                    .unwrap_or_else(PoisonError::into_inner);
                state.has_idle_thread = false;
            }
        }
        state.threads -= 1;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::mpsc::channel;

    #[test]
    fn grows_past_a_blocked_job_and_shrinks_afterwards() {
        let pool = Pool::new("test-pool");
        let (release, gate) = channel();
        pool.submit(move || gate.recv().expect("the second job sends"));
        pool.submit(move || release.send(()).expect("the first job receives"));

        let deadline = Instant::now() + Duration::from_secs(60);
        while pool.grow_if_stalled(Instant::now(), 2).is_some() || pool.shared.lock().threads > 1 {
            assert!(Instant::now() < deadline, "the pool did not drain");
            thread::yield_now();
        }
    }
}
