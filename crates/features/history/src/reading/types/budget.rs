//! Limits the memory and time of an evaluation, and cancels the evaluation when its caller disconnects.

use parking_lot::Mutex;
use peermon_api::Error;
use peermon_model::Principal;
use peermon_model::memory::Ledger;
use peermon_platform::thread::block_on;
use peermon_promql::{self as promql, Budget};
use peermon_runtime::{Context, Reservation, blocking};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use tokio::time::{Instant, timeout_at};
use tokio_util::sync::CancellationToken;

/// A query reserves memory in multiples of this many bytes, so that it rarely has to lock the daemon's memory ledger,
/// which all queries share.
const STEP_BYTES: usize = 64 << 10;
/// The number of samples that are processed between two calls of [`QueryBudget::check`]. Checking at every sample
/// would be too slow, because one check takes as long as processing a hundred samples.
const UNCHECKED_WORK_MAX: usize = 4096;

/// The memory and time limits of one evaluation. Memory reserved through this [`Budget`] is charged to the caller in
/// the daemon's ledger, and whatever remains reserved is released when the last clone is dropped.
#[derive(Clone)]
pub(crate) struct QueryBudget {
    memory: Arc<Mutex<Memory>>,
    unchecked_work: Arc<AtomicUsize>,
    deadline: Instant,
    cancelled: CancellationToken,
    ledger: Ledger,
    caller: Principal,
}

struct Memory {
    reservation: Reservation,
    reserved: usize,
    used: usize,
}

impl QueryBudget {
    pub(crate) fn new(cx: &Context, caller: &Principal, deadline: Instant) -> QueryBudget {
        let memory = Memory {
            reservation: cx.memory.for_request(caller),
            reserved: 0,
            used: 0,
        };
        QueryBudget {
            memory: Arc::new(Mutex::new(memory)),
            unchecked_work: Arc::new(UNCHECKED_WORK_MAX.into()),
            deadline,
            cancelled: CancellationToken::new(),
            ledger: cx.memory.clone(),
            caller: caller.clone(),
        }
    }

    pub(crate) fn deadline(&self) -> Instant {
        self.deadline
    }

    /// Returns how many bytes the evaluation has reserved through this budget and not yet released.
    pub(crate) fn used(&self) -> usize {
        self.memory.lock().used
    }

    /// Fails if the deadline has passed, the evaluation was cancelled, or the daemon is short of memory.
    pub(crate) fn check(&self) -> Result<(), promql::Error> {
        if Instant::now() >= self.deadline || self.cancelled.is_cancelled() {
            return Err(promql::Error::Timeout);
        }
        self.ledger.admit(&self.caller).map_err(engine_error)
    }

    /// Runs `work` on a blocking thread. Dropping the future cancels the budget, so `work` fails at its next check.
    pub(crate) async fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce(&QueryBudget) -> Result<T, promql::Error> + Send + 'static,
    ) -> Result<T, Error> {
        let cancel_on_drop = self.cancelled.clone().drop_guard();
        let budget = self.clone();
        let result = blocking(move || work(&budget)).await;
        cancel_on_drop.disarm();
        result?.map_err(api_error)
    }

    /// Blocks the thread until `future` completes. Fails with `Timeout` if the deadline passes or the evaluation is
    /// cancelled first. Call this only from the `work` that [`QueryBudget::run`] runs on a blocking thread.
    pub(crate) fn wait<T>(
        &self,
        future: impl Future<Output = Result<T, Error>>,
    ) -> Result<T, promql::Error> {
        let limited = timeout_at(self.deadline, future);
        match block_on(self.cancelled.run_until_cancelled(limited)) {
            Some(Ok(result)) => result.map_err(engine_error),
            Some(Err(_)) | None => Err(promql::Error::Timeout),
        }
    }
}

impl Budget for QueryBudget {
    fn reserve(&self, bytes: usize) -> Result<(), promql::Error> {
        let mut memory = self.memory.lock();
        let used = memory.used + bytes;
        if used > memory.reserved {
            memory.resize(used).map_err(engine_error)?;
        }
        memory.used = used;
        Ok(())
    }

    fn release(&self, bytes: usize) {
        let mut memory = self.memory.lock();
        let used = memory.used.saturating_sub(bytes);
        memory.used = used;
        if memory.reserved - used > 2 * STEP_BYTES {
            memory.resize(used).expect("shrinking cannot fail");
        }
    }

    fn spend(&self, samples: usize) -> Result<(), promql::Error> {
        let work = self
            .unchecked_work
            .load(Ordering::Relaxed)
            .saturating_add(samples);
        self.unchecked_work
            .store(work % UNCHECKED_WORK_MAX, Ordering::Relaxed);
        if work < UNCHECKED_WORK_MAX {
            return Ok(());
        }
        self.check()
    }
}

impl Memory {
    fn resize(&mut self, bytes: usize) -> Result<(), Error> {
        let bytes = bytes.next_multiple_of(STEP_BYTES);
        self.reservation.resize(bytes)?;
        self.reserved = bytes;
        Ok(())
    }
}

/// Returns the instant at which the fraction `share` of the time from now to `deadline` will have passed. Callers use
/// it as the deadline of a step that may hang, so that time is left for a fallback such as reading replicas.
pub(crate) fn before(deadline: Instant, share: f64) -> Instant {
    let now = Instant::now();
    now + deadline.saturating_duration_since(now).mul_f64(share)
}

pub(crate) fn api_error(error: promql::Error) -> Error {
    use promql::Error::{
        Evaluation, Limit, NeedsSamples, Range, Storage, Syntax, Timeout, Unsupported,
    };
    match error {
        Syntax(error) | Unsupported(error) => Error::BadRequest(error.to_string()),
        Range(message) => Error::BadRequest(message),
        Evaluation(message) => Error::Conflict(message),
        NeedsSamples { .. } => Error::Conflict(error.to_string()),
        Limit(message) => Error::TooMany(message),
        Storage(message) => Error::Unavailable(message),
        Timeout => Error::Unavailable(Timeout.to_string()),
    }
}

/// Converts an API error, such as one from reading a store or reserving memory, to the PromQL engine's error type.
pub(crate) fn engine_error(error: impl Into<Error>) -> promql::Error {
    match error.into() {
        Error::TooMany(message) => promql::Error::Limit(message),
        other => promql::Error::Storage(other.to_string()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use peermon_runtime::testing::{Cluster, eventually};
    use std::time::Duration;

    #[tokio::test]
    async fn work_ends_and_returns_its_memory_when_the_caller_goes() {
        let cluster = Cluster::new(1, &[]);
        let cx = cluster.node(0);
        let caller = Principal::Peer(cx.host.id());
        for is_waiting in [false, true] {
            let budget = QueryBudget::new(&cx, &caller, Instant::now() + Duration::from_hours(1));
            let work = move |budget: &QueryBudget| -> Result<(), promql::Error> {
                budget.reserve(1)?;
                if is_waiting {
                    return budget.wait(std::future::pending());
                }
                loop {
                    budget.spend(1)?;
                }
            };
            let task = tokio::spawn(async move { budget.run(work).await });
            let used = || cx.memory.usage(peermon_model::memory::Pool::Requests).used;
            eventually("the start", async || (used() > 0).then_some(())).await;
            task.abort();
            eventually("the end", async || (used() == 0).then_some(())).await;
        }
    }
}
