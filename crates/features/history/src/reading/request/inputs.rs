//! Serves [`ReadInputs`], which streams the past samples that rules select. A node that takes over a target requests
//! them to replay its rules over the target's history.

use crate::reading::Queries;
use crate::reading::assign::distribute::distribute;
use crate::reading::context::evaluator::TIMEOUT_MAX;
use crate::reading::context::scope::Scope;
use crate::reading::context::task::Task;
use crate::reading::evaluate::dispatch::QUEUE_LENGTH;
use crate::reading::fetch::read::window_series;
use crate::reading::types::assignment::Work;
use futures_util::{StreamExt, stream};
use peermon_api::history::HistorySource;
use peermon_api::query::{InputPart, ReadInputs};
use peermon_api::{Error, Stream};
use peermon_model::NodeId;
use peermon_runtime::{is_live, requester};
use peermon_storage::TieredSeries;
use tokio::sync::mpsc;
use tokio::time::Instant;

/// Returns a stream of the samples that `request` selects, without waiting for any to be read. The read makes
/// progress only while the stream is polled, and is cancelled when the stream is dropped.
pub(super) async fn serve(
    queries: Queries,
    from: NodeId,
    request: ReadInputs,
) -> Result<Stream<InputPart>, Error> {
    let owner = requester(from);
    let (sender, receiver) = mpsc::channel(QUEUE_LENGTH);
    let read = async move {
        let slot = queries.slots.acquire(&owner).await;
        let scope = Scope::new(&queries.evaluator, &owner, slot, None, HistorySource::Auto)?;
        let task = Task {
            output: Some(sender),
            ..Task::new(&scope, Work::Inputs(request))
        };
        let mut report = distribute(&task, &scope, Instant::now() + TIMEOUT_MAX)
            .await?
            .report;

        // Report every node in safe mode as lacking history. In safe mode the daemon runs without opening its store,
        // so nobody can tell whether that store has samples that this read needs.
        let running = scope.table.nodes.iter().filter(|node| is_live(node));
        let in_safe_mode = running.filter(|node| node.record.is_in_safe_mode());
        report
            .without_history
            .extend(in_safe_mode.map(|node| node.record.name.to_string()));
        Ok(InputPart::End {
            unanswered: report
                .unanswered
                .into_iter()
                .map(|entry| entry.node)
                .collect(),
            without_history: report.without_history,
            gap: report.gap,
        })
    };

    let batches = stream::unfold(Some((Box::pin(read), receiver)), |state| async {
        let (mut read, mut receiver) = state?;
        let data = tokio::select! {
            biased;
            Some(data) = receiver.recv() => data,
            end = &mut read => {
                let queued = std::iter::from_fn(|| receiver.try_recv().ok()).flatten();
                return Some((queued.map(part).map(Ok).chain([end]).collect(), None));
            }
        };
        Some((
            Vec::from_iter(data.into_iter().map(part).map(Ok)),
            Some((read, receiver)),
        ))
    });
    Ok(batches.flat_map(stream::iter).boxed())
}

fn part(data: TieredSeries) -> InputPart {
    InputPart::Samples {
        is_live: data.is_live,
        data: window_series(data),
    }
}
