//! Lets identical requests from rules share one evaluation on this node. A rule's owner and its standby ask for the
//! same parts of a query at about the same time, and different rules can also have parts in common.

use crate::reading::types::assignment::{Assignment, Work};
use crate::reading::types::budget::{QueryBudget, api_error};
use crate::reading::types::need::Need;
use crate::reading::types::outcome::{Outcome, Report};
use parking_lot::Mutex;
use peermon_api::Error;
use peermon_model::memory::Pool;
use peermon_model::{Point, Principal};
use peermon_promql::{Budget, Partial};
use peermon_runtime::{BatchReceiver, Context, Reservation};
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::broadcast::error::TryRecvError;
use tokio::sync::watch;

/// How long after an evaluation begins other requests can reuse its result. Each node evaluates a rule when its own
/// clock reaches the rule's tick, so their requests arrive about as far apart as their clocks are. A node corrects
/// its time once it is this far from the agreed time.
const LIFETIME: Duration = Duration::from_secs(2);
/// The most evaluations that are kept for sharing.
const ENTRIES_MAX: usize = 64;
/// An evaluation is not shared if its request or its result takes more memory than this.
const BYTES_MAX: usize = 64 << 10;

/// The recent evaluations for rules on this node, oldest first. Clones share them.
#[derive(Clone, Default)]
pub(crate) struct SharedResults(Arc<Mutex<VecDeque<Entry>>>);

/// The result of [`SharedResults::join`]. Either an identical request has already produced the outcome (`Done`), or
/// it is the caller's turn to evaluate the assignment (`Evaluate`).
pub(crate) enum Turn {
    Done(Box<Outcome>),
    Evaluate(Waiting),
}

/// Sends the result of an evaluation to the other requests that wait for it. If this is dropped without a result,
/// each of those requests evaluates for itself.
#[derive(Default)]
pub(crate) struct Waiting(Option<watch::Sender<Option<Kept>>>);

struct Entry {
    work: Arc<Work>,
    assignment: Assignment,
    /// A subscription to the samples published on the bus since the evaluation began. `is_valid` sets it to `None` if
    /// one of those samples may change the result, and the result is then no longer reused.
    batches: Option<BatchReceiver>,
    result: watch::Receiver<Option<Kept>>,
}

struct Kept {
    partials: Vec<Partial>,
    report: Report,
    memory: Reservation,
}

impl SharedResults {
    /// If another request has recently begun the same `work` and `assignment`, waits for that request's result and
    /// returns it as [`Turn::Done`]. If there is no such result to reuse, returns [`Turn::Evaluate`].
    ///
    /// `batches` is a subscription to the bus, which shows when a new sample makes the result outdated.
    /// It is `None` if the result must not be shared.
    pub(crate) async fn join(
        &self,
        cx: &Context,
        work: &Arc<Work>,
        assignment: &Assignment,
        batches: Option<BatchReceiver>,
        budget: &QueryBudget,
    ) -> Result<Turn, Error> {
        let Some(batches) = batches else {
            return Ok(Turn::Evaluate(Waiting::default()));
        };

        let needs = work.needs().map_err(api_error)?;
        let found = self.0.lock().iter_mut().find_map(|entry| {
            let is_same = entry.work.parts() == work.parts() && entry.assignment == *assignment;
            (is_same && entry.is_valid(&needs)).then(|| entry.result.clone())
        });
        if let Some(mut result) = found
            && let Ok(result) = result.wait_for(Option::is_some).await
            && let Some(kept) = &*result
        {
            budget.reserve(kept.memory.bytes()).map_err(api_error)?;
            return Ok(Turn::Done(Box::new(Outcome {
                partials: kept.partials.clone(),
                report: kept.report.clone(),
                budget: budget.clone(),
            })));
        }
        Ok(Turn::Evaluate(self.begin(cx, work, assignment, batches)))
    }

    fn begin(
        &self,
        cx: &Context,
        work: &Arc<Work>,
        assignment: &Assignment,
        batches: BatchReceiver,
    ) -> Waiting {
        let queries = work.parts().iter().map(|part| part.query.memory_bytes());
        let names = assignment
            .instances
            .iter()
            .map(|name| name.len() + size_of::<String>());
        let bytes = queries.chain(names).sum();
        let mut memory = cx.memory.reservation(Pool::Series, Principal::Daemon);
        let mut entries = self.0.lock();
        if entries.len() >= ENTRIES_MAX || bytes > BYTES_MAX || memory.grow(bytes).is_err() {
            return Waiting::default();
        }

        let (sender, result) = watch::channel(None);
        entries.push_back(Entry {
            work: Arc::clone(work),
            assignment: assignment.clone(),
            batches: Some(batches),
            result,
        });
        let all = self.clone();
        cx.spawn(async move {
            let _memory = memory;
            tokio::time::sleep(LIFETIME).await;
            all.0.lock().pop_front();
        });
        Waiting(Some(sender))
    }
}

impl Waiting {
    /// Shares `outcome` with the waiting requests, unless it is incomplete or larger than [`BYTES_MAX`].
    pub(crate) fn offer(self, cx: &Context, outcome: &Outcome) {
        let Some(sender) = self.0.filter(|_| outcome.report.unanswered.is_empty()) else {
            return;
        };
        let bytes = outcome
            .partials
            .iter()
            .map(Partial::memory_bytes)
            .sum::<usize>()
            + outcome.report.memory_bytes();
        let mut memory = cx.memory.reservation(Pool::Series, Principal::Daemon);
        if bytes <= BYTES_MAX && memory.grow(bytes).is_ok() {
            sender.send_replace(Some(Kept {
                partials: outcome.partials.clone(),
                report: outcome.report.clone(),
                memory,
            }));
        }
    }
}

impl Entry {
    fn is_valid(&mut self, needs: &[Need]) -> bool {
        while let Some(batches) = &mut self.batches {
            match batches.try_recv() {
                Err(TryRecvError::Empty) => return true,
                Ok(batch)
                    if !batch
                        .iter()
                        .any(|point| needs.iter().any(|need| may_read(need, point))) => {}
                _ => self.batches = None,
            }
        }
        false
    }
}

/// Returns whether `need` may select `point`. Only the point's timestamp and metric name are checked. Label matchers
/// are skipped, because they can be regular expressions, which are too slow to run on the async runtime's thread.
fn may_read(need: &Need, point: &Point) -> bool {
    let mut names = need.selectors.iter().map(|selector| selector.name());
    point.time.as_millis() <= *need.times.end()
        && names.any(|name| name.is_none_or(|name| name == point.series.key.metric))
}
