//! Reads history for rules: their windows, and the results that need other nodes.
//!
//! When targets move to this node, all rules ask about them in the same step. Their selectors are then read once
//! ([`samples`]), and each rule's queries run over that copy. Only a rule with a result or a recorded alert goes on to
//! replay its past.
//!
//! Takeovers have a thread and limits of their own, so that they delay neither scheduled evaluations nor messages.

mod own;
pub(crate) mod queries;
mod samples;
mod shared;

use parking_lot::Mutex;
use peermon_alert::{
    CompiledRule, EvaluateRule, FillWindows, RuleResult, SHORT_READ_MAX, Window, WindowsRead,
};
use peermon_api::Error;
use peermon_api::query::WindowSeries;
use peermon_platform::Executor;
use peermon_runtime::Context;
use peermon_runtime::panic::{self, Panicked};
use queries::Queries;
use samples::{SHARED_SPAN_MAX, Samples, Wanted};
use shared::Shared;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::sync::{Semaphore, SemaphorePermit};

/// The rules that make scheduled evaluations at once, and the reads of takeovers that run at once. One with long windows
/// can run beside each.
const SCHEDULED_MAX: usize = 4;
const TAKEOVERS_MAX: usize = 2;
/// The series that are passed to the alerter at once, while it can do nothing else.
const SERIES_PER_CHUNK: usize = 16;

/// Takes the results of reads. Each method stands for that of the [`Alerter`](peermon_alert::Alerter).
pub(crate) trait Sink: Send + Sync {
    fn handle_window(&self, rule: &Arc<CompiledRule>, window: &Window, series: &[&WindowSeries]);
    fn handle_windows_filled(&self, request: &FillWindows, outcome: WindowsRead) -> bool;
    fn handle_evaluation(self: Arc<Self>, request: EvaluateRule, result: Result<RuleResult, Error>);
}

/// The limits that the reads of all rules share.
#[derive(Debug)]
pub(crate) struct Reads {
    scheduled: Lanes,
    takeovers: Lanes,
    /// It runs only while there are takeovers.
    thread: Mutex<Weak<Executor>>,
}

/// A limit on concurrent reads, in which short ones never wait for long ones.
#[derive(Debug)]
struct Lanes {
    short: Semaphore,
    long: Semaphore,
}

/// What the requests of one step have in common, if they are in one of its [`batches`].
#[derive(Clone)]
struct Batch {
    cx: Context,
    reads: Arc<Reads>,
    sink: Arc<dyn Sink>,
    shared: Arc<Shared>,
}

impl Reads {
    pub(crate) fn new() -> Arc<Reads> {
        Arc::new(Reads {
            scheduled: Lanes::new(SCHEDULED_MAX),
            takeovers: Lanes::new(TAKEOVERS_MAX),
            thread: Mutex::default(),
        })
    }

    /// Starts to fill the windows that the rules have asked for in one step.
    pub(crate) fn fill_windows(
        &self,
        cx: &Context,
        sink: &Arc<dyn Sink>,
        requests: Vec<FillWindows>,
    ) {
        for requests in group_by(requests, |request| window_class(&request.rule)) {
            let cx = self.on_thread(cx);
            let sink = Arc::clone(sink);
            cx.clone()
                .spawn(async move { own::fill(&cx, &*sink, requests).await });
        }
    }

    /// Starts the evaluations that the rules have asked for in one step.
    pub(crate) fn evaluate(
        self: &Arc<Self>,
        cx: &Context,
        sink: &Arc<dyn Sink>,
        requests: Vec<EvaluateRule>,
    ) {
        for requests in batches(requests) {
            let batch = Batch {
                cx: if is_of_takeover(&requests[0]) {
                    self.on_thread(cx)
                } else {
                    cx.clone()
                },
                reads: Arc::clone(self),
                sink: Arc::clone(sink),
                shared: Arc::new(Shared::new(&requests)),
            };
            let (together, apart): (Vec<_>, Vec<_>) =
                requests.into_iter().partition(can_share_samples);
            for requests in group_by(together, |request| window_class(&request.rule)) {
                batch.cx.spawn(batch.clone().evaluate_together(requests));
            }
            for request in apart {
                batch.cx.spawn(batch.clone().evaluate_alone(request));
            }
        }
    }

    /// Runs `work` in the turn of a scheduled evaluation.
    pub(crate) async fn in_turn<T>(&self, work: impl Future<Output = T>) -> T {
        let _turn = self.scheduled.enter(false).await;
        work.await
    }

    /// Returns a handle whose tasks run on the thread for takeovers.
    fn on_thread(&self, cx: &Context) -> Context {
        let mut thread = self.thread.lock();
        match thread
            .upgrade()
            .map_or_else(|| Executor::start("takeover").map(Arc::new), Ok)
        {
            Ok(running) => {
                *thread = Arc::downgrade(&running);
                cx.on_thread(running)
            }
            Err(error) => {
                tracing::warn!(%error, "cannot start a thread, so a takeover shares that of alerts");
                cx.clone()
            }
        }
    }
}

impl Lanes {
    fn new(short: usize) -> Lanes {
        Lanes {
            short: Semaphore::new(short),
            long: Semaphore::new(1),
        }
    }

    async fn enter(&self, is_long: bool) -> SemaphorePermit<'_> {
        let lane = if is_long { &self.long } else { &self.short };
        lane.acquire().await.expect("it is never closed")
    }
}

impl Batch {
    /// Evaluates rules over one read of their selectors. If that does not fit in memory, it takes fewer rules at a time.
    async fn evaluate_together(self, mut requests: Vec<EvaluateRule>) {
        let _turn = self.reads.takeovers.enter(requests[0].is_long()).await;
        // Rules with the same selectors then stay together.
        requests.sort_by_cached_key(|request| request.rule.selectors().next().cloned());
        let mut parts = vec![requests];
        while let Some(mut part) = parts.pop() {
            match catch(self.read_samples(&part)).await {
                Ok(samples) => {
                    for request in part {
                        self.evaluate(request, Some(&samples)).await;
                        tokio::task::yield_now().await;
                    }
                }
                Err(Error::TooMany(_))
                    if part
                        .iter()
                        .any(|one| !one.rule.selectors().eq(part[0].rule.selectors())) =>
                {
                    tracing::debug!(
                        rules = part.len(),
                        "dividing a takeover whose samples do not fit in memory"
                    );
                    parts.push(part.split_off(part.len() / 2));
                    parts.push(part);
                }
                Err(Error::TooMany(_)) => {
                    for request in part {
                        self.cx.spawn(self.clone().evaluate_alone(request));
                    }
                }
                Err(error) => {
                    tracing::warn!(rules = part.len(), %error, "cannot read the past of new targets");
                    for request in part {
                        Arc::clone(&self.sink).handle_evaluation(request, Err(error.clone()));
                    }
                }
            }
        }
    }

    async fn read_samples(&self, requests: &[EvaluateRule]) -> Result<Samples, Error> {
        let mut wanted = Wanted::default();
        let mut end = requests[0].time;
        for request in requests {
            queries::add_selectors(request, &mut wanted);
            end = end.max(request.time);
        }
        Samples::read(&self.cx, wanted, self.shared.instances.as_ref(), end).await
    }

    /// Evaluates a rule by queries, which run where the data is.
    async fn evaluate_alone(self, request: EvaluateRule) {
        // For a rule that spans instances, this is also its scheduled evaluation.
        let is_extra = is_of_takeover(&request) && request.instances.is_some();
        let lanes = if is_extra {
            &self.reads.takeovers
        } else {
            &self.reads.scheduled
        };
        let _turn = lanes.enter(request.is_long()).await;
        self.evaluate(request, None).await;
    }

    async fn evaluate(&self, request: EvaluateRule, samples: Option<&Samples>) {
        let mut queries = Queries::new(&self.cx, &request, &self.shared, samples);
        let result = catch(async {
            let mut result = queries.observe().await?;
            match samples {
                Some(samples) => self.fill_windows(&request, samples),
                None => result.are_windows_too_large = !request.windows.is_empty(),
            }
            // Without timers, the past is two intervals, which the samples have.
            if request.rule.memory().is_none() {
                queries.replay(&mut result).await;
            }
            Ok(result)
        });
        match result.await {
            Ok(result)
                if request.rule.memory().is_some() && queries::needs_replay(&request, &result) =>
            {
                self.cx.spawn(self.clone().replay(request, result));
            }
            result => Arc::clone(&self.sink).handle_evaluation(request, result),
        }
    }

    fn fill_windows(&self, request: &EvaluateRule, samples: &Samples) {
        for window in &request.windows {
            let series = Vec::from_iter(samples.series(window.selector_in(&request.rule)));
            for chunk in series.chunks(SERIES_PER_CHUNK) {
                self.sink.handle_window(&request.rule, window, chunk);
            }
        }
    }

    async fn replay(self, request: EvaluateRule, mut result: RuleResult) {
        let is_long = request.is_long() || request.rule.memory() > Some(SHORT_READ_MAX);
        let _turn = self.reads.takeovers.enter(is_long).await;
        let replayed = catch(async {
            Queries::new(&self.cx, &request, &self.shared, None)
                .replay(&mut result)
                .await;
            Ok(result)
        });
        let result = replayed.await;
        Arc::clone(&self.sink).handle_evaluation(request, result);
    }
}

/// Groups the requests of one step that can share reads. The first of each group has the instances of all the others.
fn batches(mut requests: Vec<EvaluateRule>) -> Vec<Vec<EvaluateRule>> {
    requests.sort_by_key(|request| Reverse(request.instances.as_ref().map(BTreeSet::len)));
    let mut all: Vec<Vec<EvaluateRule>> = Vec::new();
    for request in requests {
        let has_room = |first: &EvaluateRule| {
            let has_instances = match (&first.instances, &request.instances) {
                (Some(more), Some(own)) => own.is_subset(more),
                (more, own) => more == own,
            };
            has_instances && is_of_takeover(first) == is_of_takeover(&request)
        };
        match all.iter_mut().find(|batch| has_room(&batch[0])) {
            Some(batch) => batch.push(request),
            None => all.push(vec![request]),
        }
    }
    all
}

fn is_of_takeover(request: &EvaluateRule) -> bool {
    request.is_takeover || request.is_settling
}

/// A rule that spans instances would need all their samples, so it is cheaper as a query.
fn can_share_samples(request: &EvaluateRule) -> bool {
    is_of_takeover(request) && request.instances.is_some() && !request.is_from_store
}

/// Returns the same for rules that are read together. One with a window of minutes must not wait for that of a week.
fn window_class(rule: &CompiledRule) -> Duration {
    rule.window()
        .max(Duration::from_millis(SHARED_SPAN_MAX as u64))
}

fn group_by<T, K: Ord>(items: Vec<T>, key: impl Fn(&T) -> K) -> Vec<Vec<T>> {
    let mut groups = BTreeMap::<K, Vec<T>>::new();
    for item in items {
        groups.entry(key(&item)).or_default().push(item);
    }
    groups.into_values().collect()
}

/// Turns a panic into an error, because every request must get a result.
async fn catch<T>(work: impl Future<Output = Result<T, Error>> + Send) -> Result<T, Error> {
    panic::catch_async(Box::pin(work)).await.map_err(panicked)?
}

fn panicked(error: Panicked) -> Error {
    Error::Unavailable(format!("the evaluation {error}"))
}
