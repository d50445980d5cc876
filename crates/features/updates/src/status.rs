//! Reports the progress of a rollout from the cluster table.

use crate::Updater;
use crate::api::{GetUpdateStatus, NodeUpdate, RolloutView, UpdatePhase, UpdateStatus};
use crate::rollout::{Report, Rollout};
use peermon_api::{Call, Caller, Error, Route};
use peermon_model::{NodeEntry, NodeId, Value};
use peermon_runtime::is_live;
use serde::{Deserialize, Serialize};
use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// The failed nodes that are asked for their reason, which bounds the connections of one query.
const REASONS_MAX: usize = 16;
const REASON_CHARS_MAX: usize = 500;
/// A node that has just rolled back gossips its failure before it accepts connections.
const REASON_WAIT: Duration = Duration::from_secs(3);
const REASON_RETRY: Duration = Duration::from_millis(250);

/// Returns why a member last gave up on a rollout.
#[derive(Serialize, Deserialize)]
struct GetFailure {}

impl Call for GetFailure {
    type Response = Option<String>;
    const ROUTE: Route = Route::peer("updates/failure").timeout(Duration::from_secs(2));
}

pub(crate) fn start(updater: &Arc<Updater>) {
    updater.cx.router.call(updater, get);
    updater.cx.router.peer_call(updater, failure);
}

async fn get(updater: Arc<Updater>, _: Caller, _: GetUpdateStatus) -> Result<UpdateStatus, Error> {
    Ok(status(&updater).await)
}

async fn failure(updater: Arc<Updater>, _: NodeId, _: GetFailure) -> Result<Option<String>, Error> {
    Ok(updater.failure.lock().clone().map(|failure| failure.reason))
}

/// Asks nodes why their updates have failed. The result is by [`NodeId::nid`].
async fn find_reasons(updater: &Updater, mut nodes: Vec<NodeId>) -> HashMap<u64, Option<String>> {
    let shorten = |text: String| text.chars().take(REASON_CHARS_MAX).collect::<String>();
    let deadline = Instant::now() + REASON_WAIT;
    let mut reasons = HashMap::new();
    loop {
        let responses = updater
            .cx
            .fan_out(std::mem::take(&mut nodes), &GetFailure {});
        for (id, response) in responses.await {
            nodes.extend(response.is_err().then_some(id));
            let reason = response.unwrap_or_else(|error| Some(format!("unknown reason: {error}")));
            reasons.insert(id.nid(), reason.map(shorten));
        }
        if nodes.is_empty() || Instant::now() >= deadline {
            return reasons;
        }
        sleep(REASON_RETRY).await;
    }
}

pub(crate) async fn status(updater: &Updater) -> UpdateStatus {
    let table = updater.cx.host.table();
    let rollout = Rollout::current(&updater.cx);
    let participants = rollout.as_ref().map(|rollout| rollout.participants(&table));
    let participants = participants.unwrap_or_default();

    let failed: Vec<_> = participants
        .iter()
        .filter(|p| p.phase == UpdatePhase::Failed && p.is_up())
        .filter_map(|p| Some(p.entry?.record.id))
        .take(REASONS_MAX)
        .collect();
    let mut reasons = find_reasons(updater, failed).await;

    let mut nodes: Vec<_> = participants
        .iter()
        .map(|p| NodeUpdate {
            node: p.entry.map_or_else(
                || data_encoding::HEXLOWER.encode(&p.nid.to_le_bytes()),
                |entry| entry.record.name.to_string(),
            ),
            version: p.entry.and_then(version),
            batch: Some(p.batch),
            state: p.phase,
            up: p.is_up(),
            reason: reasons.remove(&p.nid).flatten(),
        })
        .collect();

    let planned: HashSet<_> = participants.iter().map(|p| p.nid).collect();
    let is_other = |node: &&NodeEntry| is_live(node) && !planned.contains(&node.record.id.nid());
    let mut others: Vec<_> = table.nodes.iter().filter(is_other).map(bystander).collect();
    others.sort_by(|a, b| a.node.cmp(&b.node));
    nodes.extend(others);

    let done = participants.iter().filter(|p| p.phase == UpdatePhase::Done);
    let done = done.count();
    UpdateStatus {
        rollout: rollout.map(|rollout| RolloutView {
            id: rollout.id,
            version: rollout.release.version.to_string(),
            state: rollout.state(&participants),
            done,
            total: participants.len(),
            started: rollout.started(),
            architecture: rollout.release.architecture,
            author: rollout.author,
        }),
        available: updater.available.lock().as_ref().map(ToString::to_string),
        nodes,
    }
}

fn bystander(node: &NodeEntry) -> NodeUpdate {
    NodeUpdate {
        node: node.record.name.to_string(),
        version: version(node),
        batch: None,
        state: Report::of(node).map_or(UpdatePhase::Disabled, |_| UpdatePhase::Idle),
        up: true,
        reason: None,
    }
}

fn version(node: &NodeEntry) -> Option<String> {
    let built = || match node.record.facts.value("peermon.version")? {
        Value::Text(text) => Some(text.to_string()),
        _ => None,
    };
    let signed = Report::of(node).map(|report| report.version.to_string());
    signed.or_else(built)
}
