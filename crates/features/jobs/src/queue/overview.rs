//! Lists the waiting jobs of the whole cluster.

use super::Queue;
use super::peers::{self, ReadWaiting};
use crate::api::{JobShare, ListWaiting, WaitingJob, WaitingList};
use crate::launch::to_launch;
use crate::report::node_name;
use futures_util::future::join_all;
use peermon_api::{BestQuery, Caller, Error};
use peermon_job_report::JobRequest;
use peermon_model::{Instant, NodeId, Snapshot, Timestamp, units};
use peermon_node::turns::{self, Obstacles, Shares, Ticket};
use peermon_runtime::blocking;
use std::collections::BTreeMap;

/// The different requests whose obstacles one list names. Each takes two rankings of all nodes.
const EXPLAINED_MAX: usize = 64;
/// The obstacles of one job.
const OBSTACLES_MAX: usize = 8;

pub(super) fn register(queue: &Queue) {
    queue.cx.router.call(queue, list);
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

    let now = cx.host.now();
    blocking(move || {
        let shares = Shares::new(&table);
        let users = user_shares(&shares, &tickets);
        WaitingList {
            jobs: describe(&table, &turns::order(shares, &tickets), now),
            users,
            unanswered,
        }
    })
    .await
}

fn describe(table: &Snapshot, order: &[&Ticket], now: Instant) -> Vec<WaitingJob> {
    let mut explained = Vec::<(&Ticket, Obstacles)>::new();
    let mut jobs = Vec::new();
    let mut is_whole_gpu_wanted = false;
    for (ticket, place) in order.iter().zip(1..) {
        let is_known = explained.iter().any(|(other, _)| other.is_like(ticket));
        if !is_known && explained.len() < EXPLAINED_MAX {
            let found = turns::obstacles(table, ticket, now).unwrap_or_default();
            explained.push((ticket, found));
        }
        let found = explained.iter().find(|(other, _)| other.is_like(ticket));
        let none = Obstacles::default();
        let mut job = to_waiting_job(ticket, place, found.map_or(&none, |(_, found)| found));
        let is_share = ticket.query.gpu_share.is_some();
        if is_share && is_whole_gpu_wanted && !job.is_blocked {
            job.detail = job
                .detail
                .replacen(';', ", behind a job for a whole GPU;", 1);
        }
        is_whole_gpu_wanted |= !is_share && ticket.query.gpu_count() > 0 && !job.is_blocked;
        jobs.push(job);
    }
    jobs
}

fn to_waiting_job(ticket: &Ticket, place: u32, obstacles: &Obstacles) -> WaitingJob {
    let launch = to_launch(ticket, ticket.submitted);
    let query = &ticket.query;
    let nodes = match query.n {
        1 => "one node".into(),
        count => format!("each of {count} nodes"),
    };
    let is_limited =
        !query.conditions.is_empty() || !query.label.is_empty() || query.zone.is_some();
    let choice = if is_limited {
        " among those selected"
    } else {
        ""
    };
    let request = describe_request(launch.request, query);
    let needs = format!("{request} on {nodes}{choice}");

    // In a narrow table, the end of the text is cut off.
    let text = match &obstacles.nodes[..] {
        [first, rest @ ..] if obstacles.is_blocked => {
            let more = match rest.len() {
                0 => String::new(),
                count => format!(" (and {count} more)"),
            };
            format!("{}: {}{more}; needs {needs}", first.name, first.reason)
        }
        _ => match obstacles.free_by {
            Some(time) => format!("{}; needs {needs}", describe_wait(time, place)),
            None => format!("needs {needs}"),
        },
    };
    WaitingJob {
        detail: format!("{}; {text}", ordinal(place)),
        needs,
        is_blocked: obstacles.is_blocked,
        free_by: obstacles.free_by,
        obstacles: obstacles
            .nodes
            .iter()
            .take(OBSTACLES_MAX)
            .cloned()
            .collect(),
        id: launch.id,
        name: launch.name,
        user: launch.user,
        submitted: launch.submitted,
        place,
    }
}

fn describe_wait(free_by: Timestamp, place: u32) -> String {
    let left = free_by.since(peermon_runtime::now()).as_secs_f64().ceil();
    let left = units::seconds(left.max(1.0));
    match place {
        1 => format!("room within {left}"),
        _ => format!("room within {left}, unless earlier jobs take it"),
    }
}

/// Returns a text such as `1 GPU (model "a100"), 4 CPUs`. The kind of GPU comes early, because it is why a
/// job waits beside a free one.
fn describe_request(request: JobRequest, query: &BestQuery) -> String {
    let model = query.gpu_model.iter().map(|name| format!("model {name:?}"));
    let memory = query
        .gpu_mem
        .map(|bytes| format!("{} free", units::bytes(bytes)));
    let kind = Vec::from_iter(model.chain(memory)).join(", ");
    if kind.is_empty() {
        return request.to_string();
    }
    let gpus = JobRequest {
        gpus: request.gpus,
        gpu_share: request.gpu_share,
        ..JobRequest::default()
    };
    // A waiting job always asks for a CPU.
    let rest = JobRequest {
        gpus: 0,
        gpu_share: 0,
        ..request
    };
    format!("{gpus} ({kind}), {rest}")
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
        sum.held = JobRequest {
            cpus: held.resources.cpus as u32,
            memory: held.resources.mem as u64,
            gpus: held.resources.gpus as u32,
            gpu_share: held.gpu_share as u64,
        };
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
