//! Sends assignments to their evaluators, directly or through a relay in the evaluator's zone, and collects the
//! results.
//!
//! A node says at intervals that it is still working, so that a hung node is noticed long before
//! the query's deadline.
//!
//! # Invariants
//!
//! - A peer's result is used whole or not at all. Only samples are passed on as they arrive.
//! - An answer may be only about the nodes and instances that were assigned.
//! - A node that fails or is late is reported, and does not fail the query.

use crate::reading::context::evaluator::{Evaluator, TIMEOUT_MAX};
use crate::reading::context::probes::guarded;
use crate::reading::context::task::{Task, invalid};
use crate::reading::merge::series::checked;
use crate::reading::types::assignment::{Assignment, Work};
use crate::reading::types::batch::Batch;
use crate::reading::types::budget::{api_error, before};
use crate::reading::types::limits::SILENCE_MAX;
use crate::reading::types::outcome::{Combination, Outcome, Report};
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt, stream};
use peermon_api::history::{HistorySource, UnansweredNode};
use peermon_api::{Error, Route, Stream, Subscribe};
use peermon_model::names::{INSTANCE, NO_INSTANCE};
use peermon_model::{NodeId, Timestamp};
use peermon_promql::{Budget, Combine, Partial};
use peermon_runtime::{now, requester};
use peermon_storage::TieredSeries;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, timeout, timeout_at};

/// The most requests to evaluators that one PromQL query has in progress at once.
const CONCURRENT_REQUESTS_MAX: usize = 64;
/// The most requests to evaluators that one read of samples has in progress at once. This is lower than
/// [`CONCURRENT_REQUESTS_MAX`], because each request buffers samples in memory until the consumer takes them.
const CONCURRENT_SCANS_MAX: usize = 24;
/// While an evaluator has nothing else to send, it sends [`Progress::Working`] at this interval, so that the
/// requesting node can tell a busy evaluator from a hung one.
const KEEPALIVE: Duration = Duration::from_secs(1);
/// A query gets a warning if an evaluator's clock and the requesting node's clock differ by more than this, because
/// the evaluator's samples may then fall outside the query's windows. The measured difference includes the request's
/// time in transit, so the limit is well above any normal network delay.
const CLOCK_DIFFERENCE_MAX: Duration = Duration::from_secs(15);
/// The capacity, in batches, of the channel from the thread that reads samples to the task that consumes them.
pub(crate) const QUEUE_LENGTH: usize = 1;
/// An evaluator splits a partial result into [`Progress::Piece`] messages of about this many bytes.
const PIECE_BYTES: usize = 256 << 10;
/// The most parts in a request. A query has at most 64 selectors, and `avg` needs two parts: a sum and a count.
const PARTS_MAX: usize = 128;
/// The fraction of a request's timeout that the receiving node may spend on evaluation. The remainder is kept for
/// sending the result back.
const WORK_SHARE: f64 = 0.9;

/// Asks a node for the combined result of some assignments. The node relays the assignments that are for other
/// nodes.
#[derive(Serialize, Deserialize)]
pub(crate) struct Assignments {
    work: Arc<Work>,
    source: HistorySource,
    has_nodes: bool,
    assignments: Vec<Assignment>,
    timeout: Duration,
    /// When the request was sent, by the sending node's clock. The receiver compares this with its own clock in
    /// [`clock_warning`].
    sent: Timestamp,
}

impl Subscribe for Assignments {
    type Item = Progress;
    const ROUTE: Route = Route::peer_binary("history/evaluate")
        .costly()
        .open_with_item()
        .timeout(SILENCE_MAX);
}

#[derive(Serialize, Deserialize)]
pub(crate) enum Progress {
    Working,
    /// A piece of a partial result: the index of a part of the query, and some of the series that the part produced.
    Piece(usize, Partial),
    /// The last message of an answer. All pieces and samples have been sent, and the report says what data was
    /// missing.
    Done(Report),
    /// A chunk of the samples of one series, in answer to a request for samples instead of a PromQL result.
    Samples(TieredSeries),
}

impl Task {
    /// Runs the assignments in `groups`, and adds their results to `total`. Each group is sent as one request to the
    /// node of its first assignment, which relays the others. The nodes that fail or miss the deadline are added to
    /// [`Report::failed`].
    ///
    /// # Errors
    ///
    /// Fails only for errors that reading a replica would not avoid: `TooMany` if the query exceeds a limit, and
    /// `Conflict` if the PromQL engine cannot evaluate it over the series that were found.
    pub(crate) async fn run(
        &self,
        groups: Vec<Vec<Assignment>>,
        deadline: Instant,
        total: &mut Combination,
    ) -> Result<(), Error> {
        let mut waiting = VecDeque::from(groups);
        let mut running = FuturesUnordered::new();
        let concurrency = match *self.work {
            Work::Parts(_) => CONCURRENT_REQUESTS_MAX,
            Work::Samples(_) | Work::Inputs(_) => CONCURRENT_SCANS_MAX,
        };
        loop {
            while running.len() < concurrency
                && let Some(group) = waiting.pop_front()
            {
                running.push(async move { (self.run_group(&group, deadline).await, group) });
            }
            let Some((outcome, group)) = running.next().await else {
                return Ok(());
            };

            let error = outcome.as_ref().err().map(tracing::field::display);
            tracing::debug!(assignments = ?group, error, "a request of a query ended");
            match outcome {
                Ok(outcome) => total.add(outcome).await?,
                Err(error @ Error::Conflict(_)) => return Err(error),
                Err(_) if group.len() > 1 => waiting.extend(group.into_iter().map(|one| vec![one])),
                Err(error @ Error::TooMany(_)) => return Err(error),
                Err(error) => {
                    total.report.failed.insert(group[0].node, error.to_string());
                }
            }
        }
    }

    async fn run_group(&self, group: &[Assignment], deadline: Instant) -> Result<Outcome, Error> {
        let outcome = async {
            match group {
                [own] if own.node == self.evaluator.cx.host.id() => {
                    self.evaluate_locally(own.clone(), deadline).await
                }
                _ => {
                    let mut samples = Batch::default();
                    let outcome = self.ask(group, deadline, &mut samples).await;
                    self.emit(samples.take()).await.and(outcome)
                }
            }
        };
        let timed_out = |_| Error::Unavailable("timed out".into());
        timeout_at(deadline, outcome).await.map_err(timed_out)?
    }

    /// Sends the assignments in `group` to the group's first node, and returns that node's answer. PromQL results are
    /// returned only after the whole answer has arrived and been checked, so a truncated answer is never used. For a
    /// read of samples, they are instead passed to [`Task::emit`] as they arrive, except for the last ones, which stay
    /// in `samples`.
    async fn ask(
        &self,
        group: &[Assignment],
        deadline: Instant,
        samples: &mut Batch,
    ) -> Result<Outcome, Error> {
        let request = Assignments {
            work: Arc::clone(&self.work),
            source: self.source,
            has_nodes: self.has_nodes,
            assignments: group.to_vec(),
            timeout: deadline.saturating_duration_since(Instant::now()),
            sent: now(),
        };
        let (cx, node) = (&self.evaluator.cx, group[0].node);
        let opening = async {
            let opening = cx.peer_subscribe(node, &request);
            timeout(SILENCE_MAX, opening).await.map_err(silent)?
        };
        let mut items = guarded(self.probes.as_ref(), cx, node, opening).await?;

        let mut answer = self.combination(deadline);
        let mut instances = BTreeSet::new();
        let report = loop {
            let item = match items.next().now_or_never() {
                Some(item) => item,
                None => {
                    self.emit(samples.take()).await?;
                    timeout(SILENCE_MAX, items.next()).await.map_err(silent)?
                }
            };
            match item.ok_or_else(|| invalid("it ends early"))?? {
                Progress::Working => {}
                Progress::Piece(index, piece) => {
                    let part = self.work.parts().get(index);
                    if part.ok_or_else(|| invalid("unknown part"))?.combine == Combine::Union {
                        let names = piece.labels().map(|labels| labels.get(INSTANCE));
                        let mut names =
                            Vec::from_iter(names.map(|name| name.unwrap_or(NO_INSTANCE)));
                        names.dedup();
                        instances.extend(names.into_iter().map(String::from));
                    }
                    let added = answer.combiners[index].add(piece);
                    let bytes = added.map_err(|error| invalid(&error.to_string()))?;
                    answer.budget.reserve(bytes).map_err(api_error)?;
                }
                Progress::Samples(data) => {
                    let target = &data.series.key.target;
                    if !group.iter().any(|one| one.instances.contains(target)) {
                        return Err(invalid(&format!("it has series of {target:?}")));
                    }
                    self.emit(samples.push(checked(data)).unwrap_or_default())
                        .await?;
                }
                Progress::Done(report) => break report,
            }
        };

        check_authority(group, &report, instances)?;
        answer.report = report;
        Ok(answer.finish())
    }
}

/// Fails if a peer's answer covers nodes or instances outside `group`, the assignments that the peer was sent. A peer
/// has no authority to speak for those. `report` is the answer's report, and `instances` has the `instance` labels of
/// the answer's series.
fn check_authority(
    group: &[Assignment],
    report: &Report,
    mut instances: BTreeSet<String>,
) -> Result<(), Error> {
    let nodes: BTreeSet<_> = group.iter().map(|one| one.node).collect();
    let mut reported = report.failed.keys().chain(report.surveyed.keys());
    if !reported.all(|node| nodes.contains(node)) {
        return Err(invalid("it reports on a node that it was not asked about"));
    }

    let included = group
        .iter()
        .filter(|one| !report.failed.contains_key(&one.node));
    for name in included.flat_map(|one| &*one.instances) {
        instances.remove(name);
    }
    match instances.first() {
        Some(name) => Err(invalid(&format!("it has series of {name:?}"))),
        None => Ok(()),
    }
}

fn silent(_: tokio::time::error::Elapsed) -> Error {
    Error::Unavailable(format!("no response within {} s", SILENCE_MAX.as_secs()))
}

pub(crate) async fn serve(
    evaluator: Evaluator,
    from: NodeId,
    request: Assignments,
) -> Result<Stream<Progress>, Error> {
    if request.work.parts().len() > PARTS_MAX {
        return Err(Error::BadRequest(format!("more than {PARTS_MAX} parts")));
    }
    let deadline = Instant::now() + request.timeout.min(TIMEOUT_MAX);
    let clock = clock_warning(evaluator.cx.host.name(), request.sent, now());
    let (output, samples) = mpsc::channel(QUEUE_LENGTH);
    let task = Task {
        evaluator,
        caller: requester(from),
        work: request.work,
        source: request.source,
        has_nodes: request.has_nodes,
        probes: None,
        absences: Arc::default(),
        output: Some(output),
    };
    let work = Box::pin(async move {
        let mut outcome = combine(task, request.assignments, deadline).await?;
        if let Some(warning) = clock {
            outcome.report.add_unanswered(warning);
        }
        Ok::<_, Error>(outcome)
    });

    let batches = stream::unfold(Some((work, samples)), |state| async {
        let (mut work, mut samples) = state?;
        let progress = tokio::select! {
            Some(batch) = samples.recv() => Vec::from_iter(batch.into_iter().map(Progress::Samples)),
            result = &mut work => {
                let last = std::iter::from_fn(|| samples.try_recv().ok()).flatten();
                let last = Vec::from_iter(last.map(|data| Ok(Progress::Samples(data))));
                let end = result.map_or_else(|error| stream::iter([Err(error)]).boxed(), send);
                return Some((stream::iter(last).chain(end).boxed(), None));
            }
            () = sleep(KEEPALIVE) => vec![Progress::Working],
        };
        Some((
            stream::iter(progress).map(Ok).boxed(),
            Some((work, samples)),
        ))
    });
    Ok(batches.flatten().boxed())
}

/// Returns a warning about `node` if its clock differs from the asking node's by more than [`CLOCK_DIFFERENCE_MAX`].
/// `sent` is when a request was sent, by the sender's clock, and `received` is when it arrived, by the clock of
/// `node`.
fn clock_warning(node: String, sent: Timestamp, received: Timestamp) -> Option<UnansweredNode> {
    let difference = Duration::from_millis(sent.as_millis().abs_diff(received.as_millis()));
    (difference > CLOCK_DIFFERENCE_MAX).then(|| UnansweredNode {
        node,
        error: format!(
            "its clock differs from the asking node's by {} s",
            difference.as_secs()
        ),
        covered_by: Vec::new(),
        unknown: Vec::new(),
    })
}

async fn combine(
    task: Task,
    assignments: Vec<Assignment>,
    deadline: Instant,
) -> Result<Outcome, Error> {
    if assignments.len() == 1 {
        return task
            .run_group(&assignments, before(deadline, WORK_SHARE))
            .await;
    }
    let mut total = task.combination(deadline);
    // This node acts as a relay, and holds a relay slot while it waits for other nodes. That cannot deadlock with
    // another relay: each forwarded request has a single assignment, so its receiver takes the early return above and
    // needs no relay slot.
    let _slot = task.evaluator.relays.acquire(&task.caller).await;
    let groups = assignments.into_iter().map(|one| vec![one]).collect();
    task.run(groups, before(deadline, WORK_SHARE), &mut total)
        .await?;
    Ok(total.finish())
}

fn send(outcome: Outcome) -> Stream<Progress> {
    let Outcome {
        partials,
        report,
        budget,
    } = outcome;
    let pieces = partials.into_iter().enumerate().flat_map(|(index, all)| {
        let pieces = all.into_pieces(PIECE_BYTES).into_iter();
        pieces.map(move |piece| Progress::Piece(index, piece))
    });
    let items = pieces.chain([Progress::Done(report)]).map(move |item| {
        let _memory = &budget;
        Ok(item)
    });
    stream::iter(items).boxed()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn node_with_another_time_is_reported() {
        for (lead, is_reported) in [(5.0, false), (7200.0, true), (-7200.0, true)] {
            let [sent, received] = [1e9, 1e9 + lead].map(Timestamp::from_seconds);
            let warning = clock_warning("n1".into(), sent, received);
            assert_eq!(warning.is_some(), is_reported, "{lead}");
        }
    }

    #[test]
    fn answer_may_only_be_about_what_was_assigned() {
        let id = |number| NodeId([number; 32]);
        let group = [1, 2].map(|number| Assignment {
            instances: Arc::new([format!("n{number}")].into()),
            ..Assignment::new(id(number))
        });
        for (instance, failed, is_valid) in [
            ("n1", 2, true),
            ("n2", 2, false),
            ("n3", 2, false),
            ("", 2, false),
            ("n1", 3, false),
        ] {
            let report = Report {
                failed: [(id(failed), String::new())].into(),
                ..Report::default()
            };
            let checked = check_authority(&group, &report, [instance.into()].into());
            assert_eq!(checked.is_ok(), is_valid, "{instance} {failed}");
        }
    }
}
