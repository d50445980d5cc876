//! Ends the other parts of a job whose part on this node has failed.

use super::UpdatePart;
use crate::api::PartStep;
use peermon_api::Error;
use peermon_job_report::Launch;
use peermon_model::{Backoff, Extension, NodeEntry};
use peermon_runtime::{Context, NodeSelector, now};
use std::time::Duration;

/// The pauses between attempts to tell a node that does not answer.
const PAUSES: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(30));
/// The time after the failure for which that goes on.
const RETRY_TIME: Duration = Duration::from_hours(24);

/// Tells each of the job's other nodes, until it has answered.
pub(super) async fn spread(cx: Context, launch: Launch) {
    let until = launch.end + RETRY_TIME;
    let nodes = launch.nodes.parse::<NodeSelector>().ok();
    let names = nodes.and_then(|nodes| nodes.literal_names());
    let names = names.filter(|names| !names.is_empty());
    let is_part = |node: &&NodeEntry| match &names {
        Some(names) => names.contains(node.record.name.as_str()),
        // The job has too many nodes to name them.
        None => node.record.extensions.contains_key(&Extension::GRANTS),
    };
    let update = UpdatePart {
        launch,
        step: PartStep::Abort,
        pid: None,
        attempt: None,
    };

    let mut told = vec![cx.host.id()];
    let mut pauses = PAUSES;
    while now() < until {
        let table = cx.host.table();
        let nodes = table
            .nodes
            .iter()
            .filter(is_part)
            .map(|node| node.record.id);
        let due = Vec::from_iter(nodes.filter(|id| !told.contains(id)));
        // A daemon that has just started may not know the other nodes yet.
        let is_complete = told.len() + due.len() >= update.launch.node_count as usize;
        drop(table);
        if due.is_empty() && is_complete {
            return;
        }
        for (id, answer) in cx.fan_out(due, &update).await {
            told.extend(matches!(answer, Ok(()) | Err(Error::NotFound(_))).then_some(id));
        }
        tokio::time::sleep(pauses.next_delay()).await;
    }
}
