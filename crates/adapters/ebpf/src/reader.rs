//! A worker thread that loads and reads the eBPF programs, so that the caller can time out.

use crate::capture::{Capture, Probe};
use crate::error::LoadError;
use peermon_model::{CollectorReport, Instant, Sample, Samples};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError, SyncSender, TryRecvError, sync_channel};
use std::thread;
use std::time::Duration;

/// The collector name used in reports.
const NAME: &str = "ebpf";
/// Timeout for one read. A read takes under a millisecond; the margin is for overloaded hosts.
const READ_TIMEOUT: Duration = Duration::from_millis(100);
/// Stack size of the worker. BTF parsing is shallow and keeps its data on the heap.
const STACK_BYTES: usize = 512 << 10;

/// The result of loading: the active and the rejected probes, or an error.
pub type LoadResult<'a> = Result<(&'a [Probe], &'a [(Probe, String)]), &'a LoadError>;

/// A handle to the worker thread. Dropping it unloads the programs.
#[derive(Debug)]
pub struct Reader {
    requests: SyncSender<Instant>,
    responses: Receiver<Response>,
    /// Set once the programs are loaded. No requests are sent before that.
    ready: Arc<AtomicBool>,
    state: State,
    timeout: Duration,
}

/// The state of the current request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum State {
    /// No request has been sent.
    Idle,
    /// A response is expected.
    Pending,
    /// An earlier request timed out and is still outstanding.
    Overdue,
    /// The worker exited unexpectedly.
    Exited,
}

/// The result of one read.
#[derive(Debug)]
struct Response {
    samples: Vec<Sample>,
    elapsed: Duration,
    failure: Option<String>,
}

impl Reader {
    /// Starts a worker that loads the programs and then calls `on_load` on the worker thread.
    ///
    /// # Errors
    ///
    /// Returns [`LoadError::Spawn`] if the thread cannot be started.
    pub fn start(on_load: impl FnOnce(LoadResult<'_>) + Send + 'static) -> Result<Self, LoadError> {
        Reader::with_loader(move || {
            let capture = Capture::load();
            on_load(capture.as_ref().map(|c| (c.probes(), c.rejected())));
            let mut capture = capture.ok()?;
            Some(move |now, samples: &mut Vec<Sample>| {
                capture.read(now, samples).map_err(|e| e.to_string())
            })
        })
    }

    /// Starts a worker that gets its read function from `load`, or exits if that returns `None`.
    fn with_loader<R: FnMut(Instant, &mut Vec<Sample>) -> Result<(), String>>(
        load: impl FnOnce() -> Option<R> + Send + 'static,
    ) -> Result<Self, LoadError> {
        let (requests, request_rx) = sync_channel::<Instant>(1);
        let (response_tx, responses) = sync_channel(1);
        let ready = Arc::new(AtomicBool::new(false));
        let loaded = Arc::clone(&ready);

        let work = move || {
            let Some(mut read) = load() else { return };
            loaded.store(true, Ordering::Release);
            for now in request_rx {
                let started = std::time::Instant::now();
                let mut samples = Vec::new();
                let result = catch_unwind(AssertUnwindSafe(|| read(now, &mut samples)));
                let failure = match result {
                    Ok(result) => result.err(),
                    Err(_) => Some("panicked; please report this bug and include the log".into()),
                };
                if response_tx
                    .send(Response {
                        samples,
                        elapsed: started.elapsed(),
                        failure,
                    })
                    .is_err()
                {
                    return;
                }
            }
        };

        let builder = thread::Builder::new()
            .name("peermon-ebpf".into())
            .stack_size(STACK_BYTES);
        builder.spawn(work).map_err(LoadError::Spawn)?;
        Ok(Reader {
            requests,
            responses,
            ready,
            state: State::Idle,
            timeout: READ_TIMEOUT,
        })
    }

    /// Starts a read without blocking. Call [`Reader::receive`] for the result.
    pub fn request(&mut self, now: Instant) {
        if !self.ready.load(Ordering::Acquire) {
            return;
        }

        // Discard a late response. Its percentiles are lost, but the counters are cumulative.
        if self.state == State::Overdue
            && self
                .responses
                .try_recv()
                .is_err_and(|e| e == TryRecvError::Empty)
        {
            return;
        }
        self.state = if self.requests.try_send(now).is_ok() {
            State::Pending
        } else {
            State::Exited
        };
    }

    /// Waits up to 100 ms for the requested samples and appends them and a report to `round`. Does
    /// nothing if the programs are not loaded.
    pub fn receive(&mut self, round: &mut Samples) {
        if self.state == State::Pending {
            match self.responses.recv_timeout(self.timeout) {
                Ok(mut response) => {
                    round.list.append(&mut response.samples);
                    let Response {
                        elapsed, failure, ..
                    } = response;
                    round.reports.push(CollectorReport {
                        collector: NAME,
                        duration: elapsed,
                        interval: Duration::ZERO,
                        failure,
                        ..CollectorReport::default()
                    });
                    return;
                }
                Err(RecvTimeoutError::Timeout) => self.state = State::Overdue,
                Err(RecvTimeoutError::Disconnected) => self.state = State::Exited,
            }
        }

        let failure = match self.state {
            State::Overdue => {
                format!(
                    "timed out after {} ms; skipped until the read completes",
                    self.timeout.as_millis()
                )
            }
            State::Exited => "the reader thread exited unexpectedly; please report this bug and \
                              include the log"
                .into(),
            State::Idle | State::Pending => return,
        };
        round.reports.push(CollectorReport {
            collector: NAME,
            duration: self.timeout,
            interval: Duration::ZERO,
            failure: Some(failure),
            ..CollectorReport::default()
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::metrics::RETRANSMITS;
    use std::sync::mpsc::channel;

    /// A timeout that even a slow machine does not reach.
    const LONG_TIMEOUT: Duration = Duration::from_secs(60);

    /// Runs one round and returns its values and failure message.
    fn round(reader: &mut Reader, seconds: u64) -> (Vec<f64>, String) {
        let mut round = Samples::default();
        reader.request(Instant::from_millis(seconds * 1000));
        reader.receive(&mut round);
        let failures = round.reports.into_iter().filter_map(|r| r.failure);
        (
            round.list.iter().map(|s| s.value).collect(),
            failures.collect(),
        )
    }

    fn wait_until_ready(reader: &Reader) {
        while !reader.ready.load(Ordering::Acquire) {
            thread::yield_now();
        }
    }

    #[test]
    fn hung_read_times_out_and_recovers() {
        let (unblock, gate) = channel::<()>();
        let (loading, loaded) = channel::<()>();
        let mut reader = Reader::with_loader(move || {
            let _: Result<(), _> = loaded.recv();
            Some(move |now: Instant, samples: &mut Vec<Sample>| {
                samples.push(Sample::new(RETRANSMITS, now.as_secs_f64()));
                match now.as_secs_f64() {
                    2.0 => gate.recv().map_err(|e| e.to_string()),
                    5.0 => Err("refused".into()),
                    _ => Ok(()),
                }
            })
        })
        .expect("a thread");
        assert_eq!(
            round(&mut reader, 0),
            (vec![], String::new()),
            "should not block during loading"
        );

        loading.send(()).expect("loader is waiting");
        wait_until_ready(&reader);
        reader.timeout = LONG_TIMEOUT;
        assert_eq!(round(&mut reader, 1), (vec![1.0], String::new()));

        reader.timeout = READ_TIMEOUT;
        for second in [2, 3] {
            let (samples, failure) = round(&mut reader, second);
            assert!(
                samples.is_empty() && failure.contains("timed out after 100 ms"),
                "{second}: {samples:?} {failure}"
            );
        }

        unblock.send(()).expect("worker is blocked");
        reader.timeout = LONG_TIMEOUT;
        let recovered = std::iter::repeat_with(|| round(&mut reader, 4))
            .find(|(samples, _)| !samples.is_empty());
        assert_eq!(
            recovered,
            Some((vec![4.0], String::new())),
            "the late response should be discarded"
        );
        assert_eq!(
            round(&mut reader, 5),
            (vec![5.0], "refused".into()),
            "partial samples should be kept"
        );
    }

    #[test]
    fn load_failure_is_silent_but_panic_is_reported() {
        type Read = fn(Instant, &mut Vec<Sample>) -> Result<(), String>;
        let mut unloaded = Reader::with_loader(|| None::<Read>).expect("a thread");
        let mut panicking =
            Reader::with_loader(|| Some((|_, _| panic!("deliberate panic")) as Read))
                .expect("a thread");
        wait_until_ready(&panicking);

        // Printing the panic can take longer than the read timeout.
        let failure = std::iter::repeat_with(|| round(&mut panicking, 1).1)
            .find(|t| !t.contains("timed out"));
        assert!(
            failure.as_ref().is_some_and(|t| t.contains("panicked")),
            "{failure:?}"
        );
        for second in 1..4 {
            assert_eq!(round(&mut unloaded, second), (vec![], String::new()));
            assert!(
                round(&mut panicking, second).1.contains("panicked"),
                "{second}"
            );
        }
    }

    #[test]
    fn drop_stops_worker() {
        let (sender, receiver) = channel::<()>();
        let reader = Reader::with_loader(move || {
            Some(move |_: Instant, _: &mut Vec<Sample>| {
                let _ = &sender;
                Ok(())
            })
        });
        drop(reader.expect("a thread"));
        assert!(
            receiver.recv().is_err(),
            "the worker should drop the sender"
        );
    }
}
