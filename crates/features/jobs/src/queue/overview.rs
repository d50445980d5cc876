//! Lists and cancels the waiting jobs of the whole cluster.

use super::Queue;
use super::peers::{self, ReadWaiting};
use crate::api::{CancelWaiting, CancelledJobs, JobShare, ListWaiting, WaitingJob, WaitingList};
use crate::launch::to_launch;
use crate::report::node_name;
use futures_util::future::join_all;
use peermon_api::{Call, Caller, Error, Role, Route};
use peermon_model::{NodeId, Snapshot};
use peermon_node::turns::{self, Shares, Ticket};
use peermon_runtime::blocking;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// Cancels jobs that wait at a daemon, and returns their IDs.
#[derive(Serialize, Deserialize)]
struct CancelHere {
    ids: BTreeSet<String>,
    /// The only user whose jobs may be cancelled, or `None` for an administrator.
    user: Option<String>,
}

impl Call for CancelHere {
    type Response = Vec<String>;
    const ROUTE: Route = Route::peer("jobs/cancel");
}

pub(super) fn register(queue: &Queue) {
    let router = &queue.cx.router;
    router.call(queue, list);
    router.call(queue, cancel);
    router.peer_call(queue, |queue, _, request: CancelHere| async move {
        let user = request.user.as_deref();
        let ids = request.ids.into_iter();
        Ok(ids.filter(|id| queue.cancel(id, user)).collect())
    });
}

/// Returns this node, and the others at which jobs wait.
fn daemons(table: &Snapshot) -> Vec<NodeId> {
    let others = peers::advertised(table).into_iter().map(|(id, _)| id);
    others.chain([table.me]).collect()
}

async fn list(queue: Queue, _: Caller, _: ListWaiting) -> Result<WaitingList, Error> {
    let cx = &queue.cx;
    let table = cx.host.table();
    let mut tickets = Vec::new();
    let mut unanswered = BTreeMap::new();
    let request = &ReadWaiting { all: true };
    let read = |id| async move { (id, crate::call_node(cx, id, request).await) };
    for (id, answer) in join_all(daemons(&table).into_iter().map(read)).await {
        match answer {
            Ok(found) => tickets.extend(found),
            Err(error) => drop(unanswered.insert(node_name(&table, id), error.to_string())),
        }
    }

    blocking(move || {
        let shares = Shares::new(&table);
        let users = user_shares(&shares, &tickets);
        let order = turns::order(shares, &tickets).into_iter();
        WaitingList {
            jobs: order.zip(1..).map(to_waiting_job).collect(),
            users,
            unanswered,
        }
    })
    .await
}

fn to_waiting_job((ticket, place): (&Ticket, u32)) -> WaitingJob {
    let launch = to_launch(ticket);
    let nodes = match ticket.query.n {
        1 => "one node".into(),
        count => format!("each of {count} nodes"),
    };
    let query = &ticket.query;
    let is_limited =
        !query.conditions.is_empty() || !query.label.is_empty() || query.zone.is_some();
    let choice = if is_limited { " of its choice" } else { "" };
    WaitingJob {
        detail: format!(
            "{}; needs {} on {nodes}{choice}",
            ordinal(place),
            launch.request
        ),
        id: launch.id,
        name: launch.name,
        user: launch.user,
        submitted: launch.submitted,
        place,
    }
}

fn ordinal(number: u32) -> String {
    let suffix = match (number % 100, number % 10) {
        (11..=13, _) => "th",
        (_, 1) => "st",
        (_, 2) => "nd",
        (_, 3) => "rd",
        _ => "th",
    };
    format!("{number}{suffix}")
}

fn user_shares(shares: &Shares, tickets: &[Ticket]) -> Vec<JobShare> {
    let mut users = BTreeMap::<&str, JobShare>::new();
    for (user, held) in shares.users() {
        let sum = users.entry(user).or_default();
        sum.share = shares.dominant(user);
        sum.held.cpus = held.cpus as u32;
        sum.held.memory = held.mem as u64;
        sum.held.gpus = held.gpus as u32;
    }
    for ticket in tickets {
        users.entry(&ticket.user).or_default().waiting += 1;
    }
    let named = users.into_iter().map(|(user, sum)| JobShare {
        user: user.into(),
        ..sum
    });
    let mut users = Vec::from_iter(named);
    users.sort_by(|a, b| a.share.total_cmp(&b.share));
    users
}

async fn cancel(
    queue: Queue,
    caller: Caller,
    request: CancelWaiting,
) -> Result<CancelledJobs, Error> {
    let request = CancelHere {
        ids: request.ids.into_iter().collect(),
        user: (caller.role != Role::Admin).then(|| caller.principal.to_string()),
    };
    let cx = &queue.cx;
    let answers = cx.fan_out(daemons(&cx.host.table()), &request).await;
    let cancelled = answers.into_iter().filter_map(|(_, answer)| answer.ok());
    Ok(CancelledJobs {
        cancelled: cancelled.flatten().collect(),
    })
}
