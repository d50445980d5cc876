//! A pool of threads for blocking work that shrinks to what the load needs.
//!
//! Tokio's own pool gives each job to the thread that has been idle for the longest time. A few jobs each second
//! then keep every thread that a burst has started, with the memory of its stack. This pool gives a job to the
//! thread that became idle last, so the others reach their idle limit and end.

use std::collections::VecDeque;
use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread::{self, Thread};
use std::time::{Duration, Instant};
use tokio::runtime::{Handle, Id};

/// A thread ends after it has been idle for this long. Tokio's pool has the same limit.
const IDLE_MAX: Duration = Duration::from_secs(10);

type Job = Box<dyn FnOnce() + Send>;

/// The pool of each runtime that has one.
static POOLS: Mutex<Vec<(Id, Arc<Pool>)>> = Mutex::new(Vec::new());

/// The pool of one tokio runtime. While it exists, [`crate::spawn_blocking`] on that runtime uses it.
///
/// Threads start on demand. The last one does not end, so that jobs still run on a host that has run out of threads.
#[derive(Debug)]
pub struct Workers(Id);

impl Workers {
    /// Gives `runtime` a pool of at most `threads_max` threads, each of which first calls `on_start`. Further jobs
    /// wait in the order of their arrival.
    pub fn attach(runtime: &Handle, threads_max: usize, on_start: fn()) -> Workers {
        let pool = Pool::new(threads_max, IDLE_MAX, on_start);
        lock(&POOLS).push((runtime.id(), pool));
        Workers(runtime.id())
    }
}

impl Drop for Workers {
    /// Lets the threads end, without waiting for those that are busy.
    fn drop(&mut self) {
        let mut pools = lock(&POOLS);
        for (_, pool) in pools.extract_if(.., |(runtime, _)| *runtime == self.0) {
            let mut state = lock(&pool.state);
            state.is_closed = true;
            state.idle.drain(..).for_each(|thread| thread.unpark());
        }
    }
}

/// Keeps one thread in tokio's own pool, which resolves host names. Never returns.
///
/// Tokio panics if it has no such thread and the host has run out of threads.
pub async fn keep_resolver_thread() {
    loop {
        drop(tokio::task::spawn_blocking(|| ()));
        tokio::time::sleep(IDLE_MAX.mul_f32(0.7)).await;
    }
}

pub(crate) struct Pool {
    threads_max: usize,
    idle_max: Duration,
    on_start: fn(),
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    jobs: VecDeque<Job>,
    /// The threads that wait for a job. The last one has waited for the shortest time.
    idle: Vec<Thread>,
    threads: usize,
    is_closed: bool,
}

impl Pool {
    fn new(threads_max: usize, idle_max: Duration, on_start: fn()) -> Arc<Pool> {
        Arc::new(Pool {
            threads_max,
            idle_max,
            on_start,
            state: Mutex::default(),
        })
    }

    pub(crate) fn of(runtime: &Handle) -> Option<Arc<Pool>> {
        let pools = lock(&POOLS);
        let (_, pool) = pools.iter().find(|(id, _)| *id == runtime.id())?;
        Some(Arc::clone(pool))
    }

    /// Queues a job, which must not panic.
    pub(crate) fn run(self: &Arc<Self>, job: Job) {
        let mut state = lock(&self.state);
        state.jobs.push_back(job);
        if let Some(thread) = state.idle.pop() {
            drop(state);
            thread.unpark();
        } else if state.threads < self.threads_max {
            // If the host has run out of threads, the job waits for a busy one.
            self.add_thread(&mut state).ok();
        }
    }

    fn add_thread(self: &Arc<Self>, state: &mut State) -> io::Result<()> {
        let pool = Arc::clone(self);
        let builder = thread::Builder::new().name("worker".into());
        builder.spawn(move || {
            (pool.on_start)();
            while let Some(job) = pool.next_job() {
                job();
            }
            crate::allocator::handle_thread_end();
        })?;
        state.threads += 1;
        Ok(())
    }

    /// Waits for a job. Returns `None` if the calling thread should end.
    fn next_job(&self) -> Option<Job> {
        let me = thread::current();
        let deadline = Instant::now() + self.idle_max;
        let mut state = lock(&self.state);
        loop {
            if let Some(job) = state.jobs.pop_front() {
                return Some(job);
            }
            let remaining = deadline.saturating_duration_since(Instant::now());
            if state.is_closed || (remaining.is_zero() && state.threads > 1) {
                state.threads -= 1;
                return None;
            }

            state.idle.push(me.clone());
            drop(state);
            if remaining.is_zero() {
                thread::park();
            } else {
                thread::park_timeout(remaining);
            }
            state = lock(&self.state);
            state.idle.retain(|thread| thread.id() != me.id());
        }
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::{Barrier, mpsc};

    const PATIENCE: Duration = Duration::from_secs(30);

    fn pool(threads_max: usize, idle_max: Duration) -> Arc<Pool> {
        Pool::new(threads_max, idle_max, || ())
    }

    fn run_and_wait(pool: &Arc<Pool>) {
        let (sender, done) = mpsc::channel();
        pool.run(Box::new(move || sender.send(()).expect("the test waits")));
        done.recv_timeout(PATIENCE).expect("the job runs");
    }

    /// Makes `count` threads busy. They become idle when the caller waits on the returned barrier.
    fn occupy(pool: &Arc<Pool>, count: usize) -> Arc<Barrier> {
        let barrier = Arc::new(Barrier::new(count + 1));
        for _ in 0..count {
            let barrier = Arc::clone(&barrier);
            pool.run(Box::new(move || {
                barrier.wait();
                barrier.wait();
            }));
        }
        barrier.wait();
        barrier
    }

    #[test]
    fn steady_jobs_do_not_keep_the_threads_of_a_burst() {
        let pool = pool(16, Duration::from_secs(1));
        occupy(&pool, 16).wait();

        let started = Instant::now();
        while lock(&pool.state).threads > 2 {
            assert!(started.elapsed() < PATIENCE, "the pool did not shrink");
            run_and_wait(&pool);
            thread::sleep(Duration::from_millis(2));
        }
    }

    #[test]
    fn jobs_beyond_the_limit_wait_for_a_thread() {
        let pool = pool(3, PATIENCE);
        let busy = occupy(&pool, 3);
        let (sender, done) = mpsc::channel();
        pool.run(Box::new(move || sender.send(()).expect("the test waits")));
        assert_eq!(lock(&pool.state).threads, 3);

        busy.wait();
        done.recv_timeout(PATIENCE).expect("the job runs");
    }

    #[test]
    fn last_thread_stays() {
        let pool = pool(1, Duration::ZERO);
        run_and_wait(&pool);
        let started = Instant::now();
        while lock(&pool.state).idle.is_empty() {
            assert!(started.elapsed() < PATIENCE, "the thread has ended");
            thread::yield_now();
        }
        run_and_wait(&pool);
    }

    #[test]
    fn attached_pool_passes_on_results_and_panics() {
        let runtime = tokio::runtime::Builder::new_current_thread().build();
        let runtime = runtime.expect("a runtime");
        let _workers = Workers::attach(runtime.handle(), 1, || ());
        runtime.block_on(async {
            let failed = crate::spawn_blocking(|| panic!("on purpose")).await;
            assert!(failed.is_err_and(|error| error.is_panic()));

            let describe = || {
                (
                    thread::current().name().map(String::from),
                    Handle::current(),
                )
            };
            let (name, entered) = crate::spawn_blocking(describe).await.expect("a result");
            assert_eq!(name.as_deref(), Some("worker"));
            assert_eq!(entered.id(), runtime.handle().id());
        });
    }
}
