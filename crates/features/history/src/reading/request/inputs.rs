//! Serves [`ReadInputs`], with which the rules of a node take over targets.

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

/// Returns the stream of inputs at once. The read runs while the stream is polled, and ends when the stream is
/// dropped.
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

        // A node in safe mode has not opened its store, which may have the history of any target.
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
        })
    };

    let batches = stream::unfold(Some((Box::pin(read), receiver)), |state| async {
        let (mut read, mut receiver) = state?;
        let data = tokio::select! {
            biased;
            Some(data) = receiver.recv() => data,
            end = &mut read => {
                let queued = std::iter::from_fn(|| receiver.try_recv().ok());
                return Some((queued.map(part).map(Ok).chain([end]).collect(), None));
            }
        };
        Some((vec![Ok(part(data))], Some((read, receiver))))
    });
    Ok(batches.flat_map(stream::iter).boxed())
}

fn part(data: TieredSeries) -> InputPart {
    InputPart::Samples {
        is_live: data.is_live,
        data: window_series(data),
    }
}
