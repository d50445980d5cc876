//! Cancels jobs, wherever they wait or run.

use crate::Jobs;
use crate::api::{CancelJobs, CancelledJobs};
use crate::report::{live_nodes, node_name};
use futures_util::{StreamExt, stream};
use peermon_api::{Call, Caller, Error, Role, Route};
use peermon_model::{Extension, NodeId};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// Nodes that are told at the same time.
const CONCURRENT_CALLS_MAX: usize = 64;

/// Cancels jobs at one daemon. Returns the IDs of those that were waiting there, once that is saved.
#[derive(Serialize, Deserialize)]
struct CancelHere {
    ids: BTreeSet<String>,
    /// The only user whose jobs may be cancelled, or `None` for an administrator.
    user: Option<String>,
    /// See [`CancelJobs::running`].
    #[serde(default)]
    running: bool,
}

impl Call for CancelHere {
    type Response = Vec<String>;
    const ROUTE: Route = Route::peer("jobs/cancel");
}

pub(crate) fn register(jobs: &Jobs) {
    jobs.cx.router.call(jobs, cancel);
    jobs.cx.router.peer_call(jobs, cancel_here);
}

async fn cancel(jobs: Jobs, caller: Caller, request: CancelJobs) -> Result<CancelledJobs, Error> {
    let request = &CancelHere {
        ids: request.ids.into_iter().collect(),
        user: (caller.role != Role::Admin).then(|| caller.job_owner()),
        running: request.running,
    };
    let cx = &jobs.cx;
    let table = cx.host.table();
    let answers = stream::iter(live_nodes(&table))
        .map(|id| async move { (id, crate::call_node(cx, id, request).await) })
        .buffer_unordered(CONCURRENT_CALLS_MAX);
    let answers: BTreeMap<_, _> = answers.collect().await;

    let mut result = CancelledJobs::default();
    for node in &table.nodes {
        let id = node.record.id;
        let error = match answers.get(&id) {
            Some(Ok(cancelled)) => {
                result.cancelled.extend_from_slice(cancelled);
                continue;
            }
            Some(Err(error)) => error.to_string(),
            None => "its daemon is down".into(),
        };
        if node.record.extensions.contains_key(&Extension::WAITING) && !node.hidden {
            result.unanswered.insert(node_name(&table, id), error);
        }
    }
    Ok(result)
}

async fn cancel_here(jobs: Jobs, _: NodeId, request: CancelHere) -> Result<Vec<String>, Error> {
    let user = request.user.as_deref();
    let waiting = jobs.queue.cancel(&request.ids, user, request.running).await;
    if request.running {
        jobs.grants.cancel(&request.ids, user).await?;
    }
    waiting
}
